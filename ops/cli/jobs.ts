/** `flowbus mailbox show`, and the removal of one job. */
import { type Command, InvalidArgumentError, Option } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import { showBytes, showDuration } from '../../lib/telemetry/format.js';
import {
  type Backlog,
  backlogRows,
  JOB_STATES,
  type JobPage,
  type JobRemoval,
  type JobSummary,
  NEEDS_READER,
} from '../../lib/telemetry/jobs.js';
import { adviseOn, DEFAULT_LIMIT, type ListOptions, list, refuseAgentId } from './cluster-query.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, parseCount } from './options.js';
import type { Output } from './output.js';
import { escapeControl, shellWord } from './text.js';

interface ShowOptions extends ListOptions {
  readonly state?: string;
  readonly after?: number;
}

/** The table shows this many characters of a payload. */
const PREVIEW = 60;

const SHOW_EXAMPLES = `
Lists the jobs in the order in which they came. With --json, each has the first KiB of its payload, and the
reason of its last nack. The job of a task has the task's id under ID, and its address under TASK.
"flowbus task show" takes either.

If tasks wait for a capability, a second table lists the askers and tenants with the most jobs that are not
running. --json and --after leave it out.

States:
  waiting  it waits for a consumer; a large or compressed job waits for one that can read it
  blocked  it waits for an earlier job with its key
  delayed  its publisher wants it delivered later
  resting  it has failed or was postponed, and waits for its retry
  running  a consumer has it

Examples:
  flowbus mailbox show 'group:ocr:page.*'
  flowbus mailbox show capability:review --state running
  flowbus mailbox show agent:worker-7 --after 100 --json | jq -r .payload.data
${EXIT_HELP}`;

const HEAD = [
  'OFFSET',
  'STATE',
  'FROM',
  'TOPIC',
  'ID',
  'KEY',
  'PRIORITY',
  'AGE',
  'DUE IN',
  'ATTEMPTS',
  'CONSUMER',
  'TASK',
  'SIZE',
  'PAYLOAD',
];

const pathOf = (name: string): string => `/v1/mailboxes/${encodeURIComponent(name)}/jobs`;

/** Offsets in a cluster have up to 16 digits, which is more than `parseCount` takes. */
export function parseOffset(value: string): number {
  if (!/^\d+$/.test(value) || !Number.isSafeInteger(Number(value)))
    throw new InvalidArgumentError('It must be an offset, as "flowbus mailbox show" prints it.');
  return Number(value);
}

function previewOf({ payload }: JobSummary): string {
  if (payload === null) return '(hidden)';
  if (payload.cut && payload.data === '') return '(large)';
  const characters = [...(payload.base64 ? `base64:${payload.data}` : payload.data)];
  return characters.slice(0, PREVIEW).join('') + (characters.length > PREVIEW ? '…' : '');
}

function row(job: JobSummary): string[] {
  const { offset, state, from, topic, messageId, key, priority, age, dueIn, attempts, consumer } = job;
  const times = [age, dueIn].map(showDuration);
  const id = job.task?.id ?? messageId;
  const cells = [
    offset,
    state,
    from,
    topic,
    id,
    key,
    priority,
    ...times,
    attempts,
    consumer,
    job.task?.address,
  ];
  return [...cells.map((cell) => String(cell ?? '-')), showBytes(job.size), previewOf(job)];
}

function notes(jobs: readonly JobSummary[]): string[] {
  const found: string[] = [];
  const [first, ...others] = jobs.filter(({ needsReader }) => needsReader);
  const more = others.length === 0 ? '' : ` (and ${others.length} more)`;
  if (first !== undefined) found.push(`job ${first.offset}${more} waits because ${NEEDS_READER}`);
  if (jobs.some(({ hidden }) => hidden))
    found.push('payloads, ids and keys are hidden where your token may not subscribe to the topic');
  return found;
}

/** Replaces the remedies that are meant for publishers and for HTTP clients. */
function explain(error: unknown): never {
  if (!(error instanceof FlowbusError)) throw error;
  const { code, message } = error;
  if (code === 'MAILBOX_UNAVAILABLE')
    throw new CommandError(Exit.failed, code, message.replace(/\.$/, ''), 'try again when its node is ready');
  throw error;
}

async function show(name: string, options: ShowOptions, output: Output): Promise<Exit> {
  const query = new URLSearchParams();
  if (options.state !== undefined) query.set('state', options.state);
  if (options.after !== undefined) query.set('cursor', String(options.after));
  let backlog: Backlog | undefined;
  const itemsOf = (page: JobPage) => {
    backlog ??= page.backlog;
    return page.jobs;
  };
  const exit = await list(
    { what: 'jobs', path: pathOf(name), query, itemsOf, head: HEAD, row, notes },
    options,
    output,
  )
    .catch(explain)
    .catch(adviseOn('mailbox ls'));
  if (backlog !== undefined && !options.json) {
    output.line('');
    output.table(
      ['ASKER', 'TENANT', 'WAITING'],
      backlogRows(backlog).map((cells) => cells.map(String)),
    );
  }
  return exit;
}

export async function removeJob(
  name: string,
  offset: number,
  options: ClientOptions,
  output: Output,
): Promise<Exit> {
  const removal = await new HttpClient(options)
    .ask<JobRemoval>('DELETE', pathOf(name), new URLSearchParams({ offset: String(offset) }))
    .catch(explain)
    .catch(adviseOn(`mailbox show ${shellWord(name)}`, 'its jobs'));
  const { consumer } = removal.job;
  const held = consumer === null ? '' : `, and taken from ${consumer}`;
  if (options.json) output.line(JSON.stringify({ event: 'job-removed', ...removal }));
  else output.line(escapeControl(`job ${offset} of ${name} removed${held}`));
  return Exit.ok;
}

export function addShow(mailbox: Command, output: Output, done: (exit: Exit) => void): void {
  mailbox
    .command('show')
    .summary('list the jobs of a mailbox')
    .description('List the waiting, delayed and running jobs of a mailbox.')
    .argument('<name>', 'name of the mailbox, as ls shows it')
    .addOption(new Option('--state <state>', 'only in this state').choices(JOB_STATES))
    .option(
      '--after <offset>',
      'only jobs after this one, such as the last of the previous page',
      parseOffset,
    )
    .option('--limit <number>', `at most this many (default: ${DEFAULT_LIMIT})`, parseCount)
    .addHelpText('after', SHOW_EXAMPLES)
    .action(async (name: string, _options: unknown, command: Command) => {
      refuseAgentId(command);
      done(await show(name, command.optsWithGlobals<ShowOptions>(), output));
    });
}
