/**
 * Another node, as the gateway sees it while they are connected. The node is a session like an agent's,
 * and its agents' patterns are its subscriptions. This class also tells the node what the
 * local agents subscribe to.
 */

import { LargeSet } from '../../../lib/large-map.js';
import { MAX_NODE_BATCH, type NodeConnection, type NodeStatus } from '../../../lib/mesh.js';
import { abilitiesFrame } from '../../../lib/wire/abilities.js';
import { avroControl } from '../../../lib/wire/avro.js';
import type { ControlKind } from '../../../lib/wire/control.js';
import { holdFrame } from '../../../lib/wire/flow.js';
import { Encoding, FrameType, LANE_NORMAL } from '../../../lib/wire/frame.js';
import { LiveOffsets } from '../../../lib/wire/past.js';
import { utf8 } from '../../../lib/wire/text.js';
import { controlFrame, encodeControl } from '../../../lib/wire/writer.js';
import type { Chunk } from '../../base/queues/chunks.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { Holds } from '../../live/routing/holds.js';
import { packOffset } from '../../live/routing/offsets.js';
import type { Run } from '../../live/routing/run.js';
import type { SenderId } from '../../live/routing/sender-ids.js';
import { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import { ForeignIds, type ForeignSender, type ForeignSenders } from './foreign-ids.js';
import type { ToldSetup } from './node-setup.js';
import { TIMING_FRAME, writeTiming } from './timing-frames.js';

/** At most this many bytes of control frames are queued. Further changes wait as a bounded difference. */
const CONTROL_ROOM = 128 * 1024;
/**
 * A frame takes about this many UTF-16 units of patterns, counting `PER_PATTERN` extra for each. That is at
 * most 13 KiB and 512 patterns, which fit into the smallest `maxPayload`.
 */
const PATTERN_UNITS = 4 * 1024;
const PER_PATTERN = 8;
/** A new connection is told this many local patterns in a cycle. */
const PATTERNS_PER_CYCLE = 512;

/** This many notices, of at most 1.5 KiB each, fit into the smallest `maxPayload`. */
const MAILBOXES_PER_FRAME = 8;
const MAILBOX_FRAMES_PER_CYCLE = 8;

const NO_TOPICS: ReadonlySet<string> = new Set();

/** How long the connection's round trip is cached (ms). */
const ROUND_TRIP_AGE = 1000;
/** Joins a `timing` frame and its chunk, because a batch of its own would cost one more write. */
const TIMED_BATCH = new Uint8Array(MAX_NODE_BATCH);

/** What a node needs of the gateway, whose classes describe each member. */
interface NodeHost {
  readonly agents: { nodes(): readonly { readonly node: string; readonly roundTrip?: number | null }[] };
  readonly values: { tellAll(node: RemoteNode): void; resume(node: RemoteNode): void };
  readonly mailboxes: {
    readonly knowsAll: boolean;
    tellOf(node: RemoteNode, handles: readonly number[], first: boolean, last: boolean): void;
  };
  wants(pattern: string): boolean;
  scheduleFlush(node: RemoteNode): void;
}

export class RemoteNode implements Sink {
  readonly announces = true;
  readonly isNode = true;
  readonly connection: NodeConnection;
  readonly session: Session;
  readonly ids: ForeignIds;
  /** The versions of the last values that the node sends. */
  readonly versions = new LiveOffsets();
  /** The local senders that the node's subscribers hold back. */
  readonly holding: Holds;
  /** The node has sent all its subscriptions. */
  synced = false;
  /** The number of barriers raised so far. */
  raised = 0;
  /** The node answers barriers in time. */
  answers = true;
  /** The node has answered a barrier, and therefore all requests before it. */
  hasAnswered = false;
  /** Settles when the node's questions about the local history have been answered. */
  historyAnswered: Promise<unknown>;
  /** The node's protocol number. 0 until its first batch has come. */
  protocol = 0;
  /** The node's latest status, or null if it has sent none. */
  status: NodeStatus | null = null;
  /** The node's latest setup, and the last one that it was told of this node. */
  setup: ToldSetup | undefined;
  toldSetup: ToldSetup | undefined;
  /** How far the node's clock is ahead of this one's (ms). Undefined before its first reading. */
  clockAhead: number | undefined;
  /** When the node was last told the time of day (monotonic ms). */
  toldTimeAt = Number.NEGATIVE_INFINITY;
  /** The mesh has not heard from the node for a while. Mailboxes with a placement go on without it, but it may return on this connection. */
  isSuspect = false;
  isFlushScheduled = false;
  /** When the connection began (monotonic ms). */
  readonly begunAt: number;
  readonly #exchange: Exchange;
  readonly #host: NodeHost;
  /** The local patterns that the node knows of, and the patterns that may have changed since. */
  readonly #told = new LargeSet<string>();
  readonly #changed = new Set<string>();
  /** Null once the list from `tellAllPatterns` has been read. */
  #unreadPatterns: Iterator<string> | null = null;
  /** The holds on its senders that the node knows of, and the senders whose holds may have changed since. */
  readonly #heldThere = new Map<ForeignSender, ReadonlySet<string>>();
  readonly #holds: Set<ForeignSender>;
  /** The mailboxes that still have to be reported, and the progress of the complete list. */
  readonly #mailboxes = new Set<number>();
  readonly #manyMailboxes: Iterator<number>[] = [];
  #toldMailboxes: 'nothing' | 'some' | 'all' = 'nothing';
  /** Last values wait for room in the node's queue. */
  awaitsValues = false;
  /** The last barrier that was sent. */
  #toldBarrier = 0;
  /** The node's last barrier that all local shards have passed, and the last one that was answered. */
  #passed = 0;
  #toldPassed = 0;
  #needsIds = false;
  #roundTrip = 0;
  #roundTripAt = Number.NEGATIVE_INFINITY;

  constructor(exchange: Exchange, connection: NodeConnection, senders: ForeignSenders, host: NodeHost) {
    this.#exchange = exchange;
    this.#host = host;
    this.connection = connection;
    this.session = nodeSession(
      exchange,
      connection.node,
      senders.allot(connection.node) ?? exchange.senders.bus,
    );
    this.ids = new ForeignIds(exchange, senders, (sender) => {
      this.#holds.add(sender);
      this.#scheduleFlush();
    });
    this.holding = new Holds(exchange);
    this.historyAnswered = Promise.resolve();
    this.begunAt = exchange.clock;
    this.#holds = new Set();
    this.session.attach(this);
    this.tell(abilitiesFrame(0));
  }

  get name(): string {
    return this.connection.node;
  }

  /** Its mailboxes go on without it, and it may never answer for them. */
  get isFailing(): boolean {
    return this.isSuspect || this.status?.givesUp === true;
  }

  /** The estimated time of a batch between the two nodes (ms). */
  oneWay(): number {
    const { clock } = this.#exchange;
    if (clock - this.#roundTripAt >= ROUND_TRIP_AGE) {
      this.#roundTripAt = clock;
      this.#roundTrip = this.#host.agents.nodes().find(({ node }) => node === this.name)?.roundTrip ?? 0;
    }
    return this.#roundTrip / 2;
  }

  // Updates for the node. Each is the difference between the present state and what the node knows, so a slow
  // connection does not make them pile up.

  /** These patterns may have gained their first local subscriber, or lost their last. */
  changed(patterns: Iterable<string>): void {
    for (const pattern of patterns) this.#changed.add(pattern);
    this.#scheduleFlush();
  }

  /** Reports the patterns that the connection begins with. The list is read only as fast as the connection takes it. */
  tellAllPatterns(patterns: Iterator<string>): void {
    this.#unreadPatterns = patterns;
    this.#scheduleFlush();
  }

  #readPatterns(): void {
    for (let i = 0; i < PATTERNS_PER_CYCLE && this.#unreadPatterns !== null; i++) {
      const next = this.#unreadPatterns.next();
      if (next.done) this.#unreadPatterns = null;
      else this.#changed.add(next.value);
    }
    // The node may know all these patterns already. Then no write would lead to the next flush.
    if (this.#unreadPatterns !== null) this.#scheduleFlush();
  }

  /** These local mailboxes were created, removed or restarted. */
  mailboxesChanged(handles: Iterable<number>): void {
    for (const handle of handles) this.#mailboxes.add(handle);
    this.#scheduleFlush();
  }

  /** Reports a long list of mailboxes. The list is read only as fast as the connection takes it. */
  tellManyMailboxes(handles: Iterator<number>): void {
    this.#manyMailboxes.push(handles);
    this.#readMailboxes();
    this.#scheduleFlush();
  }

  /** Whether the node has been sent the complete list of mailboxes. */
  get knowsOurMailboxes(): boolean {
    return this.#toldMailboxes === 'all';
  }

  /** Keeps more than one frame of mailboxes ready, until the long lists run out. */
  #readMailboxes(): void {
    while (this.#manyMailboxes.length > 0 && this.#mailboxes.size <= MAILBOXES_PER_FRAME) {
      const next = this.#manyMailboxes[0].next();
      if (next.done) this.#manyMailboxes.shift();
      else this.#mailboxes.add(next.value);
    }
  }

  /** Asks the node to answer once it has applied all earlier updates. Returns the number of the barrier. */
  raise(): number {
    this.raised++;
    this.#scheduleFlush();
    return this.raised;
  }

  /** All local shards have applied what the node sent before its barrier `n`. */
  passed(n: number): void {
    this.#passed = Math.max(n, this.#passed);
    this.#scheduleFlush();
  }

  /** The node used an unknown id. Asks it to announce all ids again. */
  askForIds(): void {
    this.#needsIds = true;
    this.#scheduleFlush();
  }

  /** Queues the pending updates, as far as there is room. */
  flush(): void {
    this.isFlushScheduled = false;
    if (this.session.ended) return;
    if (this.#needsIds) {
      this.#needsIds = false;
      const code = 'UNKNOWN_TOPIC_ID';
      const message = 'Announce all ids again.';
      this.#control('error', { code, message, fatal: false, topic: null, correlation: null });
    }
    if (this.#toldPassed < this.#passed) {
      this.#toldPassed = this.#passed;
      this.tell(controlFrame(FrameType.pong, this.#passed, Encoding.bytes));
    }
    this.#flushHolds();
    if (this.awaitsValues) this.#host.values.resume(this);
    if (!this.#flushPatterns() || !this.#flushMailboxes() || this.#toldBarrier === this.raised) return;
    this.#toldBarrier = this.raised;
    this.tell(controlFrame(FrameType.ping, this.raised, Encoding.bytes));
  }

  #flushHolds(): void {
    for (const sender of this.#holds) {
      if (!this.#hasRoom) return;
      this.#holds.delete(sender);
      const told = this.#heldThere.get(sender) ?? NO_TOPICS;
      const held = new Set(sender.holds.keys());
      if (held.size === 0) this.#heldThere.delete(sender);
      else this.#heldThere.set(sender, held);
      for (const topic of held) if (!told.has(topic)) this.tell(holdFrame(true, utf8(topic), sender.number));
      for (const topic of told) if (!held.has(topic)) this.tell(holdFrame(false, utf8(topic), sender.number));
    }
  }

  /** Returns false if more patterns remain. */
  #flushPatterns(): boolean {
    if (this.#hasRoom) this.#readPatterns();
    const told = this.#told;
    let add: string[] = [];
    let remove: string[] = [];
    let units = 0;
    for (const pattern of this.#changed) {
      if (!this.#hasRoom) break;
      this.#changed.delete(pattern);
      const wanted = this.#host.wants(pattern);
      if (wanted === told.has(pattern)) continue;
      if (wanted) told.add(pattern);
      else told.delete(pattern);
      (wanted ? add : remove).push(pattern);
      units += PER_PATTERN + pattern.length;
      if (units < PATTERN_UNITS) continue;
      this.#sendPatterns(add, remove);
      add = [];
      remove = [];
      units = 0;
    }
    this.#sendPatterns(add, remove);
    return !this.#hasUntoldPatterns;
  }

  get #hasUntoldPatterns(): boolean {
    return this.#changed.size !== 0 || this.#unreadPatterns !== null;
  }

  /** Returns false if more mailboxes remain. */
  #flushMailboxes(): boolean {
    const knowsMailboxes = this.#host.mailboxes.knowsAll;
    let frames = 0;
    while (this.#mailboxes.size !== 0 || (this.#toldMailboxes !== 'all' && knowsMailboxes)) {
      if (!this.#hasRoom || frames++ === MAILBOX_FRAMES_PER_CYCLE) return false;
      this.#readMailboxes();
      const some: number[] = [];
      for (const handle of this.#mailboxes) {
        if (some.length === MAILBOXES_PER_FRAME) break;
        this.#mailboxes.delete(handle);
        some.push(handle);
      }
      const first = this.#toldMailboxes === 'nothing';
      const last = this.#toldMailboxes !== 'all' && this.#mailboxes.size === 0 && knowsMailboxes;
      this.#toldMailboxes = last || this.#toldMailboxes === 'all' ? 'all' : 'some';
      this.#host.mailboxes.tellOf(this, some, first, last);
    }
    return true;
  }

  #sendPatterns(add: string[], remove: string[]): void {
    if (add.length !== 0) this.#control('subscribe', { patterns: add });
    if (remove.length !== 0) this.#control('unsubscribe', { patterns: remove });
  }

  get #hasRoom(): boolean {
    return this.session.lanes.control.bytes < CONTROL_ROOM;
  }

  get #hasMore(): boolean {
    return (
      this.#hasUntoldPatterns || this.#holds.size !== 0 || this.#mailboxes.size !== 0 || this.awaitsValues
    );
  }

  #control<K extends ControlKind>(kind: K, value: Parameters<typeof encodeControl<K>>[3]): void {
    this.tell(encodeControl(avroControl, kind, 0, value));
  }

  /** Queues a complete control frame. */
  tell(frame: Uint8Array): void {
    this.session.lanes.appendControl(frame);
    this.session.touch();
  }

  #scheduleFlush(): void {
    if (this.isFlushScheduled) return;
    this.isFlushScheduled = true;
    this.#host.scheduleFlush(this);
  }

  /**
   * Queues the relay frame `src[0, end)` in `lane`, and returns false if the lane is full. With a `lane` of
   * null, the frame joins the control frames and always fits.
   */
  relay(src: Uint8Array, end: number, lane: number | null): boolean {
    if (lane !== null) return this.session.deliver(lane, src, 0, end, 0);
    this.tell(src.subarray(0, end));
    return true;
  }

  /** Queues a last value. Its version precedes it, in the frame that otherwise carries a history offset. */
  offerValue(run: Run, version: number): void {
    const { session } = this;
    session.queue.wantsOffsets = true;
    run.offset = version;
    session.queue.offer(run);
    session.queue.wantsOffsets = false;
  }

  /**
   * Returns the version of the last value that just arrived in `lane`, or 0. Call this once for each value.
   */
  nextVersion(lane: number): number {
    const number = this.versions.next(lane, 0);
    return number === 0 ? 0 : packOffset(this.versions.slot, number);
  }

  // The connection is the session's sink.

  get unsent(): number {
    return this.connection.unsent;
  }

  send(chunk: Chunk): void {
    if (chunk.weight !== 0) {
      writeTiming(TIMED_BATCH, this.#exchange.ageOf(chunk.origin), chunk.weight);
      chunk.bytes.copy(TIMED_BATCH, TIMING_FRAME, chunk.start, chunk.end);
      this.connection.send(TIMED_BATCH, 0, TIMING_FRAME + chunk.size);
    } else this.connection.send(chunk.bytes, chunk.start, chunk.end);
    this.#exchange.pool.give(chunk);
    if (this.#hasMore) this.#scheduleFlush();
  }

  /** The connection has room again, so queued frames can go out. */
  onRoom(): void {
    if (this.#hasMore) this.#scheduleFlush();
    if (!this.session.lanes.empty) this.session.touch();
  }

  /** The connection has ended. Drops the queued messages, and frees the node's sender numbers and holds. */
  end(): void {
    const { session } = this;
    session.ended = true;
    session.sink = null;
    session.discard(Reason.nodeDown);
    if (session.sender.number !== 0) this.#exchange.senders.giveBack(session.sender, this.#exchange.now);
    this.ids.forgetSenders();
    this.holding.releaseAll();
  }

  // A node needs no credit, because each of its senders is held back separately. Only the mesh probes it.

  credit(): void {}

  /** Messages were shed. They may have included last values, or messages for the node's history. */
  gap(missed: number, reason: string): void {
    this.#control('gap', { missed, reason });
    this.#host.values.tellAll(this);
  }

  pause(): void {}
  resume(): void {}
  probe(): void {}
  close(): void {}
}

/** The session is in no directory. Its sender number only identifies it when a frame for it is shed. */
function nodeSession(exchange: Exchange, node: string, id: SenderId): Session {
  const record = {
    agentId: node,
    agentType: 'node',
    capabilities: [],
    node,
    shard: 0,
    state: 'online' as const,
    since: 0,
    metadata: '{}',
    session: node,
    epoch: 0,
    sender: id.number,
  };
  return new Session(exchange, node, record, id, LANE_NORMAL, Number.POSITIVE_INFINITY);
}
