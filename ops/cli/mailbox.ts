import { type Command, Option } from 'commander';
import {
  MAILBOX_KINDS,
  type MailboxPage,
  type MailboxRemoval,
  type MailboxSummary,
} from '../../lib/mailbox.js';
import type { Release } from '../../lib/telemetry/activity.js';
import { counted } from '../../lib/telemetry/format.js';
import { adviseOn, DEFAULT_LIMIT, type ListOptions, list, refuseAgentId, timeOf } from './cluster-query.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { addShow, parseOffset, removeJob } from './jobs.js';
import { type ClientOptions, parseCount } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

interface MailboxListOptions extends ListOptions {
  readonly kind?: string;
}

interface RemoveOptions extends ClientOptions {
  readonly force?: boolean;
  readonly job?: number;
}

interface ReleaseOptions extends ClientOptions {
  readonly agent: string;
}

const PATH = '/v1/mailboxes';

const EXAMPLES = `
Examples:
  flowbus mailbox ls --kind group
  flowbus mailbox show 'group:ocr:page.*'
  flowbus mailbox release 'group:ocr:page.*' --agent worker-7
  flowbus mailbox rm 'group:ocr:page.*'
${EXIT_HELP}`;

const LIST_EXAMPLES = `
Lists the mailboxes of all nodes by name. Each line has the location, the waiting and the unacked messages,
their total bytes, and the consumers. OLDEST is when the oldest waiting message became due. UNUSED SINCE is
when the last consumer left. DELAYED counts the waiting messages that are not due yet. A mailbox that
"flowbus recovery route-around" has paused says so behind its consumers, and so does one that refuses new work.

Examples:
  flowbus mailbox ls
  flowbus mailbox ls --json | jq 'select(.consumers == 0 and .waiting > 0) | .name'
${EXIT_HELP}`;

const REMOVE_EXAMPLES = `
A mailbox with consumers cannot be removed, so stop them first. A mailbox with messages needs --force, which
deletes them permanently. The next consumer creates the mailbox again.

With --job, only that job is deleted, and it leaves no dead letter. If it is running, its handler sees
msg.signal fire.

Examples:
  flowbus mailbox rm 'group:ocr:page.*'
  flowbus mailbox rm agent:worker-7 --force
  flowbus mailbox rm agent:worker-7 --job 17
${EXIT_HELP}`;

const RELEASE_EXAMPLES = `
The jobs go to other consumers immediately, and count no failure. The agent's handlers see msg.signal fire.
The agent gets no jobs of this mailbox until its stuck handler ends, or for one lease at most.
"flowbus agents --slow" shows which agents hold jobs too long.

Examples:
  flowbus mailbox release 'group:ocr:page.*' --agent worker-7
${EXIT_HELP}`;

const HEAD = [
  'MAILBOX',
  'NODE',
  'SHARD',
  'WAITING',
  'UNACKED',
  'BYTES',
  'CONSUMERS',
  'OLDEST (UTC)',
  'UNUSED SINCE',
  'DELAYED',
];

function row(mailbox: MailboxSummary): string[] {
  const { name, node, shard, waiting, unacked, bytes, consumers, oldest, unusedSince, delayed = 0 } = mailbox;
  const times = [oldest, unusedSince].map((time) => (time === null ? '-' : timeOf(time)));
  const remarks = [mailbox.paused && 'paused', mailbox.refuses].filter(Boolean);
  const served = remarks.length > 0 ? `${consumers} (${remarks.join(', ')})` : String(consumers);
  return [name, node, ...[shard, waiting, unacked, bytes].map(String), served, ...times, String(delayed)];
}

async function remove(name: string, options: RemoveOptions, output: Output): Promise<Exit> {
  if (options.job !== undefined) return removeJob(name, options.job, options, output);
  const query = new URLSearchParams(options.force ? { force: 'true' } : {});
  const path = `${PATH}/${encodeURIComponent(name)}`;
  const { purged } = await new HttpClient(options)
    .ask<MailboxRemoval>('DELETE', path, query)
    .catch(adviseOn('mailbox ls'));
  if (options.json) output.line(JSON.stringify({ event: 'removed', name, purged }));
  else {
    const messages = purged === 0 ? '' : `, and ${purged} ${purged === 1 ? 'message' : 'messages'} with it`;
    output.line(`${escapeControl(name)} removed${messages}`);
  }
  return Exit.ok;
}

async function release(name: string, options: ReleaseOptions, output: Output): Promise<Exit> {
  const path = `${PATH}/${encodeURIComponent(name)}/release`;
  const done = await new HttpClient(options)
    .ask<Release>('POST', path, new URLSearchParams({ agent: options.agent }))
    .catch(adviseOn('agents --slow', 'the stuck agents and their mailboxes'));
  if (options.json) output.line(JSON.stringify({ event: 'released', ...done }));
  else {
    const { released, agentId, others } = done;
    output.line(`${counted(released, 'job')} of ${escapeControl(agentId)} released`);
    if (released > 0 && others === 0)
      output.notice('flowbus: the mailbox has no other consumer, so they wait');
    if (released > 0)
      output.notice(
        'flowbus: an agent of the SDK now pauses this mailbox until its handler ends, for one lease at most; restart it if it still hangs',
      );
  }
  return Exit.ok;
}

export function addMailbox(program: Command, output: Output, done: (exit: Exit) => void): void {
  const mailbox = program
    .command('mailbox')
    .summary('list, show or remove mailboxes and their jobs')
    .description('Manage the mailboxes that keep assured messages for agents, groups and capabilities.')
    .addHelpText('after', EXAMPLES);
  mailbox
    .command('ls')
    .summary('list mailboxes')
    .description('List mailboxes by name.')
    .addOption(new Option('--kind <kind>', 'only of this kind').choices(MAILBOX_KINDS))
    .addOption(
      new Option('--limit <number>', `at most this many (default: ${DEFAULT_LIMIT})`).argParser(parseCount),
    )
    .addHelpText('after', LIST_EXAMPLES)
    .action(async (_options: unknown, command: Command) => {
      refuseAgentId(command);
      const options = command.optsWithGlobals<MailboxListOptions>();
      const query = new URLSearchParams(options.kind === undefined ? {} : { kind: options.kind });
      const itemsOf = (page: MailboxPage) => page.mailboxes;
      done(await list({ what: 'mailboxes', path: PATH, query, itemsOf, head: HEAD, row }, options, output));
    });
  addShow(mailbox, output, done);
  mailbox
    .command('release')
    .summary("give a stuck agent's jobs to others")
    .description('Take the jobs of a mailbox away from an agent, and give them to the other consumers.')
    .argument('<name>', 'name of the mailbox, as ls shows it')
    .requiredOption('--agent <id>', 'the agent that holds the jobs')
    .addHelpText('after', RELEASE_EXAMPLES)
    .action(async (name: string, _options: unknown, command: Command) => {
      refuseAgentId(command);
      done(await release(name, command.optsWithGlobals<ReleaseOptions>(), output));
    });
  mailbox
    .command('rm')
    .summary('remove a mailbox, or one job')
    .description('Remove a mailbox that is no longer needed, or one of its jobs.')
    .argument('<name>', 'name of the mailbox, as ls shows it')
    .option('--force', 'also delete its messages')
    .addOption(
      new Option('--job <offset>', 'remove only this job, as show lists it')
        .argParser(parseOffset)
        .conflicts('force'),
    )
    .addHelpText('after', REMOVE_EXAMPLES)
    .action(async (name: string, _options: unknown, command: Command) => {
      refuseAgentId(command);
      done(await remove(name, command.optsWithGlobals<RemoveOptions>(), output));
    });
}
