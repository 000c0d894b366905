/** Takes over the sessions that other shards offer. departures.ts has the steps of a handover. */

import { agentAddress } from '../../../lib/topics/topic.js';
import { C } from '../../base/telemetry/counters.js';
import type { Sessions } from '../../live/agents/sessions.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { Cut } from '../../live/routing/cut.js';
import type { Cuts } from '../../live/routing/cuts.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { Peer } from '../../live/routing/peer.js';
import type { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import type { Consuming } from '../../stored/mailboxes/consuming.js';
import type { Guard } from '../security/guard.js';
import type { TokenWatch } from '../security/token-watch.js';
import type { Affinity } from './affinity.js';
import { restoreBacklog } from './backlog.js';
import type { MovedAgent } from './movable.js';

/**
 * A session ends if its socket has not moved this long after the cut (ms). By then the primary has replaced
 * any stalled engine.
 */
export const HANDOVER_LIMIT = 15_000;

/**
 * A shard keeps the topic ids of this many processes for each shard of the node. One is the running process. The
 * other leaves room for agents that have outlived a former shard.
 */
const ORIGINS_PER_SHARD = 2;
/** Former ids are swept at one check in this many, because a sweep visits every session that has moved here. */
const CHECKS_PER_SWEEP = 20;

export interface ArrivalParts {
  readonly exchange: Exchange;
  readonly interest: Interest;
  readonly sessions: Sessions;
  readonly cuts: Cuts;
  readonly consuming: Consuming;
  readonly guard: Guard;
  readonly tokens: TokenWatch;
  readonly affinity: Affinity;
  readonly cluster: { readonly exists: boolean; readonly addresses: readonly string[] };
}

/** The sessions that one cut brings here. */
interface Batch {
  readonly id: string;
  /** The slot of their old shard. */
  readonly from: number;
  readonly cut: Cut;
  /** The sessions whose socket has not come yet. */
  readonly expected: Set<Session>;
}

export class Arrivals {
  readonly #parts: ArrivalParts;
  readonly #batches = new Map<string, Batch>();
  #checks = 0;

  constructor(parts: ArrivalParts) {
    this.#parts = parts;
  }

  get isEmpty(): boolean {
    return this.#batches.size === 0;
  }

  /** Opens the twin of a session. The answer waits until all engines send its messages here too. */
  offered(peer: Peer, { ref, id, peers, offer, origins }: ControlMessage & { t: 'offer' }): void {
    const { exchange, sessions, interest } = this.#parts;
    const { topicIds, settings } = exchange;
    const answer = (isTaken: boolean): void => {
      const known = isTaken ? origins.map((origin) => topicIds.countOf(origin)) : null;
      peer.tell(encodeControlMessage({ t: 'offered', ref, known }));
      exchange.tick();
    };
    // The barrier below reaches only the engines that this shard knows, and that answer.
    const others = [peer.slot, ...peers.filter((slot) => slot !== settings.slot)];
    const doAllAnswer = (): boolean => others.every((slot) => isAnswering(exchange.peers[slot]));
    const batch = this.#batches.get(id) ?? this.#begin(id, peer.slot, others);
    const hasRoom = topicIds.former.admits(origins, ORIGINS_PER_SHARD * settings.shards);
    const session = doAllAnswer() && hasRoom ? sessions.openTwin(offer, batch.cut) : null;
    if (session === null) {
      this.#endIfEmpty(batch);
      answer(false);
      return;
    }
    topicIds.former.keep(session, origins);
    session.jobs.consumes = offer.consumes.length === 0 ? null : new Map(offer.consumes);
    batch.expected.add(session);
    void interest.settled().then(() => answer(doAllAnswer()));
  }

  /** The old shard keeps the session, or has ended it. */
  withdrawn(peer: Peer, sender: number): void {
    const session = this.#parts.sessions.byNumber(sender);
    const batch = session === null ? undefined : this.#batchOf(session);
    if (session === null || batch?.from !== peer.slot) return;
    this.#parts.sessions.forgetMoved(session);
    batch.expected.delete(session);
    this.#endIfEmpty(batch);
  }

  /** Finds the twin for a socket that has come. Null if it was given up meanwhile. Call `takeOver` next. */
  expecting({ agentId, sender }: MovedAgent): Session | null {
    const session = this.#parts.sessions.byNumber(sender);
    return session?.agent.agentId === agentId && this.#batchOf(session) !== undefined ? session : null;
  }

  /** Attaches the connection to the twin, which is the agent's only session from now on. */
  takeOver(session: Session, sink: Sink, agent: MovedAgent): void {
    const { exchange, sessions, consuming, guard, tokens, affinity, cluster } = this.#parts;
    const batch = this.#batchOf(session)!;
    exchange.tick('taking agents over');
    exchange.counters[C.handovers]++;
    exchange.topicIds.former.learn(agent.ids);
    batch.expected.delete(session);
    if (agent.backlog !== null) restoreBacklog(exchange, session, agent.backlog, batch.from);
    consuming.takeOver(session);
    const { identity, access } = agent.session;
    if (identity !== null) guard.grant(session, guard.rightsOf(identity), access);
    sessions.takeOver(session, sink, agent.session);
    if (agent.isTied) affinity.arrived(session);
    tokens.watch(session);
    guard.review(session);
    // The old shard may have reported trouble that this one lacks. The agent would then leave a node that can serve.
    if (cluster.exists) sink.tellAddresses?.(cluster.addresses);
    this.#endIfEmpty(batch);
    // Messages from before the cut may still be on the links to this shard.
    void batch.cut.complete.then(() => {
      session.cut = null;
      exchange.topics.invalidate(agentAddress(agent.agentId));
    });
  }

  /** Called periodically. */
  check(): void {
    const { chores, topicIds } = this.#parts.exchange;
    if (++this.#checks % CHECKS_PER_SWEEP === 0)
      chores.background('former topic ids', topicIds.former.sweep());
  }

  /** The sockets of a dead shard will not come. */
  peerLost(slot: number): void {
    for (const batch of this.#batches.values()) if (batch.from === slot) this.#giveUp(batch);
  }

  #begin(id: string, from: number, peers: readonly number[]): Batch {
    const { cuts } = this.#parts;
    const cut = new Cut(peers, false);
    const batch: Batch = { id, from, cut, expected: new Set() };
    cut.onCut = () => setTimeout(() => this.#giveUp(batch), HANDOVER_LIMIT).unref();
    this.#batches.set(id, batch);
    cuts.open.set(id, cut);
    void cut.complete.then(() => cuts.open.delete(id));
    return batch;
  }

  #batchOf(session: Session): Batch | undefined {
    for (const batch of this.#batches.values()) if (batch.expected.has(session)) return batch;
    return undefined;
  }

  #giveUp(batch: Batch): void {
    const { exchange, sessions } = this.#parts;
    for (const session of batch.expected) {
      exchange.tick();
      // Before the cut the agent is listed on the old shard, whose loss has announced it as offline.
      if (batch.cut.hasCut) sessions.end(session, 'DISCONNECTED', '');
      else sessions.abandon(session);
    }
    batch.expected.clear();
    this.#endIfEmpty(batch);
  }

  #endIfEmpty({ id, cut, expected }: Batch): void {
    if (expected.size > 0) return;
    this.#batches.delete(id);
    if (!cut.hasCut) this.#parts.cuts.open.delete(id);
  }
}

function isAnswering(peer: Peer | null): boolean {
  return peer?.up === true && peer.answers;
}
