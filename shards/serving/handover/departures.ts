/**
 * Hands live sessions over to the shards where they belong. The agent notices nothing: it keeps its
 * connection, sender number, reply address and jobs, and no message is lost, repeated or overtaken.
 *
 *   1. Offer.   The new shard opens a twin of the session, and subscribes it (arrivals.ts). It gets the
 *               topic ids that the agent may know (routing/former-ids.ts).
 *   2. Freeze.  This shard stops reading the socket, and keeps further output in memory.
 *   3. Cut.     Each engine switches to the new shard at one marked point (routing/cut.ts).
 *   4. Send.    This shard adds the last values that it still owes. The socket then goes to the new shard,
 *               with the output and the backlog from before the cut.
 *
 * Until step 2 the session works as usual, and the offer can be withdrawn. If one of the two shards dies
 * later, the session ends as it would with any dead shard.
 *
 * Only one shard of a node may hand over at a time. Otherwise a publisher's later message could reach a
 * subscriber's old shard while an earlier one waits at the subscriber's new shard.
 *
 * Mailboxes stay on their shards, because a move would have to pause a mailbox or give up its order. So the agents
 * that work with the tasks of a busy mailbox go to its shard (affinity.ts). The others go by the hash of their agentId.
 */

import { sleep } from '../../../lib/repeating.js';
import type { WhenSlow } from '../../../lib/wire/control.js';
import { MAX_RECORD } from '../../base/links/links.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Sessions } from '../../live/agents/sessions.js';
import { encodeControlMessage, type Offer } from '../../live/control/messages.js';
import { PendingRequests } from '../../live/control/pending-requests.js';
import type { Retained } from '../../live/history/retained.js';
import { Cut, recordOn } from '../../live/routing/cut.js';
import type { Cuts } from '../../live/routing/cuts.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { Peer } from '../../live/routing/peer.js';
import { Placement } from '../../live/routing/placement.js';
import type { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import type { Assured } from '../../stored/mailboxes/assured.js';
import type { Backpressure } from '../../stored/mailboxes/backpressure.js';
import type { Consuming } from '../../stored/mailboxes/consuming.js';
import type { Affinity } from './affinity.js';
import { HANDOVER_LIMIT } from './arrivals.js';
import { takeBacklog } from './backlog.js';
import type { Movable } from './movable.js';

/** Sessions in one cut. Their sockets travel one by one, so more would make the last one wait longer. */
const SESSIONS_PER_CUT = 32;
/** A session with more queued bytes stays for now. Its handlers are slow, so a move would not help. */
const MAX_BACKLOG = 512 * 1024;
/** Agents that were heard this recently (ms) go first, because they are the load. */
const RECENT = 1000;
const OFFER_LIMIT = { ms: 3000 };
/** This many topics of 255 bytes fit into one record, even if every byte needs an escape. */
const IDS_PER_MESSAGE = 200;
/** How often a frozen session checks whether its assured publishes have their acks (ms). */
const ACK_POLL = 1;
/** A session whose ack is this late (ms) stays for now. A silent node could keep it frozen for seconds. */
const LATE_ACK = 500;

export interface DepartureParts {
  readonly exchange: Exchange;
  readonly interest: Interest;
  readonly sessions: Sessions;
  readonly cuts: Cuts;
  readonly consuming: Consuming;
  readonly assured: Assured;
  readonly backpressure: Backpressure;
  readonly retained: Retained;
  readonly affinity: Affinity;
}

/** The terms of a shard's turn to hand over. */
export interface TurnTerms {
  /** Only the sessions whose tie has changed may go. Others may be away from their shard because it has crashed. */
  readonly onlyUnsettled: boolean;
  /** By slot: for how many more tied agents the shard has file descriptors. */
  readonly spare: readonly number[];
  /** Shard 0 leaves its core to the mesh engine, and keeps only the agents that are tied to its mailboxes. */
  readonly sparesFirst?: boolean;
}

interface Departure {
  readonly session: Session;
  readonly to: Peer;
  /** By origin, the number of topic ids that the new shard has. Empty until it has taken the offer. */
  readonly knownIds: Map<number, number>;
}

export class Departures {
  readonly #parts: DepartureParts;
  readonly #offers: PendingRequests<(known: readonly number[] | null) => void>;
  /** The sessions between steps 2 and 4. */
  readonly #frozen = new Set<Departure>();
  /** Numbers this shard's cuts. */
  #serial = 0;

  constructor(parts: DepartureParts) {
    this.#parts = parts;
    this.#offers = new PendingRequests((resolve) => resolve(null));
  }

  get isEmpty(): boolean {
    return this.#frozen.size === 0;
  }

  /**
   * Hands over the sessions that belong elsewhere when the first `active` shards serve agents. Resolves with
   * the number of sessions that could not go now.
   */
  async rebalance(active: number, terms?: TurnTerms): Promise<number> {
    const { chores } = this.#parts.exchange;
    const misplaced = await chores.run('placing agents', this.#misplaced(active, terms));
    for (let first = 0; first < misplaced.length; first += SESSIONS_PER_CUT)
      await this.#handOver(misplaced.slice(first, first + SESSIONS_PER_CUT));
    return misplaced.filter(({ session }) => !session.ended).length;
  }

  /** The answer of a new shard to an offer. */
  answered(ref: number, known: readonly number[] | null): void {
    this.#offers.take(ref)?.(known);
  }

  peerLost(slot: number): void {
    this.#offers.lost(slot);
    for (const departure of this.#frozen) if (departure.to.slot === slot) this.#giveUp(departure);
  }

  *#misplaced(active: number, terms: TurnTerms | undefined): Strides<Departure[]> {
    const { sessions, exchange, affinity } = this.#parts;
    const spare = terms && [...terms.spare];
    const placement = Placement.over(active, terms?.sparesFirst);
    const recent: Departure[] = [];
    const quiet: Departure[] = [];
    for (const session of terms?.onlyUnsettled ? affinity.unsettled : sessions.all()) {
      const tie = affinity.tieOf(session);
      // Event streams have no agentId, and stay. A session that belongs here has no peer to go to.
      const to =
        session.sender.number === 0 ? null : exchange.peers[tie ?? placement.place(session.agent.agentId)];
      const list = (exchange.now - session.liveness.heard) >>> 0 < RECENT ? recent : quiet;
      if (to === null) affinity.unsettled.delete(session);
      else if (tie === null || spare === undefined || spare[tie]-- > 0)
        list.push({ session, to, knownIds: new Map() });
      yield;
    }
    return recent.concat(quiet);
  }

  async #handOver(batch: readonly Departure[]): Promise<void> {
    const { exchange, cuts, interest, assured, retained } = this.#parts;
    const id = `${exchange.settings.slot}.${exchange.settings.incarnation}.${++this.#serial}`;
    const slots = this.#runningPeers().map(({ slot }) => slot);
    const roster = this.#roster();
    exchange.tick('handing agents over');
    const late = assured.owedFor(LATE_ACK);
    const movable = batch.filter((departure) => !late.has(departure.session) && this.#canGo(departure));
    if (roster === null || movable.length === 0) return;

    const terms = await Promise.all(movable.map((departure) => this.#offer(departure, id, slots)));
    const hasToldIds = await exchange.chores.run('listing topic ids', this.#tellIds(movable));
    // The sockets take another way than the ids, and must not overtake them.
    if (hasToldIds) await interest.settled();
    exchange.tick('handing agents over');
    // An engine that has started since would be missing from the cut. A twin with other terms is out of date.
    const isSameRoster = this.#roster() === roster;
    const going = movable.filter((departure, index) => {
      const isUnchanged =
        isSameRoster && this.#canGo(departure) && terms[index] === termsOf(offerOf(departure.session));
      if (!isUnchanged) this.#withdraw(departure);
      return isUnchanged;
    });
    if (going.length === 0) return;

    const cut = new Cut(slots, true);
    cuts.open.set(id, cut);
    for (const departure of going) this.#freeze(departure, cut);
    cuts.begin(
      id,
      going.map(({ session: { agent }, to }) => ({
        agentId: agent.agentId,
        sender: agent.sender,
        to: to.slot,
      })),
    );
    const timer = setTimeout(() => {
      for (const departure of going) this.#giveUp(departure);
      for (const slot of slots) cut.lost(slot);
    }, HANDOVER_LIMIT);
    // Some acks wait for a barrier. They must be in the frozen output before it leaves.
    await Promise.all([cut.complete, interest.settled()]);
    cuts.open.delete(id);
    // The new shard may have repeated these last values before it knew the session.
    await exchange.chores.run('handing agents over', retained.giveOwed(exchange));
    await Promise.all(going.map((departure) => this.#send(departure)));
    clearTimeout(timer);
  }

  #runningPeers(): Peer[] {
    return this.#parts.exchange.peers.filter((peer): peer is Peer => peer?.listening === true);
  }

  /** Names the running engines. Null while one is starting or stalled: a cut would have to wait for it. */
  #roster(): string | null {
    const running = this.#runningPeers();
    if (!running.every(({ up, answers }) => up && answers)) return null;
    return running.map(({ slot, incarnation }) => `${slot}.${incarnation}`).join();
  }

  #canGo({ session, to }: Departure): boolean {
    const { sessions, consuming, affinity } = this.#parts;
    return (
      to.up &&
      // A tie may have begun since the session was listed.
      (affinity.tieOf(session) ?? to.slot) === to.slot &&
      !sessions.isPaused &&
      session.sink?.canMove === true &&
      session.cut === null &&
      session.unfinished === 0 &&
      session.replays === null &&
      session.credit.holds.size === 0 &&
      session.lanes.bytes <= MAX_BACKLOG &&
      !consuming.isAwaited(session)
    );
  }

  /** Sends each new shard the topic ids that it lacks. Returns false if there were none. */
  *#tellIds(departures: readonly Departure[]): Strides<boolean> {
    const { topicIds } = this.#parts.exchange;
    /** By slot and origin, so that no id is sent twice. */
    const sent = new Map<string, number>();
    for (const { to, knownIds } of departures) {
      for (const [origin, known] of knownIds) {
        const key = `${to.slot} ${origin}`;
        let count = Math.max(known, sent.get(key) ?? 0);
        while (to.listening && count < topicIds.countOf(origin)) {
          const ids = topicIds.listOf(origin, count, IDS_PER_MESSAGE);
          to.tell(encodeControlMessage({ t: 'topic-ids', ids }));
          count += ids.topics.length;
          sent.set(key, count);
          yield;
        }
        knownIds.set(origin, count);
      }
    }
    return sent.size > 0;
  }

  /** Resolves with the terms on which the new shard has taken the session, or with null. */
  async #offer(departure: Departure, id: string, peers: number[]): Promise<string | null> {
    const { to, session, knownIds } = departure;
    const { topicIds } = this.#parts.exchange;
    const offer = offerOf(session);
    const origins = session.ids.announces ? [...topicIds.former.originsOf(session), topicIds.origin] : [];
    const known = await new Promise<readonly number[] | null>((resolve) => {
      const ref = this.#offers.add(to.slot, resolve, OFFER_LIMIT);
      const bytes = encodeControlMessage({ t: 'offer', ref, id, peers, offer, origins });
      // An agent with thousands of subscriptions stays where it is.
      if (bytes.length > MAX_RECORD || !to.listening) this.answered(ref, null);
      else to.tell(bytes);
      this.#parts.exchange.tick();
    });
    if (known === null) return null;
    for (const [index, origin] of origins.entries()) knownIds.set(origin, known[index]);
    return termsOf(offer);
  }

  #withdraw({ session, to }: Departure): void {
    to.tell(encodeControlMessage({ t: 'withdraw', sender: session.sender.number }));
  }

  #freeze(departure: Departure, cut: Cut): void {
    const { session, to } = departure;
    (session.sink as Sink & Movable).freeze();
    session.cut = cut;
    session.hasMoved = true;
    session.agent = recordOn(to.slot, session.agent);
    this.#frozen.add(departure);
  }

  async #send(departure: Departure): Promise<void> {
    const { exchange, sessions, consuming, assured, backpressure, affinity } = this.#parts;
    const { session, to } = departure;
    // The new shard knows nothing of these publishes, so their acks must leave with this shard's output.
    while (session.sink !== null && assured.owes(session)) await sleep(ACK_POLL);
    backpressure.moved(session);
    while (session.skipping?.since != null)
      await exchange.chores.run('handing agents over', session.skipping.queueAll());
    session.skipping?.tell(session.sink);
    const sink = session.sink as (Sink & Movable) | null;
    if (sink === null) return this.#giveUp(departure);
    this.#frozen.delete(departure);
    const { agentId, sender } = session.agent;
    session.spillAnswers(sink);
    const backlog = takeBacklog(exchange, session);
    const { topicIds } = exchange;
    const ids = topicIds.listOf(topicIds.origin, departure.knownIds.get(topicIds.origin) ?? topicIds.size);
    const isTied = affinity.tieOf(session) === to.slot;
    const agent = { agentId, sender, session: session.state(), backlog, ids, isTied };
    consuming.moved(session);
    sessions.forgetMoved(session);
    await sink.handOver(to.slot, agent);
  }

  #giveUp(departure: Departure): void {
    if (!this.#frozen.delete(departure)) return;
    this.#parts.exchange.tick();
    this.#parts.sessions.end(departure.session, 'DISCONNECTED', 'The handover to another shard failed.');
    this.#withdraw(departure);
  }
}

/** An offer in a form that can be compared. */
function termsOf(offer: Offer): string {
  return JSON.stringify(offer);
}

function offerOf(session: Session): Offer {
  const { agent: record, lane } = session;
  const { heartbeatInterval } = session.liveness;
  const { wantsOffsets } = session.queue;
  const patterns: Record<WhenSlow, string[]> = { hold: [], skip: [], latest: [] };
  for (const pattern of session.patterns) {
    const skipping = session.skips?.get(pattern);
    patterns[skipping === undefined ? 'hold' : skipping.keepsLatest ? 'latest' : 'skip'].push(pattern);
  }
  return {
    record,
    lane,
    heartbeatInterval,
    wantsOffsets,
    patterns,
    consumes: [...(session.jobs.consumes ?? [])],
  };
}
