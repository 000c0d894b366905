/** Fetches the public keys from a URL, and keeps them fresh. While the URL fails, the last keys stay in force. */
import type { WatchLog } from '../../../lib/config/file-watcher.js';
import { NO_USABLE_KEY, type PublicKey } from '../../../lib/security/public-keys.js';
import { downloadKeys, type KeySource } from './key-download.js';

/** The time between two fetches, and until the next attempt after a failure (ms). */
const INTERVAL = 60_000;
const RETRY = 5000;
/** Anybody can present a token with an unknown key. This is the least time between the fetches for them (ms). */
const REST = 2000;
/** The most time for one attempt, with its discovery (ms). */
const TIMEOUT = 30_000;

/** The dialer's advice for a refused certificate names the options of a client. */
function reasonOf({ message }: Error): string {
  return message.replace('as the option ca or with --ca-file', 'with --jwks-ca-file');
}

export class KeyFetcher {
  readonly #source: KeySource;
  /** The URL without its query, which may hold a secret. */
  readonly #shown: string;
  readonly #log: WatchLog;
  readonly #onKeys: (keys: readonly PublicKey[] | null) => void;
  #keys: readonly PublicKey[] | null = null;
  /** The last failure that was logged. */
  #failure: string | null = null;
  #askedAt = Number.NEGATIVE_INFINITY;
  #fetching: Promise<void> | null = null;
  #timer: NodeJS.Timeout | undefined;
  #attempt: AbortController | undefined;
  #isStopped = false;

  /** `onKeys` is called after each attempt, with null until one has succeeded. */
  constructor(source: KeySource, log: WatchLog, onKeys: (keys: readonly PublicKey[] | null) => void) {
    const { origin, pathname } = new URL(source.url);
    this.#source = source;
    this.#shown = origin + pathname;
    this.#log = log;
    this.#onKeys = onKeys;
  }

  get hasFailed(): boolean {
    return this.#failure !== null;
  }

  /** Fetches now, and then at intervals. Does not wait: a provider that is slow or down must not delay a node's start. */
  start(): void {
    this.#fetching ??= this.#fetch().finally(() => {
      this.#fetching = null;
    });
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#attempt?.abort();
  }

  /** A token names a key that is not known. The provider may just have added it. */
  refresh(): void {
    const now = performance.now();
    if (now - this.#askedAt >= REST) {
      this.#askedAt = now;
      this.start();
    } else if (this.#fetching === null) this.#onKeys(this.#keys);
  }

  async #fetch(): Promise<void> {
    const url = this.#shown;
    clearTimeout(this.#timer);
    const attempt = new AbortController();
    this.#attempt = attempt;
    this.#timer = setTimeout(() => attempt.abort(), TIMEOUT).unref();
    try {
      const keys = await downloadKeys(this.#source, attempt.signal);
      if (this.#failure !== null || JSON.stringify(keys) !== JSON.stringify(this.#keys)) {
        if (keys.length > 0) this.#log.info({ url, keys: keys.length }, `the keys at ${url} are in force`);
        else this.#log.error({ url }, `the tokens of ${url} are refused: ${NO_USABLE_KEY}`);
      }
      this.#keys = keys;
      this.#failure = null;
    } catch (error) {
      if (this.#isStopped) return;
      const reason = attempt.signal.aborted
        ? `no answer within ${TIMEOUT / 1000} s`
        : reasonOf(error as Error);
      const result = this.#keys?.length ? 'the old keys stay in force' : 'their tokens are refused';
      if (reason !== this.#failure)
        this.#log.error({ url }, `the keys at ${url} cannot be used: ${reason}; ${result}`);
      this.#failure = reason;
    }
    if (this.#isStopped) return;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.start(), this.#failure === null ? INTERVAL : RETRY).unref();
    this.#onKeys(this.#keys);
  }
}
