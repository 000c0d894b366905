/**
 * One task at its home. Calls are decided by `head`, which includes the events that are still being stored. Readers
 * see only `safe`, which is as safe as an acked message.
 */
import type { ErrorCode } from '../../../lib/errors.js';
import { isStopped } from '../../../lib/wire/stops.js';
import { callsForCleanUps, isCleanUp, type TaskRecord, type Wait } from '../../../lib/wire/task.js';
import { isGeneratedId } from '../../../lib/wire/task-ids.js';
import { type CallUsage, hasLimit } from '../../../lib/wire/usage.js';
import type { HeapItem } from '../../base/queues/deadline-heap.js';
import type { Tally } from '../../live/control/task-query.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { type Head, type Mark, readMark } from '../../stored/marks/mark.js';
import type { Trigger } from './life.js';
import type { LiveText } from './live-text.js';
import { type Tallies, withCall } from './tallies.js';
import { type KeptEvent, NO_MESSAGE, type TextPosition, Timeline, textAfter } from './timeline.js';

/** A message of the task that is not safe yet. */
export interface Write {
  readonly task: Task;
  readonly mark: Mark;
  readonly offset: number;
  /** The head that holds again if the journal refuses the message. Null for the first message. */
  readonly before: Head | null;
  /** Set when the message enters the mailbox. With `replicas: 2` the copy has it then. */
  entry: MailboxEntry | null;
  /** The writer's result, once it has one. Only JOURNAL_FULL means that the message is gone. */
  result: ErrorCode | 'stored' | null;
  isSafe: boolean;
}

/** A call that waits for a change of its task. See watchers.ts. */
export interface Watcher extends HeapItem {
  readonly task: Task;
  /** Called at each change, and with `isDue` when its time is over. Returns whether it waits on. */
  look(isDue: boolean): boolean;
}

export interface Sleeper extends HeapItem {
  readonly task: Task;
  /** The number of the event `suspended`. */
  readonly n: number;
  /** The subtasks that it waits for, until one has woken it. */
  children: readonly Wait[];
  /** When it wakes although some of them are open (monotonic ms). Infinity until one has ended. */
  wakeAt: number;
}

/** What one begun task has stored. */
export interface Footprint {
  bytes: number;
  messages: number;
  /**
   * The sizes of its subtasks' inputs by address, until its worker has seen their end. A restart or a takeover forgets
   * them until the next replay.
   */
  subtasks: Map<string, number> | null;
}

/**
 * Where a task is on its way from memory to the archive. The usual way is `open`, `closing`, `queued`, `gone`. finished.ts moves it along.
 */
export type Stage =
  /** It has not ended, or its end is not safe yet. A retry leads back here from each stage in memory. */
  | 'open'
  /** Its end is safe, but its home still writes to it: its clean-ups are being submitted, its account is open, or it `awaitsRetry`. */
  | 'closing'
  /** It waits for the next batch of the archive. From here on, it can be evicted. */
  | 'queued'
  /** It can be evicted, but not yet archived: it has a duty left, or the node of its mailbox's copy did not answer. */
  | 'delayed'
  /** The archive of its mailbox's copy has refused it. It stays for a takeover to find, until that archive works or it is evicted. */
  | 'uncopied'
  /** It is too large for the archive, and stays in memory until it is evicted. */
  | 'oversized'
  /** It has left the memory of this home: it was archived, evicted or deleted, or its mailbox has moved. */
  | 'gone'
  /** It was loaded from the archive for a call. It is in no index, and takes no event. */
  | 'archived';

/** Work that a home does for a task with other homes. A restart repeats it only for the tasks in memory. */
export type Duty = 'cancelSubtasks' | 'submitCleanUps' | 'reportUsage' | 'wakeParent' | 'keepAccount';

let tasks = 0;

export class Task implements HeapItem {
  /** No other task of this process has it. */
  readonly serial: number = ++tasks;
  readonly home: Home;
  head: Head;
  safe: TaskRecord | null = null;
  stage: Stage = 'open';
  /** Null while there are none. The same duty may run twice, for two rounds of the task. */
  duties: Duty[] | null = null;
  readonly writes: Write[] = [];
  /** The triggers that its mailbox has reported, until their events are safe. Null if there are none. See settling.ts. */
  reported: Trigger[] | null = null;
  /** The offset of its job, or 0. The mailbox replaces the objects of waiting messages. */
  job = 0;
  readonly timeline = new Timeline();
  /** Null unless it is open, and has stored an event that lasts. See begun-work.ts. */
  footprint: Footprint | null = null;
  /** Null until the running attempt sends text. */
  liveText: LiveText | null = null;
  /** The payload of a finished task: a message `input` for its retry, or the former job of one that is done. */
  input: MailboxEntry | null = null;
  /** The message that notes that the result was read, or that the clean-ups are submitted. */
  seen: MailboxEntry | null = null;
  isRead = false;
  /** The usage of this task and of those below it. Null until the first model call. */
  tallies: Tallies | null = null;
  /** A budget has refused the attempt `run`, or else has failed one of its subtasks. */
  overBudget: {
    readonly run: string | undefined;
    readonly message: string;
    readonly wasRefused: boolean;
  } | null = null;
  /** Null while no call waits. */
  watchers: Watcher[] | null = null;
  /** Reads of its asker that wait. */
  readers = 0;
  /** The children that its attempt waits for, by address. Null until the first. */
  awaited: Set<string> | null = null;
  /** For a task with a key or a tenant's limit: the attempt whose handler may still run, and its job. */
  handler: { readonly run: string; readonly key: string; readonly job: number; freePlace?(): void } | null =
    null;
  /** The placeholder that holds its key while it is stopped. See stopped-keys.ts. */
  keyHolder: MailboxEntry | null = null;
  /** For a finished subtask: the earliest time from which its age counts. Null until its parent has ended. */
  releasedAt: number | null = null;
  /** Set while its job follows a suspension. See waking.ts. */
  sleeper: Sleeper | null = null;
  /** Its parent is suspended until it ends. A restart forgets that until the parent's home looks again. */
  isAwaited = false;
  /** This home has written or restored it. Messages from another home then add nothing. */
  isOwn = false;
  /** In the stage `archived`: the number of its row. */
  archiveSeq: number | null = null;
  /** See `Listed` in task-lists.ts. */
  unlistedKey = 0;
  heapAt = -1;

  constructor(home: Home, head: Head) {
    this.home = home;
    this.head = head;
  }

  get record(): TaskRecord {
    return this.head.task;
  }

  get isGone(): boolean {
    return this.stage === 'gone';
  }

  /** It is finished, and only waits to leave the memory. */
  get isClosed(): boolean {
    const { stage } = this;
    return stage === 'queued' || stage === 'delayed' || stage === 'uncopied' || stage === 'oversized';
  }

  /** It has stopped, and must stay in its mailbox. See stops.ts. */
  get awaitsRetry(): boolean {
    return this.keyOfStop !== undefined || this.isStoppedWithDependents;
  }

  /** The ordering key of a task that has stopped, and can be retried. */
  get keyOfStop(): string | undefined {
    return (isStopped(this.record) && this.input?.key) || undefined;
  }

  /** It has stopped, and has subtasks or clean-ups. */
  get isStoppedWithDependents(): boolean {
    return (
      isStopped(this.record) && this.timeline.all.some((event) => event.kind === 'child' || isCleanUp(event))
    );
  }

  hasDuty(duty: Duty): boolean {
    return this.duties?.includes(duty) === true;
  }

  /** The number of the event with this token, safe or not. */
  numberOfToken(token: string): number | undefined {
    return (
      this.timeline.numberOf(token) ?? this.writes.find(({ mark }) => mark.token === token)?.mark.task.steps
    );
  }

  /** The mark of that event. */
  markOfToken(token: string): Mark | undefined {
    const event = this.timeline.find(this.timeline.numberOf(token));
    if (event !== undefined) return readMark(event.entry) ?? undefined;
    return this.writes.find(({ mark }) => mark.token === token)?.mark;
  }

  /** A subtask whose parent may still be open. A later attempt of that parent would run a missing child again. */
  get isNeededByParent(): boolean {
    return this.record.parent !== null && this.releasedAt === null;
  }

  /** A subtask that must not be evicted. A durable parent reads its results again whenever it resumes. */
  get isKeptForParent(): boolean {
    return this.isNeededByParent && (!this.isRead || this.head.hasDurableParent === true);
  }

  /** Somebody may still ask for this finished task: for its unread result, by its chosen id, or in a retry of its parent. */
  get mayBeAskedFor(): boolean {
    const { id, parent } = this.record;
    return !this.isRead || (parent === null ? !isGeneratedId(id) : (this.releasedAt ?? 0) > 0);
  }

  /** Its parent needs its result now. */
  get holdsUpParent(): boolean {
    return this.isNeededByParent && (this.readers > 0 || this.isAwaited);
  }

  get waitsForChild(): boolean {
    return this.awaited !== null && this.awaited.size > 0;
  }

  /** The clean-ups that its end calls for, whether they are submitted or not. A fresh retry discards the earlier ones. */
  get dueCleanUps(): KeptEvent[] {
    const { record, timeline } = this;
    if (!callsForCleanUps(record)) return [];
    return timeline.all.filter((event) => event.n > timeline.freshRetry && isCleanUp(event));
  }

  /** Where the stored text of the latest attempt ends, safe or not. */
  get storedText(): TextPosition {
    return this.writes.reduce((text, { mark }) => textAfter(text, mark), this.timeline.text);
  }

  /** The latest tally of the task with this address, safe or not. */
  tallyOf(address: string): Tally | undefined {
    const write = this.writes.findLast(({ mark }) => mark.tally?.of === address);
    return write?.mark.tally ?? this.tallies?.all.get(address)?.tally;
  }

  /** Its own tally after one more call. */
  tallyWith(usage: CallUsage): Tally {
    const of = this.record.address;
    const before = this.tallyOf(of);
    return { ...before, of, models: withCall(before?.models ?? {}, usage) };
  }

  /** The tasks below it that have a tally here, safe or not. Under its budget, each has one from its start. */
  get tasksBelow(): number {
    const { tallies, record, writes } = this;
    const unsafe = new Set(writes.flatMap(({ mark }) => mark.tally?.of ?? []));
    const added = [...unsafe].filter((of) => of !== record.address && !tallies?.all.has(of));
    return (tallies?.countBelow(record.address) ?? 0) + added.length;
  }

  /** A safe record as readers get it. */
  withUsage(record: TaskRecord): TaskRecord {
    const { tallies } = this;
    if (tallies === null) return record;
    const tasks = hasLimit(record.budget) ? tallies.countBelow(record.address) : undefined;
    return { ...record, usage: { ...tallies.usage, tasks } };
  }

  /** Its job, if the mailbox has it. */
  findJob(): MailboxEntry | null {
    return this.home.mailbox.find(this.job);
  }

  /** The kept messages. The last event comes last, so a crash in the middle of their removal leaves the task ended. */
  get kept(): MailboxEntry[] {
    const kept: MailboxEntry[] = [];
    if (this.seen !== null) kept.push(this.seen);
    if (this.input !== null) kept.push(this.input);
    if (this.tallies !== null) for (const { entry } of this.tallies.all.values()) kept.push(entry);
    const { all } = this.timeline;
    for (let i = 0; i < all.length; i++) if (all[i].entry !== NO_MESSAGE) kept.push(all[i].entry);
    return kept;
  }
}
