/**
 * Writes incoming messages to the mailboxes of this slot, and answers their publishers.
 * 1. `store` adds a message to the journal's open block and to the mailbox, unless it is a duplicate.
 * 2. At the end of the cycle the journal is flushed, and `flushed` gets the result.
 * 3. If the write failed, the messages are withdrawn and their publishers get JOURNAL_FULL.
 * 4. Otherwise the answer waits for the disk with `fsync: always`, and for the copy with `replicas: 2`.
 *
 * So a publisher never has an ack for a message that is only in memory.
 */

import type { ErrorCode } from '../../../lib/errors.js';
import { decodeTopic } from '../../../lib/topics/topic.js';
import { checksumHolds, Seeds } from '../../../lib/wire/checksum.js';
import { DELIVERY_MARGIN, delayOfFrame, keyOfFrame } from '../../../lib/wire/delivery.js';
import { readTimeToLive } from '../../../lib/wire/extensions.js';
import {
  Flag,
  HEADER_SIZE,
  OFFSET_FLAGS,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  readU32,
} from '../../../lib/wire/frame.js';
import { standInOf } from '../../../lib/wire/stand-in.js';
import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { CrashCount } from '../../base/links/links.js';
import type { MessageId } from '../../base/queues/recent-ids.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { type DiskState, hungAfter } from '../../live/control/disk-state.js';
import type { PackedLetter } from '../../live/control/queries/letters.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { MemoryLevel } from '../../live/routing/memory-pressure.js';
import type { Route } from '../../live/routing/route.js';
import type { Run } from '../../live/routing/run.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { entryOfLetter } from '../dead-letters/dead-letter.js';
import type { Journal } from '../journal/journal.js';
import type { StoredMessage } from '../journal/records.js';
import { blankEntry, EntryState, type MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { readMark } from '../marks/mark.js';
import type { Copy } from './copy.js';
import type { Dispatcher } from './dispatcher.js';
import { FanOut, workOf } from './fan-out.js';
import type { Home } from './home.js';
import type { Homes } from './homes.js';
import { AssuredReader, KNOWN } from './mailbox-records.js';
import { localGroupsOf } from './mailbox-ref.js';
import type { Mailboxes, MailboxHost } from './mailboxes.js';
import { messageIdOf } from './message-id.js';
import { inPartsOf, isPlain } from './part-frames.js';
import { NOBODY, PendingWrite } from './pending-write.js';
import type { ReplicationHooks } from './replication-hooks.js';
import { payerOf, storedSizeOf } from './stored-limit.js';

/** The most `PendingWrite` objects kept for reuse. */
const MAX_SPARE = 4096;
/** The cost of storing one small message, see `Cycle.work`. */
const STORE_WORK = 8;

/**
 * Events may exceed the journal's limit, because a full journal gets room only if its tasks can end. A `stream` stops at
 * this excess (bytes). See `#overdraft` for the others.
 */
const EVENT_OVERDRAFT = 8 * 1024 * 1024;

/** The messages of tasks, by the room that they need. A `result` is a part of one. See tasks/space/event-limits.ts. */
export type OwnKind = 'job' | 'note' | 'stream' | 'result' | 'step';

/** A dead letter, and the mailbox to replay it into. */
export interface LetterReplay {
  home: Home;
  letter: PackedLetter;
}

export class MailboxWriter {
  /** See `Health.canGiveUp`. */
  canGiveUp = false;
  readonly fanOut: FanOut;
  readonly #exchange: Exchange;
  readonly #host: MailboxHost;
  readonly #homes: Homes;
  readonly #relocation: ReplicationHooks;
  readonly #integrity: Integrity;
  readonly #dispatcher: Dispatcher;
  readonly #slot: number;
  /** The largest frame that fits into a deliver frame, in bytes. */
  readonly #largest: number;
  #journal: Journal | null = null;
  #pendingWrites: PendingWrite[] = [];
  /** Messages of tasks whose flush has failed. The journal's limit bounds them. */
  readonly #unflushed: PendingWrite[] = [];
  readonly #spare: PendingWrite[] = [];
  /** Copies that are packed once the messages of this cycle can no longer be withdrawn. */
  readonly #toPack = new Set<Copy>();
  /** Reused for every message passed to the journal. */
  readonly #message: StoredMessage;

  constructor(
    exchange: Exchange,
    host: MailboxHost,
    homes: Homes,
    relocation: ReplicationHooks,
    integrity: Integrity,
    dispatcher: Dispatcher,
  ) {
    this.#exchange = exchange;
    this.#host = host;
    this.#homes = homes;
    this.#relocation = relocation;
    this.#integrity = integrity;
    this.#dispatcher = dispatcher;
    this.#slot = exchange.settings.slot;
    this.#largest = exchange.settings.maxPayload - DELIVERY_MARGIN;
    this.fanOut = new FanOut(exchange, homes, this);
    this.#message = {
      mailbox: 0,
      offset: 0,
      lane: 0,
      from: '',
      topic: '',
      storedAt: 0,
      deadline: 0,
      bytes: new Uint8Array(0),
      start: 0,
      end: 0,
      idStart: 0,
      idEnd: 0,
    };
  }

  open(journal: Journal): void {
    this.#journal = journal;
  }

  close(): void {
    this.#journal = null;
  }

  get isOpen(): boolean {
    return this.#journal !== null;
  }

  /** Some writes wait for `flushed`. */
  get hasUnwritten(): boolean {
    return this.#pendingWrites.length > 0;
  }

  /** Begins the write of a message. Call `setMessage`, then `storeAndAnswer`, or `store` and `settle`. */
  beginWrite(slot: number, token: number, index = 0): PendingWrite {
    const write = this.#spare.pop() ?? new PendingWrite();
    write.begin(slot, token, index);
    return write;
  }

  /** Stores `src[start, end)`, message `index` of the reader's record, in all its mailboxes here. */
  take(
    reader: AssuredReader,
    slot: number,
    index: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): void {
    const write = this.beginWrite(slot, reader.token, index);
    write.setMessage(reader.from, reader.topic, reader.ttl, src, start, end);
    write.repeated = reader.repeated;
    write.age = reader.age;
    write.isMoved = reader.age > 0;
    write.offset = reader.offset;
    write.isForStandby = reader.isForStandby;
    this.storeAndAnswer(write, reader.mailboxes);
  }

  /** Stores an assured message in the mailboxes with these numbers, and answers it. */
  storeAndAnswer(write: PendingWrite, mailboxes: readonly number[]): void {
    const { from, lane, start, end, offset } = write;
    // A copy must store at once, because the next record of its home may remove this message.
    const isForCopy = offset !== 0;
    if (!isForCopy && this.fanOut.mustQueue(from, lane, end - start, mailboxes.length)) {
      this.fanOut.add(write, mailboxes);
      return;
    }
    for (let i = 0; i < mailboxes.length; i++) this.store(write, mailboxes[i]);
    this.settle(write);
  }

  /** Stores a message in the mailbox or copy `number`. The result is noted in `write`. */
  store(write: PendingWrite, number: number): void {
    this.#exchange.cycle.work += STORE_WORK * workOf(write.end - write.start);
    const home = this.#homes.find(number);
    const journal = this.#journal;
    if (home === undefined || journal === null || write.isForStandby) {
      const { copies, standbys } = this.#relocation;
      const copy = write.isForStandby ? standbys.findOpen(number) : copies.find(number);
      if (copy === undefined || journal === null || (copy.hasRefused && !write.isForStandby))
        write.code = 'MAILBOX_UNAVAILABLE';
      else {
        this.#copy(write, copy, journal);
        copy.hasRefused ||= write.code !== null;
      }
      return;
    }
    const { from, topic, bytes, start, end } = write;
    const { recent, replica } = home;
    const isAssured = write.slot !== NOBODY;
    // A message with an offset was meant for the copy that this home once was. Its sender must not count it as copied.
    if (isAssured && (!this.#relocation.takes(home) || (write.offset !== 0 && home.notice.placement))) {
      write.code = 'MAILBOX_UNAVAILABLE';
      return;
    }
    if (home.isOfBus && from !== BUS_NAME) {
      write.code = 'NO_MAILBOX';
      return;
    }
    const id = isAssured ? messageIdOf(write) : null;
    const known = id === null ? 'new' : recent.lookUp(id);
    if (known === 'same') {
      // A publisher that got no answer sends the message again. Do not report that as a duplicate.
      write.stored += (bytes[start + OFFSET_FLAGS] & Flag.repeated) === 0 ? 1 + KNOWN : 1;
      if (replica !== null) this.#relocation.replication!.repeated(replica, write);
      discardParts(home, write);
      return;
    }
    // An assured message from a connection of this shard was verified on arrival.
    write.isVerified ||= write.slot === this.#slot || this.#integrity.holds(from, topic, bytes, start, end);
    if (!write.isVerified) {
      write.code = 'CHECKSUM_MISMATCH';
      home.addDeadLetter(from, topic, bytes, start, end, 'checksum');
      return;
    }
    // Another home has confirmed a message that moves here, whatever its id stands for.
    const code = known === 'other' && !write.isMoved ? 'NAME_TAKEN' : this.#refusalOf(write, home, journal);
    if (code !== null) {
      // After a takeover, the publisher repeats only the stand-in.
      if (code !== 'JOURNAL_FULL' || !this.expectsTakeover) discardParts(home, write);
      write.code = code;
      this.#homes.wake(home);
      return;
    }
    home.writeRecordIfDue();
    const entry = this.#write(write, journal, number, home.mailbox.nextOffset, id);
    if (id !== null) recent.addAsked();
    this.#enter(write, home, entry, isAssured);
  }

  #refusalOf(write: PendingWrite, home: Home, journal: Journal): ErrorCode | null {
    const { bytes, start, end, isMoved } = write;
    if (!isMoved && home.storedLimit?.admits(home, write) === false) return 'LIMIT_REACHED';
    if (write.slot !== NOBODY && this.#exchange.memory.isShort) return 'MEMORY_FULL';
    return (
      (isPlain(bytes, start, end) ? null : this.#refusalOfSpecial(home, write)) ??
      lackOfRoom(home, journal, end - start) ??
      (!isMoved && home.isFullOfLetters(end - start) ? noRoomFor(home, end - start) : null)
    );
  }

  /** Why the mailbox cannot take a stand-in, a part or a message of a task, or null. */
  #refusalOfSpecial(home: Home, write: PendingWrite): ErrorCode | null {
    const { bytes, start, end, isMoved } = write;
    const standIn = standInOf(bytes, start, end);
    // The parts of a message from another home move by themselves, and may come later.
    if (standIn === null || isMoved || isOfTask(bytes, start, end)) return null;
    return standIn.address === undefined || home.payloads?.has(standIn) ? null : 'MAILBOX_UNAVAILABLE';
  }

  /** Why `storeOwn` cannot store a message now, or null. A job or a note must also fit into the mailbox. */
  refusalOfOwn(home: Home, size: number, kind: OwnKind): ErrorCode | null {
    const journal = this.#journal;
    if (journal === null || !this.#relocation.takes(home)) return 'MAILBOX_UNAVAILABLE';
    if (kind === 'job')
      return this.#exchange.memory.isShort ? 'MEMORY_FULL' : lackOfRoom(home, journal, size);
    if (kind === 'note') {
      if (!home.mailbox.hasBytes(size)) return 'MAILBOX_FULL';
      return journal.hasRoom(size) ? null : 'JOURNAL_FULL';
    }
    if (kind === 'stream' && journal.room + EVENT_OVERDRAFT < size) return 'JOURNAL_FULL';
    if (kind === 'result' && journal.room + this.#overdraft < size) return 'JOURNAL_FULL';
    return journal.hasRoomForEvent(size, this.#overdraft) ? null : 'JOURNAL_FULL';
  }

  /** Null without a journal. */
  get diskState(): DiskState | null {
    const journal = this.#journal;
    if (journal === null) return null;
    const fault = journal.fault(hungAfter(this.#exchange.settings.failoverAfter));
    return { fault, bytes: journal.liveBytes, room: journal.disk.room };
  }

  /** The disk has a fault, and other nodes will take over. So a refused call needs only a repeat, and nothing is dropped to make room. */
  get expectsTakeover(): boolean {
    return this.canGiveUp && Boolean(this.diskState?.fault);
  }

  /** The mailboxes have used half of the space that they could have on the disk. */
  get isDiskShort(): boolean {
    return this.#journal?.disk.canSpare(0) === false;
  }

  /** The journal has reached `journalSize`, or is about to. */
  get isJournalFull(): boolean {
    return this.#journal?.isNearlyFull ?? false;
  }

  /** The disk takes no new work. */
  get isDiskFull(): boolean {
    return this.#journal !== null && this.#journal.disk.room < 0;
  }

  /** The space for events runs out. Old text and finished tasks must be dropped, or running tasks would wait for ever. */
  get isCramped(): boolean {
    const journal = this.#journal;
    if (journal === null) return false;
    return (journal.disk.isCramped && !this.expectsTakeover) || journal.room < -EVENT_OVERDRAFT / 2;
  }

  /**
   * Large results stop at this excess (bytes). Each shard keeps its newest result, and one more must fit. For other
   * events the excess may grow by as much between two checks.
   */
  get #overdraft(): number {
    return EVENT_OVERDRAFT + (this.#exchange.settings.shards + 1) * this.#host.payloads.maxMessage;
  }

  /**
   * Stores a part, a sheet or a message of a task at the mailbox's next offset. `onStored` gets null once it is as safe
   * as an acked one. It counts as stored `age` ms ago.
   */
  storeOwn(
    home: Home,
    from: string,
    frame: Uint8Array,
    ttl: number,
    onStored: (code: ErrorCode | null) => void,
    age = 0,
  ): void {
    this.#exchange.cycle.work += STORE_WORK * workOf(frame.length);
    const write = this.beginWrite(NOBODY, 0);
    write.setMessage(from, '', ttl, frame, 0, frame.length);
    write.onStored = onStored;
    write.outwaitsFlush = true;
    write.age = age;
    home.writeRecordIfDue();
    this.#enter(
      write,
      home,
      this.#write(write, this.#journal!, home.number, home.mailbox.nextOffset, null),
      true,
    );
    this.settle(write);
  }

  /**
   * Puts a message from the open block into its mailbox. `waits`: delivery and ack wait for the copy, if any.
   */
  #enter(write: PendingWrite, home: Home, entry: MailboxEntry, waits: boolean): void {
    const { mailbox, replica } = home;
    write.took(home, entry);
    // Pass the time of the write, so that a clock tick does not look like a delay.
    if (replica === null) home.put(entry, entry.storedAt + write.age);
    else {
      mailbox.nextOffset++;
      // The wait for a copy may outlast parts that nobody claims.
      home.claimParts(entry);
      // The mailbox counts the message only once the copy has it.
      if (waits && home.storedLimit !== null) {
        write.releases ??= [];
        write.releases.push(home.storedLimit.reserve(payerOf(entry), storedSizeOf(entry)));
      }
      this.#relocation.replication!.take(replica, entry, waits ? write : null);
    }
    this.#dispatcher.stored(home, entry);
  }

  /**
   * Puts a dead letter back into its mailbox as a new message. Resolves with null once it is as safe as an
   * acked message. Otherwise resolves with CHECKSUM_MISMATCH, PAYLOAD_TOO_LARGE, PAYLOAD_GONE, MAILBOX_FULL,
   * JOURNAL_FULL or MAILBOX_UNAVAILABLE.
   */
  async replay({ home, letter }: LetterReplay): Promise<ErrorCode | null> {
    const { frame } = letter;
    const { length } = frame;
    if (!this.#integrity.holds(letter.from, letter.topic, frame, 0, length)) return 'CHECKSUM_MISMATCH';
    if (length > this.#largest) return 'PAYLOAD_TOO_LARGE';
    if (!this.#relocation.takes(home)) return 'MAILBOX_UNAVAILABLE';
    const standIn = standInOf(frame, 0, length);
    if (standIn?.address !== undefined && !home.payloads?.has(standIn)) return 'PAYLOAD_GONE';
    // Letters may fill the journal, and each replay frees one. So a replay may exceed the limit, as a task's result does.
    const code = home.mailbox.fitsPolicy(length) ? this.refusalOfOwn(home, length, 'result') : 'MAILBOX_FULL';
    if (code !== null) return code;
    const entry = entryOfLetter(letter, frame, home.mailbox.nextOffset, this.#exchange.wall.now());
    entry.clockShift = home.clockShift;
    home.rewrite(entry);
    const write = this.beginWrite(NOBODY, 0);
    write.age = entry.readyAt - entry.storedAt;
    this.#enter(write, home, entry, true);
    return new Promise((resolve) => {
      write.onStored = resolve;
      this.settle(write);
    });
  }

  /** Stores a message that a home on another node sends to its copy or standby here. */
  #copy(write: PendingWrite, copy: Copy, journal: Journal): void {
    const { from, topic, bytes, start, end, offset } = write;
    const { recent, byOffset } = copy;
    if (byOffset.has(offset)) {
      write.stored++;
      return;
    }
    if (!this.#integrity.holds(from, topic, bytes, start, end)) {
      write.code = 'CHECKSUM_MISMATCH';
      return;
    }
    const plain = isPlain(bytes, start, end);
    // A refusal makes the home look for another node, so copies are refused last. Events of tasks must go on.
    if (plain && this.#exchange.memory.level === MemoryLevel.holding) {
      write.code = 'MEMORY_FULL';
      return;
    }
    // A mailbox that waits for a vote cannot drain before its new copy is filled. So that may take twice the limit.
    const overdraft = (copy.awaitsVote ? journal.size : 0) + (plain ? 0 : this.#overdraft);
    const fits =
      (from !== BUS_NAME && journal.hasRoom(end - start, overdraft)) ||
      (isOfBegunWork(write, copy) && journal.hasRoomForEvent(end - start, overdraft));
    if (!fits) {
      write.code = 'JOURNAL_FULL';
      return;
    }
    const id = write.isForStandby ? null : messageIdOf(write);
    copy.usedAt = this.#exchange.clock;
    if (from !== BUS_NAME && (bytes[start + OFFSET_FLAGS] & Flag.assured) === 0) copy.liveAt = copy.usedAt;
    copy.writeClockChange();
    const entry = this.#write(write, journal, copy.number, offset, id);
    if (id !== null) recent.add(id);
    copy.add(entry);
    if (byOffset.isPackable) this.#toPack.add(copy);
    write.took(copy, entry);
  }

  /** Adds a message to the journal's open block. */
  #write(
    write: PendingWrite,
    journal: Journal,
    number: number,
    offset: number,
    id: MessageId | null,
  ): MailboxEntry {
    const { from, topic, ttl, bytes, start, end } = write;
    const wall = this.#exchange.wall.now();
    const storedAt = wall - write.age;
    const message = this.#message;
    message.mailbox = number;
    message.offset = offset;
    message.lane = write.lane;
    message.from = from;
    message.topic = topic;
    message.storedAt = storedAt;
    message.deadline = ttl === 0 ? Number.POSITIVE_INFINITY : wall + ttl;
    message.bytes = bytes;
    message.start = start;
    message.end = end;
    message.idStart = id?.start ?? 0;
    message.idEnd = id?.end ?? 0;
    const location = journal.message(message);
    // Do not read the offset from `message`. It shares its V8 layout with the records of dead letters, whose
    // numbers are boxed. One boxed offset would make V8 convert every mailbox, and compile their code again.
    const entry = blankEntry().fill(
      offset,
      message.lane,
      from,
      topic,
      keyOfFrame(bytes, start, end),
      location.bytes,
      location.start,
      location.start + end - start,
      storedAt,
      message.deadline,
      journal.segment,
      delayOfFrame(bytes, start, end),
    );
    entry.stored = location.stored;
    entry.clockShift = this.#exchange.wall.shift;
    entry.repeated = write.repeated;
    journal.holds(entry);
    return entry;
  }

  /**
   * Makes a dead letter of a message that crashed this shard twice, see `takeAlone`. Its id counts as stored once
   * the letter is safe.
   */
  poisoned(reader: AssuredReader, src: Uint8Array, start: number, end: number): void {
    const { from, topic } = reader;
    const found = messageIdOf({
      from,
      bytes: Buffer.from(src.subarray(start, end)),
      start: 0,
      end: end - start,
    });
    const id = found && { ...found };
    for (const number of reader.mailboxes) {
      const home = this.#homes.find(number);
      // The message may have reached the journal before the crash.
      if (home === undefined || (id !== null && home.recent.lookUp(id) !== 'new')) continue;
      home.addDeadLetter(from, topic, src, start, end, 'crash', () => id && home.recent.add(id));
    }
  }

  /** Queues a write for its answer at the end of the cycle. */
  settle(write: PendingWrite): void {
    write.releaseFrame();
    this.#pendingWrites.push(write);
    this.#exchange.cycle.unsettle();
  }

  /**
   * Stores live messages in the groups of `route` that live here. They get no ack, so refusals count as
   * drops.
   */
  storeLive(route: Route, { from, bytes, start, end, lane, frames }: Run): void {
    const groups = localGroupsOf(route);
    if (groups.length === 0) return;
    if (this.fanOut.mustQueue(from.text, lane, (end - start) / frames, groups.length)) {
      for (let at = start; at < end; at += readU32(bytes, at + OFFSET_TOTAL))
        this.fanOut.add(this.#beginLive(from.text, bytes, at), groups);
      return;
    }
    for (const number of groups) {
      for (let at = start; at < end; at += readU32(bytes, at + OFFSET_TOTAL)) {
        const write = this.#beginLive(from.text, bytes, at);
        this.storeOrDrop(write, number);
        if (write.taken > 0) this.settle(write);
      }
    }
  }

  #beginLive(from: string, src: Uint8Array, at: number): PendingWrite {
    const spelled = src[at + OFFSET_TOPIC_LENGTH] !== 0;
    const topic = spelled ? '' : (this.#exchange.topicIds.textAt(src, at) ?? '');
    const ttl = (src[at + OFFSET_FLAGS] & Flag.expires) === 0 ? 0 : readTimeToLive(src, at);
    const write = this.beginWrite(NOBODY, 0);
    write.setMessage(from, topic, ttl, src, at, at + readU32(src, at + OFFSET_TOTAL));
    return write;
  }

  /** Like `store`, for a live message. It counts a refusal as a drop, and leaves no code in `write`. */
  storeOrDrop(write: PendingWrite, number: number): void {
    const home = this.#homes.find(number);
    if (home === undefined) write.code = 'MAILBOX_UNAVAILABLE';
    else if (write.end - write.start > this.#largest) write.code = 'PAYLOAD_TOO_LARGE';
    else if (home.takesLive) this.store(write, number);
    else {
      write.code = 'MAILBOX_FULL';
      this.#homes.wake(home);
    }
    if (write.code !== null)
      this.#exchange.traffic.dropped(write.bytes, write.start, reasonOf(write.code), 1);
    write.code = null;
  }

  /** Handles the result of the cycle's journal write. If it failed, all messages of the cycle are withdrawn. */
  flushed(journal: Journal, written: boolean): void {
    if (this.#unflushed.length > 0) {
      const again = this.#unflushed.splice(0);
      journal.settled((safe) => this.#finish(again, safe));
    }
    const writes = this.#pendingWrites;
    if (writes.length === 0) return;
    this.#pendingWrites = [];
    for (const write of writes) {
      if (written) write.stored += write.taken;
      else this.#withdraw(journal, write);
    }
    if (this.#toPack.size > 0) this.#packCopy();
    if (written) journal.settled((safe) => this.#finish(writes, safe));
    else this.#finish(writes, true);
  }

  /** Packs one copy per cycle. A message to a thousand groups can fill a block in each of their copies. */
  #packCopy(): void {
    const [copy] = this.#toPack;
    this.#toPack.delete(copy);
    copy.byOffset.pack();
  }

  #withdraw(journal: Journal, write: PendingWrite): void {
    write.forEach((destination, entry) => {
      // A message that has left already must not be released twice.
      if (entry.state !== EntryState.gone) journal.released(entry);
      destination.withdraw(entry);
      if (write.slot === NOBODY && write.onStored === null)
        this.#exchange.traffic.dropped(entry.bytes, entry.start, Reason.shed, 1);
      const id = write.slot === NOBODY ? null : messageIdOf(entry);
      if (id !== null) destination.recent.delete(id);
    });
    write.code = 'JOURNAL_FULL';
  }

  /** `safe` is false if the flush failed. The messages then stay, but their publishers get an error. */
  #finish(writes: readonly PendingWrite[], safe: boolean): void {
    for (const write of writes) {
      if (!safe && write.outwaitsFlush) {
        this.#unflushed.push(write);
        continue;
      }
      if (write.code === null) this.#exchange.counters[C.mailboxStored] += write.taken;
      write.isWritten = true;
      write.isSafe = safe;
      if (write.awaits === 0) this.#answer(write);
    }
  }

  /** `count` copies or mailboxes that `write` waits for have stored the message, or have failed with `code`. */
  release(write: PendingWrite, code: ErrorCode | null, count = 1): void {
    write.code ??= code;
    write.awaits -= count;
    if (write.awaits === 0 && write.isWritten) this.#answer(write);
  }

  #answer(write: PendingWrite): void {
    const { slot, token, index, stored, isSafe, onStored } = write;
    const code = isSafe ? write.code : 'MAILBOX_UNAVAILABLE';
    if (write.releases !== null) for (const release of write.releases) release();
    if (onStored !== null) onStored(code);
    else if (slot !== NOBODY) {
      // A message with an offset comes from a home, which then takes its copy elsewhere.
      const isRepeated = code === 'JOURNAL_FULL' && write.offset === 0 && this.expectsTakeover;
      this.#host.stored(slot, token, index, stored, isRepeated ? 'MAILBOX_UNAVAILABLE' : code);
    }
    if (this.#spare.length >= MAX_SPARE) return;
    // Clear its references, so that a spare object keeps no message alive.
    write.begin(NOBODY, 0, 0);
    this.#spare.push(write);
  }
}

function lackOfRoom(home: Home, journal: Journal, size: number): ErrorCode | null {
  if (!journal.hasRoom(size)) return 'JOURNAL_FULL';
  return home.mailbox.hasRoom(size) ? null : noRoomFor(home, size);
}

function noRoomFor(home: Home, size: number): ErrorCode {
  // One huge message does not make a mailbox full.
  if (size <= home.mailbox.policy.maxBytes / 2) home.refusedSize = size;
  return 'MAILBOX_FULL';
}

/**
 * Begun tasks may exceed the limits of their home, so a copy must take their events and subtasks. A copy that awaits its
 * vote must also take the jobs of root tasks.
 */
function isOfBegunWork(write: PendingWrite, copy: Copy): boolean {
  if (write.from === BUS_NAME) return true;
  const task = readMark(write)?.task;
  return task !== undefined && (task.parent !== null || copy.awaitsVote);
}

/** The mailbox will not store this message, so it needs no parts for it. */
function discardParts({ payloads }: Home, write: PendingWrite): void {
  const standIn = payloads && inPartsOf(write);
  if (standIn !== null) payloads!.discard(standIn);
}

/** The drop reason for a live message that a mailbox refused. */
function reasonOf(code: ErrorCode): Reason {
  switch (code) {
    case 'PAYLOAD_TOO_LARGE':
      return Reason.tooLarge;
    case 'CHECKSUM_MISMATCH':
      return Reason.invalid;
    default:
      return Reason.shed;
  }
}

/** Verifies the publisher's checksum before a message is journaled, after a restore, and before a replay. */
export class Integrity {
  readonly #seeds = new Seeds();

  /** Whether the checksum of a publish frame is right. `topic` is empty if the frame contains it. */
  holds(from: string, topic: string, src: Uint8Array, start: number, end: number): boolean {
    const at = start + HEADER_SIZE;
    const text = topic === '' ? decodeTopic(src, at, at + src[start + OFFSET_TOPIC_LENGTH]) : topic;
    return text !== null && checksumHolds(src, start, end - start, this.#seeds.of(from, text));
  }
}

/**
 * Retries an `assured` record from engine `slot` that crashed the previous process of this shard.
 *
 * The record may hold many messages, so each is stored and flushed alone. If one crashes the shard again, the
 * next process makes it a dead letter. The publishers got an error, and their retries count as duplicates.
 */
export function takeAlone(
  mailboxes: Mailboxes,
  slot: number,
  src: Uint8Array,
  start: number,
  end: number,
  crashCount: CrashCount,
): void {
  const { writer } = mailboxes;
  const reader = new AssuredReader();
  reader.read(src, start);
  for (let frame = reader.start, index = 0; frame < end; index++) {
    const next = frame + readU32(src, frame + OFFSET_TOTAL);
    // An odd step stores the message, and the next step makes it a dead letter. A step that crashed is never
    // repeated.
    const trial = 2 * index + 1;
    if (crashCount.step <= trial) {
      const isPoison = crashCount.step === trial;
      crashCount.step = isPoison ? trial + 1 : trial;
      if (isPoison) writer.poisoned(reader, src, frame, next);
      else writer.take(reader, slot, index, src, frame, next);
      writer.fanOut.finish();
      mailboxes.cycle();
    }
    frame = next;
  }
}
