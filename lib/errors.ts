/** The error type of flowbus. Browsers load this file, so it must not import from Node. */
import { ERRORS, type ErrorCode } from './error-codes.js';

export { ERRORS, type ErrorCode } from './error-codes.js';

/** Whether this version knows `code`. A newer peer may send codes that it does not. */
export function isErrorCode(code: string): code is ErrorCode {
  return Object.hasOwn(ERRORS, code);
}

/** A longer message quotes a huge input. Only its two ends are kept, since they explain the error. */
const MAX_MESSAGE = 1000;
const KEPT = 200;

function shortened(message: string): string {
  if (message.length <= MAX_MESSAGE) return message;
  // A cut may split a surrogate pair, and UTF-8 cannot express half of one.
  return `${message.slice(0, KEPT)} … ${message.slice(-KEPT)}`.replace(/\p{Cs}/gu, '');
}

/** Facts that tell errors of one code apart. */
export interface ErrorDetails {
  /** With LIMIT_REACHED: what the rights file limits. */
  readonly limit?: 'connections' | 'subscriptions' | 'mailboxes';
  /** With UNAUTHORIZED: the names under which the token may connect. The usual one comes first. */
  readonly agentIds?: readonly string[];
  /** With BAD_OPTION: a parameter that the HTTP route does not have. */
  readonly unknownParameter?: string;
  /** With NO_QUESTION: the event number of the question that is open, if there is one. */
  readonly question?: number;
  /** With TASK_ID_TAKEN: the task that has the id. */
  readonly address?: string;
}

interface ErrorOptions {
  cause?: unknown;
  messageId?: Uint8Array;
  details?: ErrorDetails | undefined;
}

/**
 * The one error type of flowbus. `code` is stable and meant for programs, `message` is meant for people. The
 * default message is the code's summary and remedy.
 */
export class FlowbusError extends Error {
  readonly code: ErrorCode;
  /** The error ends the connection or the process. */
  readonly fatal: boolean;
  /** The same attempt may succeed later, unchanged. */
  readonly retriable: boolean;
  /** The id of an assured message that some mailboxes may have stored. Retry with it to avoid duplicates. */
  readonly messageId?: Uint8Array;
  declare readonly details?: ErrorDetails;
  /** With TASK_FAILED it is a `TaskFailure`. With other codes it is what was thrown, or absent. */
  // biome-ignore lint/suspicious/noExplicitAny: its type depends on `code`, and `unknown` would need a cast in every catch
  declare cause?: any;

  constructor(code: ErrorCode, message?: string, options?: ErrorOptions) {
    const { fatal, retriable, summary, remedy } = ERRORS[code];
    super(message == null ? `${summary} ${remedy}` : shortened(message), options);
    this.name = 'FlowbusError';
    this.code = code;
    this.fatal = fatal;
    this.retriable = retriable;
    if (options?.messageId !== undefined) this.messageId = options.messageId;
    if (options?.details !== undefined) this.details = options.details;
  }
}

/**
 * A process can hold two copies of the SDK, such as the CommonJS build beside the ES modules. All copies share this
 * mark, so `instanceof FlowbusError` also holds for the errors of another copy. Subclasses keep the usual test.
 */
const MARK = Symbol.for('flowbus.error');
Object.defineProperty(FlowbusError.prototype, MARK, { value: true });
Object.defineProperty(FlowbusError, Symbol.hasInstance, {
  value(this: unknown, value: unknown): boolean {
    if (this !== FlowbusError) return Function.prototype[Symbol.hasInstance].call(this, value);
    return typeof value === 'object' && value !== null && MARK in value;
  },
});

/** Returns the message of any thrown value, or the JSON of a plain object that has none. Never throws. */
export function describe(thrown: unknown): string {
  try {
    const { message } = Object(thrown);
    if (thrown instanceof Error || typeof message === 'string') return String(message);
    const text = String(thrown);
    return text === '[object Object]' ? JSON.stringify(thrown) : text;
  } catch {
    return 'something that has no text, such as an object without a prototype';
  }
}
