/**
 * Deletes finished tasks with their subtasks and clean-ups, which hold their data too. A task goes last, so that a deletion
 * which was cut short finds the rest again.
 */
import type { AdminRights } from '../../../lib/security/admin-rights.js';
import {
  callsForCleanUps,
  MAX_TASK_PAGE,
  type TaskDeletion,
  type TaskRecord,
  topicOfTarget,
} from '../../../lib/wire/task.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import { recordOf } from '../../tasks/forward.js';
import { hasEnded, lastNeedOfSubtasks } from '../../tasks/life/life.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { pageOfTasks } from './task-calls.js';

/** The events of a task that has only begun and ended. */
const EVENTS_WITHOUT_CHILD = 2;

export class TreeDeletion {
  deleted = 0;
  /** The nodes and shards that have not answered. */
  readonly missing = new Set<string>();
  /** The time has run out before a call of `delete` was through. */
  isCutShort = false;
  /** Names a right that the admin lacks for a task below those that it wanted to delete. */
  refusal: string | undefined;
  readonly #context: ConnectionContext;
  readonly #admin: AdminRights;
  readonly #end: number;
  /** The first look has found no task below these, which spares them the second. */
  readonly #childless = new WeakSet<TaskRecord>();

  /** `end` is a time of `performance.now`. */
  constructor(context: ConnectionContext, admin: AdminRights, end = Number.POSITIVE_INFINITY) {
    this.#context = context;
    this.#admin = admin;
    this.#end = end;
  }

  /** Resolves with the number of `tasks` that stay. Without `isExact`, earlier tasks with the same addresses go too. */
  async delete(tasks: readonly TaskRecord[], isExact = true): Promise<number> {
    // A task that stays may run again, and would then repeat the subtasks that it has lost.
    const held = await this.#withHeldChildren(tasks, isExact);
    for (const parent of new Set(tasks.filter(mayHaveChildren).flatMap((task) => task.parent ?? [])))
      if (await this.#needsChildren(parent))
        for (const task of tasks) if (task.parent === parent) held.add(task.address);
    const free = tasks.filter((task) => !this.#isHeld(task, held));
    return tasks.length - free.length + (await this.#deleteTrees(free, isExact));
  }

  /** The addresses of the tasks that have one below them which cannot go. */
  async #withHeldChildren(tasks: readonly TaskRecord[], isExact: boolean): Promise<Set<string | null>> {
    const addresses = new Set<string | null>();
    const parents = new Set<string | null>();
    for await (const children of this.#childrenOf(tasks, isExact)) {
      const below = await this.#withHeldChildren(children.filter(hasEnded), true);
      for (const child of children) {
        parents.add(child.parent);
        if (!this.#mayDelete(child) || below.has(child.address)) addresses.add(child.parent);
      }
    }
    for (const task of tasks) if (!parents.has(task.address)) this.#childless.add(task);
    return addresses;
  }

  async #needsChildren(parent: string): Promise<boolean> {
    const record = await recordOf((query, reply) => this.#context.taskRouter.call(query, reply), parent);
    return lastNeedOfSubtasks(record) === Number.POSITIVE_INFINITY;
  }

  /** A silent node may have subtasks of any task. */
  #isHeld(task: TaskRecord, held: ReadonlySet<string | null>): boolean {
    return held.has(task.address) || (this.missing.size > 0 && mayHaveChildren(task));
  }

  async #deleteTrees(tasks: readonly TaskRecord[], isExact: boolean): Promise<number> {
    let hasChildren = false;
    const parents = tasks.filter((task) => !this.#childless.has(task));
    for await (const children of this.#childrenOf(parents, isExact)) {
      hasChildren = true;
      await this.#deleteTrees(
        children.filter((child) => this.#mayDelete(child)),
        true,
      );
      this.isCutShort ||= this.deleted > 0 && performance.now() > this.#end;
      if (this.isCutShort) return 0;
    }
    const held = await this.#withChildren(hasChildren ? tasks : [], isExact);
    const free = tasks.filter((task) => !this.#isHeld(task, held));
    const kept = await this.#deleteAtHomes(free, isExact);
    // A clean-up may have been submitted since the last look.
    const late = await this.#withChildren(free.filter(callsForCleanUps), isExact);
    return tasks.length - free.length + Math.max(kept, late.size);
  }

  #mayDelete(task: TaskRecord): boolean {
    const refusal = this.#admin.changeRefusal(topicOfTarget(task.to));
    if (refusal !== null) this.refusal ??= `A subtask or clean-up cannot be deleted: ${refusal}`;
    return hasEnded(task) && refusal === null;
  }

  async #withChildren(tasks: readonly TaskRecord[], isExact: boolean): Promise<Set<string | null>> {
    const addresses = new Set<string | null>();
    for await (const children of this.#childrenOf(tasks, isExact))
      for (const { parent } of children) addresses.add(parent);
    return addresses;
  }

  /** It looks beyond the admin's rights, so that a subtask there keeps its parent. */
  async *#childrenOf(tasks: readonly TaskRecord[], isExact: boolean): AsyncGenerator<TaskRecord[]> {
    const { taskAge } = this.#context;
    const parents = Map.groupBy(tasks.filter(mayHaveChildren), ({ address }) => address);
    if (parents.size === 0) return;
    // Up to 0.5.0, another task could get the same address after `taskAge`.
    const isChild = ({ parent, createdAt }: TaskRecord): boolean | undefined =>
      parents.get(parent!)?.some((one) => !isExact || createdAt <= one.endedAt! + taskAge);
    const filter = { parents: [...parents.keys()], history: true };
    const list = { filter, limit: MAX_TASK_PAGE, isUncounted: true };
    let cursor: string | null = null;
    do {
      const page = await pageOfTasks(this.#context, { ...list, cursor }, { owner: null });
      for (const name of page.missing) this.missing.add(name);
      const children = page.tasks.filter(isChild);
      if (children.length > 0) yield children;
      cursor = page.cursor as string | null;
    } while (cursor !== null);
  }

  /** Resolves with the number of tasks that their homes keep. */
  async #deleteAtHomes(records: readonly TaskRecord[], isExact: boolean): Promise<number> {
    const { table, queries } = this.#context;
    const deleteIn = async ([mailbox, some]: [string, TaskRecord[]]): Promise<TaskDeletion> => {
      const home = table.named(mailbox);
      if (home === undefined) throw notServedHere(mailbox);
      const tasks = some.map(({ address, createdAt }) => (isExact ? { address, createdAt } : { address }));
      const answer = await queries.home(home, { op: 'task-delete', mailbox, tasks });
      return expectAnswer(answer, 'task-delete').deletion;
    };
    const deletions = await Promise.all(
      Array.from(
        Map.groupBy(records, ({ to }) => to),
        deleteIn,
      ),
    );
    for (const { deleted } of deletions) this.deleted += deleted;
    return deletions.reduce((sum, { kept }) => sum + kept, 0);
  }
}

function mayHaveChildren({ steps }: TaskRecord): boolean {
  return steps > EVENTS_WITHOUT_CHILD;
}
