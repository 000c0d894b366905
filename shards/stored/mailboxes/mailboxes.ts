/**
 * The mailboxes that live on this slot. Start here to follow an assured message:
 *
 *   assured.ts         sends a publish to every matching mailbox, and acks it when all have answered
 *   mailbox-writer.ts  writes it to the journal and puts it into the mailbox
 *   fan-out.ts         spreads that over several cycles, if the message goes to many mailboxes
 *   dispatcher.ts      leases it to a consumer
 *   delivery.ts        carries it to the consumer's session, and carries the ack or nack back
 *   home.ts            removes it after the ack, or has it retried or made a dead letter
 *   letter-writer.ts   stores that letter
 *   restorer.ts        restores it from the journal after a restart
 *
 * Why an acked message survives: each cycle of the event loop first writes the journal (`cycle`), then acks
 * publishers, then delivers (`dispatch`). No agent hears of a message that a killed process could lose.
 * The default `fsync: always` extends that to a power cut, and `replicas: 2` to the loss of a node (replication/).
 * test/chaos/assured.test.ts kills shards, brokers and agents to prove it.
 *
 * When a consumer dies, its unacked messages go to the next consumer, or become dead letters after too many
 * failures. home.ts lists the steps.
 */

import { dirname } from 'node:path';
import { pagingDiskOf } from '../../../lib/config/disk.js';
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import type { LaneWeights } from '../../../lib/mailbox.js';
import { showShortage } from '../../../lib/telemetry/waits.js';
import type { BreakerChange } from '../../../lib/wire/control.js';
import { type BreakerReason, MAX_PREFETCH } from '../../../lib/wire/control.js';
import type { Recall } from '../../../lib/wire/delivery.js';
import {
  ALL_OFFSETS,
  AT_WORK,
  DELIVERY_MARGIN,
  NO_OFFSET,
  NOT_BEGUN,
  ROLL_CALL,
} from '../../../lib/wire/delivery.js';
import {
  atOnce,
  type Chores,
  countVisits,
  inPieces,
  LONG_STRIDE,
  type Strides,
} from '../../base/queues/chores.js';
import { IdAllowance } from '../../base/queues/recent-ids.js';
import { TimingWheel } from '../../base/queues/timing-wheel.js';
import type { WallClock } from '../../base/runtime/wall-clock.js';
import { C } from '../../base/telemetry/counters.js';
import { type ConsumeSpec, nameOf, STANDBY } from '../../live/control/consume-spec.js';
import { ADRIFT, GOODBYE, type Leaving } from '../../live/control/leaving.js';
import { isCandidate, type MailboxNotice, numberOfHandle } from '../../live/control/mailbox-notice.js';
import type { PressureNotice } from '../../live/control/messages.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { DeadLetters } from '../dead-letters/dead-letters.js';
import { compact } from '../journal/compaction.js';
import type { DamageLog } from '../journal/damage-log.js';
import { diskOf } from '../journal/directory.js';
import { Journal, type JournalSettings } from '../journal/journal.js';
import { Pager } from '../journal/pager.js';
import type { Consumer } from '../mailbox-queue/consumer.js';
import { LARGEST_FRACTION, type MailboxPolicy } from '../mailbox-queue/mailbox.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Copy } from './copy.js';
import { Dispatcher, Expiry } from './dispatcher.js';
import { cannotStore, unavailable } from './errors.js';
import type { Home } from './home.js';
import { NO_SETTINGS, withDefaults } from './home-record.js';
import { gauge, Homes } from './homes.js';
import { LateAcks } from './late-acks.js';
import { LetterWriter } from './letter-writer.js';
import { type MailboxTable, TABLE_INCOMPLETE } from './mailbox-table.js';
import { Integrity, type LetterReplay, MailboxWriter } from './mailbox-writer.js';
import type { ReplicationHooks } from './replication-hooks.js';
import type { RestoreProgress } from './restorer.js';
import { pastLostOffsets, Restorer } from './restorer.js';
import { assertPossible, Role, type RoleChange } from './role.js';
import { isLostUnlessAdopted } from './roll-call.js';
import { ShardDamage } from './shard-damage.js';
import type { StoredLimit } from './stored-limit.js';
import type { TaskHooks } from './task-hooks.js';
import { Withholding } from './withholding.js';

/** Leases, delays and backoffs that end in one stride. */
const DUE_PER_STRIDE = 2;
/** Giving back more messages than this is a long stride. */
const FEW_IN_FLIGHT = 32;
/** The cost of one acked message, and of one that fails or is declined. See `Cycle.work`. */
const ACK_WORK = 4;
const NACK_WORK = 64;

/**
 * After a restart of their shard or their consumer's, messages wait this many resume windows. Agents reconnect
 * within 10 s, which is twice the default `resumeWindow`.
 */
const RESTART_WINDOWS = 2;
/**
 * After this time (ms) agents are assumed able to connect, even if a shard or another node is still missing.
 */
const LONGEST_START = 60_000;
/** A restore packs the backlog of a mailbox each time it has restored this many messages. */
const PACKED_AT_ONCE = 4096;

const BREAKER_COUNTERS = {
  closed: C.breakersClosed,
  open: C.breakersOpened,
  'half-open': C.breakersHalfOpened,
} as const;

/** How the mailboxes of a slot reach sessions and other engines. The shard implements it. */
export interface MailboxHost {
  readonly tasks: TaskHooks;
  readonly payloads: { readonly maxMessage: number };
  /**
   * Sends deliver frames of one mailbox and lane to a session on any engine. The frames fit into one buffer.
   * `round` is the consumer's delivery round. Returns false if the session or the link has no room.
   */
  deliver(session: number, lane: number, src: Uint8Array, start: number, end: number, round: number): boolean;
  /** Reports the result for message `index` of `token` to the engine that sent it. */
  stored(slot: number, token: number, index: number, stored: number, code: ErrorCode | null): void;
  /** Tells a session on any engine that its circuit breaker has changed. */
  onBreaker(session: number, agentId: string, change: BreakerChange): void;
  /** Asks a session on any engine to give messages back, or to stop working on one. */
  recall(session: number, recall: Recall): void;
  /** Tells all engines, including this one, about the pressure of a mailbox here. */
  onPressure(notice: PressureNotice): void;
  /** Tells the other engines about new and removed mailboxes. */
  announce(add: MailboxNotice[], remove: number[]): void;
}

/** Only the rooms above replication/ know more of `Replication` than its hooks. */
export class Mailboxes<Replication extends ReplicationHooks = ReplicationHooks> {
  onRoleChange: (change: RoleChange) => void = assertPossible;
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly host: MailboxHost;
  readonly #policy: MailboxPolicy;
  readonly letters: DeadLetters;
  readonly letterWriter: LetterWriter;
  readonly lateAcks: LateAcks;
  readonly #laneWeights: LaneWeights;
  #journal: Journal | null = null;
  /** The shard stops, and has closed its journal. */
  #isClosed = false;
  readonly #homes: Homes;
  readonly relocation: Replication;
  readonly writer: MailboxWriter;
  readonly withholding: Withholding;
  /** Null unless the rights file has a limit `stored`. */
  storedLimit: StoredLimit | null = null;
  /** Null without a journal. */
  damage: ShardDamage | null = null;
  readonly #dispatcher: Dispatcher;
  /** The leases, delays and backoffs of all mailboxes. */
  readonly #wheel: TimingWheel<MailboxEntry>;
  readonly #alarm: Alarm;
  /** The current time while the wheel fires. */
  #now: number;
  readonly #integrity = new Integrity();
  readonly pager = new Pager(({ from, topic, bytes, start, end }) =>
    this.#integrity.holds(from, topic, bytes, start, end),
  );
  #isPagingOut = false;
  /** The homes and copies that had an excess at their last check. */
  readonly #overgrown = new Set<Home | Copy>();
  readonly #ids: IdAllowance;
  readonly #expiry: Expiry;
  readonly #resumeWindow: number;
  #openedAt = 0;
  /** The wait for the consumers of the previous process has begun. */
  #isAwaitingConsumers = false;
  #isFiring = false;
  /** False after a compaction has failed, until the next check. */
  #mayCompact = true;
  /** How many times another engine was lost. */
  #losses = 0;
  readonly wall: WallClock;
  readonly chores: Chores;

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    host: MailboxHost,
    policy: MailboxPolicy,
    laneWeights: LaneWeights,
    letters: DeadLetters,
    resumeWindow: number,
    replicate: (
      homes: Homes,
      integrity: Integrity,
      ids: IdAllowance,
      mailboxes: Mailboxes<Replication>,
    ) => Replication,
  ) {
    this.#resumeWindow = resumeWindow;
    this.wall = exchange.wall;
    this.chores = exchange.chores;
    this.#exchange = exchange;
    this.#table = table;
    this.host = host;
    this.#policy = policy;
    this.#laneWeights = laneWeights;
    this.letters = letters;
    this.#ids = new IdAllowance(exchange.settings.knownIds);
    this.#homes = new Homes(exchange, table, host);
    this.letterWriter = new LetterWriter(exchange, this.#homes, this);
    this.lateAcks = new LateAcks(this.letterWriter);
    this.#dispatcher = new Dispatcher(exchange, host, this.#homes);
    this.withholding = new Withholding(this.#homes, this);
    this.#expiry = new Expiry(exchange, this.#dispatcher);
    this.relocation = replicate(this.#homes, this.#integrity, this.#ids, this);
    this.writer = new MailboxWriter(
      exchange,
      host,
      this.#homes,
      this.relocation,
      this.#integrity,
      this.#dispatcher,
    );
    this.#now = performance.now();
    this.#wheel = new TimingWheel(this.#now, (entry) =>
      entry.mailbox?.due(entry, this.#now, exchange.wall.now()),
    );
    this.#alarm = new Alarm(() => exchange.chores.start('leases and delays', this.#fireDue()));
  }

  get tasks(): TaskHooks {
    return this.host.tasks;
  }

  get isOpen(): boolean {
    return this.#journal !== null;
  }

  /** The bytes of this shard that count towards `journalSize`. */
  get liveBytes(): number {
    return this.#journal?.liveBytes ?? 0;
  }

  /** A description of the journal's problem, or null. */
  get journalTrouble(): string | null {
    return this.#journal?.trouble ?? null;
  }

  limitStored(limit: StoredLimit | null): void {
    this.storedLimit?.close();
    this.storedLimit = limit;
    if (limit === null) return;
    this.chores.start('counting stored bytes', limit.open(this.#homes.all()));
    this.chores.start('counting finished tasks', this.tasks.recountFinished());
  }

  /** Opens the journal of this slot and restores its mailboxes. Returns the number of messages. */
  open(given: JournalSettings, progress: RestoreProgress, damageLog: DamageLog): number {
    const damage = new ShardDamage(this.#exchange, dirname(given.dir), damageLog);
    this.damage = damage;
    const settings: JournalSettings = {
      ...given,
      ...(pagingDiskOf(given.dir) !== null && { pager: this.pager }),
      salvages: !this.relocation.takesPlacements,
      onDamage: (path, lost) => damage.found(path, lost),
    };
    const journal = new Journal(settings);
    const restorer = new Restorer(this.#ids);
    journal.open(restorer, (segment, read, total) => {
      restorer.begin(segment);
      progress.at(restorer.messages, read, total);
    });
    this.#journal = journal;
    this.#openedAt = performance.now();
    const { copies } = this.relocation;
    const disk = diskOf(dirname(settings.dir));
    this.relocation.placements.open(disk, damageLog.foundAt);
    copies.open(journal, disk);
    this.relocation.standbys.open(journal);
    this.writer.open(journal);
    this.#homes.open({
      disk,
      journal,
      letters: this.letters,
      wheel: this.#wheel,
      laneWeights: this.#laneWeights,
      policy: this.#policy,
      mailboxes: this,
      stallLimit: this.#exchange.settings.stallLimit,
      resumeWindow: this.#resumeWindow,
      largest: this.#exchange.settings.maxPayload - DELIVERY_MARGIN,
      ids: this.#ids,
    });
    const wall = this.#exchange.wall.now();
    this.#homes.taken(restorer.lastClosed);
    for (const restored of restorer.mailboxes()) {
      const { number, segment, entries, recent } = restored;
      const record = this.relocation.restored(restored.record);
      this.#homes.taken(number);
      if (record.copyOf === STANDBY) {
        // Its home sends the messages again, so none of them needs a check for damage.
        journal.closed(number);
        continue;
      }
      const hasChanged = record.placement !== restored.record.placement;
      if (record.copyOf !== undefined) {
        copies.takeBack({ ...restored, record }, this.#exchange.clock, this.pager.isIntact);
        if (hasChanged) copies.find(number)!.write();
        continue;
      }
      const nextOffset = pastLostOffsets(record.nextOffset);
      const home = this.#homes.addUnlisted(number, { ...record, nextOffset }, record.epoch, recent);
      if (isCandidate(home.notice))
        home.become(Role.restoring, 'its node has restarted before the vote', 'copy');
      else this.#table.add(home.notice, home);
      home.segment = segment;
      if (hasChanged) home.write();
      let count = 0;
      for (const entry of entries) {
        journal.holds(entry);
        home.takeBack(entry, wall, this.#integrity);
        if (++count % PACKED_AT_ONCE !== 0) continue;
        home.mailbox.pack();
        progress.at(restorer.messages, 1, 1);
      }
      if (home.role !== Role.restoring) atOnce(this.tasks.restore(home));
      this.relocation.replicate(home, true);
    }
    damage.restored([...this.#homes.all()].flatMap(({ notice }) => (notice.placement ? [] : notice.name)));
    this.letterWriter.addOlder(settings);
    journal.claim();
    this.pager.releaseAll();
    this.#alarm.set(this.#wheel.next);
    gauge(this.#homes, this.#exchange.counters);
    return this.#exchange.counters[C.mailboxMessages];
  }

  /** The mailboxes, copies and standbys of this shard. */
  *#all(): Generator<Home | Copy> {
    // Meanwhile a standby may become a copy, and a copy a mailbox.
    yield* this.relocation.standbys.all();
    yield* this.relocation.copies.all();
    yield* this.#homes.all();
  }

  /** Sends a new engine all mailboxes and copies here, and their pressure. */
  *sync(peer: Peer): Strides {
    const tell = (add: MailboxNotice[], { renew = false, last = false } = {}): void =>
      peer.tell(encodeControlMessage({ t: 'mailboxes', add, remove: [], renew, last }));
    const { copies, standbys } = this.relocation;
    tell([], { renew: true });
    yield* inPieces(standbys.all(), (some) => tell(some.map(({ notice }) => notice)));
    yield* inPieces(copies.all(), (some) => {
      if (!copies.isRetired || peer !== this.#exchange.gateway) tell(some.map(({ notice }) => notice));
    });
    yield* inPieces(this.#homes.all(), (some) => {
      const listed = some.filter(({ role }) => !role.isClosed && role !== Role.restoring);
      tell(listed.map(({ notice }) => notice));
      for (const { pressure } of listed)
        if (pressure.active) peer.tell(encodeControlMessage({ t: 'pressure', notice: pressure }));
    });
    tell([], { last: true });
  }

  /**
   * Makes `session` a consumer, creates the mailbox if needed, and returns its handle. `tag` is the consumer
   * tag, or 0 to use the handle. Throws NO_JOURNAL, LIMIT_REACHED, JOURNAL_FULL or MAILBOX_UNAVAILABLE.
   */
  consume(session: number, spec: ConsumeSpec, tag = 0): number {
    const journal = this.#opened();
    if (spec.of !== undefined) return this.relocation.copies.serve(spec.of, session) ?? 0;
    const name = nameOf(spec);
    // The record of a new mailbox is flushed alone.
    if (this.#table.named(name) === undefined) this.cycle();
    const ref = this.#table.named(name);
    let home = ref?.home ?? null;
    if (ref !== undefined && home === null)
      throw new FlowbusError('MAILBOX_UNAVAILABLE', `The mailbox ${name} lives on shard ${ref.slot}.`);
    if (home === null) {
      // The mailbox may already live on a shard that has not listed its mailboxes yet.
      if (!this.#table.isComplete) throw new FlowbusError('MAILBOX_UNAVAILABLE', TABLE_INCOMPLETE);
      const { kind, pattern } = spec;
      const record = {
        name,
        kind,
        pattern,
        wish: withDefaults(spec, NO_SETTINGS),
        nextOffset: this.#homes.firstOffset(),
      };
      home = this.#homes.add(this.relocation.allot(), record, 1);
      home.isUnserved = spec.consumer === BUS_NAME;
      home.write();
      if (!journal.flush()) {
        // The journal retries the refused record later. Replace it with `closed`, or the next start would
        // find it.
        this.#homes.remove(home);
        throw this.writer.expectsTakeover ? cannotStore(name) : new FlowbusError('JOURNAL_FULL');
      }
      this.relocation.replicate(home);
      this.host.announce([home.notice], []);
    } else home.applyOptions(spec);
    const isNew = !home.consumers.has(session);
    home.attach(session, spec, tag || home.notice.handle, this.#exchange.wall.now());
    const consumer = home.consumers.get(session)!;
    consumer.lossesBefore = this.#losses;
    // A consumer without a tag has reconnected, and names its jobs unasked.
    if (isNew && consumer.isBack && tag !== 0 && consumer.inFlight === 0)
      this.host.recall(session, { mailbox: tag, offset: ROLL_CALL, count: 0 });
    this.touch(home);
    return home.notice.handle;
  }

  /** Resolves when the mailbox can store messages, or when the wait for its copy has timed out. */
  async ready(handle: number): Promise<void> {
    const home = this.#table.find(handle)?.home;
    if (home != null) await this.relocation.replication?.ready(home);
    else await this.relocation.copies.find(numberOfHandle(handle))?.trimmed;
  }

  /**
   * Detaches the consumers of an outranked home, without counting a failure. Those with jobs stay to finish them,
   * unless the copy has taken these over.
   */
  vacate(home: Home): void {
    for (const consumer of [...home.consumers.values()]) {
      if (consumer.inFlight > 0 && !home.role.hasSuccessor) consumer.prefetch = 0;
      else this.leave(consumer.id, home.number, GOODBYE);
    }
    home.mailbox.forsakeAll(this.#exchange.wall.now());
    this.touch(home);
  }

  /** Gives the messages that a consumer holds to others, and tells it to stop. Returns their number. */
  takeAway(home: Home, consumer: Consumer): number {
    const count = home.mailbox.takeAway(consumer, performance.now(), this.#exchange.wall.now());
    this.touch(home);
    if (count > 0 && !consumer.left)
      this.host.recall(consumer.id, { mailbox: consumer.tag, offset: ALL_OFFSETS, count });
    return count;
  }

  /** Detaches a session from the mailbox `number`, as `Home.detach` does. A chore should yield the result. */
  leave(session: number, number: number, leaving: Leaving, windows = 1): typeof LONG_STRIDE | undefined {
    const home = this.#homes.find(number);
    if (home === undefined) return undefined;
    const { inFlight } = home.consumers.get(session) ?? home.mailbox;
    countVisits(home.consumers.size);
    if (home.detach(session, leaving, this.#exchange.wall.now(), windows)) this.touch(home);
    return inFlight > FEW_IN_FLIGHT ? LONG_STRIDE : undefined;
  }

  /** Detaches the sessions of a lost engine. That is not their failure, and their messages wait for them. */
  leaveAll(isGone: (session: number) => boolean): void {
    this.#exchange.chores.start('consumers of a lost shard', this.#leaveAll(isGone, ++this.#losses));
  }

  *#leaveAll(isGone: (session: number) => boolean, loss: number): Strides {
    for (const home of this.#homes.all()) {
      // Consumers of the next engine in that slot stay.
      for (const { id, lossesBefore } of home.consumers.values())
        yield lossesBefore < loss && isGone(id)
          ? this.leave(id, home.number, ADRIFT, RESTART_WINDOWS)
          : undefined;
      yield;
    }
  }

  /** Puts dead letters back into mailboxes here, see `MailboxWriter.replay`. Rejects with NO_JOURNAL. */
  async replay(dead: readonly LetterReplay[]): Promise<(ErrorCode | null)[]> {
    this.#opened();
    return Promise.all(dead.map((letter) => this.writer.replay(letter)));
  }

  /**
   * Acks `count` messages from `offset` on, and ignores any that the session does not hold. `count` may also
   * be `NOT_BEGUN`, which gives a message back, or `AT_WORK`, which renews its lease.
   */
  ack(session: number, number: number, offset: number, count: number): void {
    const home = this.#homes.find(number);
    if (home === undefined) {
      this.relocation.copies.of(session, number)?.goneFrom(offset, count);
      this.#exchange.cycle.unsettle();
      return;
    }
    const consumer = home.consumers.get(session);
    if (home.role === Role.restoring) this.relocation.succession.finished(home, session, offset, count);
    if (consumer === undefined) return;
    const now = performance.now();
    if (count === AT_WORK) {
      if (offset === NO_OFFSET) consumer.hasBegunAlone = true;
      else if (offset === ALL_OFFSETS) home.mailbox.renewAll(consumer, now);
      else if (
        home.mailbox.renew(consumer, offset, now) === null &&
        isLostUnlessAdopted(home, consumer, offset, now)
      )
        this.host.recall(session, { mailbox: consumer.tag, offset, count: 1 });
      return;
    }
    if (count === NOT_BEGUN && offset === NO_OFFSET) {
      consumer.surplus.answered();
      home.isShared = true;
    } else if (count === NOT_BEGUN) {
      this.#exchange.cycle.work += NACK_WORK;
      const entry = home.mailbox.decline(consumer, offset, now);
      if (entry !== null) home.returned(entry);
    }
    consumer.ban?.settled(offset, count === NOT_BEGUN ? 1 : count);
    // The limit is not the consumer's prefetch, which may have been larger at delivery.
    const most = Math.min(count, MAX_PREFETCH);
    this.#exchange.cycle.work += ACK_WORK * most;
    this.#exchange.counters[C.mailboxAcks] += this.lateAcks.acked(consumer, offset, most);
    const hasTasks = this.tasks.has(home);
    for (let i = 0; i < most && (consumer.inFlight > 0 || home.mailbox.overdue > 0); i++) {
      if (hasTasks && this.tasks.takesAck(home, consumer, offset + i)) continue;
      const entry = home.mailbox.ack(consumer, offset + i, now);
      if (entry === null) continue;
      this.#exchange.counters[C.mailboxAcks]++;
      home.left(entry);
      home.mailbox.reuse(entry);
    }
    this.touch(home);
  }

  /** Takes back a message that did not reach its consumer. `repeated` and `round` come from the delivery. */
  giveBack(session: number, number: number, offset: number, repeated: boolean, round: number): void {
    const home = this.#homes.find(number);
    const consumer = home?.consumers.get(session);
    if (home === undefined || consumer === undefined) return;
    // The consumer's shard returns the rest of this round. A new round lets it accept deliveries again.
    if (round === consumer.round) consumer.round++;
    const entry = home.mailbox.giveBack(consumer, offset, repeated);
    if (entry === null) return;
    home.returned(entry);
    this.#exchange.counters[C.mailboxReturned]++;
    this.touch(home);
  }

  /** Fails an attempt. `retry` is the field of the nack frame. */
  nack(session: number, number: number, offset: number, reason: string, retry: number): void {
    const home = this.#homes.find(number);
    if (home === undefined) {
      this.relocation.copies.of(session, number)?.refuse(offset);
      this.#exchange.cycle.unsettle();
      return;
    }
    const consumer = home.consumers.get(session);
    if (consumer === undefined) return;
    this.#exchange.cycle.work += NACK_WORK;
    consumer.ban?.settled(offset, 1);
    const wall = this.#exchange.wall.now();
    if (home.mailbox.nack(consumer, offset, reason, performance.now(), wall, retry) !== null)
      this.touch(home);
  }

  /** Calls `cycle` and `dispatch`, so that a task and its `begin` share a flush. */
  endCycle(sendAcks: () => void): void {
    const gate = this.#journal?.flushGate;
    gate?.hold();
    this.cycle();
    // Acks go first: a publisher may be waiting for one, while consumers usually have work left.
    sendAcks();
    this.dispatch();
    gate?.release();
  }

  /** Ends a cycle: writes the journal and answers the waiting publishers. Call `dispatch` afterwards. */
  cycle(): void {
    const journal = this.#journal;
    if (journal === null) return;
    this.tasks.settle(journal);
    const written = this.#flush();
    this.storedLimit?.settle();
    if (written && this.#mayCompact && journal.segmentToCompact !== null)
      this.#exchange.chores.background('compaction of the journal', this.#compact(journal));
    journal.roll();
    if (!this.#isPagingOut && journal.segmentToPageOut !== undefined)
      this.chores.paced('paging out', this.#pageOut(journal));
  }

  /** Writes the journal now. Calls back with whether its records are as safe as an acked message. */
  secure(done: (isSafe: boolean) => void): void {
    if (this.#flush()) this.#journal!.settled(done);
    else done(false);
  }

  /** Resolves with whether all records of earlier cycles are as safe as an acked message. */
  flushed(): Promise<boolean> {
    return new Promise((resolve) =>
      this.#journal === null ? resolve(false) : this.#journal.settled(resolve),
    );
  }

  /** A full disk is no error, because a removal must make room. The journal then records it as soon as it can. */
  async flushRemovals(): Promise<void> {
    this.#flush();
    if (!(await this.flushed()))
      throw unavailable(
        "The disk cannot flush the removal, so a power cut would undo it. See the node's log.",
      );
  }

  /** Returns false if the disk is full or the journal is closed. */
  #flush(): boolean {
    const journal = this.#journal;
    if (journal === null) return false;
    this.letterWriter.flush();
    const written = journal.flush();
    this.writer.flushed(journal, written);
    this.relocation.replication?.flush();
    return written;
  }

  *#compact(journal: Journal): Strides {
    this.#mayCompact = false;
    this.#mayCompact = yield* compact(
      journal,
      () => this.#all(),
      () => this.#flush(),
    );
  }

  *#pageOut(journal: Journal): Strides {
    const { copies, standbys } = this.relocation;
    this.#isPagingOut = true;
    while (journal.segmentToPageOut !== undefined)
      yield* this.pager.pageOut(
        journal.segmentToPageOut,
        (number) => this.#homes.find(number) ?? copies.find(number) ?? standbys.find(number),
      );
    this.#isPagingOut = false;
  }

  /** Delivers journaled messages to consumers. */
  dispatch(): void {
    if (this.#journal === null) return;
    this.#dispatcher.dispatch();
    if (this.writer.hasUnwritten) this.#flush();
    this.#alarm.set(this.#wheel.next);
  }

  /** Called periodically. */
  check(): void {
    if (this.#journal === null) return;
    this.#journal.excess = this.#sumExcess();
    this.#journal.check();
    this.pager.check(this.writer.isDiskShort);
    const { counters, chores } = this.#exchange;
    this.#mayCompact = true;
    this.damage!.check();
    this.relocation.check();
    this.tasks.check();
    chores.background('the check of mailboxes', this.#checkHomes());
    if (this.storedLimit !== null) chores.background('the check of stored bytes', this.storedLimit.check());
    this.letterWriter.check();
    this.letters.gauge();
    counters[C.journalBytes] = this.#journal.fileBytes;
    this.#exchange.cycle.unsettle();
  }

  /** The most bytes that new work can give one mailbox. */
  get #largestMailbox(): number {
    return Math.min(this.#policy.maxBytes, LARGEST_FRACTION * this.#journal!.size);
  }

  #sumExcess(): number {
    let sum = 0;
    for (const kept of this.#overgrown) {
      const excess = kept.excessOver(this.#largestMailbox);
      if (excess === 0) this.#overgrown.delete(kept);
      sum += excess;
    }
    return Math.floor(sum);
  }

  /** The node drains, so consumers can neither ack nor come back. Their jobs must wait for them until the next start. */
  stopTimers(): void {
    this.#alarm.stop();
  }

  close(): void {
    this.writer.fanOut.finish();
    for (const { mailbox } of this.#homes.all()) mailbox.finishRequeues();
    this.cycle();
    // Chores would write to closed journals.
    this.#exchange.chores.stop();
    this.stopTimers();
    this.writer.close();
    this.#isClosed ||= this.isOpen;
    this.#journal?.close();
    this.#journal = null;
  }

  /**
   * Once agents can connect, starts the wait for consumers that had messages in flight before the restart.
   */
  *#awaitConsumers(): Strides {
    if (this.#isAwaitingConsumers) return;
    if (!this.#table.isComplete && performance.now() - this.#openedAt < LONGEST_START) return;
    this.#isAwaitingConsumers = true;
    const until = performance.now() + RESTART_WINDOWS * this.#resumeWindow;
    for (const home of this.#homes.all()) {
      home.mailbox.awaitAll(until);
      yield home.mailbox.inFlight > FEW_IN_FLIGHT ? LONG_STRIDE : undefined;
    }
    this.#alarm.set(this.#wheel.next);
  }

  *#checkHomes(): Strides {
    yield* this.#followClock();
    yield* this.#awaitConsumers();
    yield* this.#homes.check((home, wall) => this.#look(home, wall));
    // No copy has an excess before the journal holds as much as one mailbox may.
    if (this.#journal!.liveBytes <= this.#largestMailbox) return;
    for (const copy of this.relocation.copies.all()) {
      if (copy.excessOver(this.#largestMailbox) > 0) this.#overgrown.add(copy);
      yield;
    }
  }

  /**
   * If the clock was set, the journal notes that for each mailbox. Messages in memory follow when they are
   * read.
   */
  *#followClock(): Strides {
    const change = this.wall.follow();
    if (change === null) return;
    for (const mailbox of this.#all()) {
      mailbox.writeClockChange();
      this.#exchange.cycle.unsettle();
      yield;
    }
  }

  #look(home: Home, wall: number): void {
    const { mailbox, fullness } = home;
    const { now } = this.#exchange;
    countVisits(home.consumers.size);
    this.#expiry.look(home, wall);
    this.relocation.feeds?.review(home);
    if (home.isStalled) this.touch(home);
    home.payloads?.check(home.role === Role.restoring || this.#table.named(home.notice.name)?.rival != null);
    if (home.excessOver(this.#largestMailbox) > 0) this.#overgrown.add(home);
    const shortage = mailbox.isBypassing && mailbox.ready > 0 && mailbox.gate?.shortage;
    if (shortage)
      this.tasks.archive.warn(`new tasks wait for room, because ${showShortage(shortage)}`, {
        mailbox: home.notice.name,
      });
    mailbox.retry();
    mailbox.liftBans(performance.now());
    if (home.weigh(now) || fullness.check(now)) this.host.onPressure(home.pressure);
    if (home.mayShare) this.#dispatcher.share(home, performance.now());
    if (wall > home.closesAt && this.tasks.archive.has(home))
      home.keptUntil = wall + mailbox.policy.maxAge / 8;
    if (wall > home.closesAt) this.relocation.shut(home, 'nobody has used it for mailboxAge');
    if (home.role.isClosed && mailbox.messages === 0) this.relocation.movedAway(home);
  }

  #opened(): Journal {
    // A consumer that got NO_JOURNAL would not ask again when the mailbox is back.
    if (this.#isClosed) throw unavailable('The shard of the mailbox is stopping.');
    if (this.#journal === null) throw new FlowbusError('NO_JOURNAL');
    return this.#journal;
  }

  /** A message was acked after its lease had ended. */
  onDoneLate(): void {
    this.#exchange.counters[C.mailboxAcks]++;
  }

  /** Tells the consumer of a message to stop working on it. */
  onLost({ consumer, offset }: MailboxEntry): void {
    const { id, tag } = consumer!;
    this.host.recall(id, { mailbox: tag, offset, count: 1 });
  }

  /** The circuit breaker of a consumer has changed its state. */
  onBreaker(home: Home, { id, name: agentId, tag, breaker }: Consumer, reason: BreakerReason): void {
    const { name } = home.notice;
    const { state, coolDown } = breaker;
    this.#exchange.counters[BREAKER_COUNTERS[state]]++;
    const change = { mailbox: tag, name, state, reason, coolDown: state === 'open' ? coolDown : 0 };
    this.host.onBreaker(id, agentId, change);
  }

  /** Fires due timers. Their messages are delivered at the end of the cycle. */
  *#fireDue(): Strides {
    if (this.#isFiring) return;
    this.#isFiring = true;
    while (this.#journal !== null) {
      this.#now = performance.now();
      this.#exchange.cycle.unsettle();
      if (this.#wheel.advance(this.#now, DUE_PER_STRIDE)) break;
      yield;
    }
    this.#isFiring = false;
  }

  /** Asks the dispatcher to visit the mailbox at the end of this cycle. */
  touch(home: Home): void {
    this.#dispatcher.touch(home);
  }
}

/** The longest wait of an alarm (ms). System timers reach no further than 24 days. */
const LONGEST = 3_600_000;

/** One system timer for the timing wheel of a shard, set to the next due time. An idle shard sleeps. */
class Alarm {
  readonly #ring: () => void;
  #timer: NodeJS.Timeout | null = null;
  #at = Number.POSITIVE_INFINITY;

  constructor(ring: () => void) {
    this.#ring = () => {
      this.#clear();
      ring();
    };
  }

  /** Rings at `at`, on the clock of `performance.now()`. An earlier alarm stays. */
  set(at: number): void {
    if (at >= this.#at) return;
    this.#clear();
    const wait = Math.min(LONGEST, Math.ceil(at - performance.now()));
    this.#at = at;
    this.#timer = setTimeout(this.#ring, Math.max(0, wait)).unref();
  }

  /** The alarm never rings again. */
  stop(): void {
    this.#clear();
    this.#at = Number.NEGATIVE_INFINITY;
  }

  #clear(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    this.#at = Number.POSITIVE_INFINITY;
  }
}
