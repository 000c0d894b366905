/**
 * Retries or cancels all tasks that match a filter. The broker selects them, and a plan keeps that selection, so tasks that
 * arrive later are not touched. Browsers load this file.
 */

import { isWorthRepeating, sleep } from '../repeating.js';
import {
  type BulkAction,
  type BulkResult,
  type BulkTarget,
  MAX_BULK_BATCH,
  type SelectionPage,
} from '../wire/bulk.js';
import { counted, exactly } from './format.js';
import { codeOf, type TaskParameters } from './task-api.js';

/** Calls `/v1/bulk/<action>`: a POST if there is a `body`. A refusal rejects with an error that has the broker's `code`. */
export type BulkApi = <T>(action: BulkAction, parameters: TaskParameters, body?: string) => Promise<T>;

export interface BulkPlan extends Omit<SelectionPage, 'tasks' | 'cursor'> {
  readonly action: BulkAction;
  /** In the order of their changes. */
  readonly targets: readonly BulkTarget[];
  /** Targets that do not match, but have failed above a subtask that does. */
  readonly addedParents: number;
}

const MAX_MATCHES = 1_000_000;
/** The milliseconds between two tries of a request. */
const PAUSE = 500;
/** This many tries in a row that achieve nothing show that the broker is down. */
const MAX_TRIES = 10;

/** With this id, two operators who retry the same failure cause one attempt. `steps` is that of the failed task. */
export const idOfRetry = (steps: number): string => `bulk-${steps}`;

/** `onProgress` gets the number of matches so far. */
export async function planBulk(
  api: BulkApi,
  action: BulkAction,
  filter: TaskParameters,
  onProgress?: (count: number) => void,
): Promise<BulkPlan> {
  const sums = { matched: 0, throughParents: 0, abandoned: 0 };
  const byAddress = new Map<string, BulkTarget>();
  const missing = new Set<string>();
  let cursor: string | null = null;
  do {
    const page: SelectionPage = await readPage(api, action, { ...filter, cursor: cursor ?? [] });
    for (const task of page.tasks) byAddress.set(task.address, task);
    for (const name of page.missing) missing.add(name);
    for (const name of ['matched', 'throughParents', 'abandoned'] as const) sums[name] += page[name];
    if (sums.matched > MAX_MATCHES)
      throw new Error(
        `More than ${exactly(MAX_MATCHES)} tasks match. Narrow the filters, for example by time.`,
      );
    onProgress?.(sums.matched);
    cursor = page.cursor;
  } while (cursor !== null);
  // Parents go first, or they would fail on seeing a cancelled child. Retries keep the order of submission. Cancels go
  // from the back, or each would free a worker for the next task.
  const direction = action === 'retry' ? 1 : -1;
  const targets = [...byAddress.values()].sort(
    (a, b) => a.depth - b.depth || direction * (a.createdAt - b.createdAt),
  );
  const addedParents = targets.filter(({ isAdded }) => isAdded).length;
  return { action, ...sums, targets, addedParents, missing: [...missing] };
}

async function readPage(
  api: BulkApi,
  action: BulkAction,
  parameters: TaskParameters,
): Promise<SelectionPage> {
  for (let tries = 1; ; tries++) {
    try {
      return await api(action, parameters);
    } catch (error) {
      if (tries === MAX_TRIES || !isWorthRepeating(error)) throw error;
      await sleep(PAUSE);
    }
  }
}

/** Each request gets the `options` as parameters. `onProgress` gets the number of targets that have had their turn. */
export async function runBulk(
  api: BulkApi,
  { action, targets }: BulkPlan,
  options: TaskParameters = {},
  onProgress?: (count: number) => void,
): Promise<BulkResult> {
  const total: BulkResult = { changed: 0, skipped: 0, errors: [] };
  // Once a batch has used up its tries, hundreds of others must not each wait for the broker.
  let vainTries = 0;
  for (let batch of batchesOf(targets)) {
    while (batch.length > 0) {
      const { changed, skipped, errors } = await send(api, action, options, batch);
      total.changed += changed;
      total.skipped += skipped;
      vainTries = errors.length < batch.length ? 0 : vainTries + 1;
      const again = new Set<string>();
      for (const error of errors)
        if (vainTries < MAX_TRIES && isWorthRepeating(error)) again.add(error.address);
        else total.errors.push(error);
      onProgress?.(total.changed + total.skipped + total.errors.length);
      batch = batch.filter(({ address }) => again.has(address));
      if (batch.length > 0) await sleep(PAUSE);
    }
  }
  return total;
}

/** The tasks of a batch change at the same time, so none has its parent there. */
function* batchesOf(targets: readonly BulkTarget[]): Generator<BulkTarget[]> {
  for (const level of Map.groupBy(targets, ({ depth }) => depth).values())
    for (let at = 0; at < level.length; at += MAX_BULK_BATCH) yield level.slice(at, at + MAX_BULK_BATCH);
}

/** A request that fails does so for each of its tasks. */
function send(
  api: BulkApi,
  action: BulkAction,
  options: TaskParameters,
  tasks: BulkTarget[],
): Promise<BulkResult> {
  return api<BulkResult>(action, options, JSON.stringify({ tasks })).catch((error: Error) => {
    const failure = { code: codeOf(error) ?? 'CONNECT_FAILED', message: error.message };
    return { changed: 0, skipped: 0, errors: tasks.map(({ address }) => ({ address, ...failure })) };
  });
}

const sentences = (...all: (string | false)[]): string => all.filter(Boolean).join(' ');

export function showPlan(plan: BulkPlan): string {
  const { action, matched, targets, throughParents, addedParents, abandoned } = plan;
  const alone = action === 'retry' ? targets.filter(({ depth }) => depth > 0).length : 0;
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
      `${counted(errors.length, 'task')} could not be changed, first ${errors[0].address}: ${errors[0].message}`,
  );
}
