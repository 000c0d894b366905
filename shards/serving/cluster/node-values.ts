/**
 * Replicates last values across the cluster. Each node keeps all of them, so a subscriber gets them from its
 * own node. A new value goes to every node at once, even to a node without subscribers. A node that was
 * disconnected, or that lost the message, gets the value later.
 */

import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode } from '../../../lib/mesh.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import { isReserved, MAX_AGENT_ID_BYTES, publishProblem } from '../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { checksumHolds, checksumSeed } from '../../../lib/wire/checksum.js';
import { Encoding, FrameType, LANE_COUNT } from '../../../lib/wire/frame.js';
import { PastKind, readPast } from '../../../lib/wire/past.js';
import { utf8 } from '../../../lib/wire/text.js';
import { controlFrame } from '../../../lib/wire/writer.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { encodeControlMessage, TEXTS_PER_MESSAGE } from '../../live/control/messages.js';
import type { Retained } from '../../live/history/retained.js';
import type { RetainedValue } from '../../live/history/retained-value.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { ValueState } from '../../live/routing/inbound.js';
import type { Peer } from '../../live/routing/peer.js';
import type { Run } from '../../live/routing/run.js';
import type { SenderId } from '../../live/routing/sender-ids.js';
import type { RemoteNode } from './remote-node.js';

/** The least time between two log lines about values that found no room (ms). */
const REPORT_INTERVAL = 10_000;
/** Catch-up values go in the least urgent lane, which may queue this many bytes of them. */
const LANE_VALUES = LANE_COUNT - 1;
const VALUES_ROOM = 128 * 1024;
/** Follows the first walk of a connection in the same lane. */
const END_OF_VALUES = controlFrame(FrameType.replaying, 0, Encoding.bytes);

/** The progress of sending the local values to one connected node. */
interface Sync {
  /** The next walk sends all values. */
  wantsAll: boolean;
  /** The serial number that the last walk reaches. */
  serial: number;
  walk: Iterator<RetainedValue | undefined, void> | null;
  /** The topic of a value that found no room. */
  unsent: string | null;
  /** `END_OF_VALUES` has not been queued yet. */
  owesEnd: boolean;
}

export class NodeValues {
  readonly #exchange: Exchange;
  readonly #retained: Retained;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #log: Pick<Logger, 'warn'>;
  readonly #syncs = new WeakMap<RemoteNode, Sync>();
  /** The nodes whose values are still arriving. */
  readonly #awaited = new WeakSet<RemoteNode>();
  /** The store's serial number at the last check. */
  #checked = 0;
  /**
   * The serial number at the check before that. The messages of values up to it should have arrived by now.
   */
  #overdue = 0;
  readonly #reader = new BatchReader();
  readonly #out: Uint8Array;
  /** The number of remote values that found no room since the last log line. */
  #refused = 0;
  #reportedAt = Number.NEGATIVE_INFINITY;

  constructor(
    exchange: Exchange,
    retained: Retained,
    connected: ReadonlyMap<string, RemoteNode>,
    log: Pick<Logger, 'warn'>,
  ) {
    this.#exchange = exchange;
    this.#retained = retained;
    this.#connected = connected;
    this.#log = log;
    this.#out = new Uint8Array(exchange.settings.maxPayload);
  }

  /** Whether every connected node has sent the values that it had when its connection began. */
  get hasAll(): boolean {
    return !this.#connected.values().some((node) => this.#awaited.has(node));
  }

  onConnection(node: RemoteNode): void {
    this.#awaited.add(node);
    this.tellAll(node);
  }

  /** `END_OF_VALUES` has arrived. */
  toldAll(node: RemoteNode): void {
    this.#awaited.delete(node);
  }

  /** Sends all values to a node, because its connection is new or messages for it were shed. */
  tellAll(node: RemoteNode): void {
    const sync = this.#syncs.get(node) ?? {
      wantsAll: true,
      serial: 0,
      walk: null,
      unsent: null,
      owesEnd: true,
    };
    sync.wantsAll = true;
    this.#syncs.set(node, sync);
    this.resume(node);
  }

  /** Sends a node the values that it may lack, while its connection has room. */
  resume(node: RemoteNode): void {
    const sync = this.#syncs.get(node);
    if (sync !== undefined)
      this.#exchange.chores.background(
        `last values for node ${node.connection.node}`,
        this.#tell(node, sync),
      );
  }

  *#tell(node: RemoteNode, sync: Sync): Strides {
    node.awaitsValues = false;
    while (!node.session.ended) {
      if (sync.walk === null && !sync.wantsAll && sync.owesEnd)
        sync.owesEnd = !node.relay(END_OF_VALUES, END_OF_VALUES.length, LANE_VALUES);
      sync.walk ??= this.#nextWalk(sync);
      if (sync.walk === null) return;
      const { done, value } =
        sync.unsent === null ? sync.walk.next() : { done: false, value: this.#retained.find(sync.unsent) };
      sync.unsent = null;
      if (done) sync.walk = null;
      else if (value !== undefined && !this.#put(node, value)) {
        sync.unsent = value.topic;
        node.awaitsValues = true;
        return;
      }
      yield;
    }
  }

  /**
   * Walks all values, or only those whose message never reached the gateway. Null if the node is up to date.
   */
  #nextWalk(sync: Sync): Sync['walk'] {
    const { wantsAll, serial } = sync;
    if (!wantsAll && serial >= this.#overdue) return null;
    sync.wantsAll = false;
    sync.serial = wantsAll ? this.#retained.serial : this.#overdue;
    return this.#retained.values(wantsAll ? 0 : serial, sync.serial, !wantsAll);
  }

  /** Returns false if the lane is full. */
  #put({ session }: RemoteNode, value: RetainedValue): boolean {
    const { clock } = this.#exchange;
    if (value.hasExpired(clock)) return true;
    if (session.lanes.lanes[LANE_VALUES].bytes >= VALUES_ROOM) return false;
    return session.deliver(LANE_VALUES, this.#out, 0, value.toPast(this.#out, 0, value.version, clock), 1);
  }

  /** Called several times a second, with the nodes that the mesh knows. */
  check(nodes: readonly ClusterNode[]): void {
    const { chores, clock, settings } = this.#exchange;
    const isCutOff = ({ node, state }: ClusterNode): boolean =>
      state !== 'left' && state !== 'joining' && node !== settings.node && !this.#connected.has(node);
    if (nodes.some(isCutOff)) this.#retained.keepClearings(clock);
    this.#overdue = this.#checked;
    this.#checked = this.#retained.serial;
    for (const node of this.#connected.values()) this.resume(node);
    this.#retained.check(this.#exchange);
    chores.background('overtaken last values', this.#repeatOvertaken());
    if (this.#refused === 0 || clock - this.#reportedAt < REPORT_INTERVAL) return;
    this.#log.warn({ values: this.#refused }, 'no room for last values from other nodes: raise retainedSize');
    this.#refused = 0;
    this.#reportedAt = clock;
  }

  /** Asks the shards to deliver the last value again on topics where an older one arrived late. */
  *#repeatOvertaken(): Strides {
    const { again } = this.#retained.order;
    while (again.size > 0) {
      const topics: string[] = [];
      for (const topic of again) {
        again.delete(topic);
        if (topics.push(topic) === TEXTS_PER_MESSAGE) break;
      }
      const bytes = encodeControlMessage({ t: 'again', topics });
      for (const peer of this.#exchange.peers) peer?.tell(bytes);
      if (again.size > 0) yield LONG_STRIDE;
    }
  }

  /** See `ValueOrder.arrives`. */
  arrives(topic: string, from: SenderId, src: Uint8Array, start: number): ValueState {
    return this.#retained.order.arrives(this.#exchange, topic, from, src, start);
  }

  /**
   * Sends a retained message of a local agent to other nodes. Call `arrives` for it first. All nodes get the
   * message, unless its topic has a newer value by now. Then only nodes with subscribers get it. Returns
   * false if the message is not known as a value, and must be routed like any other.
   */
  pass(run: Run): boolean {
    const { topic: text, lane } = run;
    const retained = this.#retained;
    const value = retained.order.arrived;
    if (value === null) return false;
    const isLast = retained.order.isStored(value) || retained.find(text)?.isAfter(value) !== true;
    const { sessions } = this.#exchange.route(text);
    for (const node of this.#connected.values()) {
      if (!isLast && !sessions.includes(node.session)) continue;
      node.session.queue.valueComes(text, lane);
      node.offerValue(run, value.version);
    }
    return true;
  }

  /** Stores a value that a remote agent published. The message goes on to `peers`. */
  arrived(version: number, run: Run, peers: readonly Peer[]): void {
    const { topic, from, bytes: src, start, end, offset } = run;
    const value = this.#retained.newValue(
      this.#exchange.clock,
      0,
      from.bytes,
      topic,
      src.subarray(start, end),
    );
    value.version = version;
    value.offset = offset;
    this.#keep(value, peers);
    // Local agents may already have a newer value, from a node that had not seen this one.
    if (value.cell < 0 && (this.#retained.find(topic)?.compare(version, from.bytes) ?? 0) > 0)
      this.#retained.order.again.add(topic);
  }

  /**
   * Stores a catch-up value from the payload `src[start, end)` of a `past` frame. Throws BAD_CONTROL,
   * BAD_TOPIC or CHECKSUM_MISMATCH.
   */
  told(src: Uint8Array, start: number, end: number): void {
    const past = readPast(src, start, end);
    if (past === null || past.kind !== PastKind.retained) throw new FlowbusError('BAD_CONTROL');
    const { topic, offset: version, age } = past;
    if (publishProblem(topic) !== null) throw new FlowbusError('BAD_TOPIC');
    const from = utf8(past.from);
    const size = past.end - past.start;
    const reader = this.#reader;
    reader.open(src, past.start, past.end, size);
    const isMessage = reader.next() === Found.frame && reader.type === FrameType.publish;
    if (!isMessage || reader.end !== past.end || from.length > MAX_AGENT_ID_BYTES)
      throw new FlowbusError('BAD_CONTROL');
    if (!checksumHolds(src, past.start, size, checksumSeed(past.from, topic)))
      throw new FlowbusError('CHECKSUM_MISMATCH');
    const value = this.#retained.newValue(
      this.#exchange.clock,
      age,
      from,
      topic,
      src.subarray(past.start, past.end),
    );
    value.version = version;
    // A clearing is news only to subscribers that may have had a value, or have yet to hear of its end.
    const before = this.#retained.find(topic);
    value.isLate = !value.isEmpty || (before !== undefined && (!before.isEmpty || before.isLate));
    this.#keep(value, []);
  }

  #keep(value: RetainedValue, peers: readonly Peer[]): void {
    const exchange = this.#exchange;
    if (isReserved(value.topic) || this.#retained.keep(exchange, value, peers)) return;
    this.#refused++;
    exchange.countError('RETAINED_FULL');
  }
}
