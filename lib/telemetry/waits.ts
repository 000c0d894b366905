/** Says what a durable task waits for, in the command line and the dashboard. Browsers load this file. */
import type { Checkpoint, Step, Suspension, Wait, WaitKind } from '../wire/task.js';
import { counted, showDuration } from './format.js';

const WORDS: Readonly<Record<WaitKind, string>> = {
  answer: 'an answer',
  note: 'a note',
  subtask: 'a subtask',
  time: 'the end of a sleep',
  worker: 'a worker',
};

/** Such as "an answer, for at most 23 h". */
export function showSuspension({ for: kinds, until }: Suspension, now: number): string {
  if (until !== null && until <= now) return WORDS.worker;
  const what = kinds.map((kind) => WORDS[kind]).join(' or ');
  if (until === null) return what;
  return `${what}, ${kinds.join() === 'time' ? 'in' : 'for at most'} ${showDuration(until - now)}`;
}

/** The waits in a step of the kind `suspended`. */
export function showWaits(waits: readonly Wait[]): string {
  const subtasks = waits.filter((wait) => wait.for === 'subtask').length;
  const others = waits.flatMap(({ for: kind, name }) => {
    if (kind === 'subtask') return [];
    return kind === 'time' ? `the end of the sleep ${name}` : WORDS[kind];
  });
  return `waits for ${[...others, ...(subtasks > 0 ? [counted(subtasks, 'subtask')] : [])].join(' or ')}`;
}

/** The SDKs keep their position among notes and answers in checkpoints. Those would tell a reader nothing. */
export function isBookkeeping({ checkpoint, usage }: Pick<Step, 'checkpoint' | 'usage'>): boolean {
  return usage === undefined && checkpoint?.name.startsWith('@') === true;
}

export function showCheckpoint({ name, ms, threw, until }: Checkpoint): string {
  if (until !== undefined) return `${name}, a sleep until ${new Date(until).toISOString()}`;
  return `${name}, ${threw ? 'failed after ' : ''}${showDuration(ms)}`;
}
