/** The five actions: their rules, their words, and the orders that they give. */
import { counted, sentence } from '../../../lib/telemetry/format.js';
import {
  type Action,
  type ActionName,
  describeSubject,
  isSameSubject,
  type RecoveryEntry,
  type Subject,
} from '../../../lib/telemetry/recovery.js';
import { LANES, type Priority } from '../../../lib/wire/frame.js';
import type { Orders } from '../../live/control/orders.js';
import type { KeptEntry } from '../../live/control/queries/recovery.js';

const SECOND = 1000;
const MINUTE = 60 * SECOND;

interface Rules {
  /** Of the actions that are ready, the one with the lowest number goes first. */
  readonly priority: number;
  /** The action has failed if it shows no effect within this time (ms). */
  readonly limit: number;
  /** In a plan, these actions must be done before it. */
  readonly after: readonly ActionName[];
  /** The time until it may come again for the same subject (ms). */
  readonly pause: number;
  /** The action stays in force while its entry is open, so closing the entry undoes it. */
  readonly lasts: boolean;
}

export const ACTIONS: Readonly<Record<ActionName, Rules>> = {
  emergency: { priority: 1, limit: 10 * SECOND, after: [], pause: 5 * MINUTE, lasts: true },
  'route-around': { priority: 2, limit: 10 * SECOND, after: [], pause: MINUTE, lasts: true },
  restart: { priority: 3, limit: 3 * MINUTE, after: ['route-around'], pause: 30 * SECOND, lasts: false },
  reset: { priority: 4, limit: 30 * SECOND, after: ['route-around'], pause: 30 * SECOND, lasts: false },
  // Kubernetes may have to start a machine for a new worker.
  scale: { priority: 5, limit: 5 * MINUTE, after: [], pause: MINUTE, lasts: true },
};

/** `Route around agent ocr-1, then restart its process.` */
export function describeActions(actions: readonly Action[], subject: Subject): string {
  return sentence(actions.map((action, i) => phraseOf(action, subject, i === 0)).join(', then '));
}

function phraseOf({ action, count = 0, keep = [] }: Action, subject: Subject, isFirst: boolean): string {
  const name = describeSubject(subject);
  switch (action) {
    case 'emergency':
      return `let only the priorities ${keep.join(', ')} into ${name}`;
    case 'route-around':
      return subject.kind === 'mailbox' ? `pause ${name}` : `route around ${name}`;
    case 'restart':
      return isFirst ? `restart ${name}` : 'restart its process';
    case 'reset':
      return isFirst ? `reset the connection of ${name}` : 'reset its connection';
    case 'scale':
      return `give ${name} at least ${counted(count, subject.kind === 'node' ? 'shard' : 'worker')}`;
  }
}

/** The plan's actions have ended at `until`, and the bus waits to see whether the agent gets work done. */
export function isOnTrial({ kind, state, until }: RecoveryEntry): boolean {
  return kind === 'plan' && state === 'running' && until !== null;
}

/** Says what an undo would do now. Null if it comes too late. */
export function describeUndo(entry: RecoveryEntry): string | null {
  const { state, subject, steps } = entry;
  if (state === 'proposed') return 'Dismiss the proposal.';
  const lasting = steps.find(({ action }) => ACTIONS[action].lasts);
  if (lasting === undefined || isOnTrial(entry) || (state !== 'running' && state !== 'active')) return null;
  if (lasting.action === 'emergency') return 'Let all priorities pass again.';
  if (lasting.action === 'scale') return `Let the load decide the size of ${describeSubject(subject)} again.`;
  return subject.kind === 'mailbox'
    ? 'Let the mailbox hand out its jobs again.'
    : 'Give the agent work again.';
}

/** An action that is in force, with its entry. */
export interface InForce extends Action {
  readonly entry: KeptEntry;
}

/** A node ends an action on time even if the acting node is away. */
export function inForce(entries: readonly KeptEntry[], name: ActionName, now: number): InForce[] {
  return entries.flatMap((entry) => {
    const { state, until, steps } = entry;
    if ((state !== 'running' && state !== 'active') || (until !== null && until <= now)) return [];
    const step = steps.find(({ action }) => action === name);
    const holds = step?.state === 'running' || (step?.state === 'done' && ACTIONS[name].lasts);
    return holds ? { ...step, entry } : [];
  });
}

export function ordersOf(entries: readonly KeptEntry[], node: string, now: number): Orders {
  const about = (name: ActionName, kind: Subject['kind']): InForce[] =>
    inForce(entries, name, now).filter(({ entry }) => entry.subject.kind === kind);
  const here = (name: ActionName): InForce[] => [
    ...about(name, 'cluster'),
    ...about(name, 'node').filter(({ entry }) => entry.subject.name === node),
  ];
  const emergencies = here('emergency');
  const passes = (lane: Priority): boolean => emergencies.every(({ keep }) => keep?.includes(lane));
  return {
    avoided: about('route-around', 'agent').map(({ entry }) => entry.subject.name),
    paused: about('route-around', 'mailbox').map(({ entry }) => entry.subject.name),
    resets: about('reset', 'agent').map(({ entry }) => ({ agentId: entry.subject.name, epoch: entry.epoch })),
    keep: emergencies.length === 0 ? null : LANES.filter(passes),
    workers: about('scale', 'capability').map(({ entry, count = 0 }) => ({
      capability: entry.subject.name,
      count,
    })),
    shards: Math.max(0, ...here('scale').map(({ count = 0 }) => count)),
  };
}

/** Two actions never run on one subject at once. */
export function runningOn(entries: readonly KeptEntry[], subject: Subject): KeptEntry | undefined {
  return entries.find(
    (entry) => entry.state === 'running' && !isOnTrial(entry) && isSameSubject(entry.subject, subject),
  );
}

/** How long the action must still wait, after its last time on this subject (ms). A dismissed proposal counts too. */
export function pauseLeft(
  entries: readonly RecoveryEntry[],
  subject: Subject,
  name: ActionName,
  now: number,
): number {
  const ends = entries
    .filter((entry) => isSameSubject(entry.subject, subject) && entry.state !== 'lapsed')
    .filter(({ steps }) => steps.some(({ action }) => action === name))
    .map(({ until }) => (until ?? 0) + ACTIONS[name].pause);
  return Math.max(0, ...ends.map((end) => end - now));
}
