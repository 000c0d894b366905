/**
 * What a large copy knows of its tasks: which messages each has, and what it waits for. The copy gathers that while its
 * home is well, so that a takeover need not read the tasks that only wait. dormant-tasks.ts loads those later.
 */
import { LargeMap } from '../../../lib/large-map.js';
import { AWAITED } from '../../../lib/wire/checkpoint-names.js';
import { promiseEventOf, shortNameIn } from '../../../lib/wire/promise-waits.js';
import { secretOf } from '../../../lib/wire/stand-in.js';
import type { Suspension, TaskState } from '../../../lib/wire/task.js';
import type { Strides } from '../../base/queues/chores.js';
import type { HeapItem } from '../../base/queues/deadline-heap.js';
import type { WallClock } from '../../base/runtime/wall-clock.js';
import type { CopiedEntries } from '../mailbox-queue/copied-entries.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { OffsetIndex } from '../mailbox-queue/offset-index.js';
import type { Party } from '../mailbox-queue/party.js';
import { type Mark, partyOf, readMark } from '../marks/mark.js';
import { inPartsOf, isPart, placeOfPart } from './part-frames.js';

/** Messages that are loaded together. */
export class Bundle {
  /** The address of a task, or the secret of a payload. */
  readonly name: string;
  /** Some may have left, because a search for each would be slow in a task with much text. */
  offsets: number[] = [];
  count = 0;

  constructor(name: string) {
    this.name = name;
  }
}

export class TaskSummary extends Bundle implements HeapItem {
  readonly asker: string;
  readonly #createdAt: number;
  /** The size of its messages and their parts. */
  bytes = 0;
  /** The offsets of its job and of its latest event. Each is 0 if that message is missing. */
  job = 0;
  latest = 0;
  steps = 0;
  /** The ordering key of its job, and that job's times without clock changes. */
  key = '';
  readyAt = 0;
  deadline = 0;
  suspended: Suspension | undefined;
  state: TaskState = 'waiting';
  /** An earlier task of its address has left messages here. */
  isMixed = false;
  /** It has a parent or a named budget, which may not have heard of its last event. */
  hasListener = false;
  conversation: string | null = null;
  /** Null unless its tenant has a limit. */
  party: Party | null = null;
  /** The secrets of its payloads in parts. */
  secrets: string[] | null = null;
  /** By the id of each open wait: the short name of its promise. */
  promises: Map<string, string> | null = null;
  heapAt = -1;

  constructor({ task }: Mark) {
    super(task.address);
    this.asker = task.asker;
    this.#createdAt = task.createdAt;
  }

  add(entry: MailboxEntry, mark: Mark): void {
    const { kind, task, checkpoint } = mark;
    const standIn = inPartsOf(entry);
    this.bytes += entry.size + (standIn?.length ?? 0);
    this.isMixed ||= task.createdAt !== this.#createdAt;
    if (standIn !== null) {
      this.secrets ??= [];
      this.secrets.push(secretOf(standIn.address));
    }
    if (checkpoint !== undefined) this.#followPromise(checkpoint.name);
    if (kind === undefined) {
      this.job = entry.offset;
      this.key = entry.key;
      this.readyAt = entry.readyAt - entry.clockShift;
      this.deadline = entry.deadline - entry.clockShift;
      this.hasListener = task.parent !== null || task.budget?.name !== undefined;
      this.conversation = task.conversation;
      this.party = task.tenantConcurrency === undefined ? null : partyOf(mark);
    }
    if (kind === 'tally' || kind === 'input' || kind === 'seen' || task.steps < this.steps) return;
    this.latest = entry.offset;
    this.steps = task.steps;
    this.suspended = task.suspended;
    this.state = task.state;
  }

  #followPromise(checkpoint: string): void {
    const event = promiseEventOf(checkpoint);
    if (event?.prefix === AWAITED)
      this.promises = (this.promises ?? new Map()).set(event.id, shortNameIn(checkpoint));
    else if (event !== null) this.promises?.delete(event.id);
  }

  delete({ offset, size }: MailboxEntry): void {
    this.bytes -= size;
    if (offset === this.job) this.job = 0;
    if (offset === this.latest) this.latest = 0;
  }
}

/** The messages of the copy bound all collections. */
export class TaskCatalog {
  /** By address. */
  readonly tasks = new LargeMap<string, TaskSummary>();
  /** By secret: the parts of each large payload. */
  readonly payloads = new LargeMap<string, Bundle>();
  /** Plain jobs, schedules, links and the like. */
  readonly others = new Bundle('');
  /** Whether any task has had a tenant with a limit. */
  hasLimits = false;
  readonly #byOffset = new OffsetIndex<Bundle>();
  readonly #mailbox: string;
  /** The catalog has all messages below this offset. */
  #end = 0;

  constructor(mailbox: string) {
    this.#mailbox = mailbox;
  }

  has(offset: number): boolean {
    return this.#byOffset.get(offset) !== undefined;
  }

  /** Whether the message is known to be a job or event of a task, or a part. */
  isOfTask(offset: number): boolean {
    return (this.#byOffset.get(offset) ?? this.others) !== this.others;
  }

  /** Reads the next messages that are `age` ms old. Returns false if younger ones are left. */
  *extend(entries: CopiedEntries, wall: WallClock, age: number): Strides<boolean> {
    const storedBy = age === 0 ? Number.POSITIVE_INFINITY : wall.now() - age;
    for (let offset = entries.next(this.#end); offset < entries.end; offset = entries.next(this.#end)) {
      const entry = entries.peek(offset)!;
      if (entry.followClock(wall.shift).storedAt > storedBy) return false;
      this.#end = offset + 1;
      this.add(entry);
      yield;
    }
    return true;
  }

  /** Call this for each message that the copy gets. A new one waits for `extend`, because most leave within moments. */
  add(entry: MailboxEntry): void {
    if (entry.offset >= this.#end) return;
    const bundle = this.#bundleFor(entry);
    bundle.offsets.push(entry.offset);
    bundle.count++;
    this.#byOffset.set(entry.offset, bundle);
  }

  #bundleFor(entry: MailboxEntry): Bundle {
    if (isPart(entry.bytes, entry.start, entry.end))
      return this.payloads.getOrInsertComputed(placeOfPart(entry).secret, (secret) => new Bundle(secret));
    const mark = readMark(entry, this.#mailbox);
    if (mark?.task === undefined) return this.others;
    const task = this.tasks.getOrInsertComputed(mark.task.address, () => new TaskSummary(mark));
    task.add(entry, mark);
    this.hasLimits ||= task.party !== null;
    return task;
  }

  /** Call this for each message that leaves the copy. */
  delete(entry: MailboxEntry): void {
    const bundle = this.#byOffset.get(entry.offset);
    if (bundle === undefined) return;
    this.#byOffset.delete(entry.offset);
    if (bundle instanceof TaskSummary) bundle.delete(entry);
    if (--bundle.count === 0) this.#forget(bundle);
    if (bundle.offsets.length > 2 * bundle.count) bundle.offsets = this.offsetsOf(bundle);
  }

  #forget(bundle: Bundle): void {
    (bundle instanceof TaskSummary ? this.tasks : this.payloads).delete(bundle.name);
  }

  offsetsOf(bundle: Bundle): number[] {
    return bundle.offsets.filter((offset) => this.#byOffset.get(offset) === bundle);
  }

  /** Notes that a new home has loaded the message. Returns false if it has done so before. */
  take(offset: number): boolean {
    const isListed = this.has(offset);
    this.#byOffset.delete(offset);
    return isListed;
  }

  /** In order. The catalog may change between two of them. */
  offsets(): Iterable<number> {
    return this.#byOffset.keys();
  }
}
