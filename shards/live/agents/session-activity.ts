/** Turns a session into a row of `GET /v1/activity`, and decides whether its agent is in trouble. */

import type { AgentActivity, Handlers, Trouble } from '../../../lib/telemetry/activity.js';
import type { HeldPublisher } from '../../../lib/telemetry/slow-agents.js';
import { PressureState } from '../../base/queues/pressure.js';
import type { Exchange } from '../routing/exchange.js';
import { ALL_TOPICS, type Holds } from '../routing/holds.js';
import type { Session } from '../routing/session.js';

/** An agent is slow once a checkup has been open this long (ms). */
export const SLOW_ANSWER = 1000;

/** The limits on names per slow agent. An entry with the longest names must fit into the shared table. */
const MAX_HELD = 4;
const MAX_TOPICS = 2;

export type Verdict = Pick<AgentActivity, 'state' | 'trouble'>;
type Surroundings = Pick<Exchange, 'now' | 'clock' | 'settings'>;

const OK: Verdict = { state: 'ok', trouble: null };
const AWAY: Verdict = { state: 'away', trouble: null };
const stuck = (trouble: Trouble): Verdict => ({ state: 'stuck', trouble });
const slow = (trouble: Trouble): Verdict => ({ state: 'slow', trouble });

/** The time without progress after which an agent is stuck (ms). Only the agent knows how long its work may take. */
function limitOf({ tally }: Session, { settings }: Pick<Exchange, 'settings'>): number {
  return Math.max(tally.warnAfter || settings.stuckAfter, SLOW_ANSWER);
}

/**
 * Turns the `hung` of a JSON client's ping into a report: stopped handlers have held all its slots for `ms`. They have
 * no job, so none counts as `running`. No other report has a `longest` without a running handler.
 */
export function hungHandlers({ topic, ms }: { topic: string; ms: number }): Handlers | null {
  return ms === 0 ? null : { running: 0, longest: ms, topic, queued: 0 };
}

/** The `ms` of `hungHandlers`. It is 0 for every other report. */
export function hungFor(handlers: Handlers | null): number {
  return handlers?.running === 0 ? handlers.longest : 0;
}

/** Whether the log should name the agent. */
export function hangs(session: Session, exchange: Exchange): boolean {
  const { tally } = session;
  const waited = Math.max(tally.unansweredFor(exchange.now), silenceOf(session, exchange));
  return tally.hasWarned || waited >= limitOf(session, exchange);
}

/** The row lists no jobs yet. */
export function activityOf(session: Session, exchange: Surroundings, isOverdue: boolean): AgentActivity {
  const { agent, tally, pressure } = session;
  const { now, settings } = exchange;
  const holds = heldBy(pressure.held);
  return {
    agentId: agent.agentId,
    agentType: agent.agentType,
    node: settings.node,
    shard: settings.slot,
    sent: tally.sent,
    received: session.window.delivered + tally.jobs,
    finished: tally.finished,
    waitingBytes: session.lanes.bytes,
    shed: tally.shed,
    handlers: tally.handlers,
    unanswered: tally.unanswered(now),
    unansweredFor: tally.unansweredFor(now),
    roundTrip: tally.roundTrip,
    silentFor: silenceOf(session, exchange),
    holds,
    moreHeld: pressure.held.size - holds.length,
    tasks: [],
    ...verdictOn(session, exchange, isOverdue),
  };
}

/** `isOverdue`: a mailbox has found that the agent holds a job too long without progress. */
export function verdictOn(session: Session, exchange: Surroundings, isOverdue: boolean): Verdict {
  const { sink, pressure, tally } = session;
  if (sink === null) return AWAY;
  const { handlers } = tally;
  const silentFor = silenceOf(session, exchange);
  const limit = limitOf(session, exchange);
  const longest = handlers?.longest ?? 0;
  // A mailbox cannot tell whether a job has started. So its view counts only if the agent reports nothing.
  if (handlers === null ? isOverdue : tally.hangsOnJob && longest >= limit) return stuck('task');
  if (silentFor >= limit) return stuck('silent');
  if (longest >= limit) return stuck('handler');
  if (pressure.state === PressureState.shedding) return stuck('shedding');
  if (tally.unansweredFor(exchange.now) >= limit) return stuck('requests');
  if (pressure.state === PressureState.holding) return slow('holding');
  if (silentFor >= SLOW_ANSWER) return slow('silent');
  const isInTheWay = session.lanes.bytes > 0 || (handlers?.queued ?? 0) > 0;
  if (isInTheWay && longest >= Math.max(exchange.settings.stallLimit, SLOW_ANSWER)) return slow('handler');
  return OK;
}

/** Silence counts only while the agent owes an answer: to its heartbeats, or to a checkup. */
function silenceOf(session: Session, { now, clock }: Pick<Exchange, 'now' | 'clock'>): number {
  const { agent, tally, liveness, isDraining } = session;
  const quiet = Math.max(0, (now - liveness.heard) | 0);
  if (agent.state === 'suspect' && !isDraining) return quiet;
  return tally.checkedAt === 0 ? 0 : Math.min(quiet, Math.floor(clock - tally.checkedAt));
}

export function heldBy(held: Holds): HeldPublisher[] {
  const publishers: HeldPublisher[] = [];
  for (const [{ text: agentId }, topics] of held.entries()) {
    if (publishers.length === MAX_HELD) break;
    const all = [...topics];
    publishers.push(
      all.includes(ALL_TOPICS)
        ? { agentId, topics: ['**'], moreTopics: 0 }
        : { agentId, topics: all.slice(0, MAX_TOPICS), moreTopics: Math.max(0, all.length - MAX_TOPICS) },
    );
  }
  return publishers;
}
