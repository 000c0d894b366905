/** One round of the acting node: it writes to the record what the rules make of a survey. */
import { isSameSubject, type RecoveryMode, type Subject } from '../../../lib/telemetry/recovery.js';
import type { KeptEntry } from '../../live/control/queries/recovery.js';
import type { Survey } from '../../live/control/recovery-views.js';
import { ACTIONS, pauseLeft, runningOn } from './actions.js';
import { judge, objectionTo, type Plan, planForAgent, plansForNodes, type Verdict } from './plans.js';
import { advanced, begun, type Change, ended, type Seen } from './progress.js';
import type { Draft, RecoveryRecord } from './record.js';
import type { Supervisors } from './supervisors.js';

/** Plans that may be open at once. Further plans wait for a later round. */
const MAX_OPEN_PLANS = 32;

export class Healer {
  readonly #record: RecoveryRecord;
  readonly #supervisors: Pick<Supervisors, 'has'>;
  #watches: Verdict['watches'] = new Map();

  constructor(record: RecoveryRecord, supervisors: Pick<Supervisors, 'has'>) {
    this.#record = record;
    this.#supervisors = supervisors;
  }

  /** The subjects that the next survey must look at. */
  get subjects(): Subject[] {
    return this.#open.map(({ subject }) => subject);
  }

  /** `subjects` are those that the survey has looked at. A person may have begun another action meanwhile. */
  round(mode: RecoveryMode, subjects: readonly Subject[], survey: Survey, now: number): void {
    const record = this.#record;
    const { blamed, outages, watches } = judge(survey, this.#watches, now);
    this.#watches = watches;
    record.report('outage', mode === 'off' ? [] : outages, 'Most of them work again.');
    const plans = [
      ...plansForNodes(record.open),
      ...blamed.map((agent) => planForAgent(agent, this.#supervisors.has(agent.agentId), now)),
    ];
    const overloads = record.open.filter(({ kind }) => kind === 'overload');

    for (const entry of this.#open) {
      const sighting =
        survey.sightings[subjects.findIndex((subject) => isSameSubject(subject, entry.subject))];
      if (sighting === undefined) continue;
      const { kind, name } = entry.subject;
      const stuck = survey.stuck.find(({ agentId }) => kind === 'agent' && agentId === name);
      const seen = {
        ...sighting,
        stuck,
        isTroubled: stuck !== undefined || overloads.some(isAbout(entry.subject)),
      };
      const plan = plans.find(isAbout(entry.subject));
      const change =
        entry.state === 'proposed' ? this.#decide(entry, mode, seen, plan, now) : advanced(entry, seen, now);
      if (change !== null) record.change(entry, change);
    }
    if (mode !== 'off') for (const plan of plans.sort(byPriority)) this.#propose(plan, mode, now);
  }

  /** Another node acts from now on. */
  resign(): void {
    this.#watches = new Map();
    this.#record.report('outage', [], 'Another node watches from now on.');
  }

  get #open(): KeptEntry[] {
    return this.#record.open.filter(({ steps }) => steps.length > 0);
  }

  #decide(
    proposal: KeptEntry,
    mode: RecoveryMode,
    seen: Seen,
    plan: Plan | undefined,
    now: number,
  ): Change | null {
    if (mode === 'off') return ended('lapsed', 'Recovery is off.', now);
    if (seen.state === 'silent') return null;
    if (!seen.isTroubled)
      return ended('lapsed', seen.state === 'present' ? 'The trouble has ended.' : 'It has left.', now);
    if (plan === undefined) return ended('lapsed', 'The trouble no longer calls for this plan.', now);
    const draft = this.#draft(plan, mode, now);
    const isUnchanged =
      draft.state === 'proposed' && draft.what === proposal.what && draft.outcome === proposal.outcome;
    return isUnchanged ? null : draft;
  }

  #propose(plan: Plan, mode: RecoveryMode, now: number): void {
    const open = this.#open;
    const { entries } = this.#record;
    const { subject, actions, since } = plan;
    if (open.filter(({ kind }) => kind === 'plan').length >= MAX_OPEN_PLANS) return;
    // A person has seen to it already.
    if (open.some((entry) => isAbout(subject)(entry) && entry.steps[0].action !== 'scale')) return;
    if (actions.some(({ action }) => pauseLeft(entries, subject, action, now) > 0)) return;
    // A plan that has failed or was undone is not repeated for the same trouble.
    const last = this.#lastRun(subject);
    if ((last?.state === 'failed' || last?.state === 'undone') && since < last.until!) return;
    this.#record.add({ kind: 'plan', ...this.#draft(plan, mode, now) });
  }

  /** The plan as a proposal, or with its first step begun. */
  #draft(plan: Plan, mode: RecoveryMode, now: number): Omit<Draft, 'kind'> {
    const { subject, why, what, actions, agent } = plan;
    const steps = actions.map((action) => ({ ...action, state: 'waiting' as const }));
    const outcome = mode === 'auto' ? objectionTo(plan, this.#lastRun(subject)) : '';
    const mayBegin = mode === 'auto' && outcome === '' && runningOn(this.#open, subject) === undefined;
    const start = mayBegin && begun(steps, { epoch: agent?.epoch ?? 0 }, now);
    return { subject, why, what, steps, outcome, state: 'proposed', ...start };
  }

  /** The latest plan for the subject that got beyond a proposal. */
  #lastRun(subject: Subject): KeptEntry | undefined {
    return this.#record.entries
      .filter(
        (entry) => entry.kind === 'plan' && isAbout(subject)(entry) && entry.steps[0].state !== 'waiting',
      )
      .sort((a, b) => a.at - b.at)
      .at(-1);
  }
}

function isAbout(subject: Subject): (other: { readonly subject: Subject }) => boolean {
  return (other) => isSameSubject(other.subject, subject);
}

function byPriority(a: Plan, b: Plan): number {
  return ACTIONS[a.actions[0].action].priority - ACTIONS[b.actions[0].action].priority;
}
