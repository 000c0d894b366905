/**
 * Creates, ends and promotes the copies on this shard.
 *
 * When the home's node is lost, the copy becomes a candidate, and asks for a vote: see placements.ts. A copy without a
 * placement waits instead: see unplaced-copies.ts.
 */

import type { ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { LargeMap } from '../../../lib/large-map.js';
import { Fifo } from '../../../lib/queues/fifo.js';
import { inPieces, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { type IdAllowance, RecentIds } from '../../base/queues/recent-ids.js';
import { C } from '../../base/telemetry/counters.js';
import { type CopyRequest, type HomeRecord, nameOfCopy } from '../../live/control/consume-spec.js';
import { handleOf, type MailboxNotice, numberOfHandle } from '../../live/control/mailbox-notice.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import { hasQuorum, memberOf, type Placement, supersedes, yields } from '../../live/control/placement.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Journal } from '../journal/journal.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { Copy } from '../mailboxes/copy.js';
import { unavailable } from '../mailboxes/errors.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import { PassedLeases } from '../mailboxes/passed-leases.js';
import type { RestoredMailbox } from '../mailboxes/restorer.js';
import { ByName } from './by-name.js';
import { Cataloging } from './cataloging.js';
import { PartialCopies, type PartialCopiesHost } from './partial-copies.js';
import { type Placements, randomId } from './placements.js';
import { decodeRequest, type Refusal, type Request, type Update } from './requests.js';
import { UnplacedCopies } from './unplaced-copies.js';

/** A copy is an orphan if its home stays silent this long (ms) after this process or the gateway started. */
const SILENCE = 60_000;
/** A group expects more live messages until it has got only assured ones for this long (ms). */
const LIVE_MEMORY = 60_000;
/** Each takeover begins with a stride that loads a few dozen messages. */
const TAKEOVERS_PER_CYCLE = 8;
/** Thousands of takeovers need seconds. So they go in rounds, by the time since a copy's last message (ms). */
const IDLE_TIMES = [10_000, 300_000, Number.POSITIVE_INFINITY];

/** `Relocation` describes each member. */
interface CopiesHost extends PartialCopiesHost {
  readonly standbys: {
    of(record: HomeRecord): Copy | undefined;
    claim(record: HomeRecord, seal: string): Copy | undefined;
  };
  readonly succession: { promote(copy: Copy, isFresh: boolean, cause: string): void };
  readonly placements: Placements;
  readonly takesPlacements: boolean;
  knows(name: string): boolean;
  isSuperseded(record: HomeRecord): boolean;
  allot(): number;
  announce(add: MailboxNotice[], remove: number[]): void;
  secure(done: (isSafe: boolean) => void): void;
  onRefusal(refusal: Refusal): void;
}

export class Copies {
  /** Called for each copy that takes over because its home on `node` is lost. */
  onTakeover: (node: string) => void = () => {};
  readonly cataloging: Cataloging;
  readonly unplaced: UnplacedCopies;
  readonly #exchange: Exchange;
  readonly #host: CopiesHost;
  readonly #ids: IdAllowance;
  /** By number; bounded by MAX_MAILBOXES. */
  readonly #all = new LargeMap<number, Copy>();
  /** By the name of the mailbox. Each of its homes may have a copy here. */
  readonly #byMailbox = new ByName<Copy>();
  readonly #partial: PartialCopies;
  /** Copies whose home was lost, and that ask whether a vote has named them. */
  readonly #undecided = new Set<Copy>();
  #disk = '';
  #journal: Journal | null = null;
  isRetired = false;
  /** The number of requests that homes have sent. */
  #questions = 0;
  /**
   * A home without a request after number `question` has been silent from `since` on (monotonic ms). There is
   * one entry for the start, and one for each lost gateway.
   */
  readonly #silences = new Fifo<{ question: number; since: number }>();

  constructor(exchange: Exchange, table: MailboxTable, ids: IdAllowance, host: CopiesHost) {
    this.#exchange = exchange;
    this.#host = host;
    this.#ids = ids;
    this.#partial = new PartialCopies(host);
    this.cataloging = new Cataloging(exchange);
    this.unplaced = new UnplacedCopies(table);
  }

  /** The records of the copies that lack archived tasks. */
  get partial(): HomeRecord[] {
    return this.#partial.records;
  }

  open(journal: Journal, disk: string): void {
    this.#disk = disk;
    this.#journal = journal;
  }

  find(number: number): Copy | undefined {
    return this.#all.get(number);
  }

  /** The message at this offset in a copy of the mailbox, only to read. Null if it is missing, or may be damaged. */
  intactMessage(mailbox: string, offset: number): MailboxEntry | null {
    for (const copy of this.#byMailbox.get(mailbox)) {
      const entry = copy.isVerified ? copy.peek(offset) : null;
      if (entry === null) continue;
      this.#journal!.pager?.verify(entry);
      return entry;
    }
    return null;
  }

  /** The copy with this number, if `session` is its home. */
  of(session: number, number: number): Copy | undefined {
    const copy = this.#all.get(number);
    return copy?.home === session ? copy : undefined;
  }

  all(): IterableIterator<Copy> {
    return this.#all.values();
  }

  get size(): number {
    return this.#all.size;
  }

  /**
   * A retiring node hides its copies from other nodes, so their homes pick another node. Each copy stays
   * until then.
   */
  setRetired(isRetired: boolean): void {
    if (isRetired === this.isRetired) return;
    this.isRetired = isRetired;
    // The other shards keep them in their tables, to count how many are left.
    const tell = (some: Copy[]): void => {
      const notices = some.map(({ notice }) => notice);
      const add = this.isRetired ? [] : notices;
      const remove = this.isRetired ? notices.map(({ handle }) => handle) : [];
      this.#exchange.gateway?.tell(
        encodeControlMessage({ t: 'mailboxes', add, remove, renew: false, last: false }),
      );
    };
    this.#exchange.chores.start('retiring', inPieces(this.all(), tell));
  }

  /** Restores a copy from the journal. */
  takeBack(
    { number, record, segment, entries, recent }: RestoredMailbox,
    now: number,
    isIntact: (entry: MailboxEntry) => boolean,
  ): void {
    const copy = this.create(record, number, recent);
    this.#list(copy);
    copy.segment = segment;
    if (this.#silences.length === 0) this.#silences.push({ question: 0, since: now });
    for (const entry of entries) {
      copy.isVerified &&= isIntact(entry);
      this.#journal!.holds(entry);
      copy.add(entry);
      copy.byOffset.pack();
    }
  }

  /**
   * Handles a request from the sender `home`. Returns the handle of the copy, or null for an ended one. Throws
   * MAILBOX_UNAVAILABLE or LIMIT_REACHED.
   */
  serve(encoded: CopyRequest, home: number): number | null {
    const request = decodeRequest(encoded);
    const { placement, disk } = request.record;
    if (placement !== undefined) this.placed(placement);
    const copy = this.#copyOf(request.record);
    if (copy?.isKnownOn(disk) === false) {
      this.#replaceWipedHome(copy);
      throw this.#refuse(request, 'the copy was made from another data directory');
    }
    if (
      copy !== undefined &&
      (request.kind === 'sync' || request.kind === 'end') &&
      this.#outranksHome(copy)
    ) {
      this.#becomeCandidate(copy);
      throw this.#refuse(request, 'the data directory of its home is damaged');
    }
    if (request.kind !== 'end' && supersedes(copy?.record.placement, placement))
      throw this.#refuse(request, 'the copy knows a later vote');
    switch (request.kind) {
      case 'sync':
        return this.#sync(request, copy, home).notice.handle;
      case 'passLeases':
        if (copy === undefined) throw this.#refuse(request, 'this node has no copy');
        copy.leases ??= new PassedLeases();
        copy.leases.add(request.leases);
        return copy.notice.handle;
      case 'takeOver': {
        if (copy?.notice.epoch !== request.whole)
          throw this.#refuse(request, 'this node lacks the whole copy');
        const whole = this.#update(request, copy, home);
        whole.outcome = this.#acceptHandover(whole, request.isFresh);
        return whole.notice.handle;
      }
      case 'end':
        if (copy !== undefined) this.#end(copy);
        return null;
    }
  }

  #sync(request: Request & Update, known: Copy | undefined, home: number): Copy {
    if (this.#host.isSuperseded(request.record)) throw this.#refuse(request, 'another home has taken over');
    const standby = request.asksForStandby && !known && this.#host.standbys.of(request.record);
    if (standby) return standby;
    const copy = this.#update(request, known, home);
    // A home that goes on serving has outdated the leases that it sent.
    copy.leases = null;
    // A vote may name this copy although no message has made the journal flush its record.
    copy.outcome = copy.awaitsVote ? new Promise((resolve) => this.#host.secure(resolve)) : null;
    return copy;
  }

  /** Creates the copy if need be, and gives it the home's record and offsets. */
  #update(request: Request & Update, copy: Copy | undefined, home: number): Copy {
    const { record, keeps } = request;
    if (record.placement !== undefined && !this.#host.takesPlacements)
      throw this.#refuse(request, 'this node runs without replicas 2, or cannot write to its data directory');
    if (copy?.record.placement !== undefined && copy.record.placement.id !== record.placement?.id) {
      // The home has removed the mailbox, and created it again.
      this.#end(copy);
      copy = undefined;
    }
    if (copy === undefined) {
      if (this.isRetired) throw this.#refuse(request, 'this node retires');
      copy = this.#claim(request) ?? this.create(record);
      this.#list(copy);
      this.#host.announce([copy.notice], []);
    }
    copy.lastQuestion = ++this.#questions;
    copy.isOrphan = false;
    copy.hasRefused = false;
    // The home cannot use a hidden copy. With the epoch that is planned for the next one, it would never end.
    if (this.isRetired && request.kind === 'sync') throw this.#refuse(request, 'this node retires');
    // The tasks that were archived since the copy began have come here before they left the mailbox. Those that have
    // closed a gap of the home may still be on their way.
    const hasClosedGaps = copy.record.gaps !== undefined && record.gaps === undefined;
    copy.record = { ...record, archived: (hasClosedGaps ? record : copy.record).archived };
    this.#partial.watch(copy);
    copy.home = home;
    copy.keep(keeps, request.isRestarted);
    copy.write();
    return copy;
  }

  #claim({ record, seal }: Update): Copy | undefined {
    const copy = seal === undefined ? undefined : this.#host.standbys.claim(record, seal);
    if (copy === undefined) return undefined;
    copy.record = record;
    copy.notice = { ...copy.notice, name: nameOfCopy(record), epoch: Date.now(), store: seal };
    return copy;
  }

  #refuse({ kind, record: { name, epoch, copyOf } }: Request, cause: string): FlowbusError {
    this.#host.onRefusal({ mailbox: name, epoch, peer: copyOf!, request: kind, cause });
    return unavailable(`The request for the copy of ${name} was refused: ${cause}.`);
  }

  /**
   * The old home deletes its messages as soon as it hears of the new one. So the journal must have the new home
   * first. Otherwise a power cut would turn it into a copy again, and leave the mailbox without any home.
   */
  #acceptHandover(copy: Copy, isFresh: boolean): Promise<boolean> {
    this.#partial.noteGap(copy);
    const { number, lastQuestion, recordAsHome } = copy;
    this.#journal!.mailbox(number, JSON.stringify(recordAsHome));
    return new Promise((resolve) =>
      this.#host.secure((isSafe) => {
        const isCurrent = !copy.isEnded && copy.lastQuestion === lastQuestion;
        if (isCurrent && isSafe) this.#promote(copy, isFresh, `node ${copy.record.copyOf} hands it over`);
        else if (isCurrent) copy.write();
        this.#exchange.cycle.unsettle();
        resolve(isCurrent && isSafe);
      }),
    );
  }

  /** Why the last request for the copy with this handle has failed, or null. */
  async refusalOf(handle: number): Promise<ErrorCode | null> {
    return (await this.find(numberOfHandle(handle))?.outcome) === false ? 'MAILBOX_UNAVAILABLE' : null;
  }

  /**
   * Handles the announcement of a home. A higher epoch on the same disk means that it has another copy now.
   */
  announced({ notice }: MailboxRef): void {
    const copy = this.#copyOf({ name: notice.name, copyOf: notice.node, store: notice.store });
    if (copy?.record.placement !== undefined) {
      const isCreatedAgain =
        (notice.placement?.id ?? '') > copy.record.placement.id && copy.isKnownOn(notice.disk);
      if (isCreatedAgain && !this.#outranksHome(copy)) this.#end(copy);
      return;
    }
    if (copy === undefined || notice.epoch < copy.record.epoch) return;
    // A home that restarts while it fills a copy may plan the same epoch for one on another node.
    const isStray = notice.copyOn !== undefined && notice.copyOn !== copy.notice.node;
    if (notice.epoch === copy.record.epoch && !(isStray && copy.isKnownOn(notice.disk))) return;
    if (copy.isKnownOn(notice.disk)) this.#end(copy);
    else this.#replaceWipedHome(copy);
  }

  /** A placement has won. It ends the copies of earlier epochs, except the one that it names. */
  placed(placement: Placement): void {
    for (const copy of this.#byMailbox.get(placement.name)) {
      const isNamed = placement.copyStore === copy.notice.store;
      const before = copy.record.placement;
      if (before === undefined ? !isNamed || !this.#host.takesPlacements : !supersedes(placement, before))
        continue;
      if (isNamed) {
        copy.record = { ...copy.record, placement, epoch: placement.epoch };
        copy.write();
        this.#exchange.cycle.unsettle();
        if (this.#hasLostHome(copy)) this.#undecided.add(copy);
      } else this.#end(copy);
    }
  }

  /** Somebody waits for this mailbox, so its copy takes over out of turn if the home is lost. */
  hurry(mailbox: string): void {
    for (const copy of this.#byMailbox.get(mailbox)) this.#becomeCandidate(copy);
  }

  reachChanged(): void {
    // No request precedes -1, so this makes no new orphans.
    this.#exchange.chores.start('takeover of mailboxes', this.#promoteAllDue(-1));
  }

  /**
   * Starts a silence timer. The next gateway may miss the loss of a node if a new node has taken its name.
   */
  gatewayLost(now: number): void {
    this.#silences.push({ question: this.#questions, since: now });
  }

  /** Called periodically. */
  check(now: number): void {
    this.cataloging.check();
    if (this.unplaced.size > 0)
      this.#exchange.chores.background(
        'copies without a placement',
        this.unplaced.check(this.#host.placements.reach, now, (copy) => this.#replaceLostHome(copy)),
      );
    if (this.#partial.size > 0)
      this.#exchange.chores.background('copies that lack archived tasks', this.#partial.check());
    if (this.#undecided.size > 0)
      this.#exchange.chores.background('copies without a home', this.#askUndecided());
    let question = -1;
    while (now - (this.#silences.first()?.since ?? now) > SILENCE)
      question = this.#silences.shift()!.question;
    if (question < 0) return;
    this.#exchange.chores.start('takeover of mailboxes', this.#promoteAllDue(question));
  }

  /** Makes orphans of the copies whose homes sent no request after `question`. Then promotes each copy whose home is lost. */
  *#promoteAllDue(question: number): Strides {
    const { clock } = this.#exchange;
    for (const idle of IDLE_TIMES) yield* this.#promoteSome(question, clock - idle);
  }

  *#promoteSome(question: number, usedSince: number): Strides {
    let count = 0;
    for (const copy of this.#all.values()) {
      copy.isOrphan ||= copy.lastQuestion <= question;
      const isDue = copy.usedAt >= usedSince && this.#hasLostHome(copy);
      if (isDue) this.#becomeCandidate(copy);
      yield isDue && ++count % TAKEOVERS_PER_CYCLE === 0 ? LONG_STRIDE : undefined;
    }
  }

  *#askUndecided(): Strides {
    for (const copy of [...this.#undecided]) {
      this.#undecided.delete(copy);
      if (!copy.isEnded) this.#becomeCandidate(copy);
      yield;
    }
  }

  /** Only this copy is sure to have all acked messages, because its home has found damage. */
  #outranksHome({ record: { placement }, awaitsVote }: Copy): boolean {
    return placement !== undefined && !awaitsVote && yields(placement, 'home', this.#host.placements.reach);
  }

  #hasLostHome(copy: Copy): boolean {
    if (copy.record.placement === undefined) return false;
    if (this.#outranksHome(copy)) return true;
    const { placements } = this.#host;
    const { kind, copyOf, disk } = copy.record;
    const home = memberOf(copyOf!, disk!);
    // Nobody repeats the live messages that wait on the connection to a suspect home, so a takeover would lose them.
    const isUnused = copy.usedAt === Number.NEGATIVE_INFINITY;
    const expectsLive = kind === 'group' && (isUnused || copy.usedAt - copy.liveAt < LIVE_MEMORY);
    if (expectsLive && placements.reach.suspects.includes(home)) return false;
    return placements.isGone(home) || this.#isAbandoned(copy);
  }

  /** Its home's node is there, but no node has the mailbox. It was removed unnoticed, or its journal was damaged. */
  #isAbandoned({ isOrphan, record }: Copy): boolean {
    const { present, hearsAll } = this.#host.placements.reach;
    return (
      isOrphan &&
      hearsAll &&
      present.includes(memberOf(record.copyOf!, record.disk!)) &&
      !this.#host.knows(record.name)
    );
  }

  /** A candidate never confirms a message again, so a copy becomes one only if it can win. */
  #becomeCandidate(copy: Copy): void {
    const { placements } = this.#host;
    const placement = copy.record.placement!;
    if (!this.#hasLostHome(copy)) return;
    if (!copy.awaitsVote) {
      if (!hasQuorum(placement, placements.reach)) return;
      if (yields(placement, 'copy', placements.reach) && !this.#isAbandoned(copy)) return;
      this.#replaceLostHome(copy);
    } else if (this.#isAbandoned(copy)) this.#end(copy);
    else {
      placements.askForSuccessor(placement);
      this.#undecided.add(copy);
    }
  }

  #copyOf({ name, copyOf, store }: Pick<HomeRecord, 'name' | 'copyOf' | 'store'>): Copy | undefined {
    return this.#byMailbox.get(name).find(({ record }) => record.copyOf === copyOf && record.store === store);
  }

  #unlist(copy: Copy): void {
    this.#byMailbox.delete(copy.record.name, copy);
    this.#all.delete(copy.number);
  }

  /** Makes a copy or a standby, and does not list it. Throws LIMIT_REACHED. */
  create(record: HomeRecord, number = this.#host.allot(), recent = new RecentIds(this.#ids)): Copy {
    const notice: MailboxNotice = {
      handle: handleOf(this.#exchange.settings.slot, number),
      name: nameOfCopy(record),
      kind: 'copy',
      pattern: record.pattern,
      // The home uses the epoch to tell this copy from an earlier one.
      epoch: Date.now(),
      node: this.#exchange.settings.node,
      disk: this.#disk,
      store: record.copyStore ?? randomId(),
    };
    return new Copy(this.#exchange, this.#journal!, number, notice, record, recent, this.cataloging.grown);
  }

  #list(copy: Copy): void {
    this.#all.set(copy.number, copy);
    this.#byMailbox.add(copy.record.name, copy);
    this.unplaced.watch(copy);
    this.#partial.watch(copy);
  }

  /** The home's node has come back with another disk, so only this copy has the acked messages. */
  #replaceWipedHome(copy: Copy): void {
    if (copy.record.placement === undefined) this.#replaceLostHome(copy);
    else this.#becomeCandidate(copy);
  }

  #replaceLostHome(copy: Copy): void {
    const node = copy.record.copyOf!;
    this.#exchange.counters[C.mailboxTakeovers]++;
    this.onTakeover(node);
    this.#partial.noteGap(copy);
    this.#promote(
      copy,
      false,
      `it takes over from node ${node}, which is ${this.#outranksHome(copy) ? 'damaged' : 'away'}`,
    );
  }

  #promote(copy: Copy, isFresh: boolean, cause: string): void {
    this.#unlist(copy);
    copy.writeClockChange();
    copy.isEnded = true;
    this.#host.succession.promote(copy, isFresh, cause);
  }

  #end(copy: Copy): void {
    this.#unlist(copy);
    this.close(copy);
  }

  /** Deletes a copy or standby that is not listed. */
  close(copy: Copy): void {
    copy.isEnded = true;
    this.#exchange.chores.start('removing a copy', copy.discard());
    copy.recent.clear();
    this.#journal!.closed(copy.number);
    this.#host.announce([], [copy.notice.handle]);
  }
}
