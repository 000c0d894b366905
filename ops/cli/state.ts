/** `flowbus state`: reads and changes shared states over HTTP. */
import { randomUUID } from 'node:crypto';
import type { Command } from 'commander';
import { contextOfEntry } from '../../lib/client/encryption/encryption.js';
import { EncodedPayload } from '../../lib/client/payload.js';
import { itemTexts, memberText } from '../../lib/wire/json-text.js';
import type { StateSummary } from '../../lib/wire/state.js';
import { adviseOn } from './cluster-query.js';
import { decrypted, encryptionOf } from './encryption.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { withoutLineEnd } from './input.js';
import { encodingOption, fileOption, parseValueTtl } from './options.js';
import type { Output } from './output.js';
import { type PayloadOptions, payloadOf } from './submission.js';
import { payloadIn, queryOf } from './task-events.js';
import { escapeControl, escapeLines } from './text.js';

const EXAMPLES = `
A state lives in the mailbox of a root task, and belongs to that task's asker and tenant. Name its place with
--capability or --agent, or with --task and any task of the tree.

Examples:
  flowbus state ls --task research-17
  flowbus state show board --capability lead --prefix finding/ --watch
  flowbus state set board plan '{"steps":3}' --capability lead --tenant acme
${EXIT_HELP}`;

const PLACE = ['capability', 'agent', 'task', 'tenant', 'owner'];

interface Options extends PayloadOptions {
  readonly watch?: boolean;
}
type Action = (words: string[], options: Options, output: Output) => Promise<void>;

const pathOf = (name: string): string => `/v1/states/${encodeURIComponent(name)}`;

const list: Action = async (_, options, output) => {
  const client = new HttpClient(options);
  const states: StateSummary[] = [];
  for (let cursor: string | null | undefined; cursor !== null;) {
    const query = queryOf({ ...options, cursor }, [...PLACE, 'cursor']);
    const page = await client.ask<{ states: StateSummary[]; cursor: string | null }>(
      'GET',
      '/v1/states',
      query,
    );
    states.push(...page.states);
    cursor = page.cursor;
  }
  if (options.json) for (const state of states) output.line(JSON.stringify(state));
  else
    output.table(
      ['STATE', 'ENTRIES'],
      states.map(({ name, entries }) => [name, String(entries)]),
    );
};

const show: Action = async ([name], options, output) => {
  const [client, encryption] = [new HttpClient(options), await encryptionOf(options)];
  for (let cursor: string | undefined, goesOn = true; goesOn;) {
    const query = queryOf({ ...options, cursor }, [...PLACE, 'prefix', 'watch', 'cursor']);
    const text = await client.askText('GET', pathOf(name), query);
    const page = JSON.parse(text);
    if (page.reset && cursor !== undefined)
      output.line(options.json ? '{"reset":true}' : '(after a break, all present entries follow again)');
    for (const [at, stored] of itemTexts(memberText(text, 'entries')!).entries()) {
      const { key, deleted } = page.entries[at];
      const json = decrypted(encryption, stored, () => contextOfEntry(name, key));
      output.line(
        options.json
          ? json
          : `${escapeControl(key)}\t${deleted ? '(deleted)' : escapeControl(payloadIn(json))}`,
      );
    }
    cursor = page.cursor;
    goesOn = page.hasMore || options.watch;
  }
};

const get: Action = async ([name, key], options, output) => {
  const query = queryOf({ ...options, key }, [...PLACE, 'key']);
  const stored = await new HttpClient(options)
    .askText('GET', pathOf(name), query)
    .catch(adviseOn('state show', 'its entries'));
  const json = decrypted(await encryptionOf(options), stored, () => contextOfEntry(name, key)).trimEnd();
  output.line(options.json ? json : output.isTerminal ? escapeLines(payloadIn(json)) : payloadIn(json));
};

const set: Action = async ([name, key, argument], options, output) => {
  const { bytes, encoding } = withoutLineEnd(await payloadOf(argument, options, output));
  const body = (await encryptionOf(options)).encrypt({ encoding, data: bytes }, contextOfEntry(name, key));
  await write('POST', name, key, options, output, new EncodedPayload(body.data, body.encoding));
};

const remove: Action = ([name, key], options, output) => write('DELETE', name, key, options, output);

async function write(
  method: string,
  name: string,
  key: string,
  options: Options,
  output: Output,
  value?: EncodedPayload,
): Promise<void> {
  // The request may go to a second broker of --url. The id makes that a repeat.
  const query = queryOf({ ...options, key, id: randomUUID() }, [...PLACE, 'key', 'id', 'ttl']);
  const { version } = await new HttpClient(options).ask<{ version: number | null }>(
    method,
    pathOf(name),
    query,
    value,
  );
  const outcome = value ? 'is set' : version === null ? 'did not exist' : 'is deleted';
  output.line(options.json ? JSON.stringify({ key, version }) : `${escapeControl(key)} ${outcome}`);
}

export function addState(program: Command, output: Output, done: (exit: Exit) => void): void {
  const state = program
    .command('state')
    .summary('read and change the state that tasks share')
    .description('Read and change the named maps that a tree of tasks shares with its asker.')
    .addHelpText('after', EXAMPLES);
  const add = (usage: string, summary: string, action: Action): Command =>
    state
      .command(usage)
      .summary(summary)
      .description(`${summary[0].toUpperCase()}${summary.slice(1)}.`)
      .option('--capability <name>', 'the capability of the root tasks')
      .option('--agent <id>', 'the agent of the root tasks, instead of a capability')
      .option('--task <task>', 'the id or the address of any task of the tree, instead of both')
      .option('--tenant <name>', 'the tenant of the root tasks')
      .option('--owner <name>', 'their asker or owner, for an admin (default: the caller)')
      .addHelpText('after', EXAMPLES)
      .action(async function (this: Command) {
        await action(this.args, this.optsWithGlobals<Options>(), output);
        done(Exit.ok);
      });
  add('ls', 'list the states and count their entries', list);
  add('show <state>', 'print the entries of a state', show)
    .option('--prefix <text>', 'only the keys that begin with this')
    .option('--watch', 'then print each change');
  add('get <state> <key>', 'print one value', get);
  add('set <state> <key> [value]', 'set a value, from standard input if it is absent or "-"', set)
    .option('--ttl <duration>', 'delete the entry after this time, at most a year', parseValueTtl)
    .addOption(fileOption())
    .addOption(encodingOption());
  add('rm <state> <key>', 'delete an entry', remove);
}
