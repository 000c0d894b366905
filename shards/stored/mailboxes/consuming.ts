/**
 * The consumer's side of mailboxes: attaches the sessions of this shard to mailboxes on any engine, and
 * detaches them again. Sessions follow a mailbox that moves.
 *
 * When a consumer dies, `left` tells each of its mailboxes how the connection ended. The mailbox then decides
 * when to redeliver the unacked messages: see home.ts.
 */

import { type ErrorCode, FlowbusError, isErrorCode } from '../../../lib/errors.js';
import { LargeMap } from '../../../lib/large-map.js';
import { type BreakerChange, MAX_CONSUMED } from '../../../lib/wire/control.js';
import type { Recall } from '../../../lib/wire/delivery.js';
import type { LONG_STRIDE, Strides } from '../../base/queues/chores.js';
import { WorkQueue } from '../../base/queues/work-queue.js';
import { type ConsumeSpec, type MailboxSettings, nameOf } from '../../live/control/consume-spec.js';
import { ADRIFT, GOODBYE, type Leaving } from '../../live/control/leaving.js';
import { numberOfHandle, slotOfHandle } from '../../live/control/mailbox-notice.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { type NoAnswer, PendingRequests } from '../../live/control/pending-requests.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { Consumed } from '../../live/routing/jobs.js';
import type { Peer } from '../../live/routing/peer.js';
import { firstEngineOf } from '../../live/routing/sender-ids.js';
import type { Session } from '../../live/routing/session.js';
import { HomeChoice } from './home-choice.js';
import { NO_SETTINGS, withEarlierOptions } from './home-record.js';
import type { MailboxRef } from './mailbox-ref.js';
import type { MailboxTable } from './mailbox-table.js';
import type { Mailboxes } from './mailboxes.js';
import { type OpenConsume, OpenConsumes } from './open-consumes.js';

/** A late answer still makes the session a consumer, so the request is kept in order to undo that. */
const TIME_LIMIT = { ms: 10_000, keep: true };
/** An agent that reconnects asks for its mailboxes at once. After this time (ms) it has left all others. */
const RECONSUME_WINDOW = 2000;
const SHARD_DOWN = 'The shard of the mailbox is down.';

/** The mailboxes that a session consumed from when it lost its connection, and has not asked for since. */
interface Absence {
  /** Handles by mailbox name. */
  readonly handles: Map<string, number>;
  /** When the session reconnected (monotonic ms). Null while it has no connection or waits for an answer. */
  backSince: number | null;
}

export class Consuming {
  readonly #exchange: Exchange;
  readonly #interest: Interest;
  readonly #table: MailboxTable;
  readonly #mailboxes: Mailboxes;
  readonly #sessionOf: (number: number) => Session | null;
  readonly #slot: number;
  readonly #homes: HomeChoice;
  /** Requests to other engines. `MAX_CONSUMED` bounds them for each session. */
  readonly #asked: PendingRequests<OpenConsume>;
  /** The number of open requests of each session. */
  readonly #waiting = new Map<Session, number>();
  readonly #consumers = new ConsumerTags();
  readonly #absences = new Map<Session, Absence>();
  /** Sessions whose connection has broken, and that have not consumed since. */
  readonly #severed = new WeakSet<Session>();
  /** The requests of `#asked` by session and mailbox. */
  readonly #open = new OpenConsumes();
  /** By sender number and handle: leave notices that mailboxes have not got yet. */
  readonly #pendingLeaves = new Map<number, Map<number, Leaving>>();
  readonly #following: WorkQueue;
  /** By handle: the waits for other shards to learn of a mailbox. */
  readonly #settling = new Map<number, Promise<unknown>>();

  constructor(
    exchange: Exchange,
    interest: Interest,
    table: MailboxTable,
    mailboxes: Mailboxes,
    sessionOf: (number: number) => Session | null,
  ) {
    this.#exchange = exchange;
    this.#interest = interest;
    this.#table = table;
    this.#mailboxes = mailboxes;
    this.#sessionOf = sessionOf;
    this.#slot = exchange.settings.slot;
    this.#homes = new HomeChoice(exchange.settings.shards, exchange.sleepers, table);
    this.#asked = new PendingRequests((asked, reason) => this.#giveUp(asked, reason));
    this.#following = new WorkQueue(exchange.chores, 'consumers that follow their mailbox');
  }

  /**
   * Makes the session a consumer. Resolves with its consumer tag once every live shard knows the mailbox.
   * Rejects with NO_JOURNAL, LIMIT_REACHED, JOURNAL_FULL or MAILBOX_UNAVAILABLE.
   */
  consume(session: Session, request: ConsumeSpec): Promise<number> {
    return session.stayUntil(this.#consume(session, request));
  }

  async #consume(session: Session, request: ConsumeSpec): Promise<number> {
    const { confirms, readsStandIns, readsCompact } = session;
    this.#severed.delete(session);
    const name = nameOf(request);
    const tag = this.#consumers.tagOf(session, name);
    // A mailbox that has restarted must not take a consumer that changes its prefetch for a new process.
    const isBack = request.isBack || session.isBack || tag !== 0;
    const spec = { ...request, isBack, confirms, readsStandIns, readsCompact };
    if (tag === 0 && (session.jobs.consumes?.size ?? 0) + (this.#waiting.get(session) ?? 0) >= MAX_CONSUMED)
      throw new FlowbusError('LIMIT_REACHED', `A connection may consume from ${MAX_CONSUMED} mailboxes.`);
    this.#open.update(session, spec);
    // Store the spec now, because the session may follow the mailbox to a new home before the answer comes.
    const consumed = session.jobs.consumes?.get(tag);
    if (consumed !== undefined) this.#consumers.note(session, consumed.handle, spec, tag);
    const first = tag === 0 ? this.#open.of(session, name).find(({ isWanted }) => isWanted) : undefined;
    return first === undefined ? this.#attach(session, spec, tag) : this.#attachAfter(first);
  }

  /**
   * Waits for the tag of the session's first request. A second request without a tag could get a different tag.
   * The client keeps only one tag, and would drop the jobs that carry the other.
   */
  async #attachAfter(first: OpenConsume): Promise<number> {
    const { session, name } = first;
    const tag = await this.#waitFor(first);
    const consumed = session.jobs.consumes?.get(tag);
    // The session may have left the mailbox meanwhile.
    if (consumed?.name !== name) return tag;
    return this.#attach(session, consumed.spec, tag);
  }

  /** `there` is the shard that another one has named, or null. */
  async #attach(
    session: Session,
    spec: ConsumeSpec,
    tag: number,
    there: number | null = null,
  ): Promise<number> {
    // The mailbox must first learn that the previous connection ended.
    const known = this.#table.named(nameOf(spec));
    if (known !== undefined) {
      this.#sendPendingLeave(session.sender.number, known.notice.handle);
      this.#table.noteCall(known);
    }
    const slot = there === null || there === this.#slot ? this.#homeOf(spec) : there;
    if (slot !== this.#slot) return this.#ask(slot, session, spec, tag);
    const isNew = !this.#isConsumer(session.sender.number, spec);
    const handle = this.#mailboxes.consume(session.sender.number, spec, tag);
    const ownTag = this.#note(session, handle, spec, tag);
    await this.#ready(handle, spec, isNew);
    return ownTag;
  }

  /** Resolves once the disk and every live shard know the mailbox. A repeated request must not overtake the first. */
  async #ready(handle: number, spec: ConsumeSpec, isNewConsumer: boolean): Promise<void> {
    // Without the answer, an agent cannot keep its running jobs. So it must not wait for a disk that may hang.
    if (isNewConsumer && this.#isBackWithJobs(spec)) {
      await this.#interest.settled();
      return this.#mailboxes.ready(handle);
    }
    if (isNewConsumer)
      this.#settling.set(handle, Promise.all([this.#interest.settled(), this.#mailboxes.flushed()]));
    const settling = this.#settling.get(handle);
    await settling;
    if (this.#settling.get(handle) === settling) this.#settling.delete(handle);
    await this.#mailboxes.ready(handle);
  }

  /**
   * Attaches the consumers here to a home that was just announced. A new or restarted home does not know
   * them.
   */
  announced({ notice: { name } }: MailboxRef): void {
    this.#following.addEach(this.#consumers.of(name), (session) => {
      // The mailbox may have moved again since.
      const ref = this.#table.named(name);
      if (ref !== undefined) this.#follow(session, ref);
    });
  }

  /**
   * Creates a removed mailbox again for its consumers here, which its home could not see while the link was
   * down. If that fails, they resume when another consumer creates it.
   */
  gone(name: string): void {
    this.#following.addEach(this.#consumers.of(name), (session) => {
      const consumed = session.jobs.consumes?.get(this.#consumers.tagOf(session, name));
      if (consumed !== undefined) this.consume(session, consumed.spec).catch(() => {});
    });
  }

  /** `settings` replace those of the session's request. */
  #follow(session: Session, ref: MailboxRef, settings?: MailboxSettings): void {
    const { notice, slot, home } = ref;
    const { name, handle } = notice;
    const tag = this.#consumers.tagOf(session, name);
    const consumed = session.jobs.consumes?.get(tag);
    if (consumed === undefined) return;
    consumed.handle = handle;
    // The new home counts delivery rounds from 0.
    session.jobs.refused?.delete(tag);
    const { number } = session.sender;
    const spec = { ...consumed.spec, ...settings };
    if (home !== null) this.#mailboxes.consume(number, spec, tag);
    else
      this.#exchange.peers[slot]?.tell(
        encodeControlMessage({ t: 'consume', ref: 0, session: number, tag, spec }),
      );
  }

  /** Like `leave`, but by name, which also works before the consume request is answered. */
  leaveNamed(session: Session, spec: ConsumeSpec): void {
    const name = nameOf(spec);
    const tag = this.#consumers.tagOf(session, name);
    if (tag !== 0) this.leave(session, tag);
    this.#cancelRequests(session, name);
  }

  /** Detaches the session from one mailbox. Its unacked messages go to other consumers. */
  leave(session: Session, tag: number): void {
    const consumed = session.jobs.consumes?.get(tag);
    const name = consumed?.name ?? this.#table.find(tag)?.notice.name;
    const handle = consumed?.handle ?? tag;
    this.#cancelRequests(session, name);
    session.jobs.consumes?.delete(tag);
    session.jobs.refused?.delete(tag);
    if (consumed !== undefined) this.#consumers.forget(session, consumed);
    this.#sendLeave(session.sender.number, handle, GOODBYE);
  }

  /** Detaches a session that has lost its connection from all its mailboxes. */
  left(session: Session, ending: Leaving): void {
    const leaving = { ...ending, mixed: session.jobs.areMixed };
    const consumed = session.jobs.consumes;
    const absence = this.#absences.get(session);
    session.jobs.consumes = null;
    session.jobs.refused = null;
    this.#absences.delete(session);
    if (leaving.awaited) this.#severed.add(session);
    const handles = absence?.handles ?? new Map<string, number>();
    const toTell = leaving.awaited ? [] : [...handles.values()];
    for (const one of consumed?.values() ?? []) {
      this.#consumers.forget(session, one);
      handles.set(one.name, one.handle);
      toTell.push(one.handle);
    }
    this.#leaveMany(session.sender.number, toTell, leaving);
    if (leaving.awaited && !session.ended && handles.size > 0)
      this.#absences.set(session, { handles, backSince: null });
  }

  /**
   * Called periodically. Releases the in-flight messages of agents that reconnected but did not resume
   * consuming.
   */
  check(now: number): void {
    for (const [session, absence] of this.#absences) {
      if (session.sink === null || this.#waiting.has(session)) absence.backSince = null;
      else absence.backSince ??= now;
      if (absence.backSince === null || now - absence.backSince < RECONSUME_WINDOW) continue;
      this.#absences.delete(session);
      this.#leaveMany(session.sender.number, [...absence.handles.values()], GOODBYE);
    }
  }

  /** Tells a session on any engine that its circuit breaker has changed. */
  breaker(session: number, change: BreakerChange): void {
    const peer = this.#peerOf(session);
    if (peer === null) this.told({ t: 'breaker', session, change });
    else peer.tell(encodeControlMessage({ t: 'breaker', session, change }));
  }

  /** Asks a session on any engine to give messages back, or to stop working on one. */
  recall(session: number, recall: Recall): void {
    const peer = this.#peerOf(session);
    if (peer === null) this.told({ t: 'recall', session, recall });
    else peer.tell(encodeControlMessage({ t: 'recall', session, recall }));
  }

  /** Passes the notice of a mailbox to a session of this shard. */
  told(notice: ControlMessage & { t: 'breaker' | 'recall' }): void {
    this.#sessionOf(notice.session)?.notify((sink) =>
      notice.t === 'breaker' ? sink.breaker?.(notice.change) : sink.recall?.(notice.recall),
    );
  }

  /** The engine that serves a session, or null if this shard does. */
  #peerOf(session: number): Peer | null {
    return this.#exchange.peers[this.#exchange.whereabouts.engineOf(session)] ?? null;
  }

  /** The other nodes on which the session's groups and capabilities have their mailboxes. */
  farHomesOf(session: Session): string[] {
    const nodes = new Set<string>();
    for (const { name, spec } of session.jobs.consumes?.values() ?? []) {
      const node = this.#table.named(name)?.notice.node;
      if (spec.kind !== 'agent' && node !== undefined) nodes.add(node);
    }
    nodes.delete(this.#exchange.settings.node);
    return [...nodes];
  }

  /** Whether mailboxes keep jobs for the session until it asks for them on its new connection. */
  isAwaited(session: Session): boolean {
    return this.#absences.has(session) || this.#pendingLeaves.has(session.sender.number);
  }

  /** Forgets a session that was handed over. It keeps its number, so its mailboxes need not know. */
  moved(session: Session): void {
    for (const consumed of session.jobs.consumes?.values() ?? []) this.#consumers.forget(session, consumed);
  }

  /** Registers a session that was handed over. Its mailboxes may have restarted or moved meanwhile. */
  takeOver(session: Session): void {
    for (const [tag, { handle, spec }] of session.jobs.consumes ?? [])
      this.#consumers.note(session, handle, spec, tag);
    this.#consumeAgain(session, () => true);
  }

  /**
   * Other nodes have dropped the consumers that began on a lost shard. Those that live here return. After a hang, this
   * shard may be the lost one, and then all its consumers return.
   */
  *consumeAgainAfterLoss(slot: number, sessions: Iterable<Session>): Strides {
    const { gateway } = this.#exchange;
    for (const session of sessions) {
      if (firstEngineOf(session.sender.number) === slot || slot === this.#slot)
        this.#consumeAgain(session, (ref) => ref.slot === gateway?.slot);
      yield;
    }
  }

  #consumeAgain(session: Session, isWanted: (ref: MailboxRef) => boolean): void {
    for (const { name, spec } of session.jobs.consumes?.values() ?? []) {
      const ref = this.#table.named(name);
      if (ref === undefined) this.consume(session, spec).catch(() => {});
      // The agent has not asked, so the options that other consumers have set since must stay.
      else if (isWanted(ref)) this.#follow(session, ref, NO_SETTINGS);
    }
  }

  /** Handles a consume request from another engine. `ref` is 0 if it expects no answer. */
  asked(peer: Peer, ref: number, session: number, tag: number, spec: ConsumeSpec): void {
    // The gateway has chosen this shard, so shard 0 is no candidate. See cluster/new-homes.ts.
    const sparesFirst = peer === this.#exchange.gateway && this.#slot !== 0;
    const slot = spec.of === undefined ? this.#slotOf(spec, sparesFirst) : this.#slot;
    // A mailbox of another node has the gateway's slot, and is refused below.
    if (slot !== this.#slot && slot < this.#exchange.settings.shards) {
      peer.tell(encodeControlMessage({ t: 'consume-there', ref, tag, slot }));
      return;
    }
    const isNew = !this.#isConsumer(session, spec);
    let handle: number;
    try {
      handle = this.#mailboxes.consume(session, spec, tag);
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      peer.tell(
        encodeControlMessage({
          t: 'consuming',
          ref,
          handle: 0,
          tag,
          code: error.code,
          message: error.message,
        }),
      );
      return;
    }
    if (ref === 0) return;
    this.#ready(handle, spec, isNew).then(async () => {
      const refusal = spec.of ? await this.#mailboxes.relocation.copies.refusalOf(handle) : null;
      peer.tell(encodeControlMessage({ t: 'consuming', ref, handle, tag, code: refusal, message: '' }));
      this.#exchange.tick();
    });
  }

  answered(ref: number, handle: number, tag: number, code: string | null, message: string): void {
    const asked = this.#asked.take(ref);
    if (asked !== undefined) this.#finish(asked, handle, tag, code, message);
  }

  #finish(asked: OpenConsume, handle: number, tag: number, code: string | null, message: string): void {
    const { session, isLate } = asked;
    const spec = this.#open.remove(asked);
    if (code !== null) {
      if (!isLate) this.#refuse(asked, isErrorCode(code) ? code : 'MAILBOX_UNAVAILABLE', message);
      return;
    }
    // The mailbox has attached the session. Undo that if the session no longer wants it.
    let ownTag = handle;
    if (asked.isWanted) ownTag = this.#note(session, handle, spec, tag);
    else this.#undo(asked, handle);
    if (!isLate) asked.resolve(ownTag);
  }

  peerLost(slot: number): void {
    this.#mailboxes.leaveAll(this.#exchange.whereabouts.servedBy(slot));
    this.#asked.lost(slot);
  }

  /**
   * Whether the session already consumes from this local mailbox. Then every shard already knows the mailbox.
   */
  #isConsumer(session: number, spec: ConsumeSpec): boolean {
    return this.#table.named(nameOf(spec))?.home?.consumers.has(session) ?? false;
  }

  /** Whether the agent has reconnected, and holds jobs of this local mailbox. Its old session may still have them. */
  #isBackWithJobs(spec: ConsumeSpec): boolean {
    if (!spec.isBack) return false;
    const consumers = this.#table.named(nameOf(spec))?.home?.mailbox.consumers ?? [];
    return consumers.some(({ name, inFlight }) => name === spec.consumer && inFlight > 0);
  }

  #homeOf(spec: ConsumeSpec): number {
    // In a cluster the gateway decides on which node a new mailbox is created.
    const { gateway } = this.#exchange;
    return gateway?.up && this.#table.named(nameOf(spec)) === undefined ? gateway.slot : this.#slotOf(spec);
  }

  /** The engine that has the mailbox, or else the shard of this node that is to create it. */
  #slotOf(spec: ConsumeSpec, sparesFirst = false): number {
    const known = this.#table.named(nameOf(spec));
    if (known !== undefined) return known.slot;
    // Without a journal every shard refuses, and none needs to wake for that.
    return this.#mailboxes.isOpen ? this.#homes.slotFor(nameOf(spec), sparesFirst) : this.#slot;
  }

  /** Registers a consumer and returns its tag. `tag` is its existing tag, or 0. */
  #note(session: Session, handle: number, spec: ConsumeSpec, tag: number): number {
    const name = nameOf(spec);
    // If the home is lost, the session consumes again with this spec, as the same process.
    const ownTag = this.#consumers.note(session, handle, { ...spec, isBack: true }, tag);
    this.#absences.get(session)?.handles.delete(name);
    const ref = this.#table.named(name);
    // The mailbox may have moved while its home waited for a copy. Or its home assumes the wrong tag.
    if (ref !== undefined && (ref.notice.handle !== handle || ownTag !== (tag || handle)))
      this.#follow(session, ref);
    return ownTag;
  }

  #ask(slot: number, session: Session, spec: ConsumeSpec, tag: number): Promise<number> {
    const { peers, sleepers } = this.#exchange;
    const peer = peers[slot]!;
    const asked = this.#open.add(session, spec);
    const ref = this.#asked.add(slot, asked, TIME_LIMIT);
    sleepers.whenAwake(slot, (host) => {
      if (this.#asked.peek(ref) === undefined) return;
      if (host !== slot) return this.askElsewhere(ref, tag, null);
      if (!peer.listening) this.answered(ref, 0, 0, 'MAILBOX_UNAVAILABLE', SHARD_DOWN);
      peer.tell(encodeControlMessage({ t: 'consume', ref, session: session.sender.number, tag, spec }));
      this.#exchange.tick();
    });
    return this.#waitFor(asked);
  }

  async #waitFor({ session, answer }: OpenConsume): Promise<number> {
    this.#waiting.set(session, (this.#waiting.get(session) ?? 0) + 1);
    try {
      return await answer;
    } finally {
      const left = this.#waiting.get(session)! - 1;
      if (left === 0) this.#waiting.delete(session);
      else this.#waiting.set(session, left);
    }
  }

  /** Repeats a request. Its shard has named the shard `there`, or has found no room and never got it. */
  askElsewhere(ref: number, tag: number, there: number | null): void {
    const asked = this.#asked.take(ref);
    if (asked === undefined) return;
    const spec = this.#open.remove(asked);
    this.#exchange.tick();
    if (asked.isWanted) asked.resolve(this.#attach(asked.session, spec, tag, there));
    else this.#refuse(asked, 'MAILBOX_UNAVAILABLE', SHARD_DOWN);
  }

  #giveUp(asked: OpenConsume, reason: NoAnswer): void {
    if (reason === 'lost') {
      this.#finish(asked, 0, 0, 'MAILBOX_UNAVAILABLE', SHARD_DOWN);
      return;
    }
    asked.isLate = true;
    this.#refuse(asked, 'MAILBOX_UNAVAILABLE', 'The shard of the mailbox does not answer.');
  }

  /** The requests of a whole fleet fail together when a shard dies. */
  #refuse({ reject }: OpenConsume, code: ErrorCode, message: string): void {
    this.#exchange.bursts.add(() => reject(new FlowbusError(code, message)));
  }

  /** Marks the session's open requests for a mailbox as no longer wanted. */
  #cancelRequests(session: Session, name: string | undefined): void {
    for (const asked of this.#open.of(session, name ?? ''))
      if (asked.session === session) asked.isLeft = true;
  }

  /** Detaches a session after an unwanted answer, unless it has asked again. */
  #undo({ session, name, sink, isLeft }: OpenConsume, handle: number): void {
    const { number } = session.sender;
    const current = this.#sessionOf(number);
    if (current !== null && this.#consumers.tagOf(current, name) !== 0) return;
    if (this.#open.of(session, name).length > 0) return;
    // An agent that lost its connection before the answer may still be working on messages of this mailbox.
    // Its session also ends if it has come back on another node.
    const mayReturn = session.sink !== sink && !isLeft && (!session.ended || this.#severed.has(session));
    this.#sendLeave(number, handle, mayReturn ? ADRIFT : GOODBYE);
  }

  #leaveMany(session: number, handles: readonly number[], leaving: Leaving): void {
    if (handles.length === 0) return;
    const isRunning = this.#pendingLeaves.size > 0;
    const leaves = this.#pendingLeaves.get(session) ?? new Map<number, Leaving>();
    for (const handle of handles) leaves.set(handle, leaving);
    this.#pendingLeaves.set(session, leaves);
    if (!isRunning) this.#exchange.chores.start('consumers that leave', this.#sendPendingLeaves());
  }

  *#sendPendingLeaves(): Strides {
    for (const [session, leaves] of this.#pendingLeaves) {
      for (const handle of leaves.keys()) yield this.#sendPendingLeave(session, handle);
      this.#pendingLeaves.delete(session);
    }
  }

  #sendPendingLeave(session: number, handle: number): typeof LONG_STRIDE | undefined {
    const leaving = this.#pendingLeaves.get(session)?.get(handle);
    return leaving === undefined ? undefined : this.#sendLeave(session, handle, leaving);
  }

  #sendLeave(session: number, handle: number, leaving: Leaving): typeof LONG_STRIDE | undefined {
    this.#pendingLeaves.get(session)?.delete(handle);
    const outranked = this.#mailboxes.relocation.nextLowerHome(handle);
    if (outranked !== null) this.#sendLeave(session, outranked, leaving);
    const slot = slotOfHandle(handle);
    if (slot === this.#slot) return this.#mailboxes.leave(session, numberOfHandle(handle), leaving);
    this.#exchange.peers[slot]?.tell(encodeControlMessage({ t: 'leave', session, handle, ...leaving }));
    return undefined;
  }
}

/**
 * Tracks which sessions consume from which mailbox, and under which consumer tag. A connection names a
 * mailbox by its tag. The tag is the mailbox's first handle, and stays the same when the mailbox moves.
 */
class ConsumerTags {
  /** By mailbox name: its consumers, each with its tag. */
  readonly #byName = new LargeMap<string, Map<Session, number>>();

  of(name: string): Iterable<Session> {
    return this.#byName.get(name)?.keys() ?? [];
  }

  /** The session's tag for the mailbox, or 0 if it does not consume from it. */
  tagOf(session: Session, name: string): number {
    return this.#byName.get(name)?.get(session) ?? 0;
  }

  /** Registers a consumer and returns its tag. `tag` is its existing tag, or 0. */
  note(session: Session, handle: number, spec: ConsumeSpec, tag: number): number {
    const name = nameOf(spec);
    session.jobs.consumes ??= new Map();
    let ownTag = tag === 0 ? handle : tag;
    // The tag of a moved mailbox may equal the handle of a new one.
    while ((session.jobs.consumes.get(ownTag)?.name ?? name) !== name) ownTag = (ownTag + 1) >>> 0;
    // Keep all options, in case the mailbox must be created again.
    const before = session.jobs.consumes.get(ownTag)?.spec;
    const whole = before === undefined ? spec : withEarlierOptions(spec, before);
    session.jobs.consumes.set(ownTag, { name, spec: whole, handle });
    const consumers = this.#byName.get(name);
    if (consumers === undefined) this.#byName.set(name, new Map([[session, ownTag]]));
    else if (!consumers.has(session)) consumers.set(session, ownTag);
    return ownTag;
  }

  forget(session: Session, { name }: Consumed): void {
    const consumers = this.#byName.get(name);
    consumers?.delete(session);
    if (consumers?.size === 0) this.#byName.delete(name);
  }
}
