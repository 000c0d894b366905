/**
 * Counts what the begun tasks of one mailbox have stored, and decides which tasks must wait for room.
 *
 * A task is admitted by its input, but grows by its events. One that waits frees its slot, so a whole batch would start
 * and outgrow the node. Only the end of a task frees its room, so begun tasks and their subtasks must go on. Instead, a
 * full mailbox starts no new task, if begun tasks take a good part of it. If its queued inputs fill it, it must go on.
 * If begun tasks outgrow the memory all the same, they end a few at a time: see front-runners.ts and crowding.ts.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { CountedMap } from '../../../lib/queues/counted-map.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { MemoryLevel } from '../../live/routing/memory-pressure.js';
import type { Gate, Shortage } from '../../stored/mailbox-queue/bypass.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { MailboxWriter } from '../../stored/mailboxes/mailbox-writer.js';
import { hasEnded, isRunning } from '../life/life.js';
import type { Footprint, Task } from '../life/task.js';
import type { Crowding } from './crowding.js';
import { FrontRunners } from './front-runners.js';
import { Overdrafts } from './overdrafts.js';

/** Begun tasks may take this fraction of a full mailbox. So a node exceeds its limits by about as much. */
const BEGUN_FRACTION = 1 / 8;
/** Begun tasks may always take this much, so that a small mailbox goes on when others have filled the node. */
const LEAST_BYTES = 1024 * 1024;
const LEAST_MESSAGES = 1024;
/** An event takes about this many bytes besides its payload. */
const EVENT_BYTES = 170;
/** When begun tasks take these multiples of their allowance, only front-runners get a worker, or store more. */
const OVERGROWN = 1.125;
const FAR_OVERGROWN = 1.25;
/** Workers repeat a refused call within this time (ms). */
const REPEAT_TIME = 3000;

interface Parts {
  readonly exchange: Exchange;
  readonly writer: MailboxWriter;
  readonly crowding: Crowding;
}

export class BegunWork implements Gate {
  readonly overdrafts = new Overdrafts();
  readonly #home: Home;
  readonly #byJob: CountedMap<number, Task>;
  readonly #parts: Parts;
  /** Null until begun tasks outgrow the memory. */
  #frontRunners: FrontRunners | null = null;
  /** The number of footprints, and their sums. */
  #tasks = 0;
  #bytes = 0;
  #messages = 0;
  #subtasks = 0;
  #subtaskBytes = 0;
  /** What the tasks that are not loaded yet have stored. Null until a takeover leaves some. */
  #dormant: Footprint | null = null;
  /** When a step or a subtask of a running task was last refused for lack of room (monotonic ms). */
  readonly #refusedAt = new WeakMap<Task, number>();

  constructor(home: Home, byJob: CountedMap<number, Task>, parts: Parts) {
    this.#home = home;
    this.#byJob = byJob;
    this.#parts = parts;
  }

  /** The messages of all open tasks and of their subtasks. Each takes memory for its index, wherever its bytes are. */
  get #allMessages(): number {
    const { messages, jobs, spareMessages, unloaded } = this.#home.mailbox;
    return this.#byJob.size + (unloaded?.jobs ?? 0) + messages - jobs - spareMessages + this.#subtasks;
  }

  /** Whether the mailbox has used up its portion of the node's memory. */
  get fillsMemory(): boolean {
    return this.#allMessages >= this.#parts.crowding.maxMessages;
  }

  get #hasManyMessages(): boolean {
    // Many small mailboxes can fill the node too.
    const least = this.#parts.crowding.exceeds(OVERGROWN) ? 1 : LEAST_MESSAGES;
    return this.#messages + this.#subtasks >= Math.max(least, this.#allMessages * BEGUN_FRACTION);
  }

  get #hasManyBytes(): boolean {
    const { bytes, spareBytes, policy } = this.#home.mailbox;
    const least = Math.min(LEAST_BYTES, policy.maxBytes * BEGUN_FRACTION);
    return this.#bytes + this.#subtaskBytes >= Math.max(least, (bytes - spareBytes) * BEGUN_FRACTION);
  }

  /** Whether begun tasks take so much of the mailbox that new ones wait when room is short. */
  get isLarge(): boolean {
    return this.#hasManyMessages || this.#hasManyBytes;
  }

  /** A small mailbox still starts new tasks, if they find a place among the front-runners. */
  get #isSmall(): boolean {
    return this.#messages + this.#subtasks < LEAST_MESSAGES && !this.#hasManyBytes;
  }

  get shortage(): Shortage | null {
    const { mailbox, pager } = this.#home;
    const { exchange, writer } = this.#parts;
    if ((exchange.memory.isShort || this.fillsMemory) && this.#hasManyMessages) return 'memory';
    if (!this.#hasManyBytes) return null;
    if (exchange.memory.isShort && !pager.isActive) return 'memory';
    if (writer.isDiskShort) return 'disk';
    if (mailbox.hasBytes(this.#subtaskBytes)) return null;
    const needed = mailbox.bytes - mailbox.spareBytes + this.#subtaskBytes;
    return needed > mailbox.policy.maxBytes ? 'mailboxSize' : 'journalSize';
  }

  /** Whether the begun tasks of the mailbox, or of its shard, take this multiple of their allowance. */
  #isBeyond(multiple: number): boolean {
    const { exchange, crowding } = this.#parts;
    const exceeds =
      this.#messages + this.#subtasks >= multiple * crowding.allowance ||
      crowding.exceeds(multiple) ||
      (exchange.memory.level === MemoryLevel.holding && !this.#home.pager.isActive);
    return exceeds && this.shortage === 'memory';
  }

  #hasPlaceFor(task: Task): boolean {
    const { crowding } = this.#parts;
    // Otherwise two tasks could each hold the place that the other lacks.
    if (crowding.has(task)) return true;
    return crowding.hasPlaceFor(task) && (this.#frontRunners?.hasPlaceFor(task) ?? true);
  }

  #addFrontRunner(task: Task): void {
    const { crowding } = this.#parts;
    this.#frontRunners ??= new FrontRunners(crowding.maxMessages);
    this.#frontRunners.add(task);
    crowding.add(task);
  }

  /** A task that waits for weeks must not keep its place until the next shortage. */
  review(): void {
    if (this.#frontRunners !== null && this.shortage !== 'memory') this.#frontRunners = null;
  }

  verdictOn(offset: number): ReturnType<Gate['verdictOn']> {
    const task = this.#byJob.get(offset);
    if (task === undefined) return 'pass';
    const { record, footprint } = task;
    const isRoot = record.parent === null;
    if (isRoot && footprint === null && record.startedAt === null && !this.#isSmall) return 'wait';
    if (this.#isBeyond(OVERGROWN)) return this.#hasPlaceFor(task) ? 'pass' : 'later';
    return isRoot && footprint !== null && this.#yieldsDisk(footprint) ? 'later' : 'pass';
  }

  onPass(offset: number): void {
    const task = this.#byJob.get(offset);
    if (task !== undefined && this.#isBeyond(OVERGROWN)) this.#addFrontRunner(task);
  }

  /** On a full disk, tasks below half the mean size yield to the larger ones, which are nearer to their end. */
  #yieldsDisk({ bytes }: Footprint): boolean {
    return this.#parts.writer.isDiskFull && 2 * bytes * this.#tasks < this.#bytes;
  }

  /**
   * Throws JOURNAL_FULL, after which workers repeat their call, if a running task must wait with its next checkpoint,
   * question or subtask. That is the last resort, because a crash would repeat a step whose checkpoint waits.
   */
  checkGrowth(task: Task): void {
    if (!this.#isBeyond(FAR_OVERGROWN)) return;
    if (!this.#hasPlaceFor(task)) {
      const text = `Begun tasks fill the node's memory, so only a few of ${this.#home.notice.name} go on. Try again when some have ended.`;
      this.refuse(task, new FlowbusError('JOURNAL_FULL', text));
    }
    this.#addFrontRunner(task);
  }

  /** Call this after each safe event. A task without lasting events holds a slot for as long as it takes room. */
  update(task: Task): void {
    const { timeline } = task;
    if (hasEnded(task.safe!)) {
      this.forget(task);
      return;
    }
    if (timeline.lasting === 0 && task.footprint === null) return;
    const footprint = task.footprint ?? this.#begin(task);
    this.#resize(footprint, timeline.bytes + EVENT_BYTES * timeline.all.length, timeline.all.length);
  }

  countDormant(bytes: number, messages: number): void {
    if (messages === 0 && this.#dormant === null) return;
    this.#dormant ??= { bytes: 0, messages: 0, subtasks: null };
    this.#resize(this.#dormant, bytes, messages);
    this.#home.mailbox.gate = this;
  }

  #begin(task: Task): Footprint {
    task.footprint = { bytes: 0, messages: 0, subtasks: null };
    this.#tasks++;
    this.#home.mailbox.gate = this;
    // A subtask that has begun may wait for its parent, so the parent must not wait for it.
    this.overdrafts.delete(task);
    return task.footprint;
  }

  #resize(footprint: Footprint, bytes: number, messages: number): void {
    this.#bytes += bytes - footprint.bytes;
    this.#messages += messages - footprint.messages;
    this.#parts.crowding.messages += messages - footprint.messages;
    footprint.bytes = bytes;
    footprint.messages = messages;
  }

  /** The parent's worker has submitted this open subtask, whose input has `size` bytes. */
  addSubtask({ footprint }: Task, address: string, size: number): void {
    if (footprint === null || footprint.subtasks?.has(address)) return;
    footprint.subtasks = (footprint.subtasks ?? new Map()).set(address, size);
    this.#subtasks++;
    this.#parts.crowding.messages++;
    this.#subtaskBytes += size;
  }

  deleteSubtask({ footprint }: Task, address: string): void {
    const size = footprint?.subtasks?.get(address);
    if (size === undefined) return;
    footprint!.subtasks!.delete(address);
    this.#subtasks--;
    this.#parts.crowding.messages--;
    this.#subtaskBytes -= size;
  }

  /** Notes a refusal for lack of room, for `wasRefused`. Throws the error again. */
  refuse(task: Task, error: unknown): never {
    if (error instanceof FlowbusError && error.code === 'JOURNAL_FULL')
      this.#refusedAt.set(task, performance.now());
    throw error;
  }

  /** Whether the task's handler waits for room. */
  wasRefused(task: Task): boolean {
    const refusedAt = this.#refusedAt.get(task) ?? Number.NEGATIVE_INFINITY;
    return isRunning(task.record) && performance.now() - refusedAt < REPEAT_TIME;
  }

  /** The task has ended, or has left the index. */
  forget(task: Task): void {
    this.overdrafts.delete(task);
    this.#frontRunners?.delete(task);
    this.#parts.crowding.delete(task);
    const { footprint } = task;
    if (footprint === null) return;
    for (const address of footprint.subtasks?.keys() ?? []) this.deleteSubtask(task, address);
    this.#resize(footprint, 0, 0);
    this.#tasks--;
    task.footprint = null;
  }
}
