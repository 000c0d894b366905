/**
 * Keeps the tasks of a mailbox sorted by age, and counts them by state. So a page costs the same, however many tasks
 * there are. A list sees only the safe record of a task.
 */

import { LargeMap } from '../../../lib/large-map.js';
import { CountedMap } from '../../../lib/queues/counted-map.js';
import type { TaskRecord, TaskState } from '../../../lib/wire/task.js';
import { type Order, SortedList } from '../../base/queues/sorted-list.js';
import { compare, type Place } from '../../stored/archive/search.js';
import { hasEnded, isInSameState } from '../life/life.js';

export interface Listed {
  safe: TaskRecord | null;
  /** Its key in `TaskLists.#unlisted`, or 0. */
  unlistedKey?: number;
}

/** This many of the newest tasks enter their lists only when somebody looks. In a busy mailbox most leave before. */
const MAX_UNLISTED = 2048;

export function noCounts(): Record<TaskState, number> {
  return { waiting: 0, working: 0, asking: 0, done: 0, failed: 0, cancelled: 0 };
}

const NEWEST_FIRST: Order<Listed, Place> = { keyOf: ({ safe }) => safe!, compare };

export class TaskList extends SortedList<Listed, Place> {
  readonly counts: Record<TaskState, number> = noCounts();

  constructor() {
    super(NEWEST_FIRST);
  }

  override add(task: Listed): void {
    this.counts[task.safe!.state]++;
    super.add(task);
  }

  override delete(task: Listed): void {
    this.counts[task.safe!.state]--;
    super.delete(task);
  }

  /** The next records behind `place`. Null starts at the newest. The last call returns none. */
  behind(place: Place | null, most: number): TaskRecord[] {
    return Array.from(this.after(place).take(most), ({ safe }) => safe!);
  }
}

/** The fields whose values have lists of their own. See `keysOf`. */
export type ListedField = 'conversation' | 'tenant' | 'parent';

/** The lists of one mailbox. Admins list all its tasks, and an asker lists its own without subtasks. */
export class TaskLists {
  readonly #ended = new Set<Listed>();
  readonly #all = new TaskList();
  /** See `keysOf`. No list here is empty, so the tasks of the mailbox bound the map. */
  readonly #byKey = new LargeMap<string, TaskList>();
  readonly #unlisted = new CountedMap<number, Listed>();
  /** The keys of `#unlisted` are above `#listedUpTo`, and at most `#lastKey`. */
  #listedUpTo = 0;
  #lastKey = 0;

  /** Lets a summary find the finished tasks without a look at the open ones. */
  get ended(): ReadonlySet<Listed> {
    this.#listUpTo(this.#lastKey);
    return this.#ended;
  }

  /** `owner` is null for an admin. With a `field`, the list has only the tasks with this `value` in it. */
  of(owner: string | null, field?: ListedField, value?: string): TaskList | undefined {
    this.#listUpTo(this.#lastKey);
    return owner === null && field === undefined ? this.#all : this.#byKey.get(keyOf(owner, field, value));
  }

  /** Gives the task a new safe record, or its first. */
  update(task: Listed, record: TaskRecord): void {
    const before = task.safe;
    // After a partition, two homes may have created the same task at different times.
    if (before?.createdAt !== record.createdAt) {
      this.delete(task);
      task.safe = record;
      task.unlistedKey = ++this.#lastKey;
      this.#unlisted.add(task.unlistedKey, task);
      this.#listUpTo(task.unlistedKey - MAX_UNLISTED);
      return;
    }
    task.safe = record;
    if (task.unlistedKey || isInSameState(before, record)) return;
    if (hasEnded(record)) this.#ended.add(task);
    else if (hasEnded(before)) this.#ended.delete(task);
    for (const list of [this.#all, ...keysOf(record).map((key) => this.#byKey.get(key)!)]) {
      list.counts[before.state]--;
      list.counts[record.state]++;
    }
  }

  delete(task: Listed): void {
    if (task.safe === null || this.#takeOut(task)) return;
    this.#all.delete(task);
    this.#ended.delete(task);
    for (const key of keysOf(task.safe)) {
      const own = this.#byKey.get(key)!;
      own.delete(task);
      if (own.size === 0) this.#byKey.delete(key);
    }
  }

  #listUpTo(key: number): void {
    while (this.#listedUpTo < key) {
      const task = this.#unlisted.get(++this.#listedUpTo);
      if (task !== undefined && this.#takeOut(task)) this.#add(task);
    }
  }

  /** Returns false if the task was not in `#unlisted`. */
  #takeOut(task: Listed): boolean {
    if (!task.unlistedKey) return false;
    this.#unlisted.delete(task.unlistedKey);
    task.unlistedKey = 0;
    return true;
  }

  #add(task: Listed): void {
    if (hasEnded(task.safe!)) this.#ended.add(task);
    this.#all.add(task);
    for (const key of keysOf(task.safe!))
      this.#byKey.getOrInsertComputed(key, () => new TaskList()).add(task);
  }
}

/** The owner of a conversation lists its turns, an admin lists subtasks, and everybody lists the tasks of a tenant. */
function keysOf({ asker, owner, parent, conversation, tenant }: TaskRecord): string[] {
  const owners = parent !== null ? [] : owner === undefined ? [asker] : [asker, owner];
  const keys = tenant ? [...owners, ...[null, ...owners].map((one) => keyOf(one, 'tenant', tenant))] : owners;
  if (parent !== null) keys.push(keyOf(null, 'parent', parent));
  else if (conversation) keys.push(keyOf(owner ?? asker, 'conversation', conversation));
  return keys;
}

function keyOf(owner: string | null, field?: ListedField, value?: string): string {
  return field === undefined ? owner! : [owner, field, value].join('\n');
}
