/**
 * Asks agents of this shard for a sign of life and for the state of their handlers. A round begins only when
 * somebody asks for the activity. All who ask meanwhile share it.
 *
 * Each checkup wakes an agent, so a round does not reach all of a crowd. It reaches those that the answer is about,
 * and some others in rotation. An agent warns of a hanging handler by itself, and heartbeats find a blocked one.
 */
import { sleep } from '../../../lib/repeating.js';
import type { Strides } from '../../base/queues/chores.js';
import { SLOW_ANSWER } from '../../live/agents/session-activity.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Session } from '../../live/routing/session.js';
import type { Tally } from '../../live/routing/tally.js';

/** Each round also reaches this many agents, the next ones of the whole shard. */
export const ROTATION_SIZE = 200;
/** Rounds begin this many milliseconds apart, or further. */
const MIN_INTERVAL = 250;
/** Each checkup delays the next round by this long (ms), which allows 250 a second. */
const INTERVAL_PER_CHECKUP = 4;
/** Checkups between two rests of a millisecond. The answers to a burst would come as a burst, ahead of messages. */
const AT_ONCE = 2;
/** A round waits this long for answers (ms). The first query then already shows a blocked agent as slow. */
const PATIENCE = SLOW_ANSWER + 100;
const POLL = 10;

export class Checkups {
  readonly #exchange: Exchange;
  readonly #sessions: Sessions;
  #round: Promise<void>;
  #nextAt = 0;
  /** The position among the sessions at which the rotation goes on. */
  #position = 0;

  constructor(exchange: Exchange, sessions: Sessions) {
    this.#exchange = exchange;
    this.#sessions = sessions;
    this.#round = Promise.resolve();
  }

  /** Resolves when agents have answered a recent checkup, or have had the time to. A new round asks `wanted` first. */
  refresh(wanted: () => Promise<readonly Session[]>): Promise<void> {
    if (performance.now() >= this.#nextAt) {
      // No round begins until this one has sent its checkups.
      this.#nextAt = Number.POSITIVE_INFINITY;
      this.#round = this.#run(wanted);
    }
    return this.#round;
  }

  /** Asks a few agents outside a round, and does not wait for them. */
  send(sessions: readonly Session[]): void {
    for (const session of sessions) this.#send(session);
  }

  async #run(wanted: () => Promise<readonly Session[]>): Promise<void> {
    const began = performance.now();
    const open: Tally[] = [];
    try {
      const first = await wanted();
      const others = await this.#exchange.chores.runPaced('choosing agents for checkups', this.#rotate());
      for (const session of new Set([...first, ...others])) {
        if (!this.#send(session)) continue;
        open.push(session.tally);
        if (open.length % AT_ONCE === 0) await sleep(1);
      }
    } finally {
      this.#nextAt = began + Math.max(MIN_INTERVAL, open.length * INTERVAL_PER_CHECKUP);
    }
    const end = performance.now() + PATIENCE;
    while (open.some(({ checkedAt }) => checkedAt !== 0) && performance.now() < end) await sleep(POLL);
  }

  *#rotate(): Strides<Session[]> {
    const { size } = this.#sessions;
    const chosen: Session[] = [];
    let index = 0;
    for (const session of this.#sessions.all()) {
      if ((index++ + size - (this.#position % size)) % size < ROTATION_SIZE) chosen.push(session);
      yield;
    }
    this.#position = (this.#position + ROTATION_SIZE) % Math.max(1, size);
    return chosen;
  }

  #send({ sink, tally, cut }: Session): boolean {
    // An agent gets no second checkup before it has answered, so none pile up in its socket.
    if (sink?.checkUp === undefined || cut !== null || tally.checkedAt !== 0) return false;
    this.#exchange.tick();
    tally.checkedAt = this.#exchange.clock;
    sink.checkUp();
    return true;
  }
}
