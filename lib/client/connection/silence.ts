/**
 * Notices a node that answers no ping, well before the heartbeat would. The agent leaves early only for a node that
 * does answer. A break of its own network thus costs no session. lib/python/flowbus/_connection/silence.py has the same
 * rules.
 */

/** It counts looks and not time, so that a process which was paused does not blame the broker. */
const LOOK_INTERVAL = 750;
/** A ping leaves after this many quiet looks. Idle workers may be many, so they ping less often. */
const PING_AFTER = { answer: 1, jobs: 3 };
/** The search for another node begins this many looks after the ping. */
const SEARCH_AFTER = 2;
/** A move loses live messages, so their subscriber waits out a longer stall. */
const SUBSCRIBER_SEARCHES_AFTER = 6;
/** While a call waits, the connection ends this many looks after the ping, even if the search has found no node. */
const GIVE_UP_AFTER = 12;

/** The agent waits for this, and another node could provide it. */
export type Awaited = keyof typeof PING_AFTER | null;

interface Watched {
  awaited(): Awaited;
  hasLiveSubscriptions(): boolean;
  ping(): void;
  search(): void;
  giveUp(ms: number): void;
}

export class SilenceWatch {
  /** Set this whenever anything arrives. */
  hasHeard = true;
  readonly #watched: Watched;
  readonly #timer = setInterval(() => this.#look(), LOOK_INTERVAL);
  #stage: 'quiet' | 'pinged' | 'silent' = 'quiet';
  /** The looks without input, which count from 0 again at the ping. */
  #looks = 0;

  constructor(watched: Watched) {
    this.#watched = watched;
  }

  get isSilent(): boolean {
    return this.#stage === 'silent' && !this.hasHeard;
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  #look(): void {
    const watched = this.#watched;
    const awaited = this.hasHeard ? null : watched.awaited();
    this.hasHeard = false;
    this.#looks = awaited === null ? 0 : this.#looks + 1;
    if (awaited === null) this.#stage = 'quiet';
    else if (this.#stage === 'quiet') {
      if (this.#looks < PING_AFTER[awaited]) return;
      this.#stage = 'pinged';
      this.#looks = 0;
      watched.ping();
    } else if (awaited === 'answer' && this.#looks >= GIVE_UP_AFTER)
      watched.giveUp(this.#looks * LOOK_INTERVAL);
    else if (this.#looks >= (watched.hasLiveSubscriptions() ? SUBSCRIBER_SEARCHES_AFTER : SEARCH_AFTER)) {
      this.#stage = 'silent';
      watched.search();
    }
  }
}
