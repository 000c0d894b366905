/** The mesh engine joins the gateway, which faces the local shards, with the mesh of nodes. first-shard.ts runs it. */

import { lookup } from 'node:dns/promises';
import { fstatSync, readSync, writeSync } from 'node:fs';
import type { Socket } from 'node:net';
import { isIP } from 'node:net';
import { join } from 'node:path';
import { startMesh } from '../discovery/mesh.js';
import { MESH_TIMING, type RunningMesh, replicatedTiming } from '../discovery/options.js';
import { machineId } from '../lib/config/machine.js';
import { announcementOf, meshPortOf, plainAddress } from '../lib/config/mesh.js';
import { meshSecretsOf, type Secrets } from '../lib/config/secrets.js';
import { replaceFileInThread } from '../lib/flush.js';
import type { ClusterNode } from '../lib/mesh.js';
import { backoff, sleep } from '../lib/repeating.js';
import { userOf } from '../lib/security/local-user.js';
import { createLogger, type Logger } from '../lib/telemetry/log.js';
import { obstaclesOf } from '../shards/base/telemetry/block.js';
import { C } from '../shards/base/telemetry/counters.js';
import { History, historyName } from '../shards/live/history/history.js';
import { Retained } from '../shards/live/history/retained.js';
import { EngineChannel, send } from '../shards/primary/processes/engine-channel.js';
import type { BootData } from '../shards/primary/processes/engine-protocol.js';
import { type EngineResources, openEngineResources } from '../shards/primary/processes/engine-resources.js';
import { Gateway } from '../shards/serving/cluster/gateway.js';
import { withClusterId } from '../shards/serving/cluster/voting/cluster-id.js';
import { probeDisk } from '../shards/stored/journal/directory.js';
import { version } from './cli/version.js';

/** Milliseconds between two checks of timeouts and backlogs. */
const CHECK_INTERVAL = 250;
/** Milliseconds between two checks of whether the cluster is known. */
const JOIN_INTERVAL = 20;
/** Milliseconds for which agents, and then assured messages and `/readyz`, wait for nodes that do not answer. */
const JOIN_TIMEOUT = 10_000;
const READY_TIMEOUT = 60_000;
/** The pause before another attempt to listen (ms). It doubles between these limits. */
const FIRST_PAUSE = 50;
const LONGEST_PAUSE = 5000;

export class MeshEngine {
  readonly #boot: BootData;
  readonly #log: Logger;
  readonly #resources: EngineResources;
  readonly #gateway: Gateway;
  readonly #channel: EngineChannel;
  #mesh: RunningMesh | null = null;
  #hasRefusedUser = false;
  #refusal: string | null | undefined;
  /** The reason that `/readyz` gives while the start of the node still waits. */
  #awaited: string | null = null;
  /** `starting`: the node has no agents yet. `adopting`: this process is about to be replaced. */
  #stage: 'starting' | 'serving' | 'adopting';

  constructor(boot: BootData) {
    const resources = openEngineResources(boot);
    const log = createLogger(boot.config, { worker: 'mesh' });
    this.#boot = boot;
    this.#log = log;
    this.#stage = boot.isStarting ? 'starting' : 'serving';
    this.#resources = resources;
    // Shard 0 counts the restarts of the process.
    resources.block.counters[C.restarts] = 0;
    this.#refusal = savedRefusal(resources.files.refusal);
    const history = new History(
      boot.slot,
      historyName(boot.instance),
      resources.segment,
      boot.config.history,
    );
    const retained = new Retained(boot.slot, resources.segment, boot.clockOffset, true);
    const { dataDir } = boot.config;
    this.#gateway = new Gateway(
      {
        ...boot,
        version: version(),
        machine: machineId(),
        probe: dataDir === undefined ? undefined : () => probeDisk(dataDir),
        replaceFile: replaceFileInThread,
        announce: announcementOf(boot.config, boot.listen.port),
      },
      resources.links,
      resources.block,
      log,
      history,
      retained,
    );
    this.#gateway.setNotReady(this.#refusal ?? null);
    const { sleepers } = this.#gateway.exchange;
    sleepers.wake = (slot) => this.#channel.wake(slot);
    this.#gateway.revocations.store = (revocations) => this.#channel.revoke(revocations);
    this.#channel = new EngineChannel({
      onPeerUp: (slot) => sleepers.ready(slot),
      onNoRoom: (slots) => sleepers.noRoom(slots),
      onPeerDown: (slot, incarnation) => this.#gateway.peerDown(slot, incarnation),
      onSecrets: (secrets) => {
        this.#boot.config = { ...this.#boot.config, ...secrets };
        this.#mesh?.replaceSecrets(this.#meshSecrets(secrets));
        this.#gateway.updateSetup({ config: this.#boot.config });
      },
      onKeys: ([{ keys }]) => this.#gateway.updateSetup({ keys }),
      onCertificate: ({ cert, validities }) =>
        this.#gateway.updateSetup({ certificate: { cert, validities } }),
      onRights: (file) => this.#gateway.setRightsFile(file),
      onRevocations: (revocations) => this.#gateway.revocations.add(revocations),
      onMemory: ({ level }) => {
        this.#gateway.exchange.memory.level = level;
      },
      onSparesFirst: (sparesFirst) => {
        this.#gateway.mailboxes.newHomes.sparesFirst = sparesFirst;
      },
      onLeave: () => this.#leave(),
    });
  }

  /** The time that it has worked so far (ms). */
  get work(): number {
    return this.#gateway.exchange.cycle.meter.worked;
  }

  #meshSecrets(secrets: Secrets): readonly string[] {
    return withClusterId(meshSecretsOf(secrets), this.#boot.config.clusterId);
  }

  /** A node trusts the other nodes. So without a secret, those of other users must stay out. */
  #isOwnUser(socket: Socket): boolean {
    const user = userOf(socket);
    if (user === 'other' && !this.#hasRefusedUser) {
      this.#hasRefusedUser = true;
      this.#log.warn('mesh: a node of another user was refused: give all nodes the same --mesh-secret-file');
    }
    return user === 'own';
  }

  /** A port in use must not end the process, because shard 0 can still serve its own agents. */
  async #listen(): Promise<RunningMesh> {
    for (let failures = 0; ; failures++) {
      try {
        return await this.#startMesh();
      } catch (error) {
        const pause = backoff(failures, FIRST_PAUSE, LONGEST_PAUSE);
        const { code, message } = error as NodeJS.ErrnoException;
        this.#log.error({ code }, `the mesh cannot start (${message}); it tries again in ${pause} ms`);
        send({ type: 'joined' });
        await sleep(pause);
      }
    }
  }

  async #startMesh(): Promise<RunningMesh> {
    const { node, config } = this.#boot;
    const { dataDir, meshHost, meshAnnounce, mdns, meshAllow } = config;
    const isOpen = config.meshSecret !== undefined || config.allowUnauthenticated;
    return startMesh(
      {
        node,
        identityDir: dataDir === undefined ? null : join(dataDir, 'mesh'),
        host: isIP(meshHost) === 0 ? (await lookup(meshHost)).address : meshHost,
        port: meshPortOf(config),
        announce: meshAnnounce,
        join: config.join,
        mdns,
        secrets: this.#meshSecrets(config),
        allow: meshAllow.length === 0 ? undefined : meshAllow,
        admits: isOpen ? undefined : (socket) => this.#isOwnUser(socket),
        lastRefusal: this.#refusal,
        onExcuses: (excuses) => send({ type: 'excuses', excuses }),
        log: this.#log,
        timing: config.replicas > 1 ? replicatedTiming(config.failoverAfter) : MESH_TIMING,
      },
      this.#gateway,
    );
  }

  /** Resolves when the node has joined its cluster, or the wait for that has ended. */
  async start(): Promise<void> {
    this.#gateway.exchange.cycle.meter.forget();
    if (this.#boot.config.dataDir === undefined)
      this.#log.info('without dataDir, the cluster sees this node as a new one after each start');
    const mesh = await this.#listen();
    this.#mesh = mesh;
    // The secrets may have changed while the mesh was starting.
    mesh.replaceSecrets(this.#meshSecrets(this.#boot.config));
    this.#gateway.attach({
      write: (key, value) => mesh.write(key, value),
      sendWrites: () => mesh.sendWrites(),
      nodes: () => mesh.nodes().map(withPlainAddresses),
      get hasJoined() {
        return mesh.hasJoined;
      },
    });
    await this.#gateway.start();
    setInterval(() => {
      // Shard 0 measures the process, so the mesh engine only shows that it runs.
      this.#resources.block.counters[C.beatAt] = Date.now() / 1000;
      this.#reportRefusal(mesh);
      this.#gateway.mailboxes.own.obstacles = obstaclesOf(this.#resources.reader);
      this.#gateway.check();
      this.#checkReplicas();
      this.#gateway.exchange.cycle.meter.report(performance.now(), this.#log);
    }, CHECK_INTERVAL);
    send({ type: 'listening', addresses: mesh.addresses.map(plainAddress) });
    await this.#join(mesh);
  }

  /**
   * Admits agents once the cluster and its last values are known, or after JOIN_TIMEOUT. Assured messages wait
   * longer, because they must not miss a mailbox on a node that has not answered. The node is ready after both waits.
   * Neither depends on another node being ready, so nodes that start together cannot block each other.
   */
  async #join(mesh: RunningMesh): Promise<void> {
    const begun = performance.now();
    const gateway = this.#gateway;
    const knows = await until(() => gateway.knowsCluster, begun + JOIN_TIMEOUT);
    await until(() => gateway.isBriefed && gateway.values.hasAll, begun + JOIN_TIMEOUT);
    await gateway.revocations.applied;
    this.#checkReplicas();
    if (this.#stage === 'adopting') return;
    this.#stage = 'serving';
    if (!knows) {
      const reason =
        'some nodes do not answer: assured messages are refused until they do, for at most a minute';
      this.#log.warn(reason);
      await this.#admitAgents(reason);
      if (!(await until(() => gateway.knowsCluster, begun + READY_TIMEOUT)))
        this.#log.warn(
          'some nodes still do not answer: assured messages may miss mailboxes that were created there meanwhile',
        );
    }
    this.#reportRefusal(mesh);
    gateway.joined();
    if (!gateway.values.hasAll) {
      await this.#admitAgents('the last values of other nodes are still arriving');
      if (!(await until(() => gateway.values.hasAll, begun + READY_TIMEOUT)))
        this.#log.warn('the last values of other nodes are still arriving after a minute: check the network');
    }
    await this.#admitAgents(null);
  }

  /** With `awaited`, a starting node is not ready yet. The shards of a running node have kept what they knew. */
  async #admitAgents(awaited: string | null): Promise<void> {
    if (this.#boot.isStarting) this.#awaited = awaited;
    this.#gateway.setNotReady(this.#refusal ?? this.#awaited);
    await this.#gateway.settled();
    if (this.#stage !== 'adopting') send({ type: 'joined' });
  }

  #checkReplicas(): void {
    if (this.#stage === 'adopting' || this.#channel.isStopping) return;
    if (!this.#gateway.shouldAdoptReplicas(this.#stage === 'starting')) return;
    this.#stage = 'adopting';
    // After a farewell, the other nodes do not take the restart for a failure.
    this.#mesh!.close()
      .catch((error: unknown) => this.#log.warn({ err: error }, 'the mesh did not close cleanly'))
      .then(() => send({ type: 'adopt-replicas' }));
  }

  #reportRefusal({ refusal }: RunningMesh): void {
    if (refusal === this.#refusal) return;
    this.#refusal = refusal;
    this.#gateway.setNotReady(refusal ?? this.#awaited);
    try {
      writeSync(this.#resources.files.refusal, `${refusal ?? ''}\0`, 0);
    } catch (error) {
      this.#log.debug({ err: error }, 'mesh: cannot save the refusal');
    }
  }

  /** Runs after the shards have ended and have handed over their messages for other nodes. */
  async #leave(): Promise<void> {
    try {
      await Promise.all([this.#gateway.close(), this.#mesh?.close()]);
      await this.#resources.links.close();
    } catch (error) {
      this.#log.warn({ err: error }, 'the mesh did not close cleanly');
    }
    send({ type: 'left' }, () => process.exit(0));
  }
}

/** The last refusal of an earlier mesh engine: null if it had none, and undefined if this is the node's first. */
function savedRefusal(fd: number): string | null | undefined {
  const bytes = Buffer.alloc(fstatSync(fd).size);
  if (readSync(fd, bytes, { position: 0 }) === 0) return undefined;
  return bytes.toString('utf8', 0, bytes.indexOf(0)) || null;
}

/** Returns false if the condition does not hold before `end`. */
async function until(holds: () => boolean, end: number): Promise<boolean> {
  while (!holds() && performance.now() < end) await sleep(JOIN_INTERVAL);
  return holds();
}

/**
 * Formats the addresses as `--join` takes them. A node that has never answered has an address as its name.
 */
function withPlainAddresses(node: ClusterNode): ClusterNode {
  return { ...node, node: plainAddress(node.node), addresses: node.addresses.map(plainAddress) };
}
