/** Fetches the public keys from a URL, and keeps them fresh. While the URL fails, the last keys stay in force. */
import { NO_USABLE_KEY, type PublicKey, parsePublicKeys } from '../security/public-keys.js';
import { textOfFile } from '../wire/text.js';
import type { WatchLog } from './file-watcher.js';
import { MAX_FILE, reasonOf } from './load.js';

/** The time between two fetches, and until the next attempt after a failure (ms). */
const INTERVAL = 60_000;
const RETRY = 5000;
/** Anybody can present a token with an unknown key. This is the least time between the fetches for them (ms). */
const REST = 2000;
const TIMEOUT = 3000;

async function download(url: string): Promise<string> {
  // A redirect could lead to a host without TLS.
  const response = await fetch(url, { redirect: 'error', signal: AbortSignal.timeout(TIMEOUT) });
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of response.body ?? []) {
    size += chunk.length;
    if (size > MAX_FILE) throw new Error(`the answer is larger than ${MAX_FILE} bytes`);
    chunks.push(chunk);
  }
  if (!response.ok) throw new Error(`the server answers with status ${response.status}`);
  return textOfFile(Buffer.concat(chunks));
}

export class KeyFetcher {
  readonly #url: string;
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
  #isStopped = false;

  /** `onKeys` is called after each attempt, with null until one has succeeded. */
  constructor(url: string, log: WatchLog, onKeys: (keys: readonly PublicKey[] | null) => void) {
    const { origin, pathname } = new URL(url);
    this.#url = url;
    this.#shown = origin + pathname;
    this.#log = log;
    this.#onKeys = onKeys;
  }

  /** Fetches now, and then at intervals. Never rejects: a provider that is down must not keep a node from restarting. */
  start(): Promise<void> {
    this.#fetching ??= this.#fetch().finally(() => {
      this.#fetching = null;
    });
    return this.#fetching;
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }

  /** A token names a key that is not known. The provider may just have added it. */
  refresh(): void {
    const now = performance.now();
    if (now - this.#askedAt >= REST) {
      this.#askedAt = now;
      void this.start();
    } else if (this.#fetching === null) this.#onKeys(this.#keys);
  }

  async #fetch(): Promise<void> {
    const url = this.#shown;
    clearTimeout(this.#timer);
    try {
      const keys = parsePublicKeys(await download(this.#url));
      if (this.#failure !== null || JSON.stringify(keys) !== JSON.stringify(this.#keys)) {
        if (keys.length > 0) this.#log.info({ url, keys: keys.length }, `the keys at ${url} are in force`);
        else this.#log.error({ url }, `the tokens of ${url} are refused: ${NO_USABLE_KEY}`);
      }
      this.#keys = keys;
      this.#failure = null;
    } catch (error) {
      const reason = reasonOf((error as Error).cause ?? error);
      const result = this.#keys?.length ? 'the old keys stay in force' : 'their tokens are refused';
      if (reason !== this.#failure)
        this.#log.error({ url }, `the keys at ${url} cannot be used: ${reason}; ${result}`);
      this.#failure = reason;
    }
    if (this.#isStopped) return;
    this.#timer = setTimeout(() => this.start(), this.#failure === null ? INTERVAL : RETRY).unref();
    this.#onKeys(this.#keys);
  }
}
