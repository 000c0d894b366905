/** Decides which tasks a bulk retry or cancel takes. The command line and the dashboard both ask here. */
import { FlowbusError } from '../../../lib/errors.js';
import {
  type BulkAction,
  type BulkTarget,
  MAX_BULK_BATCH,
  type SelectionPage,
  statesFor,
} from '../../../lib/wire/bulk.js';
import { isStopped, STOP_CODES } from '../../../lib/wire/stops.js';
import { callsForCleanUps, MAX_TASK_PAGE, type TaskFilter, type TaskRecord } from '../../../lib/wire/task.js';
import { isAllowed } from '../../tasks/attempts/access.js';
import { recordOf } from '../../tasks/forward.js';
import { canRunAgain, hasEnded, isCancelled } from '../../tasks/life/life.js';
import { matches } from '../../tasks/reading/lists.js';
import type { ConnectionContext } from './context.js';
import { adminOf, isOfNamesake, pageOfTasks, type TaskClient, viewerOf } from './task-calls.js';

/** After this time (ms) a request begins no further page of a list. */
const WORK_TIME = 1000;

export class BulkSelection {
  readonly #context: ConnectionContext;
  readonly #client: TaskClient;
  readonly #action: BulkAction;
  readonly #filter: TaskFilter & Required<Pick<TaskFilter, 'states'>>;
  /** By address. Null if the task is gone. */
  readonly #parents = new Map<string, Promise<TaskRecord | null>>();

  constructor(context: ConnectionContext, client: TaskClient, action: BulkAction, filter: TaskFilter) {
    this.#context = context;
    this.#client = client;
    this.#action = action;
    this.#filter = { ...filter, states: statesFor(action, filter.states) };
  }

  /** A cursor has the number of one of `#lists`, and the cursor within that list. */
  async page(from: string | null): Promise<SelectionPage> {
    const [, number, rest] = /^(\d)-(\d{1,15}\..+)?$/.exec(from ?? '0-') ?? [];
    if (number === undefined) throw new FlowbusError('BAD_OPTION', 'The cursor is not from this list.');
    const lists = this.#lists();
    const viewer = viewerOf(this.#client, { filter: this.#filter });
    const found: TaskRecord[] = [];
    const missing = new Set<string>();
    const end = performance.now() + WORK_TIME;
    let [at, cursor]: [number, string | null] = [Number(number), rest ?? null];
    while (at < lists.length && found.length + MAX_TASK_PAGE <= MAX_BULK_BATCH && performance.now() < end) {
      const listed = { filter: lists[at], cursor, limit: MAX_TASK_PAGE, isUncounted: true };
      const page = await pageOfTasks(this.#context, listed, viewer);
      found.push(...page.tasks.filter((task) => this.#takes(task, lists[at])));
      for (const name of page.missing) missing.add(name);
      cursor = page.cursor;
      if (cursor === null) at++;
    }
    const next = at < lists.length ? `${at}-${cursor ?? ''}` : null;
    return { ...(await this.#targetsOf(found)), cursor: next, missing: [...missing] };
  }

  /** A stopped task counts as failed, but it holds its key and its tree until somebody retries or cancels it. */
  #lists(): TaskFilter[] {
    const filter = this.#filter;
    if (this.#action === 'retry' || filter.error !== undefined) return [filter];
    const open = filter.states.filter((state) => !hasEnded({ state }));
    const codes = filter.states.includes('failed') ? STOP_CODES : [];
    return [
      { ...filter, states: open },
      ...codes.map((error) => ({ ...filter, states: ['failed'] as const, error })),
    ];
  }

  #takes(task: TaskRecord, { error }: TaskFilter): boolean {
    if (!this.#mayChange(task) || task.superseded) return false;
    if (this.#action === 'retry' || !hasEnded(task)) return true;
    // The message of one kind of stop may name the other.
    const code = STOP_CODES.find((one) => task.error?.message.includes(`${one}: `));
    return isStopped(task) && (error === this.#filter.error || error === code);
  }

  #mayChange(task: TaskRecord): boolean {
    const client = this.#client;
    if (adminOf(client, task.to) === 'change') return true;
    const { name, owner } = client;
    return isAllowed({ name, owner }, task, 'change') && !isOfNamesake(this.#context, client, task.to);
  }

  /**
   * A parent that runs again reruns its failed subtasks. Retrying those too could run them twice, and retrying only those
   * would leave the run failed. So a retry goes to the top of each chain of failed or cancelled tasks.
   */
  async #targetsOf(found: readonly TaskRecord[]): Promise<Omit<SelectionPage, 'cursor' | 'missing'>> {
    const tops = this.#action === 'retry' ? await Promise.all(found.map((task) => this.#topOf(task))) : found;
    const targets = new Map<string, BulkTarget>();
    let [throughParents, abandoned] = [0, 0];
    for (const [i, top] of tops.entries()) {
      const { address, createdAt, steps, depth, state } = top;
      const isAdded = top !== found[i] && !(this.#filter.states.includes(state) && this.#matches(top));
      if (isAdded && isCancelled(top)) abandoned++;
      else {
        targets.set(address, { address, createdAt, steps, depth, isAdded: isAdded || undefined });
        if (top !== found[i]) throughParents++;
      }
    }
    return { tasks: [...targets.values()], matched: found.length, throughParents, abandoned };
  }

  #matches(task: TaskRecord): boolean {
    return (this.#filter.to ?? task.to) === task.to && matches(task, this.#filter);
  }

  async #topOf(task: TaskRecord): Promise<TaskRecord> {
    if (task.parent === null) return task;
    const parent = await this.#parents.getOrInsertComputed(task.parent, (address) =>
      recordOf((query, reply) => this.#context.taskRouter.call(query, reply), address),
    );
    const runsIt = parent && canRunAgain(parent) && !isFailedCleanUp(task, parent);
    return runsIt && this.#mayChange(parent) ? this.#topOf(parent) : task;
  }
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
