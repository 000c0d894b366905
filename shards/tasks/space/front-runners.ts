/**
 * The few tasks of a mailbox, or of a shard, that may still grow when begun tasks have outgrown the memory. If all went on in turns,
 * the memory would run out before the first had ended. A front-runner keeps its place until it ends.
 *
 * Nobody knows how much a task will still store, but tasks of a similar size are likely at a similar point. So each size
 * has its own places, and a task that is nearly done never waits for one that has just begun. So has each depth,
 * because a parent cannot end without its subtasks.
 */
import type { Task } from '../life/task.js';

/** A cohort has one place for this many messages that the mailbox may have. */
const MESSAGES_PER_PLACE = 16_384;
const LEAST_PLACES = 4;

export class FrontRunners {
  readonly #places: number;
  /** The serial numbers of the front-runners of each cohort, oldest first. */
  readonly #byCohort = new Map<number, number[]>();
  /** The list that has the serial number of each front-runner. */
  readonly #byTask = new Map<Task, number[]>();

  constructor(maxMessages: number, mailboxes = 1) {
    this.#places = mailboxes * Math.max(LEAST_PLACES, maxMessages / MESSAGES_PER_PLACE);
  }

  tasks(): Iterable<Task> {
    return this.#byTask.keys();
  }

  has(task: Task): boolean {
    return this.#byTask.has(task);
  }

  hasPlaceFor(task: Task): boolean {
    const serials = this.#byCohort.get(cohortOf(task));
    if (serials === undefined || serials.length < this.#places || this.#byTask.has(task)) return true;
    // A parent that answers its subtasks in order comes to the later ones only when this one has ended.
    return task.record.depth > 0 && task.serial < serials[0];
  }

  add(task: Task): void {
    if (this.#byTask.has(task)) return;
    const serials = this.#byCohort.get(cohortOf(task)) ?? [];
    serials.push(task.serial);
    serials.sort((a, b) => a - b);
    this.#byCohort.set(cohortOf(task), serials);
    this.#byTask.set(task, serials);
  }

  delete(task: Task): void {
    const serials = this.#byTask.get(task);
    serials?.splice(serials.indexOf(task.serial), 1);
    this.#byTask.delete(task);
  }
}

/** The tasks of a cohort have the same depth, and their numbers of events differ by less than a factor of two. */
function cohortOf({ record, footprint }: Task): number {
  return 64 * record.depth + Math.clz32(footprint?.messages ?? 0);
}
