/**
 * Counts what the begun tasks of one mailbox have stored, and decides whether new tasks may start.
 *
 * A task is admitted by its input, but grows by its steps. One that waits frees its slot, so a whole batch would start
 * and outgrow the node. Steps must not be refused, because only the end of a task frees its room. So a full mailbox
 * starts no new task instead, if begun tasks take a good part of it. If its queued inputs fill it, it must go on.
 */
import { FlowbusError } from '../../lib/errors.js';
import { Barred, type Gate, type Shortage } from '../mailbox-queue/bypass.js';
import { hasEnded, isRunning } from './life.js';
import { Overdrafts } from './overdrafts.js';
import type { Task } from './task.js';
import type { TaskIndex, TaskServices } from './task-index.js';

/** Begun tasks may take this share of a full mailbox. So a node exceeds its limits by about as much. */
const BEGUN_SHARE = 1 / 8;
/** Begun tasks may always take this much, so that a small mailbox goes on when others have filled the node. */
const LEAST_BYTES = 1024 * 1024;
const LEAST_MESSAGES = 1024;
/** A step takes about this many bytes besides its payload. */
const STEP_BYTES = 170;
/** Workers repeat a refused call within this time (ms). */
const REPEAT_TIME = 3000;

/** What one begun task has stored, or several. */
export class Footprint {
  bytes = 0;
  messages = 0;
  /** Subtasks lie in any mailbox. Their inputs are counted only since the last restart or takeover. */
  subtasks = 0;
  subtaskBytes = 0;

  add({ bytes, messages, subtasks, subtaskBytes }: Footprint, sign: 1 | -1): void {
    this.bytes += sign * bytes;
    this.messages += sign * messages;
    this.subtasks += sign * subtasks;
    this.subtaskBytes += sign * subtaskBytes;
  }
}

export class BegunWork implements Gate {
  readonly overdrafts = new Overdrafts();
  readonly #index: TaskIndex;
  readonly #services: Pick<TaskServices, 'exchange' | 'writer'>;
  readonly #all = new Footprint();
  /** The subtasks without subtasks of their own. None of them waits for a task that is barred. */
  readonly #leaves = new Footprint();
  /** When a step or a subtask of a running task was last refused for lack of room (monotonic ms). */
  readonly #refusedAt = new WeakMap<Task, number>();

  constructor(index: TaskIndex, services: TaskServices) {
    this.#index = index;
    this.#services = services;
  }

  /** The messages of open tasks and of their subtasks. Each takes memory for its index, wherever its bytes are. */
  get #messages(): number {
    const { home, byJob } = this.#index;
    const { messages, jobs, spareMessages } = home.mailbox;
    return byJob.size + messages - jobs - spareMessages + this.#all.subtasks;
  }

  /** Whether the mailbox has used up its share of the node's memory. */
  get fillsMemory(): boolean {
    return this.#messages >= (this.#services.exchange.settings.taskMessages ?? Number.POSITIVE_INFINITY);
  }

  get barred(): Barred {
    if (this.shortage === null) return Barred.none;
    return this.#shortageOf(this.#leaves) === null ? Barred.roots : Barred.subtasks;
  }

  get shortage(): Shortage | null {
    return this.#shortageOf(this.#all);
  }

  /** The limit that is reached, if these tasks take a good part of the mailbox's bytes or messages. */
  #shortageOf({ bytes, messages, subtasks, subtaskBytes }: Footprint): Shortage | null {
    const { mailbox, pager } = this.#index.home;
    const { exchange, writer } = this.#services;
    const hasManyMessages = messages + subtasks >= Math.max(LEAST_MESSAGES, this.#messages * BEGUN_SHARE);
    if (hasManyMessages && (exchange.memory.isShort || this.fillsMemory)) return 'memory';
    const { maxBytes } = mailbox.policy;
    const used = mailbox.bytes - mailbox.spareBytes;
    const share = Math.max(Math.min(LEAST_BYTES, maxBytes * BEGUN_SHARE), used * BEGUN_SHARE);
    if (bytes + STEP_BYTES * messages + subtaskBytes < share) return null;
    if (exchange.memory.isShort && !pager.isActive) return 'memory';
    if (writer.isDiskShort) return 'disk';
    if (mailbox.hasBytes(this.#all.subtaskBytes)) return null;
    return used + this.#all.subtaskBytes > maxBytes ? 'mailboxSize' : 'journalSize';
  }

  admits(offset: number, barred: Barred): boolean {
    const task = this.#index.byJob.get(offset);
    if (task === undefined || task.record.startedAt !== null || task.footprint !== null) return true;
    return barred < (task.record.parent === null ? Barred.roots : Barred.subtasks);
  }

  /** Call this after each safe step. A task without lasting steps holds a slot for as long as it takes room. */
  update(task: Task): void {
    const { steps } = task;
    if (hasEnded(task.safe!)) {
      this.forget(task);
      return;
    }
    if (steps.lasting === 0 && task.footprint === null) return;
    const footprint = this.#uncount(task);
    footprint.bytes = steps.bytes;
    footprint.messages = steps.all.length;
    footprint.subtasks = steps.subtasks;
    this.#count(task, 1);
  }

  /** The parent submits a subtask with an input of this size. */
  addSubtask(parent: Task, size: number): void {
    this.#uncount(parent).subtaskBytes += size;
    this.#count(parent, 1);
  }

  /** Takes the task out of the sums, so that its footprint can change. */
  #uncount(task: Task): Footprint {
    if (task.footprint === null) task.footprint = new Footprint();
    else this.#count(task, -1);
    this.#index.home.mailbox.gate = this;
    return task.footprint;
  }

  #count({ footprint, record }: Task, sign: 1 | -1): void {
    this.#all.add(footprint!, sign);
    if (record.parent !== null && footprint!.subtasks === 0) this.#leaves.add(footprint!, sign);
  }

  /** Notes a refusal for lack of room, for `wasRefused`. Throws the error again. */
  refuse(task: Task, error: unknown): never {
    if (error instanceof FlowbusError && error.code === 'JOURNAL_FULL')
      this.#refusedAt.set(task, performance.now());
    throw error;
  }

  /** Whether the task's handler waits for room. */
  wasRefused(task: Task): boolean {
    return (
      isRunning(task.record) && performance.now() - (this.#refusedAt.get(task) ?? -REPEAT_TIME) < REPEAT_TIME
    );
  }

  /** The task has ended, or has left the index. */
  forget(task: Task): void {
    if (task.footprint !== null) this.#count(task, -1);
    task.footprint = null;
    this.overdrafts.delete(task);
  }
}
