/** Options that several commands share, and how their values are read. */
import { readFileSync } from 'node:fs';
import { type Command, InvalidArgumentError, Option } from 'commander';
import { parseDuration } from '../../lib/config/units.js';
import { describe, FlowbusError } from '../../lib/errors.js';
import { certificatesIn } from '../../lib/security/pem.js';
import { bareToken, subjectIn } from '../../lib/security/token-text.js';
import { capabilityProblem } from '../../lib/topics/topic.js';
import { LANES, type Priority } from '../../lib/wire/frame.js';
import { MAX_HOST_WAIT, MIN_HOST_WAIT } from '../../lib/wire/sticky.js';
import { MAX_DEADLINE, MAX_SLEEP } from '../../lib/wire/task.js';
import { textOfFile } from '../../lib/wire/text.js';
import { ENCODINGS, type EncodingChoice } from './input.js';

export const DEFAULT_URL = 'ws://127.0.0.1:8081';

export interface ClientOptions {
  readonly url?: readonly string[];
  readonly token?: string;
  readonly tokenFile?: string;
  readonly caFile?: string;
  readonly encryptionKeyFile?: string;
  readonly agentId?: string;
  readonly json?: boolean;
  readonly wait?: number;
  readonly learnAddresses?: false | readonly string[];
}

function splitList(value: string): string[] {
  const items = value.split(',').map((item) => item.trim());
  return items.filter((item) => item !== '');
}

function collectUrls(value: string, before: readonly string[] = []): string[] {
  return [...before, ...splitList(value)];
}

/** Adds the options that may stand before or after the name of any command. */
export function addClientOptions(program: Command): void {
  program
    .addOption(
      new Option(
        '--url <url>',
        `broker to connect to; repeat it, or use commas, for several (default: ${DEFAULT_URL})`,
      )
        .env('FLOWBUS_URL')
        .argParser(collectUrls),
    )
    .addOption(
      new Option('--token <token>', 'token for brokers that require one')
        .env('FLOWBUS_TOKEN')
        .argParser(bareToken),
    )
    .addOption(
      new Option('--token-file <path>', 'file with the token, which an agent reads anew to renew it').env(
        'FLOWBUS_TOKEN_FILE',
      ),
    )
    .addOption(
      new Option('--ca-file <path>', 'PEM file with the private authority of a wss:// broker').env(
        'FLOWBUS_CA_FILE',
      ),
    )
    .addOption(
      new Option(
        '--encryption-key-file <path>',
        'file with the keys of payloads, one a line; the first encrypts',
      ).env('FLOWBUS_ENCRYPTION_KEY_FILE'),
    )
    .addOption(
      new Option(
        '--agent-id <id>',
        'connect as this agent (default: the agent of the token, or cli-<random>)',
      ).env('FLOWBUS_AGENT_ID'),
    )
    .addOption(
      new Option('--wait <duration>', 'how long to keep trying while no broker can be reached, such as 30s')
        .env('FLOWBUS_WAIT')
        .argParser(parseWait),
    )
    .addOption(
      new Option(
        '--learn-addresses <hosts|off>',
        'further hosts whose announced ws:// addresses an agent may use, such as *.bus.internal; off uses only --url',
      )
        .env('FLOWBUS_LEARN_ADDRESSES')
        .argParser((value) => value !== 'off' && splitList(value)),
    )
    .option('--json', 'one JSON object per line, for scripts');
}

/** Returns --agent-id, or else the subject of the token. The token is not verified: the broker does that. */
export function agentIdOf({ agentId, token = '' }: ClientOptions): string | undefined {
  return agentId ?? subjectIn(token);
}

/** Returns the text of --token-file. Throws BAD_OPTION without the path, which may be a token by mistake. */
export function readToken(path: string): string {
  try {
    return bareToken(textOfFile(readFileSync(path)));
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    throw new FlowbusError('BAD_OPTION', `--token-file must be a file that can be read (${code})`);
  }
}

/** Returns the certificates of --ca-file as PEM. Throws BAD_OPTION. */
export function caOf({ caFile }: ClientOptions): string | undefined {
  if (caFile === undefined) return undefined;
  try {
    return certificatesIn(textOfFile(readFileSync(caFile))).join('');
  } catch (error) {
    const reason =
      (error as NodeJS.ErrnoException).code === 'ENOENT' ? 'there is no such file' : describe(error);
    throw new FlowbusError(
      'BAD_OPTION',
      `--ca-file ${JSON.stringify(caFile)}: must be a file of PEM certificates, but ${reason}`,
    );
  }
}

/** Returns the lines of --encryption-key-file. Throws BAD_OPTION without the path, which may be a key by mistake. */
export function encryptionKeysOf({ encryptionKeyFile }: ClientOptions): string[] | undefined {
  if (encryptionKeyFile === undefined) return undefined;
  try {
    return textOfFile(readFileSync(encryptionKeyFile)).match(/\S+/g) ?? [];
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    throw new FlowbusError('BAD_OPTION', `--encryption-key-file must be a file that can be read (${code})`);
  }
}

/** Refuses connection options on a command that does not connect, instead of ignoring them. */
export function refuseClientOptions(command: Command, use = `flowbus ${command.name()}`): void {
  const program = command.parent;
  for (const [name, flag] of [
    ['url', '--url'],
    ['token', '--token'],
    ['tokenFile', '--token-file'],
    ['caFile', '--ca-file'],
    ['encryptionKeyFile', '--encryption-key-file'],
    ['agentId', '--agent-id'],
    ['wait', '--wait'],
    ['learnAddresses', '--learn-addresses'],
  ]) {
    if (program?.getOptionValueSource(name) === 'cli') {
      throw new FlowbusError('BAD_OPTION', `${flag} has no meaning for ${use}`);
    }
  }
}

export function parseCount(value: string): number {
  const count = /^\d{1,15}$/.test(value) ? Number(value) : 0;
  if (count < 1) throw new InvalidArgumentError('It must be a whole number of at least 1.');
  return count;
}

/** Parses a date, or a duration before now, to milliseconds since the Unix epoch. */
export function parseSince(value: string): number {
  const ago = parseDuration(value);
  if (ago !== undefined) return Math.max(0, Date.now() - ago);
  const date = Date.parse(value);
  // JavaScript would take February 30 for a day in March.
  const day = /^\d{4}-\d\d-\d\d/.exec(value)?.[0];
  if (Number.isNaN(date) || date < 0 || (day && !new Date(day).toJSON()?.startsWith(day))) {
    throw new InvalidArgumentError('It must be a duration such as 1h, or a date such as 2026-01-31T12:00Z.');
  }
  return date;
}

function parseBetween(value: string, least: number, most: number, allowed: string): number {
  const duration = parseDuration(value);
  if (duration === undefined || duration < least || duration > most) {
    throw new InvalidArgumentError(`It must be a duration ${allowed}.`);
  }
  return duration;
}

const DAY = 86_400_000;

/** Parses a wait or a time to live, in milliseconds. Both are limited to one day. */
export function parseWait(value: string): number {
  return parseBetween(value, 1, DAY, 'from 1ms to 24h, such as 500ms or 5s');
}

/** Parses the time between two updates of a screen, in milliseconds. The figures change once a second. */
export function parseInterval(value: string): number {
  return parseBetween(value, 1000, DAY / 24, 'from 1s to 1h, such as 5s');
}

/** Parses the delay of an assured message, in milliseconds. */
export function parseDelay(value: string): number {
  return parseBetween(value, 1, 7 * DAY, 'from 1ms to 7d, such as 5s or 12h');
}

/** Parses the deadline of a task, in milliseconds. */
export function parseDeadline(value: string): number {
  return parseBetween(value, 1, MAX_DEADLINE, 'from 1ms to 30d, such as 90s or 12h');
}

/** Parses the interval of a schedule, in milliseconds. */
export function parseEvery(value: string): number {
  return parseBetween(value, 1000, MAX_SLEEP, 'from 1s to a year, such as 15min or 7d');
}

/** Parses how long the value of a promise stays, in milliseconds. */
export function parseValueTtl(value: string): number {
  return parseBetween(value, 1, MAX_SLEEP, 'from 1ms to a year, such as 12h or 30d');
}

/** Parses a token's lifetime, in milliseconds. Tokens count whole seconds, and cannot be revoked singly. */
export function parseLife(value: string): number {
  return parseBetween(value, 1000, 365 * DAY, 'from 1s to 365d, such as 12h or 30d');
}

/** Accepts only a capability that forms a valid address, and so can have a mailbox. */
export function parseCapability(value: string): string {
  const problem = capabilityProblem(value);
  if (problem !== null) throw new InvalidArgumentError(`${problem}.`);
  return value;
}

export function parseHeader(
  value: string,
  before: Readonly<Record<string, string>> = {},
): Record<string, string> {
  const at = value.indexOf('=');
  if (at < 1) throw new InvalidArgumentError('It must be name=value.');
  return { ...before, [value.slice(0, at)]: value.slice(at + 1) };
}

export interface MessageOptions {
  readonly file?: string;
  readonly encoding: EncodingChoice;
  readonly priority?: Priority;
  readonly ttl?: number;
  readonly compress?: boolean;
  readonly key?: string;
  readonly header?: Readonly<Record<string, string>>;
}

export function encodingOption(): Option {
  return new Option(
    '--encoding <name>',
    'encoding of the payload; auto picks JSON for an object or array, else text or bytes',
  )
    .choices(ENCODINGS)
    .default('auto');
}

export function fileOption(): Option {
  return new Option('--file <path>', 'read the payload from this file');
}

export function compressOption(what: string): Option {
  return new Option('--compress', `compress ${what} with deflate; the receiver gets it decompressed`);
}

export function allowPlainOption(): Option {
  return new Option('--allow-plain', 'with --encryption-key-file, also run tasks that are not encrypted');
}

export function hostWaitOption(absence: string): Option {
  const about = `a begun task stops when ${absence} for this long (default: 10min)`;
  return new Option('--host-wait <duration>', about).argParser((value) =>
    parseBetween(value, MIN_HOST_WAIT, MAX_HOST_WAIT, 'from 100ms to 30d, such as 90s or 12h'),
  );
}

/** Adds the options that every outgoing message has. */
export function addMessageOptions(command: Command): Command {
  return command
    .addOption(fileOption())
    .addOption(encodingOption())
    .addOption(compressOption('the payload'))
    .addOption(new Option('--priority <lane>', 'priority of the message (default: normal)').choices(LANES))
    .addOption(
      new Option('--ttl <duration>', 'do not deliver the message after this time, 1ms to 24h').argParser(
        parseWait,
      ),
    )
    .option('--key <key>', 'ordering key')
    .addOption(new Option('--header <name=value>', 'user header; may be repeated').argParser(parseHeader));
}
