/**
 * The answer of `GET /v1/activity`, and the rules that say which agent is in trouble. The broker, the dashboard
 * and the command line share this file, so it must load in a browser. Durations are milliseconds.
 *
 *   GET /v1/activity?limit=100&search=work      needs admin "read"
 *     limit    the most agents to list, 1 to 500. The list also ends at about 64 KiB
 *     search   only agents whose id, type or node contains this text, in any case
 *
 *   POST /v1/mailboxes/<name>/release?agent=<id>      needs admin for the mailbox's topics. Answers `Release`
 */
import type { Handlers } from '../wire/checkup.js';
import { counted, showBytes } from './format.js';
import type { HeldPublisher } from './slow-agents.js';

export type { Handlers };

/** Worst first. An agent is `away` while its session waits for it to reconnect. */
export const ACTIVITY_STATES = ['stuck', 'slow', 'away', 'ok'] as const;
export type ActivityState = (typeof ACTIVITY_STATES)[number];

/**
 * Worst first. "Too long" is the agent's `warnAfter`, or else the broker's setting `stuckAfter`.
 *
 *   task       it has held a job too long, without an ack or `working()`
 *   silent     it does not answer the broker, so its process is probably blocked
 *   handler    one of its handlers has run too long. It is only slow if messages merely wait for a long handler
 *   shedding   its backlog is full and does not move, so it loses messages
 *   requests   it has answered no request for too long
 *   holding    it works, but so slowly that publishers must wait
 */
export const TROUBLES = ['task', 'silent', 'handler', 'shedding', 'requests', 'holding'] as const;
export type Trouble = (typeof TROUBLES)[number];

/** The jobs of one mailbox that an agent has not acked. A release gives them to other consumers. */
export interface HeldJobs {
  readonly agentId: string;
  /** The name for the release route. */
  readonly mailbox: string;
  readonly held: number;
  /** How long the agent has shown no progress on the oldest of them. */
  readonly heldFor: number;
  /** Further messages that wait in the mailbox. */
  readonly waiting: number;
  /** The other consumers of the mailbox that take jobs. With 0, released jobs wait for one. */
  readonly others: number;
  /** The leases of this mailbox that the agent has let run out since it last acked or renewed one. Absent for 0. */
  readonly timeouts?: number | undefined;
  /** Only between shards: this entry stands for an open circuit breaker, and for no jobs. */
  readonly breaker?: true | undefined;
}

/** Counts begin with the agent's session. Take the difference of two answers for a rate. */
export interface AgentActivity {
  /** Unique in an answer. An event stream is listed only while it is in trouble, as `http#<number>`. */
  readonly agentId: string;
  readonly agentType: string;
  readonly node: string;
  readonly shard: number;
  readonly state: ActivityState;
  /** Its worst trouble. Null unless it is stuck or slow. `describeTrouble` puts it into words. */
  readonly trouble: Trouble | null;
  /** Messages that the agent has published. */
  readonly sent: number;
  /** Live messages and jobs that it got. */
  readonly received: number;
  /** Its acks, done tasks and replies. */
  readonly finished: number;
  /** Bytes that wait for it at the broker. */
  readonly waitingBytes: number;
  /** Live messages that the broker dropped because the agent's backlog was full. */
  readonly shed: number;
  /** Null for a client that does not report them: JSON, or one that has not answered yet. */
  readonly handlers: Handlers | null;
  /** Requests to its address without a reply. They are forgotten once no requester waits any more. */
  readonly unanswered: number;
  /** How long requests have waited without any reply from it. */
  readonly unansweredFor: number;
  /** From the broker to the agent's event loop and back. Null until it has answered once. */
  readonly roundTrip: number | null;
  /** How long the broker has waited for a sign of life. */
  readonly silentFor: number;
  /** Some of the publishers that it holds back, and how many others there are. */
  readonly holds: readonly HeldPublisher[];
  readonly moreHeld: number;
  /** Longest held first. Empty unless the agent is stuck or slow. Offer a release for each. */
  readonly tasks: readonly HeldJobs[];
  /** The mailboxes whose circuit breaker keeps jobs from it. That leaves `state` alone, on which recovery acts. */
  readonly openBreakers?: readonly string[] | undefined;
}

export interface ActivityPage {
  /** In the order of `byTrouble`. */
  readonly agents: readonly AgentActivity[];
  /** All agents by state, whatever `search` and `limit` say. */
  readonly totals: Readonly<Record<ActivityState, number>>;
  /** How many agents match `search`. The list may be shorter. */
  readonly matched: number;
  /** The shards and nodes that did not answer, as in `LetterPage`. */
  readonly missing: readonly string[];
}

export interface Release {
  readonly mailbox: string;
  readonly agentId: string;
  /** The number of jobs taken from the agent. */
  readonly released: number;
  /** The other consumers that can take them. */
  readonly others: number;
}

type Ranked = Pick<AgentActivity, 'agentId' | 'state' | 'trouble'>;

/** Worst first, then by id. No figure takes part, so rows keep their places from one answer to the next. */
export function byTrouble(a: Ranked, b: Ranked): number {
  return rankOf(a) - rankOf(b) || (a.agentId < b.agentId ? -1 : Number(a.agentId > b.agentId));
}

function rankOf({ state, trouble }: Ranked): number {
  return (
    ACTIVITY_STATES.indexOf(state) * TROUBLES.length + (trouble === null ? 0 : TROUBLES.indexOf(trouble))
  );
}

/** An agent that gets no jobs must not look fine. */
export function showState({ state, openBreakers }: AgentActivity): ActivityState | 'breaker open' {
  return state === 'ok' && openBreakers ? 'breaker open' : state;
}

/** Completes a sentence that begins with the agent's id. Empty without trouble. It contains users' text. */
export function describeTrouble(agent: AgentActivity): string {
  const { handlers, holds, moreHeld } = agent;
  const [tasks] = agent.tasks;
  switch (agent.trouble) {
    case 'task':
      return tasks === undefined
        ? 'holds a job without progress'
        : `has held ${counted(tasks.held, 'job')} of ${tasks.mailbox} for ${seconds(tasks.heldFor)}`;
    case 'silent':
      return `has not answered the broker for ${seconds(agent.silentFor)}`;
    case 'handler':
      return `has run a handler on ${handlers?.topic} for ${seconds(handlers?.longest ?? 0)}`;
    case 'shedding':
      return 'takes no messages and loses them';
    case 'requests':
      return `has left ${counted(agent.unanswered, 'request')} unanswered for ${seconds(agent.unansweredFor)}`;
    case 'holding': {
      const names = holds.map(({ agentId }) => agentId).join(', ') || 'publishers';
      return `holds back ${names}${moreHeld === 0 ? '' : ` and ${moreHeld} more`}`;
    }
    default:
      return '';
  }
}

/** `3 jobs, 1 request, 12 messages, 1.20 MiB`. Empty if nothing waits for the agent. */
export function describeWaiting({ tasks, unanswered, handlers, waitingBytes }: AgentActivity): string {
  // The rest of a mailbox waits for this agent only if nobody else consumes it.
  const own = tasks.reduce((sum, { held, waiting, others }) => sum + held + (others === 0 ? waiting : 0), 0);
  const counts = Object.entries({ job: own, request: unanswered, message: handlers?.queued ?? 0 });
  const parts = counts.filter(([, count]) => count > 0).map(([noun, count]) => counted(count, noun));
  if (waitingBytes > 0) parts.push(showBytes(waitingBytes));
  return parts.join(', ');
}

function seconds(ms: number): string {
  return `${Math.round(ms / 1000)} s`;
}
