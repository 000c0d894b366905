/**
 * The broker *holds* a topic while one of its subscribers is behind. This part moves the topic's messages out of the
 * send queues, and back when the hold ends. It also keeps an urgent last value from passing older ones.
 */
import { FlowbusError } from '../../errors.js';
import {
  FIRST_BULK_LANE,
  Flag,
  OFFSET_CHECKSUM,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_SEQUENCE,
  OFFSET_TOTAL,
  readU32,
} from '../../wire/frame.js';
import { HeldTopic } from './held-topic.js';
import type { OutgoingTopic } from './outgoing-topics.js';
import type { Room } from './room.js';
import type { OutgoingBatch, SendQueue } from './send-queue.js';
import type { SendQueues } from './send-queues.js';

/** At most this many topics are held at a time. For further topics the broker withholds credit instead. */
const MAX_HELD_TOPICS = 8192;

export class Holds {
  /** Holds that the broker has lifted, but whose messages still wait. */
  readonly released = new Set<HeldTopic>();
  /** How many holds a `drained()` call is waiting for. */
  awaited = 0;
  private readonly all = new Map<OutgoingTopic, HeldTopic>();
  /** Holds whose older messages may still be in a send queue, by checksum seed. `sift` moves them out. */
  private readonly unsifted = new Map<number, HeldTopic>();
  /** Holds for which `write` has returned false since the last `drained()`. */
  private readonly refused = new Set<HeldTopic>();
  private isAbandoned = false;
  private readonly queues: SendQueues;
  private readonly room: Room;

  constructor(queues: SendQueues, room: Room) {
    this.queues = queues;
    this.room = room;
  }

  /** Starts or ends a hold. Returns true if messages may leave now. */
  set(topic: OutgoingTopic, isHeld: boolean): boolean {
    if (this.isAbandoned) return false;
    let held = this.all.get(topic);
    if (isHeld) {
      if (held === undefined) {
        if (this.all.size >= MAX_HELD_TOPICS) return false;
        held = new HeldTopic(topic);
        topic.isHeld = true;
        this.all.set(topic, held);
      }
      this.released.delete(held);
      if (this.queues.bytes > 0) this.unsifted.set(topic.seed, held);
      return false;
    }
    if (held === undefined || this.released.has(held)) return false;
    this.unsifted.delete(topic.seed);
    if (held.size === 0) this.release(held);
    else this.released.add(held);
    return held.size > 0;
  }

  /** Returns the batch for the next message on a held topic. Throws BUFFER_FULL. */
  batchFor(topic: OutgoingTopic, size: number): OutgoingBatch {
    const held = this.all.get(topic)!;
    if (this.room.fitsHeld(held.size + size, held.moved)) return held.batchFor(size, this.queues.maxPayload);
    const { text } = topic;
    throw new FlowbusError(
      'BUFFER_FULL',
      `A subscriber of ${text} is behind, and ${held.size} bytes wait for it: "flowbus agents" names it. When publish() returns false, await drained('${text}') before the next. If many handlers publish at once, lower maxInFlight or raise maxBuffered.`,
    );
  }

  /** A message of `size` bytes was written into that batch. */
  added(topic: OutgoingTopic, size: number): void {
    const held = this.all.get(topic)!;
    held.size += size;
    this.room.addHeld(size);
    this.refused.add(held);
    this.room.press(held, true);
  }

  /** The end of the hold on `topic`. With null, the ends of all that have refused a message since the last call. */
  ends(topic: OutgoingTopic | null): Promise<void>[] {
    const holds = topic === null ? [...this.refused] : topic.isHeld ? [this.all.get(topic)!] : [];
    if (topic === null) this.refused.clear();
    for (const held of holds) if (!held.isAwaited) this.awaited++;
    return holds.map((held) => held.ended());
  }

  *batches(): Generator<OutgoingBatch> {
    for (const { batches } of this.all.values()) yield* batches;
  }

  /** Queues all held messages. `isOver`: the holds end too. */
  enqueueAll(isOver: boolean): void {
    this.unsifted.clear();
    for (const held of this.all.values()) {
      this.enqueue(held, held.size);
      if (isOver) this.release(held);
    }
  }

  abandon(error: FlowbusError): void {
    this.isAbandoned = true;
    for (const held of this.all.values()) held.settle(error);
  }

  /** Moves messages on newly held topics out of the send queues. */
  catchUp(): void {
    if (this.unsifted.size > 0) this.sift([this.queues.urgent, this.queues.bulk]);
  }

  /** Called before an urgent last value. Moves its topic's older messages, bulk or held, ahead of it. */
  letOlderFirst(topic: OutgoingTopic): void {
    this.catchUp();
    this.advance(topic);
    const held = this.all.get(topic);
    if (held !== undefined) this.enqueue(held, held.size, this.queues.urgent);
  }

  /** Queues held messages. They get their sequence numbers only now, because requests may have overtaken them. */
  enqueue(held: HeldTopic, most: number, into: SendQueue | null = null): void {
    const { queues } = this;
    const { topic } = held;
    let target = into;
    held.take(most, (bytes, start, end) => {
      const lane = bytes[start + OFFSET_LANE] & 7;
      // An urgent last value must not overtake older ones. Later frames go urgent too, so bulk is searched once.
      if (target === null && lane < FIRST_BULK_LANE && bytes[start + OFFSET_FLAGS] & Flag.retain) {
        this.advance(topic);
        target = queues.urgent;
      }
      const size = end - start;
      const batch = queues.openFor(target ?? queues.of(lane), size);
      batch.bytes.set(bytes.subarray(start, end), batch.used);
      batch.view.setUint32(batch.used + OFFSET_SEQUENCE, topic.next(lane), true);
      batch.add(size, bytes[start + OFFSET_FLAGS]);
      queues.bytes += size;
      this.room.addHeld(-size);
    });
  }

  /** Removes a hold that has no waiting messages left. */
  release(held: HeldTopic): void {
    held.topic.isHeld = false;
    this.all.delete(held.topic);
    this.released.delete(held);
    this.unsifted.delete(held.topic.seed);
    this.refused.delete(held);
    if (held.isAwaited) this.awaited--;
    held.settle(null);
    this.room.press(held, false);
  }

  /** Moves the topic's messages from the bulk queue to the urgent one. `unsifted` must be empty. */
  private advance(topic: OutgoingTopic): void {
    if (!this.queues.mustLeaveBulk(topic)) return;
    const older = new HeldTopic(topic);
    this.unsifted.set(topic.seed, older);
    this.sift([this.queues.bulk]);
    this.enqueue(older, older.size, this.queues.urgent);
  }

  /** Moves the messages of `unsifted` out of `queues`. The seed in an unsealed frame tells its topic. */
  private sift(queues: readonly SendQueue[]): void {
    const later = [...this.unsifted.values()].map((held) => ({ held, batches: held.putAside() }));
    for (const queue of queues) {
      const batches = queue.takeWaiting();
      if (queue === this.queues.urgent) for (const batch of batches) this.countFollowed(batch);
      for (const batch of batches) this.siftBatch(batch);
      queue.put(batches.filter(({ sent, used }) => used > sent));
    }
    for (const { held, batches } of later) held.putBack(batches);
    this.unsifted.clear();
  }

  /** Counts the messages ahead of a critical last value on their topic. They must be sent before it. */
  private countFollowed({ bytes, view, sent, used }: OutgoingBatch): void {
    for (let at = sent; at < used; at += readU32(bytes, at + OFFSET_TOTAL)) {
      const held = this.unsifted.get(view.getInt32(at + OFFSET_CHECKSUM, true));
      if (held?.isOn(bytes, at)) held.countFollowed(bytes, at);
    }
  }

  private siftBatch(batch: OutgoingBatch): void {
    const { bytes, view, sent, used } = batch;
    let to = sent;
    for (let at = sent; at < used;) {
      const end = at + readU32(bytes, at + OFFSET_TOTAL);
      const held = this.unsifted.get(view.getInt32(at + OFFSET_CHECKSUM, true));
      const before = held?.size ?? 0;
      if (held?.isOn(bytes, at) && held.takeOut(bytes, view, at, end, this.queues.maxPayload)) {
        this.queues.bytes -= end - at;
        this.room.addHeld(held.size - before);
      } else {
        if (to !== at) bytes.copyWithin(to, at, end);
        to += end - at;
      }
      at = end;
    }
    if (to < used) batch.noted = 0;
    batch.used = to;
  }
}
