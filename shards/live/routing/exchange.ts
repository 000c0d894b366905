/**
 * The centre of an engine's live path. For each run of messages the exchange finds the route and queues the
 * run for the route's sessions and peers. The end of the cycle flushes those queues to sockets and rings.
 *
 * Nothing here waits, and nothing is allocated per message.
 */

import type { ErrorCode } from '../../../lib/errors.js';
import type { PatternTrie } from '../../../lib/topics/trie.js';
import { LANE_CRITICAL, OFFSET_SENDER, readU24 } from '../../../lib/wire/frame.js';
import type { Links } from '../../base/links/links.js';
import type { Chores } from '../../base/queues/chores.js';
import { ChunkPool } from '../../base/queues/chunks.js';
import type { Pressure } from '../../base/queues/pressure.js';
import { WorkQueue } from '../../base/queues/work-queue.js';
import type { Occupant } from '../../base/runtime/cycle-meter.js';
import { monotonic } from '../../base/runtime/monotonic.js';
import { tablesInMemory } from '../../base/runtime/node-limits.js';
import { WallClock } from '../../base/runtime/wall-clock.js';
import type { TelemetryBlock } from '../../base/telemetry/block.js';
import { C } from '../../base/telemetry/counters.js';
import type { Leaving } from '../control/leaving.js';
import { encodeControlMessage } from '../control/messages.js';
import { Backlogs } from './backlogs.js';
import { Cycle } from './cycle.js';
import { Holds, type Publisher } from './holds.js';
import { MemoryPressure } from './memory-pressure.js';
import type { Peer } from './peer.js';
import type { Route, Subscriber } from './route.js';
import { Router, type RouterHost } from './router.js';
import type { Run } from './run.js';
import { type SenderId, SenderIds } from './sender-ids.js';
import type { Session } from './session.js';
import type { ExchangeSettings } from './settings.js';
import { Sleepers } from './sleepers.js';
import { LatencySampler } from './timing.js';
import { type TopicId, TopicIds } from './topic-ids.js';
import { TopicSearches } from './topic-searches.js';
import { type Topic, TopicTable } from './topic-table.js';
import { Traffic } from './traffic.js';
import { Whereabouts } from './whereabouts.js';

/** A last value that was read from shared memory before its link brought it. See `RetainedValue`. */
export interface EarlyValue {
  readonly slot: number;
  readonly isUrgent: boolean;
  /** The sender's name, the topic and the frame, back to back. */
  readonly bytes: Uint8Array;
  readonly senderEnd: number;
  readonly topicEnd: number;
  readonly time: number;
  readonly offset: number;
}

/** The engine that owns an exchange: a shard, or the gateway to other nodes. */
export interface ExchangeHost extends RouterHost {
  readonly links: Links;
  readonly inbound: { begin(): void; deliverEarly(topic: string, value: EarlyValue): void };
  /** Stores live messages in the route's mailboxes on this engine. */
  storeLive(route: Route, run: Run): void;
  /** Called at the end of a cycle, after `Cycle.unsettle`. Writes the journal and hands out assured messages. */
  settle(): void;
  /** Returns a message to its mailbox: its deliver or relay frame was shed on the way to `session`. */
  giveBack(session: number, src: Uint8Array, start: number): void;
  /** The session has lost its connection. Ends its consumers, and the holds that mailboxes have on it. */
  leave(session: Session, leaving: Leaving): void;
  /** The publisher behind a sender of this engine. Null if it has left. */
  publisherOf(from: SenderId): Publisher | null;
  cutOff(session: Session): void;
  /** Makes all sessions and peers forget which senders were announced to them. */
  forgetSenders(): void;
}

/** A topic gets an id when it was spelled out this often. So topics that are used once take no id. */
const SEEN_BEFORE_ID = 2;
/**
 * A run for this many subscribers is a broadcast, unless it is critical. Its sessions are flushed after the
 * others. So other agents do not wait behind a thousand writes, and each write of a burst carries more messages.
 */
const BROADCAST = 64;

export class Exchange {
  readonly settings: ExchangeSettings;
  readonly pool: ChunkPool;
  readonly topics: TopicTable<Route>;
  readonly topicIds: TopicIds;
  readonly senders: SenderIds;
  readonly searches: TopicSearches;
  readonly trie: PatternTrie<Subscriber>;
  /** Indexed by engine slot. Null at this engine's own slot. */
  readonly peers: (Peer | null)[] = [];
  readonly sleepers: Sleepers;
  readonly whereabouts: Whereabouts;
  readonly cycle: Cycle;
  readonly traffic: Traffic;
  /** The subscribers that are behind, and may hold publishers. */
  readonly underPressure = new Set<Pressure>();
  readonly counters: Float64Array;
  readonly backlogs: Backlogs;
  readonly memory: MemoryPressure;
  /** The clock for ages and times to live. */
  readonly wall = new WallClock();
  readonly chores: Chores;
  /** Spreads the work over cycles when one event, such as the end of a hold, concerns many agents. */
  readonly bursts: WorkQueue;
  readonly sampler = new LatencySampler();
  /** Sees each run that a client of this shard publishes. Null unless somebody reads a tap. */
  taps: { see(run: Run): void } | null = null;
  readonly #telemetry: TelemetryBlock;
  readonly #host: ExchangeHost;
  readonly #router: Router;

  constructor(settings: ExchangeSettings, host: ExchangeHost, telemetry: TelemetryBlock) {
    this.settings = settings;
    this.#host = host;
    this.#telemetry = telemetry;
    this.counters = telemetry.counters;
    this.pool = new ChunkPool(settings.maxPayload);
    this.cycle = new Cycle(this.pool, telemetry, () => host.settle());
    this.chores = this.cycle.chores;
    this.topics = new TopicTable<Route>(settings.maxTopics);
    // Topics with ids never leave the table. They may fill half of it, so that other topics always find room.
    this.topicIds = new TopicIds(Math.floor(settings.maxTopics / 2), settings.slot, settings.incarnation);
    this.whereabouts = new Whereabouts((number) => this.senders.giveBackMoved(number, this.now));
    this.senders = new SenderIds(settings, {
      forgetAll: () => host.forgetSenders(),
      hasMoved: (number) => this.whereabouts.hasMoved(number),
    });
    this.searches = new TopicSearches(this.topicIds, (topic) => this.topics.get(topic)?.id ?? 0);
    this.traffic = new Traffic(telemetry, settings.out, this.topicIds, (session, src, start) =>
      host.giveBack(session, src, start),
    );
    this.#router = new Router(settings, this.peers, this.whereabouts, host);
    this.trie = this.#router.trie;
    this.backlogs = new Backlogs(settings.totalBacklog, settings.limitTables ?? tablesInMemory(), this.pool);
    this.bursts = new WorkQueue(this.chores, 'agents that have waited together');
    this.sleepers = new Sleepers(settings.asleep ?? [], this.peers, this.chores);
    this.memory = new MemoryPressure(new Holds(this), this.backlogs);
    this.tick();
  }

  // Step 1, find the route.

  routeFor({ topic, entry }: Run): Route {
    return entry === null ? this.route(topic) : this.routeOf(entry);
  }

  /** Returns the topic's cached route, and computes it if there is none. */
  routeOf(topic: Topic): Route {
    const route = this.topics.routeOf(topic);
    if (route !== null) {
      this.counters[C.routeHits]++;
      return route;
    }
    this.counters[C.routeMisses]++;
    const found = this.route(topic.text);
    this.topics.setRoute(topic, found);
    return found;
  }

  /** Computes a route without the cache. The route of a reply address is only valid until the next call. */
  route(topic: string): Route {
    return this.#router.route(topic);
  }

  /**
   * Whether the topics `before` and `next` have the same route, so that one run may carry both. Delivering a
   * run announces only the id of its last topic. So on true, this announces `before` to the sessions of a small
   * route, and with `onward` to its peers too.
   */
  joins(before: TopicId, next: TopicId, lane: number, onward: boolean): boolean {
    const route = this.routeOf(before.topic);
    // Finding a large route takes up to a millisecond. A new run lets the caller check its time first.
    if (route.isLarge && this.topics.routeOf(next.topic) === null) return false;
    if (!route.shared || this.routeOf(next.topic) !== route) return false;
    if (route.isLarge) route.mayMixTopics = true;
    else for (let i = 0; i < route.sessions.length; i++) route.sessions[i].ids.note(before);
    if (onward) for (let i = 0; i < route.peers.length; i++) route.peers[i].note(lane, before, this.now);
    return true;
  }

  // Step 2, queue the run for each subscriber.

  /** Gives a run to the route's sessions and mailboxes on this engine. */
  deliver(route: Route, run: Run): void {
    if (this.memory.isShort) this.memory.see(route, run);
    this.offer(route, run);
    if (route.mailboxes.length !== 0) this.#host.storeLive(route, run);
  }

  /** Gives a run to the route's sessions alone. */
  offer(route: Route, run: Run): void {
    const { sessions, skipping } = route;
    const subscribers = sessions.length + skipping.length;
    const { mark } = this.cycle.flushes;
    this.cycle.work += subscribers;
    if (route.isLarge) route.beginSharing(run, this.pool);
    for (let i = 0; i < sessions.length; i++) {
      const session = sessions[i];
      if (!session.takes(run)) continue;
      session.skipping?.queueKeptBefore(run);
      session.queue.offer(run);
    }
    for (let i = 0; i < skipping.length; i++) {
      const { session, keepsLatest } = skipping[i];
      if (session.takes(run)) session.skipping?.offer(run, keepsLatest);
    }
    if (run.copies !== null) route.endSharing(run);
    if (subscribers >= BROADCAST && run.lane !== LANE_CRITICAL) this.cycle.flushes.postponeFrom(mark);
  }

  /** Sends a run to other engines. Only the engine where the run entered the node does this. */
  forward(peers: readonly Peer[], run: Run): void {
    for (let i = 0; i < peers.length; i++) peers[i].forward(run);
  }

  // Step 3, write the queues out when the cycle ends. `Cycle` does that, and explains these four.

  get now(): number {
    return this.cycle.now;
  }

  get clock(): number {
    return this.cycle.clock;
  }

  tick(occupant?: Occupant): number {
    return this.cycle.tick(occupant);
  }

  endCycle(): void {
    this.cycle.end();
  }

  /** A link has room again. Retries the waiting records at the end of this cycle. */
  retry(): void {
    for (const peer of this.peers) if (peer !== null && peer.backlog !== 0) peer.touch();
  }

  /** The engine that links to other nodes. Null if there is none, or if this engine is the gateway. */
  get gateway(): Peer | null {
    return this.peers[this.settings.shards] ?? null;
  }

  // Topics and senders.

  /** Finds or adds a valid topic in the table. Returns null if the table is full of topics in use. */
  topic(text: string): Topic | null {
    return this.topics.get(text) ?? this.topics.add(text);
  }

  /** Counts one use of a spelled-out topic. Returns its id once it is used often enough to have one. */
  seen(topic: Topic): TopicId | null {
    return topic.id !== 0 || ++topic.hits >= SEEN_BEFORE_ID ? this.idOf(topic) : null;
  }

  /** Returns the topic's id, and assigns one if needed. Returns null if no id is left. */
  idOf(topic: Topic): TopicId | null {
    if (topic.id !== 0) return this.topicIds.find(topic.id) ?? null;
    const id = this.topicIds.allot(topic);
    if (id !== null) this.topics.pin(topic);
    return id;
  }

  /** Whether the history keeps the topic of the publish frame at `bytes[start]`. */
  isKept(bytes: Uint8Array, start: number): boolean {
    const topic = this.topicIds.textAt(bytes, start);
    return topic !== null && this.#host.keeps(topic);
  }

  senderTextOf(bytes: Uint8Array, start: number): string | null {
    return this.senders.find(readU24(bytes, start + OFFSET_SENDER))?.text ?? null;
  }

  /** Called periodically. Frees the sender numbers that no session's queue can still contain. */
  releaseNumbers(sessions: Iterable<Session>): void {
    let oldest = this.now;
    for (const { waitingSince: since } of sessions) {
      if (since !== null && ((since - oldest) | 0) < 0) oldest = since;
    }
    this.senders.settled(oldest);
  }

  // Last values.

  /** Tells the route's sessions that a last value of `topic` comes next, in `lane`. */
  valueComes(route: Route, topic: string, lane: number): void {
    for (const session of route.sessions) session.queue.valueComes(topic, lane);
    for (const { session } of route.skipping) session.queue.valueComes(topic, lane);
  }

  /** See `Links.readAhead`. */
  readAhead(slot: number, urgent: boolean): boolean {
    const { links, inbound } = this.#host;
    const hasRead = links.readAhead(slot, urgent);
    inbound.begin();
    return hasRead;
  }

  /** Delivers a last value before its link brings it. */
  deliverEarly(topic: string, value: EarlyValue): void {
    this.#host.inbound.deliverEarly(topic, value);
  }

  // Slow and lost subscribers.

  hold(from: SenderId, topic: string): void {
    if (from.engine !== this.settings.slot) {
      this.#tellHold('hold', from, topic);
      return;
    }
    this.counters[C.holdsTotal]++;
    this.#host.publisherOf(from)?.hold(topic);
  }

  unhold(from: SenderId, topic: string): void {
    if (from.engine !== this.settings.slot) this.#tellHold('release', from, topic);
    else this.#host.publisherOf(from)?.unhold(topic);
  }

  /** Asks the publisher's own engine to hold or release it. */
  #tellHold(t: 'hold' | 'release', { engine, origin }: SenderId, topic: string): void {
    this.peers[engine]?.tell(encodeControlMessage({ t, sender: origin, topic }));
  }

  /** Called periodically. A subscriber that makes no progress loses its right to hold publishers. */
  checkPressure(): void {
    for (const pressure of this.underPressure) pressure.check(this.now);
  }

  cutOff(session: Session): void {
    this.#host.cutOff(session);
  }

  leave(session: Session, leaving: Leaving): void {
    this.#host.leave(session, leaving);
  }

  // Latency, see timing.ts.

  /** Times a run that an agent of this engine has just published, if the sampler picks it. */
  sample(run: Run): void {
    run.weight = this.sampler.take(run.frames);
    if (run.weight !== 0)
      run.origin = this.clock - (this.#host.sessionByNumber(run.from.number)?.liveness.oneWay() ?? 0);
  }

  /** The time since `origin` (ms). It reads the clock, because a cycle may have written to many sockets. */
  ageOf(origin: number): number {
    return monotonic() - origin;
  }

  // Errors.

  /** Counts an error that was sent to an agent. */
  countError(code: ErrorCode): void {
    this.counters[C.protocolErrors]++;
    this.#telemetry.countError(code);
  }

  /** Counts a message that its publisher gets back with an error. */
  countRefusal(code: ErrorCode): void {
    // The ledger has such a message already, and it must not count as two errors. `Emergency` counts its own.
    if (code !== 'UNKNOWN_AGENT' && code !== 'EMERGENCY') this.counters[C.publishesRefused]++;
  }
}
