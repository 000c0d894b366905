/**
 * Connects the shards with the cluster's agent directory. The gateway writes local agents into this node's
 * part of the directory, and reports remote agents to the shards. If an agent appears on two nodes, the
 * higher epoch wins.
 */

import { FlowbusError } from '../../../lib/errors.js';
import { LargeMap } from '../../../lib/large-map.js';
import type { ClusterNode, Mesh, NodeState } from '../../../lib/mesh.js';
import { agentAddress, agentIdProblem } from '../../../lib/topics/topic.js';
import { type AvroSchema, avroPayload } from '../../../lib/wire/avro.js';
import { SCHEMAS } from '../../../lib/wire/avro-schemas.js';
import {
  MAX_AGENT_ID,
  MAX_CAPABILITIES,
  MAX_CAPABILITY,
  MAX_METADATA,
  MAX_OPAQUE,
  MAX_SHARD,
} from '../../../lib/wire/control.js';
import { Fields } from '../../../lib/wire/fields.js';
import { MAX_SENDER } from '../../../lib/wire/frame.js';
import type { Strides } from '../../base/queues/chores.js';
import { WorkQueue } from '../../base/queues/work-queue.js';
import { Newcomers } from '../../live/agents/presence.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { type AgentRecord, Directory } from '../../live/directory.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { RecordExtras } from './record-extras.js';

/** The agents of another node. They are kept after the node is given up, because it may come back. */
class NodePart {
  state: NodeState = 'alive';
  /** The mesh holds the same records and bounds their number. */
  readonly records = new LargeMap<string, AgentRecord>();

  get isGone(): boolean {
    return this.state === 'dead' || this.state === 'left';
  }
}

function* each<T>(items: Iterable<T>, stride: (item: T) => void): Strides {
  for (const item of items) {
    stride(item);
    yield;
  }
}

export class ClusterAgents {
  readonly directory: Directory;
  readonly newcomers: Newcomers;
  readonly extras: RecordExtras;
  readonly #exchange: Exchange;
  readonly #node: string;
  /** The local agents that are not offline. These are the records written to the mesh. */
  readonly #own = new LargeMap<string, AgentRecord>();
  readonly #parts = new Map<string, NodePart>();
  /** Events from the mesh. It reports all agents of a node at once when that node joins or restarts. */
  readonly #events: WorkQueue;
  #mesh: Mesh | null = null;
  /** Agents whose record may have overtaken a message between shards. The next check sends it again. */
  #again = new Set<string>();

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
    this.newcomers = new Newcomers(exchange);
    this.extras = new RecordExtras(exchange.chores, (node, agentIds) => this.#extrasChanged(node, agentIds));
    this.#node = exchange.settings.node;
    this.#events = new WorkQueue(exchange.chores, 'agents of other nodes');
    this.directory = new Directory({
      onLost: ({ agentId, session }) => {
        if (this.#own.get(agentId)?.session === session) this.#withdraw(agentId);
      },
    });
  }

  attach(mesh: Mesh): void {
    this.#mesh = mesh;
    for (const [agentId, record] of this.#own) mesh.write(agentId, encodeAgent(record));
  }

  /** Lists all nodes of the cluster, this one first. */
  nodes(): readonly ClusterNode[] {
    return this.#mesh?.nodes() ?? [];
  }

  /**
   * Called periodically. By now the shards have exchanged their own records, which cannot hide a resent one.
   */
  check(): void {
    this.extras.flush();
    const again = this.#again;
    if (again.size === 0) return;
    this.#again = new Set();
    this.#exchange.chores.start(
      'agents of other nodes',
      each(again, (agentId) => this.#retell(agentId)),
    );
  }

  // Messages from the shards.

  heard(record: AgentRecord): void {
    if (!this.#put(record)) return;
    if (record.state === 'offline') {
      this.#withdraw(record.agentId);
      this.#restoreOutranked(record.agentId);
    } else {
      const before = this.#own.get(record.agentId);
      this.#own.set(record.agentId, record);
      const bytes = encodeAgent(record);
      // An agent may turn busy and free many times a second. That alone gives the gossip nothing to say.
      const hasTurned = this.extras.set(record.agentId, record);
      if (!hasTurned || before === undefined || Buffer.compare(bytes, encodeAgent(before)) !== 0)
        this.#mesh?.write(record.agentId, bytes);
    }
  }

  /** A shard has died, and its agents go offline. */
  shardLost(slot: number): void {
    this.#remove(this.#node, slot);
  }

  /** Sends all remote agents to a shard that has just started. */
  *sync(tell: (bytes: Uint8Array) => void): Strides {
    for (const [node, part] of this.#parts) {
      yield* each(part.records.values(), (record) => {
        if (!part.isGone && this.#isCurrent(record))
          tell(encodeControlMessage({ t: 'agent', record: this.extras.addTo(record) }));
      });
      if (part.state === 'suspect') tell(encodeControlMessage({ t: 'node', node, state: 'suspect' }));
    }
  }

  // Events from the mesh.

  /** Whether the directory shows all that the mesh has reported. */
  get isUpToDate(): boolean {
    return this.#events.isEmpty;
  }

  /** Resolves when the shards have been sent all that the mesh has reported so far. */
  told(): Promise<void> {
    return this.#events.cycle();
  }

  onRecord(node: string, agentId: string, value: Uint8Array | null): void {
    this.#events.add(() => this.#recordChanged(node, agentId, value));
  }

  #recordChanged(node: string, agentId: string, value: Uint8Array | null): void {
    const part = this.#partOf(node);
    if (value !== null) {
      const record = this.#decode(node, agentId, value);
      if (record === null) return;
      part.records.set(agentId, record);
      if (!part.isGone) this.#apply(record);
      return;
    }
    const known = part.records.get(agentId);
    part.records.delete(agentId);
    if (known !== undefined && !part.isGone) {
      const record: AgentRecord = { ...known, state: 'offline', since: Date.now() * 1000 };
      this.#put(record);
      // Report it even if another session outranks it here. A shard may have learned the two in another
      // order.
      this.#tell({ t: 'agent', record });
      this.#restoreOutranked(agentId);
    }
    this.#forget(node, part);
  }

  /** The next message from `node` comes from this agent. */
  onSender(node: string, agentId: string): void {
    if ((this.directory.get(agentId)?.state ?? 'offline') !== 'offline') return;
    this.newcomers.add(agentId, node);
    this.#tell({ t: 'newcomer', agentId, node });
  }

  onNode(node: string, state: NodeState): void {
    if (state !== 'joining') this.#events.add(() => this.#nodeChanged(node, state));
  }

  #nodeChanged(node: string, state: NodeState): void {
    const part = this.#partOf(node);
    const { state: before, isGone: wasGone } = part;
    part.state = state;
    if (part.isGone) {
      if (!wasGone) this.#nodeGone(node);
      this.#forget(node, part);
    } else if (state === 'suspect') this.#tell({ t: 'node', node, state });
    else if (before !== 'alive') this.#nodeBack(part);
  }

  #nodeBack(part: NodePart): void {
    const strides = each(part.records.values(), (record) => {
      if (part.state === 'alive') this.#apply(record);
    });
    this.#exchange.chores.start('marking agents as online', strides);
  }

  /** The agents of a silent node stay suspect. `#nodeBack` reports them again. */
  #extrasChanged(node: string, agentIds: Iterable<string>): void {
    this.#events.addEach(agentIds, (agentId) => {
      const part = this.#parts.get(node);
      const record = part?.state === 'alive' ? part.records.get(agentId) : undefined;
      if (record !== undefined) this.#apply(record);
    });
  }

  #nodeGone(node: string): void {
    this.#tell({ t: 'node', node, state: 'gone' });
    this.#remove(node, null);
  }

  #remove(node: string, shard: number | null): void {
    const strides = this.directory.removeNodeShard(node, shard, Date.now(), ({ agentId }) => {
      this.#moved(agentId);
      if (node === this.#node) this.#withdraw(agentId);
      this.#restoreOutranked(agentId);
    });
    this.#exchange.chores.start('marking agents as offline', strides);
  }

  #partOf(node: string): NodePart {
    let part = this.#parts.get(node);
    if (part === undefined) {
      part = new NodePart();
      this.#parts.set(node, part);
    }
    return part;
  }

  #forget(node: string, part: NodePart): void {
    if (part.isGone && part.records.size === 0) this.#parts.delete(node);
  }

  #decode(node: string, agentId: string, value: Uint8Array): AgentRecord | null {
    try {
      return decodeAgent(node, agentId, value);
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      this.#exchange.countError(error.code);
      return null;
    }
  }

  /** The agent has left its known location. Restores any session on another node that this one outranked. */
  #restoreOutranked(agentId: string): void {
    if (this.#retell(agentId)) this.#again.add(agentId);
  }

  #retell(agentId: string): boolean {
    let some = false;
    for (const part of this.#parts.values()) {
      const record = part.records.get(agentId);
      if (record === undefined || part.isGone) continue;
      this.#apply(record);
      some = true;
    }
    return some;
  }

  /** Applies the record of a remote agent that is not offline. */
  #apply(gossiped: AgentRecord): void {
    const record = this.extras.addTo(gossiped);
    if (this.#put(record)) this.#tell({ t: 'agent', record });
  }

  /** Returns false if another session outranks the record, or if the directory is full. */
  #put(record: AgentRecord): boolean {
    const verdict = this.directory.put(record, Date.now());
    if (verdict === 'stale' || verdict === 'full') return false;
    this.#moved(record.agentId);
    return true;
  }

  /** Whether the directory lists this very session for the agent. */
  #isCurrent({ agentId, node, session }: AgentRecord): boolean {
    const known = this.directory.get(agentId);
    return known !== null && known.node === node && known.session === session;
  }

  #withdraw(agentId: string): void {
    this.extras.set(agentId, {});
    if (this.#own.delete(agentId)) this.#mesh?.write(agentId, null);
  }

  #moved(agentId: string): void {
    this.#exchange.topics.invalidate(agentAddress(agentId));
  }

  #tell(message: ControlMessage): void {
    const bytes = encodeControlMessage(message);
    for (const peer of this.#exchange.peers) peer?.tell(bytes);
    this.#exchange.tick();
  }
}

/** The form of a record between nodes is schemas/agent.avsc. The node and agent id travel beside it. */
const payload = avroPayload(SCHEMAS.agent as AvroSchema);

/** The agent must not be offline, because the mesh holds no record for an offline agent. */
function encodeAgent(record: AgentRecord): Uint8Array {
  return payload.encode(record);
}

/** Throws BAD_CONTROL. */
function decodeAgent(node: string, agentId: string, bytes: Uint8Array): AgentRecord {
  const problem = agentIdProblem(agentId);
  if (problem !== null) throw new FlowbusError('BAD_CONTROL', `Invalid directory record: ${problem}.`);
  const f = new Fields(payload.decode(bytes), 'BAD_CONTROL', 'agent');
  return {
    agentId,
    agentType: f.text('agentType', 1, MAX_AGENT_ID),
    capabilities: f.texts('capabilities', MAX_CAPABILITIES, 1, MAX_CAPABILITY),
    node,
    shard: f.integer('shard', 0, MAX_SHARD),
    state: f.oneOf('state', ['online', 'suspect']),
    since: f.integer('since', 0, Number.MAX_SAFE_INTEGER),
    metadata: f.text('metadata', 0, MAX_METADATA),
    session: f.text('session', 1, MAX_OPAQUE),
    epoch: f.integer('epoch', 0, Number.MAX_SAFE_INTEGER),
    sender: f.integer('sender', 1, MAX_SENDER),
  };
}
