/**
 * Hands waiting messages to consumers at the end of a cycle, after the journal was written. Each delivery
 * starts a lease. Consecutive frames for the same consumer and lane are sent together.
 */

import { Fifo } from '../../../lib/queues/fifo.js';
import {
  BEGUN,
  DELIVERY_MARGIN,
  type DeliveryFields,
  isRepeated,
  KEPT,
  NO_OFFSET,
  offsetOf,
  REPEATED,
  SUSPECT,
  writeDelivery,
} from '../../../lib/wire/delivery.js';
import { HEADER_SIZE, OFFSET_TOTAL, readU32, viewOf } from '../../../lib/wire/frame.js';
import type { JobMark } from '../../../lib/wire/task-mark.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { isSuspect } from '../mailbox-queue/attempts.js';
import type { Consumer } from '../mailbox-queue/consumer.js';
import { findSurplus } from '../mailbox-queue/consumer.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { MarkWriter } from '../marks/mark-writer.js';
import type { Home } from './home.js';
import type { Homes } from './homes.js';
import type { MailboxHost } from './mailboxes.js';

/**
 * Bytes sent together, unless one frame is larger. The consumer's backlog can queue this much in one buffer.
 */
const RUN_BYTES = 16 * 1024;
const FRAMES_ROOM = 256 * 1024;
/**
 * The work of one cycle, counted in small messages. A mailbox and a dead letter count for several. Further
 * work waits for the next cycle.
 */
const CYCLE_WORK = 1024;
const MAX_WORK = 8 * CYCLE_WORK;
/** The work also ends after this time (ms). Code that V8 has not compiled yet takes 30 ms for CYCLE_WORK. */
const CYCLE_TIME = 3;
const WORK_PER_CLOCK_READ = 64;
const MAILBOX_WORK = 8;
const LETTER_WORK = 16;
/** This many bytes count as one more message, and so do this many consumers to choose from. */
const BYTES_PER_WORK = 1024;
const CONSUMERS_PER_WORK = 64;
/** A mailbox with at most this many waiting messages is short. */
const SHORT = 16;
/** A cycle stops packing after this many messages. The groups of a topic all begin to pack at the same message. */
const PACKED_PER_CYCLE = 1024;

/** Reused for every deliver frame, so that a delivery allocates nothing. */
const header: DeliveryFields = {
  lane: 0,
  mailbox: 0,
  offset: 0,
  attempt: 0,
  flags: 0,
  lease: 0,
  timeLeft: 0,
  from: '',
  topic: '',
};

export class Dispatcher {
  readonly #exchange: Exchange;
  readonly #host: MailboxHost;
  /**
   * Mailboxes that may have messages to deliver. A round through a thousand long ones can take a second, so the
   * short ones have a queue of their own.
   */
  readonly #short = new Fifo<Home>();
  readonly #long = new Fifo<Home>();
  /** The short mailboxes have used up the last pass, so the long ones go first in the next. */
  #isLongFirst = false;
  readonly #homes: Homes;
  /** The work that this cycle may still do. */
  #work: number = CYCLE_WORK;
  /** The messages that this cycle has packed. */
  #packed = 0;
  /** The last `Cycle.pass` that left work undone, and the time that it had left (ms). */
  #busyPass = -1;
  #timeLeft = 0;
  /** When this cycle's time is up, and the value of `#work` at which the clock is read next. */
  #deadline = 0;
  #nextClockRead = 0;
  readonly #frames = new Uint8Array(FRAMES_ROOM);
  readonly #view: DataView;
  readonly #marks = new MarkWriter();
  /** `#frames[0, #end)` is for `#consumer`, in `#lane`. */
  #end = 0;
  #consumer: Consumer | null = null;
  #lane = 0;

  constructor(exchange: Exchange, host: MailboxHost, homes: Homes) {
    this.#exchange = exchange;
    this.#host = host;
    this.#homes = homes;
    this.#view = viewOf(this.#frames);
  }

  /** Schedules `home` for the end of this cycle. */
  touch(home: Home): void {
    if (home.dirty) return;
    home.dirty = true;
    this.#homes.wake(home);
    (home.mailbox.waiting > SHORT ? this.#long : this.#short).push(home);
    this.#exchange.cycle.unsettle();
  }

  /**
   * Like `touch`, for a new message. It also allows this cycle more work, or publishers could outrun
   * consumers.
   */
  stored(home: Home, entry: MailboxEntry): void {
    this.#work = Math.min(MAX_WORK, this.#work + workOf(home, entry) + (home.dirty ? 0 : MAILBOX_WORK));
    this.touch(home);
  }

  /** Delivers messages. Call this only after the journal was flushed. */
  dispatch(): void {
    const short = this.#short.length;
    const long = this.#long.length;
    if (short + long === 0) return;
    const { pass } = this.#exchange.cycle;
    const now = performance.now();
    const wall = this.#exchange.wall.now();
    this.#deadline = now + (pass === this.#busyPass ? this.#timeLeft : CYCLE_TIME);
    // The work that `stored` has allowed comes first, and has no time limit.
    this.#nextClockRead = CYCLE_WORK - WORK_PER_CLOCK_READ;
    this.#packed = 0;
    const isLongFirst = this.#isLongFirst;
    if (isLongFirst) this.#serve(this.#long, long, now, wall);
    this.#serve(this.#short, short, now, wall);
    // Further cycles of a busy pass have little time left, so they must not count.
    if (pass !== this.#busyPass) this.#isLongFirst = !isLongFirst && this.#work <= 0;
    if (!isLongFirst) this.#serve(this.#long, long, now, wall);
    this.#work = CYCLE_WORK;
    if (this.#short.length + this.#long.length === 0) return;
    this.#busyPass = pass;
    this.#timeLeft = this.#deadline - performance.now();
    this.#exchange.cycle.unsettle();
  }

  /** Serves the first `count` mailboxes of a queue, as far as the cycle's work goes. */
  #serve(queue: Fifo<Home>, count: number, now: number, wall: number): void {
    for (let i = 0; i < count && this.#work > 0; i++) {
      const home = queue.shift()!;
      home.dirty = false;
      this.#dispatchFrom(home, now, wall);
      if (this.#work <= 0) this.touch(home);
      this.#spend(MAILBOX_WORK);
      if (home.isShared) this.share(home, now);
      if (this.#packed < PACKED_PER_CYCLE) this.#packed += home.mailbox.pack();
      else this.touch(home);
      if (home.weigh(this.#exchange.now)) this.#host.onPressure(home.pressure);
    }
  }

  /** Asks a consumer to give back messages that it has not started, if other consumers are idle. */
  share(home: Home, now: number): void {
    const { consumers, holders } = home.mailbox;
    home.isShared = holders.some(({ surplus, inFlight }) => inFlight > 0 && surplus.state === 'some');
    const found = home.role.holdsJobs ? null : findSurplus(consumers, now, holders);
    if (found === null) return;
    const { consumer, count } = found;
    consumer.surplus.ask(count);
    this.#host.recall(consumer.id, { mailbox: consumer.tag, offset: NO_OFFSET, count });
  }

  #spend(work: number): void {
    this.#work -= work;
    if (this.#work > this.#nextClockRead) return;
    this.#nextClockRead = this.#work - WORK_PER_CLOCK_READ;
    if (performance.now() > this.#deadline) this.#work = 0;
  }

  #dispatchFrom(home: Home, now: number, wall: number): void {
    // Messages that were given back may go to another consumer.
    do this.#fill(home, now, wall);
    while (!this.#handOver(home));
  }

  #fill(home: Home, now: number, wall: number): void {
    const { mailbox, begun } = home;
    home.begun = null;
    if (begun !== null)
      for (const { job, consumer, mark } of begun)
        if (job.consumer === consumer) this.#writeNew(home, job, wall, mark);
    while (this.#work > 0) {
      const entry = mailbox.again(now);
      if (entry === null) break;
      this.#write(home, entry, wall);
    }
    // A consumer that came back gets its own jobs even during a move, or it could not ack them.
    if (home.role.holdsJobs || home.replica?.isInDoubt) return;
    for (let entry = mailbox.takeClaimed(now); entry !== null; entry = mailbox.takeClaimed(now))
      this.#write(home, entry, wall);
    while (this.#work > 0) {
      const entry = mailbox.takeRefused(now) ?? mailbox.takeForHost(now);
      if (entry === null) break;
      this.#write(home, entry, wall);
    }
    while (mailbox.waiting > 0 && this.#work > 0) {
      const { expired } = home;
      const next = mailbox.nextConsumer(now);
      const entry = next === null ? null : mailbox.take(next, now, wall);
      this.#spend(LETTER_WORK * (home.expired - expired));
      if (entry === null) return;
      if (entry.consumer!.begins && this.#host.tasks.begin(home, entry)) this.#spend(workOf(home, entry));
      else this.#writeNew(home, entry, wall, null);
    }
  }

  /** Like `#write`, for a lease that has just begun. */
  #writeNew(home: Home, entry: MailboxEntry, wall: number, begun: JobMark | null): void {
    if (!entry.repeated && entry.failures === 0) this.#time(entry, wall);
    this.#write(home, entry, wall, begun);
  }

  /** Samples how long messages wait for their first delivery. */
  #time(entry: MailboxEntry, wall: number): void {
    const exchange = this.#exchange;
    const weight = exchange.sampler.take(1);
    if (weight === 0) return;
    // A mailbox keeps whole milliseconds. For a message that came in this cycle, the cycle's age is more exact.
    const waited = Math.max(wall - entry.readyAt, exchange.ageOf(exchange.cycle.began));
    exchange.traffic.recordLatency(waited, weight);
  }

  /** For `begun` see `BegunJob.mark`. */
  #write(home: Home, entry: MailboxEntry, wall: number, begun: JobMark | null = null): void {
    const { mailbox } = home;
    const consumer = entry.consumer!;
    this.#spend(workOf(home, entry));
    home.pager.verify(entry);
    const frame = this.#rewritten(entry, consumer, begun);
    this.#begin(home, consumer, entry.lane, (frame?.length ?? entry.size) + DELIVERY_MARGIN);
    if (consumer.blocked) {
      // `#begin` has just given back earlier messages of this consumer, and this one must not overtake them.
      this.#giveBack(home, consumer, entry.offset, entry.repeated);
      return;
    }
    header.lane = entry.lane;
    header.mailbox = consumer.tag;
    header.offset = entry.offset;
    header.attempt = Math.min(0xffff, entry.failures + 1);
    header.flags =
      (entry.repeated ? REPEATED : 0) |
      (isSuspect(entry) ? SUSPECT : 0) |
      (entry.heir === consumer ? KEPT : 0) |
      (begun === null ? 0 : BEGUN);
    header.lease = mailbox.policy.lease;
    header.timeLeft = Math.max(1, Math.ceil(entry.followClock(this.#exchange.wall.shift).deadline - wall));
    header.from = entry.from;
    header.topic = entry.topic;
    this.#end = writeDelivery(
      this.#frames,
      this.#view,
      this.#end,
      header,
      frame ?? entry.bytes,
      frame === null ? entry.start : 0,
      frame === null ? entry.end : frame.length,
    );
  }

  /** Null if the consumer gets the message as it is stored. */
  #rewritten(entry: MailboxEntry, { readsCompact }: Consumer, begun: JobMark | null): Uint8Array | null {
    // The consumer can tell a first attempt from the stored mark, but not the time that is left of a long deadline.
    if (begun === null || (readsCompact && begun.task.steps === 1 && begun.task.deadlineAt === null))
      return null;
    return this.#marks.rewrite(entry, begun);
  }

  #giveBack(home: Home, consumer: Consumer, offset: number, repeated: boolean): void {
    const entry = home.mailbox.giveBack(consumer, offset, repeated);
    if (entry?.consumer === null) this.#host.tasks.returned(home, entry, 'released');
    this.#exchange.counters[C.mailboxReturned]++;
  }

  /** Prepares for a frame of at most `size` bytes. Sends the gathered frames first if it cannot join them. */
  #begin(home: Home, consumer: Consumer, lane: number, size: number): void {
    if (consumer !== this.#consumer || lane !== this.#lane || this.#end + size > RUN_BYTES)
      this.#handOver(home);
    this.#consumer = consumer;
    this.#lane = lane;
  }

  /**
   * Sends the gathered frames. If the consumer has no room, gives them back to the mailbox and returns false.
   */
  #handOver(home: Home): boolean {
    const end = this.#end;
    const consumer = this.#consumer;
    this.#end = 0;
    if (end === 0 || consumer === null) return true;
    const counters = this.#exchange.counters;
    const taken = this.#host.deliver(consumer.id, this.#lane, this.#frames, 0, end, consumer.round);
    let first = 0;
    let count = 0;
    for (let o = 0; o < end; o += readU32(this.#frames, o + OFFSET_TOTAL)) {
      const payload = o + HEADER_SIZE;
      const offset = offsetOf(this.#frames, payload);
      const repeated = isRepeated(this.#frames, payload);
      if (taken) {
        counters[C.mailboxDeliveries]++;
        if (repeated) counters[C.mailboxRedeliveries]++;
        if (offset !== first + count) {
          if (count > 0) home.took(consumer, first, count);
          first = offset;
          count = 0;
        }
        count++;
      } else this.#giveBack(home, consumer, offset, repeated);
    }
    if (taken) {
      home.took(consumer, first, count);
      // Write the `taken` records now, not with some later cycle.
      this.#exchange.cycle.unsettle();
    }
    return taken;
  }
}

function workOf({ consumers, mailbox }: Home, { size }: MailboxEntry): number {
  const searched = mailbox.hosts?.hasStickyWorkers ? 0 : consumers.size;
  return 1 + Math.floor(size / BYTES_PER_WORK + searched / CONSUMERS_PER_WORK);
}

/** Messages that one mailbox expires before the next has its turn. */
const IN_A_ROW = 256;

/** Turns the expired messages of a shard into dead letters, in the background. Mailboxes take turns. */
export class Expiry {
  readonly #exchange: Exchange;
  readonly #dispatcher: Dispatcher;
  /** Mailboxes with expired messages. */
  readonly #due = new Set<Home>();

  constructor(exchange: Exchange, dispatcher: Dispatcher) {
    this.#exchange = exchange;
    this.#dispatcher = dispatcher;
  }

  look(home: Home, wall: number): void {
    if (!home.role.isClosed && home.mailbox.expiresAt > wall) return;
    this.#due.add(home);
    this.#exchange.chores.background('expiry of messages', this.#expire());
  }

  *#expire(): Strides {
    // Leave the periodic check first. The first strides of a chore would run inside it, without a time limit.
    // They take 7 ms until V8 has compiled this code.
    yield LONG_STRIDE;
    for (const home of this.#due) {
      let count = 0;
      for (; count < IN_A_ROW && home.expire(this.#exchange.wall.now(), 1) > 0; count++) {
        this.#dispatcher.touch(home);
        yield;
      }
      this.#due.delete(home);
      if (count === IN_A_ROW) this.#due.add(home);
      yield;
    }
  }
}
