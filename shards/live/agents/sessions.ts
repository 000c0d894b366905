/**
 * The sessions of this shard from hello to end. This file opens and resumes them, watches their heartbeats,
 * and keeps their directory records up to date.
 */

import { randomFillSync } from 'node:crypto';
import { FlowbusError } from '../../../lib/errors.js';
import type { ReadonlyLargeSet } from '../../../lib/large-map.js';
import { agentAddress } from '../../../lib/topics/topic.js';
import { type Hello, WHEN_SLOW, type WhenSlow } from '../../../lib/wire/control.js';
import { LANE_NORMAL } from '../../../lib/wire/frame.js';
import type { Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { ADRIFT, GOODBYE, type Leaving, LOST, SEVERED, SILENT } from '../control/leaving.js';
import { encodeControlMessage, type Offer } from '../control/messages.js';
import { LIMIT_AT_HELLO } from '../control/query.js';
import type { AgentRecord, AgentState, Directory, RecordChanges } from '../directory.js';
import { type Cut, recordOn } from '../routing/cut.js';
import type { Exchange } from '../routing/exchange.js';
import { ALL_TOPICS } from '../routing/holds.js';
import type { Interest } from '../routing/interest.js';
import type { Peer } from '../routing/peer.js';
import type { SenderId } from '../routing/sender-ids.js';
import { Session, type SessionState } from '../routing/session.js';
import type { Sink } from '../routing/sink.js';
import { PINGS_PER_CHECK } from '../routing/timing.js';
import { awaitBurst, awaitInput } from './earlier-input.js';
import { MeshGaps } from './mesh-gaps.js';
import { Presence } from './presence.js';
import { hangs, verdictOn } from './session-activity.js';

export interface SessionSettings {
  node: string;
  slot: number;
  /** Add this to the monotonic clock to get milliseconds since the Unix epoch. All engines use one value. */
  clockOffset: number;
  heartbeatInterval: number;
  /** How long a session outlives its connection (ms). */
  resumeWindow: number;
  maxSubscriptions: number;
}

/** The reasons for which the broker itself ends a session. */
export type GoawayCode =
  | 'AGENT_REPLACED'
  | 'CLIENT_TOO_OLD'
  | 'CONNECTION_RESET'
  | 'DISCONNECTED'
  | 'HEARTBEAT_TIMEOUT'
  | 'RIGHT_WITHDRAWN'
  | 'SHUTTING_DOWN'
  | 'SLOW_READER'
  | 'TOKEN_EXPIRED'
  | 'TOKEN_REVOKED';

/** After these, the client must not reconnect. */
const FINAL: ReadonlySet<GoawayCode | null> = new Set(['AGENT_REPLACED', 'CLIENT_TOO_OLD', 'TOKEN_REVOKED']);

/** After this many silent heartbeat intervals an agent is probed, is suspect, or counts as dead. */
const PROBE_AFTER = 1;
const SUSPECT_AFTER = 2;
const DEAD_AFTER = 3;
/** The time between two checks (ms). A shorter interval would leave no check between probe and verdict. */
const MIN_INTERVAL = 250;
/** A check this late (ms) means that this process stalled. Heartbeats may still wait unread. */
const STALL = 1000;

/** The drop reason for messages that are still queued when a session ends. */
const DROPPED_BY: Readonly<Record<GoawayCode | 'gone', Reason>> = {
  AGENT_REPLACED: Reason.notResumed,
  CLIENT_TOO_OLD: Reason.notResumed,
  CONNECTION_RESET: Reason.notResumed,
  DISCONNECTED: Reason.shardDown,
  HEARTBEAT_TIMEOUT: Reason.notResumed,
  RIGHT_WITHDRAWN: Reason.notResumed,
  SHUTTING_DOWN: Reason.shutdown,
  SLOW_READER: Reason.shed,
  TOKEN_EXPIRED: Reason.notResumed,
  TOKEN_REVOKED: Reason.notResumed,
  gone: Reason.notResumed,
};

/** Unless its machine is dead, an agent reconnects, perhaps to another node. */
const LEAVES: Readonly<Record<GoawayCode, Leaving>> = {
  AGENT_REPLACED: SEVERED,
  CLIENT_TOO_OLD: GOODBYE,
  CONNECTION_RESET: ADRIFT,
  DISCONNECTED: ADRIFT,
  HEARTBEAT_TIMEOUT: SILENT,
  RIGHT_WITHDRAWN: GOODBYE,
  SHUTTING_DOWN: ADRIFT,
  SLOW_READER: SEVERED,
  TOKEN_EXPIRED: ADRIFT,
  TOKEN_REVOKED: GOODBYE,
};

/**
 * An epoch ranks the sessions of one agent. It is the connect time in these units, which stays exact until
 * the year 2248.
 *
 * A new epoch also exceeds the highest known epoch of the agent. So wherever the older session is known, the
 * newer one wins, even if the clocks of two nodes differ. The clock alone decides on a node that has
 * restarted or has not yet heard of the older session. There, a slow clock may let the older session win for
 * as long as it lives. Both sessions never win.
 */
const EPOCHS_PER_MS = 1024;

const NO_PATTERNS: ReadonlySet<string> = new Set();

export interface Opened {
  session: Session;
  resumed: boolean;
}

export class Sessions {
  readonly presence: Presence;
  readonly meshGaps = new MeshGaps();
  /** Each check calls this for every session whose connection is paused. */
  onUnread: (session: Session) => void = () => {};
  /** Called when a connected agent loses its id to a new connection. */
  onReplaced: (agentId: string) => void = () => {};
  /** Called before a session subscribes. It may throw LIMIT_REACHED. */
  onSubscribing: (session: Session, patterns: readonly string[]) => void = () => {};
  readonly #exchange: Exchange;
  readonly #interest: Interest;
  readonly #settings: SessionSettings;
  /** The node's connection limit and the sender numbers bound all three tables. */
  readonly #byId = new Map<string, Session>();
  readonly #byAgent = new Map<string, Session>();
  readonly #byNumber = new Map<number, Session>();
  #attached = 0;
  #agents = 0;
  #held = 0;
  #stuck = 0;
  #backlogged: readonly Session[] = [];
  #hanging: readonly Session[] = [];
  /** When `check` was last called, and when it last began a round. */
  #checkedAt: number;
  #roundAt: number;
  #paused = false;
  /** How many connections are still read after `pause`. */
  #stillRead = 0;
  /** The agents that recovery routes around. */
  #avoided: ReadonlySet<string> = new Set();

  constructor(exchange: Exchange, interest: Interest, settings: SessionSettings) {
    this.#exchange = exchange;
    this.#interest = interest;
    this.#settings = settings;
    this.#checkedAt = exchange.now;
    this.#roundAt = exchange.now;
    this.presence = new Presence(exchange, (loser, winner) => this.#onOutranked(loser, winner));
  }

  get directory(): Directory {
    return this.presence.directory;
  }

  get size(): number {
    return this.#byId.size;
  }

  /** The number of sessions that had a connection at the last `check`. */
  get attached(): number {
    return this.#attached;
  }

  /** Like `attached`, but without event streams. */
  get agents(): number {
    return this.#agents;
  }

  /** The number of sessions that were held back at the last `check`. */
  get held(): number {
    return this.#held;
  }

  /** The number of sessions that were stuck at the last `check`. */
  get stuck(): number {
    return this.#stuck;
  }

  /** The connected sessions that had queued messages at the last `check`. */
  get backlogged(): readonly Session[] {
    return this.#backlogged;
  }

  /** The connected sessions that the log should name as stuck, as of the last `check`. */
  get hanging(): readonly Session[] {
    return this.#hanging;
  }

  /** True after `pause`. No new publisher may begin, because the other shards soon expect no more messages. */
  get isPaused(): boolean {
    return this.#paused;
  }

  /** Whether a connection is still read after `pause`, because its input was waiting. */
  get isStillReading(): boolean {
    return this.#stillRead > 0;
  }

  all(): IterableIterator<Session> {
    return this.#byId.values();
  }

  byNumber(number: number): Session | null {
    return this.#byNumber.get(number) ?? null;
  }

  locate(agentId: string): Session | Peer | null {
    return this.#byAgent.get(agentId) ?? this.presence.locate(agentId);
  }

  /** The agent's session, if it is on this shard and no handover is moving it. */
  settled(agentId: string): Session | null {
    const session = this.#byAgent.get(agentId);
    return session === undefined || session.cut !== null || session.isArriving ? null : session;
  }

  /** From now on these agents count as busy, whatever they say themselves. */
  avoid(agentIds: readonly string[]): void {
    const before = this.#avoided;
    this.#avoided = new Set(agentIds);
    for (const agentId of [...before, ...agentIds]) this.#markAvoided(agentId);
  }

  #markAvoided(agentId: string): void {
    const session = this.settled(agentId);
    const isAvoided = this.#avoided.has(agentId) || undefined;
    if (session !== null && session.agent.isAvoided !== isAvoided) this.update(session, { isAvoided });
  }

  /** Resolves when this shard has handled the input of the agent's connection, if it has one. */
  async awaitInputOf(agentId: string): Promise<void> {
    const session = this.#byAgent.get(agentId);
    if (session !== undefined) await awaitBurst(this.#exchange, session, LIMIT_AT_HELLO);
  }

  /**
   * Opens or resumes the session for a validated hello. The session queues messages from now on, and sends
   * them once a sink is attached. Throws LIMIT_REACHED, or OVERLOADED while the session is being handed over.
   * `cameAt` is when the hello was authorised (monotonic ms). An agent with limited rights may answer only the
   * requests of its present session.
   */
  open(hello: Hello, cameAt = this.#exchange.clock, hasLimitedRights = false): Opened {
    const resumed = hello.resume === null ? null : this.#resume(hello);
    if (resumed !== null) return resumed;
    this.#checkCount(NO_PATTERNS, hello.subscriptions);
    const exchange = this.#exchange;
    const sender = this.#numberFor(hello.agentId);
    const id = newSessionName();
    const mayAnswerEarlier = hello.resume !== null && !hasLimitedRights;
    const session = new Session(
      exchange,
      id,
      {
        ...this.#recordFor(hello, id, sender, cameAt),
        ...(!mayAnswerEarlier && { startedAt: exchange.clock }),
      },
      sender,
      hello.priority,
      hello.heartbeatInterval || this.#settings.heartbeatInterval,
    );
    session.isBack = hello.resume !== null;
    this.#byId.set(session.id, session);
    this.#byNumber.set(sender.number, session);
    const verdict = this.directory.put(session.agent, Date.now());
    if (verdict === 'full') {
      this.#forget(session);
      exchange.senders.giveBack(sender, exchange.now);
      throw new FlowbusError('LIMIT_REACHED', 'The directory is full.');
    }
    this.#byAgent.set(hello.agentId, session);
    exchange.topics.invalidate(agentAddress(hello.agentId));
    this.#interest.subscribe(session, hello.subscriptions);
    this.presence.announce(session.agent);
    return { session, resumed: false };
  }

  /**
   * Opens a session that only subscribes, such as an event stream. It has no directory record or heartbeat.
   */
  openListener(name: string, patterns: readonly string[], whenSlow: WhenSlow, sink: Sink): Session {
    const session = this.#anonymous(name, this.#exchange.senders.bus);
    this.#checkCount(NO_PATTERNS, patterns);
    this.#byId.set(session.id, session);
    this.#interest.subscribe(session, patterns, whenSlow);
    session.attach(sink);
    return session;
  }

  /**
   * Opens a session that only publishes, under `name`. The HTTP requests of one sender share its credit.
   * Throws LIMIT_REACHED.
   */
  openPublisher(name: string): Session {
    const sender = this.#numberFor(name);
    const session = this.#anonymous(name, sender);
    this.#byNumber.set(sender.number, session);
    return session;
  }

  /** Throws LIMIT_REACHED if these patterns would exceed the session's limit. */
  checkRoom(session: Session, patterns: readonly string[]): void {
    this.#checkCount(session.patterns, patterns);
    this.onSubscribing(session, patterns);
  }

  /** Subscribes to all patterns, or throws LIMIT_REACHED and subscribes to none. */
  subscribe(session: Session, patterns: readonly string[], whenSlow: WhenSlow = 'hold'): void {
    this.checkRoom(session, patterns);
    this.#interest.subscribe(session, patterns, whenSlow);
  }

  /** Changes the agent's record. No presence event follows, because subscribers would take it for an arrival. */
  update(session: Session, changes: RecordChanges): void {
    const before = session.agent;
    session.agent = { ...before, ...changes };
    this.directory.put(session.agent, Date.now());
    this.presence.tell(session.agent);
    this.presence.watch.updated(before, session.agent);
  }

  /**
   * The connection of `session` is gone. With `mayReturn`, the agent may resume within the resume window.
   * `saysGoodbye` means that the agent closed the connection in good order.
   */
  lost(session: Session, mayReturn: boolean, saysGoodbye = false): void {
    if (session.ended) return;
    if (!mayReturn || this.#settings.resumeWindow === 0) {
      if (mayReturn && session.jobs.consumes !== null)
        this.#exchange.leave(session, saysGoodbye ? GOODBYE : LOST);
      this.end(session, null, '');
      return;
    }
    session.detach(saysGoodbye);
    this.#setState(session, 'suspect');
  }

  /** Ends a session. `code` is the reason sent in the goaway, or null if the agent left by itself. */
  end(session: Session, code: GoawayCode | null, message: string): void {
    if (session.ended) return;
    session.ended = true;
    const sink = session.sink;
    session.sink = null;
    sink?.close(code, message, !FINAL.has(code));
    if (code !== null) this.#exchange.leave(session, LEAVES[code]);
    else
      this.#exchange.leave(
        session,
        session.liveness.lostAt === 0 || session.liveness.saidGoodbye ? GOODBYE : LOST,
      );
    this.#interest.leave(session);
    session.discard(DROPPED_BY[code ?? 'gone']);
    this.#forget(session);
    if (this.directory.get(session.agent.agentId)?.session === session.id) this.#setState(session, 'offline');
    // A newer session outranks this one. Other engines may not know that session, or may have seen it end,
    // and still list this one as online.
    else if (session.agent.epoch !== 0)
      this.presence.tell({ ...session.agent, state: 'offline', since: Date.now() * 1000 });
    // The number of a session that has moved returns to the shard that gave it out, see `Whereabouts`.
    if (session.sender !== this.#exchange.senders.bus && !session.hasMoved)
      this.#exchange.senders.giveBack(session.sender, this.#exchange.now);
  }

  /**
   * Opens a twin of a session that another shard offers. It queues the messages that `cut` gives it until
   * `takeOver`. Returns null if this shard cannot take the session now.
   */
  openTwin(offer: Offer, cut: Cut): Session | null {
    const { senders, topics, now } = this.#exchange;
    const record = recordOn(this.#settings.slot, offer.record);
    if (this.#paused || this.#byAgent.has(record.agentId) || this.#byNumber.has(record.sender)) return null;
    const sender = senders.adopt(record.sender, record.agentId, now);
    if (sender === null) return null;
    const session = new Session(
      this.#exchange,
      record.session,
      record,
      sender,
      offer.lane,
      offer.heartbeatInterval,
    );
    session.cut = cut;
    session.hasMoved = true;
    session.notices = [];
    session.queue.wantsOffsets = offer.wantsOffsets;
    this.#byId.set(session.id, session);
    this.#byNumber.set(sender.number, session);
    this.#byAgent.set(record.agentId, session);
    topics.invalidate(agentAddress(record.agentId));
    for (const whenSlow of WHEN_SLOW) this.#interest.subscribe(session, offer.patterns[whenSlow], whenSlow);
    return session;
  }

  /** The connection of an expected session has come. */
  takeOver(session: Session, sink: Sink, state: SessionState): void {
    session.takeOver(sink, state);
    if (this.#paused) this.#silence(session);
    const winner = this.directory.get(session.agent.agentId);
    if (winner !== null && winner.session !== session.id) this.#replace(session, winner);
    // Engines that have started since the cut have not heard of the session.
    else this.presence.tell(session.agent);
  }

  /** Ends an expected session without an event. Some engines may have made its cut, and list it here. */
  abandon(session: Session): void {
    this.#exchange.leave(session, ADRIFT);
    this.forgetMoved(session);
    this.presence.tell({ ...session.agent, state: 'offline', since: Date.now() * 1000 });
  }

  /** Forgets a session that lives on in another shard. */
  forgetMoved(session: Session): void {
    session.ended = true;
    session.sink = null;
    this.#interest.leave(session);
    session.discard(Reason.shardDown);
    this.#forget(session);
  }

  /** Called periodically. Checks heartbeats and resume windows, updates gauges, and frees sender numbers. */
  check(): void {
    const { now, chores } = this.#exchange;
    const hasStalled = (now - this.#checkedAt) >>> 0 > STALL;
    this.#checkedAt = now;
    chores.background('checking sessions', this.#checkAll(now, hasStalled));
  }

  /** Judges all sessions as of `now`, however long the round takes. */
  *#checkAll(now: number, hasStalled: boolean): Strides {
    const sinceLastRound = (now - this.#roundAt) >>> 0;
    this.#roundAt = now;
    const backlogged: Session[] = [];
    const hanging: Session[] = [];
    let oldest = now;
    let attached = 0;
    let agents = 0;
    let held = 0;
    let stuck = 0;
    let pings = 0;
    for (const session of this.#byId.values()) {
      const { sink, waitingSince } = session;
      const { lostAt } = session.liveness;
      if (waitingSince !== null && ((waitingSince - oldest) | 0) < 0) oldest = waitingSince;
      if (lostAt !== 0) {
        if (((now - lostAt) | 0) > this.#settings.resumeWindow) this.end(session, null, '');
      } else if (sink !== null && session.cut === null) {
        session.skipping?.passBacklog();
        session.skipping?.tell(sink);
        session.access?.trim(now);
        // The session may have been moving when the orders changed.
        if (session.agent.isAvoided || this.#avoided.size > 0) this.#markAvoided(session.agent.agentId);
        if (
          pings < PINGS_PER_CHECK &&
          session.liveness.roundTrip?.isDue(this.#exchange.clock, this.#byId.size)
        ) {
          pings++;
          this.#exchange.tick();
          session.liveness.roundTrip.ping(sink, this.#exchange.clock);
        }
        attached++;
        if (session.sender.number !== 0) agents++;
        if (session.credit.holds.size !== 0) held++;
        if (verdictOn(session, this.#exchange, false).state === 'stuck') stuck++;
        if (waitingSince !== null) backlogged.push(session);
        if (hangs(session, this.#exchange)) hanging.push(session);
        // A paused connection is not read, so its silence says nothing about the agent.
        if (session.credit.paused || this.#paused) session.liveness.heard = this.#exchange.now;
        if (session.credit.paused) this.onUnread(session);
        this.#checkSilence(
          session,
          sink,
          (now - session.liveness.heard) | 0,
          hasStalled ? Number.POSITIVE_INFINITY : sinceLastRound,
        );
      }
      yield;
    }
    this.#attached = attached;
    this.#agents = agents;
    this.#held = held;
    this.#stuck = stuck;
    this.#backlogged = backlogged;
    this.#hanging = hanging;
    this.#exchange.senders.settled(oldest);
    yield* this.meshGaps.tell(this.#byId.values());
    yield* this.presence.watch.expire();
    while (this.directory.expire(Date.now(), 1) > 0) yield;
  }

  /** No check saw the last `unwatched` of the `silent` milliseconds. A probe always precedes a verdict. */
  #checkSilence(session: Session, sink: Sink, silent: number, unwatched: number): void {
    const interval = Math.max(session.liveness.heartbeatInterval, MIN_INTERVAL);
    const wasProbed = silent - unwatched > interval * PROBE_AFTER;
    if (silent <= interval * PROBE_AFTER) this.#setState(session, session.isDraining ? 'suspect' : 'online');
    else if (!wasProbed || silent <= interval * SUSPECT_AFTER) sink.probe();
    else if (silent <= interval * DEAD_AFTER) {
      this.#setState(session, 'suspect');
      sink.probe();
    } else if (this.#isAtWork(session, sink, interval)) sink.probe();
    else if (session.isBehind || sink.isBehind) this.#exchange.cutOff(session);
    else this.end(session, 'HEARTBEAT_TIMEOUT', `The agent was silent for ${silent} ms.`);
  }

  /**
   * Whether a silent agent may be busy with a job. Its handler may block the process, or read nothing until
   * it is done. The agent keeps its jobs until their leases end, as long as its machine answers.
   */
  #isAtWork({ jobs }: Session, sink: Sink, interval: number): boolean {
    return jobs.mayRun(this.#exchange.now) && sink.isMachineAlive?.(interval) === true;
  }

  /** Sends the records of all agents of this shard to a peer. */
  *sync(tell: (bytes: Uint8Array) => void): Strides {
    for (const session of this.#byAgent.values()) {
      // An expected session may never come.
      if (!session.isArriving) tell(encodeControlMessage({ t: 'agent', record: session.agent }));
      yield;
    }
  }

  /**
   * Stops reading from each agent once it has no input waiting, or after `grace` ms. From now on, no agent counts as
   * dead for its silence.
   */
  pause(grace = 0): void {
    this.#paused = true;
    for (const session of this.#byId.values()) {
      if (grace > 0) this.#silenceAfterInput(session, grace);
      else this.#silence(session);
    }
  }

  #silence(session: Session): void {
    // This hold is never released. Without it, reading would resume when slow subscribers release theirs.
    session.credit.hold(ALL_TOPICS);
    session.pause();
  }

  async #silenceAfterInput(session: Session, grace: number): Promise<void> {
    this.#stillRead++;
    await awaitInput(this.#exchange, session, grace);
    this.#stillRead--;
    if (!session.ended) this.#silence(session);
  }

  attach(session: Session, sink: Sink): void {
    this.#exchange.counters[C.connects]++;
    session.attach(sink);
    if (this.#paused) this.#silence(session);
    this.#setState(session, 'online');
  }

  #resume(hello: Hello): Opened | null {
    const { session: id, received } = hello.resume!;
    const session = this.#byId.get(id);
    if (session?.agent.agentId !== hello.agentId) return null;
    // This check comes first, because a twin learns its count of messages only with its socket.
    if (session.cut !== null || session.isArriving)
      throw new FlowbusError('OVERLOADED', 'The session is moving to another shard: try again.');
    if (received > session.window.delivered) return null;
    this.checkRoom(session, hello.subscriptions);
    // The old connection may not know yet that it is dead. The resume window must not end during the hello.
    session.replace();
    session.isBack = true;
    session.liveness.lostAt = 0;
    session.lane = hello.priority;
    this.#exchange.counters[C.resumes]++;
    // A hello cannot express `whenSlow`, so existing patterns keep their choice.
    const fresh = hello.subscriptions.filter((pattern) => !session.patterns.has(pattern));
    this.#interest.subscribe(session, fresh);
    return { session, resumed: true };
  }

  /**
   * Returns how many messages an admitted agent has missed, or -1 if its old session is gone. Call this just
   * before `attach`. Until then, an earlier connection of the agent may still take messages and lose them.
   */
  missedBy({ session, resumed }: Opened, resume: Hello['resume']): number {
    if (resume === null) return 0;
    if (!resumed) return -1;
    if (session.sink !== null) session.replace();
    return session.window.resume(resume.received, session.queue.takeMissed());
  }

  /** Throws LIMIT_REACHED. */
  #numberFor(name: string): SenderId {
    const { senders, now } = this.#exchange;
    let sender = senders.allot(name, now);
    const since = sender === null ? senders.awaited : null;
    if (since !== null) {
      // A stuck agent pins the numbers of all senders that left while its messages waited. Shed its queue.
      for (const session of this.#byId.values()) session.shedSince(since);
      this.#exchange.releaseNumbers(this.#byId.values());
      sender = senders.allot(name, now);
    }
    if (sender === null) throw new FlowbusError('LIMIT_REACHED', 'This shard has no sender number left.');
    return sender;
  }

  #checkCount(had: ReadonlyLargeSet<string>, patterns: readonly string[]): void {
    const most = this.#settings.maxSubscriptions;
    if (had.size + patterns.length <= most) return;
    const fresh = new Set(patterns.filter((pattern) => !had.has(pattern)));
    if (had.size + fresh.size > most)
      throw new FlowbusError('LIMIT_REACHED', `An agent may have ${most} subscriptions.`);
  }

  #anonymous(name: string, sender: SenderId): Session {
    const id = newSessionName();
    const record: AgentRecord = {
      agentId: name,
      agentType: name,
      capabilities: [],
      node: this.#settings.node,
      shard: this.#settings.slot,
      state: 'online',
      since: Date.now() * 1000,
      metadata: '{}',
      session: id,
      epoch: 0,
      sender: sender.number,
    };
    return new Session(this.#exchange, id, record, sender, LANE_NORMAL, Number.POSITIVE_INFINITY);
  }

  #recordFor(hello: Hello, session: string, sender: SenderId, cameAt: number): AgentRecord {
    return {
      agentId: hello.agentId,
      agentType: hello.agentType,
      capabilities: hello.capabilities,
      node: this.#settings.node,
      shard: this.#settings.slot,
      state: 'online',
      since: Date.now() * 1000,
      metadata: hello.metadata,
      ...(hello.offers !== undefined && { offers: hello.offers }),
      ...(this.#avoided.has(hello.agentId) && { isAvoided: true }),
      session,
      epoch: this.epochFor(hello.agentId, cameAt),
      sender: sender.number,
    };
  }

  /** The epoch for a hello that came at `clock` (monotonic ms). */
  epochFor(agentId: string, clock: number): number {
    const time = Math.floor((this.#settings.clockOffset + clock) * EPOCHS_PER_MS);
    return Math.max(this.directory.get(agentId)?.epoch ?? 0, time) + 1;
  }

  /** An agent has two sessions. Ends the older one if it is on this shard. */
  #onOutranked(loser: AgentRecord, winner: AgentRecord): void {
    if (loser.node !== this.#settings.node || loser.shard !== this.#settings.slot) return;
    const session = this.byNumber(loser.sender);
    // The connection of an expected session must come first, to learn why it ends.
    if (session?.id === loser.session && !session.isArriving) this.#replace(session, winner);
  }

  #replace(session: Session, winner: AgentRecord): void {
    const { agentId } = winner;
    // If the old session has no connection, the agent has simply restarted.
    if (session.sink !== null) {
      this.#exchange.counters[C.agentsReplaced]++;
      this.onReplaced(agentId);
    }
    this.end(
      session,
      'AGENT_REPLACED',
      `Agent ${agentId} connected again, to shard ${winner.shard} of ${winner.node}.`,
    );
  }

  #forget(session: Session): void {
    this.#byId.delete(session.id);
    if (this.byNumber(session.sender.number) === session) this.#byNumber.delete(session.sender.number);
    if (session.hasMoved) session.sender.leftAt = this.#exchange.now;
    if (this.#byAgent.get(session.agent.agentId) === session) this.#byAgent.delete(session.agent.agentId);
    this.#exchange.topics.invalidate(agentAddress(session.agent.agentId));
  }

  #setState(session: Session, state: AgentState): void {
    if (session.agent.state === state) return;
    const before = session.agent;
    session.agent = { ...session.agent, state, since: Date.now() * 1000 };
    this.directory.put(session.agent, Date.now());
    if (state === 'offline' || before.state === 'offline') this.presence.announce(session.agent);
    else this.presence.tell(session.agent);
    this.presence.watch.updated(before, session.agent);
  }
}

const NAME_BYTES = 12;
/** Each draw of random bytes is slow, so one draw serves many names. */
const NAMES_PER_DRAW = 64;

const randomBytes = Buffer.alloc(NAMES_PER_DRAW * NAME_BYTES);
let usedBytes = randomBytes.length;

/** Returns 96 random bits as 16 characters of base64url. The name is a secret: it resumes the session. */
export function newSessionName(): string {
  if (usedBytes === randomBytes.length) {
    randomFillSync(randomBytes);
    usedBytes = 0;
  }
  usedBytes += NAME_BYTES;
  return randomBytes.toString('base64url', usedBytes - NAME_BYTES, usedBytes);
}
