/** Moves an action or a plan through its steps. These functions only say how its entry changes. */
import { counted, showDuration } from '../../../lib/telemetry/format.js';
import type { EntryState, Step } from '../../../lib/telemetry/recovery.js';
import type { KeptEntry } from '../../live/control/queries/recovery.js';
import type { Sighting, StuckAgent } from '../../live/control/recovery-views.js';
import { ACTIONS, isOnTrial } from './actions.js';
import { isReplaceable } from './plans.js';

/** A plan has not helped if its subject is still in trouble this long after the last step (ms). */
export const TIME_TO_HELP = 2 * 60_000;
/** An agent that has just connected has not shown yet whether it is stuck (ms). */
export const TIME_TO_SETTLE = 3000;
/** A node ends its emergency when the flood ends. This limit (ms) is for a node that is lost meanwhile. */
const LONGEST_EMERGENCY = 60 * 60_000;

const GIVES_UP = 'The plan is undone, and the bus will not repeat it. This needs a person.';

export type Change = Partial<KeptEntry>;

export interface Seen extends Sighting {
  /** The subject is stuck or overloaded. */
  readonly isTroubled: boolean;
  readonly stuck?: StuckAgent | undefined;
}

export function ended(state: EntryState, outcome: string, now: number): Change {
  return { state, outcome, until: now };
}

/** Begins the step that is ready, and has the best priority. */
export function begun(steps: readonly Step[], { epoch }: Pick<Sighting, 'epoch'>, now: number): Change {
  const isDone = (name: string): boolean =>
    steps.every(({ action, state }) => action !== name || state === 'done');
  const [next] = steps
    .filter(({ action, state }) => state === 'waiting' && ACTIONS[action].after.every(isDone))
    .sort((a, b) => ACTIONS[a.action].priority - ACTIONS[b.action].priority);
  return { state: 'running', steps: withState(steps, next, 'running'), stepAt: now, epoch, outcome: '' };
}

/** Takes an entry that is running or active. Null: nothing changes. */
export function advanced(entry: KeptEntry, seen: Seen, now: number): Change | null {
  if (isOnTrial(entry)) return judged(entry, seen, now);
  if (entry.until !== null && now >= entry.until) return ended('done', 'Its time is over.', entry.until);
  if (entry.state === 'active') return null;
  const step = entry.steps.find(({ state }) => state === 'running');
  if (step === undefined) return judged(entry, seen, now);
  if (hasWorked(step, entry, seen)) {
    const steps = withState(entry.steps, step, 'done');
    if (entry.kind === 'plan') return begun(steps, seen, now);
    return ACTIONS[step.action].lasts
      ? { steps, state: 'active' }
      : { steps, ...ended('done', 'The agent is back.', now) };
  }
  if (now - entry.stepAt < ACTIONS[step.action].limit) return null;
  const outcome = `${failureOf(step, entry, seen)}${entry.kind === 'plan' ? ` ${GIVES_UP}` : ''}`;
  return { steps: withState(entry.steps, step, 'failed'), ...ended('failed', outcome, now) };
}

function hasWorked({ action, count = 0 }: Step, entry: KeptEntry, seen: Seen): boolean {
  if (action === 'restart' || action === 'reset') return seen.state === 'present' && seen.epoch > entry.epoch;
  return seen.count >= count;
}

function failureOf({ action }: Step, { subject }: KeptEntry, { count }: Seen): string {
  const limit = showDuration(ACTIONS[action].limit);
  if (action !== 'scale') return `The agent did not come back within ${limit}.`;
  if (subject.kind === 'node')
    return `The node had ${counted(count, 'active shard')} after ${limit}. See its log.`;
  return `The capability had ${counted(count, 'worker')} after ${limit}. Run "flowbus supervise" or an autoscaler for it.`;
}

/** All steps of the plan are done. */
function judged({ subject, stepAt, until }: KeptEntry, seen: Seen, now: number): Change | null {
  const { isTroubled, stuck, count } = seen;
  const waited = now - stepAt;
  const isWell = seen.state === 'present' && !isTroubled && waited >= TIME_TO_SETTLE;
  if (subject.kind === 'node' && isWell)
    return { state: 'active', outcome: 'The node has recovered.', until: now + LONGEST_EMERGENCY };
  if (subject.kind === 'agent') {
    if (isWell && count > 0) return ended('done', 'The agent gets work done again.', now);
    // Only work can show whether the plan has helped, so the agent gets some. `until` ends the routing around it.
    const isStuckButNeeded = stuck !== undefined && (count > 0 || !isReplaceable(stuck));
    if (until === null && (isWell || isStuckButNeeded))
      return { until: now, outcome: 'The agent gets work. The bus waits to see it finish some.' };
    // Its first job may be a long one.
    if (stuck?.mayBeWorking && stuck.trouble === 'task') return null;
  }
  if (waited < TIME_TO_HELP) return null;
  if (!isTroubled)
    return ended('lapsed', 'The trouble has ended, but nothing shows that work gets done.', now);
  return ended('failed', `It did not help within ${showDuration(TIME_TO_HELP)}. ${GIVES_UP}`, now);
}

function withState(steps: readonly Step[], which: Step | undefined, state: Step['state']): Step[] {
  return steps.map((step) => (step === which ? { ...step, state } : step));
}
