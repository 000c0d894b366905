/** Says what a task waits for, in the command line and the dashboard. Browsers load this file. */
import { shortNameIn } from '../wire/promise-waits.js';
import type { Suspension, TaskRecord, Wait, Waiting, WaitKind } from '../wire/task.js';
import { counted, showDuration } from './format.js';

const WORDS: Readonly<Record<WaitKind, string>> = {
  answer: 'an answer',
  note: 'a note',
  subtask: 'a subtask',
  time: 'the end of a sleep',
  worker: 'a worker',
  promise: 'a promise',
};

/** Such as "an answer, for at most 23 h". */
export function showSuspension({ for: kinds, until }: Suspension, now: number): string {
  if (until !== null && until <= now) return WORDS.worker;
  const what = kinds.map((kind) => WORDS[kind]).join(' or ');
  if (until === null) return what;
  return `${what}, ${kinds.join() === 'time' ? 'in' : 'for at most'} ${showDuration(until - now)}`;
}

/** Such as "all workers are busy" or "waits for an answer". Null if the task does not wait. */
export function showWaiting(
  { waiting, suspended }: Pick<TaskRecord, 'waiting' | 'suspended'>,
  now: number,
): string | null {
  if (waiting) return showReason(waiting, now);
  return suspended ? `waits for ${showSuspension(suspended, now)}` : null;
}

export function showReason({ reason, until, name, stopped }: Waiting, now: number): string {
  const left = (words: string): string =>
    until !== undefined && until > now ? `${words} ${showDuration(until - now)}` : '';
  return {
    'no-worker': 'no worker is connected',
    busy: name
      ? `${name} cannot run it, and the workers that have not tried are busy`
      : 'all workers are busy',
    key: stopped
      ? `the stopped task ${stopped} holds its key ${name}: retry or cancel that task`
      : `an earlier task holds its key${name ? ` ${name}` : ''}`,
    delay: `delayed${left(', due in')}`,
    backoff: `backoff after a failed attempt${left(', next try in')}`,
    breaker: `the circuit breaker of ${name} is open after repeated failures${left(', next try in')}`,
    pause: `delivery is paused${left(' for')}`,
    quota: `the quota ${name} is ${left('paused for') || 'spent'}`,
    budget: `a model call waits for the budget ${name}, which is fully reserved or out of reach`,
    room:
      name === undefined ? 'a step or a subtask waits for room, until other tasks end' : showShortage(name),
    tenant: `${name === undefined ? 'its asker' : `the tenant ${name}`} runs as many tasks as tenantConcurrency allows`,
    host:
      until === undefined
        ? `waits for a worker on the host ${name}`
        : `its host ${name} has no worker${left(', and the task stops in')}`,
  }[reason];
}

/** Null unless the task has begun on a sticky worker, and stays there. */
export function showHost({ sticky }: TaskRecord): string | null {
  return sticky === undefined || sticky.status !== undefined ? null : sticky.host;
}

/** Null if the task has no `tenantConcurrency`. */
export function showTenantLimit({ tenantConcurrency }: TaskRecord): string | null {
  return tenantConcurrency === undefined
    ? null
    : `${counted(tenantConcurrency, 'task')} of its tenant at a time`;
}

/** `limit` is a setting, or `disk`. */
export function showShortage(limit: string): string {
  return limit === 'disk'
    ? 'begun tasks fill the disk: answer or cancel some, or free space'
    : `begun tasks fill ${limit}: answer or cancel some, or raise ${limit}`;
}

/** The waits in an event of the kind `suspended`. */
export function showWaits(waits: readonly Wait[]): string {
  const subtasks = waits.filter((wait) => wait.for === 'subtask').length;
  const others = waits.flatMap(({ for: kind, name }) => {
    if (kind === 'subtask') return [];
    if (kind === 'promise' && name !== undefined) return `the promise ${shortNameIn(name)}`;
    return kind === 'time' ? `the end of the sleep ${name}` : WORDS[kind];
  });
  return `waits for ${[...others, ...(subtasks > 0 ? [counted(subtasks, 'subtask')] : [])].join(' or ')}`;
}
