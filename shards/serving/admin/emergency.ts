/**
 * Emergency mode at the doors of a shard: only messages of the named priorities enter. Work that is under way must be
 * able to finish, so replies pass. Acks, events of tasks and the bus's own messages never come this way.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { Flag, LANES, type Priority } from '../../../lib/wire/frame.js';
import { secretOf, standInOf } from '../../../lib/wire/stand-in.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Run } from '../../live/routing/run.js';
import type { Session } from '../../live/routing/session.js';
import type { PayloadPool } from '../../stored/payloads/pool.js';

/** A publisher hears of its dropped messages once in this time (ms). An error for each would add to the flood. */
const TELL_INTERVAL = 1000;

/** A plan sheds this lane, and those below it. */
const LOW = LANES.indexOf('low');

/** The messages and tasks that clients have sent, whether or not they entered. */
export interface Offered {
  all: number;
  /** A plan would shed this many of them. */
  low: number;
}

export class Emergency {
  readonly offered: Offered = { all: 0, low: 0 };
  readonly #exchange: Exchange;
  readonly #pool: PayloadPool;
  /** A bit for each lane that does not pass. */
  #closed = 0;
  readonly #toldAt = new WeakMap<Session, number>();

  constructor(exchange: Exchange, pool: PayloadPool) {
    this.#exchange = exchange;
    this.#pool = pool;
  }

  /** Null ends the emergency. */
  keepOnly(kept: readonly Priority[] | null): void {
    this.#closed = LANES.reduce(
      (mask, name, lane) => (kept?.includes(name) === false ? mask | (1 << lane) : mask),
      0,
    );
  }

  get isOn(): boolean {
    return this.#closed !== 0;
  }

  count(lane: number, messages: number): void {
    this.offered.all += messages;
    if (lane >= LOW) this.offered.low += messages;
  }

  closes(lane: number): boolean {
    return (this.#closed & (1 << lane)) !== 0;
  }

  /** Drops and counts a run of live messages, unless it may pass. Returns whether it did. */
  drops(run: Run): boolean {
    if (!this.closes(run.lane) || run.topic.startsWith(REPLY_PREFIX)) return false;
    const { bytes, start, end, flags, frames, from } = run;
    this.#exchange.traffic.dropped(bytes, start, Reason.emergency, frames);
    // A large payload would wait a minute for its readers.
    const address = (flags & Flag.extensions) === 0 ? undefined : standInOf(bytes, start, end)?.address;
    if (address !== undefined) this.#pool.done(from.text, secretOf(address));
    return true;
  }

  /** Whether the publisher gets an error for a dropped message. `isAwaited`: it waits for an answer. */
  tells(session: Session, isAwaited: boolean): boolean {
    if (isAwaited) return true;
    const { clock } = this.#exchange;
    if (clock - (this.#toldAt.get(session) ?? Number.NEGATIVE_INFINITY) < TELL_INTERVAL) return false;
    this.#toldAt.set(session, clock);
    return true;
  }

  /** Throws EMERGENCY unless an assured message may enter in this lane. */
  admitAssured(lane: number): void {
    if (!this.closes(lane)) return;
    this.#exchange.counters[C.publishesRefused]++;
    throw new FlowbusError('EMERGENCY');
  }
}
