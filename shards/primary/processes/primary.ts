/** The primary process of a node starts, supervises and stops the engines. No message passes through it. */
import { randomBytes } from 'node:crypto';
import { mkdirSync } from 'node:fs';
import { isIPv6 } from 'node:net';
import { fileURLToPath } from 'node:url';
import { setFlagsFromString } from 'node:v8';
import { usableCores } from '../../../lib/config/cgroup.js';
import { prepareDataDir } from '../../../lib/config/data-dir.js';
import type { BrokerConfig, Secrets } from '../../../lib/config/index.js';
import { isOwnUserOnly } from '../../../lib/config/secrets.js';
import { checkSystem } from '../../../lib/config/system.js';
import { FlowbusError } from '../../../lib/errors.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import type { PendingConnection } from '../../base/runtime/socket-handle.js';
import { Placement } from '../../live/routing/placement.js';
import { settleClusterId } from '../../serving/cluster/voting/cluster-id.js';
import type { AddedRoute } from '../../serving/connections/http/added-routes.js';
import { RevocationStore } from '../../serving/security/revocation-store.js';
import { retirementsOf } from '../../serving/security/signers.js';
import { diskOf, hasRecords, journalDir } from '../../stored/journal/directory.js';
import { DataDirLock } from '../../stored/journal/lock.js';
import { reshard, rewriteInThread } from '../../stored/resharding/resharding.js';
import { Meters } from '../figures/meter.js';
import { Minutes } from '../figures/minutes.js';
import { Recorder } from '../figures/recorder.js';
import { RECOVERY_TIMING, Recovery, type RecoveryTiming } from '../recovery/recovery.js';
import { ACCEPTOR_LIMITS, Acceptor, type AcceptorLimits } from './acceptor.js';
import type { EngineProcess } from './engine-process.js';
import type { BootData } from './engine-protocol.js';
import { Handshakes } from './handshakes.js';
import { checkJournals, renewInventory } from './journal-check.js';
import { keepReplicas, keptReplicas } from './kept-replicas.js';
import { MemoryGuard } from './memory-guard.js';
import { maxOpenFiles } from './procfs.js';
import { SCALER_TIMING, Scaler, type ScalerTiming } from './scaler.js';
import { SecuritySources } from './security-sources.js';
import { SharedFiles } from './shared-files.js';
import { SUPERVISOR_TIMING, Supervisor, type SupervisorTiming } from './supervisor.js';

export interface StartOptions {
  /**
   * Keeps the heap small, for a process that is only a primary. Otherwise a burst of connections grows V8's
   * young generation by up to 48 MiB. The old generation also keeps sockets that were handed over, about 25
   * MiB per 10,000. Default: false.
   */
  dedicated?: boolean;
  /**
   * Drains on SIGTERM, SIGINT and SIGHUP. A second SIGTERM or SIGINT kills the node, unless it is an echo of
   * the first. Default: false.
   */
  signals?: boolean;
  /** Starts even if the data directory lacks journal files. Default: false. */
  acceptMissingJournals?: boolean;
  /** `config.replicas` is only the default, so the node takes the setting of its cluster. Default: false. */
  adoptsReplicas?: boolean;
  /** The settings that the user has set. Without this list, `flowbus cluster check` skips sizes that follow the machine. */
  given?: readonly string[];
  /** The program that each shard runs. Default: the bundle of ops/shard.ts in dist/programs/. */
  exec?: string;
  /** The program that shard 0 runs instead, with the mesh engine. It makes this node part of a cluster. Default: none. */
  mesh?: string;
  /** Further HTTP routes, such as the dashboard. Default: none. */
  routes?: readonly AddedRoute[];
  /**
   * The process that accepts connections. By default the primary does, and places each by its agentId. If
   * Node cannot stop a socket for the handover, the default is `self`: the round robin of `node:cluster`.
   */
  accept?: BootData['accept'];
  /** The cores over which a load is spread at once. Default: those that this process may use. */
  cores?: number;
  timing?: Partial<SupervisorTiming & ScalerTiming & RecoveryTiming>;
  limits?: Partial<AcceptorLimits>;
}

export interface EngineProcessInfo {
  slot: number;
  incarnation: number;
  pid: number | undefined;
  live: boolean;
  connections: number;
}

export interface RunningNode {
  /** The listening address. It has the real port even if port 0 was requested. */
  readonly address: { readonly host: string; readonly port: number };
  /** The URL for clients on this machine. */
  readonly url: string;
  /** The most shards that it may run. */
  readonly shards: number;
  /** The shards that serve agents right now. Others may run for their mailboxes. */
  readonly activeShards: number;
  /** The shards that sleep, or are starting for the first time. */
  readonly unstartedShards: number;
  /** Messages that the journals of its shards held when they were ready. */
  readonly recovered: number;
  /** Shards that accept connections right now. */
  readonly liveShards: number;
  /**
   * Resolves with the exit code after all engines have ended. It is 1 if a shard crashed or had to be killed
   * during the stop, and 0 otherwise.
   */
  readonly closed: Promise<number>;
  /**
   * Stops the node. Agents get a goaway, and shards drain for at most `drainTimeout`. Resolves together with
   * `closed`. Safe to call twice.
   */
  stop(): Promise<void>;
  /** Stops the node at once, without a drain. */
  kill(): Promise<void>;
  /** Uses these secrets for tokens and for joining nodes from now on. Existing connections stay open. */
  replaceSecrets(secrets: Secrets): void;
  /** Shows in the metrics whether the files of the secrets could be read again. */
  reportSecretFiles(hasFailed: boolean): void;
  /** The current processes of the shards. */
  processes(): EngineProcessInfo[];
  /** The addresses at which other nodes can join this one. Empty until the mesh engine listens. */
  readonly meshAddresses: readonly string[];
}

/**
 * GNU `timeout` and some service managers send a signal twice, to the process and to its group. The same
 * signal within this time (ms) is an echo, and does not cut the drain short.
 */
const SIGNAL_ECHO = 500;

/** Sent by a service manager, by Ctrl-C, and by a terminal that closes. */
const SIGNALS = ['SIGTERM', 'SIGINT', 'SIGHUP'] as const;

const DEFAULT_EXEC = fileURLToPath(new URL('../../../programs/shard/main.js', import.meta.url));

/** File descriptors that a shard keeps for Node and its journals, and for the doorbell of each engine. */
const OWN_FILES = 64;
const FILES_PER_DOORBELL = 2;
/** File descriptors for the mesh engine and its connections to a hundred nodes. */
const MESH_FILES = 256;

/** A shard without a free file descriptor could not write its journal. */
function connectionsPerShard(engines: number, hasMesh: boolean): number {
  const files = maxOpenFiles();
  const kept = OWN_FILES + FILES_PER_DOORBELL * engines + (hasMesh ? MESH_FILES : 0);
  return Math.max(files - kept, Math.floor(files / 4));
}

function urlOf(scheme: 'ws' | 'wss', host: string, port: number): string {
  if (host === '0.0.0.0') return `${scheme}://127.0.0.1:${port}`;
  if (host === '::') return `${scheme}://[::1]:${port}`;
  return `${scheme}://${isIPv6(host) ? `[${host}]` : host}:${port}`;
}

/**
 * Whether a shard has nothing stored. It gets its folder anyway: the next start counts the folders to learn
 * over how many shards the mailboxes were spread.
 */
function maySleep(dataDir: string, slot: number): boolean {
  try {
    mkdirSync(journalDir(dataDir, slot), { recursive: true, mode: 0o700 });
    return !hasRecords(dataDir, slot);
  } catch {
    // The shard itself will report what is wrong with its folder.
    return false;
  }
}

function infoOf({ slot, incarnation, pid, live, connections }: EngineProcess): EngineProcessInfo {
  return { slot, incarnation, pid, live, connections };
}

class Primary implements RunningNode {
  readonly shards: number;
  readonly closed: Promise<number>;
  #config: BrokerConfig;
  readonly #log: NodeLog;
  readonly #options: StartOptions;
  readonly #instance: string;
  readonly #clockOffset: number;
  readonly #supervisor: Supervisor;
  readonly #security: SecuritySources;
  readonly #revocations: RevocationStore;
  readonly #recovery: Recovery;
  readonly #acceptor: Acceptor;
  readonly #memory: MemoryGuard;
  /** Null for a port without TLS. */
  readonly #tls: Handshakes | null;
  readonly #maxPerShard: number;
  /** Null until the node knows how it accepts connections. */
  #scaler: Scaler | null;
  #placement: Placement;
  /** Resolves when the mesh engine has joined the cluster, cannot listen, or has ended. Without one it resolves at once. */
  readonly #joined = Promise.withResolvers<void>();
  readonly #onExit: () => void;
  readonly #onSignal: (signal: NodeJS.Signals) => void;
  #accept: BootData['accept'];
  #address: { host: string; port: number };
  #files: SharedFiles | null = null;
  #lock: DataDirLock | null = null;
  #recorder: Recorder | null = null;
  /** Settles when the latest start of all engines has ended. */
  #enginesStarted: Promise<void> = Promise.resolve();
  #isStarting = true;
  #stopping = false;
  #killing = false;
  #isWatched = false;
  #stopTimer: NodeJS.Timeout | undefined;
  readonly #closed = Promise.withResolvers<number>();

  constructor(config: BrokerConfig, log: NodeLog, options: StartOptions) {
    this.shards = config.shards;
    this.#config = config;
    this.#log = log;
    this.#options = options;
    this.#tls = config.tlsCertFile === undefined ? null : new Handshakes(config.upgradeTimeout);
    this.#instance = randomBytes(6).toString('hex');
    this.#clockOffset = Date.now() - Number(process.hrtime.bigint() / 1_000_000n);
    this.#accept = options.accept ?? 'primary';
    this.#address = { host: config.host, port: config.port };
    this.closed = this.#closed.promise;
    if (options.mesh === undefined) this.#joined.resolve();
    this.#revocations = new RevocationStore(config.dataDir, log, (changes) =>
      this.#supervisor.tellRevocations(changes),
    );
    this.#supervisor = new Supervisor({
      shards: config.shards,
      exec: options.exec ?? DEFAULT_EXEC,
      mesh: options.mesh ?? null,
      timing: { ...SUPERVISOR_TIMING, ...options.timing },
      log,
      revocations: this.#revocations,
      reserve: async (slot) => {
        if (this.#memory.isShort) throw new FlowbusError('MEMORY_FULL', 'The node is near its memory limit.');
        await this.#files!.reserve(slot);
      },
      shared: () => this.#files!.descriptors,
      boot: (...args) => this.#boot(...args),
      listener: {
        onLive: () => {
          this.#scaler?.onConnection();
          this.#acceptor.onLive();
        },
        onBusy: (slot, report) => this.#scaler?.onBusy(slot, report),
        onUnsettled: (slot) => void this.#scaler?.onUnsettled(slot),
        onWatched: () => {
          this.#isWatched = true;
        },
        onUnknownKey: () => this.#security.refreshKeys(),
        onAsk: async (query) =>
          query.op === 'recovery'
            ? this.#recovery.answer(query.call)
            : (this.#recorder?.answer(query) ?? null),
        onNote: (event) => this.#recovery.events.heard(event),
        onReplaced: (engine, reason) => this.#recovery.events.replaced(engine, reason),
        onMesh: () => this.#joined.resolve(),
        onAdoptReplicas: () => {
          this.#enginesStarted = this.#enginesStarted.then(() => this.#adoptReplicas());
          // A starting node then fails in `start`. In a running node, the supervisor goes on restarting the shards.
          this.#enginesStarted.catch(() => this.#joined.resolve());
        },
        onReturned: (connections: PendingConnection[]) => this.#acceptor.onReturned(connections),
        onMove: (pending: PendingConnection, slot: number) => this.#acceptor.onMove(pending, slot),
      },
    });
    this.#recovery = new Recovery({
      config,
      timing: { ...RECOVERY_TIMING, ...options.timing },
      log,
      call: (call) => this.#supervisor.call(call),
      loads: () => this.#supervisor.processes(),
      onOrders: (orders) => {
        this.#supervisor.keep({ type: 'orders', orders });
        this.#scaler?.keepAtLeast(orders.shards);
      },
      onForecasts: (count) => this.#supervisor.keep({ type: 'forecasts', count }),
    });
    this.#memory = new MemoryGuard(config.memory, {
      node: config.node,
      record: this.#recovery.record,
      engines: () => this.#supervisor.processes(),
      sharedBytes: () => this.#files!.bytes,
      tell: (message) => this.#supervisor.keep(message),
      log,
    });
    this.#security = new SecuritySources(config, log, (message) => {
      if (message.type === 'certificate') this.#tls?.use(message.certificate);
      this.#supervisor.keep(message);
    });
    this.#maxPerShard = connectionsPerShard(this.#engines, options.mesh !== undefined);
    this.#scaler = null;
    this.#placement = this.#placementOver(config.shards);
    this.#acceptor = new Acceptor({
      upgradeTimeout: config.upgradeTimeout,
      maxConnections: config.maxConnections,
      connectRate: config.connectRate,
      ownUserOnly: isOwnUserOnly(config),
      maxPerShard: this.#maxPerShard,
      limits: { ...ACCEPTOR_LIMITS, ...options.limits },
      tls: this.#tls,
      place: (agentId) => this.#place(agentId),
      supervisor: this.#supervisor,
      log,
    });
    this.#onExit = () => this.#lock?.release();
    let first: { signal: NodeJS.Signals; at: number } | null = null;
    this.#onSignal = (signal) => {
      const now = performance.now();
      // A closing terminal sends SIGHUP more than once, so SIGHUP never counts towards cutting the drain short.
      if (signal === 'SIGHUP') this.#stopAt(signal);
      else if (first === null) {
        first = { signal, at: now };
        this.#stopAt(signal);
      } else if (signal !== first.signal || now - first.at >= SIGNAL_ECHO) {
        log.warn({ signal }, `${signal} again: ending at once`);
        void this.kill();
      }
    };
  }

  get address(): { host: string; port: number } {
    return this.#address;
  }

  get url(): string {
    return urlOf(this.#tls === null ? 'ws' : 'wss', this.#address.host, this.#address.port);
  }

  get liveShards(): number {
    return this.#supervisor.processes().filter(({ live }) => live).length;
  }

  get activeShards(): number {
    return this.#scaler?.active ?? 0;
  }

  get unstartedShards(): number {
    return this.#supervisor.unstarted;
  }

  get recovered(): number {
    return this.#supervisor.processes().reduce((sum, { recovered }) => sum + recovered, 0);
  }

  get meshAddresses(): readonly string[] {
    return this.#supervisor.mesh?.addresses ?? [];
  }

  replaceSecrets(secrets: Secrets): void {
    // An engine that starts later finds the new secrets in its boot data.
    this.#config = { ...this.#config, ...secrets };
    this.#supervisor.keep({ type: 'secrets', secrets });
    // The store has logged a failure.
    this.#revocations.add(retirementsOf(secrets)).catch(() => {});
  }

  reportSecretFiles(hasFailed: boolean): void {
    this.#security.report('secrets', hasFailed);
  }

  processes(): EngineProcessInfo[] {
    return this.#supervisor.processes().map(infoOf);
  }

  get #engines(): number {
    return this.#options.mesh === undefined ? this.shards : this.shards + 1;
  }

  /** Releases all resources if the start fails. */
  async start(): Promise<void> {
    process.on('exit', this.#onExit);
    if (this.#options.signals) for (const signal of SIGNALS) process.on(signal, this.#onSignal);
    try {
      await this.#security.start();
      await this.#listen();
      const { dataDir } = this.#config;
      if (dataDir !== undefined) {
        this.#lock = new DataDirLock(prepareDataDir(dataDir));
        diskOf(dataDir);
        await this.#revocations.load();
        await this.#revocations.add(retirementsOf(this.#config));
        await this.#recovery.load();
      }
      this.#memory.describe(this.#config, this.shards + 1);
      this.#files = new SharedFiles(this.#config, this.#engines);
      this.#throwIfStopping();
      this.#lock?.check();
      if (dataDir !== undefined) await this.#prepareJournals(dataDir);
      this.#recorder = await this.#newRecorder(this.#files);
      this.#throwIfStopping();
      this.#scaler = this.#newScaler();
      this.#placement = this.#placementOver(this.#scaler.active);
      this.#enginesStarted = this.#supervisor.start(this.#firstShards(this.#scaler.active));
      await this.#enginesStarted;
      // If the mesh engine cannot start, the node serves its own agents while that engine tries again.
      await this.#joined.promise;
      // The engines may have started again, with the cluster's `replicas`.
      await this.#enginesStarted;
      this.#throwIfStopping();
    } catch (error) {
      // Let a drain finish: the mesh engine says farewell, so other nodes do not wait for this one.
      if (this.#stopping) await this.closed;
      await this.kill();
      throw error;
    }
    this.#isStarting = false;
    this.#memory.watch();
    this.#acceptor.open();
    this.#scaler.start();
    this.#scaler.keepAtLeast(this.#recovery.orders.shards);
    this.#recorder.start();
    const meters = new Meters(this.#files, this.shards);
    const mostConnections = Math.min(this.#config.maxConnections, this.shards * this.#maxPerShard);
    this.#recovery.start({
      usages: () => meters.usages(),
      connections: () => this.#supervisor.connections() / mostConnections,
    });
    const { url, shards, liveShards: live, unstartedShards: unstarted } = this;
    const others =
      live + unstarted < shards
        ? '; the others are being restarted'
        : unstarted > 0
          ? '; the others start when needed'
          : '';
    this.#log.info(
      { url, shards, live, accept: this.#accept },
      `listening on ${url} with ${live} of ${shards} shards${others}`,
    );
  }

  async #prepareJournals(dataDir: string): Promise<void> {
    const { acceptMissingJournals = false, mesh } = this.#options;
    // Other nodes have the messages of the missing files.
    const hasCopies = mesh !== undefined && keptReplicas(dataDir) === 2;
    checkJournals(dataDir, this.shards, acceptMissingJournals || hasCopies, this.#log);
    const clusterId = await settleClusterId(dataDir, this.#config.clusterId, mesh !== undefined);
    this.#config = { ...this.#config, clusterId };
    await this.#settleReplicas(dataDir);
    await reshard(dataDir, this.shards, this.#log, (job) =>
      rewriteInThread({ ...job, salvages: !hasCopies }, this.#log, this.closed),
    );
    await renewInventory(dataDir, this.shards, this.#log);
  }

  async #settleReplicas(dataDir: string): Promise<void> {
    const { adoptsReplicas, mesh } = this.#options;
    if (!adoptsReplicas) await keepReplicas(dataDir, this.#config.replicas, this.#log);
    else if (mesh !== undefined && keptReplicas(dataDir) === 2) {
      this.#config = { ...this.#config, replicas: 2 };
      this.#log.info({ setting: 'replicas' }, 'this node keeps replicas 2 from its last run');
    }
  }

  /** Engines read `replicas` only when they start. */
  async #adoptReplicas(): Promise<void> {
    this.#log.info(
      { setting: 'replicas' },
      'this node takes replicas 2 from its cluster, and restarts its shards',
    );
    await keepReplicas(this.#config.dataDir!, 2, this.#log);
    this.#config = { ...this.#config, replicas: 2 };
    await this.#supervisor.restart();
  }

  async #newRecorder(files: SharedFiles): Promise<Recorder> {
    const pastMinutes = new Minutes(this.#config.dataDir, this.#log);
    await pastMinutes.load();
    return new Recorder({
      node: this.#config.node,
      shards: this.shards,
      activeShards: () => this.activeShards,
      meters: new Meters(files, this.#engines),
      pastMinutes,
      log: this.#log,
    });
  }

  #newScaler(): Scaler {
    const { minShards, shards } = this.#config;
    return new Scaler({
      // Shards that accept for themselves cannot hand agents over.
      least: this.#accept === 'self' ? shards : Math.min(minShards, shards),
      most: shards,
      cores: this.#options.cores ?? usableCores(),
      maxPerShard: this.#maxPerShard,
      shardsForHandshakes: () => this.#acceptor.shardsWanted,
      timing: { ...SCALER_TIMING, ...this.#options.timing },
      supervisor: this.#supervisor,
      log: this.#log,
      onActive: (active, sparesFirst) => {
        this.#placement = this.#placementOver(active);
        this.#supervisor.keep({ type: 'spares-first', sparesFirst });
      },
      onScaled: (before, active, reason) => this.#recovery.events.scaled(before, active, reason),
    });
  }

  /** The slots that run from the start: the active shards, and those with stored messages. */
  #firstShards(active: number): number[] {
    const { dataDir } = this.#config;
    const slots = Array.from({ length: this.shards }, (_, slot) => slot);
    return slots.filter((slot) => slot < active || (dataDir !== undefined && !maySleep(dataDir, slot)));
  }

  #placementOver(active: number): Placement {
    const most = this.#maxPerShard;
    const hasRoom = (slot: number): boolean => (this.#supervisor.live(slot)?.connections ?? most) < most;
    const others = Array.from({ length: active - 1 }, (_, i) => i + 1);
    const isSpared = (slot: number): boolean =>
      slot === 0 && !!this.#scaler?.sparesFirst && others.some(hasRoom);
    return new Placement(active, {
      isLive: (slot) => hasRoom(slot) && !isSpared(slot),
      connections: (slot) => this.#supervisor.live(slot)?.connections ?? 0,
    });
  }

  #place(agentId: string | null): number {
    this.#scaler?.onConnection();
    return this.#placement.place(agentId);
  }

  /** Throws SHUTTING_DOWN if a stop was requested during the start. */
  #throwIfStopping(): void {
    if (this.#stopping) throw new FlowbusError('SHUTTING_DOWN', 'stopped before it accepted agents');
  }

  /**
   * A load balancer must see `/readyz` fail before the port closes. Without one, the drain starts at once.
   */
  #stopAt(signal: NodeJS.Signals): void {
    if (this.#stopping || this.#stopTimer !== undefined) return;
    const { stopDelay, drainTimeout } = this.#config;
    const drain = (): void => {
      this.#log.info({ signal }, `${signal}: draining, for at most ${drainTimeout} ms`);
      void this.stop();
    };
    if (signal !== 'SIGTERM' || stopDelay === 0 || !this.#isWatched) {
      drain();
      return;
    }
    this.#log.info(
      { signal },
      `${signal}: /readyz says 503 for ${stopDelay} ms (stopDelay), then the node drains`,
    );
    this.#supervisor.tell({ type: 'stopping' });
    this.#stopTimer = setTimeout(drain, stopDelay);
  }

  async stop(): Promise<void> {
    if (!this.#stopping) {
      this.#stopping = true;
      this.#scaler?.stop();
      this.#recovery.stop();
      await this.#acceptor.close();
      const clean = await this.#supervisor.drain(this.#config.drainTimeout);
      await Promise.all([this.#recorder?.close(), this.#recovery.save()]);
      this.#finish(clean ? 0 : 1);
    }
    await this.closed;
  }

  async kill(): Promise<void> {
    this.#stopping = true;
    this.#scaler?.stop();
    this.#recovery.stop();
    if (!this.#killing) {
      this.#killing = true;
      await this.#acceptor.close();
      await this.#supervisor.kill('killed with the node');
      this.#finish(1);
    }
    await this.closed;
  }

  /** Listens before forking, so a port in use is reported early. Connections wait for the shards. */
  async #listen(): Promise<void> {
    const { host, port } = this.#config;
    const bound = await this.#acceptor.listen(host, port);
    this.#address = { host: bound.host, port: bound.port };
    if (!bound.canHandOver) this.#accept = 'self';
    if (this.#accept === 'self') await this.#acceptor.close();
  }

  #boot(slot: number, incarnation: number, epochs: number[], asleep: number[], isWoken: boolean): BootData {
    return {
      slot,
      workers: this.#engines,
      incarnation,
      node: this.#config.node,
      instance: this.#instance,
      epochs,
      asleep,
      isWoken,
      active: this.activeShards,
      awaitsOrders: this.#recovery.orders.avoided.length + this.#recovery.orders.paused.length > 0,
      isStarting: this.#isStarting,
      adoptsReplicas: this.#options.adoptsReplicas,
      given: this.#options.given,
      clockOffset: this.#clockOffset,
      accept: this.#accept,
      listen: this.#address,
      routes: this.#options.routes ?? [],
      config: this.#config,
    };
  }

  #finish(code: number): void {
    process.off('exit', this.#onExit);
    for (const signal of SIGNALS) process.off(signal, this.#onSignal);
    clearTimeout(this.#stopTimer);
    this.#security.stop();
    this.#memory.stop();
    this.#recorder?.stop();
    this.#files?.close();
    this.#lock?.release();
    this.#closed.resolve(code);
  }
}

/**
 * Starts a node with this process as its primary. Resolves when the node listens, at least one shard is
 * ready, and every other shard is ready or has failed. The supervisor keeps restarting failed shards.
 *
 * With a mesh engine, it also waits until that engine has joined the cluster, given up after a few seconds,
 * or failed.
 *
 * @throws FlowbusError PORT_IN_USE, BAD_CONFIG (an unusable host, port or certificate),
 * SHARED_MEMORY_FULL, UNSUPPORTED_SYSTEM, or the code that an engine reported
 * @throws Error if the shards die during the start without reporting a code
 */
export async function startNode(
  config: BrokerConfig,
  log: NodeLog,
  options: StartOptions = {},
): Promise<RunningNode> {
  checkSystem();
  if (options.dedicated) {
    setFlagsFromString('--semi-space-growth-factor=1');
    setFlagsFromString('--heap-growing-percent=10');
  }
  const primary = new Primary(config, log, options);
  await primary.start();
  return primary;
}
