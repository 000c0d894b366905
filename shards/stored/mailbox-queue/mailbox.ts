/**
 * A mailbox without its journal and its network. Messages wait in five lanes, are leased to consumers, and
 * leave when they are acked.
 *
 * The class does no I/O and reads no clock. Its owner journals the changes and passes in the time. `now` is
 * monotonic milliseconds, because a lease must not jump with the clock. `wall` is milliseconds since the Unix
 * epoch, because a deadline must outlive the process.
 *
 *   put ─▶ (delayed ─▶) ready (five lanes) ─take─▶ leased ─ack─▶ gone
 *                          ▲                         │ nack, lease over, consumer left for good
 *                          └─────── resting ◀────────┤
 *                                                    └─▶ dead: too many failures, or expired
 *
 * Delays, leases and waits for a retry are timers in a wheel that all mailboxes of a shard share.
 *
 * A shard may have tens of thousands of idle mailboxes, and each garbage collection slows down with the size of
 * the heap. So a mailbox and its parts make their maps and arrays on first use.
 *
 * A kept message is stored and never delivered. Tasks consist of these.
 *
 * While its `gate` bars new tasks, the other jobs pass them, oldest first.
 *
 * The tasks of a tenant at its limit stay in their lanes, and are passed over. See tenant-limits.ts.
 *
 * A stand-in goes only to a consumer that reads these. Until one has room, it is set aside and keeps its key.
 *
 * A job that some consumers have refused rests until another one has room.
 *
 * The job of a sticky task goes only to the workers of its host. See hosts.ts.
 *
 * A consumer that loses its connection may come back. It keeps its messages in flight until the wait ends.
 *
 * Only one message of an ordering key is leased or resting at a time. The others are parked behind it. While
 * some are parked, the consumer that acks one gets the next, so it can reuse its state for that key.
 */

import type { Cause, Outcome } from '../../../lib/dead-letter.js';
import { DEFAULT_LANE_WEIGHTS, type LaneWeights } from '../../../lib/mailbox.js';
import { type BreakerPolicy, SLOW_FRACTION } from '../../../lib/queues/breaker.js';
import { Fifo } from '../../../lib/queues/fifo.js';
import type { Balance } from '../../../lib/wire/control.js';
import { NO_RETRY, RETRY_AS_USUAL } from '../../../lib/wire/delivery.js';
import { LANE_COUNT } from '../../../lib/wire/frame.js';
import type { Stickiness } from '../../../lib/wire/sticky.js';
import { atOnce, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { TimingWheel } from '../../base/queues/timing-wheel.js';
import {
  causeOfDeath,
  dueSince,
  forgiveCrashes,
  isSuspect,
  isUnstarted,
  noteFailure,
  notePresence,
  notePutOff,
  type RetryPolicy,
  retryWait,
  Suspects,
} from './attempts.js';
import { Balancer } from './balance.js';
import { Bypass, type Gate } from './bypass.js';
import { Ban, type Consumer, capacityOf } from './consumer.js';
import { type ChecksumVisitor, EntryBlock, visitChecksums } from './entry-block.js';
import { EntryLanes } from './entry-lanes.js';
import { EntryList } from './entry-list.js';
import { OrderingKeys, Pauses, placeholderOf } from './held-back.js';
import { Hosts } from './hosts.js';
import { Leases } from './leases.js';
import { EntryState, type MailboxEntry, spareEntry } from './mailbox-entry.js';
import { OffsetIndex, type OffsetRange, type OffsetWindow } from './offset-index.js';
import type { EntryIndex } from './ready-lane.js';
import { Refusals } from './refusals.js';
import { ageBeginOf, isAtLimit, TenantLimits } from './tenant-limits.js';
import { workersNeeded } from './workers-needed.js';

export interface MailboxPolicy extends RetryPolicy {
  /** Messages, and bytes of their frames, that it holds at most. */
  maxMessages: number;
  maxBytes: number;
  /** Milliseconds that a message may wait after its delay. */
  maxAge: number;
  /** Milliseconds that a consumer has for one message. */
  lease: number;
  /** How messages are shared among the consumers. */
  balance: Balance;
  /** The rules for each consumer's circuit breaker. */
  breaker: BreakerPolicy;
}

/** One `take` skips at most this many messages that it cannot hand out. The search continues in the next cycle. */
const MAX_SKIPPED_PER_TAKE = 64;
/** One `take` looks at no more than this many messages for a job that may pass the waiting tasks. */
const MAX_BYPASSED_PER_TAKE = 1024;
/**
 * Only this many messages of a crashed consumer become suspects, oldest first. It has hardly started more.
 */
const MAX_SUSPECTS = 256;
/** Requeueing this many messages takes about half a millisecond. */
const REQUEUED_PER_STRIDE = 256;
/**
 * A mailbox may hold this many times the free bytes of its journal. A single mailbox thus gets three quarters
 * of the journal, and the next one still finds room. These are the dynamic thresholds of Choudhury and Hahne
 * (1998), designed for switch ports that share memory.
 */
const ROOM_FACTOR = 3;
export const LARGEST_FRACTION: number = ROOM_FACTOR / (ROOM_FACTOR + 1);

/** Milliseconds that a message rests when the only consumer with room declines it. */
const DECLINED_REST = 1000;

export interface MailboxOwner {
  /** Free bytes in the journal, which this mailbox shares with others. */
  readonly room: number;
  /** The sum of all changes of the wall clock (ms). They make no message older or younger. */
  readonly clockShift: number;
  /** Reads the wall clock. A tenant gets a free place in many calls that have no `wall`. */
  wallTime(): number;
  /** A message has entered (1) or left (-1) the mailbox, for any reason. */
  onCount?(entry: MailboxEntry, change: 1 | -1): void;
  /** Whether the handler of a leased message only waits. Then it has neither crashed nor blocked its consumer. */
  onlyWaits?(entry: MailboxEntry): boolean;
  /** The host on which the job must run, if any. Only a mailbox with `hosts` asks. */
  hostOf?(entry: MailboxEntry): string | undefined;
  /** Returns true if the job must be read from the disk first. The owner then calls `resume`. */
  defersWake?(entry: MailboxEntry): boolean;
  /** The message has left the mailbox without an ack. */
  onDead(entry: MailboxEntry, cause: Cause): void;
  /** The message has left the mailbox, because a consumer acked it after its lease had expired. */
  onDoneLate(entry: MailboxEntry): void;
  /** `entry.consumer` can stop working on the message: its lease expired, or another consumer finished it. */
  onLost(entry: MailboxEntry): void;
  /** The message has failed and will be retried. */
  onFailed(entry: MailboxEntry): void;
  /**
   * These messages are no longer in flight, and other consumers may get them. The highest offset comes first.
   */
  onReturned(entries: readonly MailboxEntry[]): void;
  /** There may be messages to hand out: a timer fired, messages came back, or `take` stopped at its skip limit. */
  onDue(): void;
  /** Runs the first stride at once, and further long strides in later cycles. */
  startChore(name: string, strides: Strides): void;
}

/** The messages of a copy, see copied-entries.ts. */
interface Inheritance {
  readonly size: number;
  readonly bytes: number;
  moveTo(index: OffsetIndex<MailboxEntry | EntryBlock>): void;
}

/** The messages that a mailbox has inherited, and that are in no queue yet. */
export interface Unloaded {
  has(offset: number): boolean;
  /** The jobs among them that are not due, and the delayed ones among those. */
  readonly jobs: number;
  readonly delayed: number;
}

export class Mailbox {
  policy: MailboxPolicy;
  /** The offset of the next message. Offsets start at 1 and only rise. */
  nextOffset = 1;
  /** Both include the kept messages. */
  bytes = 0;
  messages = 0;
  /** Bytes of kept messages that their owner removes when others need the room. They count towards no limit here. */
  spareBytes = 0;
  spareMessages = 0;
  unloaded: Unloaded | null = null;
  /** Null until a task has stored an event that lasts. */
  gate: Gate | null = null;
  /** By name: the consumers that are not superseded. Null until the first. */
  #latest: Map<string, Consumer> | null = null;
  /** Null until the first sticky worker or task. */
  hosts: Hosts | null = null;
  /** When the gate last barred tasks (ms since the epoch, without clock changes). Their age counts from then. */
  #barredAt = 0;
  /** It includes the unloaded messages. */
  #kept = 0;
  /** See `Demand`. Before the first consumer, it is what `work()` runs at once by default. */
  #lastPrefetch = 1;
  /** Null until the first kept message. */
  #keptList: EntryList | null = null;
  readonly #owner: MailboxOwner;
  readonly #index: EntryIndex = new OffsetIndex();
  /** Every message below this offset may have been delivered before. */
  #repeatedBelow = 0;
  /** No waiting message at or above this offset has been delivered. */
  #freshFrom = 0;
  readonly #lanes: EntryLanes;
  readonly #leases: Leases;
  readonly #pauses: Pauses;
  #isWatched = false;
  readonly #keys = new OrderingKeys();
  readonly #balancer = new Balancer();
  /** Consumers that left with messages in flight and may come back, by agentId. */
  #away: Map<string, Consumer> | null = null;
  /** Messages to send again to their consumers, which came back. */
  readonly #owed = new Fifo<MailboxEntry>();
  /** The running calls of `#requeue`, or null. Nothing is delivered meanwhile, or it would overtake their messages. */
  #requeues: Map<Consumer, Strides> | null = null;
  /** The consumers that have asked for a certain message, by its offset. Null until the first. */
  #claims: Map<number, Consumer> | null = null;
  /** Null until the first refusal. */
  #refusals: Refusals | null = null;
  /** Null until the first task with a limit. */
  #limits: TenantLimits | null = null;
  readonly #wheel: TimingWheel<MailboxEntry>;
  readonly #suspects = new Suspects();
  readonly #jitter: () => number;

  /**
   * `wheel` must call `due` on the mailbox of each entry that fires. `jitter` returns numbers from 0 to 1.
   */
  constructor(
    policy: MailboxPolicy,
    owner: MailboxOwner,
    wheel: TimingWheel<MailboxEntry>,
    laneWeights: LaneWeights = DEFAULT_LANE_WEIGHTS,
    jitter: () => number = Math.random,
  ) {
    this.policy = policy;
    this.#owner = owner;
    this.#lanes = new EntryLanes(laneWeights, this.#index);
    this.#leases = new Leases(wheel);
    this.#pauses = new Pauses(wheel);
    this.#wheel = wheel;
    this.#jitter = jitter;
  }

  get consumers(): readonly Consumer[] {
    return this.#balancer.consumers;
  }

  /** The messages that are not merely kept. */
  get jobs(): number {
    return this.messages - this.#kept + (this.unloaded?.jobs ?? 0);
  }

  get inFlight(): number {
    return this.#leases.size;
  }

  /** The number of messages whose lease has expired at least once. */
  get overdue(): number {
    return this.#leases.overdue;
  }

  /** Gives the less urgent lanes a larger portion, so that their messages do not fill the mailbox. */
  set boosted(boosted: boolean) {
    this.#lanes.boosted = boosted;
  }

  /** How full it is, from 0 to 1. */
  get part(): number {
    return this.partWith(0, 0);
  }

  /** How full it would be with this many further messages and bytes. */
  partWith(messages: number, bytes: number): number {
    return Math.max(
      (this.jobs + messages) / this.policy.maxMessages,
      (this.bytes - this.spareBytes + bytes) / Math.max(1, this.#maxBytes),
    );
  }

  /** Whether any of its messages may have been delivered. */
  get hasHandedOut(): boolean {
    return this.#leases.size > 0 || this.#index.next(0) < this.#freshFrom;
  }

  /** Notes that this message may have been delivered before. */
  markRepeated(entry: MailboxEntry): void {
    entry.repeated = true;
    this.#freshFrom = Math.max(this.#freshFrom, entry.offset + 1);
  }

  /** Notes that every message now in the mailbox may have been delivered before. */
  markAllRepeated(): void {
    this.#repeatedBelow = this.nextOffset;
    this.#freshFrom = this.nextOffset;
  }

  get delayed(): number {
    return this.#pauses.delayed + (this.unloaded?.delayed ?? 0);
  }

  /** The waiting messages that are delayed, or that a consumer has put off. */
  get notDue(): number {
    return this.#pauses.notDue + (this.unloaded?.jobs ?? 0);
  }

  get waiting(): number {
    return this.jobs - this.#leases.size;
  }

  /** The waiting messages that lack only a consumer. */
  get ready(): number {
    return this.waiting - this.notDue - this.#keys.blocked - (this.#limits?.excess ?? 0);
  }

  /** How many workers its jobs need. While it hands none out, only those in flight count. */
  workersNeeded(isPaused: boolean): number {
    return workersNeeded({
      ready: isPaused || this.#isAllBarred() ? 0 : this.ready,
      inFlight: this.inFlight,
      consumers: this.knownConsumers.map(capacityOf),
      lastPrefetch: this.#lastPrefetch,
    });
  }

  /** Since when the oldest waiting message is due (ms since the epoch). Null if none is due. */
  get oldest(): number | null {
    const { clockShift } = this.#owner;
    const since = (entry: MailboxEntry | null): number =>
      entry === null ? Number.POSITIVE_INFINITY : dueSince(entry.followClock(clockShift));
    let oldest = Math.min(since(this.#pauses.firstDue), since(this.hosts?.oldest ?? null));
    for (let lane = 0; lane < LANE_COUNT; lane++) oldest = Math.min(oldest, since(this.#lanes.oldest(lane)));
    return oldest === Number.POSITIVE_INFINITY ? null : oldest;
  }

  /** When `expire` has something to do next (ms since the epoch); Infinity: never. */
  get expiresAt(): number {
    const { clockShift } = this.#owner;
    let at = this.#lanes.firstDeadline + clockShift;
    for (let lane = 0; lane < LANE_COUNT; lane++) {
      const first = this.#lanes.oldest(lane);
      if (first !== null) at = Math.min(at, this.#endOf(first));
    }
    return at;
  }

  /** Whether a message of `size` bytes may come in. */
  hasRoom(size: number): boolean {
    return this.jobs < this.policy.maxMessages && this.hasBytes(size);
  }

  /** Like `hasRoom`, but a nearly full journal does not lower the limit. */
  fitsPolicy(size: number): boolean {
    return this.jobs < this.policy.maxMessages && this.bytes - this.spareBytes + size <= this.policy.maxBytes;
  }

  hasBytes(size: number): boolean {
    return this.bytes - this.spareBytes + size <= this.#maxBytes;
  }

  /**
   * Adds a message at its offset. The caller checks `hasRoom`, except for messages restored from a journal.
   */
  put(entry: MailboxEntry): void {
    this.#receive(entry);
    this.#lanes.append(entry);
  }

  /** As `put`, for a message that is delayed until `due` (on the clock of `now`). */
  putLater(entry: MailboxEntry, due: number): void {
    this.#receive(entry);
    this.#pauses.begin(entry, EntryState.delayed, due);
  }

  /** As `put`, for a failed message whose retry is at `due`. It holds up later messages of its key. */
  putFailed(entry: MailboxEntry, due: number): void {
    this.#receive(entry);
    this.#lanes.watch(entry);
    if (entry.key === '' || this.#keys.hold(entry)) this.#pauses.begin(entry, EntryState.resting, due);
    else entry.state = EntryState.parked;
  }

  /** As `put`, for a message that is never delivered. Its object stays the same. It may have been removed before. */
  keep(entry: MailboxEntry): void {
    entry.party = null;
    this.#receive(entry);
    entry.state = EntryState.kept;
    this.#kept++;
    this.#keptList ??= new EntryList();
    this.#keptList.append(entry);
  }

  /** Takes all messages of a copy without a look at any. The mailbox must be empty. */
  inherit(entries: Inheritance, unloaded: Unloaded): void {
    this.messages = entries.size;
    this.#kept = entries.size;
    this.bytes = entries.bytes;
    this.unloaded = unloaded;
    entries.moveTo(this.#index);
  }

  /** Call this when no inherited message is left. */
  endLoading(): void {
    this.unloaded = null;
    this.#limits?.dropUnused();
  }

  /** Takes an inherited message out, so that it can be put in for good. */
  takeUnloaded(offset: number): MailboxEntry {
    const found = this.#index.get(offset);
    const entry = this.#find(offset, false);
    if (found instanceof EntryBlock) found.clear(found.rowOf(offset));
    this.#index.delete(offset);
    this.messages--;
    this.#kept--;
    this.bytes -= entry.size;
    return entry;
  }

  /** Removes a message in any state, and tells nobody. The next message of its key may then go out. */
  withdraw(entry: MailboxEntry): void {
    if (entry.state !== EntryState.gone) this.#remove(entry);
  }

  /** Call this before a message is removed. Its key then stays held until `freeKey`, or until `due`. */
  keepKey(entry: MailboxEntry, due: number): void {
    if (entry.holdsKey) this.#wheel.add(this.#keys.handToPlaceholder(entry), due);
  }

  /**
   * Holds a key until `freeKey` with this offset, or `passReservedKey`. It takes the key from the message at `from`.
   * Returns the placeholder, or null if another message holds the key.
   */
  reserveKey(key: string, offset: number, from = 0): MailboxEntry | null {
    const holder = this.holderOf(key);
    if (holder !== undefined && holder.offset !== from && holder.offset !== offset) return null;
    const placeholder = placeholderOf({ offset, key, mailbox: this });
    if (holder === undefined) this.#keys.hold(placeholder);
    else this.#keys.handTo(placeholder);
    return placeholder;
  }

  /** Ends `reserveKey`. This waiting job gets its key, ahead of all earlier ones. */
  passReservedKey(entry: MailboxEntry): void {
    this.#takeOut(entry);
    this.#keys.handTo(entry);
    entry.state = EntryState.ready;
    this.#lanes.restore(entry);
    this.#owner.onDue();
  }

  /** Ends `keepKey` or `reserveKey` for this offset. */
  freeKey(key: string, offset: number): void {
    const holder = this.holderOf(key);
    if (holder?.offset !== offset || holder.state !== EntryState.gone) return;
    this.#wheel.cancel(holder);
    this.#passKey(holder, null);
    this.#owner.onDue();
  }

  /** The offsets of all tasks with this key, ascending. Those of plain jobs and of a placeholder may be among them. */
  offsetsOfKey(key: string): number[] {
    const delayed = this.#pauses.delayedKeys?.offsetsOf(key) ?? [];
    return [...this.#keys.offsetsOf(key), ...this.#lanes.offsetsOfKey(key), ...delayed].sort((a, b) => a - b);
  }

  /** The message that holds the key, or its placeholder after `keepKey`. */
  holderOf(key: string): MailboxEntry | undefined {
    return this.#keys.holderOf(key);
  }

  /**
   * As `put`, for a message that `entry.heir` had in flight when the broker stopped. It waits for it until
   * `due`.
   */
  putTaken(entry: MailboxEntry, due: number): void {
    const consumer = entry.heir!;
    this.#receive(entry);
    this.#lanes.watch(entry);
    if (entry.key !== '' && !this.#keys.hold(entry)) {
      entry.state = EntryState.parked;
      return;
    }
    consumer.left = true;
    this.#await(consumer);
    entry.lease = this.policy.lease;
    this.#leases.begin(entry, consumer, due);
  }

  /** Corrects `putTaken`: the message waits for `consumer` instead. It keeps its key. */
  reassign(entry: MailboxEntry, consumer: Consumer, due: number): void {
    this.#leases.end(entry);
    entry.heir = consumer;
    consumer.left = true;
    this.#await(consumer);
    this.#leases.begin(entry, consumer, due);
  }

  /**
   * Adds a consumer. A returning process gets its messages in flight again first. If another process has
   * taken its name, those messages are freed for all consumers.
   */
  attach(consumer: Consumer, wall: number): void {
    consumer.suspects = this.#suspects;
    this.#latest ??= new Map();
    const namesake = this.#latest.get(consumer.name);
    if (namesake !== undefined) namesake.isSuperseded = true;
    this.#latest.set(consumer.name, consumer);
    this.#balancer.add(consumer);
    this.hosts?.add(consumer);
    const before = this.#away?.get(consumer.name);
    if (before === undefined) return;
    this.#away?.delete(consumer.name);
    this.#handOver(before, consumer, wall);
  }

  /** Call this after `attach`, and whenever the consumer asks again. Null stands for a consumer that is not sticky. */
  setHost(consumer: Consumer, sticky: Stickiness | null): void {
    const hosts = sticky?.host === consumer.sticky?.host ? null : this.useHosts();
    hosts?.remove(consumer);
    consumer.sticky = sticky;
    hosts?.add(consumer);
    consumer.onRoom?.();
  }

  useHosts(): Hosts {
    if (this.hosts !== null) return this.hosts;
    this.hosts = new Hosts({
      balance: () => this.policy.balance,
      refusals: () => this.#refusals,
      now: () => this.#owner.wallTime() - this.#owner.clockShift,
    });
    for (const consumer of this.consumers) this.hosts.add(consumer);
    return this.hosts;
  }

  /**
   * Removes a consumer. The mailbox keeps its messages in flight for it until `until`. With 0, others get
   * them at once. For `failure` see `Consumer`.
   */
  detach(consumer: Consumer, failure: Consumer['failure'], wall: number, until = 0): void {
    if (!this.#balancer.remove(consumer)) return;
    this.hosts?.remove(consumer);
    consumer.left = true;
    consumer.failure = failure;
    const { name, inFlight, prefetch } = consumer;
    if (!consumer.isSuperseded) this.#latest!.delete(name);
    if (inFlight === 0 && prefetch > 0) this.#lastPrefetch = prefetch;
    if (inFlight === 0 || consumer.isRequeueing) return;
    const successor = until === 0 ? undefined : this.#latest?.get(name);
    if (successor !== undefined) this.#handOver(consumer, successor, wall);
    else if (until === 0 || this.#away?.has(name)) this.#giveUp(consumer, wall);
    else {
      this.#await(consumer);
      this.#leases.extendAll(consumer, until);
    }
  }

  /** Stops waiting for the absent consumer `id`. `failure` as for `detach`. False if it was not awaited. */
  forsake(id: number, failure: Consumer['failure'], wall: number): boolean {
    for (const consumer of this.#away?.values() ?? []) {
      if (consumer.id !== id) continue;
      consumer.failure = failure;
      this.#giveUp(consumer, wall);
      return true;
    }
    return false;
  }

  /** Stops waiting for all absent consumers, without counting a failure. Their messages are ready afterwards. */
  forsakeAll(wall: number): void {
    for (const consumer of [...(this.#away?.values() ?? [])]) {
      consumer.failure = null;
      this.#giveUp(consumer, wall);
    }
    this.finishRequeues();
  }

  /** Call this before the journal closes. Otherwise the next start would wait for consumers that have left. */
  finishRequeues(): void {
    this.#requeues?.forEach(atOnce);
  }

  /** All consumers, including those that have left and are awaited. */
  get knownConsumers(): Consumer[] {
    return [...this.consumers, ...(this.#away?.values() ?? [])];
  }

  /** The consumers with messages in flight are among these. Most of a large pool of hosts may be idle. */
  get holders(): readonly Consumer[] {
    return this.hosts === null ? this.consumers : [...this.hosts.holders];
  }

  /** Whether a consumer other than this one takes work, and does it. */
  hasHealthyPeer(consumer: Consumer): boolean {
    return this.consumers.some((other) => other !== consumer && other.isHealthy);
  }

  /** The consumers with this agentId, including one that has left and is awaited. */
  consumersNamed(name: string): Consumer[] {
    return this.knownConsumers.filter((consumer) => consumer.name === name);
  }

  /** How long a consumer has shown no progress on its oldest message (ms). A renewed lease is progress. */
  heldFor({ leases, advancedAt }: Consumer, now: number): number {
    if (leases.head === null) return 0;
    return Math.max(0, now - Math.max(leases.head.due - leases.head.lease, advancedAt));
  }

  /**
   * Frees all messages of a consumer for others, without a failure, and bans the consumer for one lease at most.
   * Returns their number.
   */
  takeAway(consumer: Consumer, now: number, wall: number): number {
    const offsets: number[] = [];
    for (let entry = consumer.leases.head; entry !== null; entry = entry.next) offsets.push(entry.offset);
    if (offsets.length === 0 || consumer.isRequeueing) return 0;
    consumer.failure = null;
    consumer.ban = new Ban(offsets, now + this.policy.lease);
    this.#giveUp(consumer, wall);
    return offsets.length;
  }

  /** Called periodically. A consumer that is no longer stuck still lets others take its released messages first. */
  liftBans(now: number): void {
    const waits = (offset: number): boolean =>
      this.#index.get(offset) !== undefined && this.#find(offset).state !== EntryState.leased;
    for (const consumer of this.consumers) {
      const { ban } = consumer;
      if (ban === null || (ban.isStuck && now < ban.until)) continue;
      const yields = now < ban.until && this.consumers.some((other) => other.ban === null);
      if (!yields || !ban.offsets.some(waits)) consumer.ban = null;
    }
  }

  /** Waits for all absent consumers until `until`. */
  awaitAll(until: number): void {
    for (const consumer of this.#away?.values() ?? []) this.#leases.extendAll(consumer, until);
  }

  /** Whether messages wait to be sent again to a consumer that came back. */
  get isOwing(): boolean {
    return this.#owed.length > 0;
  }

  /**
   * The next message to send again to a consumer that came back. Null if there is none, or its path is full.
   */
  again(now: number): MailboxEntry | null {
    for (let left = this.#owed.length; left > 0; left--) {
      const entry = this.#owed.shift()!;
      const { consumer, heir } = entry;
      if (consumer === null || consumer !== heir || consumer.isRequeueing) continue;
      if (consumer.blocked) this.#owed.push(entry);
      else {
        this.#restartLease(entry, now);
        return entry;
      }
    }
    return null;
  }

  /** The consumer for the next message, by the balance policy. Null: no consumer can take one now. */
  nextConsumer(now: number): Consumer | null {
    if (this.#requeues !== null) return null;
    const reader = this.#lanes.hasSetAside ? this.#nextReader(now) : null;
    if (reader !== null) return reader;
    return this.hosts?.hasStickyWorkers
      ? this.hosts.pick(now)
      : this.#balancer.pick(this.policy.balance, now);
  }

  /**
   * Leases the next message to its preferred consumer, or else to `next`, or else to one that can read it.
   * `entry.consumer` says which. Returns null when no message is ready. It also returns null at the skip limit,
   * and then calls `onDue`.
   */
  take(next: Consumer, now: number, wall: number): MailboxEntry | null {
    for (let passed = 0; ; passed++) {
      const entry = this.#next(next, wall);
      if (entry === null) return null;
      if (passed === MAX_SKIPPED_PER_TAKE) {
        this.#owner.onDue();
        return null;
      }
      if (this.#endOf(entry) <= wall) {
        this.#expire(entry);
        continue;
      }
      // Only a job that was set aside gets here while its tenant is at the limit.
      if (isAtLimit(entry)) {
        this.#backToLane(entry);
        this.#lanes.returnTurn(entry);
        continue;
      }
      if (entry.key !== '' && this.#lanes.defer(entry)) {
        this.#lanes.returnTurn(entry);
        continue;
      }
      const host = this.#hostOf(entry);
      this.#lanes.remove(entry);
      // A returned message that holds its key is at the front, ahead of all others with that key.
      if (entry.key !== '' && !entry.holdsKey && !this.#keys.hold(entry)) {
        entry.state = EntryState.parked;
        this.#lanes.returnTurn(entry);
        continue;
      }
      const consumer =
        host === undefined ? this.#consumerFor(entry, next, now) : this.hosts!.route(entry, host, now);
      entry.heir = null;
      // It may have been packed.
      entry.mailbox = this;
      if (entry.state === EntryState.forHost) {
        this.#lanes.endTurn(entry);
        this.#lanes.returnTurn(entry);
        continue;
      }
      if (host === undefined && this.#refusals?.has(entry) && this.#waitsForCandidate(entry, consumer))
        continue;
      if (consumer === null) {
        this.#lanes.setAside(entry);
        this.#lanes.returnTurn(entry);
        continue;
      }
      this.#lanes.endTurn(entry);
      return this.#lease(entry, consumer, now);
    }
  }

  /** The consumer of a leased job cannot run it. Returns whether the job can go to another one. See refusals.ts. */
  refuse(entry: MailboxEntry): boolean {
    this.#refusals ??= new Refusals();
    this.#refusals.add(entry);
    const host = this.#hostOf(entry);
    return this.#refusals.hasCandidate(
      host === undefined ? this.consumers : this.hosts!.workersOf(host),
      entry,
    );
  }

  /** Whether the consumer of a leased job has refused it. */
  isRefused(entry: MailboxEntry): boolean {
    return this.#refusals?.isRefuser(entry.consumer!, entry) === true;
  }

  /** Whether the job waits for a consumer that has not refused it. */
  awaitsCandidate(entry: MailboxEntry): boolean {
    return this.#refusals?.isWaiting(entry) === true;
  }

  /** Leases the next job that has waited for such a consumer. */
  takeRefused(now: number): MailboxEntry | null {
    let match = this.#requeues === null ? this.#refusals?.match(now) : null;
    for (; match && isAtLimit(match.entry); match = this.#refusals!.match(now)) this.#backToLane(match.entry);
    if (!match) return null;
    this.#takeOut(match.entry);
    return this.#lease(match.entry, match.consumer, now);
  }

  /** Leases the next job that has waited for a worker of its host. */
  takeForHost(now: number): MailboxEntry | null {
    if (this.hosts === null || this.#requeues !== null) return null;
    for (let match = this.hosts.match(now); match !== null; match = this.hosts.match(now)) {
      const { entry, consumer } = match;
      const isBarred = this.#isBarring && this.gate!.verdictOn(entry.offset) !== 'pass';
      if (isBarred || isAtLimit(entry) || !this.#mayRunOn(consumer, entry)) this.#backToLane(entry);
      else {
        if (this.#isBarring) this.gate!.onPass(entry.offset);
        this.#takeOut(entry);
        return this.#lease(entry, consumer, now);
      }
    }
    return null;
  }

  /** If the job at `offset` waits for another host than this one, it returns to its lane. */
  reroute(offset: number, host: string | undefined): void {
    const entry = this.peek(offset);
    if (entry?.state !== EntryState.forHost || this.hosts!.awaitedBy(entry) === host) return;
    this.#backToLane(entry);
    this.#owner.onDue();
  }

  #hostOf(entry: MailboxEntry): string | undefined {
    return this.hosts === null || entry.party === null ? undefined : this.#owner.hostOf?.(entry);
  }

  #mayRunOn({ sticky }: Consumer, entry: MailboxEntry): boolean {
    const host = this.#hostOf(entry);
    return host === undefined || host === sticky?.host;
  }

  #backToLane(entry: MailboxEntry): void {
    this.#takeOut(entry);
    entry.state = EntryState.ready;
    this.#lanes.restore(entry);
  }

  /** Without a candidate, the job goes to a consumer that has refused it. That one then fails it. */
  #waitsForCandidate(entry: MailboxEntry, next: Consumer | null): boolean {
    const refusals = this.#refusals!;
    if ((next && refusals.isCandidate(next, entry)) || !refusals.hasCandidate(this.consumers, entry))
      return false;
    this.#reviewRefusals();
    this.#pauses.begin(entry, EntryState.resting, Number.POSITIVE_INFINITY);
    refusals.wait(entry);
    this.#lanes.returnTurn(entry);
    this.#owner.onDue();
    return true;
  }

  #reviewRefusals(): void {
    if (this.#refusals === null) return;
    // A consumer may have come, or the last candidate of a job may have gone.
    if (this.#refusals.hasWaiting) this.#owner.onDue();
    for (const entry of this.#refusals.review(this.consumers)) {
      this.#takeOut(entry);
      this.#lanes.prepend(entry);
    }
  }

  /** The consumer `name` needs this message in order to stop, and gets it out of turn. See `takeClaimed`. */
  claim(offset: number, name: string): void {
    const consumer = this.consumers.find((one) => one.name === name);
    if (consumer === undefined) return;
    this.#claims ??= new Map();
    this.#claims.set(offset, consumer);
    this.#owner.onDue();
  }

  /** Leases the next claimed message. A claim ends without effect unless its message could be handed out now. */
  takeClaimed(now: number): MailboxEntry | null {
    if (this.#claims === null) return null;
    for (const [offset, consumer] of this.#claims) {
      this.#claims.delete(offset);
      const entry = this.#requeues === null ? this.find(offset) : null;
      if (entry === null || !isDue(entry) || !this.#mayRunOn(consumer, entry)) continue;
      if (!consumer.mayClaim(now) || !consumer.canRead(entry) || isAtLimit(entry)) continue;
      if (this.#leaseOutOfTurn(entry, consumer, now)) return entry;
    }
    this.#claims = null;
    return null;
  }

  /**
   * Leases a message to the consumer that has got it from an earlier home, whatever its prefetch, and sends it again.
   * Returns false unless the message could be handed out now.
   */
  adopt(consumer: Consumer, entry: MailboxEntry, now: number): boolean {
    const mayHaveIt = (entry.repeated || entry.offset < this.#repeatedBelow) && consumer.canRead(entry);
    if (!isDue(entry) || !mayHaveIt || !this.#leaseOutOfTurn(entry, consumer, now)) return false;
    entry.heir = consumer;
    this.#owed.push(entry);
    this.#owner.onDue();
    return true;
  }

  /** Returns false if an earlier message of its key comes first. */
  #leaseOutOfTurn(entry: MailboxEntry, consumer: Consumer, now: number): boolean {
    const needsKey = entry.key !== '' && !entry.holdsKey;
    if (needsKey && (this.waitsForKey(entry) || !this.#lanes.isFirstOfKey(entry))) return false;
    this.#takeOut(entry);
    if (needsKey) this.#keys.hold(entry);
    entry.heir = null;
    this.#lease(entry, consumer, now);
    return true;
  }

  /** Keeps a place of `nextConsumer` for a message that has not entered yet. The caller lowers `reserved` again. */
  reserve(consumer: Consumer): void {
    consumer.reserved++;
    this.#balancer.gave(consumer);
  }

  /** Leases a message without a key to this consumer. Returns false unless it could be handed out now. */
  leaseTo(consumer: Consumer, entry: MailboxEntry, now: number): boolean {
    if (this.#requeues !== null || entry.state !== EntryState.ready || !consumer.mayTake(now)) return false;
    this.#lanes.remove(entry);
    this.#lease(entry, consumer, now);
    return true;
  }

  #lease(entry: MailboxEntry, consumer: Consumer, now: number): MailboxEntry {
    if (entry.offset < this.#repeatedBelow) entry.repeated = true;
    this.#balancer.gave(consumer);
    this.hosts?.gave(consumer);
    entry.lease = this.policy.lease;
    this.#leases.begin(entry, consumer, now + entry.lease);
    return entry;
  }

  /**
   * Removes a finished message. Returns null when this consumer does not hold it. An ack after the lease
   * still prevents a retry. The message then leaves once no other consumer has it, and `onDoneLate` is
   * called.
   */
  ack(consumer: Consumer, offset: number, now: number): MailboxEntry | null {
    const entry = this.#leases.held(consumer, offset);
    if (entry === null) {
      const late = this.#leases.late(consumer, offset);
      if (late !== null) late.isDone = true;
      if (late?.state === EntryState.leased) this.#owner.onLost(late);
      else if (late !== null) this.#doneLate(late);
      return null;
    }
    if (this.#isSlow(entry, now)) consumer.breaker.failed(offset, 'slow-ack', false, now);
    else consumer.breaker.succeeded(offset);
    consumer.succeeds();
    if (entry === consumer.leases.head) consumer.advancedAt = now;
    this.#remove(entry, consumer);
    return entry;
  }

  /**
   * Fails the message, which is retried or dies. `retry`: the wait from the nack frame. Null as for `ack`.
   */
  nack(
    consumer: Consumer,
    offset: number,
    reason: string,
    now: number,
    wall: number,
    retry: number = RETRY_AS_USUAL,
  ): MailboxEntry | null {
    const entry = this.#leases.held(consumer, offset);
    if (entry === null || this.#leases.isSentAgain(consumer, offset)) return null;
    if (entry === consumer.leases.head) consumer.advancedAt = now;
    this.#fail(entry, 'nack', reason, retry, now, wall);
    return entry;
  }

  /**
   * Takes back a message that did not reach its consumer because the path was full, and blocks the consumer.
   * The message returns to its position without a failure. `repeated`: it may have been delivered before.
   * Null as for `ack`.
   */
  giveBack(consumer: Consumer, offset: number, repeated: boolean): MailboxEntry | null {
    const held = this.#leases.held(consumer, offset);
    if (held?.heir === consumer) {
      // The consumer may still be working on the first delivery.
      consumer.block();
      this.#owed.push(held);
      return held;
    }
    const entry = this.release(consumer, offset);
    if (entry === null) return null;
    consumer.block();
    entry.repeated = repeated;
    return entry;
  }

  /**
   * Returns a message that the consumer has not started to its position, without a failure. Null as for
   * `ack`.
   */
  release(consumer: Consumer, offset: number): MailboxEntry | null {
    const entry = this.#leases.held(consumer, offset);
    if (entry === null) return null;
    if (entry.isDone) {
      this.#doneLate(entry);
      return entry;
    }
    const { repeated } = entry;
    this.#leases.end(entry);
    entry.repeated = repeated;
    if (repeated) this.markRepeated(entry);
    this.#lanes.restore(entry);
    return entry;
  }

  /**
   * As `release`, for a consumer that may have room for more. The message would go straight back to it, so it
   * goes to another consumer or rests for a while. A message that the mailbox asked back is free for all.
   */
  decline(consumer: Consumer, offset: number, now: number): MailboxEntry | null {
    if (this.#leases.isSentAgain(consumer, offset)) return null;
    const entry = this.release(consumer, offset);
    if (entry === null) return null;
    const { surplus } = consumer;
    if (surplus.isAsked) surplus.gaveBack();
    else if (entry.state === EntryState.ready && consumer.mayTake(now)) {
      consumer.declinedAt = now;
      // An heir that has refused the job would send it straight back, and one on another host would not get it.
      const isRouted = this.#refusals?.has(entry) || this.#hostOf(entry) !== undefined;
      entry.heir = isRouted ? null : this.#balancer.besides(consumer, entry, now, now - DECLINED_REST);
      if (entry.heir !== null) return entry;
      this.#lanes.remove(entry);
      this.#pauses.begin(entry, EntryState.resting, now + DECLINED_REST);
    }
    return entry;
  }

  /** Ends the lease of a message without a failure, and hands it out again after `wait` ms. It keeps its key. */
  putOff(entry: MailboxEntry, wait: number, now: number, wall: number): void {
    notePutOff(entry, wait, wall);
    this.#owner.onFailed(entry);
    this.#leases.end(entry);
    this.markRepeated(entry);
    this.#pauses.begin(entry, EntryState.resting, now + wait);
    this.#owner.onDue();
  }

  /** Holds a job back until `due` or `wake`, and ends its lease. It keeps its key. Its task's record says so in the journal. */
  suspend(entry: MailboxEntry, due: number): void {
    const { consumer, state } = entry;
    if (state === EntryState.parked || state === EntryState.kept) return;
    this.#takeOut(entry);
    if (consumer?.inFlight === 0 && this.#away?.get(consumer.name) === consumer)
      this.#away.delete(consumer.name);
    this.markRepeated(entry);
    if (entry.key === '' || entry.holdsKey || this.#keys.hold(entry))
      this.#pauses.begin(entry, EntryState.suspended, due);
    else entry.state = EntryState.parked;
    this.#owner.onDue();
  }

  /** Ends a suspension, perhaps only after a read of the disk. */
  wake(entry: MailboxEntry, wall: number): void {
    if (entry.state === EntryState.suspended && !this.#owner.defersWake?.(entry)) this.resume(entry, wall);
  }

  /** Ends a suspension at once. The job's age counts from now. */
  resume(entry: MailboxEntry, wall: number): void {
    if (entry.state !== EntryState.suspended) return;
    entry.followClock(this.#owner.clockShift).readyAt = wall;
    this.#pauses.end(entry);
    this.#lanes.prepend(entry);
    this.#owner.onDue();
  }

  /** The job's task has got further at the time `wall`, so the crashes until then no longer count. */
  forgive(entry: MailboxEntry, wall: number): void {
    // The last record of a resting job says in which list it is.
    if (entry.state === EntryState.resting && (entry.attempts?.at(-1)?.at ?? 0) <= wall) return;
    if (entry.attempts === null || !forgiveCrashes(entry, wall)) return;
    this.#leases.forget(entry);
    this.#suspects.forget(entry);
    this.#suspects.look(entry);
  }

  /** The consumer of `entry` has begun its task, or has asked for a subtask. That may make room for more. */
  noteBegun(entry: MailboxEntry, isParent: boolean, now: number): void {
    const consumer = entry.consumer!;
    const wasFull = !consumer.mayTake(now);
    consumer.noteBegun(entry, isParent);
    if (wasFull && consumer.mayTake(now)) this.#owner.onDue();
  }

  /** Restarts the lease of a message that the consumer is still working on. Null as for `ack`. */
  renew(consumer: Consumer, offset: number, now: number): MailboxEntry | null {
    const entry = this.#leases.held(consumer, offset);
    if (entry === null) return null;
    // The first call for a retry only confirms its start.
    if (!isUnstarted(entry)) {
      consumer.timeouts = 0;
      if (consumer.breaker.ran(offset, Math.max(0, now - (entry.due - entry.lease)))) this.#owner.onDue();
    }
    entry.isConfirmed = true;
    this.#restartLease(entry, now);
    return entry;
  }

  renewAll({ leases }: Consumer, now: number): void {
    // The wheel follows a timer that is postponed.
    for (let entry = leases.head; entry !== null; entry = entry.next)
      entry.due = Math.max(entry.due, now + entry.lease);
  }

  /** The timer of `entry` has fired: its lease, its delay, its wait for a retry or the time of `keepKey` is over. */
  due(entry: MailboxEntry, now: number, wall: number): void {
    if (entry.consumer?.isRequeueing) return;
    if (entry.state === EntryState.leased) entry.consumer!.timeouts++;
    if (entry.consumer?.left) this.#giveUp(entry.consumer, wall);
    else if (entry.state === EntryState.gone) this.freeKey(entry.key, entry.offset);
    else if (entry.state === EntryState.suspended) this.wake(entry, wall);
    else if (isUnstarted(entry) || this.#owner.onlyWaits?.(entry)) this.#takeBack(entry);
    else if (entry.state === EntryState.leased) this.#fail(entry, 'timeout', '', RETRY_AS_USUAL, now, wall);
    else {
      const isNew = entry.state === EntryState.delayed;
      this.#pauses.end(entry);
      if (isNew) this.#lanes.append(entry);
      else this.#lanes.prepend(entry);
    }
    this.#owner.onDue();
  }

  /** The time that tasks wait for room does not count towards `maxAge`. */
  restartAges(wall: number): void {
    this.#barredAt = wall - this.#owner.clockShift;
  }

  /** Whether new tasks may be waiting for room. Nothing signals free room, so the owner must keep calling `retry`. */
  get isBypassing(): boolean {
    return this.#lanes.bypass !== null;
  }

  /** Called periodically. Gives blocked consumers and skipped jobs another try. */
  retry(): void {
    this.gate?.review();
    this.#reviewRefusals();
    if (this.hosts?.review() && this.ready > 0) this.#owner.onDue();
    if (this.#isBarring) this.#lanes.bypass?.retry();
    else this.#lanes.bypass = null;
    for (const consumer of this.consumers) {
      consumer.retry();
      if (!consumer.isSidelined) continue;
      if (!this.consumers.some((other) => other.isServing && !other.isSidelined)) consumer.breaker.close();
      consumer.isSidelined = consumer.breaker.state !== 'closed';
    }
  }

  /**
   * Drops expired messages in at most `most` strides. Returns the strides taken. If that is `most`, more may be
   * left.
   */
  expire(wall: number, most: number): number {
    let strides = 0;
    if (this.#isBarring) this.restartAges(wall);
    for (; strides < most; strides++) {
      const entry = this.#lanes.popOver(wall - this.#owner.clockShift);
      if (entry === null) break;
      // A consumer may still ack a leased message. If it does not, the message is dropped when it returns.
      if (entry.state !== EntryState.leased) this.#expire(entry);
    }
    for (let lane = 0; lane < LANE_COUNT; lane++) {
      for (; strides < most; strides++) {
        const entry = this.#lanes.oldest(lane);
        if (entry === null || this.#endOf(entry) > wall) break;
        this.#expire(entry);
      }
    }
    return strides;
  }

  /**
   * Removes and returns any message that is not in flight, even one that is not due. Null if there is none.
   * Kept messages come last, because the dead letter of a job needs its parts.
   */
  evict(): MailboxEntry | null {
    // Messages may be parked behind a key that only a placeholder holds.
    if (this.#keys.blocked > 0 && this.#anyWaiting() === null)
      for (const { key, offset } of this.#keys.holders) this.freeKey(key, offset);
    const entry = this.#anyWaiting() ?? this.#keptList?.head ?? null;
    if (entry !== null) this.#remove(entry);
    return entry;
  }

  #anyWaiting(): MailboxEntry | null {
    let entry = this.#pauses.any ?? this.hosts?.oldest ?? null;
    for (let lane = 0; entry === null && lane < LANE_COUNT; lane++) entry = this.#lanes.any(lane);
    return entry;
  }

  /**
   * Packs the messages far from the front of their lanes, which invalidates their entry objects. Call it at
   * the end of a cycle, when all new messages are journaled and cannot be withdrawn. Returns the work that
   * this took, counted in messages.
   */
  pack(): number {
    return this.#isWatched ? 0 : this.#lanes.pack();
  }

  /** Turns packing and reuse off, for a caller that keeps references to entries across cycles. */
  watch(): void {
    this.#isWatched = true;
  }

  /** Offers the object of an acked message for reuse. */
  reuse(entry: MailboxEntry): void {
    if (!this.#isWatched) spareEntry(entry);
  }

  /**
   * The messages in `[from, to)`, in order, as `#find` returns them. That includes the unloaded ones. The mailbox may
   * change between two of them.
   */
  *entries(from = 0, to?: number): Generator<MailboxEntry> {
    for (const offset of this.#index.keys(from, to)) yield this.#find(offset);
  }

  visitChecksums(visit: ChecksumVisitor): Strides {
    return visitChecksums(this.#index, visit);
  }

  /** The loaded message at `offset`, or null. The caller may change or withdraw the object until the cycle ends. */
  find(offset: number): MailboxEntry | null {
    if (this.#index.get(offset) === undefined || this.unloaded?.has(offset)) return null;
    return this.#find(offset, true);
  }

  /** As `find`, only to read. A packed message stays packed. */
  peek(offset: number): MailboxEntry | null {
    return this.#index.get(offset) === undefined ? null : this.#find(offset);
  }

  /** Whether the job at `offset` is here, and not in flight. */
  isWaiting(offset: number): boolean {
    const found = this.#index.get(offset);
    return found !== undefined && (found instanceof EntryBlock || found.state !== EntryState.leased);
  }

  /** Whether another message holds the key of this one, or is known to get it first. */
  waitsForKey(entry: MailboxEntry): boolean {
    return !entry.holdsKey && (this.#keys.isHeld(entry.key) || this.#lanes.isDeferred(entry));
  }

  /** As `entries`, for one segment of the journal. For the nulls see `OffsetIndex.select`. */
  entriesIn(segment: number): Iterable<MailboxEntry | null> {
    return this.#index.select((found, offset) => {
      const own = found instanceof EntryBlock ? found.segmentOf(found.rowOf(offset)) : found.segment;
      return own === segment ? this.#find(offset) : null;
    });
  }

  /**
   * Keeps the changes to an object that `entriesIn` has just returned. The caller must not use the object
   * afterwards.
   */
  save(entry: MailboxEntry): void {
    const found = this.#index.get(entry.offset);
    if (found instanceof EntryBlock) found.save(entry);
  }

  /** Notes that the copy `copyId` has a message. Returns false if the message is not in the mailbox. */
  markCopied(offset: number, copyId: number): boolean {
    if (this.#index.get(offset) === undefined) return false;
    const entry = this.#find(offset);
    entry.copiedTo = copyId;
    this.save(entry);
    return true;
  }

  /** See `OffsetIndex.ranges`. */
  ranges(most: number): OffsetRange[] {
    return this.#index.ranges(most);
  }

  /** See `OffsetIndex.window`. */
  window(from: number, to: number, most: number): OffsetWindow {
    return this.#index.window(from, to, most);
  }

  /** A packed message gets a temporary object. With `pins`, the object stays. */
  #find(offset: number, pins = this.#isWatched): MailboxEntry {
    const found = this.#index.get(offset)!;
    const entry = found instanceof EntryBlock ? found.get(found.rowOf(offset))! : found;
    if (found instanceof EntryBlock && pins && !this.unloaded?.has(offset)) {
      entry.mailbox = this;
      found.pin(found.rowOf(offset), entry);
      this.#index.set(offset, entry);
    }
    if (offset < this.#repeatedBelow) entry.repeated = true;
    return entry;
  }

  get #maxBytes(): number {
    return Math.min(this.policy.maxBytes, ROOM_FACTOR * this.#owner.room);
  }

  #receive(entry: MailboxEntry): void {
    if (entry.offset >= this.nextOffset) this.nextOffset = entry.offset + 1;
    entry.mailbox = this;
    if (entry.party?.concurrency !== undefined) this.#addToLimit(entry);
    this.#suspects.look(entry);
    this.#index.set(entry.offset, entry);
    if (entry.repeated) this.markRepeated(entry);
    this.messages++;
    this.bytes += entry.size;
    this.#owner.onCount?.(entry, 1);
  }

  #addToLimit(entry: MailboxEntry): void {
    this.#limits ??= new TenantLimits({
      now: () => this.#owner.wallTime() - this.#owner.clockShift,
      hasUnloaded: () => this.unloaded !== null,
      onChange: (limit) => {
        this.#lanes.follow(limit);
        if (!limit.isFull) this.#owner.onDue();
      },
    });
    this.#limits.add(entry);
  }

  /** The next message to hand out. It stays in its lane. */
  #next(consumer: Consumer, wall: number): MailboxEntry | null {
    if (this.#isBarring) {
      this.restartAges(wall);
      const passing = this.#nextPassing(consumer.readsStandIns);
      if (passing !== null) this.gate!.onPass(passing.offset);
      return passing;
    }
    // A message that has failed before is a poor probe for a consumer.
    const fresh = consumer.breaker.state === 'half-open' ? this.#lanes.fresh() : null;
    return fresh ?? this.#lanes.next(wall - this.#owner.clockShift, consumer.readsStandIns);
  }

  get #isBarring(): boolean {
    return this.gate !== null && this.gate.shortage !== null;
  }

  /** Whether all ready jobs wait for room, so that further workers would get none. */
  #isAllBarred(): boolean {
    if (!this.#isBarring) return false;
    this.#nextPassing(true);
    return this.#lanes.bypass!.first === Number.POSITIVE_INFINITY;
  }

  /** The oldest ready job that the gate lets pass. */
  #nextPassing(withSetAside: boolean): MailboxEntry | null {
    this.#lanes.bypass ??= new Bypass(this.#index);
    const { bypass } = this.#lanes;
    for (let skipped = 0; skipped < MAX_BYPASSED_PER_TAKE; skipped++) {
      const offset = bypass.first;
      if (offset === Number.POSITIVE_INFINITY) return null;
      const verdict = this.gate!.verdictOn(offset);
      const entry = verdict === 'wait' ? null : this.find(offset);
      const isReady = entry?.state === EntryState.ready;
      const isSetAside = entry?.state === EntryState.setAside;
      const isFree = isReady && (entry.key === '' || entry.holdsKey || this.#lanes.isFirstOfKey(entry));
      if (verdict === 'pass' && (isFree || (isSetAside && withSetAside)) && !isAtLimit(entry!)) return entry;
      bypass.skip(isReady || isSetAside);
    }
    this.#owner.onDue();
    return null;
  }

  /** Null for a stand-in whose readers have no room. */
  #consumerFor(entry: MailboxEntry, next: Consumer, now: number): Consumer | null {
    const { heir } = entry;
    if (heir?.mayTake(now) && heir.canRead(entry)) return heir;
    return next.canRead(entry) ? next : this.#nextReader(now);
  }

  #nextReader(now: number): Consumer | null {
    return this.#balancer.pick(this.policy.balance, now, true);
  }

  /** `consumer` has the name of `before`, which left. If it is the same process, it takes over the leases. */
  #handOver(before: Consumer, consumer: Consumer, wall: number): void {
    const isSame = consumer.isBack || consumer.id === before.id;
    // A program that reads no stand-ins may have taken the name while the broker was down.
    if (!isSame || (!consumer.readsStandIns && before.holdsStandIn)) {
      this.#giveUp(before, wall);
      return;
    }
    this.#leases.pass(before, consumer, this.#owed);
    this.hosts?.mayHold(consumer);
    this.#owner.onDue();
  }

  #await(consumer: Consumer): void {
    this.#away ??= new Map();
    this.#away.set(consumer.name, consumer);
  }

  /** Takes all messages in flight from `consumer`, and requeues them. A crash counts against the oldest. */
  #giveUp(consumer: Consumer, wall: number): void {
    if (this.#away?.get(consumer.name) === consumer) this.#away?.delete(consumer.name);
    const back: MailboxEntry[] = [];
    for (let entry = consumer.leases.head; entry !== null; entry = entry.next) back.push(entry);
    if (consumer.failure !== null) {
      const atWork = back.filter((entry) => !this.#owner.onlyWaits?.(entry));
      this.#blame(consumer, atWork, consumer.failure, wall);
    }
    // A blamed message may have become a dead letter.
    const alive = back.filter((entry) => entry.consumer === consumer);
    const strides = this.#requeue(consumer, alive);
    this.#requeues ??= new Map();
    this.#requeues.set(consumer, strides);
    this.#owner.startChore('requeueing the jobs of a consumer', strides);
  }

  /** Puts the messages back at the front of their lanes, newest first. */
  *#requeue(consumer: Consumer, back: MailboxEntry[]): Strides {
    consumer.isRequeueing = true;
    if (back.length > REQUEUED_PER_STRIDE) yield LONG_STRIDE;
    back.sort((a, b) => a.offset - b.offset);
    while (back.length > 0) {
      const some = back.splice(-REQUEUED_PER_STRIDE).reverse();
      for (const entry of some) {
        // It was withdrawn between two strides.
        if (entry.consumer !== consumer) continue;
        if (entry.isDone) this.#doneLate(entry);
        else {
          this.#leases.end(entry);
          this.markRepeated(entry);
          this.#lanes.prepend(entry);
        }
      }
      this.#owner.onReturned(some);
      if (back.length > 0) yield LONG_STRIDE;
    }
    consumer.isRequeueing = false;
    this.#requeues!.delete(consumer);
    if (this.#requeues!.size === 0) this.#requeues = null;
    this.#owner.onDue();
  }

  /** Records that `consumer` crashed or hung with `back` in flight. */
  #blame(consumer: Consumer, back: MailboxEntry[], failure: 'left' | 'timeout', wall: number): void {
    if (back.length === 0) return;
    if (failure === 'timeout' && isUnstarted(back[0])) return;
    // The suspect was still waiting for other jobs to end.
    if (consumer.confirms && !consumer.hasBegunAlone && isSuspect(back[0]) && !consumer.isParent(back[0]))
      return;
    const others = failure === 'left' ? back.length - 1 : 0;
    const hadCompany = others > 0 || (failure === 'left' && consumer.hasMixedJobs && !consumer.hasBegunAlone);
    for (const entry of back.slice(1, Math.min(others + 1, MAX_SUSPECTS))) {
      if (entry.isDone) continue;
      notePresence(entry, consumer, others, wall);
      this.#suspects.look(entry);
      this.#owner.onFailed(entry);
    }
    if (back[0].isDone) return;
    this.#failed(back[0], failure, '', RETRY_AS_USUAL, wall, hadCompany ? others : undefined);
  }

  /** The lease has ended before a handler began, or while it only waited. That is no failure. */
  #takeBack(entry: MailboxEntry): void {
    this.#owner.onLost(entry);
    this.release(entry.consumer!, entry.offset);
    this.#owner.onReturned([entry]);
  }

  #doneLate(entry: MailboxEntry): void {
    this.#remove(entry);
    this.#owner.onDoneLate(entry);
  }

  #expire(entry: MailboxEntry): void {
    this.#remove(entry);
    this.#owner.onDead(entry, 'expired');
  }

  /** When the message expires. */
  #endOf(entry: MailboxEntry): number {
    const { deadline, clockShift } = entry.followClock(this.#owner.clockShift);
    const since = this.gate === null ? ageBeginOf(entry) : Math.max(ageBeginOf(entry), this.#barredAt);
    return Math.min(deadline, since + clockShift + this.policy.maxAge);
  }

  /** The lease never gets shorter, because its consumer renews it at the pace that the delivery named. */
  #restartLease(entry: MailboxEntry, now: number): void {
    entry.lease = Math.max(entry.lease, this.policy.lease);
    this.#leases.renew(entry, now + entry.lease);
  }

  /** Whether an ack now is late enough to count against the consumer. */
  #isSlow({ due, lease }: MailboxEntry, now: number): boolean {
    return now > due - lease + (this.policy.breaker.slowAck || lease * SLOW_FRACTION);
  }

  #fail(
    entry: MailboxEntry,
    outcome: 'nack' | 'timeout',
    reason: string,
    retry: number,
    now: number,
    wall: number,
  ): void {
    const blamesMessage = outcome === 'nack' && (entry.failures > 0 || retry === NO_RETRY);
    entry.consumer!.breaker.failed(entry.offset, outcome, blamesMessage, now);
    if (entry.isDone) {
      this.#doneLate(entry);
      return;
    }
    if (outcome === 'timeout') {
      this.#owner.onLost(entry);
      this.#leases.ranOut(entry);
    }
    const wait = this.#failed(entry, outcome, reason, retry, wall);
    if (wait === null) return;
    this.#leases.end(entry);
    this.markRepeated(entry);
    this.#pauses.begin(entry, EntryState.resting, now + wait);
  }

  /**
   * Counts a failure of a leased message. Returns the milliseconds until its retry, or null if it died and
   * was removed. `retry`: the wait from the nack frame.
   */
  #failed(
    entry: MailboxEntry,
    outcome: Outcome,
    reason: string,
    retry: number,
    wall: number,
    others?: number,
  ): number | null {
    const attempt = noteFailure(entry, entry.consumer!, outcome, reason, wall, others);
    if (retry !== RETRY_AS_USUAL && retry !== NO_RETRY) attempt.putOff = true;
    this.#suspects.look(entry);
    const cause = retry === NO_RETRY ? 'rejected' : causeOfDeath(entry, this.policy);
    if (cause !== null) {
      this.#remove(entry);
      this.#owner.onDead(entry, cause);
      return null;
    }
    if (outcome !== 'left') attempt.wait = retryWait(entry, this.policy, retry, this.#jitter());
    this.#owner.onFailed(entry);
    return attempt.wait ?? 0;
  }

  /** `by`: the consumer that acked the message, if any. */
  #remove(entry: MailboxEntry, by: Consumer | null = null): void {
    this.#takeOut(entry);
    entry.state = EntryState.gone;
    if (entry.failures > 0) this.#leases.forget(entry);
    if (entry.attempts !== null) this.#suspects.forget(entry);
    this.#refusals?.forget(entry);
    this.#limits?.remove(entry);
    if (entry.deadline !== Number.POSITIVE_INFINITY) this.#lanes.forget(entry);
    this.#index.delete(entry.offset);
    this.messages--;
    this.bytes -= entry.size;
    this.#owner.onCount?.(entry, -1);
    if (entry.holdsKey) this.#passKey(entry, by);
  }

  /** Takes the message out of the list for its state. */
  #takeOut(entry: MailboxEntry): void {
    const { state } = entry;
    this.#refusals?.endWait(entry);
    if (state === EntryState.leased) this.#leases.end(entry);
    else if (state === EntryState.ready || state === EntryState.setAside) this.#lanes.remove(entry);
    else if (state === EntryState.parked) this.#keys.remove(entry);
    else if (state === EntryState.forHost) this.hosts!.endWait(entry);
    else if (state === EntryState.kept) this.#unkeep(entry);
    else if (state !== EntryState.gone) this.#pauses.end(entry);
  }

  #unkeep(entry: MailboxEntry): void {
    this.#kept--;
    this.#keptList!.remove(entry);
  }

  /** Passes the key of a removed message to the next one, which prefers `heir` as its consumer. */
  #passKey(entry: MailboxEntry, heir: Consumer | null): void {
    const next = this.#keys.pass(entry);
    entry.holdsKey = false;
    if (next === null) return;
    next.heir = heir;
    next.state = EntryState.ready;
    this.#lanes.prepend(next);
  }
}

/** Whether the message lacks only a consumer, or perhaps its key. */
function isDue({ state }: MailboxEntry): boolean {
  return state === EntryState.ready || state === EntryState.setAside || state === EntryState.forHost;
}
