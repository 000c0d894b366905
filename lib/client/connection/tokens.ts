/** Gets the tokens of an agent, and decides when a refused token is worth another attempt. */

import { describe, FlowbusError } from '../../errors.js';
import { TimeLimit } from '../clock.js';
import { checkToken, type Settings } from '../options.js';
import type { Ending } from './connection.js';

/**
 * The agent ends after this many refusals in a row. One node may have a different secret, and during a change
 * of secrets all nodes may briefly refuse a good token.
 */
const MOST_REFUSALS = 8;
/**
 * Matches a signed JSON Web Token. Other text is likely the error page of a token service, so its refusal
 * does not count.
 */
const SIGNED = /^[\w-]+\.[\w-]+\.[\w-]+$/;

/**
 * An unused token is kept for the next attempt for this long (ms). Otherwise a broker outage would make all
 * agents flood the token service.
 */
const FRESH = 60_000;
/** This many attempts wait for one call of the user's function. A call that takes longer may never end. */
const ATTEMPTS_PER_CALL = 3;

export function endsToken({ code }: Ending): boolean {
  return code === 'TOKEN_EXPIRED' || code === 'TOKEN_REVOKED';
}

/** The tokens with which an agent connects. If the user gave a function, each attempt gets a new token. */
export class Tokens {
  /** The token of the connection, or of the next hello. */
  current: string | null = null;
  /** The user gave a string, so there is no other token. */
  readonly isFixed: boolean;
  /** The last token that has expired or was revoked. No broker sees it again. */
  private ended: { token: string | null; ending: Ending } | null = null;
  private isUsed = true;
  private fetchedAt = 0;
  private readonly source: Settings['token'];
  private readonly mostRefusals: number;
  /** The pending call of the user's function. An attempt that times out leaves it to the next attempt. */
  private asked: Promise<string> | null = null;
  /** The attempts that have timed out on that call. */
  private timeouts = 0;
  private refusals = 0;

  /** `urls`: the number of brokers. Each gets a chance to accept a token. */
  constructor({ token: source, isTokenFixed }: Settings, urls: number) {
    this.isFixed = isTokenFixed;
    this.source = source;
    this.mostRefusals = Math.max(MOST_REFUSALS, urls);
  }

  /** Gets a token within `timeout` milliseconds. Resolves with the failure, or with null on success. */
  async fetch(timeout: number): Promise<Ending | null> {
    if (!this.isUsed && performance.now() - this.fetchedAt < FRESH) return null;
    let timer: TimeLimit | undefined;
    const late = new Promise<null>((resolve) => {
      timer = new TimeLimit(timeout, () => resolve(null));
    });
    try {
      if (this.asked === null) this.timeouts = 0;
      this.asked ??= this.ask();
      const token = await Promise.race([this.asked, late]);
      if (token === null) {
        if (++this.timeouts === ATTEMPTS_PER_CALL) this.asked = null;
        const message = `no token within ${Math.round(timeout)} ms`;
        return { code: 'CONNECT_FAILED', message, reconnect: true };
      }
      this.asked = null;
      if (token !== this.current) this.refusals = 0;
      this.current = token;
      if (token === this.ended?.token) return this.ended.ending;
      this.isUsed = false;
      this.fetchedAt = performance.now();
      return null;
    } catch (cause) {
      this.asked = null;
      const code = cause instanceof FlowbusError ? cause.code : 'CONNECT_FAILED';
      return { code, message: describe(cause), reconnect: true };
    } finally {
      timer?.cancel();
    }
  }

  /** The broker has just accepted `token`, so the next hello need not wait for another. */
  keep(token: string): void {
    this.current = token;
    this.isUsed = false;
    this.fetchedAt = performance.now();
  }

  /** Returns the token for a hello, and marks it as used. */
  use(): string | null {
    this.isUsed = true;
    return this.current;
  }

  accepted(): void {
    this.refusals = 0;
  }

  /** A broker has refused the current token. Returns whether to try again. */
  refused(): boolean {
    if (this.current === null || SIGNED.test(this.current)) this.refusals++;
    return this.refusals < this.mostRefusals;
  }

  /**
   * Call this when a connection or an attempt has ended. If its token has ended too, the result allows
   * reconnecting only if there can be another token.
   */
  judge(ending: Ending): Ending {
    if (!endsToken(ending)) return ending;
    this.ended = { token: this.current, ending: { ...ending, reconnect: !this.isFixed } };
    return this.ended.ending;
  }

  /** Calls the user's function. Rejects with BAD_OPTION, or with an error that blames the function. */
  async ask(): Promise<string> {
    try {
      return checkToken(await this.source?.());
    } catch (error) {
      if (error instanceof FlowbusError) throw error;
      // Node's fetch says only "fetch failed", and keeps the reason in the cause.
      const reason = error instanceof Error && error.cause instanceof Error ? error.cause.message : '';
      throw new Error(`the token function failed: ${describe(error)}${reason && `: ${reason}`}`);
    }
  }
}
