import { type Command, Option } from 'commander';
import {
  adviceOn,
  LETTER_KINDS,
  type LetterCount,
  type LetterDetail,
  type LetterPage,
  type LetterSummary,
} from '../../lib/dead-letter.js';
import { showBytes } from '../../lib/telemetry/format.js';
import { memberText } from '../../lib/wire/json-text.js';
import {
  adviseOn,
  DEFAULT_LIMIT,
  type ListOptions,
  list,
  noteMissing,
  refuseAgentId,
  timeOf,
} from './cluster-query.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, parseCount, parseSince } from './options.js';
import type { Output } from './output.js';
import { columns, escapeControl } from './text.js';

interface FilterOptions extends ClientOptions {
  readonly mailbox?: string;
  readonly kind?: string;
  readonly topic?: string;
  readonly since?: number;
}

interface ChangeOptions extends FilterOptions {
  readonly all?: boolean;
}

const PATH = '/v1/dead-letters';
/** At most this many failed replays are named. */
const MAX_REFUSED = 10;

const EXAMPLES = `
Examples:
  flowbus dlq ls --mailbox agent:worker-7
  flowbus dlq show 0-1764072000123
  flowbus dlq show 0-1764072000123@node-b
  flowbus dlq replay --kind network-timeout
  flowbus dlq purge --all
${EXIT_HELP}`;

const LIST_EXAMPLES = `
Lists the dead letters of all nodes, newest first. Each line has the id, time of death, kind, mailbox, topic,
sender, number of failed attempts, and the reason for the last failure.

Examples:
  flowbus dlq ls
  flowbus dlq ls --mailbox agent:worker-7 --kind poison-message
  flowbus dlq ls --topic 'orders.**' --since 1h --json | jq -r .id
${EXIT_HELP}`;

const SHOW_EXAMPLES = `
For a large payload it prints a path. Fetch that from any node within half a minute.

Examples:
  flowbus dlq show 0-1764072000123
  flowbus dlq show 0-1764072000123 --json | jq .data
  curl -o payload "localhost:8081$(flowbus dlq show 0-1764072000123 --json | jq -r .payload.url)"
${EXIT_HELP}`;

const REPLAY_EXAMPLES = `
Puts messages back into their mailboxes, on any node. If a mailbox was removed, its messages go to all
mailboxes that match their topic. They get all their attempts again, and keep the record of earlier ones.

Examples:
  flowbus dlq replay 0-1764072000123
  flowbus dlq replay 0-1764072000123@node-b
  flowbus dlq replay --mailbox 'group:ocr:page.*' --since 1h
  flowbus dlq replay --all
${EXIT_HELP}`;

const PURGE_EXAMPLES = `
Purged dead letters cannot be restored.

Examples:
  flowbus dlq purge 0-1764072000123
  flowbus dlq purge --kind message-corruption
  flowbus dlq purge --all
${EXIT_HELP}`;

function filterQuery({ mailbox, kind, topic, since }: FilterOptions): URLSearchParams {
  const query = new URLSearchParams();
  if (mailbox !== undefined) query.set('mailbox', mailbox);
  if (kind !== undefined) query.set('kind', kind);
  if (topic !== undefined) query.set('topic', topic);
  if (since !== undefined) query.set('since', String(since));
  return query;
}

function row(letter: LetterSummary): string[] {
  const { id, diedAt, kind, mailbox, topic, from, failures, reason, hidden } = letter;
  return [id, timeOf(diedAt), kind, mailbox, topic, from, String(failures), hidden ? '(hidden)' : reason];
}

/** Returns each piece of advice once, labelled with its kind, and explains hidden reasons. */
function notesOn(letters: readonly LetterSummary[]): Set<string> {
  const notes = new Set(letters.map((letter) => `${letter.kind}: ${adviceOn(letter)}`));
  if (letters.some(({ hidden }) => hidden))
    notes.add('a reason is hidden unless your token may subscribe to the topic');
  return notes;
}

const HEAD = ['ID', 'DIED (UTC)', 'KIND', 'MAILBOX', 'TOPIC', 'FROM', 'ATTEMPTS', 'REASON'];

function attemptLines(lives: LetterDetail['lives']): string[] {
  return lives.flatMap(({ storedAt, diedAt, cause, failures, attempts }) => [
    `stored ${timeOf(storedAt)}, died ${timeOf(diedAt)} (${cause}, ${failures} failed)`,
    ...attempts.map(
      ({ at, consumer, outcome, reason, ailing, others }) =>
        `  ${timeOf(at)}  ${outcome.padEnd(5)}  ${consumer}${ailing ? ', which had just failed at another' : ''}${others === undefined ? '' : `, which had ${others === 0 ? 'jobs of other mailboxes' : `${others} more in flight`}`}${reason === '' ? '' : `  ${reason}`}`,
    ),
  ]);
}

/** `json` is the letter's text, in which large numbers are still exact. */
function payloadLine(letter: LetterDetail, json: string): string | null {
  const { hidden, topic, payload, error, size, data, encoding } = letter;
  if (hidden) return `hidden with its headers and reasons: your token may not read ${topic}`;
  if (payload !== undefined) return `${showBytes(size)}, for half a minute at ${payload.url}`;
  if (error !== undefined) return `${showBytes(size)}, which cannot be read: ${error}`;
  if (encoding === 'base64') return `base64:${data}`;
  return typeof data === 'string' ? data : memberText(json, 'data');
}

async function show(id: string, options: ClientOptions, output: Output): Promise<Exit> {
  const path = `${PATH}/${encodeURIComponent(id)}`;
  const text = await new HttpClient(options).askText('GET', path).catch(adviseOn('dlq ls'));
  if (options.json) {
    output.line(text.trimEnd());
    return Exit.ok;
  }
  const known = JSON.parse(text) as LetterDetail;
  const { headers, lives } = known;
  const fields: [string, string | null][] = [
    ['id', known.id],
    ['kind', known.kind],
    ['mailbox', known.mailbox],
    ['topic', known.topic],
    ['from', known.from],
    ['priority', known.priority],
    ['key', known.key],
    ['message id', known.messageId],
    ['headers', Object.keys(headers).length === 0 ? null : JSON.stringify(headers)],
    ['reason', known.reason || null],
    ['what to do', adviceOn(known)],
    ['payload', payloadLine(known, text)],
  ];
  const rows = fields.flatMap(([name, value]) => (value === null ? [] : [[name, escapeControl(value)]]));
  for (const line of columns(rows)) output.line(line);
  for (const line of attemptLines([...lives, known])) output.line(escapeControl(line));
  if (known.stack !== undefined) output.line('stack of the last error:');
  for (const line of known.stack?.split('\n') ?? []) output.line(`  ${escapeControl(line)}`);
  return Exit.ok;
}

/**
 * Replays or purges the dead letters that existed at the start. Messages that die again meanwhile are left.
 */
async function change(
  what: 'replay' | 'purge',
  id: string | undefined,
  options: ChangeOptions,
  output: Output,
): Promise<Exit> {
  const query = filterQuery(options);
  const filtered = query.size > 0;
  if (Number(id !== undefined) + Number(filtered) + Number(options.all ?? false) !== 1) {
    throw new CommandError(
      Exit.usage,
      'BAD_OPTION',
      'select the dead letters in exactly one way',
      'give an id, or --all, or some of --mailbox, --kind, --topic, --since',
    );
  }
  if (id !== undefined) query.set('id', id);
  else if (!filtered) query.set('all', 'true');
  const client = new HttpClient(options);
  const missing = new Set<string>();
  const refused: LetterCount['refused'][number][] = [];
  let done = 0;
  let cursor: string | null = null;
  do {
    if (cursor !== null) query.set('cursor', cursor);
    const [method, path] = what === 'replay' ? ['POST', `${PATH}/replay`] : ['DELETE', PATH];
    const count = await client.ask<LetterCount>(method, path, query).catch(adviseOn('dlq ls'));
    done += count.done;
    for (const name of count.missing) missing.add(name);
    for (const one of count.refused)
      if (refused.length < MAX_REFUSED && !refused.some(({ id: known }) => known === one.id))
        refused.push(one);
    cursor = count.cursor;
  } while (cursor !== null);
  const json = options.json === true;
  const event = what === 'replay' ? 'replayed' : 'purged';
  if (json) output.line(JSON.stringify({ event, done, refused }));
  else output.line(`${done} ${done === 1 ? 'dead letter' : 'dead letters'} ${event}`);
  for (const { id: which, code } of refused) {
    const text = `${which} could not be replayed: ${code}`;
    if (!json) output.notice(`flowbus: ${text}`);
  }
  noteMissing('dead letters', missing, json, output);
  return refused.length > 0 || missing.size > 0 ? Exit.failed : Exit.ok;
}

function addFilters(command: Command): Command {
  return command
    .option(
      '--mailbox <name>',
      'only from this mailbox, as ls shows it: agent:<agentId>, group:<group>:<pattern> or capability:<name>',
    )
    .addOption(new Option('--kind <kind>', 'only of this kind').choices(LETTER_KINDS))
    .option('--topic <pattern>', 'only topics that match this pattern')
    .addOption(
      new Option(
        '--since <time>',
        'only dead letters since this time: a duration such as 1h, or a date',
      ).argParser(parseSince),
    );
}

export function addDlq(program: Command, output: Output, done: (exit: Exit) => void): void {
  const dlq = program
    .command('dlq')
    .summary('list, show, replay or purge dead letters')
    .description('Manage messages that were taken out of delivery because they failed too often or expired.')
    .addHelpText('after', EXAMPLES);
  addFilters(dlq.command('ls').summary('list dead letters').description('List dead letters, newest first.'))
    .addOption(
      new Option('--limit <number>', `at most this many (default: ${DEFAULT_LIMIT})`).argParser(parseCount),
    )
    .addHelpText('after', LIST_EXAMPLES)
    .action(async (_options: unknown, command: Command) => {
      refuseAgentId(command);
      const options = command.optsWithGlobals<FilterOptions & ListOptions>();
      const query = filterQuery(options);
      const itemsOf = (page: LetterPage) => page.letters;
      done(
        await list(
          { what: 'dead letters', path: PATH, query, itemsOf, head: HEAD, row, notes: notesOn },
          options,
          output,
        ),
      );
    });
  dlq
    .command('show')
    .summary('show one dead letter with its payload and attempts')
    .description('Show one dead letter with its payload and the outcome of each attempt.')
    .argument('<id>', 'id of the dead letter, as ls shows it')
    .addHelpText('after', SHOW_EXAMPLES)
    .action(async (id: string, _options: unknown, command: Command) => {
      refuseAgentId(command);
      done(await show(id, command.optsWithGlobals<ClientOptions>(), output));
    });
  for (const [name, summary, examples] of [
    ['replay', 'put dead letters back into their mailboxes', REPLAY_EXAMPLES],
    ['purge', 'delete dead letters', PURGE_EXAMPLES],
  ] as const) {
    addFilters(
      dlq
        .command(name)
        .summary(summary)
        .description(`${summary[0].toUpperCase()}${summary.slice(1)}.`)
        .argument('[id]', 'id of the dead letter, as ls shows it')
        .option('--all', 'all dead letters'),
    )
      .addHelpText('after', examples)
      .action(async (id: string | undefined, _options: unknown, command: Command) => {
        refuseAgentId(command);
        done(await change(name, id, command.optsWithGlobals<ChangeOptions>(), output));
      });
  }
}
