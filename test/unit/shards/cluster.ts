/** Nodes without processes. Each has shards and a gateway, and the test drives their links and the mesh. */

import assert from 'node:assert/strict';
import fs, { mkdirSync, writeSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { type BrokerConfig, makeConfig } from '../../../lib/config/index.js';
import type { ClusterNode, Mesh, NodeConnection, NodeState } from '../../../lib/mesh.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { checksumSeed, frameChecksum, sealFrame } from '../../../lib/wire/checksum.js';
import {
  copyOf,
  Encoding,
  FrameType,
  HEADER_SIZE,
  OFFSET_CHECKSUM,
  readU32,
  viewOf,
  writeHeader,
} from '../../../lib/wire/frame.js';
import { HISTORY_NAME, readPast } from '../../../lib/wire/past.js';
import type { LinkOut, LinkReader, Links, RecordKind } from '../../../shards/base/links/links.js';
import type { AttachedSegment } from '../../../shards/base/memory/segment.js';
import { tablesInMemory } from '../../../shards/base/runtime/node-limits.js';
import type { TelemetryBlock } from '../../../shards/base/telemetry/block.js';
import { History } from '../../../shards/live/history/history.js';
import { Retained } from '../../../shards/live/history/retained.js';
import { Run } from '../../../shards/live/routing/run.js';
import type { Session } from '../../../shards/live/routing/session.js';
import type { Sink } from '../../../shards/live/routing/sink.js';
import { Gateway } from '../../../shards/serving/cluster/gateway.js';
import { Shard } from '../../../shards/serving/shard.js';
import { journalDir } from '../../../shards/stored/journal/directory.js';
import { privateSegment } from '../../support/segments.js';
import { HELLO, makeBlock } from './wires.js';

// `Cluster.run` ends when no traffic is in flight, so a vote must not wait for a thread and the real disk.
fs.fsync = ((_fd, done) => queueMicrotask(() => done(null))) as typeof fs.fsync;
syncBuiltinESMExports();

interface Item {
  from: number;
  urgent: boolean;
  kind: RecordKind;
  stamp: number;
  bytes: Uint8Array;
  isFlushed: boolean;
  /** Whether the record was delivered. */
  isTaken: boolean;
}

/** Links of the workers of one node. */
class NodeWires {
  readonly readers: (LinkReader | null)[];
  /** By receiver. */
  readonly queues: Item[][];
  /** For each receiver, how often it was woken. */
  readonly flushes: number[];
  /** Workers whose rings are full. */
  readonly full = new Set<number>();
  /** Records that a reader is still handling. */
  readonly #beingRead: Item[] = [];
  /** For each slot, the process that owns the links. */
  readonly #processes: { lives: boolean }[] = [];

  constructor(workers: number) {
    this.readers = Array.from({ length: workers }, () => null);
    this.queues = Array.from({ length: workers }, () => []);
    this.flushes = Array.from({ length: workers }, () => 0);
  }

  /** Ends the process of `slot`: it sends nothing more. */
  kill(slot: number): void {
    this.#processes[slot].lives = false;
    this.readers[slot] = null;
  }

  linksOf(slot: number): Links {
    const process = { lives: true };
    this.#processes[slot] = process;
    const outs: LinkOut[] = this.queues.map((queue, to) => ({
      write: (urgent, kind, stamp, src, start, end) => {
        if (this.full.has(to)) return false;
        if (!process.lives) return true;
        const bytes = copyOf(src, start, end);
        queue.push({ from: slot, urgent, kind, stamp, bytes, isFlushed: false, isTaken: false });
        return true;
      },
      flush: () => {
        this.flushes[to]++;
        for (let i = queue.length - 1; i >= 0 && !(queue[i].from === slot && queue[i].isFlushed); i--)
          if (queue[i].from === slot) queue[i].isFlushed = true;
      },
    }));
    return {
      to: (peer) => outs[peer],
      start: async (reader) => {
        this.readers[slot] = reader;
      },
      readAhead: (from, urgent) => this.deliverPath(slot, from, urgent, 1) > 0,
      drain: (_slot, onDrained) => onDrained(),
      close: async () => {},
    };
  }

  /** Delivers all waiting records once. Returns false if there were none. */
  deliver(): boolean {
    let some = false;
    for (const [slot, reader] of this.readers.entries()) {
      if (reader === null) continue;
      const queue = this.queues[slot];
      const { length } = queue;
      for (let i = 0; i < length; i++) {
        some = true;
        while (!queue[i].isTaken) this.#deliver(slot, queue[i]);
      }
      queue.splice(0, length);
      reader.onBatchEnd();
    }
    return some;
  }

  /** Makes up to `most` offers of one path's flushed records, unless it is being read. Returns how many. */
  deliverPath(to: number, from: number, urgent: boolean, most: number): number {
    const isOfPath = (item: Item): boolean => item.from === from && item.urgent === urgent;
    let count = 0;
    while (count < most && !this.#beingRead.some((item) => isOfPath(item))) {
      const next = this.queues[to].find((item) => !item.isTaken && isOfPath(item));
      if (!next?.isFlushed) break;
      this.#deliver(to, next);
      count++;
    }
    return count;
  }

  #deliver(to: number, item: Item): void {
    const { from, urgent, kind, stamp, bytes } = item;
    this.#beingRead.push(item);
    item.isTaken = this.readers[to]?.onRecord(from, urgent, kind, stamp, bytes, 0, bytes.length) ?? true;
    this.#beingRead.pop();
  }
}

/** One direction of the link between two nodes. */
export class FakeNodeConnection implements NodeConnection {
  readonly node: string;
  /** Batches on their way to the other node. */
  readonly sent: Uint8Array[] = [];
  unsent = 0;
  /** Blocks the link: batches stay unsent. */
  stuck = false;

  constructor(node: string) {
    this.node = node;
  }

  send(src: Uint8Array, start: number, end: number): void {
    this.sent.push(copyOf(src, start, end));
    this.unsent += end - start;
  }
}

/** A message that a sink received. `whole` is true if its end-to-end checksum is correct. */
export interface Got {
  topic: string;
  from: string;
  payload: string;
  whole: boolean;
}

/** Reads frames as an agent would, using the announced ids. */
export class Reader implements Sink {
  readonly announces = true;
  unsent = 0;
  closed: string | null = null;
  missed = 0;
  readonly got: Got[] = [];
  /** The senders and payloads of messages from the history. */
  readonly replayed: string[] = [];
  /** The payloads of all messages, live and replayed, in order of arrival. */
  readonly heard: string[] = [];
  readonly #topics = new Map<number, string>();
  readonly #senders = new Map<number, string>([[0, 'flowbus']]);
  readonly #reader = new BatchReader();

  send(chunk: { bytes: Uint8Array; start: number; end: number }): void {
    const bytes = copyOf(chunk.bytes, chunk.start, chunk.end);
    const reader = this.#reader;
    reader.open(bytes, 0, bytes.length, bytes.length);
    for (let step = reader.next(); step !== Found.end; step = reader.next()) {
      if (step !== Found.frame) throw new Error(`the shard sent ${reader.error}`);
      const { start, end, payloadStart, topicStart, extensionsStart } = reader;
      if (reader.type === FrameType.topic)
        this.#topics.set(reader.topicId, text(bytes, topicStart, extensionsStart));
      else if (reader.type === FrameType.sender)
        this.#senders.set(reader.sender, text(bytes, payloadStart, end));
      else if (reader.type === FrameType.past) {
        const past = readPast(bytes, payloadStart, end)!;
        this.heard.push(text(bytes, past.start + HEADER_SIZE, past.end));
        this.replayed.push(`${past.topic} ${past.from} ${text(bytes, past.start + HEADER_SIZE, past.end)}`);
      } else if (reader.type === FrameType.publish) {
        const topic =
          reader.topicId === 0 ? text(bytes, topicStart, extensionsStart) : this.#topics.get(reader.topicId)!;
        const from = this.#senders.get(reader.sender)!;
        const seed = checksumSeed(from, topic);
        const whole =
          frameChecksum(bytes, start, end - start, seed) === readU32(bytes, start + OFFSET_CHECKSUM);
        this.heard.push(text(bytes, payloadStart, end));
        this.got.push({ topic, from, payload: text(bytes, payloadStart, end), whole });
      }
    }
  }

  credit(): void {}

  gap(missed: number): void {
    this.missed += missed;
  }

  pause(): void {}
  resume(): void {}
  probe(): void {}

  close(code: string | null): void {
    this.closed = code ?? 'left';
  }
}

function text(bytes: Uint8Array, start: number, end: number): string {
  return Buffer.from(bytes.subarray(start, end)).toString();
}

/** A publish frame whose topic has an id. */
export function frameOf(
  topicId: number,
  topic: string,
  sender: number,
  from: string,
  lane: number,
  payload: string,
): Uint8Array {
  const bytes = Buffer.from(payload);
  const total = HEADER_SIZE + bytes.length;
  const frame = new Uint8Array(total);
  const { publish } = FrameType;
  writeHeader(
    viewOf(frame),
    0,
    publish,
    0,
    lane,
    Encoding.text,
    total,
    bytes.length,
    0,
    0,
    topicId,
    0,
    sender,
  );
  frame.set(bytes, HEADER_SIZE);
  sealFrame(frame, 0, total, checksumSeed(from, topic));
  return frame;
}

export class Node implements Mesh {
  readonly name: string;
  readonly shards: Shard[];
  readonly wires: NodeWires;
  gateway: Gateway;
  /** Whether the gateway's process runs. */
  living = true;
  /** Whether its mesh has stopped waiting for other nodes. */
  hasJoined = true;
  /** Whether its disk is full. */
  isFull = false;
  readonly blocks: TelemetryBlock[];
  /** Its part of the directory. */
  readonly part = new Map<string, Uint8Array>();
  /** The states of other nodes, where the test has set one. */
  readonly states = new Map<string, NodeState>();
  /** Keys of the other nodes' parts. */
  readonly known = new Map<string, Set<string>>();
  readonly limitTables = new Map<string, Float64Array>();
  /** The warnings that its gateway has logged. */
  readonly warnings: unknown[] = [];
  readonly #cluster: Cluster;
  readonly #config: BrokerConfig;
  readonly #adoptsReplicas: boolean;
  /** Stands in for shared memory. */
  readonly #segment: AttachedSegment;
  readonly #clockOffset: number;
  /** The journals' limit for the messages of all shards (bytes). */
  readonly #journalBytes: number;
  #gateways = 0;
  /** By slot. */
  readonly #incarnations: number[];

  constructor(
    cluster: Cluster,
    name: string,
    shards: number,
    settings: Partial<BrokerConfig>,
    clockOffset: number,
    journalBytes: number,
  ) {
    this.#cluster = cluster;
    this.#journalBytes = journalBytes;
    this.name = name;
    this.#config = makeConfig({ shards, ...settings });
    this.#adoptsReplicas = settings.replicas === undefined;
    if (settings.dataDir !== undefined) mkdirSync(settings.dataDir, { recursive: true });
    this.wires = new NodeWires(shards + 1);
    this.#segment = privateSegment(shards + 1, this.#config.history.length === 0 ? 0 : 65_536, 524_288);
    this.#clockOffset = clockOffset;
    this.blocks = Array.from({ length: shards + 1 }, makeBlock);
    this.#incarnations = Array.from({ length: shards }, () => 0);
    this.shards = this.#incarnations.map((_, slot) => this.#makeShard(slot));
    this.gateway = this.#makeGateway();
  }

  #makeShard(slot: number, isWoken = false): Shard {
    const workers = this.blocks.length;
    const incarnation = ++this.#incarnations[slot];
    const clockOffset = this.#clockOffset;
    const limitTables = tablesInMemory(this.limitTables, slot, workers - 1);
    const boot = {
      slot,
      workers,
      incarnation,
      clockOffset,
      limitTables,
      node: this.name,
      config: this.#config,
    };
    const links = this.wires.linksOf(slot);
    const retained = new Retained(slot, this.#segment, clockOffset);
    const history = this.#history(slot);
    return new Shard(
      { ...boot, isWoken },
      links,
      this.blocks[slot],
      () => {},
      () => {},
      history,
      retained,
    );
  }

  #history(slot: number): History {
    return new History(slot, new Uint8Array(HISTORY_NAME), this.#segment, this.#config.history);
  }

  #makeGateway(): Gateway {
    const slot = this.shards.length;
    const config = this.#config;
    const boot = {
      slot,
      workers: slot + 1,
      incarnation: ++this.#gateways,
      node: this.name,
      config,
      adoptsReplicas: this.#adoptsReplicas,
    };
    const log = {
      info: () => {},
      error: () => {},
      warn: (_: unknown, line?: string) => void this.warnings.push(line),
    };
    const history = this.#history(slot);
    const retained = new Retained(slot, this.#segment, this.#clockOffset, true);
    const gateway = new Gateway(boot, this.wires.linksOf(slot), this.blocks[slot], log, history, retained);
    gateway.attach(this);
    return gateway;
  }

  async start(): Promise<void> {
    for (const shard of this.shards) this.#restore(shard);
    await Promise.all(this.shards.map((shard) => shard.start([])));
    await this.gateway.start();
    this.gateway.joined();
  }

  #restore(shard: Shard): void {
    const { dataDir } = this.#config;
    if (dataDir === undefined) return;
    const write = ((fd: number, b: Uint8Array, at: number, length: number, position: number): number => {
      if (this.isFull) throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' });
      return writeSync(fd, b, at, length, position);
    }) as typeof writeSync;
    const dir = journalDir(dataDir, shard.exchange.settings.slot);
    shard.restore({ dir, fsync: 'never', maxBytes: this.#journalBytes, write });
  }

  /** Kills a shard's process, with its unwritten data. `restartShard` starts another. */
  killShard(slot: number): void {
    this.wires.kill(slot);
    const { isFull } = this;
    this.isFull = true;
    this.shards[slot].mailboxes.close();
    this.isFull = isFull;
    const incarnation = this.#incarnations[slot];
    for (const shard of this.shards) if (shard !== this.shards[slot]) shard.peerDown(slot, incarnation);
    if (this.living) this.gateway.peerDown(slot, incarnation);
  }

  async restartShard(slot: number, isWoken = false): Promise<void> {
    this.shards[slot] = this.#makeShard(slot, isWoken);
    this.#restore(this.shards[slot]);
    await this.shards[slot].start([]);
  }

  /** Kills the gateway's process. `restartGateway` starts another. */
  killGateway(): void {
    const slot = this.shards.length;
    this.living = false;
    this.wires.kill(slot);
    this.#cluster.drop(this.name);
    for (const shard of this.shards) shard.peerDown(slot, this.#gateways);
  }

  async restartGateway(): Promise<void> {
    this.living = true;
    this.part.clear();
    this.known.clear();
    this.gateway = this.#makeGateway();
    await this.gateway.start();
    this.gateway.joined();
  }

  /** Its writes travel in order with its batches anyway. */
  sendWrites(): void {}

  write(key: string, value: Uint8Array | null): void {
    if (value === null) this.part.delete(key);
    else this.part.set(key, Uint8Array.from(value));
    this.#cluster.onRecord(this.name, key, value);
  }

  knownOf(node: string): Set<string> {
    const known = this.known.get(node) ?? new Set();
    this.known.set(node, known);
    return known;
  }

  /** This node, and every node that it has heard of. */
  nodes(): ClusterNode[] {
    return [this.name, ...this.known.keys()].map((node) => ({
      node,
      state: this.states.get(node) ?? 'alive',
      since: 0,
      incarnation: 1,
      addresses: [],
      roundTrip: null,
      agents: 0,
      bytesIn: 0,
      bytesOut: 0,
    }));
  }

  /** Publishes a batch of one topic and lane by topic id, as the agent's connection would. */
  publish(slot: number, { sender }: Session, topic: string, lane: number, payloads: readonly string[]): void {
    const { exchange, publishing } = this.shards[slot];
    exchange.tick();
    const known = exchange.topic(topic)!;
    const id = exchange.idOf(known);
    const topicId = id?.id ?? assert.fail(`there is no id for ${topic}`);
    const frames = payloads.map((payload) =>
      frameOf(topicId, topic, sender.number, sender.text, lane, payload),
    );
    const batch = Buffer.concat(frames);
    publishing.send(new Run().open(sender, batch, 0, batch.length, frames.length).setTopic(topic, known, id));
  }

  /** An agent on shard `slot`. */
  agent(agentId: string, slot: number, subscriptions: string[] = []): { session: Session; sink: Reader } {
    return this.agentWith(new Reader(), agentId, slot, subscriptions);
  }

  agentWith<S extends Sink>(
    sink: S,
    agentId: string,
    slot: number,
    subscriptions: string[] = [],
  ): { session: Session; sink: S } {
    const { sessions } = this.shards[slot];
    const { session } = sessions.open({ ...HELLO, agentId, subscriptions });
    sessions.attach(session, sink);
    return { session, sink };
  }
}

export class Cluster {
  readonly nodes: Node[] = [];
  /** Observes the batches between nodes. */
  onBatch: (from: string, to: string, batch: Uint8Array) => void = () => {};
  /** By sender and receiver. */
  readonly links = new Map<string, FakeNodeConnection>();

  /** `clockOffset` is the offset of the node's clock (ms). */
  async add(
    name: string,
    shards = 2,
    settings: Partial<BrokerConfig> = {},
    clockOffset = 0,
    journalBytes = 1_000_000,
  ): Promise<Node> {
    const node = new Node(this, name, shards, settings, clockOffset, journalBytes);
    this.nodes.push(node);
    await node.start();
    return node;
  }

  named(name: string): Node {
    return this.nodes.find((node) => node.name === name)!;
  }

  way(from: string, to: string): FakeNodeConnection {
    return this.links.get(`${from} ${to}`)!;
  }

  link(a: string, b: string): void {
    for (const [from, to] of [
      [a, b],
      [b, a],
    ]) {
      const link = new FakeNodeConnection(to);
      this.links.set(`${from} ${to}`, link);
      this.#replicate(this.named(from), this.named(to));
      this.named(from).gateway.onConnection(link);
    }
  }

  /** Gives `reader` the other node's directory records that it lacks. */
  #replicate(reader: Node, { name, part }: Node): void {
    reader.gateway.onNode(name, 'alive');
    const known = reader.knownOf(name);
    for (const key of known) if (!part.has(key)) reader.gateway.onRecord(name, key, null);
    for (const [key, value] of part) reader.gateway.onRecord(name, key, value);
    reader.known.set(name, new Set(part.keys()));
  }

  /** Cuts the link between two nodes. Batches in flight are lost, and neither node learns which. */
  cut(a: string, b: string): void {
    for (const [from, to] of [
      [a, b],
      [b, a],
    ]) {
      const link = this.links.get(`${from} ${to}`);
      if (link === undefined) continue;
      this.links.delete(`${from} ${to}`);
      this.named(from).gateway.onConnectionLost(link, link.sent);
    }
  }

  /** Ends the mesh of `name` without notice. */
  drop(name: string): void {
    for (const [key, link] of [...this.links]) {
      const [from, to] = key.split(' ');
      if (from !== name && to !== name) continue;
      this.links.delete(key);
      if (to === name) this.named(from).gateway.onConnectionLost(link, link.sent);
    }
  }

  onRecord(node: string, key: string, value: Uint8Array | null): void {
    for (const other of this.nodes) {
      if (other.name === node || !this.links.has(`${other.name} ${node}`)) continue;
      if (value === null) other.knownOf(node).delete(key);
      else other.knownOf(node).add(key);
      other.gateway.onRecord(node, key, value);
    }
  }

  tellState(of: string, state: NodeState): void {
    for (const other of this.nodes) {
      if (other.name === of || !other.living) continue;
      other.states.set(of, state);
      other.gateway.onNode(of, state);
    }
  }

  /** Runs until no deliverable traffic is left. */
  async run(): Promise<void> {
    for (let quiet = 0; quiet < 3; quiet++) if (await this.step()) quiet = 0;
  }

  /** Delivers the traffic in flight, but not the traffic that it causes. Returns false if there was none. */
  async step(): Promise<boolean> {
    let some = false;
    for (const { wires, shards, gateway, living } of this.nodes) {
      if (wires.deliver()) some = true;
      for (const shard of shards) shard.exchange.endCycle();
      if (living) gateway.exchange.endCycle();
      some ||= [...shards, gateway].some(({ exchange }) => !exchange.chores.isIdle);
    }
    if (this.#carry()) some = true;
    // Let pending promises settle.
    await new Promise(setImmediate);
    return some;
  }

  #carry(): boolean {
    let some = false;
    for (const [key, link] of this.links) {
      if (link.stuck || link.sent.length === 0) continue;
      const [from, to] = key.split(' ');
      const back = this.links.get(`${to} ${from}`)!;
      some = true;
      for (const batch of link.sent.splice(0)) {
        this.onBatch(from, to, batch);
        this.named(to).gateway.onBatch(back, batch);
      }
      link.unsent = 0;
      this.named(from).gateway.onRoom(link);
    }
    return some;
  }
}
