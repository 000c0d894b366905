/** Finds a broker. It tries the URLs in turn, with a growing random wait. */
import { type ErrorCode, FlowbusError } from '../../errors.js';
import { backoff, isLimit, isWorthRepeating } from '../../repeating.js';
import type { Settings } from '../options.js';
import type { Ending } from './connection.js';

/** Reconnecting after these errors would only repeat them. */
const FINAL: readonly ErrorCode[] = [
  'BAD_HELLO',
  'BAD_VERSION',
  'BROKER_TOO_OLD',
  'AGENT_ID_TAKEN',
  'AGENT_REPLACED',
  'FORBIDDEN',
];

/** A connection that lasted this long (ms) resets the backoff. A shorter one is flapping. */
const STABLE_AFTER = 5000;

/**
 * Jobs wait only `resumeWindow` for their worker. So a worker retries at least this often (ms), for this
 * many attempts.
 */
const HURRIED_DELAY = 500;
const HURRIED_ATTEMPTS = 40;

export function isFinal(ending: Ending): boolean {
  return !ending.reconnect || FINAL.includes(ending.code);
}

export class Schedule {
  private readonly urls: readonly string[];
  private readonly minDelay: number;
  private readonly maxDelay: number;
  private readonly random: () => number;
  private next = 0;
  private failures = 0;

  /** Delays in milliseconds. `random` returns a number in [0, 1). */
  constructor(
    urls: readonly string[],
    minDelay: number,
    maxDelay: number,
    random: () => number = Math.random,
  ) {
    this.urls = urls;
    this.minDelay = minDelay;
    this.maxDelay = maxDelay;
    this.random = random;
  }

  get count(): number {
    return this.urls.length;
  }

  /** Returns the next URL, round robin. */
  url(): string {
    const url = this.urls[this.next];
    this.next = (this.next + 1) % this.urls.length;
    return url;
  }

  /** A connection has ended after `duration` milliseconds. */
  stood(duration: number): void {
    if (duration >= STABLE_AFTER) this.failures = 0;
  }

  /**
   * The wait before the next attempt (ms): random, up to a limit that doubles with each failure. When a
   * broker with ten thousand agents dies, this "full jitter" spreads their return over the whole span.
   */
  delay(most = this.maxDelay): number {
    const longest = Math.min(Math.max(most, this.minDelay), this.maxDelay);
    return this.random() * backoff(this.failures++, this.minDelay, longest);
  }
}

/** Makes one attempt of at most `timeout` milliseconds. Resolves with null on success. */
export type Dial = (url: string, timeout: number) => Promise<Ending | null>;

/** Looks for a broker, at the start and after each lost connection. */
export class BrokerDialer {
  /** Attempts since the last connection, including the current one. */
  attempts = 0;
  /** The `plain` URL of the last node that fell silent. It is tried last, because it may take all of `connectTimeout`. */
  silent: string | null = null;
  readonly schedule: Schedule;
  private readonly settings: Settings;
  private readonly dial: Dial;
  private stopped = false;
  private waiting: { timer: ReturnType<typeof setTimeout>; wake: () => void } | null = null;

  constructor(urls: readonly string[], settings: Settings, dial: Dial) {
    this.schedule = new Schedule(urls, settings.minDelay, settings.maxDelay);
    this.settings = settings;
    this.dial = dial;
  }

  /** Makes the first connection. Tries the URLs until `waitForBroker` is over, and rejects like `tryEach`. */
  async first(): Promise<void> {
    const { waitForBroker, connectTimeout } = this.settings;
    if (waitForBroker === 0) return this.tryEach(connectTimeout);
    const end = performance.now() + waitForBroker;
    for (;;) {
      try {
        return await this.tryEach(Math.min(connectTimeout, Math.max(end - performance.now(), HURRIED_DELAY)));
      } catch (error) {
        const left = end - performance.now();
        if (left <= 0 || !isWorthRepeating(error)) throw error;
        await this.sleep(Math.min(left, Math.random() * HURRIED_DELAY));
      }
    }
  }

  /**
   * Tries each URL once, in order, within a shared `timeout`. If all fail, rejects with CONNECT_FAILED, or
   * with a broker's refusal of the token or for a limit. Rejects at once on an error that every URL would give.
   */
  private async tryEach(timeout: number): Promise<void> {
    const until = performance.now() + timeout;
    const causes: string[] = [];
    let refusal: FlowbusError | null = null;
    for (let left = this.schedule.count; left > 0; left--) {
      const time = until - performance.now();
      if (time <= 0) break;
      const url = this.schedule.url();
      const ending = await this.dial(url, time / left);
      if (ending === null) return;
      const error = new FlowbusError(ending.code, ending.message, { details: ending.details });
      // BAD_OPTION means that the user's function returned no valid token, so no broker was asked.
      if (isFinal(ending) || ending.code === 'BAD_OPTION') throw error;
      if (ending.code === 'UNAUTHORIZED' || isLimit(error)) refusal ??= error;
      causes.push(`${plain(url)} (${ending.message})`);
    }
    if (refusal !== null) throw refusal;
    throw new FlowbusError(
      'CONNECT_FAILED',
      `No broker could be reached: ${causes.join(', ')}. Check the URLs, and that a broker is listening there.`,
    );
  }

  /**
   * Resolves with null once connected or stopped. Otherwise it resolves with the reason for giving up. Each round
   * tries the program's own URLs, and then the `learned` ones. An agent that moves first tries its `target`,
   * for at most `targetTimeout` ms.
   */
  async again(
    hasJobs = false,
    learned: readonly string[] = [],
    target: string | null = null,
    targetTimeout: number = this.settings.connectTimeout,
  ): Promise<Ending | null> {
    if (target !== null) {
      this.attempts = 1;
      const ending = await this.dial(target, targetTimeout);
      // No refusal by the target is final, because the former node accepted the agent.
      if (ending === null || this.stopped) return null;
      this.silent ??= plain(target);
    }
    const urls = this.rounds(learned);
    for (this.attempts = 1; ; this.attempts++) {
      const isHurried = hasJobs && this.attempts <= HURRIED_ATTEMPTS;
      await this.sleep(this.schedule.delay(isHurried ? HURRIED_DELAY : undefined));
      if (this.stopped) return null;
      const ending = await this.dial(urls.next().value, this.settings.connectTimeout);
      if (ending === null || this.stopped) return null;
      if (isFinal(ending) || this.attempts >= this.settings.attempts) return ending;
    }
  }

  private *rounds(learned: readonly string[]): Generator<string, never> {
    const { count } = this.schedule;
    for (;;) {
      const last: string[] = [];
      for (let place = 0; place < count + learned.length; place++) {
        const url = place < count ? this.schedule.url() : learned[place - count];
        if (this.silent !== null && plain(url) === this.silent) last.push(url);
        else yield url;
      }
      yield* last;
    }
  }

  stop(): void {
    this.stopped = true;
    if (this.waiting === null) return;
    clearTimeout(this.waiting.timer);
    this.waiting.wake();
  }

  private sleep(ms: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        this.waiting = null;
        resolve();
      };
      this.waiting = { timer: setTimeout(wake, ms), wake };
    });
  }
}

/** The URL without user, password and query, which do not belong in a log. */
export function plain(url: string): string {
  const { protocol, host, pathname } = new URL(url);
  return `${protocol}//${host}${pathname}`;
}
