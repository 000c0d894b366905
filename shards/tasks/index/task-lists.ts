/**
 * Keeps the tasks of a mailbox sorted by age, and counts them by state. So a page costs the same, however many tasks
 * there are. A list sees only the safe record of a task.
 */

import { CountedMap } from '../../../lib/queues/counted-map.js';
import type { TaskRecord, TaskState } from '../../../lib/wire/task.js';
import { partition } from '../../base/queues/partition.js';
import { compare, type Place } from '../../stored/archive/search.js';
import { hasEnded, isInSameState } from '../life/life.js';

export interface Listed {
  safe: TaskRecord | null;
  /** Its key in `TaskLists.#unlisted`, or 0. */
  unlistedKey?: number;
}

/** A task that comes or goes moves at most this many others in memory. */
const MAX_BLOCK = 256;
/** This many of the newest tasks enter their lists only when somebody looks. In a busy mailbox most leave before. */
const MAX_UNLISTED = 2048;

export function noCounts(): Record<TaskState, number> {
  return { waiting: 0, working: 0, asking: 0, done: 0, failed: 0, cancelled: 0 };
}

/** The place of a task must not change while it is in the list. */
export class TaskList {
  readonly counts: Record<TaskState, number> = noCounts();
  /** Oldest first, because most tasks come as the newest. No block is empty. */
  #blocks: Listed[][] = [];

  get isEmpty(): boolean {
    return this.#blocks.length === 0;
  }

  add(task: Listed): void {
    this.counts[task.safe!.state]++;
    if (this.isEmpty) {
      // A `push` would reserve room for 16 more, and a shard may have 100,000 lists of one task.
      this.#blocks = [[task]];
      return;
    }
    const at = this.#blockOf(task.safe!);
    const block = this.#blocks[at];
    block.splice(countOlder(block, task.safe!), 0, task);
    if (block.length > MAX_BLOCK) this.#blocks.splice(at + 1, 0, block.splice(MAX_BLOCK / 2));
  }

  /** `task` must be in the list. */
  delete(task: Listed): void {
    this.counts[task.safe!.state]--;
    const at = this.#blockOf(task.safe!);
    const block = this.#blocks[at];
    block.splice(countOlder(block, task.safe!), 1);
    if (block.length === 0) this.#blocks.splice(at, 1);
  }

  /** The next records behind `place`, newest first. Null starts at the newest. The last call returns none. */
  behind(place: Place | null, most: number): TaskRecord[] {
    const records: TaskRecord[] = [];
    let at = place === null ? this.#blocks.length - 1 : this.#blockOf(place);
    for (; at >= 0 && records.length < most; at--) {
      const block = this.#blocks[at];
      let older = place === null ? block.length : countOlder(block, place);
      while (older > 0 && records.length < most) records.push(block[--older].safe!);
    }
    return records;
  }

  /** The first block that reaches `place`, or else the last. It is -1 in an empty list. */
  #blockOf(place: Place): number {
    const blocks = this.#blocks;
    if (this.isEmpty) return -1;
    return partition(blocks.length - 1, (i) => compare(blocks[i].at(-1)!.safe!, place) > 0);
  }
}

function countOlder(block: readonly Listed[], place: Place): number {
  return partition(block.length, (i) => compare(block[i].safe!, place) > 0);
}

/** The lists of one mailbox. Admins list all its tasks, and an asker lists its own without subtasks. */
export class TaskLists {
  readonly #ended = new Set<Listed>();
  readonly #all = new TaskList();
  /** See `keysOf`. No list here is empty, so the tasks of the mailbox bound the map. */
  readonly #byOwner = new Map<string, TaskList>();
  readonly #unlisted = new CountedMap<number, Listed>();
  /** The keys of `#unlisted` are above `#listedUpTo`, and at most `#lastKey`. */
  #listedUpTo = 0;
  #lastKey = 0;

  /** Lets a summary find the finished tasks without a look at the open ones. */
  get ended(): ReadonlySet<Listed> {
    this.#listUpTo(this.#lastKey);
    return this.#ended;
  }

  /** `owner` is null for an admin. With a `conversation`, an owner gets only the tasks of that. */
  of(owner: string | null, conversation?: string): TaskList | undefined {
    this.#listUpTo(this.#lastKey);
    return owner === null ? this.#all : this.#byOwner.get(keyOf(owner, conversation));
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
    for (const list of [this.#all, ...keysOf(record).map((key) => this.#byOwner.get(key)!)]) {
      list.counts[before.state]--;
      list.counts[record.state]++;
    }
  }

  delete(task: Listed): void {
    if (task.safe === null || this.#takeOut(task)) return;
    this.#all.delete(task);
    this.#ended.delete(task);
    for (const key of keysOf(task.safe)) {
      const own = this.#byOwner.get(key)!;
      own.delete(task);
      if (own.isEmpty) this.#byOwner.delete(key);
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
      this.#byOwner.getOrInsertComputed(key, () => new TaskList()).add(task);
  }
}

/** A conversation has a list of its own, so that a look at its turns passes no other open task. */
function keysOf({ asker, owner, parent, conversation }: TaskRecord): string[] {
  if (parent !== null) return [];
  const keys = owner === undefined ? [asker] : [asker, owner];
  return conversation ? [...keys, keyOf(owner ?? asker, conversation)] : keys;
}

function keyOf(owner: string, conversation?: string): string {
  return conversation === undefined ? owner : `${owner}\n${conversation}`;
}
