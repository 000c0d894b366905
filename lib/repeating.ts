/**
 * The one rule of which errors are worth a repeat, and the one backoff and sleep.
 * lib/python/flowbus/_ground/repeating.py has the same for Python. Browsers load this file, so it must not import from
 * Node.
 */
import type { ErrorCode, FlowbusError } from './errors.js';

type Cause = 'connection' | 'node' | 'load' | 'limit';

/**
 * The errors that clear without anybody's help, each with its cause. `FlowbusError.retriable` is wider: it includes those
 * that wait for a person, such as a full disk or a missing worker.
 */
export const TEMPORARY_ERRORS: Readonly<Partial<Record<ErrorCode, Cause>>> = {
  CONNECT_FAILED: 'connection',
  DISCONNECTED: 'connection',
  MAILBOX_UNAVAILABLE: 'node',
  SHUTTING_DOWN: 'node',
  TIMEOUT: 'node',
  OVERLOADED: 'load',
  LIMIT_REACHED: 'limit',
  RATE_LIMITED: 'limit',
};

/** Takes anything with a `code`, because the dashboard has an error type of its own. */
function causeOf(error: unknown): Cause | undefined {
  const { code, details } = Object(error) as Partial<FlowbusError>;
  // The limit on mailboxes does not clear by itself, unlike the limits on open calls.
  return code && details?.limit !== 'mailboxes' ? TEMPORARY_ERRORS[code] : undefined;
}

/** Whether a call that is safe to repeat should be repeated after this error. */
export function isWorthRepeating(error: unknown): boolean {
  return causeOf(error) !== undefined;
}

/** A limit or a rate of the caller has refused it. */
export function isLimit({ code }: FlowbusError): boolean {
  return TEMPORARY_ERRORS[code] === 'limit';
}

/** The caller should slow down, and its later calls too. */
export function isTooFast(error: unknown): boolean {
  return causeOf(error) === 'load' || causeOf(error) === 'limit';
}

/** A node was reached and cannot serve, so another one may. */
export function isTroubleOfNode(error: unknown): boolean {
  return causeOf(error) === 'node' || causeOf(error) === 'load';
}

/** The pause after `failures` earlier ones: `first`, and then twice as long each time, up to `longest`. */
export function backoff(failures: number, first: number, longest: number, factor = 2): number {
  return Math.min(longest, first * factor ** Math.min(failures, 30));
}

/** Between half of `pause` and all of it, so that callers who have failed together do not return together. */
export function jittered(pause: number): number {
  return pause * (0.5 + Math.random() / 2);
}

interface SleepOptions {
  /** Ends the sleep, which then rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined;
  /** With false, the sleep does not keep a Node process alive. */
  readonly ref?: boolean;
}

export function sleep(ms: number, { signal, ref = true }: SleepOptions = {}): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const abort = (): void => {
      clearTimeout(timer);
      reject(signal!.reason);
    };
    const timer = setTimeout(() => {
      signal?.removeEventListener('abort', abort);
      resolve();
    }, ms);
    signal?.addEventListener('abort', abort, { once: true });
    if (!ref) timer.unref?.();
  });
}
