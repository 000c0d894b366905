/** Decides from the figures who is in trouble, and which fixed plan fits. */
import type { Trouble } from '../../../lib/telemetry/activity.js';
import type { Action, Finding, RecoveryEntry, Subject } from '../../../lib/telemetry/recovery.js';
import { describeSubject, isOutage, isSameSubject, WHOLE_CLUSTER } from '../../../lib/telemetry/recovery.js';
import type { KeptEntry } from '../../live/control/queries/recovery.js';
import type { StuckAgent, Survey } from '../../live/control/recovery-views.js';
import { describeActions } from './actions.js';

/** Unanswered requests are no reason for a plan, because any agent can send requests that another one ignores. */
const BLAMED: ReadonlySet<Trouble> = new Set(['task', 'silent', 'handler', 'shedding']);
/** The bounds of the time for which a stuck agent is watched before it is blamed (ms). */
const LEAST_WATCH = 2000;
const LONGEST_WATCH = 5 * 60_000;

const NO_BLAME = 'The bus blames none of them. Check what they share, such as their model or their network.';

export interface Plan extends Finding {
  readonly actions: readonly Action[];
  /** When the trouble began. */
  readonly since: number;
  /** Null for a node. */
  readonly agent: StuckAgent | null;
}

interface Watch {
  /** From this time on the agent may be blamed. */
  readonly until: number;
  /** The work that it had finished when the watch began. */
  readonly finished: number;
}

export interface Verdict {
  readonly blamed: readonly StuckAgent[];
  /** The crews of which most are stuck. */
  readonly outages: readonly Finding[];
  /** One for each stuck agent. Pass them to the next call. */
  readonly watches: ReadonlyMap<string, Watch>;
}

/**
 * Workers whose model is down become stuck one after the other, each when its own call has taken too long. So an
 * agent is watched for as long again as it took to become stuck. By then its fellows are stuck too.
 * An agent that finishes work is of use despite its trouble, so its watch begins anew.
 */
export function judge({ stuck, unlisted }: Survey, before: Verdict['watches'], now: number): Verdict {
  const watchOf = ({ agentId, stalledFor, finished }: StuckAgent): Watch => {
    const watch = before.get(agentId);
    if (watch?.finished === finished) return watch;
    return { until: now + Math.min(LONGEST_WATCH, Math.max(LEAST_WATCH, stalledFor)), finished };
  };
  const watches = new Map(stuck.map((agent) => [agent.agentId, watchOf(agent)]));
  if (unlisted > 0) {
    const why = `${stuck.length + unlisted} agents are stuck at once.`;
    return { blamed: [], outages: [{ subject: WHOLE_CLUSTER, why, what: NO_BLAME }], watches };
  }
  const outages: Finding[] = [];
  const blamed = stuck.filter((agent) => {
    const outage = outageOf(agent, stuck);
    if (outage === null) return BLAMED.has(agent.trouble) && now >= watches.get(agent.agentId)!.until;
    if (!outages.some(({ subject }) => isSameSubject(subject, outage.subject))) outages.push(outage);
    return false;
  });
  return { blamed, outages, watches };
}

function outageOf({ crews }: StuckAgent, stuck: readonly StuckAgent[]): Finding | null {
  for (const { subject, size } of crews) {
    const failing = stuck.filter((other) => other.crews.some((crew) => isSameSubject(crew.subject, subject)));
    if (!isOutage(failing.length, size)) continue;
    const why = `${failing.length} of the ${size} agents of ${describeSubject(subject)} are stuck at once.`;
    return { subject, why, what: NO_BLAME };
  }
  return null;
}

/** Whether others can do all of the agent's work. Agents that share only their type cannot. */
export function isReplaceable({ crews }: StuckAgent): boolean {
  return crews.every(({ subject, size }) => subject.kind !== 'type' && size > 1);
}

/** Without a supervisor, a new connection is all that the bus can give an agent. */
export function planForAgent(agent: StuckAgent, isSupervised: boolean, now: number): Plan {
  const { agentId, description, stalledFor } = agent;
  const subject: Subject = { kind: 'agent', name: agentId };
  const cure: Action = { action: isSupervised ? 'restart' : 'reset' };
  const hasOthers = isReplaceable(agent);
  const actions: Action[] = hasOthers ? [{ action: 'route-around' }, cure] : [cure];
  const then = hasOthers ? 'Give it work again once it is healthy.' : 'No other agent can take all its work.';
  const what = `${describeActions(actions, subject)} ${then}`;
  return { subject, why: `${agentId} ${description}.`, what, actions, since: now - stalledFor, agent };
}

/** Says why `auto` leaves a plan to a person, or is empty. `last` is the last plan that ran on its subject. */
export function objectionTo({ agent }: Plan, last: RecoveryEntry | undefined): string {
  if (agent?.mayBeWorking)
    return 'The agent may be at a job within its lease, so the plan needs your approval.';
  if (agent?.finished === 0 && last !== undefined && last.state !== 'done')
    return 'The last plan did not get the agent to work, so this one needs your approval.';
  return '';
}

/**
 * Takes the open entries. The node has added all the shards that could help before it reports an overload.
 * A lack of memory gets no plan. The node holds its publishers then, and dropping live messages frees no stored one.
 */
export function plansForNodes(entries: readonly KeptEntry[]): Plan[] {
  const actions: Action[] = [{ action: 'emergency', keep: ['critical', 'high', 'normal'] }];
  return entries
    .filter(({ isSheddable }) => isSheddable)
    .map(({ subject, why, at }) => ({
      subject,
      why,
      what: describeActions(actions, subject),
      actions,
      since: at,
      agent: null,
    }));
}
