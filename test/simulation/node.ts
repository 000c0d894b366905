/**
 * A simulated node. It runs the real shards, connections and gateway on simulated links, sockets, disk and
 * mesh. In a cluster, the gateway runs in the process of shard 0.
 */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, readFileSync, writeFileSync, writeSync } from 'node:fs';
import type { Socket } from 'node:net';
import { join } from 'node:path';
import { deserialize, serialize } from 'node:v8';
import { type BrokerConfig, makeConfig } from '../../lib/config/index.js';
import { MAX_SHARDS } from '../../lib/config/keys.js';
import { segmentBytes } from '../../shards/base/memory/layout.js';
import { AttachedSegment } from '../../shards/base/memory/segment.js';
import { tablesInMemory } from '../../shards/base/runtime/node-limits.js';
import { attachBlock, SharedTelemetry, TELEMETRY_BYTES } from '../../shards/base/telemetry/block.js';
import { SlowWatch } from '../../shards/live/agents/slow-watch.js';
import { History, historyName } from '../../shards/live/history/history.js';
import { Retained } from '../../shards/live/history/retained.js';
import type { Exchange } from '../../shards/live/routing/exchange.js';
import { Placement } from '../../shards/live/routing/placement.js';
import { agentIdOf } from '../../shards/primary/processes/request-line.js';
import { Gateway } from '../../shards/serving/cluster/gateway.js';
import type { NewHomes } from '../../shards/serving/cluster/new-homes.js';
import type { MoveMessage } from '../../shards/serving/connections/moved-socket.js';
import { openConnections } from '../../shards/serving/open-connections.js';
import { Shard, type ShardBoot } from '../../shards/serving/shard.js';
import { carryOut, Store } from '../../shards/stored/archive/store.js';
import type { Runner } from '../../shards/stored/archive/store-thread.js';
import { DamageLog } from '../../shards/stored/journal/damage-log.js';
import { diskOf, hasRecords, journalDir } from '../../shards/stored/journal/directory.js';
import { FLUSHED_FILE } from '../../shards/stored/journal/flushed-sizes.js';
import { PADDING } from '../../shards/stored/journal/padding.js';
import { SimulatedDisk } from './disk.js';
import { type LinkSettings, NodeLinks } from './links.js';
import type { SimulatedMesh } from './mesh.js';
import { onFlushesIn, setFreeBytesIn } from './open-files.js';
import type { DiskFault, Sickness } from './plan.js';
import { Random } from './random.js';
import type { End } from './sockets.js';
import { Twins } from './twins.js';
import { Process, type World } from './world.js';

/** As in the engine of a shard (ms). */
const CHECK_INTERVAL = 250;
/** As in the mesh engine (ms): how often it checks whether it knows the cluster, and how long it waits. */
const JOIN_INTERVAL = 20;
const JOIN_PATIENCE = 10_000;
/** The bytes that each engine has for history, and by default for retained values. */
const STORE_BYTES = 256 * 1024;

/** The free bytes of a disk: usually, and with each sickness that has fewer. */
const FREE_BYTES = 100 * 2 ** 30;
const FREE_WHEN: Partial<Record<Sickness, number>> = { cramped: 2 ** 21, full: 0 };

/** The time until a killed process is replaced (ms). */
const RESTART = [80, 200] as const;
/** The time until the other engines learn that a process was killed (ms). */
const NOTICE = [1, 5] as const;
/** The time from the readiness of shard 0 until the mesh listens (ms). */
const LISTEN = [1, 50] as const;

/** The time that a socket takes from shard to shard, and the pause before agents are tried again (ms). */
const MOVE = [0.1, 3] as const;
const RETRY = 20;
const RETRIES = 5;

/** A shard or a gateway, as the primary sees it. */
interface Worker {
  readonly process: Process;
  readonly exchange: Exchange;
  readonly ends: Set<End>;
  /** The engine has started. A ready shard accepts connections. */
  isReady: boolean;
  /** `carried` is null for a new connection. */
  accept(end: End, carried: MoveMessage['carried'] | null): void;
  rebalance(active: number, sparesFirst: boolean): Promise<number>;
  peerDown(slot: number, incarnation: number): void;
  /** Closes its files. */
  close(): void;
}

export class SimulatedNode {
  readonly name: string;
  readonly port: number;
  /**
   * Set both sizes (bytes) before `start()`: of a journal file, if not the default, and for retained values.
   */
  segmentBytes?: number;
  retainedBytes = STORE_BYTES;
  /** The least and the most time of a flush (ms). */
  flushTime: readonly [number, number] = [0.1, 3];
  /** The least and the most time that a shard needs to read a journal with records (ms). */
  recoveryTime: readonly [number, number] | null = null;
  /** Called if two shards have the same mailbox or copy. */
  onTwins: (text: string) => void = (text) => assert.fail(text);
  readonly #world: World;
  readonly #config: BrokerConfig;
  readonly #linkSettings: LinkSettings;
  readonly #mesh: SimulatedMesh | null;
  readonly #delays: Random;
  readonly #log = {
    info: (...line: unknown[]) => this.#world.trace(JSON.stringify(line)),
    warn: (...line: unknown[]) => this.#world.trace(JSON.stringify(line)),
    error: (...line: unknown[]) => {
      this.#world.trace(JSON.stringify(line));
      // A failed flush can leave a hole that no sector's padding explains.
      if (!this.isDamaged && !this.hasFailedFlush)
        throw new Error(`A node without damage reports ${JSON.stringify(line)}`);
    },
  };
  readonly #twins = new Twins((text) => this.onTwins(`${this.name} has ${text}`));
  #placement: Placement;
  /** Shard 0 leaves its core to the gateway. */
  #sparesFirst = false;
  #newHomes: NewHomes | null = null;
  /** The shards that have not been needed since the node started. */
  readonly #asleep = new Set<number>();
  /** Ends with the last change of the active shards. */
  #spreading: Promise<void> = Promise.resolve();
  /** Ends the wait for a shard that is handing agents over, if that shard dies. */
  #rebalancing: { worker: Worker; end: () => void } | null = null;
  /** The shards, then the gateway. */
  readonly #engines: (Worker | null)[];
  readonly #incarnations: number[];
  readonly #limitTables = new Map<string, Float64Array>();
  #links: NodeLinks;
  #segment: AttachedSegment;
  readonly #disk: SimulatedDisk;
  hasFailedFlush = false;
  /** Only such a node may report damage. */
  isDamaged = false;
  /** See sick.ts. */
  sickness: { readonly kind: Sickness; readonly until: number } | null = null;
  /** Each is called when a flush begins. */
  readonly #flushListeners: (() => void)[] = [];
  #diskFault: DiskFault | null;
  /** The latest period in which the disk refused writes or flushes (ms). */
  #failing = { since: Number.POSITIVE_INFINITY, until: 0 };

  constructor(
    world: World,
    name: string,
    port: number,
    config: Partial<BrokerConfig>,
    links: LinkSettings,
    mesh: SimulatedMesh | null,
  ) {
    this.name = name;
    this.port = port;
    this.#world = world;
    this.#config = makeConfig({ minShards: MAX_SHARDS, ...config, node: name });
    this.#linkSettings = links;
    this.#mesh = mesh;
    this.#delays = new Random(world.seed, `delays of ${name}`);
    const { shards } = this.#config;
    this.#placement = this.#placementOver(shards);
    const engines = shards + (mesh === null ? 0 : 1);
    this.#engines = Array.from({ length: engines }, () => null);
    this.#incarnations = this.#engines.map(() => 0);
    this.#links = new NodeLinks(world, name, engines, links);
    this.#segment = this.#newSegment();
    this.#disk = new SimulatedDisk(this.#config.dataDir!, new Random(world.seed, `disk of ${name}`));
    onFlushesIn(this.#config.dataDir!, (fd, done) => this.#flush(fd, done));
    setFreeBytesIn(
      this.#config.dataDir!,
      () => (this.sickness && FREE_WHEN[this.sickness.kind]) ?? FREE_BYTES,
    );
    this.#diskFault = null;
  }

  /** Since when the disk lacks records (ms), or infinity. A journal writes refused ones again at its next check. */
  get failingSince(): number {
    const { since, until } = this.#failing;
    return this.#world.now < until + CHECK_INTERVAL + this.flushTime[1] ? since : Number.POSITIVE_INFINITY;
  }

  get dataDir(): string {
    return this.#config.dataDir!;
  }

  get resumeWindow(): number {
    return this.#config.resumeWindow;
  }

  async start(): Promise<void> {
    this.#incarnations.fill(0);
    this.#limitTables.clear();
    this.#sparesFirst = false;
    this.#links = new NodeLinks(this.#world, this.name, this.#engines.length, this.#linkSettings);
    this.#segment = this.#newSegment();
    const { shards, minShards, dataDir } = this.#config;
    // The primary does this before it starts an engine.
    mkdirSync(dataDir!, { recursive: true });
    diskOf(dataDir!);
    this.#placement = this.#placementOver(Math.min(minShards, shards));
    this.#asleep.clear();
    for (let slot = minShards; slot < shards; slot++) if (!hasRecords(dataDir!, slot)) this.#asleep.add(slot);
    await Promise.all(this.#awake.map((slot) => this.#begin(slot)));
    await this.#world.sleep(0);
  }

  /** The shards that have a process, or are about to get one. */
  get #awake(): number[] {
    return [...Array(this.#config.shards).keys()].filter((slot) => !this.#asleep.has(slot));
  }

  /** The engines in the process of a shard. */
  #slotsWith(shard: number): number[] {
    return shard === 0 && this.#mesh !== null ? [0, this.#config.shards] : [shard];
  }

  /**
   * Makes the first `active` shards serve the agents, as the primary does when the load changes. With `sparesFirst`,
   * agents and new mailboxes leave shard 0 to the gateway.
   */
  spread(active: number, sparesFirst: boolean): Promise<void> {
    this.#spreading = this.#spreading.then(() =>
      this.#spread(1 + (active % this.#config.shards), sparesFirst),
    );
    return this.#spreading;
  }

  async #spread(active: number, sparesFirst: boolean): Promise<void> {
    if (this.#engines[0] === null) return;
    await Promise.all([...this.#asleep].filter((slot) => slot < active).map((slot) => this.#wake(slot)));
    if (!this.#engines.slice(0, active).every((engine) => engine?.isReady)) return;
    this.#sparesFirst = sparesFirst && active > 1 && this.#mesh !== null;
    if (this.#newHomes !== null) this.#newHomes.sparesFirst = this.#sparesFirst;
    this.#placement = this.#placementOver(active);
    for (let tries = 0, left = 1; left > 0 && tries < RETRIES; tries++) {
      await this.#world.sleep(tries * RETRY);
      left = 0;
      for (const engine of [...this.#engines])
        if (engine !== null) left += await this.#rebalance(engine, active);
    }
  }

  async #rebalance(engine: Worker, active: number): Promise<number> {
    if (!engine.isReady || engine.process.isDead) return 0;
    const left = await new Promise<number>((resolve) => {
      this.#rebalancing = { worker: engine, end: () => resolve(0) };
      this.#world.after(0, () => engine.rebalance(active, this.#sparesFirst).then(resolve), engine.process);
    });
    await this.#world.sleep(0);
    return left;
  }

  async #wake(slot: number): Promise<void> {
    if (!this.#asleep.delete(slot)) return;
    const asleep = [...this.#asleep];
    await this.#world.sleep(this.#delays.between(...RESTART));
    await this.#begin(slot, asleep);
    await this.#world.sleep(0);
  }

  #placementOver(active: number): Placement {
    const isSpared = (slot: number): boolean =>
      slot === 0 && this.#sparesFirst && this.#engines.slice(1, active).some((other) => other?.isReady);
    return new Placement(active, {
      isLive: (slot) => this.isRunning(slot) && !isSpared(slot),
      connections: (slot) => this.#engines[slot]?.ends.size ?? 0,
    });
  }

  /** Cuts the power, and restarts the node after `time` ms. Does nothing while a process is starting. */
  async fall(time: number, losesDisk = false): Promise<void> {
    if (!this.#killAll()) return;
    this.#disk.losePower();
    await this.#world.sleep(time);
    if (losesDisk) this.#disk.replace();
    await this.start();
  }

  /** Like `fall`, but the disk keeps its power. `change` alters the files just before the start. */
  async restartAfter(time: number, change: () => void): Promise<void> {
    if (!this.#killAll()) return;
    await this.#world.sleep(time);
    change();
    this.#disk.keepAll();
    await this.start();
  }

  #killAll(): boolean {
    const engines = this.#awake.flatMap((shard) => this.#slotsWith(shard));
    if (!engines.every((slot) => this.isRunning(slot))) return false;
    for (const slot of engines) this.#kill(slot);
    this.#asleep.clear();
    return true;
  }

  /** Resolves within `flushTime` of the start of the next flush: during it, or just after its answers have left. */
  async nearFlush(): Promise<void> {
    await new Promise<void>((resolve) => this.#flushListeners.push(resolve));
    await this.#world.sleep(this.#delays.between(0, this.flushTime[1]));
  }

  /** Without `done`, the flush is synchronous. */
  #flush(fd: number, done?: (error: Error | null) => void): void {
    const { process } = this.#world;
    if (process.isDead) return;
    const end = this.#disk.flush(fd);
    if (done === undefined) {
      end(false);
      return;
    }
    const error =
      this.#diskFault === 'broken' || this.#has('read-only') ? new Error('the disk is broken') : null;
    this.hasFailedFlush ||= error !== null;
    for (const listener of this.#flushListeners.splice(0)) this.#world.after(0, listener, this.#world.test);
    const finish = (): void => {
      end(error !== null);
      done(error);
    };
    this.#world.after(this.#hangTime + this.#delays.between(...this.flushTime), finish, process);
  }

  #has(...kinds: Sickness[]): boolean {
    return this.sickness !== null && kinds.includes(this.sickness.kind);
  }

  /** How long the disk will still hang (ms). */
  get #hangTime(): number {
    return this.#has('hung', 'frozen') ? Math.max(0, this.sickness!.until - this.#world.now) : 0;
  }

  #probe(process: Process): Promise<void> {
    return new Promise((resolve, reject) => {
      const finish = (): void => (this.#has('read-only') ? reject(new Error('read-only')) : resolve());
      this.#world.after(this.#hangTime + this.flushTime[0], finish, process);
    });
  }

  isRunning(slot: number): boolean {
    return this.#engines[slot]?.isReady === true;
  }

  /** Kills a shard's process like `kill -9`. The other engines are notified, and a new process replaces it after `delay` ms. */
  async crash(slot: number, delay = 0): Promise<void> {
    if (!this.#engines[slot]?.isReady) return;
    const incarnation = this.#incarnations[slot];
    const slots = this.#slotsWith(slot);
    for (const dead of slots) this.#kill(dead);
    for (const other of this.#engines) {
      if (other === null) continue;
      let notice = 0;
      for (const dead of slots) {
        notice += this.#delays.between(...NOTICE);
        this.#world.after(notice, () => other.peerDown(dead, incarnation), other.process);
      }
    }
    await this.#world.sleep(delay + this.#delays.between(...RESTART));
    await this.#begin(slot);
    await this.#world.sleep(0);
  }

  /** Pauses a shard's process for `time` ms, unless it is already paused. */
  async pause(slot: number, time: number): Promise<void> {
    const process = this.#engines[slot]?.process;
    const { now } = this.#world;
    if (process !== undefined && process.stillUntil <= now) process.stillUntil = now + time;
  }

  async spoilDisk(fault: DiskFault, time: number): Promise<void> {
    if (this.#diskFault !== null) return;
    this.#diskFault = fault;
    const { now } = this.#world;
    this.#failing = { since: Math.min(this.failingSince, now), until: now + time };
    await this.#world.sleep(time);
    this.#diskFault = null;
  }

  /** Accepts a connection as the primary does: the request line decides which shard gets it. */
  accept(end: End): void {
    end.once('data', (head: Buffer) => {
      end.pause();
      end.unshift(head);
      const slot = this.#placement.place(agentIdOf(head.toString('latin1').split('\r\n', 1)[0]));
      this.#give(end, slot, null);
    });
  }

  /** Moves a connection to the shard that has its session, as the primary does. */
  #move(end: End, message: MoveMessage): void {
    const { slot, agentId, carried, head } = deserialize(serialize(message)) as MoveMessage;
    const moved = end.handOver(this.#world.test);
    end.destroy();
    moved.unshift(head);
    const give = (): void =>
      this.#give(moved, this.#engines[slot]?.isReady ? slot : this.#placement.place(agentId), carried);
    this.#world.after(this.#delays.between(...MOVE), give, moved.process);
  }

  #give(end: End, slot: number, carried: MoveMessage['carried'] | null): void {
    const engine = this.#engines[slot] ?? null;
    if (engine === null) {
      end.destroy();
      return;
    }
    end.process = engine.process;
    engine.ends.add(end);
    end.once('close', () => engine.ends.delete(end));
    this.#world.after(0, () => engine.accept(end, carried), engine.process);
  }

  /** Measures the state that the engines keep for live messages, including the routes of `topics`. */
  inMemory(topics: readonly string[]): Map<string, number> {
    const sums = new Map<string, number>();
    const add = (name: string, value: number): void => {
      sums.set(name, (sums.get(name) ?? 0) + value);
    };
    for (const engine of this.#engines) {
      if (engine === null) continue;
      const { exchange } = engine;
      const { pool, underPressure, peers } = exchange;
      add('bytes queued for sessions', pool.held);
      add('subscribers that are behind', underPressure.size);
      for (const peer of peers) {
        add('bytes queued for other processes', peer?.backlog ?? 0);
        add('patterns of other processes', peer?.interest.size ?? 0);
      }
      for (const topic of topics) {
        const route = exchange.route(topic);
        add(
          `subscribers in the routes of ${topic}`,
          route.sessions.length + route.skipping.length + route.peers.length,
        );
      }
    }
    return sums;
  }

  #newSegment(): AttachedSegment {
    const sizes = {
      engines: this.#engines.length,
      metricsBytes: TELEMETRY_BYTES,
      // Simulated links need no rings.
      urgentBytes: 0,
      bulkBytes: 0,
      historyBytes: this.#config.history.length === 0 ? 0 : STORE_BYTES,
      retainedBytes: this.retainedBytes,
    };
    return new AttachedSegment(sizes, new ArrayBuffer(segmentBytes(sizes)));
  }

  #kill(slot: number): void {
    const { process, ends, close } = this.#engines[slot]!;
    process.isDead = true;
    if (this.#rebalancing?.worker.process === process) this.#rebalancing.end();
    this.#engines[slot] = null;
    this.#twins.forget(slot);
    this.#links.kill(slot);
    for (const end of ends) end.orphan();
    // Close the dead process's files, as the kernel would. Its writes fail from now on.
    this.#world.as(process, close);
    if (slot === this.#config.shards) this.#mesh!.left(this.name);
  }

  /**
   * Starts the process of a shard. Resolves when its engines are ready, or it is killed. `asleep` lists the shards that
   * slept when the process was forked.
   */
  async #begin(shard: number, asleep = [...this.#asleep]): Promise<void> {
    const world = this.#world;
    const process = new Process(`shard ${shard} of ${this.name}`);
    const slots = this.#slotsWith(shard);
    const [boot, meshBoot] = slots.map((slot): ShardBoot => ({ ...this.#boot(slot), asleep }));
    // As in ops/first-shard.ts, the gateway starts only when the shard is ready.
    const startGateway = meshBoot && world.as(process, () => this.#openGateway(meshBoot, process));
    if (this.recoveryTime !== null && hasRecords(this.dataDir, shard)) {
      const time = this.#delays.magnitude(...this.recoveryTime);
      process.stillUntil = world.now + time;
      await world.sleep(time);
    }
    await world.as(process, () => this.#runShard(boot, process));
    process.isServing = true;
    // The primary tells the processes of each other.
    const tell = (to: number, of: number): void => {
      for (const slot of this.#slotsWith(to)) {
        const engine = this.#engines[slot]!;
        world.after(this.#delays.between(0.1, 1), () => engine.exchange.sleepers.ready(of), engine.process);
      }
    };
    for (const other of this.#awake) {
      if (other === shard || !this.isRunning(other)) continue;
      tell(other, shard);
      tell(shard, other);
    }
    await startGateway?.();
  }

  #serve(slot: number, engine: Worker): void {
    this.#engines[slot] = engine;
    engine.exchange.sleepers.wake = (asleep) =>
      this.#world.after(0, () => this.#wake(asleep), this.#world.test);
  }

  #boot(slot: number): ShardBoot {
    return {
      slot,
      workers: this.#engines.length,
      incarnation: ++this.#incarnations[slot],
      clockOffset: this.#world.timeOfDay() - this.#world.now,
      node: this.name,
      config: this.#config,
      limitTables: tablesInMemory(this.#limitTables, slot, this.#config.shards),
    };
  }

  async #runShard(boot: ShardBoot, process: Process): Promise<void> {
    const { slot, config } = boot;
    const { buffer, offset } = this.#segment.metrics(slot);
    const block = attachBlock(buffer, offset);
    const shard = new Shard(
      boot,
      this.#links.of(slot, process),
      block,
      () => {},
      () => {},
      new History(slot, historyName(this.name), this.#segment, config.history),
      new Retained(slot, this.#segment, boot.clockOffset),
    );
    // No simulated mailbox is large, so three of four seeds give standbys to small ones.
    const { feeds } = shard.mailboxes.relocation;
    if (feeds !== null && this.#world.seed % 4 > 0) feeds.limits = { bytes: 1, messages: 1, age: 100 };
    if (this.#world.seed % 5 > 0)
      shard.mailboxes.relocation.copies.cataloging.limits = { messages: 1, age: 100 };
    const names = this.#engines.map((_, engine) => String(engine));
    const { http, webSocket } = openConnections(boot, shard, {
      telemetry: new SharedTelemetry(buffer, this.#segment.metrics(0).offset, names),
      verify: null,
      move: (socket, message) => {
        this.#move(socket as unknown as End, message);
        return true;
      },
      farMachineAnswers: (socket) => (socket as unknown as End).isFarMachineAlive,
      notReady: () => shard.notReady(),
      onFailure: (error) => {
        throw error;
      },
    });
    this.#restore(slot, process, shard);
    this.#twins.watch(shard, () => process.isDead);
    // Wait only for the other shards. The gateway syncs in its own time.
    const living = [...this.#engines.keys()].filter(
      (peer) => peer !== slot && peer < config.shards && !boot.asleep!.includes(peer),
    );
    const engine: Worker = {
      process,
      exchange: shard.exchange,
      ends: new Set(),
      isReady: false,
      accept: (end, carried) => {
        if (carried === null) http.emit('connection', end);
        else webSocket.adopt(end as unknown as Socket, carried);
        end._handle.readStart();
        if (carried === null) end.resume();
      },
      rebalance: (active, sparesFirst) =>
        shard.departures.rebalance(active, {
          onlyUnsettled: false,
          spare: this.#engines.map(() => Number.POSITIVE_INFINITY),
          sparesFirst,
        }),
      peerDown: (peer, incarnation) => shard.peerDown(peer, incarnation),
      close: () => this.#keepingFlushedSizes(slot, () => shard.mailboxes.close()),
    };
    this.#serve(slot, engine);
    const slow = new SlowWatch(shard.exchange, block, this.#log);
    const started = shard.start(living);
    setInterval(() => {
      shard.check(webSocket.greetings);
      webSocket.check();
      slow.check(shard.sessions.all());
    }, CHECK_INTERVAL);
    await started;
    engine.isReady = true;
  }

  /** Returns the function that starts the gateway. It resolves when the gateway has joined, or is killed. */
  #openGateway(boot: ShardBoot, process: Process): () => Promise<void> {
    const { slot } = boot;
    const { promise: hasEnded, resolve: end } = Promise.withResolvers<void>();
    const { buffer, offset } = this.#segment.metrics(slot);
    const gateway = new Gateway(
      { ...boot, probe: () => this.#probe(process) },
      this.#links.of(slot, process),
      attachBlock(buffer, offset),
      this.#log,
      new History(slot, historyName(this.name), this.#segment, this.#config.history),
      new Retained(slot, this.#segment, boot.clockOffset, true),
    );
    const engine: Worker = {
      process,
      exchange: gateway.exchange,
      ends: new Set(),
      isReady: false,
      accept: (end) => end.destroy(),
      rebalance: async () => 0,
      peerDown: (peer, incarnation) => gateway.peerDown(peer, incarnation),
      close: end,
    };
    this.#serve(slot, engine);
    this.#newHomes = gateway.mailboxes.newHomes;
    this.#newHomes.sparesFirst = this.#sparesFirst;
    if (this.#world.seed % 3 > 0) this.#waver(this.#newHomes);
    return () => {
      const join = (): void => void this.#join(gateway, engine).then(end);
      this.#world.after(this.#delays.between(...LISTEN), join, process);
      return hasEnded;
    };
  }

  /** A change of the load rarely falls between two requests for one name by itself. So it may follow each choice. */
  #waver(newHomes: NewHomes): void {
    const slotFor = newHomes.slotFor.bind(newHomes);
    newHomes.slotFor = (...request) => {
      const slot = slotFor(...request);
      newHomes.sparesFirst = this.#delays.chance(0.5);
      return slot;
    };
  }

  async #join(gateway: Gateway, engine: Worker): Promise<void> {
    const { process } = engine;
    gateway.attach(this.#mesh!.join(this.name, process, gateway));
    const started = gateway.start();
    setInterval(() => gateway.check(), CHECK_INTERVAL);
    await started;
    const end = this.#world.now + JOIN_PATIENCE;
    while (!gateway.knowsCluster && this.#world.now < end)
      await new Promise((resolve) => this.#world.after(JOIN_INTERVAL, () => resolve(null), process));
    gateway.joined();
    await gateway.settled();
    engine.isReady = true;
  }

  /** A killed process flushes nothing when it closes its files, so it must not note that it has. */
  #keepingFlushedSizes(slot: number, close: () => void): void {
    const path = join(journalDir(this.dataDir, slot), FLUSHED_FILE);
    const sizes = existsSync(path) ? readFileSync(path) : '';
    close();
    if (existsSync(path)) writeFileSync(path, sizes);
  }

  /** Recovers the slot's journal, and connects the shard's writes to the simulated disk. */
  #restore(slot: number, process: Process, shard: Shard): void {
    const { dataDir, fsync, journalSize } = this.#config;
    const settings = {
      dir: journalDir(dataDir!, slot),
      fsync,
      segmentBytes: this.segmentBytes,
      maxBytes: journalSize,
      write: ((fd: number, bytes: Uint8Array, at: number, length: number, position: number) => {
        if (process.isDead) throw new Error('a dead process writes nothing');
        if (this.#has('frozen')) process.stillUntil = Math.max(process.stillUntil, this.sickness!.until);
        if (this.#diskFault === 'full' || this.#has('full', 'read-only'))
          throw Object.assign(new Error('no space left'), { code: 'ENOSPC' });
        const written = writeSync(fd, bytes, at, length, position);
        if (bytes !== PADDING) this.#disk.wrote(fd, position, written);
        return written;
      }) as typeof writeSync,
    };
    const store = new Store({ dataDir: dataDir!, flushes: false });
    const runner: Runner = (call) =>
      new Promise((resolve) => {
        const commit = (): void => {
          const isSpoilt = this.#diskFault !== null || this.#has('full', 'read-only');
          const isRefused = isSpoilt && (call[0] === 'add' || call[0] === 'import');
          const outcome = isRefused ? { error: 'the disk has refused' } : carryOut(store, call);
          this.#world.after(1, () => resolve(outcome), process);
        };
        // SQLite flushes each commit. So a power cut finds a call either undone, or done and not yet answered.
        this.#world.after(this.#hangTime + this.flushTime[1] / 3, commit, process);
      });
    shard.archive.open({ dataDir: dataDir!, log: { warn() {} }, runner });
    shard.restore(settings, new DamageLog(dataDir!, this.#log));
  }
}
