/**
 * Notices that the asker of a running request has died. A killed process sends no notice.
 * Only requests whose handlers have read `msg.signal` cost a query.
 */
import type { Standing } from './directory.js';

/** The time between two checks (ms). */
const WATCH_INTERVAL = 1000;

export type StandingOf = (agentId: string) => Promise<Standing>;

/** An unanswered request whose signal was read. */
export interface WatchedRequest {
  /** The asker's agentId. Null if the reply goes to a topic, where others may await it. */
  readonly asker: string | null;
  /** When the signal was read (monotonic ms). */
  readonly since: number;
  readonly controller: AbortController;
}

export class AskerWatch {
  readonly #watched: Map<string, WatchedRequest>;
  readonly #standingOf: StandingOf;
  /** The askers that were offline at the last check. One answer is no proof, because the directory may lag. */
  #offline = new Set<string | null>();
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(watched: Map<string, WatchedRequest>, standingOf: StandingOf) {
    this.#watched = watched;
    this.#standingOf = standingOf;
  }

  /** A request was added. */
  start(): void {
    this.#timer ??= setTimeout(() => void this.#look(), WATCH_INTERVAL);
  }

  stop(): void {
    clearTimeout(this.#timer);
  }

  async #look(): Promise<void> {
    const askedAt = performance.now();
    const old = [...this.#watched].filter(([, { since }]) => askedAt - since >= WATCH_INTERVAL / 2);
    const standings = new Map<string | null, Standing>();
    await Promise.allSettled(
      [...new Set(old.map(([, { asker }]) => asker))].map(async (asker) => {
        if (asker !== null) standings.set(asker, await this.#standingOf(asker));
      }),
    );
    for (const [key, { asker, since, controller }] of old) {
      const standing = standings.get(asker);
      if (standing === undefined) continue;
      const isReplaced = standing.startedAt !== null && standing.startedAt > since;
      const isGone = isReplaced || (standing.isOffline && this.#offline.has(asker));
      if (isGone && this.#watched.delete(key)) controller.abort();
    }
    this.#offline = new Set([...standings].filter(([, { isOffline }]) => isOffline).map(([asker]) => asker));
    this.#timer = undefined;
    if (this.#watched.size > 0) this.start();
  }
}
