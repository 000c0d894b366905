/**
 * A consumer as its mailbox sees it. It gets up to `prefetch` unacked messages while its breaker is closed.
 */

import { Breaker } from '../../../lib/queues/breaker.js';
import { MAX_PREFETCH } from '../../../lib/wire/control.js';
import type { Stickiness } from '../../../lib/wire/sticky.js';
import { utf8 } from '../../../lib/wire/text.js';
import type { Suspects } from './attempts.js';
import { EntryList } from './entry-list.js';
import { isStandIn, type MailboxEntry } from './mailbox-entry.js';
import type { Capacity } from './workers-needed.js';

/** The most unacked bytes for one consumer. This bounds the queue of its socket, whatever `prefetch` says. */
export const MAX_IN_FLIGHT_BYTES = 1024 * 1024;

/** Stands for no limit: no consumer gets this many messages without acking one. */
const NO_BOUND = 2 ** 30;

export class Consumer {
  readonly id: number;
  /** Its agentId. */
  readonly name: string;
  /** The name as UTF-8, for the journal. */
  readonly nameBytes: Uint8Array;
  /** The consumer tag: the number by which the client knows the mailbox. Each delivery carries it. */
  tag = 0;
  prefetch: number;
  /** Its `inFlight` unacked messages, in delivery order. */
  readonly leases = new EntryList();
  inFlight = 0;
  /** The bytes of those that may still wait in its socket. A task that has begun does not. */
  inFlightBytes = 0;
  /** The places of its prefetch that are kept for jobs which wait for their copy. See `Mailbox.reserve`. */
  reserved = 0;
  /** The jobs of the tasks that it has begun. True marks a parent of subtasks. Null until the first. */
  #begun: Map<MailboxEntry, boolean> | null = null;
  /** The consumer has left. Its messages in flight wait for its process to come back. */
  left = false;
  /** The consumer has lost its messages in flight, but some are not back in their lanes yet. */
  isRequeueing = false;
  /** The failure to record on its oldest message in flight if it does not come back, or null. */
  failure: 'left' | 'timeout' | null = null;
  /** Its process consumed from the mailbox before, and may still be working on messages from then. */
  isBack = false;
  /** A consumer with the same name has attached after it, so it is probably a dead connection. */
  isSuperseded = false;
  /** Its process got jobs of other mailboxes too, which may have crashed it. Known once it has left. */
  hasMixedJobs = false;
  /** Its process confirms when it starts a retry or a suspect. */
  confirms = false;
  /** Its process can read large and packed payloads. No other consumer gets a stand-in. */
  readsStandIns = false;
  /** See `ConsumeSpec.readsCompact`. */
  readsCompact = false;
  /** The kind of attempt that the home may begin before the delivery. Null unless its process starts each task. */
  begins: 'plain' | 'durable' | null = null;
  /** Null unless the tasks that it begins stay on its host. Change it with `Mailbox.setHost`. */
  sticky: Stickiness | null = null;
  /** Hears that it may have room again. Null unless its mailbox has hosts. */
  onRoom: (() => void) | null = null;
  /** It comes from a journal of 0.5.0 or earlier, whose record `taken` may be the only trace of a first attempt. */
  hasUnstoredBegins = false;
  /** Until then (monotonic ms), a handler that it was told to stop may still take its slot. */
  stoppingUntil = 0;
  /** It has started its latest message, and runs no other job. */
  hasBegunAlone = false;
  /**
   * The path to the consumer was full. It gets nothing until it acks or some time passes. Then it gets one
   * message, then two, and so on.
   */
  blocked = false;
  /**
   * Counts how often deliveries came back undelivered. Deliveries from an earlier round must come back too.
   */
  round = 0;
  /** Messages that it may still get before the next `retry`, and the number that it started with. */
  #allowance: number = NO_BOUND;
  #trial: number = NO_BOUND;
  /** The offset of its last failed message, or 0 if it has acked one since. */
  #failedOffset = 0;
  /** It has failed several messages since its last ack. */
  #ailing = false;
  readonly breaker: Breaker;
  /** Failed tasks have opened its breaker in favour of other workers. The breaker closes when those are gone. */
  isSidelined = false;
  /** The suspects of its mailbox. Null until it is attached to one. */
  suspects: Suspects | null = null;
  readonly surplus = new Surplus();
  /** When it last gave a message back although it had room for more (monotonic ms). */
  declinedAt = Number.NEGATIVE_INFINITY;
  /** When it last acked or nacked its oldest message (monotonic ms). */
  advancedAt = Number.NEGATIVE_INFINITY;
  /** The leases that have run out since its last ack or renewal. */
  timeouts = 0;
  /** Non-null while it gets no messages, because an admin has released those that it held. */
  ban: Ban | null = null;
  /** It gets no new messages, because recovery routes around it or has paused its mailbox. */
  isPaused = false;
  /** How many engines its shard had lost when it last asked to consume. */
  lossesBefore = 0;

  /** The default breaker never opens. */
  constructor(id: number, name: string, prefetch: number, breaker = new Breaker()) {
    this.id = id;
    this.name = name;
    this.nameBytes = utf8(name);
    this.prefetch = prefetch;
    this.breaker = breaker;
  }

  /** The places of its prefetch that are taken. */
  get load(): number {
    return this.inFlight + this.reserved;
  }

  /** The path to it was full, and `retry` has not lifted the limit yet. */
  get isThrottled(): boolean {
    return this.#trial !== NO_BOUND;
  }

  /** Whether it has nothing to do, and would get a message at once. */
  isIdle(now: number): boolean {
    return this.inFlight === 0 && this.breaker.state === 'closed' && this.mayTake(now);
  }

  /** Whether it may get a message now. One always fits, however large. */
  mayTake(now: number): boolean {
    return this.ban === null && this.#hasRoom(now, this.prefetch);
  }

  /** Like `mayTake`, for a message that it needs in order to stop. A consumer that drains has a prefetch of 0. */
  mayClaim(now: number): boolean {
    return (this.ban === null || this.isDismissed) && this.#hasRoom(now, this.prefetch || MAX_PREFETCH);
  }

  /** It neither drains nor is kept from new messages. */
  get isServing(): boolean {
    return this.prefetch > 0 && !this.isPaused && !this.isDismissed;
  }

  /** A closed breaker alone says little, because it does not count the failures of retries. */
  get isHealthy(): boolean {
    return !this.#ailing && this.isServing && this.breaker.state === 'closed';
  }

  /** Its supervisor will stop it once it is idle. Unlike the ban of a release, this ban names no messages. */
  get isDismissed(): boolean {
    return this.ban?.offsets.length === 0;
  }

  #hasRoom(now: number, prefetch: number): boolean {
    return (
      !this.left &&
      !this.blocked &&
      !this.isPaused &&
      this.#allowance > 0 &&
      this.load < prefetch &&
      this.inFlightBytes < MAX_IN_FLIGHT_BYTES &&
      this.suspects?.admit(this) !== false &&
      this.breaker.admits(now)
    );
  }

  canRead(entry: MailboxEntry): boolean {
    return this.readsStandIns || !isStandIn(entry);
  }

  get holdsStandIn(): boolean {
    for (let entry = this.leases.head; entry !== null; entry = entry.next) if (isStandIn(entry)) return true;
    return false;
  }

  /** Notes that it got a message. */
  gave(): void {
    this.#allowance--;
    this.hasBegunAlone = false;
    this.surplus.gave();
  }

  /** Takes over the messages in flight of `before`, which is the same process on an earlier connection. */
  inherit(before: Consumer): void {
    this.gave();
    this.leases.takeAll(before.leases);
    this.inFlight += before.inFlight;
    this.inFlightBytes += before.inFlightBytes;
    for (const [entry, isParent] of before.#begun ?? []) {
      this.#begun ??= new Map();
      this.#begun.set(entry, isParent);
    }
    before.#begun = null;
    before.inFlight = 0;
    before.inFlightBytes = 0;
  }

  /** It has begun the task of `entry`, or has asked for a subtask of it. */
  noteBegun(entry: MailboxEntry, isParent: boolean): void {
    this.#begun ??= new Map();
    const wasParent = this.#begun.get(entry);
    if (wasParent === undefined) this.inFlightBytes -= entry.size;
    this.#begun.set(entry, isParent || wasParent === true);
    this.onRoom?.();
  }

  isParent(entry: MailboxEntry): boolean {
    return this.#begun?.get(entry) === true;
  }

  /** The lease on `entry` has ended. */
  noteEnded(entry: MailboxEntry): void {
    this.inFlight--;
    if (!this.#begun?.delete(entry)) this.inFlightBytes -= entry.size;
    this.onRoom?.();
  }

  /** A message did not reach it, because the path was full. */
  block(): void {
    this.blocked = true;
    this.#trial = 0;
  }

  /**
   * Notes that it failed the message at `offset`. Returns whether it has failed others too since its last
   * ack.
   */
  noteFailure(offset: number): boolean {
    if (this.#failedOffset !== 0 && this.#failedOffset !== offset) this.#ailing = true;
    this.#failedOffset = offset;
    return this.#ailing;
  }

  /** It has acked a message. */
  succeeds(): void {
    this.#failedOffset = 0;
    this.#ailing = false;
    this.timeouts = 0;
    this.retry();
  }

  /** Called after an ack, and periodically. Doubles the allowance of a throttled consumer. */
  retry(): void {
    this.blocked = false;
    this.#trial = this.#trial >= this.prefetch ? NO_BOUND : Math.max(1, 2 * this.#trial);
    this.#allowance = this.#trial;
  }
}

export function capacityOf(consumer: Consumer): Capacity {
  let parents = 0;
  for (let entry = consumer.leases.head; entry !== null; entry = entry.next)
    if (consumer.isParent(entry)) parents++;
  return { prefetch: consumer.prefetch, parents };
}

/** Keeps messages from a consumer whose messages were released. It would only get stuck on them again. */
export class Ban {
  /** The released messages, in delivery order. */
  readonly offsets: readonly number[];
  /** The latest end (monotonic ms). A client that is not told of the release may never answer. */
  readonly until: number;
  /** The consumer has not yet answered for the message that it had longest. */
  isStuck = true;

  constructor(offsets: readonly number[], until: number) {
    this.offsets = offsets;
    this.until = until;
  }

  /** The consumer has acked, nacked or given back `count` messages from `offset` on. */
  settled(offset: number, count: number): void {
    if (this.offsets[0] >= offset && this.offsets[0] < offset + count) this.isStuck = false;
  }
}

/**
 * The messages that a consumer has in flight but has not started. The mailbox cannot see which these are, so
 * it asks for them back and gives them to idle consumers.
 *
 * A consumer may not answer, because its process is blocked or does not know the request. It then keeps its
 * messages, and is not asked again until it answers.
 */
class Surplus {
  /**
   * `some`: it returned all requested messages and may have more. `none`: it returned fewer, and got none
   * since.
   */
  state: 'unknown' | 'some' | 'none' = 'unknown';
  /** It has not answered yet. */
  isAsked = false;
  /** Requested messages that it has not returned yet. */
  #owed = 0;

  /** The consumer got a message. */
  gave(): void {
    if (this.state === 'none') this.state = 'unknown';
  }

  ask(count: number): void {
    this.isAsked = true;
    this.#owed = count;
  }

  gaveBack(): void {
    this.#owed--;
  }

  /** The consumer has finished answering the last request. */
  answered(): void {
    if (!this.isAsked) return;
    this.isAsked = false;
    this.state = this.#owed > 0 ? 'none' : 'some';
  }
}

/**
 * Picks the consumer to ask and the number of messages, so that idle consumers get their portion. Returns null
 * if there is none to ask. Call it only when the mailbox has no ready message. See also `Mailbox.holders`.
 */
export function findSurplus(
  consumers: readonly Consumer[],
  now: number,
  holders = consumers,
): { consumer: Consumer; count: number } | null {
  const most = holders.reduce((most, { inFlight }) => Math.max(most, inFlight), 0);
  let idle = 0;
  let room = 0;
  let isReaderIdle = false;
  for (const consumer of consumers) {
    if (!consumer.isIdle(now)) continue;
    idle++;
    room += consumer.prefetch;
    isReaderIdle ||= consumer.readsStandIns;
    // With one idle consumer for each message, further ones change nothing.
    if (isReaderIdle && idle >= most) break;
  }
  if (idle === 0) return null;
  let busiest: Consumer | null = null;
  for (const consumer of holders) {
    const { inFlight, surplus, readsStandIns } = consumer;
    if (surplus.isAsked || surplus.state === 'none' || inFlight <= (busiest?.inFlight ?? 0)) continue;
    // A stand-in that no idle consumer reads would go straight back, again and again.
    if (isReaderIdle || !readsStandIns || !consumer.holdsStandIn) busiest = consumer;
  }
  if (busiest === null) return null;
  const { inFlight } = busiest;
  const portion = Math.floor(inFlight / (idle + 1));
  return { consumer: busiest, count: Math.min(room, inFlight - portion) };
}
