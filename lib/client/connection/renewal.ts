/** Renews the agent's token over the standing connection, when the broker warns that it will expire. */

import { describe } from '../../errors.js';
import { backoff } from '../../repeating.js';
import { TimeLimit } from '../clock.js';
import type { Emitter } from '../events.js';
import type { Calls } from './calls.js';
import type { BrokerConnection } from './connection.js';
import type { Tokens } from './tokens.js';

/** The wait between two attempts doubles from the first value to the second (ms). */
const MIN_DELAY = 250;
const MAX_DELAY = 5000;
/** A token function that takes longer than this (ms) is reported, and called again. */
const TOKEN_TIMEOUT = 10_000;

export class Renewal {
  private readonly tokens: Tokens;
  private readonly calls: Calls;
  private readonly events: Emitter;
  /** The connection whose token is being renewed, or null. */
  private connection: BrokerConnection | null = null;
  /** Counts the broker's warnings. */
  private warnings = 0;
  /** Ends the current wait early. */
  private wake: () => void = () => {};

  constructor(tokens: Tokens, calls: Calls, events: Emitter) {
    this.tokens = tokens;
    this.calls = calls;
    this.events = events;
  }

  /** The token of `connection` expires in `expiresIn` milliseconds. */
  warned(connection: BrokerConnection, expiresIn: number): void {
    this.warnings++;
    if (this.connection === connection) return;
    this.connection = connection;
    if (this.tokens.isFixed)
      this.warn(
        `The token expires in ${Math.ceil(expiresIn / 1000)} s, and the agent ends soon after. To renew tokens, pass a function as the option token.`,
      );
    else void this.renew(connection);
  }

  /** Rejects unless the broker would accept a new hello. A connection may outlive its token, or the token's secret. */
  async prove(): Promise<void> {
    if (this.tokens.current === null) return;
    const token = await this.tokens.ask();
    await this.calls.open('renew', token);
    this.tokens.keep(token);
  }

  /** The connection has ended. The next one begins with a fresh token anyway. */
  stop(): void {
    this.connection = null;
    this.wake();
  }

  /** Tries until the broker accepts a new token, or ends the connection. */
  private async renew(connection: BrokerConnection): Promise<void> {
    let reported = '';
    for (let delay = MIN_DELAY; connection.isLive; delay = backoff(1, delay, MAX_DELAY)) {
      try {
        const token = await this.within(TOKEN_TIMEOUT, this.tokens.ask());
        if (!connection.isLive) return;
        if (token === null) throw new Error(`no token within ${TOKEN_TIMEOUT} ms`);
        // A function with a cache returns the old token until shortly before its expiry. That is no failure.
        if (token !== this.tokens.current) {
          const { warnings } = this;
          await this.calls.open('renew', token);
          this.tokens.current = token;
          // A busy program may read the answer together with the warning about the new token.
          if (warnings === this.warnings) break;
        }
      } catch (cause) {
        const reason = describe(cause);
        if (connection.isLive && reason !== reported)
          this.warn(`The token expires soon, and the agent keeps trying to renew it: ${reason}`);
        reported = reason;
      }
      // Agents that started together are warned together, so their retries are spread.
      if (connection.isLive) await this.within(delay * (0.5 + Math.random() / 2), null);
    }
    if (this.connection === connection) this.connection = null;
  }

  /** Waits for `work` if there is any. Resolves with null after `limit` milliseconds, or at `stop`. */
  private within(limit: number, work: Promise<string> | null): Promise<string | null> {
    let timer: TimeLimit | undefined;
    return new Promise<string | null>((resolve, reject) => {
      this.wake = () => resolve(null);
      timer = new TimeLimit(limit, this.wake);
      work?.then(resolve, reject);
    }).finally(() => timer?.cancel());
  }

  private warn(message: string): void {
    this.events.warning({ code: 'TOKEN_EXPIRING', message }, true);
  }
}
