/**
 * Tracks which agents are online. Each shard has a directory of all agents in the cluster. A shard reports
 * its own agents to the other engines, and the gateway reports the agents of other nodes.
 *
 * Each subscriber gets a `system.agent.…` event once. For a local agent, its own shard publishes the event to
 * the whole node. For a remote agent, each shard publishes to its own sessions after it has updated its
 * directory. A subscriber that reads the event can therefore find the agent.
 */

import { agentAddress } from '../../../lib/topics/topic.js';
import { Encoding, LANE_NORMAL } from '../../../lib/wire/frame.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import { countVisits } from '../../base/queues/chores.js';
import { encodeControlMessage } from '../control/messages.js';
import { type AgentRecord, Directory, publicRecord } from '../directory.js';
import type { Exchange } from '../routing/exchange.js';
import type { Peer } from '../routing/peer.js';
import { Route } from '../routing/route.js';
import { FROM_EVERY_SHARD, FROM_HERE, pathOf, Run } from '../routing/run.js';
import { CapabilityWatch } from './capability-watch.js';

export class Presence {
  readonly directory: Directory;
  readonly newcomers: Newcomers;
  readonly watch: CapabilityWatch;
  readonly #exchange: Exchange;
  readonly #node: string;
  readonly #writer: FrameWriter;
  /** The other nodes that have reported agents. The mesh bounds their number. */
  readonly #others = new Set<string>();

  /** The directory calls `onLost` when one session of an agent outranks another. */
  constructor(exchange: Exchange, onLost: (loser: AgentRecord, winner: AgentRecord) => void) {
    this.#exchange = exchange;
    this.newcomers = new Newcomers(exchange);
    this.#node = exchange.settings.node;
    this.#writer = new FrameWriter(exchange.settings.maxPayload);
    this.directory = new Directory({ onLost });
    this.watch = new CapabilityWatch(exchange, this.directory);
  }

  /** Returns the peer that leads to an agent without a session on this shard, or null if it is offline. */
  locate(agentId: string): Peer | null {
    const { gateway, peers } = this.#exchange;
    const record = this.directory.get(agentId);
    if (record === null || record.state === 'offline')
      return this.newcomers.nodeOf(agentId) === undefined ? null : gateway;
    if (record.node !== this.#node) return gateway;
    // While that engine restarts, its agents count as offline until it reports them again.
    return peers[record.shard] ?? null;
  }

  /** Announces that an agent of this shard has connected or left. */
  announce(record: AgentRecord): void {
    this.tell(record);
    this.#publish(record, FROM_HERE);
  }

  /** Sends the record of an agent of this shard to the other engines. */
  tell(record: AgentRecord): void {
    this.#exchange.whereabouts.note(record);
    const bytes = encodeControlMessage({ t: 'agent', record });
    for (const peer of this.#exchange.peers) peer?.tell(bytes);
    this.#exchange.tick();
  }

  /** Applies a record from another shard, or the record of a remote agent from the gateway. */
  heard(record: AgentRecord): void {
    const before = this.directory.get(record.agentId);
    const verdict = this.directory.put(record, Date.now());
    if (verdict === 'stale' || verdict === 'full') return;
    if (before?.session === record.session) this.watch.updated(before, record);
    const was = before !== null && before.state !== 'offline';
    const is = record.state !== 'offline';
    if (is) this.newcomers.remove(record.agentId);
    if (was !== is || before?.shard !== record.shard || before.node !== record.node) this.#moved(record);
    if (record.node === this.#node) return;
    this.#others.add(record.node);
    if (is ? !was || before.session !== record.session : was)
      this.#publish(record, pathOf(this.#exchange.settings.shards, true));
  }

  isGateway(slot: number): boolean {
    return slot === this.#exchange.settings.shards;
  }

  /** A dead shard takes its agents offline. A dead gateway takes all remote agents offline. */
  peerLost(slot: number): void {
    if (!this.isGateway(slot)) this.#gone(this.#node, slot);
    else for (const node of this.#others) this.nodeGone(node);
  }

  /** Another node was given up, or has left. */
  nodeGone(node: string): void {
    this.#others.delete(node);
    this.#gone(node, null);
  }

  /** Another node is silent, so the state of its agents is unknown. */
  nodeSuspect(node: string): void {
    this.#exchange.chores.start('marking agents as suspect', this.directory.suspect(node, Date.now()));
  }

  /** Each shard notifies only its own sessions, so that no subscriber gets an event twice. */
  #gone(node: string, shard: number | null): void {
    const strides = this.directory.removeNodeShard(node, shard, Date.now(), (record) => {
      this.#moved(record);
      this.#publish(record, FROM_EVERY_SHARD);
    });
    this.#exchange.chores.start('marking agents as offline', strides);
  }

  #moved({ agentId }: AgentRecord): void {
    this.#exchange.topics.invalidate(agentAddress(agentId));
  }

  /** `source` says where the news came from. News from here also goes to the sessions of other shards. */
  #publish(record: AgentRecord, source: number): void {
    const exchange = this.#exchange;
    const { gateway } = exchange;
    const topic = `system.agent.${record.agentId}.${record.state === 'offline' ? 'offline' : 'online'}`;
    const found = exchange.route(topic);
    const peers = source === FROM_HERE ? found.peers.filter((peer) => peer !== gateway) : [];
    const route = new Route(found.sessions, peers, found.mailboxes);
    route.skipping = found.skipping;
    if (route.empty && route.mailboxes.length === 0) return;
    const { bus } = exchange.senders;
    const frame = this.#writer.publish({
      topic,
      sender: bus.number,
      from: bus.text,
      lane: LANE_NORMAL,
      encoding: Encoding.json,
      payload: Buffer.from(JSON.stringify(publicRecord(record))),
    });
    const run = new Run(source).open(bus, frame, 0, frame.length).setTopic(topic, null);
    run.stamp = exchange.tick();
    countVisits(route.sessions.length + route.skipping.length);
    exchange.deliver(route, run);
    exchange.forward(route.peers, run);
  }
}

/** How long to wait for the record of a newcomer (ms). */
const NEWCOMER_TIMEOUT = 2000;
const MAX_NEWCOMERS = 4096;

/**
 * Remote agents whose first message arrived before their record. Messages travel on links, while records
 * travel by gossip, which is slower. Until the record arrives, the address of a newcomer leads to the node
 * that sent its message.
 */
export class Newcomers {
  readonly #exchange: Exchange;
  readonly #byAgent = new Map<string, { node: string; timer: NodeJS.Timeout }>();

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
  }

  nodeOf(agentId: string): string | undefined {
    return this.#byAgent.get(agentId)?.node;
  }

  add(agentId: string, node: string): void {
    this.remove(agentId);
    if (this.#byAgent.size === MAX_NEWCOMERS) return;
    const timer = setTimeout(() => this.remove(agentId), NEWCOMER_TIMEOUT).unref();
    this.#byAgent.set(agentId, { node, timer });
    this.#exchange.topics.invalidate(agentAddress(agentId));
  }

  remove(agentId: string): void {
    clearTimeout(this.#byAgent.get(agentId)?.timer);
    if (this.#byAgent.delete(agentId)) this.#exchange.topics.invalidate(agentAddress(agentId));
  }
}
