/** Says what a checkpoint is, in the command line and the dashboard. Browsers load this file. */
import {
  AWAITED,
  ON_CANCEL,
  RESOLVED,
  REUSED,
  STATE,
  TIMED_OUT,
  TOOL_STEP,
} from '../wire/checkpoint-names.js';
import { promiseEventOf, shortNameIn } from '../wire/promise-waits.js';
import type { Checkpoint, ChildLink, TaskEvent } from '../wire/task.js';
import { showDuration } from './format.js';

const PROMISE_EVENTS = { [AWAITED]: 'is awaited', [RESOLVED]: 'is resolved', [TIMED_OUT]: 'has timed out' };

/** The SDKs keep their position among notes and answers in checkpoints. Those would tell a reader nothing. */
export function isBookkeeping({ checkpoint, usage }: Pick<TaskEvent, 'checkpoint' | 'usage'>): boolean {
  if (usage !== undefined || checkpoint === undefined) return false;
  return (
    checkpoint.name.startsWith('@') &&
    checkpoint.name !== ON_CANCEL &&
    !checkpoint.name.startsWith(STATE) &&
    !isReuse(checkpoint) &&
    !isOfPromise(checkpoint)
  );
}

export function isOfPromise({ name }: Checkpoint): boolean {
  return promiseEventOf(name) !== null;
}

export function showCleanUp({ id, to }: ChildLink): string {
  return `${id} to ${to}, submitted at a cancel or the deadline`;
}

export function isReuse({ name }: Checkpoint): boolean {
  return name.startsWith(REUSED);
}

export function isTool({ name }: Checkpoint): boolean {
  return TOOL_STEP.test(name);
}

/** An admin ends a sleep early by a second checkpoint of its name. No worker can send that as the bus. */
export function isWake({
  checkpoint,
  from,
}: {
  checkpoint?: Checkpoint | undefined;
  from?: string | undefined;
}): boolean {
  return checkpoint?.until !== undefined && from === 'flowbus';
}

/** The name of a checkpoint, without the digests by which a replay finds it. */
export function labelOf(checkpoint: Checkpoint): string {
  const event = promiseEventOf(checkpoint.name);
  if (event !== null) return `the promise ${shortNameIn(checkpoint.name)} ${PROMISE_EVENTS[event.prefix]}`;
  if (checkpoint.name.startsWith(STATE)) return `state ${shortNameIn(checkpoint.name)}`;
  if (!isReuse(checkpoint)) return checkpoint.name.replace(TOOL_STEP, '$1');
  const calls = checkpoint.name.slice(REUSED.length);
  return calls.includes(',')
    ? `changed requests reused the answers of LLM calls ${calls}`
    : `a changed request reused the answer of LLM call ${calls}`;
}

/** `from` is the author of its event. */
export function showCheckpoint(checkpoint: Checkpoint, from: string): string {
  const { ms, threw, until } = checkpoint;
  const name = labelOf(checkpoint);
  if (isReuse(checkpoint) || isOfPromise(checkpoint)) return name;
  if (isWake({ checkpoint, from })) return `${name}, ended early by an admin`;
  if (until !== undefined) return `${name}, a sleep until ${new Date(until).toISOString()}`;
  return `${name}, ${threw ? 'failed after ' : ''}${showDuration(ms)}`;
}
