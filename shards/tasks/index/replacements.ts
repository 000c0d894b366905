/**
 * A task with `replace` cancels the tasks of its *group* that have not begun. A group has one owner, tenant and key.
 *
 * The cancels follow only when the new job is safe. If they went with it, a copy could get them without the job, and a
 * takeover would lose both tasks. A restart repeats them from the records, and a replaced task cannot begin meanwhile.
 */
import { hash } from 'node:crypto';
import type { AskCall } from '../../../lib/wire/calls/tasks.js';
import { ownerOf, type Replacing, type TaskRecord } from '../../../lib/wire/task.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Highest } from '../../stored/archive/lookups.js';
import { BY_ARRIVAL } from '../../stored/archive/rows.js';
import type { Head } from '../../stored/marks/mark.js';
import { hasEnded, type Trigger } from '../life/life.js';
import type { Task } from '../life/task.js';

const GROUP_DIGITS = 20;

interface Group {
  readonly name: string;
  /** Empty until one of its tasks has a job. */
  key: string;
  /** The number of its tasks in memory. */
  size: number;
  /** Those that may not have begun, oldest first. */
  readonly waiting: Set<Task>;
  /** The highest `order` among its tasks in memory, and those that were there. */
  highest: Highest | null;
  /** The same for the creation times of its tasks without an `order`. */
  latest: Highest | null;
  hasAskedArchive: boolean;
}

export interface ReplacementParts {
  /** The tasks whose jobs have this key, oldest first. */
  tasksOf(key: string): Task[];
  highestInArchive(group: string): Highest | null;
  /** The task must take this trigger before any other. */
  onReplaced(task: Task, cancel: Trigger): void;
}

/** The groups of one mailbox. Only the keys that a task with `replace` has had get groups, so that other tasks pay nothing. */
export class Replacements {
  readonly #byName = new Map<string, Group>();
  readonly #byTask = new Map<Task, Group>();
  /** The number of groups of each key. While a key has one, all its tasks are in groups. */
  readonly #keys = new Map<string, number>();
  readonly #parts: ReplacementParts;

  constructor(parts: ReplacementParts) {
    this.#parts = parts;
  }

  /** Call this with the first safe message of each task. */
  add(task: Task): void {
    const key = task.home.mailbox.peek(task.job)?.key ?? '';
    if (task.record.replace === undefined && !this.#keys.has(key)) return;
    this.#collect(key);
    this.#join(task, key);
  }

  /** Puts the tasks of a key that has no group yet into groups. */
  #collect(key: string): void {
    if (key === '' || this.#keys.has(key)) return;
    for (const task of this.#parts.tasksOf(key)) if (task.safe !== null) this.#join(task, key);
  }

  /** `key` is empty for a task without a job. */
  #join(task: Task, key: string): void {
    const { address, replace, createdAt } = task.record;
    const group = this.#byName.getOrInsertComputed(replace?.group ?? groupOf(task.head, key), newGroup);
    if (group.key === '' && key !== '') {
      group.key = key;
      this.#keys.set(key, (this.#keys.get(key) ?? 0) + 1);
    }
    if (this.#byTask.has(task)) return;
    this.#byTask.set(task, group);
    group.size++;
    group.waiting.add(task);
    if (replace?.order !== undefined)
      group.highest = higherOf(group.highest, { order: replace.order, address });
    else if (replace !== undefined) group.latest = higherOf(group.latest, { order: createdAt, address });
  }

  /** The task has left the memory. */
  remove(task: Task): void {
    const group = this.#byTask.get(task);
    if (group === undefined) return;
    this.#byTask.delete(task);
    group.waiting.delete(task);
    if (--group.size > 0) return;
    this.#byName.delete(group.name);
    const others = (this.#keys.get(group.key) ?? 1) - 1;
    if (others > 0) this.#keys.set(group.key, others);
    else this.#keys.delete(group.key);
  }

  /** What a new task with `replace` is about to do. `earlier` are the tasks that it may cancel. */
  plan(head: Head, call: AskCall): { replace: Replacing; delay: number | undefined; earlier: Task[] } {
    const { order, within = Number.POSITIVE_INFINITY } = call.replace!;
    const group = groupOf(head, call.key!);
    this.#collect(call.key!);
    const earlier = [...(this.#byName.get(group)?.waiting ?? [])].filter(isReplaceable);
    const now = head.task.createdAt;
    const first = earlier[0]?.record;
    const since = Math.min(now, first?.replace?.since ?? first?.createdAt ?? now);
    const delay = Math.max(0, Math.min(call.delay ?? 0, since + within - now)) || undefined;
    return { replace: { group, order, since }, delay, earlier };
  }

  /** Returns true if a task with a higher `order` is known. That one then replaces this one, unless it has begun. */
  cancelIfOutdated(task: Task): boolean {
    const { group: name, order } = task.record.replace!;
    if (order === undefined) return false;
    const group = this.#byName.get(name) ?? newGroup(name);
    if (!group.hasAskedArchive) group.highest = higherOf(group.highest, this.#parts.highestInArchive(name));
    group.hasAskedArchive = true;
    if (group.highest === null || group.highest.order <= order) return false;
    if (isReplaceable(task)) this.#cancel(task, group.highest.address, true);
    return true;
  }

  /** The address of a task of the same group with a higher `order`, or else of one that came later. */
  laterThan({ replace, createdAt }: TaskRecord): string | null {
    const { group: name, order } = replace!;
    const group = this.#byName.get(name);
    const highest =
      order === undefined
        ? higherOf(group?.latest ?? null, this.#parts.highestInArchive(BY_ARRIVAL + name))
        : higherOf(group?.highest ?? null, this.#parts.highestInArchive(name));
    return highest !== null && highest.order > (order ?? createdAt) ? highest.address : null;
  }

  /** Call this when the job of a task with `replace` is safe, and when the task is restored. */
  cancelEarlier(task: Task): void {
    // A retry is no new submission.
    if (task.head.round || this.cancelIfOutdated(task)) return;
    const { waiting } = this.#byTask.get(task)!;
    for (const other of waiting) {
      if (other === task) return;
      if (isReplaceable(other) && !cameBefore(other, task)) continue;
      waiting.delete(other);
      if (isReplaceable(other)) this.#cancel(other, task.record.address);
    }
  }

  #cancel(task: Task, replacedBy: string, isOutdated = false): void {
    this.#parts.onReplaced(task, { kind: 'cancelled', from: BUS_NAME, replacedBy, isOutdated });
  }
}

function newGroup(name: string): Group {
  return { name, key: '', size: 0, waiting: new Set(), highest: null, latest: null, hasAskedArchive: false };
}

/** A digest, because a key often names a user, and records are shown to more people than payloads are. */
function groupOf({ task, parentAt }: Head, key: string): string {
  const names = [task.parent ?? ownerOf(task), parentAt, task.tenant, key];
  return hash('sha256', JSON.stringify(names), 'hex').slice(0, GROUP_DIGITS);
}

function higherOf(one: Highest | null, other: Highest | null): Highest | null {
  return (other?.order ?? -1) > (one?.order ?? -1) ? other : one;
}

/** A retried task is not replaced, because somebody wants it to run. */
function isReplaceable({ record, head, reported }: Task): boolean {
  const isCancelled = reported?.some(({ kind }) => kind === 'cancelled');
  return record.startedAt === null && !hasEnded(record) && !head.round && !isCancelled;
}

/** Offsets are out of order after two homes have merged, and times after the clock was set. In doubt both tasks run. */
function cameBefore(one: Task, other: Task): boolean {
  return one.job < other.job && one.record.createdAt <= other.record.createdAt;
}
