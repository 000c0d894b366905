/**
 * A home that takes over serves before it has loaded its *dormant* tasks, which are suspended or delayed. Their messages
 * are in the mailbox's index, so they are copied and compacted like all others, but in none of its queues.
 *
 * A dormant task is loaded at once if a call names it, or if another message has its ordering key or its payload. The
 * others follow in the background: those that are due, then those that may be due, then those that a reader follows.
 */

import { Fifo } from '../../../lib/queues/fifo.js';
import { shortNameOf } from '../../../lib/wire/promise-waits.js';
import type { TaskState } from '../../../lib/wire/task.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import type { Mailbox, Unloaded } from '../mailbox-queue/mailbox.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { nameOfParty } from '../mailbox-queue/tenant-limits.js';
import type { TaskCatalog, TaskSummary } from './task-catalog.js';

/** A task is loaded this long (ms) before it is due. */
const LEAD = 1000;
/** Loading a task with more messages is a long stride. */
const FEW_MESSAGES = 8;
/** Looking at a task takes less time than the end of a stride. */
const TASKS_PER_STRIDE = 128;

/** What a dormant task may share with other messages. */
type Tie = 'key' | 'payload' | 'promise' | 'conversation';

/** What dormant tasks need of their `Home`. */
interface DormantHome {
  readonly mailbox: Mailbox;
  readonly storedLimit: { add(asker: string, bytes: number): void } | null;
  readonly clockShift: number;
  wallTime(): number;
  onDue(): void;
  takeBack(entry: MailboxEntry, wall: number, holder: null): void;
}

interface DormantEvents {
  /** All messages of a task have entered. */
  loaded(address: string): void;
  /** No task is dormant any more. */
  ended(): void;
}

export class DormantTasks implements Unloaded {
  /** The number of dormant tasks, and of those among them that are delayed. */
  jobs = 0;
  delayed = 0;
  readonly byState = new Map<TaskState, number>();
  /** The number of their events, and the size of their messages. */
  steps = 0;
  bytes = 0;
  readonly #home: DormantHome;
  readonly #catalog: TaskCatalog;
  readonly #events: DormantEvents;
  /** The limit for which the dormant tasks are counted. */
  readonly #storedLimit: DormantHome['storedLimit'];
  /** The catalog's tasks bound all collections. They may name tasks that are loaded by now. */
  readonly #ties = new Map<string, TaskSummary[]>();
  readonly #timers = new DeadlineHeap<TaskSummary>();
  readonly #resolved = new Fifo<TaskSummary>();
  readonly #mayBeDue = new Fifo<TaskSummary>();
  readonly #followed = new Fifo<TaskSummary>();
  /** The callbacks of `whenLoaded`. The limit on open calls bounds them. */
  readonly #waiting = new Map<TaskSummary, (() => void)[]>();
  readonly #allLoaded = Promise.withResolvers<void>();
  /** One task may load another. */
  #depth = 0;
  #isDropped = false;

  constructor(home: DormantHome, catalog: TaskCatalog, events: DormantEvents) {
    this.#home = home;
    this.#catalog = catalog;
    this.#events = events;
    this.#storedLimit = home.storedLimit;
  }

  /** Whether the messages that enter the mailbox now are those of a dormant task. */
  get isLoading(): boolean {
    return this.#depth > 0;
  }

  get allLoaded(): Promise<void> {
    return this.#allLoaded.promise;
  }

  has(offset: number): boolean {
    return this.#catalog.has(offset);
  }

  /** Leaves only the dormant tasks in the catalog. Returns the offsets of all other messages, in order. */
  *selectDormant(): Strides<number[]> {
    const { tasks, payloads, others, hasLimits } = this.#catalog;
    const toLoadNow = [this.#catalog.offsetsOf(others)];
    const limitSetters = hasLimits ? yield* limitSettersAmong(tasks.values()) : null;
    const { clockShift } = this.#home;
    const now = this.#home.wallTime() - clockShift;
    let count = 0;
    for (const task of tasks.values()) {
      if (onlyWaits(task, now) && !limitSetters?.has(task)) this.#add(task, clockShift);
      else {
        toLoadNow.push(this.#catalog.offsetsOf(task));
        tasks.delete(task.name);
      }
      if (++count % TASKS_PER_STRIDE === 0) yield;
    }
    for (const parts of payloads.values()) {
      if (!this.#ties.has(`payload ${parts.name}`)) toLoadNow.push(this.#catalog.offsetsOf(parts));
      yield;
    }
    return toLoadNow.flat().sort((a, b) => a - b);
  }

  #add(task: TaskSummary, clockShift: number): void {
    const { suspended, key, conversation, secrets, promises } = task;
    this.#count(task, 1);
    if (key !== '') this.#tie(task, 'key', key);
    if (conversation !== null) this.#tie(task, 'conversation', conversation);
    if (secrets !== null) for (const secret of secrets) this.#tie(task, 'payload', secret);
    if (promises !== null) for (const name of promises.values()) this.#tie(task, 'promise', name);
    const deadline = task.deadline + clockShift;
    const dueAt = Math.min(deadline, suspended ? (suspended.until ?? deadline) : task.readyAt + clockShift);
    if (Number.isFinite(dueAt)) this.#timers.push(task, dueAt);
    if (suspended && (task.hasListener || suspended.for.includes('subtask'))) this.#mayBeDue.push(task);
  }

  #tie(task: TaskSummary, tie: Tie, name: string): void {
    this.#ties.getOrInsertComputed(`${tie} ${name}`, () => []).push(task);
  }

  #count({ suspended, state, count, asker, bytes }: TaskSummary, change: 1 | -1): void {
    this.jobs += change;
    if (suspended === undefined) this.delayed += change;
    else this.bytes += change * bytes;
    this.byState.set(state, (this.byState.get(state) ?? 0) + change);
    this.steps += change * (count - 1);
    this.#storedLimit?.add(asker, change * bytes);
  }

  /** Takes these messages out of the mailbox's index one by one, so that they can enter for good. It skips loaded ones. */
  *take(offsets: Iterable<number>): Generator<MailboxEntry> {
    for (const offset of offsets)
      if (this.#catalog.take(offset)) yield this.#home.mailbox.takeUnloaded(offset);
  }

  #enter(offsets: Iterable<number>): void {
    const wall = this.#home.wallTime();
    this.#depth++;
    for (const entry of this.take(offsets)) this.#home.takeBack(entry, wall, null);
    this.#depth--;
  }

  #find(address: string): TaskSummary | undefined {
    return this.#isDropped ? undefined : this.#catalog.tasks.get(address);
  }

  /** Returns false unless the task was dormant. */
  load(address: string): boolean {
    const task = this.#find(address);
    if (task === undefined) return false;
    this.#release(task);
    this.#enter(this.#catalog.offsetsOf(task).sort((a, b) => a - b));
    this.#events.loaded(address);
    this.#home.onDue();
    return true;
  }

  #release(task: TaskSummary): void {
    this.#catalog.tasks.delete(task.name);
    this.#count(task, -1);
    for (const callback of this.#waiting.get(task) ?? []) queueMicrotask(callback);
    this.#waiting.delete(task);
  }

  /** Loads the tasks with this ordering key, payload or conversation. */
  loadTied(tie: Exclude<Tie, 'promise'>, name: string): void {
    const tasks = this.#ties.get(`${tie} ${name}`);
    if (tasks === undefined || this.#isDropped) return;
    this.#ties.delete(`${tie} ${name}`);
    const parts = tie === 'payload' ? this.#catalog.payloads.get(name) : undefined;
    if (parts !== undefined) this.#enter(this.#catalog.offsetsOf(parts));
    for (const task of tasks) this.load(task.name);
  }

  /** Loads the task soon, and calls back. Returns false unless it is dormant. */
  whenLoaded(address: string, callback: () => void): boolean {
    const task = this.#find(address);
    if (task === undefined) return false;
    if (this.#waiting.getOrInsert(task, []).push(callback) === 1) this.#followed.push(task);
    return true;
  }

  /** Whether a dormant task may wait for the promise. */
  awaits(promise: string): boolean {
    return this.#tiedToPromise(promise).some(({ name }) => this.#find(name) !== undefined);
  }

  /** The promise has a value. Thousands may wait for it, so they are loaded soon, but not at once. */
  resolved(promise: string): void {
    for (const task of this.#tiedToPromise(promise)) this.#resolved.push(task);
  }

  #tiedToPromise(name: string): readonly TaskSummary[] {
    return this.#ties.get(`promise ${shortNameOf(name)}`) ?? [];
  }

  /** Run this once the home serves. */
  *loadAll(): Strides {
    const rest = this.#catalog.tasks.values();
    const next = (): TaskSummary | undefined => this.#nextUrgent() ?? rest.next().value;
    for (let task = next(); task !== undefined && !this.#isDropped; task = next())
      yield this.load(task.name) && task.count > FEW_MESSAGES ? LONG_STRIDE : undefined;
    if (this.#isDropped) return;
    // These are parts whose event had left the copy before them.
    this.#enter(this.#catalog.offsets());
    this.#end();
  }

  #nextUrgent(): TaskSummary | undefined {
    const due = this.#timers.pop(this.#home.wallTime() + LEAD);
    return due ?? this.#resolved.shift() ?? this.#mayBeDue.shift() ?? this.#followed.shift();
  }

  /** Takes all messages out without reading any, for a home that is deleted. */
  *drop(): Generator<MailboxEntry> {
    this.#isDropped = true;
    yield* this.take(this.#catalog.offsets());
    for (const task of this.#catalog.tasks.values()) this.#release(task);
    this.#end();
  }

  #end(): void {
    this.#home.mailbox.endLoading();
    this.#events.ended();
    this.#allLoaded.resolve();
  }
}

/** A delayed task with a key must stay among the others of that key, which may replace it. */
function onlyWaits(task: TaskSummary, now: number): boolean {
  if (task.job === 0 || task.latest === 0 || task.isMixed) return false;
  const isDelayed = task.steps === 0 && task.key === '' && task.readyAt > now + LEAD;
  return isDelayed || Boolean(task.suspended);
}

/** The newest job of a tenant sets its limit. That job cannot be dormant if the tenant's jobs have different limits. */
function* limitSettersAmong(tasks: Iterable<TaskSummary>): Strides<Set<TaskSummary>> {
  const tenants = new Map<string, { newest: TaskSummary; differs: boolean }>();
  let count = 0;
  for (const task of tasks) {
    const { party, job } = task;
    if (party !== null) {
      const tenant = tenants.getOrInsert(nameOfParty(party), { newest: task, differs: false });
      const { newest } = tenant;
      tenant.differs ||= party.concurrency !== newest.party!.concurrency;
      if (!party.isRetry && (job > newest.job || newest.party!.isRetry)) tenant.newest = task;
    }
    if (++count % TASKS_PER_STRIDE === 0) yield;
  }
  return new Set(tenants.values().flatMap(({ newest, differs }) => (differs ? [newest] : [])));
}
