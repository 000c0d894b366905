/**
 * Moves finished tasks from their mailboxes to the archive, a batch at a time. A task's messages leave only when its
 * row is on this node's disk, and on that of its copy. So after a crash or a takeover it is in one place or in both.
 * A task that either archive refuses stays in memory, where eviction.ts decides about it.
 */
import { Semaphore } from '../../../lib/queues/semaphore.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { inPieces, LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import {
  awaitsCopy,
  type Copying,
  type CopyingParts,
  copyOf,
  type Receipt,
} from '../../stored/archive/copying.js';
import { LossLog } from '../../stored/archive/loss-log.js';
import type { Retention } from '../../stored/archive/retention.js';
import { encodeRows, type JournaledRow, sizeOf } from '../../stored/archive/rows.js';
import type { MailboxWriter } from '../../stored/mailboxes/mailbox-writer.js';
import type { Task } from '../life/task.js';
import { TaskSet } from '../life/task-set.js';
import { type ArchivedTasks, rowOfTask } from './archived.js';
import type { FinishedTasks } from './finished.js';

export interface ArchiverParts extends CopyingParts {
  readonly writer: MailboxWriter;
  readonly finished: FinishedTasks;
  readonly retention: Retention;
  readonly copying: Copying;
  readonly archived: ArchivedTasks;
  /** False with `archiveSize: 0`. */
  readonly isWanted: boolean;
  /** Removes a task with its messages. */
  drop(task: Task): void;
}

/** Most results are read at once, and large batches are cheaper. So a task stays in memory for up to this long (ms). */
const LINGER = 2000;
/** A result that is read after its move costs a look-up and a second write. So its asker gets this long (ms). */
const READ_WAIT = 250;
/** Submissions wait at most this long for a slow disk or copy (ms). */
const LONGEST_HOLD = 2000;
/** This many tasks need not wait for more. */
const FULL_BATCH = 512;
/** Nor need this many bytes. The journal would otherwise page large tasks out, or rewrite them, just before they leave. */
const FULL_BYTES = 3 * 1024 * 1024;
/** A chore gets one stride in each cycle. With shorter strides, a busy shard would finish more tasks than it moves. */
const TASKS_PER_STRIDE = 512;
/** The memory of the archive's thread, and the number of small tasks that are worth it. */
const THREAD_BYTES = 8 * 1024 * 1024;
const THREAD_TASKS = 128;
/** This many events of begun tasks take about as much. */
const THREAD_EVENTS = 8192;

interface Moving {
  readonly task: Task;
  /** The task's record, and its mailbox's copy, when the row was made. */
  readonly record: TaskRecord;
  readonly copy: ReturnType<typeof copyOf>;
  readonly row: JournaledRow;
  seq: number;
}

export class Archiver {
  /** The tasks in memory that may have a row too, in any stage. A list must not count them twice. */
  readonly withRows = new TaskSet();
  /** A list holds this while it reads the memory, or it could count a moving task twice. */
  readonly lock = new Semaphore(1);
  readonly #parts: ArchiverParts;
  readonly #losses: LossLog;
  /** The submissions that wait for free space, or null while none need to. The limits on open calls bound them. */
  #held: (() => void)[] | null = null;
  #heldUntil = 0;
  #dueAt = 0;
  /** How many queued tasks the last batch has left to their askers. */
  #young = 0;
  /** `FULL_BATCH`, or fewer if the last batch had large tasks. */
  #fullBatch = FULL_BATCH;
  #isMoving = false;
  #hasFailed = false;
  /** The latest batch did not fit, and tasks have been queued ever since. */
  #isFull = false;

  constructor(parts: ArchiverParts) {
    this.#parts = parts;
    this.#losses = new LossLog(
      parts.archive,
      'the archive could not store finished tasks, so those that were read or older than taskAge were dropped',
    );
  }

  get isOn(): boolean {
    return this.#parts.isWanted && this.#parts.archive.dataDir !== undefined;
  }

  get isWorking(): boolean {
    return this.isOn && !this.#hasFailed;
  }

  /** Finished tasks wait for room in the archive. */
  get isFull(): boolean {
    this.#isFull &&= this.#parts.finished.queued.size > 0;
    return this.#isFull;
  }

  /** Throws JOURNAL_FULL while the archive is full. */
  checkRoom(): void {
    if (this.isFull) throw this.#parts.retention.fullError();
  }

  /** Call this when a task has become `queued` or `delayed`. */
  taskQueued(): void {
    const { finished, exchange } = this.#parts;
    if (finished.queued.size + finished.delayed.size === 1) this.#dueAt = exchange.clock + LINGER;
    if (this.#hasFullBatch && !this.#isMoving) void this.#moveAll();
  }

  get #hasFullBatch(): boolean {
    return this.#parts.finished.queued.size >= this.#young + this.#fullBatch && !this.#hasFailed;
  }

  /** The task is to be evicted. Returns true if it will be archived soon. */
  rescue({ stage }: Task): boolean {
    // Running tasks must not wait for a copy that may never come.
    const canWait = stage === 'delayed' ? !this.#parts.writer.isCramped : stage === 'queued';
    if (!canWait || !this.isWorking) return false;
    this.hurry();
    return true;
  }

  /** The task is about to be dropped. */
  noteLoss(task: Task): void {
    if (!this.isOn || task.stage === 'uncopied') return;
    this.#parts.exchange.counters[C.tasksUnarchived]++;
    this.#losses.add(task.record.to, task.isRead ? 'read' : 'unread');
  }

  /** Space is short. The next batch begins now, and submissions wait for it, so that finished tasks cause no refusal. */
  hurry(): void {
    if (!this.isWorking) return;
    void this.#moveAll();
    if (!this.#isMoving || this.#held !== null) return;
    this.#held = [];
    this.#heldUntil = this.#parts.exchange.clock + LONGEST_HOLD;
  }

  get holdsSubmissions(): boolean {
    return this.#held !== null;
  }

  hold(submit: () => void): void {
    this.#held!.push(submit);
  }

  #release(): void {
    const held = this.#held ?? [];
    this.#held = null;
    for (const submit of held) submit();
  }

  /** Call this periodically. */
  check(): void {
    const { exchange, finished, copying } = this.#parts;
    const { clock } = exchange;
    this.#losses.flush();
    if (clock >= this.#heldUntil) this.#release();
    finished.queueDelayed();
    if (copying.areAllCopied && !this.#isMoving) finished.queueUncopied();
    if (clock >= this.#dueAt || this.#hasFullBatch) void this.#moveAll();
  }

  /**
   * Call this periodically, with the events of all begun tasks. Only the archive frees their memory, and the start of its
   * thread takes up to 35 MiB for a moment. A small node no longer has that much once the tasks have made its memory short.
   */
  prepareFor(strides: number): void {
    const { archive, exchange } = this.#parts;
    if (strides >= THREAD_EVENTS && this.isOn && !archive.hasRun && !exchange.memory.isShort)
      archive.run('writeLedger').catch(ignoreRefusal);
  }

  /** The first batch starts a thread, which takes more memory than a few small tasks. */
  get #freesMemory(): boolean {
    if (this.#parts.archive.hasRun) return true;
    let bytes = 0;
    for (const task of this.#parts.finished.queued) {
      bytes += Math.max(sizeOf(rowOfTask(task, false)), THREAD_BYTES / THREAD_TASKS);
      if (bytes >= THREAD_BYTES) return true;
    }
    return false;
  }

  async #moveAll(): Promise<void> {
    const { exchange, table } = this.#parts;
    // Until the table is complete, the releases of the other nodes are unknown.
    if (this.#isMoving || this.#parts.finished.queued.size === 0 || !this.isOn || !table.isComplete) return;
    if (exchange.memory.isShort && !this.#freesMemory) return;
    this.#isMoving = true;
    // The caller may be in the middle of a write.
    await exchange.chores.nextSlice('archiving tasks');
    try {
      for (let hasMore = true; hasMore || (this.holdsSubmissions && this.#parts.finished.queued.size > 0);) {
        // A batch that was chosen before the hurry lacks the task that has caused it.
        const isHurried = this.holdsSubmissions;
        hasMore = await this.#moveBatch();
        if (isHurried) this.#release();
      }
      this.#hasFailed = false;
    } catch (error) {
      ignoreRefusal(error);
      this.#hasFailed = true;
    }
    this.#dueAt = exchange.clock + LINGER;
    this.#isMoving = false;
    this.#release();
  }

  /** Resolves with true if the batch was full. */
  async #moveBatch(): Promise<boolean> {
    const { exchange, archive, retention } = this.#parts;
    const { chores } = exchange;
    const { batchSize, limit } = retention;
    const batch = await chores.run('archiving tasks', this.#choose(batchSize, limit / 2));
    if (batch.length === 0) return false;
    const encoded = await chores.run('archiving tasks', encodeRows(batch.map(({ row }) => row)));
    const isFull = encoded.length >= batchSize;
    this.#fullBatch = Math.min(FULL_BATCH, Math.ceil((batch.length * FULL_BYTES) / encoded.length));
    this.#isFull = !(await retention.makeRoom(encoded.length));
    if (this.#isFull) throw retention.fullError();
    for (const [i, seq] of (await archive.run('add', encoded)).entries()) batch[i].seq = seq;
    this.#hasFailed = false;
    const receipts = await this.#sendToCopies(batch);
    const finish = (some: Moving[]): void => {
      for (const moving of some) this.#finish(moving, receipts);
      exchange.cycle.unsettle();
    };
    await this.lock.run(() => chores.run('archiving tasks', inPieces(batch, finish, TASKS_PER_STRIDE)));
    return isFull;
  }

  /** A task above `largest` bytes stays in memory, because it would push most others out of the archive. */
  *#choose(bytes: number, largest: number): Strides<Moving[]> {
    const batch: Moving[] = [];
    let left = bytes;
    let seen = 0;
    const { exchange, finished } = this.#parts;
    const now = exchange.wall.now();
    const mayWait = !this.holdsSubmissions && exchange.clock < this.#dueAt;
    this.#young = 0;
    for (const task of finished.queued) {
      const { record, home } = task;
      const isRead = task.isRead && !finished.eviction.isBeingFetched(task);
      if (mayWait && !isRead && Math.abs(now - (record.endedAt ?? 0)) < READ_WAIT) {
        this.#young = finished.queued.size - batch.length;
        break;
      }
      const copy = copyOf(home);
      if (awaitsCopy(home) || home.role.hasSuccessor) finished.leaveInMemory(task, 'delayed');
      else {
        if (home.pager.isActive) for (const entry of task.kept) home.pager.verify(entry);
        const row = rowOfTask(task, isRead);
        const size = sizeOf(row);
        if (size > largest) finished.leaveInMemory(task, 'oversized');
        else {
          batch.push({ task, record, copy, row, seq: 0 });
          this.withRows.add(task);
          left -= size;
        }
      }
      if (left <= 0) break;
      if (++seen % TASKS_PER_STRIDE === 0) yield LONG_STRIDE;
    }
    return batch;
  }

  /** Resolves with the receipts by node. */
  async #sendToCopies(batch: readonly Moving[]): Promise<Map<string, Receipt>> {
    const nodes = new Set<string>();
    const receipts = new Map<string, Receipt>();
    for (const { copy } of batch) if (copy) nodes.add(copy.node);
    const send = async (node: string): Promise<void> => {
      const own = batch.filter(({ copy }) => copy?.node === node);
      const homes = new Set(own.map(({ task }) => task.home));
      receipts.set(node, await this.#parts.copying.sendNew(node, homes, own));
    };
    await Promise.all([...nodes].map(send));
    return receipts;
  }

  #finish({ task, record, copy, row, seq }: Moving, receipts: ReadonlyMap<string, Receipt>): void {
    if (task.stage !== 'queued' || task.record !== record) return;
    const { finished, archived } = this.#parts;
    const isSameCopy = copy !== null && copyOf(task.home)?.role === copy.role;
    const receipt = task.home.replica === null ? 'stored' : isSameCopy ? receipts.get(copy.node) : 'silent';
    if (receipt === 'silent') finished.leaveInMemory(task, 'delayed');
    else if (receipt === 'refused') finished.leaveInMemory(task, 'uncopied');
    else {
      if (task.isRead && !row.isRead) archived.markRead(task, seq);
      this.#parts.drop(task);
    }
  }
}
