/**
 * Subscriptions that never hold a publisher. While their session is behind, they skip messages or keep only
 * the newest one of each topic. See `subscribeAs` in docs/implementers/protocol.md.
 */

import { OFFSET_TOTAL, readU32, URGENT_ALLOWANCE } from '../../../lib/wire/frame.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { ChunkPool } from '../../base/queues/chunks.js';
import { PressureState } from '../../base/queues/pressure.js';
import { type Latest, LatestMessages } from './latest-messages.js';
import type { OutgoingQueue } from './outgoing-queue.js';
import type { Run } from './run.js';
import type { SendWindow } from './send-window.js';
import type { Sink } from './sink.js';
import type { PressureParts } from './subscriber-pressure.js';

/**
 * A session with more queued bytes counts as behind. The limit is low, since newer messages wait behind them.
 */
const ROOM = 128 * 1024;
/** The most kept messages that one flush queues. */
const KEPT_PER_FLUSH = 256;
/** The most topics and bytes that pass the backlog of other subscriptions in one check. */
const PASSING_TOPICS = 32;
const PASSING_BYTES = 16 * 1024;

type Parts = Pick<PressureParts, 'settings' | 'cycle' | 'topicIds'> & { readonly pool: ChunkPool };

/** The messages that the skipping subscriptions of one session keep. */
export class Skipping {
  readonly #parts: Parts;
  readonly #outgoing: OutgoingQueue;
  readonly #window: SendWindow;
  readonly #latest: LatestMessages;
  #missed = 0;

  constructor(parts: Parts, outgoing: OutgoingQueue, window: SendWindow) {
    this.#parts = parts;
    this.#outgoing = outgoing;
    this.#window = window;
    this.#latest = new LatestMessages(parts.pool);
  }

  /** Like `OutgoingQueue.offer`, for a run of one topic. */
  offer(run: Run, keepsLatest: boolean): void {
    const outgoing = this.#outgoing;
    const latest = this.#latest;
    if (outgoing.lanes.bytes + run.size <= ROOM && latest.get(run.topic) === undefined) {
      outgoing.offer(run, false);
      return;
    }
    this.#missed += run.frames;
    // Last values are kept in both modes, so every subscriber ends up with the newest one.
    if (keepsLatest || run.isRetained || this.#isCrowdedOut) latest.keep(run, this.#parts.cycle.now);
    while (latest.bytes > this.#parts.settings.backlog) latest.remove(latest.oldest!);
  }

  /** Queues some kept messages, if the session has room. Their flush must call this again. */
  catchUp(): void {
    const { lanes } = this.#outgoing;
    const latest = this.#latest;
    const most = lanes.frames + KEPT_PER_FLUSH;
    while (latest.oldest !== null && lanes.bytes <= ROOM / 2 && lanes.frames < most)
      this.#queue(latest.oldest);
  }

  /** Queues all kept messages, because only the lanes go along in a handover. */
  *queueAll(): Strides {
    const latest = this.#latest;
    this.passBacklog();
    for (let queued = 1; latest.oldest !== null; queued++) {
      this.#queue(latest.oldest);
      if (queued % KEPT_PER_FLUSH === 0) yield LONG_STRIDE;
    }
  }

  /** Call before a `hold` subscription gets the run. The run must not overtake kept messages of its topics. */
  queueKeptBefore({ bytes, start, end, lane, isRetained }: Run): void {
    for (let at = start; at < end && this.#latest.size > 0; at += readU32(bytes, at + OFFSET_TOTAL)) {
      const latest = this.#latest.get(this.#parts.topicIds.textAt(bytes, at) ?? '');
      if (latest === undefined) continue;
      this.#queue(latest);
      // The kept value may have gone to another lane.
      if (isRetained) this.#outgoing.valueComes(latest.run.topic, lane);
    }
  }

  /** Call before the session gets the stored value of `topic`. A kept value may be older. */
  queueKeptValue(topic: string): void {
    const latest = this.#latest.get(topic);
    if (latest?.run.isRetained) this.#queue(latest);
  }

  #queue(latest: Latest): void {
    const outgoing = this.#outgoing;
    const { run, since } = latest;
    this.#latest.remove(latest);
    this.#missed--;
    if (run.isRetained) outgoing.valueComes(run.topic, run.lane);
    outgoing.offer(run, false);
    // The age keeps the numbers of departed senders from being reused.
    outgoing.lanes.lanes[run.lane].backdate(since);
  }

  /** Skipping subscriptions never queue this much, so a subscription that holds is behind. */
  get #isCrowdedOut(): boolean {
    const { lanes } = this.#outgoing;
    return lanes.bytes > ROOM + lanes.largest;
  }

  /**
   * Called periodically. Sends kept messages ahead of the backlog of other subscriptions, which may take minutes
   * to drain.
   */
  passBacklog(): void {
    const outgoing = this.#outgoing;
    const { lanes } = outgoing;
    if (!this.#isCrowdedOut || lanes.ahead.bytes > 0) return;
    // A backlog that sheds could refuse a kept message.
    if (outgoing.pressure.state === PressureState.shedding) return;
    // Messages that go ahead may exceed the send limit. Half of that allowance stays for critical messages.
    if (this.#window.handed - this.#window.reach > URGENT_ALLOWANCE / 2) return;
    for (let topics = 0; topics < PASSING_TOPICS && lanes.ahead.bytes < PASSING_BYTES; topics++) {
      const { oldest } = this.#latest;
      if (oldest === null) return;
      this.#latest.remove(oldest);
      this.#missed--;
      outgoing.offerAhead(oldest.run);
      lanes.ahead.backdate(oldest.since);
    }
  }

  /** Called periodically. Tells the agent how many messages it has missed. */
  tell(sink: Sink | null): void {
    const missed = this.#missed - this.#latest.size;
    if (missed === 0 || sink === null) return;
    this.#missed -= missed;
    sink.gap(missed, 'skipped');
  }

  /** No kept message is older than this. Null if there is none. */
  get since(): number | null {
    return this.#latest.oldest?.since ?? null;
  }

  clear(): void {
    this.#latest.clear();
  }
}
