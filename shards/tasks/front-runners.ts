/**
 * The few tasks of a mailbox that may still grow when begun tasks have outgrown the memory. If all went on in turns,
 * the memory would run out before the first had ended. A front-runner keeps its place until it ends.
 *
 * Nobody knows how much a task will still store, but tasks of a similar size are likely at a similar point. So each size
 * has its own places, and a task that is nearly done never waits for one that has just begun. So has each depth,
 * because a parent cannot end without its subtasks.
 */
import type { Task } from './task.js';

/** A cohort has one place for this many messages that the mailbox may have. */
const MESSAGES_PER_PLACE = 16_384;
const LEAST_PLACES = 4;

export class FrontRunners {
  readonly #places: number;
  /** The cohort in which each task took its place. */
  readonly #cohorts = new Map<Task, number>();
  readonly #taken = new Map<number, number>();

  constructor(maxMessages: number) {
    this.#places = Math.max(LEAST_PLACES, maxMessages / MESSAGES_PER_PLACE);
  }

  get size(): number {
    return this.#cohorts.size;
  }

  hasPlaceFor(task: Task): boolean {
    return this.#cohorts.has(task) || (this.#taken.get(cohortOf(task)) ?? 0) < this.#places;
  }

  add(task: Task): void {
    if (this.#cohorts.has(task)) return;
    const cohort = cohortOf(task);
    this.#cohorts.set(task, cohort);
    this.#taken.set(cohort, (this.#taken.get(cohort) ?? 0) + 1);
  }

  delete(task: Task): void {
    const cohort = this.#cohorts.get(task);
    if (cohort === undefined) return;
    this.#cohorts.delete(task);
    this.#taken.set(cohort, this.#taken.get(cohort)! - 1);
  }

  clear(): void {
    this.#cohorts.clear();
    this.#taken.clear();
  }
}

/** The tasks of a cohort have the same depth, and their numbers of steps differ by less than a factor of two. */
function cohortOf({ record, footprint }: Task): number {
  return 64 * record.depth + Math.clz32(footprint?.messages ?? 0);
}
