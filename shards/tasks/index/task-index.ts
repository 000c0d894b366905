/**
 * The tasks of one mailbox, as an index of its messages. The index writes those messages, and rebuilds itself from
 * them after a restart, a takeover or a move. The commands and settling.ts decide what it writes.
 */
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { CountedMap } from '../../../lib/queues/counted-map.js';
import { FleetingMap } from '../../../lib/queues/fleeting-map.js';
import { isStopped } from '../../../lib/wire/stops.js';
import type { TaskState } from '../../../lib/wire/task.js';
import { isGeneratedId } from '../../../lib/wire/task-ids.js';
import { MarkForm } from '../../../lib/wire/task-mark.js';
import type { CallUsage } from '../../../lib/wire/usage.js';
import type { Strides } from '../../base/queues/chores.js';
import type { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import { C } from '../../base/telemetry/counters.js';
import { type Caller, ignoreRefusal, type Tally } from '../../live/control/task-query.js';
import { publishFailure } from '../../live/routing/events.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { KeyFilter } from '../../stored/archive/key-filter.js';
import type { Consumer } from '../../stored/mailbox-queue/consumer.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { DormantTasks } from '../../stored/mailboxes/dormant-tasks.js';
import { cannotStore, errorOfWrite, fillsMemory, unavailable } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { MailboxWriter, OwnKind } from '../../stored/mailboxes/mailbox-writer.js';
import { STORED_REFUSAL } from '../../stored/mailboxes/stored-limit.js';
import { formOf, type Head, headOf, type Mark, readMark, withRecord } from '../../stored/marks/mark.js';
import { senderOf } from '../../stored/marks/mark-writer.js';
import type { ArchivedTasks } from '../finished/archived.js';
import type { Archiver } from '../finished/archiver.js';
import type { FinishedTasks } from '../finished/finished.js';
import { budgetOf } from '../life/budget-rules.js';
import {
  hasEnded,
  hasFailedBy,
  interrupts,
  isRunning,
  isSuspended,
  type Trigger,
  transition,
} from '../life/life.js';
import { type Input, inputOf, jsonBody, sizeOfBody, type TaskFrames } from '../life/messages.js';
import type { FreeSpace } from '../life/streams.js';
import { isNewer, Tallies } from '../life/tallies.js';
import { Task, type Write } from '../life/task.js';
import { BegunWork } from '../space/begun-work.js';
import type { Crowding } from '../space/crowding.js';
import { spaceFor } from '../space/event-limits.js';
import type { Waits } from './promise-waits.js';
import { Replacements } from './replacements.js';
import type { StickyTasks } from './sticky.js';
import { passKeyToRetry, releaseKey } from './stopped-keys.js';
import { Strays } from './strays.js';
import { TaskLists } from './task-lists.js';
import type { Watchers } from './watchers.js';
import { WorkClock, workTimeOf } from './work-clock.js';

/** See promises/promises.ts. */
export interface PromiseHooks {
  readonly waits: Waits;
  /** Takes each safe checkpoint, and each fresh retry. */
  applied(task: Task, mark: Mark, entry: MailboxEntry): void;
  /** Writes the values that the task waits for. One that has ended gets them after its retry. Throws like `addEvent`. */
  deliver(index: TaskIndex, task: Task): void;
  forget(task: Task): void;
}

/** The parts that all indexes of a shard share. */
export interface TaskServices {
  readonly exchange: Exchange;
  readonly isClustered: boolean;
  readonly writer: MailboxWriter;
  readonly frames: TaskFrames;
  readonly finished: FinishedTasks;
  readonly archive: { readonly archiver: Archiver; readonly archived: ArchivedTasks };
  readonly watchers: Watchers;
  readonly crowding: Crowding;
  readonly promises: PromiseHooks;
  readonly sticky: StickyTasks;
  /** The open tasks with a deadline, and those that await a retry. Its times leave out clock changes. */
  readonly deadlines: DeadlineHeap<Task>;
  /** A task has new safe messages. */
  onChange(index: TaskIndex, task: Task): void;
  /** The task must take this trigger before any other. */
  onReplaced(index: TaskIndex, task: Task, cancel: Trigger): void;
  /** The disk has refused a message of the task. */
  onRefused(task: Task): void;
  /** The retry of a task is safe. */
  onRetry(task: Task): void;
  /** An event with usage is safe. */
  onUsage(usage: CallUsage): void;
}

/** Node's `queueMicrotask` would make an async resource. */
const NOW = Promise.resolve();
/** Readers expect a failure in each event `retry`, but a cancelled task has none. */
const WAS_CANCELLED = { cause: 'cancelled', message: 'The task was cancelled.' };
/** The token of a `seen` that says that the task's clean-ups are submitted. It is stored. */
const CLEAN_UPS_SUBMITTED = 'cleaned up';
const OPEN_GAUGES: Partial<Record<TaskState, number>> = {
  waiting: C.tasksWaiting,
  working: C.tasksWorking,
  asking: C.tasksAsking,
};
const END_COUNTERS: Partial<Record<string, number>> = {
  done: C.tasksDone,
  failed: C.tasksFailed,
  cancelled: C.tasksCancelled,
};

/** No caller can miss a dormant task, because a look for it loads it. */
class TasksByAddress extends FleetingMap<string, Task> {
  readonly #home: Home;

  constructor(home: Home) {
    super();
    this.#home = home;
  }

  override get(address: string): Task | undefined {
    return super.get(address) ?? (this.#home.dormant?.load(address) ? super.get(address) : undefined);
  }
}

export class TaskIndex {
  readonly home: Home;
  /** The limits of the mailbox bound all three maps. */
  readonly byAddress: FleetingMap<string, Task>;
  readonly byJob = new CountedMap<number, Task>();
  /** The open reads of parents that wait for a child here. The limit on open calls bounds them. */
  readonly waits = new Set<{ readonly child: string; readonly worker: string }>();
  /** By offset: the jobs that wait for their copy, each with its worker. See reservations.ts. */
  readonly reservations = new Map<number, Consumer>();
  readonly lists = new TaskLists();
  readonly clock = new WorkClock();
  readonly begun: BegunWork;
  /** By offset: the messages that have not entered the mailbox yet. */
  readonly #writing = new CountedMap<number, Write>();
  /** By address, because an archived task has no object that lasts: its deletion, or its way back from the archive. */
  readonly #transits = new Map<string, 'deleting' | Promise<void>>();
  /** By offset: the messages of `storeAside`. Each is null until it has entered the mailbox. */
  readonly #returned = new Map<number, MailboxEntry | null>();
  /** The tasks that `markRead` has queued for the next microtask. */
  readonly #justRead: Task[] = [];
  readonly #strays = new Strays();
  /** Null until the first task with `replace`. */
  #replacements: Replacements | null = null;
  /** The portion of the dormant tasks in each gauge. Null if it has none. */
  #dormantGauges: readonly [cell: number, count: number][] | null = null;
  readonly #archivedKeys: KeyFilter;
  readonly #services: TaskServices;

  constructor(home: Home, services: TaskServices) {
    this.home = home;
    this.byAddress = new TasksByAddress(home);
    this.#services = services;
    this.begun = new BegunWork(home, this.byJob, services);
    this.#archivedKeys = services.archive.archived.filterOf(home, services.isClustered);
  }

  get now(): number {
    return this.#services.exchange.wall.now();
  }

  get watchers(): Watchers {
    return this.#services.watchers;
  }

  get promises(): PromiseHooks {
    return this.#services.promises;
  }

  get frames(): TaskFrames {
    return this.#services.frames;
  }

  get archived(): ArchivedTasks {
    return this.#services.archive.archived;
  }

  get sticky(): StickyTasks {
    return this.#services.sticky;
  }

  get replacements(): Replacements {
    const services = this.#services;
    this.#replacements ??= new Replacements({
      tasksOf: (key) => this.home.mailbox.offsetsOfKey(key).flatMap((job) => this.byJob.get(job) ?? []),
      highestInArchive: (group) => services.archive.archived.highestOf(this.home, group),
      onReplaced: (task, cancel) => services.onReplaced(this, task, cancel),
    });
    return this.#replacements;
  }

  /** Whether finished tasks soon leave the journal. */
  get isArchiving(): boolean {
    return this.#services.archive.archiver.isWorking;
  }

  /** The newest task with this address, in memory or in the archive. */
  find(address: string): Task | undefined {
    return this.byAddress.get(address) ?? this.#services.archive.archived.find(this.home, address);
  }

  findCreatedAt(address: string, createdAt: number): Task | undefined {
    let task = this.byAddress.get(address);
    if (task?.record.createdAt !== createdAt)
      task = this.#services.archive.archived.find(this.home, address, 0, createdAt);
    return task?.record.createdAt === createdAt ? task : undefined;
  }

  /** Like `find`, but quick for a new id, and without the subtask of an earlier parent. `parentAt` is for a subtask, see `Head`. */
  findById(address: string, parentAt: number | undefined): Task | undefined {
    let task = this.byAddress.get(address);
    if (task === undefined && this.#archivedKeys.mayHave(address))
      task = this.#services.archive.archived.findById(this.home, address, parentAt);
    return task && parentAt !== undefined && isOfEarlierParent(task, parentAt) ? undefined : task;
  }

  // Writing. Each method throws before it changes anything, except that `addEvent` may have stored live text.

  /** Throws MAILBOX_UNAVAILABLE or JOURNAL_FULL unless an event can be stored now. */
  checkWritable(): void {
    this.#check(0, 'step');
  }

  #check(size: number, kind: OwnKind): void {
    const code = this.#services.writer.refusalOfOwn(this.home, size, kind);
    if (code !== null) throw errorOfWrite(this.home, code);
  }

  /** Throws unless the job can be stored. Returns `step` if it exceeds the limits, as a subtask or a stopped task may. */
  spaceForJob(parent: string | null, size: number, isBegun = false): 'job' | 'step' {
    const code = this.#services.writer.refusalOfOwn(this.home, size, 'job');
    if (code === null && !this.begun.fillsMemory) return 'job';
    if (code === 'MAILBOX_UNAVAILABLE') throw errorOfWrite(this.home, code);
    if (parent !== null) this.begun.overdrafts.check(parent, this.home.notice.name);
    else if (!isBegun)
      throw this.#explained(code === null ? fillsMemory(this.home) : errorOfWrite(this.home, code));
    this.#check(size, 'step');
    return 'step';
  }

  /** If finished tasks take the room of new work, the refusal says so. */
  #explained(refusal: FlowbusError): FlowbusError {
    const count = this.#services.finished.eviction.exemptedIn(this.home);
    if (count === 0) return refusal;
    return new FlowbusError(
      refusal.code,
      `${refusal.message} ${count} finished tasks stay in the mailbox for taskAge, because the archive of its node or of its copy cannot take them. Raise archiveSize, read their results, or delete them with "flowbus task rm".`,
    );
  }

  /** Throws JOURNAL_FULL while the archive is full. */
  checkArchive(): void {
    try {
      this.#services.archive.archiver.checkRoom();
    } catch (error) {
      throw this.home.expectsTakeover ? cannotStore(this.home.notice.name) : error;
    }
  }

  /** Returns whether the job exceeds the limits of the mailbox. */
  #checkJob({ task }: Head, frame: Uint8Array, isBegun: boolean, parent = task.parent): boolean {
    const kind = this.spaceForJob(parent, frame.length, isBegun);
    const job = { from: task.asker, bytes: frame, start: 0, end: frame.length };
    if (this.home.storedLimit?.admits(this.home, job) === false)
      throw this.#explained(new FlowbusError('MAILBOX_FULL', STORED_REFUSAL));
    return kind !== 'job';
  }

  /** `waitingParent` cannot end without the new task. */
  create(head: Head, input: Input, waitingParent: string | null): Task {
    const frame = this.#services.frames.job(head, input);
    const exceedsLimits = this.#checkJob(head, frame, false, waitingParent);
    if (this.transitOf(head.task.address) === 'returning')
      throw unavailable(`An earlier task with the id ${head.task.id} is being retried.`);
    const ofEarlierParent = this.byAddress.get(head.task.address);
    if (ofEarlierParent !== undefined) this.drop(ofEarlierParent);
    const task = new Task(this.home, head);
    this.byAddress.set(head.task.address, task);
    if (exceedsLimits) this.begun.overdrafts.add(task, sizeOfBody(input.body));
    this.#store(task, head, frame, input.deadline);
    return task;
  }

  /** Returns false if the task does not take the trigger. */
  addEvent(task: Task, trigger: Trigger): boolean {
    // Followers have seen this text, and its worker can no longer store it.
    if (task.liveText !== null && interrupts(task.head, trigger)) this.storePieces(task);
    const head = transition(task.head, trigger, this.now);
    if (typeof head === 'string') return false;
    const { kind, from, body, failure, token, digest, timeout, textEnd, checkpoint, usage } = trigger;
    const record = head.task;
    // A spread would take V8 some microseconds here.
    const mark: Mark = {
      kind,
      from,
      token,
      digest,
      timeout,
      textEnd,
      checkpoint,
      usage,
      // A cancelled task has no result to lose, and a cancel should free its space.
      isRead: kind === 'cancelled' || (hasEnded(record) && task.readers > 0) ? true : undefined,
      task: record,
      run: head.run,
      seq: head.seq,
      last: head.last,
      round: head.round,
      parentRound: head.parentRound,
      parentAt: head.parentAt,
      isDurable: head.isDurable,
      hasDurableParent: head.hasDurableParent,
      lineage: head.lineage,
    };
    const { frames } = this.#services;
    const frame = frames.event(mark, failure === undefined ? body : jsonBody(failure));
    const code = this.#services.writer.refusalOfOwn(
      this.home,
      frame.length,
      spaceFor(this, task, kind, false, body?.data.length ?? 0),
    );
    if (code !== null) this.begun.refuse(task, errorOfWrite(this.home, code));
    this.home.storedLimit?.checkEvent(record.asker, kind, frame.length);
    if (isStopped(task.record)) this.#services.finished.reopen(task);
    // The record leaves with the payload, unless the last event takes it over.
    const losesInput =
      hasEnded(record) && !(kind === 'done' ? this.keepsInputOf(task) : this.#storeInput(task, kind));
    this.#store(task, mark, losesInput ? frames.asWhole(frame, mark) : frame);
    if (usage) this.#storeTally(task, task.tallyWith(usage));
    return true;
  }

  /** Stores the live text of the running attempt, as far as the journal takes it. See text-on-demand.ts. */
  storePieces(task: Task): void {
    const { liveText, head } = task;
    const start = task.storedText.textEnd;
    if (liveText === null || liveText.run !== head.run || start === undefined) return;
    this.#services.exchange.tick();
    try {
      for (const body of liveText.eventsFrom(start))
        this.addEvent(task, {
          kind: 'text',
          from: head.task.worker!,
          of: head.run,
          body,
          textEnd: body.textEnd,
        });
    } catch (error) {
      ignoreRefusal(error);
    }
  }

  /** Counts a call that the end of its attempt has cut off, unless the archive has the task's record already. */
  addLateUsage(task: Task, usage: CallUsage): void {
    if (task.stage === 'archived' || this.#services.archive.archiver.withRows.has(task)) return;
    this.addTally(task, task.tallyWith(usage));
    this.#services.onUsage(usage);
  }

  addTally(task: Task, tally: Tally): void {
    this.#services.exchange.tick();
    this.checkWritable();
    this.#storeTally(task, tally);
  }

  #storeTally(task: Task, tally: Tally): void {
    const mark: Mark = { kind: 'tally', tally, ...task.head };
    this.#store(task, mark, this.#services.frames.event(mark));
  }

  /** Whether the job of a task that is done stays for the archive. While that fails, inputs must not crowd results out. */
  keepsInputOf(task: Task): boolean {
    const { archiver } = this.#services.archive;
    if (archiver.isWorking || (archiver.isOn && this.spaceOf(task) === 'ample')) return true;
    // A chosen id may come again, and its input is then compared with this one.
    return task.record.parent === null && !isGeneratedId(task.record.id);
  }

  /** The job leaves when the task has ended, and a retry needs its payload. Returns false if that is lost. */
  #storeInput(task: Task, kind: Trigger['kind']): boolean {
    const job = task.findJob();
    if (job === null) return false;
    const { lane, storedAt } = job;
    const deadline = Number.isFinite(job.deadline) ? Math.ceil(job.deadline - storedAt) : undefined;
    const mark: Mark = { ...task.head, kind: 'input', lane, deadline };
    const { frames, writer } = this.#services;
    // The end of the task matters more than its retry: on a full disk, and if its record has outgrown the frame.
    try {
      const frame = frames.input(mark, inputOf(job, lane, deadline));
      this.#check(frame.length, 'step');
      // A cancel is the way to free a full disk.
      if (writer.isCramped && kind === 'cancelled') return false;
      this.#store(task, mark, frame);
      return true;
    } catch (error) {
      return ignoreRefusal(error) ?? false;
    }
  }

  /** Gives a task that takes the `retry` a new job. `parent` is for a subtask that its parent asks for again. */
  runAgain(task: Task, input: Input, retry: Trigger, parent?: Caller['parent']): void {
    const { head } = task;
    const { now } = this;
    const deadlineAt = input.deadline === undefined ? null : now + input.deadline;
    const { task: record, round } = transition(head, retry, now) as Head;
    const lineage = parent?.lineage ?? head.lineage;
    const next: Head = {
      task: { ...record, deadlineAt, budget: budgetOf(retry.budget, lineage, record.budget) },
      round,
      parentRound: parent?.round ?? head.parentRound,
      parentAt: head.parentAt,
      hasDurableParent: head.hasDurableParent,
      lineage,
    };
    const { from, token, fresh, failedSteps, elsewhere } = retry;
    const mark: Mark = { ...next, kind: 'retry', from, token, fresh };
    const frame = this.#services.frames.event(
      mark,
      jsonBody({ ...(head.task.error ?? WAS_CANCELLED), fresh, failedSteps, elsewhere }),
    );
    const job = this.#services.frames.job(next, input);
    // The events of a stopped task may be what fills the mailbox.
    this.#checkJob(next, job, task.awaitsRetry);
    task.reported = null;
    this.#store(task, mark, frame);
    this.#store(task, next, job, input.deadline);
  }

  transitOf(address: string): 'deleting' | 'returning' | null {
    const transit = this.#transits.get(address);
    return transit === undefined ? null : transit === 'deleting' ? transit : 'returning';
  }

  /** The tasks with these addresses take no retry until `deletion` is over. One that is returning is left to its retry. */
  whileDeleting<T>(addresses: readonly string[], deletion: () => Promise<T>): Promise<T> {
    const own = addresses.filter((address) => !this.#transits.has(address));
    for (const address of own) this.#transits.set(address, 'deleting');
    return deletion().finally(() => {
      for (const address of own) this.#transits.delete(address);
    });
  }

  /** Writes the messages of an archived task back, so that it can run again. It must not be `deleting`. */
  bringBack(task: Task): Promise<void> {
    const { address } = task.record;
    if (!this.#transits.has(address))
      this.#transits.set(
        address,
        this.#writeBack(task).finally(() => this.#transits.delete(address)),
      );
    return this.#transits.get(address) as Promise<void>;
  }

  async #writeBack(archived: Task): Promise<void> {
    const { address, parent } = archived.record;
    const frames = await this.archived.framesOf(archived);
    const task = await this.storeAside(frames, parent, (entries) => {
      this.adoptAll(entries);
      return this.byAddress.get(address);
    });
    if (task === undefined) throw errorOfWrite(this.home, 'MAILBOX_UNAVAILABLE');
    this.#services.archive.archiver.withRows.add(task);
  }

  /**
   * Stores frames of which the index learns nothing, or a reader would see half a task. When all are safe, `use` gets
   * their messages, without parts of payloads. They are removed if it throws. `parent` is that of their task.
   */
  async storeAside<T>(
    frames: readonly Uint8Array[],
    parent: string | null,
    use: (entries: readonly MailboxEntry[]) => T,
  ): Promise<T> {
    const { home } = this;
    const { writer, exchange } = this.#services;
    exchange.tick();
    const size = frames.reduce((sum, { length }) => sum + length, 0);
    this.spaceForJob(parent, size);
    const first = home.mailbox.nextOffset;
    const store = (frame: Uint8Array, i: number): Promise<ErrorCode | null> => {
      this.#returned.set(first + i, null);
      return new Promise((resolve) => writer.storeOwn(home, BUS_NAME, frame, 0, resolve));
    };
    const code = (await Promise.all(frames.map(store))).find((one) => one !== null);
    const entries = frames.flatMap((_, i) => this.#returned.get(first + i) ?? []);
    for (const i of frames.keys()) this.#returned.delete(first + i);
    if (home.role.isOutranked || home.role.isClosed) throw errorOfWrite(home, code ?? 'MAILBOX_UNAVAILABLE');
    exchange.tick();
    try {
      if (code) throw errorOfWrite(home, code);
      return use(entries);
    } catch (error) {
      for (const entry of entries) home.remove(entry);
      throw error;
    }
  }

  /** Takes the messages of a finished task from `storeAside`. */
  adoptAll(entries: readonly MailboxEntry[]): void {
    for (const entry of entries) if (!this.#adopt(entry, false)) this.home.remove(entry);
  }

  /** See `Eviction.keepForParent`. */
  keepForParent(child: Task): void {
    this.#services.finished.eviction.keepForParent(child);
  }

  /** Notes that the asker has the result. After a restart without the note, the task counts as unread. */
  markRead(task: Task): void {
    if (task.stage === 'archived') {
      if (!task.isRead) this.#services.archive.archived.markRead(task, task.archiveSeq!);
      return;
    }
    this.#services.finished.eviction.keepWhileFetched(task);
    // A watcher must not change its task.
    if (!task.isRead && this.#justRead.push(task) === 1) void NOW.then(() => this.#storeAllSeen());
  }

  #storeAllSeen(): void {
    for (const task of this.#justRead.splice(0)) this.#storeSeen(task);
  }

  #storeSeen(task: Task): void {
    const { frames, finished, archive } = this.#services;
    if (task.isRead || task.isGone || task.writes.length > 0 || !hasEnded(task.record)) return;
    task.isRead = true;
    finished.eviction.update(task);
    // A working archive soon stores `isRead` in the task's row, so no `seen` is needed.
    if (archive.archiver.isWorking || this.#services.writer.refusalOfOwn(this.home, 0, 'step') !== null)
      return;
    const token = this.#hasCleanUpMark(task) ? CLEAN_UPS_SUBMITTED : undefined;
    const mark: Mark = { kind: 'seen', token, isRead: true, ...task.head };
    this.#store(task, mark, frames.event(mark));
  }

  /** No event may follow the last one, so the mark is a `seen`, which a retry removes. */
  markCleanUpsSubmitted(task: Task): void {
    this.#services.exchange.tick();
    this.checkWritable();
    const mark: Mark = {
      kind: 'seen',
      token: CLEAN_UPS_SUBMITTED,
      isRead: task.isRead || undefined,
      ...task.head,
    };
    this.#store(task, mark, this.#services.frames.event(mark));
  }

  /** The archive keeps no `seen`, but it takes a task only after that mark. */
  hasSubmittedCleanUps(task: Task): boolean {
    if (task.stage === 'archived' || this.#hasCleanUpMark(task)) return true;
    const archived = this.#services.archive.archived.recordOf(task.record.address);
    return archived?.createdAt === task.record.createdAt && archived.steps === task.record.steps;
  }

  #hasCleanUpMark({ seen }: Task): boolean {
    return seen !== null && readMark(seen)?.token === CLEAN_UPS_SUBMITTED;
  }

  #store(task: Task, mark: Mark, frame: Uint8Array, ttl = 0): void {
    const { writer, finished } = this.#services;
    const { nextOffset: offset } = this.home.mailbox;
    const before = task.safe === null && task.writes.length === 0 ? null : task.head;
    const write: Write = { task, mark, offset, before, entry: null, result: null, isSafe: false };
    task.head = headOf(mark);
    task.isOwn = true;
    task.writes.push(write);
    finished.update(task);
    this.#writing.add(offset, write);
    writer.storeOwn(this.home, senderOf(mark), frame, ttl, (code) => this.#stored(write, code));
  }

  #stored(write: Write, code: ErrorCode | null): void {
    const { task } = write;
    write.result = code ?? 'stored';
    if (code === 'JOURNAL_FULL') this.#undo(write);
    if (!task.isGone) this.#advance(task);
    if (code === 'JOURNAL_FULL') this.#services.onRefused(task);
  }

  /** The journal has refused all messages of a cycle. They are the last of `writes`. */
  #undo(write: Write): void {
    const { task, before } = write;
    this.#writing.delete(write.offset);
    if (task.job === write.offset) this.forgetJob(task);
    const at = task.writes.indexOf(write);
    if (at < 0 || task.isGone) return;
    for (const undone of task.writes.splice(at)) undone.result = 'JOURNAL_FULL';
    if (before !== null) task.head = before;
    else this.forget(task);
  }

  /** Shows the messages that have become safe, in order. */
  #advance(task: Task): void {
    const { writes } = task;
    const { counters } = this.#services.exchange;
    while (writes.length > 0 && writes[0].entry !== null && writes[0].result !== null) {
      const write = writes.shift()!;
      const counter = task.safe === null ? C.tasksAsked : END_COUNTERS[write.mark.kind ?? ''];
      if (counter !== undefined) counters[counter]++;
      if (counter === C.tasksFailed && hasFailedBy(task.record, 'budget')) counters[C.budgetFailures]++;
      write.isSafe = true;
      const isTimed = write.mark.kind === 'done' && task.safe !== null && isRunning(task.safe);
      this.#apply(task, write.mark, write.entry!);
      if (write.mark.kind === 'retry') this.#services.onRetry(task);
      if (write.mark.kind === 'failed') publishFailure(this.#services.exchange, write.mark.task);
      if (write.mark.usage) this.#services.onUsage(write.mark.usage);
      if (isTimed) this.clock.add(workTimeOf(task.timeline.all, write.mark.task.startedAt!));
    }
    this.watchers.changed(task);
    this.#services.onChange(this, task);
  }

  // Messages that enter the mailbox.

  isWriting({ offset }: MailboxEntry): boolean {
    return this.#writing.get(offset) !== undefined;
  }

  pendingMarkOf({ offset }: MailboxEntry): Mark | undefined {
    return this.#writing.get(offset)?.mark;
  }

  /** `isRestored`: the message was in this mailbox before a restart or a takeover. */
  entered(entry: MailboxEntry, isRestored: boolean): void {
    const write = this.#writing.get(entry.offset);
    if (write === undefined) {
      if (this.#returned.has(entry.offset)) this.#returned.set(entry.offset, entry);
      else if (!this.#adopt(entry, !isRestored)) this.home.remove(entry);
      return;
    }
    this.#writing.delete(entry.offset);
    write.entry = entry;
    if (write.mark.kind === undefined) this.#setJob(write.task, entry);
    if (write.result !== null) this.#advance(write.task);
  }

  /**
   * Indexes a message from the journal, from a copy or from another home. Returns false if it adds nothing. A node
   * that comes back after a takeover sends all that it had.
   */
  #adopt(entry: MailboxEntry, isMerged: boolean): boolean {
    const mark = readMark(entry, this.home.notice.name);
    if (mark === null || (isMerged && this.#services.archive.archived.outdates(mark))) return false;
    const { address } = mark.task;
    const round = mark.round ?? 0;
    if (formOf(entry) !== MarkForm.brief) {
      for (const stray of this.#strays.take(address, round))
        if (isLeftOver(stray.mark, mark) || !this.#add(stray.entry, withRecord(stray.mark, mark)))
          this.home.remove(stray.entry);
      return this.#add(entry, mark);
    }
    const known = this.byAddress.get(address);
    if (known !== undefined && isLeftOver(mark, known.head)) return false;
    if (known !== undefined && round <= (known.head.round ?? 0))
      return this.#add(entry, withRecord(mark, known.head));
    if (known !== undefined && !isNewTo(known, mark)) return false;
    this.#strays.add(entry, mark);
    return true;
  }

  /** See `TaskHooks.losing`. The events that stay need its record. */
  losing(entry: MailboxEntry): void {
    const mark = formOf(entry) === MarkForm.brief ? null : readMark(entry);
    if (mark !== null) this.#strays.lostHeads.set(mark.task.address, mark);
  }

  /**
   * Call this when all messages are back. A record that has not come by then has left for the archive, or was damaged.
   * In that case the events still make a task, although without its id and its options. A `begin` alone makes none in a
   * cluster: it may have reached this copy ahead of a job that was never acked, see reservations.ts.
   */
  *adoptStrays(): Strides {
    for (const address of this.#strays.addresses) {
      this.adoptStraysOf(address);
      yield;
    }
    this.#strays.lostHeads.clear();
  }

  adoptStraysOf(address: string): void {
    const strays = this.#strays.take(address);
    const isArchived = strays.length > 0 && this.#services.archive.archived.outdates(strays.at(-1)!.mark);
    const areCopies = strays.every(({ mark }) => mark.origin !== undefined);
    for (const { entry, mark } of strays) {
      const known = this.byAddress.get(address)?.head ?? this.#strays.lostHeads.get(address);
      const isUnacked =
        this.#services.isClustered &&
        !known &&
        strays.length === 1 &&
        mark.task.steps === 1 &&
        mark.kind === 'begin';
      const isOfNoTask = known ? isLeftOver(mark, known) : areCopies;
      if (isArchived || isUnacked || isOfNoTask || !this.#add(entry, known ? withRecord(mark, known) : mark))
        this.home.remove(entry);
    }
  }

  #add(entry: MailboxEntry, mark: Mark): boolean {
    const task = this.byAddress.get(mark.task.address) ?? new Task(this.home, headOf(mark));
    if (!isNewTo(task, mark)) return false;
    this.byAddress.set(mark.task.address, task);
    this.#services.finished.reopen(task);
    if (mark.kind === undefined) this.#setJob(task, entry);
    if (mark.task.steps > task.record.steps) task.head = headOf(mark);
    this.#apply(task, mark, entry);
    this.watchers.changed(task);
    this.#services.onChange(this, task);
    return true;
  }

  #setJob(task: Task, job: MailboxEntry): void {
    const { exchange, deadlines } = this.#services;
    const old = task.findJob();
    this.forgetJob(task);
    if (old !== null) this.home.remove(old);
    task.job = job.offset;
    this.byJob.add(job.offset, task);
    deadlines.push(task, job.followClock(exchange.wall.shift).deadline - exchange.wall.shift);
  }

  /** Shows a safe message to readers. */
  #apply(task: Task, mark: Mark, entry: MailboxEntry): void {
    const replaces = mark.task.replace !== undefined;
    if ((replaces || this.#replacements !== null) && task.safe === null && !task.isGone) {
      this.replacements.add(task);
      if (replaces && task.isOwn) this.replacements.cancelEarlier(task);
    }
    if (task.safe === null || mark.task.steps > task.safe.steps) {
      this.#gauge(task, -1);
      if (task.isGone) task.safe = mark.task;
      else this.lists.update(task, task.withUsage(mark.task));
      this.#gauge(task, 1);
    }
    if (mark.tally !== undefined) {
      task.tallies ??= new Tallies();
      const old = task.tallies.set(mark.tally, entry);
      if (old !== undefined) this.home.remove(old);
      task.safe = task.withUsage(task.safe!);
      return;
    }
    if (mark.kind === 'input') this.replace(task, 'input', entry);
    else if (mark.kind === 'seen') this.replace(task, 'seen', entry);
    else if (mark.kind !== undefined) {
      const dropped = task.timeline.add(
        entry,
        mark,
        task.timeline.dependsOnSpace ? this.spaceOf(task) : 'ample',
      );
      for (let i = 0; i < dropped.length; i++) this.home.remove(dropped[i]);
    }
    if (mark.kind !== undefined && !task.isGone) this.begun.update(task);
    if ((mark.checkpoint !== undefined || mark.fresh) && !task.isGone)
      this.promises.applied(task, mark, entry);
    if (mark.kind === 'retry') this.replace(task, 'seen', null);
    if (mark.kind === undefined) passKeyToRetry(task);
    if ((mark.task.sticky !== undefined || this.home.mailbox.hosts !== null) && !task.isGone)
      this.sticky.follow(task);
    if (!isRunning(mark.task)) task.liveText = null;
    else if (mark.textEnd !== undefined) task.liveText?.stored(mark.textEnd);
    if (mark.kind !== undefined)
      task.isRead = mark.isRead === true || (mark.kind === 'seen' && mark.token !== CLEAN_UPS_SUBMITTED);
  }

  /** Open tasks and jobs take more than half of the bytes that the mailbox may have. */
  get #isHalfFull(): boolean {
    const { mailbox } = this.home;
    return !mailbox.hasBytes(mailbox.bytes - mailbox.spareBytes);
  }

  spaceOf({ isOwn, record }: Task): FreeSpace {
    if (!isOwn) return 'ample';
    if (this.#services.writer.isCramped || this.home.storedLimit?.isCramped(record.asker)) return 'cramped';
    return this.#isHalfFull ? 'tight' : 'ample';
  }

  #gauge({ safe }: Task, change: 1 | -1): void {
    const cell = safe === null ? undefined : OPEN_GAUGES[safe.state];
    if (cell !== undefined) this.#services.exchange.counters[cell] += change;
    if (safe !== null && isSuspended(safe)) this.#services.exchange.counters[C.tasksSuspended] += change;
  }

  /** Lets the dormant tasks count towards the metrics and the mailbox's room. Call this when they have changed. */
  countDormant(dormant: DormantTasks | null): void {
    const { counters } = this.#services.exchange;
    for (const [cell, count] of this.#dormantGauges ?? []) counters[cell] -= count;
    this.#dormantGauges = dormant && [
      [C.tasksWaiting, dormant.byState.get('waiting') ?? 0],
      [C.tasksAsking, dormant.byState.get('asking') ?? 0],
      [C.tasksSuspended, dormant.jobs - dormant.delayed],
    ];
    for (const [cell, count] of this.#dormantGauges ?? []) counters[cell] += count;
    this.begun.countDormant(dormant?.bytes ?? 0, dormant?.steps ?? 0);
  }

  // Messages that leave.

  replace(task: Task, part: 'input' | 'seen', entry: MailboxEntry | null): void {
    if (task[part] !== null) this.home.remove(task[part]);
    task[part] = entry;
  }

  forgetJob(task: Task): void {
    this.byJob.delete(task.job);
    this.#services.deadlines.delete(task);
    task.job = 0;
  }

  /** Takes a task out of the index, and leaves its messages. */
  forget(task: Task): void {
    this.forgetJob(task);
    this.begun.forget(task);
    this.promises.forget(task);
    this.sticky.forget(task);
    this.#replacements?.remove(task);
    this.#services.archive.archiver.withRows.delete(task);
    this.#gauge(task, -1);
    if (!task.isGone) this.lists.delete(task);
    this.byAddress.delete(task.record.address);
    this.#archivedKeys.left(task.record.address);
    this.#services.finished.forget(task);
    this.watchers.changed(task);
  }

  /** Removes a task with its messages. */
  drop(task: Task): void {
    const job = task.findJob();
    this.forget(task);
    releaseKey(task);
    if (job !== null) this.home.remove(job);
    for (const entry of task.kept) this.home.remove(entry);
  }
}

/** A new task with the id of a deleted one may have another input, so it must not get the old subtasks' results. */
function isOfEarlierParent({ head, record, writes }: Task, parentAt: number): boolean {
  return (
    (head.parentAt ?? parentAt) < parentAt &&
    hasEnded(record) &&
    record.endedAt! <= parentAt &&
    writes.length === 0
  );
}

/** Whether the event was copied for a fork that a crash has cut short, and another task has its address now. */
function isLeftOver({ origin, task }: Mark, head: Head): boolean {
  return origin !== undefined && task.createdAt !== head.task.createdAt;
}

function isNewTo(task: Task, { kind, task: { steps }, round = 0, tally }: Mark): boolean {
  if (task.isOwn && (task.job !== 0 || task.writes.length > 0 || hasEnded(task.record))) return false;
  if (kind === undefined) return task.job === 0 || round > 0;
  if (tally !== undefined) return isNewer(tally, task.tallyOf(tally.of));
  if (kind === 'input' || kind === 'seen') return steps >= task.record.steps;
  return steps > (task.timeline.all.at(-1)?.n ?? 0);
}
