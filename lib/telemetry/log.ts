/**
 * The log has one line per event, as JSON or as readable text. It goes to standard error, which leaves
 * standard output to the results of a command. Writes are synchronous, so a dying process still logs its
 * reason.
 */
import { styleText } from 'node:util';
import pino, { type DestinationStream, type Logger } from 'pino';
import type { BrokerConfig } from '../config/index.js';
import { SECRET_NAMES } from '../config/secrets.js';
import { escapeControl } from './format.js';

export type { Logger };

const STDERR = 2;
const HIDDEN = ['token', ...SECRET_NAMES];

const LEVELS: Readonly<Record<number, string>> = {
  10: 'trace',
  20: 'debug',
  30: 'info ',
  40: 'warn ',
  50: 'error',
  60: 'fatal',
};
type Style = Parameters<typeof styleText>[0];
const COLOURS: Readonly<Record<number, Style>> = { 40: 'yellow', 50: 'red', 60: ['red', 'bold'] };

/** The readable format cuts field values at this many characters. */
const MAX_VALUE = 400;
const PLAIN = /^[\w.:/@+-]+$/;

function formatValue(value: unknown): string {
  const json =
    typeof value === 'string' && PLAIN.test(value) ? value : (JSON.stringify(value) ?? 'undefined');
  const cut = json.length > MAX_VALUE ? `${json.slice(0, MAX_VALUE)}...` : json;
  return escapeControl(cut);
}

/** Formats an error as its message and the top frame of its stack. */
function formatError(error: { message?: unknown; stack?: unknown }): string {
  const place = typeof error.stack === 'string' ? /^ {4}at (.*)$/m.exec(error.stack) : null;
  return formatValue(error.message) + (place === null ? '' : ` at=${formatValue(place[1])}`);
}

/** Returns undefined for a line that pino did not write. */
function parseRecord(line: string): Record<string, unknown> | undefined {
  try {
    const record: unknown = JSON.parse(line);
    return typeof record === 'object' && record !== null && 'time' in record && Number.isInteger(record.time)
      ? (record as Record<string, unknown>)
      : undefined;
  } catch {
    return undefined;
  }
}

/** Formats one of pino's JSON lines as `18:20:01.123 warn  the message key=value …`, with a line break. */
export function formatLine(line: string, colour: boolean): string {
  const record = parseRecord(line);
  if (record === undefined) return `${escapeControl(line.trimEnd())}\n`;
  const { level, time, msg, ...fields } = record;
  const number = Number(level);
  const clock = new Date(Number(time)).toISOString().slice(11, 23);
  const rest: string[] = [];
  for (const [name, value] of Object.entries(fields)) {
    const shown =
      name === 'err' && typeof value === 'object' && value !== null ? formatError(value) : formatValue(value);
    rest.push(`${escapeControl(name)}=${shown}`);
  }
  const name = LEVELS[number] ?? String(number);
  const message = typeof msg === 'string' ? escapeControl(msg) : '';
  const styled = (style: Style | undefined, text: string): string =>
    colour && style ? styleText(style, text, { validateStream: false }) : text;
  const tail = rest.length === 0 ? '' : ` ${styled('dim', rest.join(' '))}`;
  return `${clock} ${styled(COLOURS[number], name)} ${message}${tail}\n`;
}

class LineStream implements DestinationStream {
  readonly #colour: boolean;

  constructor(colour: boolean) {
    this.#colour = colour;
  }

  write(line: string): void {
    process.stderr.write(formatLine(line, this.#colour));
  }
}

function destinationOf(format: BrokerConfig['logFormat']): DestinationStream {
  const terminal = process.stderr.isTTY === true;
  // A closed terminal fails each write with EIO. The node must still drain.
  const ignore = (): void => {};
  if (format === 'json' || (format === 'auto' && !terminal))
    return pino.destination({ dest: STDERR, sync: true }).on('error', ignore);
  process.stderr.on('error', ignore);
  return new LineStream(terminal && !process.env.NO_COLOR && process.env.TERM !== 'dumb');
}

/**
 * Creates the logger of a process. Every line carries `fields`, such as the slot of a shard. Only tests pass
 * a `destination`. The default is standard error, in the configured format.
 */
export function createLogger(
  config: Pick<BrokerConfig, 'logLevel' | 'logFormat' | 'node'>,
  fields: Readonly<Record<string, unknown>> = {},
  destination: DestinationStream = destinationOf(config.logFormat),
): Logger {
  return pino(
    {
      level: config.logLevel,
      base: { node: config.node, ...fields },
      // Logging a whole configuration or hello by mistake must not reveal its secrets.
      redact: HIDDEN.flatMap((name) => [name, `*.${name}`, `*.*.${name}`]),
    },
    destination,
  );
}

/** The part of a pino logger that the broker uses. */
export interface NodeLog {
  debug(fields: object, message: string): void;
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
}
