/**
 * Decides which agents belong on the shard of the mailboxes that they call. A task call that crosses shards costs
 * more than a second shard can take over, and mailboxes never move. So such an agent is *tied* to that shard, active
 * or not. All other agents belong where their agentId hashes to.
 *
 * An agent is judged in rounds. A tie is quick to gain and slow to lose, and silence changes nothing. So an agent
 * that works in bursts, or with two shards in turn, does not go back and forth.
 *
 * The rounds also find the busy agents whose mailbox is on another node. See agents/invitations.ts.
 */

import type { Strides } from '../../base/queues/chores.js';
import type { Invitations } from '../../live/agents/invitations.js';
import type { Session } from '../../live/routing/session.js';
import { MajorityVote } from './majority-vote.js';

/** A round lasts at least this long (ms), and until the agent has made this many calls, or messages worth as much. */
export const ROUND_TIME = 500;
const ROUND_CALLS = 16;
/** A message that crosses shards adds about a quarter of the cost that a call adds. */
export const MESSAGES_PER_CALL = 4;
/** Fewer calls from this shard to another in ROUND_TIME are not worth a move. */
const MANY_CALLS = 20;
/** The fraction of an agent's traffic that gains a tie, and that keeps it. */
const FRACTION = { gain: 0.75, keep: 0.5 };
/** The rounds in a row that move an agent to a shard, and that end its tie. */
export const ROUNDS = { gain: 3, lose: 20 };

/**
 * An agent is busy from this many calls a second. A shard serves only a few hundred such agents, so the many slow ones of
 * a large pool stay on their nodes.
 */
export const BUSY_RATE = 50;

/** Where a mailbox is: the slot of a shard of this node, or the name of another node. */
type Place = number | string;

interface RecentCalls {
  readonly session: Session;
  /** The calls of this round, by the place of their mailbox. */
  readonly calls: MajorityVote<Place>;
  /** When this round began, and when the last busy one ended (monotonic ms). */
  since: number;
  busyAt: number;
  /** The other node that has had most of its calls, and for how many busy rounds in a row. */
  farNode: string | null;
  roundsFar: number;
  /** `messagesOf` the session at the start of this round. */
  messages: number;
  tie: number | null;
  /** The slot that would have gained a tie in the last round, and for how many rounds in a row. */
  favourite: number | null;
  roundsFor: number;
  /** The rounds in a row that would not have kept the tie. */
  roundsAgainst: number;
}

export class Affinity {
  /** The sessions whose tie has changed, until they are on the right shard. */
  readonly unsettled = new Set<Session>();
  readonly #slot: number;
  readonly #sessions: { settled(agentId: string): Session | null };
  readonly #invitations: Pick<Invitations, 'send'>;
  /** By agentId. An entry ends with its session. */
  readonly #callers = new Map<string, RecentCalls>();
  /** By slot: the calls of all agents since the last `judge`. */
  readonly #callsTo: Uint32Array;
  #judgedAt = 0;

  constructor(
    slot: number,
    shards: number,
    sessions: { settled(agentId: string): Session | null },
    invitations: Pick<Invitations, 'send'>,
  ) {
    this.#invitations = invitations;
    this.#slot = slot;
    this.#sessions = sessions;
    this.#callsTo = new Uint32Array(shards);
  }

  /** An agent has called a mailbox. Callers without a session do not count. */
  called(agentId: string, place: Place): void {
    let caller = this.#callers.get(agentId);
    if (caller === undefined || caller.session.ended) {
      const session = this.#sessions.settled(agentId);
      if (session === null) return;
      caller = this.#add(session, null);
    }
    caller.calls.add(place);
    if (typeof place === 'number') this.#callsTo[place]++;
  }

  /** Whether the agent has been busy in one of the last rounds. */
  isBusy(agentId: string): boolean {
    const caller = this.#callers.get(agentId);
    return caller !== undefined && this.#judgedAt - caller.busyAt < ROUNDS.gain * ROUND_TIME;
  }

  /** The slot of the shard that the session is tied to, or null. */
  tieOf(session: Session): number | null {
    const caller = this.#callers.get(session.agent.agentId);
    return caller?.session === session ? caller.tie : null;
  }

  /** A session has come here because of its tie. Without this, the next rebalancing could send it back. */
  arrived(session: Session): void {
    this.#add(session, this.#slot);
  }

  /** Call this periodically. It ends the rounds that are due. */
  *judge(now: number): Strides {
    const time = now - this.#judgedAt;
    if (time < ROUND_TIME) return;
    this.#judgedAt = now;
    const hasManyCalls = Array.from(this.#callsTo, (calls) => calls / time >= MANY_CALLS / ROUND_TIME);
    this.#callsTo.fill(0);
    const far = new Map<Session, string>();
    for (const [agentId, caller] of this.#callers) {
      if (caller.session.ended) this.#callers.delete(agentId);
      else this.#endRound(caller, hasManyCalls);
      if (caller.busyAt === now && caller.roundsFar >= ROUNDS.gain) far.set(caller.session, caller.farNode!);
      yield;
    }
    if (far.size > 0) yield* this.#invitations.send(far, now);
    for (const session of this.unsettled) {
      if (session.ended) this.unsettled.delete(session);
      yield;
    }
  }

  #add(session: Session, tie: number | null): RecentCalls {
    const caller: RecentCalls = {
      session,
      calls: new MajorityVote(),
      since: this.#judgedAt,
      busyAt: Number.NEGATIVE_INFINITY,
      farNode: null,
      roundsFar: 0,
      messages: messagesOf(session),
      tie,
      favourite: null,
      roundsFor: 0,
      roundsAgainst: 0,
    };
    this.#callers.set(session.agent.agentId, caller);
    return caller;
  }

  #endRound(caller: RecentCalls, hasManyCalls: readonly boolean[]): void {
    const { session, calls, tie } = caller;
    const others = (messagesOf(session) - caller.messages) / MESSAGES_PER_CALL;
    if (calls.total + others < ROUND_CALLS) return;
    const leader = calls.hasFraction(FRACTION.gain, others) ? calls.leader : null;
    // Messages that take two ways could overtake each other, so an agent that has any stays on its node.
    this.#noteNode(caller, typeof leader === 'string' && others === 0 ? leader : null);
    const favourite = typeof leader === 'number' && hasManyCalls[leader] ? leader : null;
    const isKept = calls.leader === tie && calls.hasFraction(FRACTION.keep, others);
    caller.roundsFor = favourite === caller.favourite ? caller.roundsFor + 1 : 1;
    caller.roundsAgainst = tie === null || isKept ? 0 : caller.roundsAgainst + 1;
    caller.favourite = favourite;
    caller.messages = messagesOf(session);
    calls.fade(0);

    if (tie !== null && caller.roundsAgainst < ROUNDS.lose) return;
    // To stay costs nothing, and the scaler may be about to spread the agents.
    caller.tie = favourite === this.#slot || caller.roundsFor >= ROUNDS.gain ? favourite : null;
    caller.roundsAgainst = 0;
    if (caller.tie === this.#slot) this.unsettled.delete(session);
    else if (caller.tie !== tie) this.unsettled.add(session);
  }

  #noteNode(caller: RecentCalls, node: string | null): void {
    const now = this.#judgedAt;
    const isBusy = caller.calls.total * 1000 >= BUSY_RATE * (now - caller.since);
    if (isBusy) caller.busyAt = now;
    const before = node === caller.farNode ? caller.roundsFar : 0;
    caller.roundsFar = isBusy && node !== null ? before + 1 : 0;
    caller.farNode = node;
    caller.since = now;
  }
}

/** The messages that the agent has published, and the live ones that it has received. */
function messagesOf({ tally, window }: Session): number {
  return tally.sent + window.delivered;
}
