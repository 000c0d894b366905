/**
 * Retries or cancels all tasks that match a filter. A plan lists them first, so tasks that arrive later are not
 * touched. Browsers load this file.
 */

import { isWorthRepeating, sleep } from '../repeating.js';
import { isStopped, STOP_CODES } from '../wire/stops.js';
import {
  callsForCleanUps,
  canRunAgain,
  hasEnded,
  TASK_STATES,
  type TaskRecord,
  type TaskState,
} from '../wire/task.js';
import { counted, exactly } from './format.js';
import { codeOf, pagesOf, type TaskApi, type TaskParameters, taskPath } from './task-api.js';

export type BulkAction = 'retry' | 'cancel';

export interface BulkPlan {
  readonly action: BulkAction;
  readonly matched: number;
  /** The tasks that get a request. */
  readonly targets: readonly TaskRecord[];
  /** Matching subtasks that a target above them will run again. */
  readonly throughParents: number;
  /** Targets that do not match, but have failed above a subtask that does. */
  readonly addedParents: number;
  /** Matching subtasks that stay, because somebody has cancelled their run. */
  readonly abandoned: number;
  readonly missing: readonly string[];
}

export interface BulkResult {
  changed: number;
  /** The tasks that have changed or gone since the count, or that a later task has replaced. */
  skipped: number;
  readonly errors: { address: string; message: string }[];
}

const MAX_MATCHES = 100_000;
const CONCURRENCY = 8;
/** The milliseconds between two tries of a request. */
const PAUSE = 500;
const MAX_TRIES = 10;

/**
 * The states among `chosen` that the action applies to. Cancelled tasks are retried only if `chosen` names them, and
 * the state `failed` applies to a cancel only if the filter `error` names stopped tasks.
 */
export function statesFor(action: BulkAction, chosen?: string, error = ''): TaskState[] {
  if (action === 'retry' && !chosen) return ['failed'];
  const possible = TASK_STATES.filter((state) =>
    action === 'retry'
      ? canRunAgain(state)
      : !hasEnded(state) ||
        (state === 'failed' && STOP_CODES.some((code) => error.toUpperCase().includes(code))),
  );
  return chosen ? possible.filter((state) => chosen.split(',').includes(state)) : possible;
}

function withRetries(api: TaskApi): TaskApi {
  // Once one request has used up its tries, the broker is down. Thousands of others must not each wait for it.
  let isDown = false;
  return async (...request) => {
    for (let tries = 1; ; tries++) {
      try {
        const answer = await api(...request);
        isDown = false;
        return answer as never;
      } catch (error) {
        if (isDown || !isWorthRepeating(error)) throw error;
        isDown = tries === MAX_TRIES;
        if (isDown) throw error;
        await sleep(PAUSE);
      }
    }
  };
}

/** Null if the task is gone, or outside the caller's rights. */
async function recordOf(api: TaskApi, address: string): Promise<TaskRecord | null> {
  try {
    return (await api<{ task: TaskRecord }>('GET', taskPath(address))).task;
  } catch (error) {
    if (codeOf(error) === 'UNKNOWN_TASK') return null;
    throw error;
  }
}

/**
 * A parent that runs again reruns its failed subtasks. Retrying those too could run them twice, and retrying only those
 * would leave the run failed. So a retry goes to the top of each chain of failed or cancelled tasks.
 */
export async function planBulk(
  plainApi: TaskApi,
  action: BulkAction,
  filter: TaskParameters,
): Promise<BulkPlan> {
  const api = withRetries(plainApi);
  const matches = new Map<string, TaskRecord>();
  const missing = new Set<string>();
  const state = statesFor(action, filter.state?.toString(), filter.error?.toString()).join();
  async function* pages(): ReturnType<typeof pagesOf> {
    if (state) yield* pagesOf(api, { ...filter, state });
    // A cancel that left the stopped tasks of a tree would let a later retry revive them.
    if (action === 'cancel' && !filter.state && !filter.error)
      for (const error of STOP_CODES) yield* pagesOf(api, { ...filter, state: 'failed', error });
  }
  for await (const page of pages()) {
    for (const task of page.tasks)
      if (action === 'retry' || !hasEnded(task.state) || isStopped(task)) matches.set(task.address, task);
    for (const name of page.missing) missing.add(name);
    if (matches.size > MAX_MATCHES)
      throw new Error(
        `More than ${exactly(MAX_MATCHES)} tasks match. Narrow the filters, for example by time.`,
      );
  }
  const known = new Map<string, TaskRecord | null>(matches);
  const topOf = async (task: TaskRecord): Promise<TaskRecord> => {
    if (task.parent === null) return task;
    if (!known.has(task.parent)) known.set(task.parent, await recordOf(api, task.parent));
    const parent = known.get(task.parent);
    return parent && canRunAgain(parent.state) && !isFailedCleanUp(task, parent) ? topOf(parent) : task;
  };
  const tops = new Set<TaskRecord>();
  let [throughParents, abandoned] = [0, 0];
  for (const task of matches.values()) {
    const top = action === 'retry' ? await topOf(task) : task;
    if (top.state === 'cancelled' && !matches.has(top.address)) abandoned++;
    else {
      tops.add(top);
      if (top !== task) throughParents++;
    }
  }
  // Retries keep the order of submission. Cancels go from the back, or each would free a worker for the next task.
  const targets = action === 'retry' ? [...tops].sort((a, b) => a.createdAt - b.createdAt) : [...tops];
  const addedParents = targets.filter(({ address }) => !matches.has(address)).length;
  return {
    action,
    matched: matches.size,
    targets,
    throughParents,
    addedParents,
    abandoned,
    missing: [...missing],
  };
}

/** Only a clean-up is created after its parent's end and has no deadline. A retry of the parent would not run it again. */
function isFailedCleanUp({ state, deadlineAt, createdAt }: TaskRecord, parent: TaskRecord): boolean {
  return (
    callsForCleanUps(parent) &&
    state === 'failed' &&
    deadlineAt === null &&
    createdAt >= (parent.endedAt ?? Infinity)
  );
}

/** With this id, two operators who retry the same failure cause one attempt. `steps` is that of the failed task. */
export const idOfRetry = (steps: number): string => `bulk-${steps}`;

/** Resolves with false if the task is no longer the one that was counted. */
async function change(
  api: TaskApi,
  action: BulkAction,
  { address, createdAt, steps }: TaskRecord,
  options: TaskParameters,
): Promise<boolean> {
  const current = await recordOf(api, address);
  if (current?.createdAt !== createdAt || (action === 'retry' && current.steps !== steps)) return false;
  const parameters = { ...options, id: action === 'retry' ? idOfRetry(steps) : [] };
  const { task } = await api<{ task: TaskRecord }>('POST', taskPath(address, `/${action}`), parameters);
  return action === 'retry' || task.state === 'cancelled';
}

/** Each request gets the `options` as parameters. `onProgress` gets the number of targets that have had their turn. */
export async function runBulk(
  plainApi: TaskApi,
  { action, targets }: BulkPlan,
  options: TaskParameters = {},
  onProgress?: (count: number) => void,
): Promise<BulkResult> {
  const api = withRetries(plainApi);
  const result: BulkResult = { changed: 0, skipped: 0, errors: [] };
  // Parents go first, or they would fail on seeing a cancelled child.
  for (const depth of [...new Set(targets.map((task) => task.depth))].sort((a, b) => a - b)) {
    const queue = targets.filter((task) => task.depth === depth).values();
    const work = async (): Promise<void> => {
      for (const task of queue) {
        await change(api, action, task, options).then(
          (isChanged) => result[isChanged ? 'changed' : 'skipped']++,
          (error: Error) =>
            codeOf(error) === 'TASK_OUTDATED'
              ? result.skipped++
              : result.errors.push({ address: task.address, message: error.message }),
        );
        onProgress?.(result.changed + result.skipped + result.errors.length);
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, work));
  }
  return result;
}

const sentences = (...all: (string | false)[]): string => all.filter(Boolean).join(' ');

export function showPlan(plan: BulkPlan): string {
  const { action, matched, targets, throughParents, addedParents, abandoned } = plan;
  const alone = action === 'retry' ? targets.filter(({ parent }) => parent !== null).length : 0;
  return sentences(
    `${counted(matched, 'task matches', 'tasks match')}.`,
    action === 'cancel' && matched > 0 && 'Open subtasks are cancelled with their parents.',
    throughParents > 0 &&
      `${counted(throughParents, 'subtask')} will run again through the retry of a parent.`,
    addedParents > 0 && `That adds ${counted(addedParents, 'failed parent')} outside the filters.`,
    alone > 0 &&
      `${counted(alone, 'subtask')} will run alone: a parent that has handled the failure may have done the work another way.`,
    abandoned > 0 && `${counted(abandoned, 'subtask')} of cancelled runs will not run again.`,
  );
}

export function showResult(action: BulkAction, { changed, skipped, errors }: BulkResult): string {
  return sentences(
    `${action === 'retry' ? 'Retried' : 'Cancelled'} ${counted(changed, 'task')}.`,
    skipped > 0 && `Skipped ${exactly(skipped)} that had changed since the count, or were replaced.`,
    errors.length > 0 &&
      `${counted(errors.length, 'request')} failed, first for ${errors[0].address}: ${errors[0].message}`,
  );
}
