/** Wires a shard to its links, its connections and the primary. */
import type { Socket } from 'node:net';
import { needsTokens } from '../lib/config/secrets.js';
import { createLogger, type Logger } from '../lib/telemetry/log.js';
import type { BreakerChange } from '../lib/wire/control.js';
import { giveMemoryBack, inLittleMemory, isHeapFull, tuneCollector } from './base/runtime/collector.js';
import { tablesInFiles } from './base/runtime/node-limits.js';
import { pinToCore } from './base/runtime/pinning.js';
import { pollAfterInput } from './base/runtime/polling.js';
import { NumbersInFile } from './base/runtime/shared-numbers.js';
import { farMachineAnswers, limitUnsentBytes } from './base/runtime/tcp.js';
import { slowAgentsOf } from './base/telemetry/block.js';
import { C } from './base/telemetry/counters.js';
import { startProcessGauges } from './base/telemetry/process-gauges.js';
import { SlowWatch } from './live/agents/slow-watch.js';
import { History, historyName } from './live/history/history.js';
import { Retained } from './live/history/retained.js';
import { publishEvent } from './live/routing/events.js';
import { MemoryLevel } from './live/routing/memory-pressure.js';
import { ObstacleWatch } from './primary/figures/obstacle-watch.js';
import { UsageWatch } from './primary/figures/usage-watch.js';
import type { BootData, Failing, MemoryMessage, Source } from './primary/processes/engine-protocol.js';
import { type EngineResources, openEngineResources } from './primary/processes/engine-resources.js';
import { joinPrimary, type PrimaryChannel } from './primary/processes/primary-channel.js';
import { ShardEvents } from './primary/processes/shard-events.js';
import type { TlsPort } from './primary/processes/tls-port.js';
import type { ShardServer } from './serving/connections/http/server.js';
import type { WebSocketAcceptor } from './serving/connections/websocket.js';
import type { TurnTerms } from './serving/handover/departures.js';
import { openConnections } from './serving/open-connections.js';
import { Admission } from './serving/security/admission.js';
import type { Certificate } from './serving/security/certificate-files.js';
import type { TokenVerifier } from './serving/security/token-verifier.js';
import { Shard } from './serving/shard.js';
import { inThread } from './stored/archive/store-thread.js';
import { DamageLog } from './stored/journal/damage-log.js';
import { journalDir } from './stored/journal/directory.js';
import { Inventory, noteMissingFiles } from './stored/journal/inventory.js';
import { takeAlone } from './stored/mailboxes/mailbox-writer.js';
import { ReplicationLog } from './stored/replication/replication-log.js';

/** The interval for checking timeouts, heartbeats and backlogs (ms). */
const CHECK_INTERVAL = 250;
/** A drain polls at this interval, and ends when no shard has sent a message for QUIET (both ms). */
const DRAIN_INTERVAL = 20;
const QUIET = 60;

/** Lost messages, replaced agents and the state of the disk are logged at most once per interval (ms). */
const REPORT_INTERVAL = 10_000;
/** Replaced agents that one report names. */
const MAX_NAMED = 10;

/** The parts whose modules are loaded only if the settings ask for them. */
interface Features {
  readonly verifier: TokenVerifier | null;
  readonly Tls: typeof TlsPort | null;
  readonly meshWork: (() => number) | undefined;
}

class ShardEngine {
  readonly #boot: BootData;
  readonly #log: Logger;
  readonly #resources: EngineResources;
  readonly #shard: Shard;
  readonly #replicationLog: ReplicationLog;
  readonly #slow: SlowWatch;
  readonly #usage: UsageWatch;
  readonly #obstacles: ObstacleWatch;
  readonly #webSocket: WebSocketAcceptor;
  readonly #http: ShardServer;
  /** Null for a port without TLS. */
  readonly #tls: TlsPort | null;
  readonly #admission: Admission;
  readonly #channel: PrimaryChannel;
  readonly #events = new ShardEvents((event) => this.#channel.note(event));
  /** Open connections of every kind, whether HTTP or WebSocket. */
  #connections = 0;
  /** The number of active shards at the start or the last rebalancing. */
  #active: number;
  #draining = false;
  #checks: NodeJS.Timeout | undefined;
  /** Messages that the journal held. */
  #restored = 0;
  #reportedAt = Number.NEGATIVE_INFINITY;
  /** The last state of the journal that was logged, and when. */
  #journalTrouble: string | null = null;
  #troubleReportedAt = Number.NEGATIVE_INFINITY;
  /** The ids of agents that a newer connection has replaced since the last report. */
  readonly #replaced = new Set<string>();
  #replacedReportedAt = Number.NEGATIVE_INFINITY;

  constructor(
    boot: BootData,
    log: Logger,
    resources: EngineResources,
    { verifier, Tls, meshWork }: Features,
  ) {
    const { config } = boot;
    this.#boot = boot;
    this.#log = log;
    this.#resources = resources;
    this.#admission = new Admission(config);
    this.#active = boot.active;
    this.#shard = new Shard(
      {
        ...boot,
        limitTables: tablesInFiles(resources.files, boot.slot, config.shards),
        numbers: new NumbersInFile(resources.files.limits),
      },
      resources.links,
      resources.block,
      (peer) => log.debug({ peer: peer.slot }, `engine ${peer.slot} is up`),
      (agentId, change) => this.#onBreaker(agentId, change),
      new History(boot.slot, historyName(boot.instance), resources.segment, config.history),
      new Retained(boot.slot, resources.segment, boot.clockOffset),
    );
    this.#shard.queries.slowAgents = () => slowAgentsOf(resources.reader);
    this.#shard.queries.primary = (query) => this.#channel.ask(query);
    if (boot.awaitsOrders) this.#shard.mailboxes.withholding.awaitOrders();
    this.#shard.mailboxes.relocation.copies.onTakeover = (lost) => this.#events.tookOver(lost);
    this.#replicationLog = new ReplicationLog(log);
    this.#shard.mailboxes.onRoleChange = (change) => this.#replicationLog.changed(change);
    this.#shard.mailboxes.relocation.onRefusal = (refusal) => this.#replicationLog.refused(refusal);
    this.#shard.mailboxes.relocation.onImpossibleStage = (change) => this.#replicationLog.impossible(change);
    this.#shard.sessions.onReplaced = (agentId) => {
      if (this.#replaced.size < MAX_NAMED) this.#replaced.add(agentId);
    };
    this.#slow = new SlowWatch(this.#shard.exchange, resources.block, log);
    this.#usage = new UsageWatch(this.#shard, resources.block.usage);
    const { block, reader } = resources;
    this.#obstacles = new ObstacleWatch({
      shard: this.#shard,
      config,
      admission: this.#admission,
      block,
      reader,
    });
    // All sockets share one listener, because a closure per connection adds up.
    const closed = (): void => {
      this.#connections--;
    };
    const opened = (socket: Socket): void => {
      limitUnsentBytes(socket);
      this.#connections++;
      socket.on('close', closed);
    };
    const tls =
      Tls &&
      new Tls(boot, this.#shard.exchange, log, {
        onOpened: opened,
        onSecure: (socket) => this.#http.emit('connection', socket),
      });
    this.#tls = tls;
    const servers = openConnections(boot, this.#shard, {
      telemetry: resources.reader,
      routes: boot.routes,
      verify:
        verifier &&
        (async (token) => {
          // A shard that accepts for itself listens before the primary has sent the revocations.
          await this.#channel.firstRevocations;
          return verifier.verify(token);
        }),
      firstRevocations: verifier === null ? undefined : () => this.#channel.firstRevocations,
      move: boot.accept === 'primary' ? (socket, message) => this.#channel.move(socket, message) : null,
      farMachineAnswers,
      notReady: () => this.#notReady(),
      ownFacts: () => this.#obstacles.factsOfNode(),
      journalTrouble: () => this.#shard.mailboxes.journalTrouble,
      onFailure: (error) => log.error({ err: error }, 'the HTTP API failed'),
    });
    this.#webSocket = servers.webSocket;
    this.#http = servers.http;
    this.#shard.schedules.runner.submit = async (template, id) => {
      if (verifier !== null) await this.#channel.firstRevocations;
      return servers.submitRun(template, id);
    };
    if (tls === null) this.#http.on('connection', opened);
    resources.onPoison = (from, _urgent, _kind, _stamp, src, start, end, crashCount) =>
      takeAlone(this.#shard.mailboxes, from, src, start, end, crashCount);
    startProcessGauges(resources.block);
    const { sleepers, bursts } = this.#shard.exchange;
    sleepers.wake = (slot) => this.#channel.wake(slot);
    if (verifier !== null) {
      verifier.askForKeys = () => this.#channel.unknownKey();
      verifier.awaitTurn = () => bursts.cycle();
    }
    this.#shard.tokens.store = (revocation) => this.#channel.revoke([revocation]);
    this.#channel = joinPrimary({
      onConnection: (socket, carried, overload) => {
        if (carried !== null) {
          opened(socket);
          this.#webSocket.adopt(socket, carried);
        } else if (tls !== null) tls.adopt(socket, overload);
        else this.#http.emit('connection', socket);
      },
      onCertificate: (certificate) => this.#onCertificate(certificate),
      onFailing: (failing) => this.#onFailing(failing),
      onRebalance: (active, terms) => this.#rebalance(active, terms),
      onTooFast: (connections) => {
        resources.block.counters[C.limitedAddress] += connections;
      },
      onFull: (isFull) => {
        this.#obstacles.refusesConnections = isFull;
      },
      onOrders: (orders) => {
        this.#shard.recoveryOrders.obey(orders);
        this.#usage.floors = orders.workers;
      },
      onForecasts: (count) => {
        if (boot.slot === 0) resources.block.counters[C.forecasts] = count;
      },
      onPeerUp: (slot) => sleepers.ready(slot),
      onNoRoom: (slots) => sleepers.noRoom(slots),
      onPeerDown: (slot, incarnation) => this.#shard.peerDown(slot, incarnation),
      onSecrets: (secrets) => {
        verifier?.setSecrets(secrets);
        this.#shard.tokens.setSecrets(secrets);
        this.#admission.secrets = secrets;
      },
      onKeys: (sets) => {
        verifier?.setKeys(sets);
        this.#shard.tokens.setKeys(sets);
        this.#admission.keySets = sets;
      },
      onRights: (file) => this.#shard.guard.setRightsFile(file),
      onRevocations: (revocations) => this.#shard.tokens.revoke(revocations),
      onCall: async (call) => {
        if (call.call !== 'publish') return servers.surveyor.answer(call);
        publishEvent(this.#shard.exchange, call.type, call.target, call.fields);
        return { op: 'passed' };
      },
      onMemory: (message) => this.#onMemory(message),
      onDrain: (timeout) => this.#drain(timeout),
      connections: () => this.#connections,
      meshWork,
      offered: () => {
        const { all, low } = this.#shard.emergency.offered;
        // Messages of other nodes are load too, but only their own node can shed them.
        return { all: all + resources.block.counters[C.nodeFramesIn], low };
      },
    });
  }

  /** Resolves when the shard is ready. */
  async start(): Promise<void> {
    const boot = this.#boot;
    // Wait only for the other shards. The mesh engine reports other nodes whenever it learns of them.
    const shards = boot.epochs.slice(0, boot.config.shards);
    await this.#shard.start(shards.flatMap((epoch, slot) => (epoch > 0 && slot !== boot.slot ? [slot] : [])));
    this.#checks = setInterval(() => this.#check(), CHECK_INTERVAL);
    if (this.#tls !== null) await this.#tls.listen();
    else if (boot.accept === 'self') {
      await new Promise<void>((resolve, reject) => {
        this.#http.once('error', reject);
        this.#http.listen(boot.listen.port, boot.listen.host, resolve);
      });
    }
    // Log before telling the primary, or its line about the whole node could come first.
    const core = this.#pin();
    this.#log.info(
      { slot: boot.slot, incarnation: boot.incarnation, ...core },
      `shard ${boot.slot} is ready`,
    );
    this.#channel.ready(this.#restored);
    if (boot.config.minShards < boot.config.shards)
      this.#channel.watchLoop((work) => this.#shard.loadMix.sample(work));
  }

  restore(): void {
    const { slot, config } = this.#boot;
    const { dataDir, fsync, journalSize: maxBytes } = config;
    if (dataDir === undefined) return;
    const began = performance.now();
    const onTorn = (path: string, bytes: number): void =>
      this.#log.warn(
        { slot, path, bytes },
        'the last write to a journal was torn: nothing in it was confirmed',
      );
    this.#shard.mailboxes.pager.onDamage = (path) => {
      this.#log.error(
        { slot, path },
        'the disk has damaged a journal: the shard restarts to find out how much',
      );
      process.exit(1);
    };
    this.#shard.archive.open({
      dataDir,
      log: this.#log,
      runner: inThread({ dataDir, flushes: fsync !== 'never', size: config.archiveSize }),
    });
    const inventory = new Inventory(dataDir, (err) =>
      this.#log.warn(
        { slot, err },
        'cannot update the inventory: the next start may not notice missing journal files',
      ),
    );
    const settings = { dir: journalDir(dataDir, slot), fsync, maxBytes, onTorn, inventory };
    const damage = new DamageLog(dataDir, this.#log);
    noteMissingFiles(dataDir, damage, config.shards, slot);
    const messages = this.#shard.restore(settings, damage, (restored) => {
      // The primary would take a long silence for a failed start.
      this.#channel.recovering();
      const percent = Math.floor(100 * restored.share);
      this.#log.info(
        { slot, ...restored },
        `shard ${slot} is reading its journal: ${restored.messages} messages, ${percent} %`,
      );
    });
    this.#restored = messages;
    const ms = Math.round(performance.now() - began);
    this.#log.info({ slot, messages, ms }, `the journal of shard ${slot} holds ${messages} messages`);
  }

  /** Runs after the start, so that compiling during the start can use every core. */
  #pin(): { core?: number } {
    if (!this.#boot.config.pinShards) return {};
    const core = pinToCore(this.#boot.slot);
    if (core !== null) return { core };
    this.#log.warn('shards cannot be pinned to cores on this machine');
    return {};
  }

  #onMemory({ level, limit, used }: MemoryMessage): void {
    const { memory } = this.#shard.exchange;
    // Garbage must cause no refusal, so the heap is measured again after a collection.
    if (level === MemoryLevel.normal && isHeapFull()) giveMemoryBack();
    const isOwnShortage = level === MemoryLevel.normal && isHeapFull();
    if (isOwnShortage && !memory.isShort)
      this.#log.warn(
        { slot: this.#boot.slot, code: 'MEMORY_FULL' },
        'the heap of this shard is nearly full, so it refuses assured messages and tasks: add consumers',
      );
    memory.level = isOwnShortage ? MemoryLevel.refusing : level;
    // These figures are the node's, so only one engine shows them. Shard 0 always runs.
    if (this.#boot.slot !== 0) return;
    const { counters } = this.#resources.block;
    counters[C.memoryLimit] = limit;
    counters[C.memoryUsed] = used;
    counters[C.memoryPressure] = level;
  }

  #rebalance(active: number, terms: TurnTerms): Promise<number> {
    if (active !== this.#active) this.#http.closeAfterResponse();
    this.#active = active;
    return this.#shard.departures.rebalance(active, terms);
  }

  #check(): void {
    // This comes first, because the shard's check may release paused publishers for a moment.
    this.#slow.check(this.#shard.sessions.backlogged, this.#shard.sessions.hanging);
    this.#shard.check(this.#webSocket.greetings);
    this.#webSocket.check();
    this.#usage.check();
    this.#obstacles.check();
    const canHandOver = this.#boot.accept === 'primary';
    if (canHandOver && this.#shard.affinity.unsettled.size > 0) this.#channel.unsettled();
    this.#resources.block.counters[C.isActive] = Number(this.#boot.slot < this.#active);
    this.#shard.exchange.cycle.meter.report(performance.now(), this.#log);
    this.#shard.guard.refusals.report(performance.now(), this.#log);
    this.#replicationLog.check(performance.now());
    this.#events.flush();
    this.#reportLost();
    this.#reportReplaced();
    this.#reportDisk();
  }

  #onBreaker(agentId: string, change: BreakerChange): void {
    const { name: mailbox, state, reason, coolDown } = change;
    this.#log[state === 'open' ? 'warn' : 'info'](
      { agentId, mailbox, reason, ...(state === 'open' && { coolDown }) },
      `the circuit breaker of a consumer is ${state}`,
    );
    if (state === 'open') this.#events.breakerOpened(agentId, change, performance.now());
  }

  #reportReplaced(): void {
    const now = performance.now();
    if (this.#replaced.size === 0 || now - this.#replacedReportedAt < REPORT_INTERVAL) return;
    this.#replacedReportedAt = now;
    for (const agentId of this.#replaced)
      this.#log.warn(
        { agentId, code: 'AGENT_REPLACED' },
        `two agents have the name ${agentId}, and the newer one has replaced the older: give each its own agentId`,
      );
    this.#replaced.clear();
  }

  #reportDisk(): void {
    const now = performance.now();
    const { journalTrouble } = this.#shard.mailboxes;
    if (journalTrouble === this.#journalTrouble || now - this.#troubleReportedAt < REPORT_INTERVAL) return;
    this.#journalTrouble = journalTrouble;
    this.#troubleReportedAt = now;
    const { slot, config } = this.#boot;
    if (journalTrouble === null) this.#log.info({ slot }, 'the journal can be written to disk again');
    else this.#log.warn({ slot, dataDir: config.dataDir }, journalTrouble);
  }

  /** Logs totals, because one cause can lose a thousand messages. */
  #reportLost(): void {
    const now = performance.now();
    if (now - this.#reportedAt < REPORT_INTERVAL) return;
    const dead = this.#shard.mailboxes.letters.takeReport();
    if (dead === null) return;
    this.#reportedAt = now;
    this.#log.warn({ slot: this.#boot.slot, ...dead }, 'messages became dead letters: see flowbus dlq ls');
  }

  #onCertificate(certificate: Certificate): void {
    const { validities } = certificate;
    this.#tls?.use(certificate);
    this.#admission.validity = validities[0];
    if (this.#boot.slot !== 0) return;
    // cert-manager issues certificates that outlive their authority.
    const { start, end } = validities.reduce((first, one) => (one.end < first.end ? one : first));
    const { counters } = this.#resources.block;
    counters[C.certificateExpiry] = end / 1000;
    counters[C.certificateLifetime] = (end - start) / 1000;
  }

  #onFailing(failing: Failing): void {
    if (this.#boot.slot !== 0) return;
    for (const source of Object.keys(failing) as Source[])
      this.#resources.block.counters[C[`${source}Failing`]] = Number(failing[source]);
  }

  #notReady(): string[] {
    this.#channel.watched();
    if (this.#channel.isStopping) return ['this shard is shutting down'];
    return [...this.#admission.obstacles(Date.now()), ...this.#shard.notReady()];
  }

  /**
   * Stops reading from agents, delivers what they have sent, and then tells them to reconnect elsewhere. Copies that are being
   * filled get the rest of the time, because only a whole one can take over.
   */
  #drain(timeout: number): void {
    if (this.#draining) return;
    this.#draining = true;
    const deadline = performance.now() + timeout * DRAIN_FRACTION;
    this.#shard.drain(timeout * READING_FRACTION);
    // A copy that ends from now on is not replaced, because all nodes may be stopping.
    let isFilling = true;
    const poll = setInterval(() => {
      this.#shard.exchange.tick();
      isFilling &&= this.#shard.mailboxes.relocation.isFillingCopies;
      const isDone = this.#shard.quiet(QUIET) && this.#shard.dismissServed();
      if ((!isDone || isFilling) && performance.now() < deadline) return;
      clearInterval(poll);
      if (isFilling) this.#log.warn(STOPS_UNCOPIED);
      this.#shard.close();
      this.#tls?.close();
      this.#http.close();
      this.#http.closeIdleConnections();
      setTimeout(() => this.#leave(), DRAIN_INTERVAL);
    }, DRAIN_INTERVAL);
  }

  #leave(): void {
    clearInterval(this.#checks);
    const done = (): void => this.#channel.drained();
    this.#resources.links.close().then(done, done);
  }
}

const STOPS_UNCOPIED =
  'some mailboxes have no whole copy, so they may wait until this node is back: raise drainTimeout, or run "flowbus cluster wait" before a stop';

/** The fraction of the drain time in which a shard still reads the bursts that agents have begun. */
const READING_FRACTION = 0.1;
/** The fraction of the drain time for delivering. The rest is for goaways and for exiting before the timeout. */
const DRAIN_FRACTION = 0.8;

/** Reads the shard's journal. `meshWork` is for a process that has the mesh engine too, see `PrimaryListener`. */
export async function openShard(
  boot: BootData,
  meshWork?: () => number,
): Promise<Pick<ShardEngine, 'start'>> {
  tuneCollector(boot.config.memory);
  pollAfterInput();
  const resources = openEngineResources(boot);
  // The token library is slow to load. Load it only if tokens are required, and before the first hello.
  const security = needsTokens(boot.config) ? await import('./serving/security/token-verifier.js') : null;
  const tls = boot.config.tlsCertFile === undefined ? null : await import('./primary/processes/tls-port.js');
  const engine = new ShardEngine(boot, createLogger(boot.config, { shard: boot.slot }), resources, {
    verifier: security && new security.TokenVerifier(boot.config),
    Tls: tls?.TlsPort ?? null,
    meshWork,
  });
  inLittleMemory(() => engine.restore());
  return engine;
}
