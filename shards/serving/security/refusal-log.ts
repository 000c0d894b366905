/** Logs the actions that were refused for lack of a right. An agent can cause thousands a second, so it samples. */
import type { ErrorCode } from '../../../lib/errors.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';

/** A shard logs at most this many different refusals per interval (ms). */
const MAX_LINES = 8;
const INTERVAL = 10_000;

export class RefusalLog {
  /** The codes of the refusals since the last report, by their text. */
  readonly #refusals = new Map<string, ErrorCode>();
  #reportedAt = Number.NEGATIVE_INFINITY;

  /** Takes any error that goes to a client, and keeps those about rights. */
  note(code: ErrorCode, message: string): void {
    const isAboutRights = code === 'FORBIDDEN' || code === 'FORBIDDEN_TOPIC';
    if (isAboutRights && this.#refusals.size < MAX_LINES) this.#refusals.set(message, code);
  }

  /** Called periodically. */
  report(now: number, log: Pick<NodeLog, 'warn'>): void {
    if (this.#refusals.size === 0 || now - this.#reportedAt < INTERVAL) return;
    this.#reportedAt = now;
    for (const [reason, code] of this.#refusals) log.warn({ code, reason }, 'a client was refused');
    this.#refusals.clear();
  }
}
