/** What a replay must come to again. Each action has a key: the name of its step, or one of the keys below. */
import { AWAITED, MODEL, NOW, STATE, TOOL_STEP } from '../../../wire/checkpoint-names.js';
import { shortNameIn } from '../../../wire/promise-waits.js';
import type { TaskEvent } from '../../../wire/task.js';
import { digestOf } from '../digest.js';

export interface Action extends Pick<TaskEvent, 'n' | 'at'> {
  readonly key: string;
  /** For actions that are found by their input. A new action with the same effect could be a repeat. */
  readonly effect?: string | undefined;
  /** The address of a subtask. */
  readonly subtask?: string | undefined;
}

export type ChildKind = 'subtask' | 'clean-up';

/** The LLM chooses among tools, so any tool may stand for any other. Children may if they have the same target. */
export const A_TOOL = 'a tool';
export const effectOfChild = (kind: ChildKind, to: string): string => `a ${kind} for ${to}`;

export const QUESTION = '@question';
export const NOTE = '@note';
export const keyOfChild = (kind: ChildKind, id: string): string => `@${kind} ${id}`;
export const keyOfQuestion = (n: number): string => `${QUESTION} ${n}`;

/** The name of a tool's step has this digest of the enclosing step. */
export const scopeOf = (step: string): string => digestOf(step).slice(0, 4);

export const isToolIn = (key: string, step: string): boolean => TOOL_STEP.exec(key)?.[2] === scopeOf(step);

export function actionOfStep(key: string, n: number, at: number): Action {
  return { key, n, at, effect: TOOL_STEP.test(key) ? A_TOOL : undefined };
}

export function nameOfStep(name: string): string {
  if (name.startsWith(AWAITED)) return `the wait for the promise ${shortNameIn(name)}`;
  if (name.startsWith(STATE)) return `the call ${shortNameIn(name)}`;
  return TOOL_STEP.test(name) ? `the tool ${name.replace(TOOL_STEP, '$1')}` : `the step ${name}`;
}

/** For error messages. `flowbus task show` prints the numbers of events. */
export function nameOfAction({ key, n, effect }: Action): string {
  if (!key.startsWith('@') || key.startsWith(AWAITED) || key.startsWith(STATE))
    return `${nameOfStep(key)} (event ${n})`;
  if (key.startsWith(NOW)) return `a call of task.now() (event ${n})`;
  if (key.startsWith(MODEL)) return `an LLM call (event ${n})`;
  return `${effect ?? (key.startsWith(QUESTION) ? 'a question' : 'a wait for notes')} (event ${n})`;
}
