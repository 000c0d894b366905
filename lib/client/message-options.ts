/** The options of one message, and their checks. */
import { FlowbusError } from '../errors.js';
import { Flag, type Priority } from '../wire/frame.js';
import type { OutgoingExtensions } from '../wire/outgoing-extensions.js';
import type { Retry } from '../wire/retry.js';
import { badOption, checkInteger } from './checks.js';

/** Options of every message. */
export interface SendOptions {
  /** `critical`, `high`, `normal`, `low` or `background`. Default: the `priority` given to `connect()`. */
  priority?: Priority | undefined;
  /** Time to live, 1 to 86,400,000 whole milliseconds. The message is not delivered after that. */
  ttl?: number | undefined;
  /** Ordering key: messages with the same key stay in order. 1 to 255 bytes. */
  key?: string | undefined;
  /** Your own headers: at most 64, with names of 1 to 255 bytes, and 65,535 bytes in total. */
  headers?: Readonly<Record<string, string>> | undefined;
  /** W3C trace context, 55 bytes. */
  traceparent?: string | undefined;
  /** Compresses the payload, if that makes it smaller. */
  compress?: boolean | undefined;
}

/** The options of a message that the outbox needs. */
export type WriteOptions = OutgoingExtensions & Pick<SendOptions, 'compress'>;

/** Options of `send()` and `sendTo()`. */
export interface AssuredOptions extends SendOptions {
  /**
   * Stores the message. The call returns a promise that resolves once every matching mailbox has it in its
   * journal.
   *
   * Subscribers without a mailbox get it as a live message. They get it even if a mailbox refuses it, and
   * again each time you repeat it.
   */
  assured?: boolean | undefined;
  /**
   * Identifies the message, 1 to 64 bytes. A mailbox stores a repeat only once, and refuses another topic
   * or payload with NAME_TAKEN. Default for assured messages: a random id.
   */
  messageId?: string | Uint8Array | undefined;
  /**
   * Delays delivery, counted from arrival at the broker: 0 to 604,800,000 ms (a week), and less than `ttl`.
   * Needs `assured`. Subscribers without a mailbox do not get delayed messages.
   */
  delay?: number | undefined;
  /**
   * How the message is retried when a consumer fails. Needs `assured`. Default: the settings of each mailbox.
   */
  retry?: Retry | undefined;
  /**
   * How long to wait for the ack of an assured publish, 1 to 86,400,000 ms. The default is 5000, or 60,000 in a
   * cluster with `replicas: 2`. The default does not count a wait for a slow subscriber or for the agent's rate, nor
   * the upload of a large payload.
   */
  timeout?: number | undefined;
}

/** Options of `publish()`. */
export interface PublishOptions extends AssuredOptions {
  /**
   * Keeps the message as the last value of its topic. Later subscribers get it with `retained` set. An empty
   * payload clears the value.
   */
  retain?: boolean | undefined;
  /**
   * The topic on which you expect replies. Use it where `request()` does not fit, such as gathering many
   * replies.
   */
  replyTo?: string | undefined;
  /** A tag of 1 to 64 bytes that replies repeat, so that you can match them to this message. */
  correlation?: Uint8Array | undefined;
}

/** Options of `request()`. */
export interface RequestOptions extends SendOptions {
  /**
   * How long to wait for the reply, 1 to 86,400,000 ms. Default 5000. It is also the time to live, unless you
   * set `ttl`. With `retry`, it limits all attempts together.
   */
  timeout?: number | undefined;
  /** Gives the request up. It then rejects with ABORTED, and `msg.signal` aborts in its handler. */
  signal?: AbortSignal | undefined;
  /**
   * Sends the request again when its agent is away, leaves without a reply or gets a new session, or when the
   * connection breaks. So the work may run twice. The defaults are no limit of attempts, a `base` of 100 ms and a
   * `cap` of 2 s.
   */
  retry?: boolean | Retry | undefined;
}

/** The options of one attempt at a request. */
export interface AttemptOptions extends Omit<RequestOptions, 'retry'> {
  /** Set with `retry`. Calls `write` with the remaining `ttl` as a further attempt, or returns false. */
  repeat?: ((write: (ttl: number) => void) => boolean) | undefined;
}

const SEND_OPTIONS: readonly (keyof SendOptions)[] = [
  'priority',
  'ttl',
  'key',
  'headers',
  'traceparent',
  'compress',
];
export const ASSURED_OPTIONS: readonly (keyof AssuredOptions)[] = [
  ...SEND_OPTIONS,
  'assured',
  'messageId',
  'delay',
  'retry',
  'timeout',
];
export const PUBLISH_OPTIONS: readonly (keyof PublishOptions)[] = [
  ...ASSURED_OPTIONS,
  'replyTo',
  'correlation',
  'retain',
];
export const TO_ALL_OPTIONS: readonly string[] = [...SEND_OPTIONS, 'all'];
/** Options that need a mailbox. */
const MAILBOX_ONLY = ['delay', 'retry'] as const;
export const REQUEST_OPTIONS: readonly (keyof RequestOptions)[] = [
  ...SEND_OPTIONS,
  'timeout',
  'signal',
  'retry',
];

const DEFAULT_TIMEOUT = 5000;
const MAX_TIMEOUT = 86_400_000;

/** Milliseconds to wait for an answer. Throws BAD_OPTION. */
export function timeoutOf(
  { timeout }: { timeout?: number | undefined },
  usual: number = DEFAULT_TIMEOUT,
): number {
  return checkInteger('timeout', timeout ?? usual, 1, MAX_TIMEOUT);
}

/**
 * The extensions of an assured frame, which are checked as they are written. `messageId` is used if the
 * options have none.
 */
export function extensionsOf(options: PublishOptions, messageId: Uint8Array): WriteOptions {
  return {
    replyTo: options.replyTo,
    correlation: options.correlation,
    messageId: options.messageId ?? messageId,
    ttl: options.ttl,
    key: options.key,
    traceparent: options.traceparent,
    headers: options.headers,
    delay: options.delay === 0 ? undefined : options.delay,
    retry: options.retry,
    compress: options.compress,
    naming: undefined,
  };
}

/** The flag of the frame. Throws BAD_OPTION. */
export function retainFlag({ retain }: PublishOptions): number {
  if (retain === undefined || retain === false) return 0;
  if (retain !== true) throw badOption('retain', retain, 'true or false');
  return Flag.retain;
}

/**
 * Throws BAD_OPTION for options that need a mailbox. Also throws if `assured` is not a boolean, because a
 * caller that passes 'true' expects the message to be stored.
 */
export function checkLive(options: AssuredOptions): void {
  const { assured } = options;
  if (assured !== undefined && assured !== false) throw badOption('assured', assured, 'true or false');
  for (const name of MAILBOX_ONLY) {
    if (options[name] === undefined) continue;
    throw new FlowbusError(
      'BAD_OPTION',
      `${name} needs assured: true, because live messages are not stored.`,
    );
  }
}
