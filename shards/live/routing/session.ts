/**
 * A session is one agent on this shard: its subscriptions, its queued messages and its credit to publish. It
 * outlives a lost connection for the resume window. The current connection is the session's sink.
 *
 * Each part owns its state. The session ties the parts to the sink, and writes the queue to it.
 */

import { LargeSet } from '../../../lib/large-map.js';
import type { Identity } from '../../../lib/security/identity.js';
import type { Behind } from '../../../lib/wire/behind.js';
import type { WhenSlow } from '../../../lib/wire/control.js';
import { hasTimedJob, leaseOf } from '../../../lib/wire/delivery.js';
import {
  FrameType,
  HEADER_SIZE,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
  URGENT_ALLOWANCE,
} from '../../../lib/wire/frame.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { Chunk } from '../../base/queues/chunks.js';
import { Lanes, type LanesOwner } from '../../base/queues/lanes.js';
import { PressureState } from '../../base/queues/pressure.js';
import { monotonic } from '../../base/runtime/monotonic.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { ADRIFT, type Leaving, SEVERED } from '../control/leaving.js';
import type { AgentRecord } from '../directory.js';
import type { Access, AccessState } from './access.js';
import { Credit, type CreditState } from './credit.js';
import type { Cut } from './cut.js';
import type { Flushable } from './flushes.js';
import { Jobs, type JobsState } from './jobs.js';
import { KnownIds } from './known-ids.js';
import { Liveness } from './liveness.js';
import { markUnkeptRuns } from './offsets.js';
import { OutgoingQueue, type QueueParts } from './outgoing-queue.js';
import { Overtaking } from './overtaking.js';
import type { Rate } from './rate.js';
import type { Run } from './run.js';
import { SendWindow, type WindowState } from './send-window.js';
import type { SenderId, SenderIds } from './sender-ids.js';
import type { Sink } from './sink.js';
import { Skipping } from './skipping.js';
import { type PressureParts, SubscriberPressure } from './subscriber-pressure.js';
import { Tally, type TallyState } from './tally.js';

/** What a session builds its parts from, and the three calls that it makes upward. */
export interface SessionHost extends QueueParts, PressureParts {
  readonly senders: SenderIds;
  isKept(bytes: Uint8Array, start: number): boolean;
  cutOff(session: Session): void;
  leave(session: Session, leaving: Leaving): void;
}

/** A replay of the history to one session. */
export interface SessionReplay {
  readonly patterns: readonly string[];
  /** Queues up to `allowance` bytes. If the socket is empty, one larger message may go too. */
  feed(allowance: number, socketEmpty: boolean): Feed;
  /** Called when the replay has caught up and its last message has left. Live messages follow. */
  finish(): void;
}

/** The fields that a new shard takes over as they are. */
const CARRIED = [
  'taken',
  'isDraining',
  'isBack',
  'hearsOfDuplicates',
  'confirms',
  'readsStandIns',
  'readsCompact',
  'takesInvitations',
  'hasTimedJobs',
] as const;
type Own = Pick<Session, (typeof CARRIED)[number]>;

/** The part of a session that travels with its connection when it is handed over. */
export interface SessionState {
  readonly carried: Own & WindowState & Pick<Liveness, 'heard'> & Pick<OutgoingQueue, 'expedited'>;
  readonly behind: readonly string[];
  readonly missed: number;
  readonly jobs: JobsState;
  readonly credit: CreditState;
  readonly tally: TallyState;
  readonly identity: Identity | null;
  readonly access: AccessState | undefined;
}

/** The result of `feed`. */
export const Feed = {
  /** Other shards must answer before the replay begins. */
  joins: 0,
  /** Nothing is ready yet. */
  waits: 1,
  goesOn: 2,
  caughtUp: 3,
} as const;
export type Feed = (typeof Feed)[keyof typeof Feed];

/** The most unsent bytes in a socket. Further bytes wait in the lanes, where urgent messages can overtake. */
const MAX_UNSENT = 64 * 1024;
/** While a write is under way, another one smaller than this is not worth its system call. */
const MIN_ROOM = 16 * 1024;
/** The most bytes written to one connection in one cycle. */
const CYCLE_BYTES = 256 * 1024;
/** A delivery of more jobs than this counts as a backlog, see `touchBacklog`. */
const FEW_JOBS = 16;
/** While more bytes of answers than this are queued, the client's next requests are not read. */
const MANY_ANSWERS = 256 * 1024;
/**
 * A client with more bytes of queued answers is cut off. There is room to refuse all its pending publishes.
 */
const MAX_ANSWERS = 32 * 1024 * 1024;

export class Session implements LanesOwner, Flushable {
  readonly id: string;
  readonly sender: SenderId;
  agent: AgentRecord;
  /** Null for the session of a linked node or an HTTP sender, and for a twin until its handover ends. */
  identity: Identity | null = null;
  /** Null unless the token has rights or the node has a rights file. */
  access: Access | null = null;
  /** Null if the agent may publish as fast as it can. */
  rate: Rate | null = null;
  readonly patterns = new LargeSet<string>();
  readonly lanes: Lanes;
  readonly pressure: SubscriberPressure;
  readonly queue: OutgoingQueue;
  readonly ids: KnownIds;
  readonly window = new SendWindow();
  readonly liveness: Liveness;
  readonly jobs = new Jobs();
  readonly credit: Credit;
  readonly tally = new Tally();
  sink: Sink | null = null;
  /** Whether the session waits in each queue of `Flushes`. */
  flushesSoon = false;
  flushesLater = false;
  /** A broadcast was queued, and no flush has emptied the lanes since. */
  hasBroadcast = false;
  /** A job with a time to live was queued, and no flush has emptied the lanes since. */
  hasTimedJobs = false;
  /** The default lane of the agent's publishes. */
  lane: number;
  /** How many messages the agent has published that expect neither an ack nor a reply. */
  taken = 0;
  /** The agent takes no new work, so the directory shows it as suspect. */
  isDraining = false;
  ended = false;
  /** The agent had a connection or a session before, and may still be working on jobs from it. */
  isBack = false;
  /** Whether acks tell the client which assured messages were duplicates. */
  hearsOfDuplicates = false;
  /** Whether the agent has `Ability.confirms`. */
  confirms = false;
  /** The client has announced that it reads large and packed payloads. */
  readsStandIns = false;
  /** See `ConsumeSpec.readsCompact`. */
  readsCompact = false;
  /** The client can move to another node while it is busy with tasks. */
  takesInvitations = false;
  /** The running replays. They take turns. */
  replays: Set<SessionReplay> | null = null;
  #isReplaying = false;
  /** Called after each flush while last values wait for room in its queue. */
  onFlushed: (() => void) | null = null;
  /** The subscriptions that never hold a publisher, by pattern. `skipping` has the messages that they keep. */
  skips: Map<string, SkippingSubscription> | null = null;
  skipping: Skipping | null = null;
  /**
   * The number of the last route that included the session. It keeps a route from listing the session twice.
   */
  routeMark = 0;
  /** Non-null while the session is being handed over to or from this shard. */
  cut: Cut | null = null;
  /** The session is being handed over, or was before. */
  hasMoved = false;
  /** Requests of the agent that change the session and are not finished. They keep it on this shard. */
  unfinished = 0;
  /** Notices for a connection that is still on its way here. Null unless the session is arriving. */
  notices: ((sink: Sink) => void)[] | null = null;
  /** An upper bound of the queued answers (bytes). Other control frames share their queue. */
  #answers = 0;
  readonly #host: SessionHost;

  constructor(
    host: SessionHost,
    id: string,
    agent: AgentRecord,
    sender: SenderId,
    lane: number,
    heartbeat: number,
  ) {
    const { settings } = host;
    this.#host = host;
    this.id = id;
    this.sender = sender;
    this.agent = agent;
    this.lane = lane;
    this.lanes = new Lanes(host.pool, this);
    this.pressure = new SubscriberPressure(host, settings.backlog);
    this.ids = new KnownIds(host.topicIds, host.senders, this.lanes, this);
    this.queue = new OutgoingQueue(host, this);
    this.liveness = new Liveness(heartbeat, host.cycle.now);
    this.credit = new Credit(settings.window, settings.maxPayload, this);
  }

  /** Sets the mode of a pattern, and returns what routes list for it. */
  subscriberFor(pattern: string, whenSlow: WhenSlow): Session | SkippingSubscription {
    this.skips?.delete(pattern);
    if (whenSlow === 'hold') return this;
    const subscription = new SkippingSubscription(this, whenSlow);
    this.skipping ??= new Skipping(this.#host, this.queue, this.window);
    this.skips = (this.skips ?? new Map()).set(pattern, subscription);
    return subscription;
  }

  // From the lanes to the connection.

  /** Whether this shard delivers the run. During a handover, the other shard may do so instead. */
  takes(run: Run): boolean {
    return (this.cut === null || this.cut.admits(run)) && (this.access === null || this.access.takes(run));
  }

  /** Asks to be flushed at the end of this cycle. */
  touch(): void {
    this.#host.cycle.flushes.soon(this);
  }

  /** Asks for a flush of the backlog. New messages of other sessions go first, unless something urgent waits here. */
  touchBacklog(): void {
    if (this.lanes.hasUrgent) this.touch();
    else this.#host.cycle.flushes.later(this);
  }

  /** Writes as much as the connection has room for. */
  flush(now: number): void {
    const sink = this.sink;
    if (sink === null || sink.isClosing) return;
    if (this.pressure.state !== PressureState.shedding) this.#reportGap();
    this.#drain(sink, now);
    if (this.lanes.empty) {
      this.hasBroadcast = false;
      this.hasTimedJobs = false;
    }
    if (this.replays !== null && !this.#isReplaying && this.lanes.empty)
      this.#host.cycle.chores.start(`replay for ${this.agent.agentId}`, this.#feedReplays());
  }

  /** Moves chunks from the lanes to the connection, until it is full or has had its portion of this cycle. */
  #drain(sink: Sink, now: number): void {
    const lanes = this.lanes;
    const before = lanes.bytes;
    const { overtaking } = this.pressure;
    if (overtaking?.isDue) overtaking.search(this.queue.wantsOffsets);
    let left = sink.cycleBytes ?? CYCLE_BYTES;
    while (!lanes.empty && left > 0) {
      const unsent = sink.unsent;
      const room = MAX_UNSENT - unsent;
      if (room < MIN_ROOM && unsent !== 0) break;
      const chunk = this.#next(unsent === 0 ? this.#host.pool.largest : room, now);
      if (chunk === null) break;
      left -= chunk.size;
      this.#send(sink, chunk);
    }
    if (this.#answers > lanes.control.bytes) {
      // The client is reading, so it is alive, although its own messages are not being read.
      if (this.isBehind) this.liveness.heard = now;
      this.#answers = lanes.control.bytes;
    }
    if (lanes.bytes !== before) {
      const isOver = this.#eased(now);
      // Report the gap now: with empty lanes there may be no further flush.
      if (isOver) this.#reportGap();
      this.skipping?.catchUp();
    }
    // The next flush comes when the socket has room, or when the agent raises its send limit. If both have
    // room already, flush again in the next cycle.
    if ((left <= 0 && !lanes.empty && sink.unsent === 0) || overtaking?.isDue) this.touchBacklog();
    this.onFlushed?.();
  }

  #reportGap(): void {
    const missed = this.queue.takeMissed();
    if (missed !== 0) this.sink?.gap(missed, 'shed');
  }

  #send(sink: Sink, chunk: Chunk): void {
    const { cycle, traffic } = this.#host;
    if (this.ids.mayLack && chunk.frames !== 0) {
      // `#next` has emptied the control lane before this chunk.
      this.ids.announceAllOf(chunk);
      this.spillAnswers(sink);
      this.ids.mayLack = this.lanes.bytes !== 0;
    }
    this.window.handed += chunk.size;
    this.window.delivered += chunk.frames;
    traffic.countOut(chunk.frames, chunk.size);
    this.access?.sending(chunk, cycle.now);
    if (chunk.weight !== 0 && !sink.isNode)
      traffic.recordLiveLatency(monotonic() - chunk.origin + this.liveness.oneWay(), chunk.weight);
    sink.send(chunk);
  }

  /** Handles a WebSocket pong. Only the pings of `roundTrip` have a payload. */
  ponged(payload: Buffer, helloDelay: number): void {
    if (payload.length === 0) this.tally.answered(this.#host.cycle.clock);
    else this.liveness.roundTrip?.onPong(payload, this.#host.cycle.clock, helloDelay);
  }

  /** Takes the next chunk of at most `room` bytes that the send limit allows. Null if there is none. */
  #next(room: number, now: number): Chunk | null {
    const { lanes, window } = this;
    const answers = lanes.control.bytes;
    // Control frames leave alone. Otherwise an old announcement could follow and override one of `announceAllOf`.
    if (this.ids.mayLack && answers !== 0) return lanes.take(Math.min(room, answers), now);
    const ahead = Math.min(window.sendLimit - window.handed - answers, this.sink?.cycleBytes ?? room);
    if (ahead >= room) return lanes.take(room, now);
    if (ahead > 0) return lanes.take(Math.min(room, answers + ahead), now, room);
    const allowance = window.reach - window.handed - answers + URGENT_ALLOWANCE;
    const beyond = Math.max(this.queue.advanceExpedited(), allowance);
    return lanes.takeUrgent(Math.min(room, answers + beyond), now);
  }

  /** Updates the pressure after bytes have left. Returns true if the pressure has just ended. */
  #eased(now: number): boolean {
    const { pressure } = this;
    if (pressure.state === PressureState.open) return false;
    // If the agent sets a send limit, only raising that limit counts as progress.
    if (this.window.sendLimit === Number.POSITIVE_INFINITY) pressure.progress(now);
    return pressure.drained(this.lanes.bytes, this.queue.byteWeight);
  }

  /**
   * The agent accepts messages until `sendLimit` bytes were sent on this connection. Without `isProgress`, it
   * has only handled bytes that passed its waiting messages.
   */
  setSendLimit(sendLimit: number, isProgress = true): void {
    this.window.limit(sendLimit);
    if (isProgress) this.pressure.progress(this.#host.cycle.now);
    if (!this.lanes.empty) this.touchBacklog();
  }

  /** The handlers of `patterns` are behind, so other topics may overtake theirs until `limit` bytes were sent. */
  setOvertaking({ patterns, limit }: Behind): void {
    const { pressure } = this;
    this.window.overtakeLimit = limit;
    if (patterns.length === 0) pressure.overtaking = null;
    else if (patterns.join(' ') !== pressure.overtaking?.patterns.join(' '))
      pressure.overtaking = new Overtaking(patterns, this.#host.topicIds, this);
    if (!this.lanes.empty) this.touchBacklog();
  }

  /** Stops reading the connection. That lifts the send limit, because the agent could no longer raise it. */
  pause(): void {
    this.sink?.pause();
    this.setSendLimit(Number.POSITIVE_INFINITY);
  }

  // Other traffic, from mailboxes, the history and the connection itself.

  /**
   * Queues deliver frames, or a message from the history. `frames` is 1 if losing the message counts as a
   * gap, and 0 if it would be redelivered. Returns false if the backlog is full: a mailbox should then try
   * another consumer.
   */
  deliver(lane: number, src: Uint8Array, start: number, end: number, frames: number): boolean {
    if (!this.queue.fits(end - start)) return false;
    this.lanes.append(lane, src, start, end, frames, false, 0);
    const { jobs } = this.tally;
    if (src[start + OFFSET_TYPE] === FrameType.deliver) {
      this.jobs.lastJobAt = this.#host.cycle.now;
      this.queue.noteJob();
      for (let at = start; at < end; at += readU32(src, at + OFFSET_TOTAL)) this.tally.jobs++;
      this.hasTimedJobs ||= hasTimedJob(src, start, end);
      this.jobs.note(readU32(src, start + HEADER_SIZE), leaseOf(src, start + HEADER_SIZE));
    } else this.pressure.overtaking?.noteValue(end - start);
    if (this.tally.jobs - jobs > FEW_JOBS) this.touchBacklog();
    else this.touch();
    return true;
  }

  /** Queues an answer, which is a complete control frame, ahead of all messages. */
  control(frame: Uint8Array): void {
    if (this.#answers > MAX_ANSWERS) {
      this.#host.cutOff(this);
      return;
    }
    this.#answers += frame.length;
    this.lanes.appendControl(frame);
    this.touch();
  }

  /** The session is a twin, whose connection is still on another shard. */
  get isArriving(): boolean {
    return this.notices !== null;
  }

  /** Passes a notice to the connection, if there is one or one is being handed over. */
  notify(notice: (sink: Sink) => void): void {
    if (this.sink !== null) notice(this.sink);
    else this.notices?.push(notice);
  }

  /** Counts the request as `unfinished` until it settles. */
  stayUntil<T>(request: Promise<T>): Promise<T> {
    const finish = (): void => {
      this.unfinished--;
    };
    this.unfinished++;
    request.then(finish, finish);
    return request;
  }

  /** Whether the client has to read some of its answers before more of its requests are read. */
  get isBehind(): boolean {
    return this.#answers > MANY_ANSWERS;
  }

  /** Ends when the replays have to wait. The next flush starts it again. */
  *#feedReplays(): Strides {
    this.#isReplaying = true;
    // Many sessions may be flushed in one cycle.
    yield LONG_STRIDE;
    while (this.sink !== null && this.#replay(this.sink, this.#host.cycle.now)) yield;
    this.#isReplaying = false;
  }

  /**
   * Feeds one replay, and returns false if none can go on. It only feeds into empty lanes. That keeps the
   * history in order, and no live message overtakes its end.
   */
  #replay(sink: Sink, now: number): boolean {
    this.#drain(sink, now);
    const { unsent } = sink;
    const room = MAX_UNSENT - unsent - MIN_ROOM;
    const { replays } = this;
    if (replays === null || !this.lanes.empty || room < MIN_ROOM) return false;
    for (const replay of replays) {
      const feed = replay.feed(room, unsent === 0);
      // The SDK reads without a limit until a new replay begins. Older replays would overfill it meanwhile.
      if (feed === Feed.joins) return false;
      if (feed === Feed.waits) continue;
      // Move it to the back. A client that asked for another replay may handle nothing until that one begins.
      replays.delete(replay);
      replays.add(replay);
      this.#drain(sink, now);
      if (feed === Feed.caughtUp && this.lanes.empty && replays.has(replay)) replay.finish();
      return true;
    }
    return false;
  }

  /** Drops the whole backlog if any of it has waited since `time`. A gap notice tells the agent. */
  shedSince(time: number): void {
    const since = this.waitingSince;
    if (since === null || ((since - time) | 0) > 0) return;
    this.skipping?.clear();
    this.queue.shedAll();
  }

  /** No queued message is older than this (monotonic ms, low 32 bits). Null if none is queued. */
  get waitingSince(): number | null {
    const since = this.lanes.bytes === 0 ? null : this.lanes.since;
    const kept = this.skipping === null ? null : this.skipping.since;
    return since === null || (kept !== null && ((kept - since) | 0) < 0) ? kept : since;
  }

  onExpired(bytes: Uint8Array, start: number): void {
    this.#host.traffic.dropped(bytes, start, Reason.expired, 1);
  }

  /** Drops the whole backlog, and releases the publishers that it held. */
  discard(reason: Reason): void {
    this.queue.discard(reason);
    this.skipping?.clear();
    this.pressure.release();
  }

  // Connections that come and go.

  /** Attaches a new connection. It knows no ids yet, and starts with fresh credit. */
  attach(sink: Sink): void {
    if (this.sink !== null) this.replace();
    this.sink = sink;
    this.hearsOfDuplicates = false;
    this.liveness.connected(this.#host.cycle.now);
    this.credit.renew();
    this.window.renew();
    this.ids.renew(sink.announces);
    this.tally.checkedAt = 0;
    this.queue.expedited = null;
    this.pressure.drained(0);
    if (this.queue.wantsOffsets && sink.announces)
      markUnkeptRuns(this.lanes, (bytes, start) => this.#host.isKept(bytes, start));
    if (!this.lanes.empty) this.touch();
  }

  /** The connection is lost. The backlog stays, sheds messages when it is full, and holds no publisher. */
  detach(saysGoodbye = false): void {
    this.sink = null;
    this.ids.announces = false;
    this.liveness.lost(this.#host.cycle.now, saysGoodbye);
    this.#host.leave(this, saysGoodbye ? ADRIFT : SEVERED);
    this.lanes.control.clear();
    this.#answers = 0;
    this.pressure.shed();
    this.pressure.overtaking = null;
  }

  /** Closes a connection that still seems alive, because the agent has opened another. */
  replace(): void {
    const sink = this.sink;
    this.detach();
    sink?.close(
      'AGENT_REPLACED',
      `Agent ${this.agent.agentId} resumed its session on another connection.`,
      false,
    );
  }

  // Handing over.

  /** Gives the connection all queued control frames, however much it has not sent yet. */
  spillAnswers(sink: Sink): void {
    const { lanes } = this;
    while (lanes.control.bytes !== 0) this.#send(sink, lanes.control.shiftChunk()!);
  }

  /** All that the new shard must know of the session's past. */
  state(): SessionState {
    const own = Object.fromEntries(CARRIED.map((name) => [name, this[name]])) as Own;
    return {
      carried: { ...own, ...this.window, heard: this.liveness.heard, expedited: this.queue.expedited },
      behind: this.pressure.overtaking?.patterns ?? [],
      missed: this.queue.missed,
      jobs: this.jobs.state(),
      credit: this.credit.state(),
      tally: this.tally.state(),
      identity: this.identity,
      access: this.access?.state,
    };
  }

  /** Goes on where the old shard stopped. Messages and jobs may have come here meanwhile. */
  takeOver(sink: Sink, { carried, behind, missed, jobs, credit, tally }: SessionState): void {
    this.attach(sink);
    // A job with a time to live may have reached the twin already.
    const { hasTimedJobs } = this;
    Object.assign(this, Object.fromEntries(CARRIED.map((name) => [name, carried[name]])));
    this.hasTimedJobs ||= hasTimedJobs;
    this.liveness.heard = carried.heard;
    this.window.takeOver(carried);
    if (carried.expedited !== null) this.queue.expedite(carried.expedited);
    this.setOvertaking({ patterns: behind, limit: carried.overtakeLimit });
    this.credit.takeOver(credit);
    this.tally.takeOver(tally);
    this.queue.missing(missed);
    this.jobs.takeOver(jobs);
    for (const notice of this.notices ?? []) notice(sink);
    this.notices = null;
  }
}

/** One skipping pattern of a session. Routes list it in place of the session. */
export class SkippingSubscription {
  readonly session: Session;
  /** True for `latest`, false for `skip`. */
  readonly keepsLatest: boolean;

  constructor(session: Session, whenSlow: Exclude<WhenSlow, 'hold'>) {
    this.session = session;
    this.keepsLatest = whenSlow === 'latest';
  }
}
