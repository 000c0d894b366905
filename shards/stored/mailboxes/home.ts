/**
 * A home is a mailbox on the shard where it lives. It connects the queue (shards/stored/mailbox-queue/mailbox.ts) to the
 * journal, the dead letters and the consumers' sessions.
 *
 * A delivered message stays in the mailbox and in the journal, leased to its consumer, until that consumer
 * acks it. When a consumer dies with messages in flight:
 * 1. Its shard notices the closed connection or the missing heartbeats. `Consuming.left` leads to `detach`.
 * 2. After a broken connection the messages wait for `resumeWindow`, and the same process gets them again if
 *    it reconnects. After a goodbye or a heartbeat timeout they do not wait.
 * 3. The messages return to the front of the queue, in order and flagged as repeats. Any consumer may get
 *    them.
 * 4. A crash or a timeout counts as a failed attempt of the message that the consumer had longest. Tasks that
 *    only wait are left out.
 * 5. A message becomes a dead letter (`onDead`) after `maxAttempts` failures, or when it has failed on
 *    several different consumers (`poisonAfter`).
 *
 * A consumer that stays connected but never acks loses each message when its lease ends. If it had started
 * the message, that is a failed attempt too. So is a nack.
 */

import type { Cause } from '../../../lib/dead-letter.js';
import type { LaneWeights } from '../../../lib/mailbox.js';
import { Breaker } from '../../../lib/queues/breaker.js';
import { OFFSET_LANE } from '../../../lib/wire/frame.js';
import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { Strides } from '../../base/queues/chores.js';
import { EMERGENCY, Fullness, FullnessState, HIGH } from '../../base/queues/fullness.js';
import { type IdAllowance, RecentIds } from '../../base/queues/recent-ids.js';
import type { TimingWheel } from '../../base/queues/timing-wheel.js';
import type { WallClock } from '../../base/runtime/wall-clock.js';
import type { ConsumeSpec, HomeRecord, MailboxSettings } from '../../live/control/consume-spec.js';
import type { Leaving } from '../../live/control/leaving.js';
import { isOfBus, type MailboxNotice } from '../../live/control/mailbox-notice.js';
import type { PressureNotice } from '../../live/control/messages.js';
import type { Member } from '../../live/control/placement.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { LetterBox } from '../dead-letters/dead-letter.js';
import type { DeadLetters } from '../dead-letters/dead-letters.js';
import { isLetterBox } from '../dead-letters/sheets.js';
import { appendWithAttempts, type MailboxKeeper } from '../journal/compaction.js';
import type { Journal } from '../journal/journal.js';
import type { Pager } from '../journal/pager.js';
import { restOf } from '../mailbox-queue/attempts.js';
import { Consumer } from '../mailbox-queue/consumer.js';
import { Mailbox, type MailboxOwner, type MailboxPolicy } from '../mailbox-queue/mailbox.js';
import { EntryState, MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Copy } from './copy.js';
import { DormantTasks } from './dormant-tasks.js';
import { freeIds, type SentFrame } from './freed-ids.js';
import type { HomeEvents } from './home-record.js';
import { withDefaults } from './home-record.js';
import { KeptPayloads } from './kept-payloads.js';
import type { Integrity } from './mailbox-writer.js';
import type { Mailboxes } from './mailboxes.js';
import { inPartsOf, isPart } from './part-frames.js';
import { FOLLOW_WAIT } from './passed-leases.js';
import type { Destination } from './pending-write.js';
import type { MailboxReplica } from './replica.js';
import { Role, type RoleChange } from './role.js';
import type { StoredLimit } from './stored-limit.js';
import type { BegunJob } from './task-hooks.js';

/**
 * The consumer's shard reports the end of `resumeWindow` within this time (ms). If it cannot, the mailbox
 * stops waiting by itself.
 */
const RESUME_MARGIN = 1000;
/**
 * A mailbox fuller than this fraction is weighed at each check, because its limit shrinks as others fill the
 * journal.
 */
const WATCHED_PART = 0.01;
/** A mailbox gets three times the free room, so with this floor it can reach 256 MiB however small the disk is. */
const LEAST_DISK_ROOM = (256 * 1024 * 1024) / 3;
const NOBODY = new Uint8Array(0);
/** One damaged sector cannot hit two records this many bytes apart. It is twice the size of a sector. */
const RECORD_DISTANCE = 8192;

/** The resources that all mailboxes of a slot share. */
export interface HomeResources {
  /** The id of the node's data directory, see `diskOf`. */
  readonly disk: string;
  readonly journal: Journal;
  readonly letters: DeadLetters;
  readonly wheel: TimingWheel<MailboxEntry>;
  readonly laneWeights: LaneWeights;
  /** The broker's defaults for options that no consumer has set. */
  readonly policy: MailboxPolicy;
  readonly mailboxes: Mailboxes;
  /** How long a mailbox may hold live publishers without progress (ms). */
  readonly stallLimit: number;
  /** How long messages wait for a consumer that has lost its connection (ms). */
  readonly resumeWindow: number;
  /** The largest frame that can be delivered, in bytes. */
  readonly largest: number;
  readonly ids: IdAllowance;
}

export class Home implements MailboxOwner, Destination, MailboxKeeper, LetterBox {
  readonly number: number;
  /** The size of the last message for which it had no room. It counts as full until one of that size fits. */
  refusedSize = 0;
  /** Its messages are the sheets of dead letters, see dead-letters/sheets.ts. */
  readonly isLetterBox: boolean;
  /** Clients can neither see it nor send to it. */
  readonly isOfBus: boolean;
  notice: MailboxNotice;
  readonly mailbox: Mailbox;
  /** The options that its consumers have set. The record stores them as `wish`. */
  options: MailboxSettings;
  readonly recent: RecentIds;
  /** By the sender numbers of their sessions. */
  readonly consumers = new Map<number, Consumer>();
  /** The number of consumers whose circuit breakers are not closed. */
  broken = 0;
  /** The journal segment that holds its record. */
  segment = 0;
  /** `awaySince` without clock changes. */
  #awaySince: number;
  /** The last clock change written to the journal for this mailbox. */
  #writtenChange: WallClock['lastChange'];
  /**
   * The next periodic check looks at it. Otherwise `heapAt` is its position in the sleeping heap of `Homes`.
   */
  isAwake = false;
  heapAt = -1;
  /** Its current portion of each gauge. Null until it is counted. */
  gauged: number[] | null = null;
  /** See `HomeRecord.isUnserved`. */
  isUnserved = false;
  /** An idle mailbox stays open until this time, because its archived tasks are read through it. */
  keptUntil = 0;
  /** See `HomeRecord.gaps`. */
  gaps: HomeRecord['gaps'];
  /** The other members that together have all its archived tasks. Undefined while that is unknown, as after a restart. */
  archiveHolders: readonly Member[] | undefined;
  /** Null until its first large payload. */
  payloads: KeptPayloads | null = null;
  /** Null unless it has taken over, and still has tasks to load. */
  dormant: DormantTasks | null = null;
  #role = Role.serving;
  /** Its messages are being deleted without dead letters. */
  #isPurged = false;
  /** The jobs whose tasks have begun, and that go out at the end of this cycle. The consumers' prefetch bounds them. */
  begun: BegunJob[] | null = null;
  /** It waits for the dispatcher at the end of this cycle. */
  dirty = false;
  /** A consumer seems to hold messages that it has not started, and idle consumers should get them. */
  isShared = false;
  /** Messages that have expired since the gauges were last updated. */
  expired = 0;
  /** The number of dead messages that it keeps until their letters are safe. */
  dying = 0;
  readonly fullness: Fullness;
  /** The state of its copy on another node, or null if it needs none. */
  replica: MailboxReplica | null = null;
  /** The state of the copy that has taken over, or null. */
  takenOverBy: MailboxReplica | null = null;
  /** Messages have left since the last `weigh`. */
  #progress = false;
  /** The live messages that wait for it in the `FanOut`, and their bytes. */
  #expected = 0;
  #expectedBytes = 0;
  /**
   * The position of the mailbox's first record in `segment`, and whether a second one lies far enough from
   * it.
   */
  #recordAt = 0;
  #hasSecondRecord = false;
  /** The mean size of a message's record without its frame, in bytes. */
  #overhead = 0;
  readonly #journal: Journal;
  readonly #letters: DeadLetters;
  readonly #mailboxes: Mailboxes;
  readonly #policy: MailboxPolicy;
  readonly #largest: number;
  readonly #resumeWindow: number;

  /** `recent` holds the message ids of a restored mailbox. */
  constructor(
    resources: HomeResources,
    number: number,
    notice: MailboxNotice,
    options: MailboxSettings,
    wall: number,
    recent = new RecentIds(resources.ids),
  ) {
    this.#journal = resources.journal;
    this.#letters = resources.letters;
    this.#mailboxes = resources.mailboxes;
    this.#policy = resources.policy;
    this.#largest = resources.largest;
    this.#resumeWindow = resources.resumeWindow;
    this.number = number;
    this.notice = notice;
    this.options = options;
    this.isLetterBox = isLetterBox(notice.name);
    this.isOfBus = isOfBus(notice.name);
    let policy = withDefaults(options, resources.policy);
    if (this.isLetterBox) {
      policy = { ...policy, maxAge: this.#letters.limits.maxAge, maxBytes: Number.POSITIVE_INFINITY };
      this.#mailboxes.letterWriter.boxes.add(this);
    }
    this.mailbox = new Mailbox(policy, this, resources.wheel, resources.laneWeights);
    this.recent = recent;
    this.#awaySince = wall - this.clockShift;
    this.#writtenChange = resources.mailboxes.wall.lastChange;
    this.fullness = new Fullness(resources.stallLimit);
  }

  get role(): Role {
    return this.#role;
  }

  /** `cause` is for the log. */
  become(role: Role, cause: string, from: RoleChange['from'] = this.#role.name): void {
    if (role === this.#role) return;
    this.#role = role;
    const { name: mailbox, epoch } = this.notice;
    this.#mailboxes.onRoleChange({ mailbox, epoch, from, to: role.name, cause });
  }

  get isCurrent(): boolean {
    return this.#role !== Role.restoring && !this.#role.isOutranked;
  }

  get clockShift(): number {
    return this.#mailboxes.wall.shift;
  }

  wallTime(): number {
    return this.#mailboxes.wall.now();
  }

  /** See `MailboxWriter.expectsTakeover`. */
  get expectsTakeover(): boolean {
    return this.#mailboxes.writer.expectsTakeover;
  }

  get pager(): Pager {
    return this.#mailboxes.pager;
  }

  get storedLimit(): StoredLimit | null {
    return this.#mailboxes.storedLimit;
  }

  /** Since when it has had no consumer (ms since the epoch). */
  get awaySince(): number {
    return this.#awaySince + this.clockShift;
  }

  set awaySince(wall: number) {
    this.#awaySince = wall - this.clockShift;
  }

  /**
   * Whether a delivery may become possible without an event, because a consumer is full or banned, its
   * breaker is open, or new tasks wait for room.
   */
  get isStalled(): boolean {
    const { mailbox } = this;
    return (
      mailbox.isOwing ||
      mailbox.isBypassing ||
      (this.broken > 0 && mailbox.waiting > 0) ||
      mailbox.consumers.some(({ isThrottled, ban }) => isThrottled || ban !== null)
    );
  }

  /** Whether one consumer may hold messages that another could begin with. */
  get mayShare(): boolean {
    return this.mailbox.inFlight > 0 && this.consumers.size > 1;
  }

  /** When the periodic check must look at it next, unless it is used before (ms since the epoch). */
  get checkAt(): number {
    const isFilling = this.fullness.state !== FullnessState.open || this.mailbox.part > WATCHED_PART;
    if (this.role.isClosed || this.mayShare || isFilling || this.isStalled || this.payloads?.hasUnclaimed)
      return 0;
    return Math.min(this.mailbox.expiresAt, this.closesAt);
  }

  /** The notice that tells other shards about its pressure. */
  get pressure(): PressureNotice {
    const { state, holds } = this.fullness;
    return { handle: this.notice.handle, active: !this.role.isClosed && state !== FullnessState.open, holds };
  }

  /** In an emergency the mailbox accepts only assured messages. */
  get takesLive(): boolean {
    return this.fullness.state !== FullnessState.emergency && this.mailbox.part < EMERGENCY;
  }

  /**
   * When an empty mailbox is closed for having had no consumer for `maxAge`. That of a group stays. Otherwise the other
   * groups of a topic would confirm jobs that this one never gets.
   */
  get closesAt(): number {
    const { mailbox, consumers, notice } = this;
    const stays =
      consumers.size > 0 || this.role === Role.restoring || mailbox.messages > 0 || notice.kind === 'group';
    return stays
      ? Number.POSITIVE_INFINITY
      : Math.max(this.awaySince + mailbox.policy.maxAge, this.keptUntil);
  }

  /** A live message of `size` bytes begins (1) or ends (-1) to wait for this mailbox. */
  expect(change: 1 | -1, size: number): void {
    this.#expected += change;
    this.#expectedBytes += change * size;
  }

  /**
   * Updates the pressure after messages came or left, and returns whether it changed. `now` is the exchange's
   * time.
   */
  weigh(now: number): boolean {
    let { part } = this.mailbox;
    // Expected messages must hold their publisher in time. They cause no emergency, because consumers may keep up.
    if (this.#expected > 0)
      part = Math.max(part, Math.min(HIGH, this.mailbox.partWith(this.#expected, this.#expectedBytes)));
    const changed = this.fullness.weigh(part, this.#progress, now);
    this.#progress = false;
    if (changed) this.mailbox.boosted = this.fullness.state !== FullnessState.open;
    return changed;
  }

  /** The journal's free room in bytes of frames, as the mailbox counts. The journal counts whole records. */
  get room(): number {
    const { bytes, messages } = this.mailbox;
    const room = Math.min(this.#journal.room, Math.max(LEAST_DISK_ROOM, this.#journal.disk.room));
    return room * (bytes === 0 ? 1 : bytes / (bytes + messages * this.#overhead));
  }

  /**
   * Whether the mailbox has no room for `size` more bytes once its dead letters count too. For this count, a consumer's
   * `maxMessages` can raise the node's limit, but not lower it.
   */
  isFullOfLetters(size: number): boolean {
    const portion = this.#letters.portionOf(this.notice.name);
    const letters = this.dying + (portion?.count ?? 0);
    if (letters === 0) return false;
    const { mailbox } = this;
    const most = Math.max(mailbox.policy.maxMessages, this.#policy.maxMessages);
    return mailbox.jobs + letters >= most || !mailbox.hasBytes(size + (portion?.bytes ?? 0));
  }

  /** The bytes in the journal by which begun tasks have taken it beyond `maxBytes` of frames. */
  excessOver(maxBytes: number): number {
    const { gate, bytes, spareBytes, messages } = this.mailbox;
    if (gate === null || bytes === 0) return 0;
    return Math.max(0, bytes - spareBytes - maxBytes) * (1 + (messages * this.#overhead) / bytes);
  }

  get record(): HomeRecord {
    const { name, kind, pattern, epoch, placement, store } = this.notice;
    return {
      name,
      kind,
      pattern,
      epoch,
      wish: this.options,
      nextOffset: this.mailbox.nextOffset,
      placement,
      store,
      gaps: this.gaps,
    };
  }

  /** See `Placements.confirm`. */
  confirm(done: (isCurrent: boolean) => void): void {
    this.#mailboxes.relocation.placements.confirm(this, done);
  }

  write(events: HomeEvents = {}): void {
    // `record` leaves these out, because a copy would not learn when a consumer arrives.
    const awaySince = this.consumers.size === 0 ? this.awaySince : undefined;
    const isUnserved = this.isUnserved || undefined;
    const { segment, position } = this.#journal;
    if (this.segment !== segment) {
      this.#recordAt = position;
      this.#hasSecondRecord = false;
    } else if (position - this.#recordAt >= RECORD_DISTANCE) this.#hasSecondRecord = true;
    const { lastChange } = this.#mailboxes.wall;
    const clock = lastChange === this.#writtenChange ? undefined : lastChange;
    this.#writtenChange = lastChange;
    this.#journal.mailbox(
      this.number,
      JSON.stringify(Object.assign(this.record, { awaySince, isUnserved, clock }, events)),
    );
    this.segment = this.#journal.segment;
  }

  /** The journal must have a clock change before any message whose times include it. */
  writeClockChange(): void {
    if (this.#writtenChange !== this.#mailboxes.wall.lastChange) this.write();
  }

  /**
   * Forgets the ids of purged dead letters and removed jobs, so that a publisher can send a corrected message
   * with the same id.
   */
  free(letters: readonly SentFrame[]): void {
    freeIds(this.recent, letters, (events) => this.write(events));
  }

  /**
   * Call this before writing a message. Messages cannot be restored without the record of their mailbox. So
   * each segment has that record twice, in different sectors of the disk.
   */
  writeRecordIfDue(): void {
    this.writeClockChange();
    const { segment, position } = this.#journal;
    if (this.segment !== segment || (!this.#hasSecondRecord && position - this.#recordAt >= RECORD_DISTANCE))
      this.write();
  }

  *entries(segment: number): Generator<MailboxEntry | null> {
    const end = this.mailbox.nextOffset;
    // Held messages come first, because they move into the mailbox.
    for (const entry of this.replica?.held.keys() ?? []) {
      if (entry.segment === segment) yield entry;
      else if (entry.offset >= end) break;
      else yield null;
    }
    for (const entry of this.mailbox.entriesIn(segment)) {
      // The journal may have closed the mailbox. Another record would bring it back.
      if (this.#isPurged) return;
      yield entry;
    }
  }

  peek(offset: number): MailboxEntry | null {
    return this.mailbox.peek(offset);
  }

  read(offset: number): MailboxEntry {
    const entry = this.mailbox.peek(offset)!;
    this.pager.verify(entry);
    return entry.followClock(this.clockShift);
  }

  removeAt(offset: number): void {
    this.remove(this.mailbox.find(offset)!);
  }

  moved(entry: MailboxEntry): void {
    this.mailbox.save(entry);
  }

  rewrite(entry: MailboxEntry): void {
    this.pager.verify(entry);
    this.writeRecordIfDue();
    appendWithAttempts(this.#journal, this.number, entry.followClock(this.clockShift));
    // An entry that was just restored is not in a mailbox yet.
    const consumer = entry.mailbox === null ? entry.heir : entry.consumer;
    if (consumer !== null) this.took(consumer, entry.offset, 1);
  }

  withdraw(entry: MailboxEntry): void {
    this.payloads?.left(entry);
    if (entry.mailbox !== null) this.mailbox.withdraw(entry);
    else this.replica?.withdraw(entry);
  }

  /** Applies the options of a consume request. Running leases do not change. */
  applyOptions(options: MailboxSettings): void {
    const all = withDefaults(options, this.options);
    if (JSON.stringify(all) === JSON.stringify(this.options)) return;
    this.options = all;
    const policy = withDefaults(all, this.#policy);
    this.mailbox.policy = policy;
    for (const { breaker } of this.consumers.values()) breaker.adopt(policy.breaker);
    this.write();
  }

  /** Whether it has consumers, and none of their circuit breakers is closed. */
  get breakersOpen(): boolean {
    return this.broken > 0 && this.broken === this.consumers.size;
  }

  /** Queues a message. It becomes ready at once, or after its delay or retry backoff. */
  put(entry: MailboxEntry, wall: number): void {
    this.#overhead += (entry.stored - entry.size - this.#overhead) / (this.mailbox.messages + 1);
    const wait = entry.followClock(this.clockShift).readyAt - wall;
    const rest = restOf(entry, wall);
    const isTask = this.#classify(entry);
    if (isKept(entry)) this.mailbox.keep(entry);
    else if (wait > 0) this.mailbox.putLater(entry, performance.now() + wait);
    else if (rest > 0) this.mailbox.putFailed(entry, performance.now() + rest);
    else this.mailbox.put(entry);
    this.#entered(entry, isTask);
  }

  /** Returns whether the message belongs to a task, and gives it its party. An agent's own mailbox keeps one order. */
  #classify(entry: MailboxEntry): boolean {
    // A dormant task may hold the key.
    if (entry.key !== '') this.dormant?.loadTied('key', entry.key);
    if (!isOfTask(entry.bytes, entry.start, entry.end)) return false;
    if (this.notice.kind === 'capability' && entry.from !== BUS_NAME)
      entry.party = this.#mailboxes.tasks.partyOf(this, entry);
    return true;
  }

  #entered(entry: MailboxEntry, isTask: boolean): void {
    const { tasks } = this.#mailboxes;
    if (this.isLetterBox) this.#letters.entered(this, entry);
    else if (isPart(entry.bytes, entry.start, entry.end)) this.#payloads.addPart(entry);
    else this.claimParts(entry);
    if (isTask) tasks.entered(this, entry);
    if (this.mailbox.spareBytes > 0 && entry.from !== BUS_NAME && !this.dormant?.isLoading)
      tasks.makeRoom(this);
  }

  /** If the message stands for a payload in parts, these stay as long as it does. */
  claimParts(entry: MailboxEntry): void {
    const standIn = inPartsOf(entry);
    if (standIn !== null) this.#payloads.claim(entry, standIn);
  }

  get #payloads(): KeptPayloads {
    this.payloads ??= new KeptPayloads(this);
    return this.payloads;
  }

  /**
   * Restores a message from the journal. It becomes a dead letter if its checksum fails or it exceeds
   * `maxPayload`. A part may exceed it, because readers ask for ranges. `integrity` is null for a verified message.
   */
  takeBack(entry: MailboxEntry, wall: number, integrity: Integrity | null): void {
    const { from, topic, bytes, start, end } = entry;
    if (integrity?.holds(from, topic, bytes, start, end) === false) this.onDead(entry, 'checksum');
    else if (entry.size > this.#largest && !isPart(bytes, start, end)) {
      if (isOfTask(bytes, start, end)) this.#mailboxes.tasks.losing(this, entry);
      this.onDead(entry, 'too-large');
    } else if (entry.heir !== null && (this.role === Role.restoring || this.#resumeWindow > 0)) {
      const isTask = this.#classify(entry);
      this.mailbox.putTaken(entry, Number.POSITIVE_INFINITY);
      this.#entered(entry, isTask);
    } else this.put(entry, wall);
  }

  /** Takes the messages of a copy. Returns those that the caller must `takeBack`, which leaves out the dormant tasks. */
  *inherit(copy: Copy): Strides<Iterable<MailboxEntry>> {
    const { catalog, byOffset } = copy;
    // A damaged message may seem to belong to any task.
    if (catalog === null || !copy.isVerified) return copy.drain();
    yield* catalog.extend(byOffset, this.#mailboxes.wall, 0);
    const dormant = new DormantTasks(this, catalog, {
      loaded: (address) => this.#mailboxes.tasks.loaded(this, address),
      ended: () => {
        this.dormant = null;
        this.pager.releaseAll();
      },
    });
    const toLoadNow = yield* dormant.selectDormant();
    this.dormant = dormant;
    this.mailbox.inherit(byOffset, dormant);
    this.#overhead = copy.overhead;
    // `KeptPayloads` must exist from now on, because it loads the dormant task of a payload that is read.
    this.payloads ??= new KeptPayloads(this);
    return dormant.take(toLoadNow);
  }

  /** Begins the wait for the absent consumers of messages in flight, when this home takes over or serves again. */
  awaitConsumers(): void {
    this.mailbox.awaitAll(performance.now() + Math.max(this.#resumeWindow, FOLLOW_WAIT));
  }

  /** Journals that `consumer` got `count` messages from offset `first` on. */
  took(consumer: Consumer, first: number, count: number): void {
    this.#journal.taken(this.number, first, count, consumer.nameBytes);
  }

  /** Makes a dead letter of a message that never entered this mailbox. See `LetterWriter.addRefused`. */
  addDeadLetter(
    from: string,
    topic: string,
    src: Uint8Array,
    start: number,
    end: number,
    cause: Cause,
    onSafe: (() => void) | null = null,
  ): void {
    const lane = src[start + OFFSET_LANE] & 7;
    const never = Number.POSITIVE_INFINITY;
    const entry = new MailboxEntry().fill(0, lane, from, topic, '', src, start, end, Date.now(), never, 0);
    this.#mailboxes.letterWriter.addRefused(this, entry, cause, onSafe);
  }

  /** Adds a consumer, or updates its prefetch and consumer tag. */
  attach(session: number, spec: ConsumeSpec, tag: number, wall: number): void {
    const { consumer: name, prefetch, isBack = false, confirms = false } = spec;
    const { readsStandIns = false, readsCompact = false } = spec;
    const { sticky = null } = spec;
    // A begin ties a task to the host, so it must not come before the worker has the job.
    const begins = sticky ? null : spec.beginsDurable ? 'durable' : spec.begins ? 'plain' : null;
    const known = this.consumers.get(session);
    if (known !== undefined) {
      known.prefetch = prefetch;
      known.tag = tag;
      known.readsStandIns = readsStandIns;
      known.readsCompact = readsCompact;
      known.begins = begins;
      this.mailbox.setHost(known, sticky);
      return;
    }
    const breaker: Breaker = new Breaker(
      this.mailbox.policy.breaker,
      (reason, before) => {
        if (before === 'closed') this.broken++;
        else if (breaker.state === 'closed') this.broken--;
        this.#mailboxes.onBreaker(this, consumer, reason);
      },
      () => this.mailbox.hasHealthyPeer(consumer),
    );
    const consumer = new Consumer(session, name, prefetch, breaker);
    consumer.tag = tag;
    consumer.isBack = isBack;
    consumer.confirms = confirms;
    consumer.readsStandIns = readsStandIns;
    consumer.readsCompact = readsCompact;
    consumer.begins = begins;
    this.consumers.set(session, consumer);
    this.isUnserved &&= name === BUS_NAME;
    this.mailbox.attach(consumer, wall);
    this.mailbox.setHost(consumer, sticky);
    this.#mailboxes.withholding.apply(this, consumer);
    if (this.consumers.size === 1) this.write();
  }

  /**
   * Removes a consumer. Its in-flight messages wait for it if `leaving.awaited`, and are redelivered
   * otherwise. For a consumer that is already away, a final `leaving` ends the wait. Returns whether anything
   * changed. The wait lasts `windows` times `resumeWindow`.
   */
  detach(session: number, leaving: Leaving, wall: number, windows = 1): boolean {
    const { broke, awaited = broke, silent = false, mixed = false } = leaving;
    const ending = silent ? 'timeout' : 'left';
    const failure = broke ? ending : null;
    const consumer = this.consumers.get(session);
    if (consumer === undefined) return !awaited && this.mailbox.forsake(session, failure, wall);
    this.consumers.delete(session);
    consumer.hasMixedJobs = mixed;
    const until =
      awaited && this.#resumeWindow > 0
        ? performance.now() + windows * this.#resumeWindow + RESUME_MARGIN
        : 0;
    this.mailbox.detach(consumer, failure, wall, until);
    if (consumer.breaker.state !== 'closed') this.broken--;
    if (this.consumers.size === 0) {
      this.awaySince = wall;
      this.write();
    }
    return true;
  }

  /**
   * Removes a message of the mailbox in any state, without a dead letter. Its consumer is told to stop. Get the
   * entry from `Mailbox.find`, because a packed message needs its own object.
   */
  remove(entry: MailboxEntry): void {
    if (entry.state === EntryState.gone) return;
    if (entry.consumer?.left === false) this.onLost(entry);
    this.mailbox.withdraw(entry);
    if (!this.#mailboxes.tasks.died(this, entry, 'removed')) this.left(entry);
    // Its consumer has room again, and the next message of its key is ready.
    this.onDue();
  }

  /** Removes a finished message from the journal and from the copy. */
  left(entry: MailboxEntry): void {
    this.#progress = true;
    this.#journal.gone(this.number, entry);
    this.replica?.left(entry);
    this.payloads?.left(entry);
    this.#mailboxes.tasks.keptMemory.free(this, entry.offset);
  }

  onDead(entry: MailboxEntry, cause: Cause): void {
    // The stand-in of a damaged part gets the letter, when its consumer fails to read it.
    if (isPart(entry.bytes, entry.start, entry.end) && entry.from === BUS_NAME) {
      this.left(entry);
      return;
    }
    if (this.isLetterBox && cause === 'expired') {
      this.#letters.expired(entry);
      this.left(entry);
      return;
    }
    if (cause === 'expired') this.expired++;
    if (this.#mailboxes.tasks.died(this, entry, cause)) return;
    const { letterWriter, lateAcks } = this.#mailboxes;
    lateAcks.died(this.mailbox, entry, letterWriter.add(this, entry, cause));
  }

  /** Expires old messages, or all messages of a shut mailbox. Returns the strides taken, at most `most`. */
  expire(wall: number, most: number): number {
    if (this.#isPurged || (this.#mailboxes.letterWriter.isBehind && !this.isLetterBox)) return 0;
    if (!this.role.isClosed) return this.mailbox.expire(wall, most);
    this.mailbox.forsakeAll(wall);
    let strides = 0;
    // Only kept messages remain after the jobs. Dead messages and their parts must stay until their letters are safe.
    for (; strides < most && (this.mailbox.jobs > 0 || this.dying === 0); strides++) {
      const entry = this.mailbox.evict();
      if (entry === null) break;
      if (isKept(entry)) this.left(entry);
      else this.onDead(entry, 'expired');
    }
    return strides;
  }

  /** Deletes all messages and returns their number. The journal must have a `closed` record for the mailbox. */
  *purge(): Strides<number> {
    this.#isPurged = true;
    this.payloads?.releaseAll();
    this.payloads = null;
    const { jobs } = this.mailbox;
    for (const entry of this.dormant?.drop() ?? []) {
      this.#journal.released(entry);
      yield;
    }
    this.mailbox.forsakeAll(Date.now());
    for (let entry = this.mailbox.evict(); entry !== null; entry = this.mailbox.evict()) {
      // A `closed` record covers all messages, so they need no `gone` records.
      this.#journal.released(entry);
      this.mailbox.reuse(entry);
      yield;
    }
    return jobs;
  }

  onCount(entry: MailboxEntry, change: 1 | -1): void {
    this.storedLimit?.count(this, entry, change);
    if (this.isLetterBox && change < 0) this.#letters.left(this, entry);
  }

  onlyWaits(entry: MailboxEntry): boolean {
    return this.#mailboxes.tasks.onlyWaits(this, entry);
  }

  hostOf(entry: MailboxEntry): string | undefined {
    return this.#mailboxes.tasks.hostOf(this, entry);
  }

  defersWake(entry: MailboxEntry): boolean {
    const fetched = this.pager.fetch([entry]);
    void fetched?.then(() => this.mailbox.resume(entry, this.#mailboxes.wall.now()));
    return fetched !== null;
  }

  onDoneLate(entry: MailboxEntry): void {
    this.#mailboxes.onDoneLate();
    this.left(entry);
  }

  onLost(entry: MailboxEntry): void {
    this.#mailboxes.onLost(entry);
  }

  onFailed(entry: MailboxEntry): void {
    this.#journal.failed(this.number, entry);
    this.#mailboxes.tasks.returned(this, entry, 'failed');
  }

  /** Like `returned`, with one record for each range of offsets. */
  onReturned(entries: readonly MailboxEntry[]): void {
    const waiting = entries.filter(isWaiting);
    for (const entry of waiting) this.#mailboxes.tasks.returned(this, entry, 'lost');
    // The offsets descend, so each range ends with its lowest offset.
    for (let i = 0, first = 0; i < waiting.length; i++) {
      const { offset } = waiting[i];
      if (waiting[i + 1]?.offset === offset - 1) continue;
      this.#journal.taken(this.number, offset, i + 1 - first, NOBODY);
      first = i + 1;
    }
  }

  /** Journals that a message was given back, so that it does not wait for that consumer after a restart. */
  returned(entry: MailboxEntry): void {
    if (!isWaiting(entry)) return;
    this.#journal.taken(this.number, entry.offset, 1, NOBODY);
    this.#mailboxes.tasks.returned(this, entry, 'released');
  }

  onDue(): void {
    this.#mailboxes.touch(this);
  }

  startChore(name: string, strides: Strides): void {
    this.#mailboxes.chores.start(name, strides);
  }
}

/** Whether the message belongs to a task's record or to a large payload, and must never be delivered. */
export function isKept({ from, bytes, start, end }: MailboxEntry): boolean {
  return from === BUS_NAME && (isOfTask(bytes, start, end) || isPart(bytes, start, end));
}

function isWaiting({ state }: MailboxEntry): boolean {
  return state !== EntryState.leased && state !== EntryState.gone;
}
