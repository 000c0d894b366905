/** The target, payload and options of a task, which `flowbus task run` and `flowbus schedule set` share. */

import { type Command, Option } from 'commander';
import { contextOfMessage } from '../../lib/client/encryption/encryption.js';
import type { EncodedPayload } from '../../lib/client/payload.js';
import { FlowbusError } from '../../lib/errors.js';
import { parametersOf } from '../../lib/wire/calls/kinds.js';
import { SHARED_OPTIONS } from '../../lib/wire/calls/tasks.js';
import { LANES } from '../../lib/wire/frame.js';
import { topicOfTarget } from '../../lib/wire/task.js';
import { inputEncoder, note } from './client.js';
import { encrypted, encryptionOf } from './encryption.js';
import { HttpClient } from './http-client.js';
import { readPayloadFile, readWhole } from './input.js';
import {
  type ClientOptions,
  type MessageOptions,
  parseCount,
  parseDeadline,
  parseDelay,
  parseHeader,
  parseWait,
} from './options.js';
import type { Output } from './output.js';
import { queryOf } from './task-events.js';
import { labelOption } from './task-filters.js';

export interface PayloadOptions
  extends ClientOptions,
    Pick<MessageOptions, 'file' | 'encoding' | 'compress'> {}

export interface SubmissionOptions extends PayloadOptions, MessageOptions {
  readonly agent?: string;
}

/** The options that become parameters of the same name. */
export const BUDGET_OPTIONS = ['budgetTokens', 'budgetTasks'];
const ASK_OPTIONS = ['agent', 'priority', 'label', ...parametersOf(SHARED_OPTIONS)];

export function budgetOption(limit: 'tokens' | 'tasks'): Option {
  const help =
    limit === 'tokens'
      ? 'tokens that the task and its subtasks may use'
      : 'subtasks that it may have, at any depth';
  return new Option(`--budget-${limit} <number>`, help).argParser(parseCountFromZero);
}

function parseCountFromZero(text: string): number {
  return text === '0' ? 0 : parseCount(text);
}

export async function payloadOf(
  argument: string | undefined,
  options: PayloadOptions,
  output: Output,
): Promise<EncodedPayload> {
  const { file } = options;
  const encode = inputEncoder(output, options);
  if (file !== undefined) return encode(await readPayloadFile(file, argument));
  if (argument !== undefined && argument !== '-') return encode(Buffer.from(argument));
  const reading = 'reading the payload from standard input: Ctrl-D ends it';
  if (process.stdin.isTTY) note(output, options.json === true, 'reading', {}, reading);
  return encode(await readWhole(process.stdin));
}

/** `words` are the capability, unless --agent replaces it, and the payload. */
export async function submissionOf(words: readonly string[], options: SubmissionOptions, output: Output) {
  const { agent } = options;
  const [capability, argument] = agent === undefined ? words : [undefined, ...words];
  if (agent === undefined && capability === undefined)
    throw new FlowbusError('BAD_OPTION', 'name a capability, or an agent with --agent');
  if (agent !== undefined && words.length > 1)
    throw new FlowbusError('BAD_OPTION', '--agent takes the place of the capability');
  const query = queryOf({ ...options, capability }, [...ASK_OPTIONS, 'capability']);
  for (const [name, value] of Object.entries(options.header ?? {}))
    query.append('header', `${name}=${value}`);
  const encryption = await encryptionOf(options);
  const plain = await payloadOf(argument, options, output);
  const client = new HttpClient(options);
  // `task run` waits for a broker that has gone, but not for one that was never there.
  await client.ask('GET', '/v1/whoami');
  const topic = topicOfTarget(agent === undefined ? `capability:${capability}` : `agent:${agent}`);
  const payload = await encrypted(encryption, client, plain, (from) => contextOfMessage(from, topic));
  return { client, encryption, query, payload };
}

export function addTaskOptions(command: Command): void {
  command
    .option('--wait-for-worker', 'let the task wait, even if no worker has served its target yet')
    .option('--deadline <duration>', 'fail the task if it has not ended by then, 1ms to 30d', parseDeadline)
    .option('--delay <duration>', 'begin only after this time, 1ms to 7d', parseDelay)
    .addOption(new Option('--priority <lane>', 'priority of the task (default: normal)').choices(LANES))
    .option('--key <key>', 'tasks with the same key run in order')
    .option('--replace', 'cancel the tasks with this key that have not begun')
    .option('--replace-order <number>', 'like --replace, but the highest number wins', parseCountFromZero)
    .option(
      '--replace-within <duration>',
      'like --replace, and end the delay this long after the first',
      parseDelay,
    )
    .option('--conversation <name>', 'the conversation that the task belongs to')
    .option('--tenant <name>', 'the user or customer that the task is for; tenants take turns')
    .option(
      '--tenant-concurrency <number>',
      "run at most this many of the tenant's tasks at a time",
      parseCount,
    )
    .addOption(labelOption('label that lists filter by, never encrypted'))
    .option('--budget-name <name>', "share --budget-tokens with the asker's other tasks of this name")
    .addOption(budgetOption('tokens'))
    .addOption(budgetOption('tasks'))
    .option('--header <name=value>', 'user header; may be repeated', parseHeader)
    .option('--max-attempts <number>', 'try again after an error, this many times in all', parseCount)
    .option('--retry-base <duration>', 'delay before the first retry; doubles each time', parseWait)
    .option('--retry-cap <duration>', 'longest delay before a retry', parseWait);
}
