/**
 * Runs in a shard, and keeps the obstacles in its telemetry block up to date. The mesh engine reads those of all shards
 * for the node's status. A node without one gets its status from `factsOfNode`.
 */
import { contradictionsOf } from '../../../lib/config/contradictions.js';
import type { BrokerConfig } from '../../../lib/config/keys.js';
import type { ClusterNode } from '../../../lib/mesh.js';
import type { Strides } from '../../base/queues/chores.js';
import {
  blocksOf,
  obstaclesOf,
  type TelemetryBlock,
  type TelemetryReader,
} from '../../base/telemetry/block.js';
import { C } from '../../base/telemetry/counters.js';
import { MAX_BLOCKED } from '../../base/telemetry/obstacles.js';
import { hungAfter } from '../../live/control/disk-state.js';
import { ownRefusalOf, shortagesOf } from '../../serving/admin/refusals.js';
import { SYMPTOMS, silenceOf } from '../../serving/cluster/health.js';
import type { Admission } from '../../serving/security/admission.js';
import type { Shard } from '../../serving/shard.js';

/** The pause between two scans (ms). It grows with each mailbox, so that 100,000 are read every 10 s. */
const PAUSE = 500;
const PAUSE_PER_MAILBOX = 0.1;

interface Parts {
  readonly shard: Shard;
  readonly config: BrokerConfig;
  readonly admission: Admission;
  readonly block: TelemetryBlock;
  readonly reader: TelemetryReader;
}

export class ObstacleWatch {
  /** Only the primary knows all connections, and the limit on open files. */
  refusesConnections = false;
  readonly #parts: Parts;
  #dueAt = 0;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  check(): void {
    if (performance.now() >= this.#dueAt)
      this.#parts.shard.exchange.chores.background('looking for obstacles', this.#scan());
  }

  factsOfNode(): Partial<ClusterNode> {
    const { shard, config, reader } = this.#parts;
    const blocks = blocksOf(reader);
    // Shard 0 has the figures of the whole node.
    const { counters, usage } = blocks.get('0') ?? this.#parts.block;
    const end = 1000 * counters[C.certificateExpiry];
    const certificate = { start: end - 1000 * counters[C.certificateLifetime], end };
    const archiveLosses = usage.read()?.archiveLosses;
    return {
      obstacles: obstaclesOf(reader),
      sick: blocks
        .entries()
        .map(([engine, block]) => this.#sicknessOf(engine, block))
        .find(Boolean),
      trouble: shard.notReady()[0],
      damage: shard.mailboxes.damage?.report,
      ...(archiveLosses?.length && { archiveLosses }),
      setup: { settings: {}, contradictions: contradictionsOf(config), ...(end > 0 && { certificate }) },
    };
  }

  #sicknessOf(engine: string, { counters, obstacles }: TelemetryBlock): string | undefined {
    const { shard, config } = this.#parts;
    const slot = Number(engine);
    if (config.dataDir === undefined || Number.isNaN(slot) || shard.exchange.sleepers.has(slot))
      return undefined;
    const isSilent = Date.now() - 1000 * counters[C.beatAt] >= hungAfter(config.failoverAfter);
    return isSilent ? silenceOf(slot) : obstacles.read()?.sick;
  }

  *#scan(): Strides {
    const { shard, block } = this.#parts;
    const blocked = new Map<string, { count: number; names: string[] }>();
    let count = 0;
    for (const { home } of shard.table.inSlot(shard.exchange.settings.slot)) {
      const isServed = home && home.notice.kind !== 'copy' && !home.isOfBus && !home.role.isOutranked;
      const code = isServed ? ownRefusalOf(shard, home) : undefined;
      const sample = code && blocked.getOrInsertComputed(code, () => ({ count: 0, names: [] }));
      if (sample && ++sample.count <= MAX_BLOCKED) sample.names.push(home!.notice.name);
      count++;
      yield;
    }
    const fault = shard.mailboxes.writer.diskState?.fault;
    const obstacles = [
      ...[...this.#ofDoors(), ...shortagesOf(shard)].map((code) => ({ code })),
      ...blocked.entries().map(([code, mailboxes]) => ({ code, mailboxes })),
    ];
    const sick = fault ? SYMPTOMS[fault] : undefined;
    while (!block.obstacles.write({ sick, obstacles })) for (const { names } of blocked.values()) names.pop();
    this.#dueAt = performance.now() + PAUSE + count * PAUSE_PER_MAILBOX;
  }

  /** These are the node's, so only one shard reports them. Shard 0 always runs. */
  *#ofDoors(): Generator<string> {
    const { shard, admission } = this.#parts;
    if (shard.exchange.settings.slot !== 0) return;
    if (admission.lacksKeys) yield 'keys-missing';
    if (shard.emergency.isOn) yield 'emergency';
    if (this.refusesConnections) yield 'connections-full';
  }
}
