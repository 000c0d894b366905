/**
 * Says which finished task must leave a shard's memory next. Usually archiver.ts then moves it to disk. While that fails,
 * tasks are dropped in this order: read tasks, then read subtasks of open parents, then unread tasks, and the oldest of
 * each first. A task that `mayBeAskedFor` stays until `taskAge` is over, and takes the room of new work as an open one
 * does. Two kinds are never evicted: a large result that its asker is fetching, and a subtask that `isKeptForParent`.
 */

import { FleetingMap } from '../../../lib/queues/fleeting-map.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { Strides } from '../../base/queues/chores.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Journal } from '../../stored/journal/journal.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { MailboxWriter } from '../../stored/mailboxes/mailbox-writer.js';
import { inPartsOf } from '../../stored/mailboxes/part-frames.js';
import type { Forward } from '../forward.js';
import { isDone } from '../life/life.js';
import type { Task } from '../life/task.js';
import { AskerPortions } from '../space/asker-portions.js';
import { Parents } from './parents.js';

/** Read tasks are evicted when less than this fraction of the node's journal is free. That keeps compaction cheap. */
const FREE_FOR_READ = 0.5;
/** Unread ones are evicted below this fraction. A mailbox can refuse messages from a quarter on, see `ROOM_FACTOR`. */
const FREE_FOR_UNREAD = 0.3;
/** Finished tasks keep this fraction all the same. Otherwise a result would vanish as it arrives, while jobs fill the journal. */
const FOR_NEWEST = 1 / 64;
/** With its part of the task, each message takes about 700 bytes of the shard's heap. */
const MAX_MESSAGES = 400_000;
/** The most exemptions that one check ends. */
const AGED_PER_CHECK = 8192;
/** An asker that has learnt of a large result has this long to fetch it (ms). */
export const FETCH_TIME = 60_000;

interface Place {
  readonly task: Task;
  heapAt: number;
}

class Order {
  readonly read = new DeadlineHeap<Place>();
  /** Read subtasks of open parents. They do not age. */
  readonly readChildren = new DeadlineHeap<Place>();
  readonly unread = new DeadlineHeap<Place>();
  /** The number of tasks that `exempt` has taken out of this order. */
  exempted = 0;

  get size(): number {
    return this.read.size + this.readChildren.size + this.unread.size;
  }

  get first(): Task | null {
    return (this.read.peek() ?? this.readChildren.peek() ?? this.unread.peek())?.task ?? null;
  }

  add(task: Task, endedAt: number): Place {
    const place = { task, heapAt: -1 };
    (task.isNeededByParent ? this.readChildren : task.isRead ? this.read : this.unread).push(place, endedAt);
    return place;
  }

  delete(place: Place): void {
    if (!this.read.delete(place) && !this.readChildren.delete(place)) this.unread.delete(place);
  }
}

interface Evictable {
  readonly task: Task;
  readonly endedAt: number;
  readonly inShard: Place;
  readonly inMailbox: Place;
  readonly messages: number;
  readonly bytes: number;
}

export class Eviction {
  readonly #exchange: Exchange;
  readonly #maxAge: number;
  /** By the task's `serial`. */
  readonly #evictable = new FleetingMap<number, Evictable>();
  readonly #inShard = new Order();
  readonly #ofAskers = new AskerPortions();
  readonly #inMailbox = new WeakMap<Home, Order>();
  /** The tasks whose result is being fetched, each with the end of its time. The oldest come first. */
  readonly #fetching = new Map<Task, number>();
  /** The exempt tasks by their end, and their places there. The limits on open tasks bound both. */
  readonly #exempt = new DeadlineHeap<Place>();
  readonly #exemptPlaces = new Map<Task, Place>();
  readonly #parents: Parents;
  #messages = 0;
  #bytes = 0;

  /** `maxAge` is in milliseconds. */
  constructor(exchange: Exchange, maxAge: number, forward: Forward) {
    this.#exchange = exchange;
    this.#maxAge = maxAge;
    this.#parents = new Parents(forward, maxAge, (child, parent) => this.#parentEnded(child, parent));
  }

  /** Call this when the task has become closed or is no longer so, and when it has been read. */
  update(task: Task): void {
    this.#delete(task);
    this.#endExemption(task);
    if (task.record.parent !== null) {
      if (task.isClosed && task.isNeededByParent) this.#parents.watch(task);
      else this.#parents.unwatch(task);
    }
    // A task that is left out counts towards the limits of its mailbox, as an open one does.
    if (task.isClosed && !task.isKeptForParent && !this.#fetching.has(task)) this.#add(task);
  }

  #add(task: Task): void {
    const { home, kept } = task;
    const { wall } = this.#exchange;
    // These times leave out clock changes.
    const storedAt = (kept.at(-1)?.followClock(wall.shift).storedAt ?? 0) - wall.shift;
    const endedAt = Math.max(storedAt, task.releasedAt ?? 0);
    if (!this.#inMailbox.has(home)) this.#inMailbox.set(home, new Order());
    const evictable = {
      task,
      endedAt,
      inShard: this.#inShard.add(task, endedAt),
      inMailbox: this.#inMailbox.get(home)!.add(task, endedAt),
      messages: kept.length,
      bytes: kept.reduce((sum, entry) => sum + entry.size + (inPartsOf(entry)?.length ?? 0), 0),
    };
    this.#evictable.set(task.serial, evictable);
    this.#ofAskers.add(task, evictable.bytes);
    this.#count(home, evictable, 1);
  }

  #delete(task: Task): void {
    const evictable = this.#evictable.get(task.serial);
    if (evictable === undefined) return;
    this.#evictable.delete(task.serial);
    this.#inShard.delete(evictable.inShard);
    this.#inMailbox.get(task.home)!.delete(evictable.inMailbox);
    this.#ofAskers.delete(task);
    this.#count(task.home, evictable, -1);
  }

  /** Call this for a surplus task that the archive cannot take. Returns true if it must stay, and is no longer surplus. */
  exempt(task: Task): boolean {
    const { endedAt } = this.#evictable.get(task.serial)!;
    if (!task.mayBeAskedFor || endedAt <= this.#tooOld) return false;
    this.#delete(task);
    const place = { task, heapAt: -1 };
    this.#exempt.push(place, endedAt);
    this.#exemptPlaces.set(task, place);
    this.#inMailbox.get(task.home)!.exempted++;
    return true;
  }

  #endExemption(task: Task): void {
    const place = this.#exemptPlaces.get(task);
    if (place === undefined) return;
    this.#exemptPlaces.delete(task);
    this.#exempt.delete(place);
    this.#inMailbox.get(task.home)!.exempted--;
  }

  exemptedIn(home: Home): number {
    return this.#inMailbox.get(home)?.exempted ?? 0;
  }

  /** A task that had ended by this time is past `taskAge`. */
  get #tooOld(): number {
    const { wall } = this.#exchange;
    return wall.now() - wall.shift - this.#maxAge;
  }

  isBeingFetched(task: Task): boolean {
    return this.#fetching.has(task);
  }

  /** The parent has asked for this child again. So it is open, even if it had ended before a retry. */
  keepForParent(child: Task): void {
    if (child.releasedAt !== null) this.#setReleased(child, null);
  }

  /** Unless the parent is done, a retry may need the child for as long as the parent's record lasts. */
  #parentEnded(child: Task, parent: TaskRecord | null): void {
    const { wall } = this.#exchange;
    const endedAt = Math.min(wall.now(), parent?.endedAt ?? Number.POSITIVE_INFINITY);
    this.#setReleased(child, parent && isDone(parent) ? 0 : endedAt - wall.shift);
  }

  #setReleased(child: Task, releasedAt: number | null): void {
    child.releasedAt = releasedAt;
    this.update(child);
  }

  /** See `AskerPortions.recount`. */
  recount(): Strides {
    return this.#ofAskers.recount(this.#evictable.values());
  }

  /** The task is gone. */
  forget(task: Task): void {
    this.#fetching.delete(task);
  }

  /** The asker is learning of the end. If the result is in parts, the task stays until they have been fetched. */
  keepWhileFetched(task: Task): void {
    const last = task.timeline.all.at(-1);
    if (last === undefined || task.isGone || this.#fetching.has(task)) return;
    if (!task.home.payloads?.awaitFetch(last.entry, () => this.#endFetch(task))) return;
    this.#fetching.set(task, this.#exchange.clock + FETCH_TIME);
    this.update(task);
  }

  /** Call this periodically. */
  check(): void {
    this.#parents.check();
    const tooOld = this.#tooOld;
    for (let left = AGED_PER_CHECK; left > 0 && this.#exempt.hasDue(tooOld); left--)
      this.update(this.#exempt.peek()!.task);
    for (const [task, until] of this.#fetching) {
      if (until > this.#exchange.clock) return;
      this.#endFetch(task);
    }
  }

  #endFetch(task: Task): void {
    if (this.#fetching.delete(task)) this.update(task);
  }

  #count({ mailbox }: Home, { messages, bytes }: Evictable, change: 1 | -1): void {
    this.#messages += change * messages;
    this.#bytes += change * bytes;
    mailbox.spareBytes += change * bytes;
    mailbox.spareMessages += change * messages;
  }

  /** The next task that exceeds the limits of its mailbox. There a finished task counts as one message. */
  surplusOf(home: Home): Task | null {
    const order = this.#inMailbox.get(home);
    const { jobs, bytes, policy } = home.mailbox;
    const isOver = jobs + (order?.size ?? 0) > policy.maxMessages || bytes > policy.maxBytes;
    return isOver ? (order?.first ?? null) : null;
  }

  /** The next task that is too old, or exceeds the limits of its asker, the shard and the node. */
  surplus(
    { room, size, disk }: Journal,
    writer: Pick<MailboxWriter, 'isCramped' | 'expectsTakeover'>,
  ): Task | null {
    if (this.#evictable.size === 0) return null;
    const { settings, memory } = this.#exchange;
    const order = this.#inShard;
    const { read, readChildren, unread } = order;
    const tooOld = this.#tooOld;
    if (unread.hasDue(tooOld)) return unread.peek()!.task;
    const most = Math.min(MAX_MESSAGES, (settings.taskMessages ?? Number.POSITIVE_INFINITY) / 2);
    if (this.#messages > most || read.hasDue(tooOld)) return order.first;
    if (memory.isShort && read.size + readChildren.size > 0) return order.first;
    const { surplus } = this.#ofAskers;
    if (surplus !== undefined) return surplus;
    if (this.#evictable.size === 1) return null;
    if (disk.mustEvictFinished(this.#bytes, read.size > 0) && !writer.expectsTakeover) return order.first;
    const keepsMuch = writer.isCramped || this.#bytes > (size * FOR_NEWEST) / settings.shards;
    return keepsMuch && room < size * (read.size > 0 ? FREE_FOR_READ : FREE_FOR_UNREAD) ? order.first : null;
  }
}
