/**
 * A lane with tasks. It has a queue for each asker and tenant with ready messages. Askers take turns, and within an
 * asker its tenants do, so inventing tenants gains an asker nothing. All plain jobs count as one asker.
 *
 * A message whose turn comes while an earlier one of its key is still in the lane is deferred: it leaves its queue,
 * and returns to the front when it is the first of its key.
 *
 * The tasks with a limit have a queue apart from their tenant's other tasks. It takes no turns while that limit is full.
 */
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import { KeyOrder } from './key-order.js';
import type { MailboxEntry } from './mailbox-entry.js';
import { type EntryIndex, ReadyLane } from './ready-lane.js';
import { Rotation } from './rotation.js';
import { ageBeginOf, limitOf, type TenantLimit } from './tenant-limits.js';

/** `fresh` searches at most this many queues. */
const MAX_SEARCHED = 1000;

interface Queue {
  ready: ReadyLane;
  /** Its time in `#byAge`. Infinity while it is empty. */
  since: number;
  heapAt: number;
}

const askerOf = ({ party }: MailboxEntry): string => party?.asker ?? '';
const tenantOf = (entry: MailboxEntry): string => limitOf(entry)?.name ?? entry.party?.tenant ?? '';

export class FairLane {
  readonly #askers: Rotation<Rotation<Queue>>;
  /** The queues of the limits that are full. Null until the first. */
  #held: Map<TenantLimit, Queue> | null = null;
  /** The queues by `ageBeginOf` their first message. */
  readonly #byAge = new DeadlineHeap<Queue>();
  readonly #packable = new Set<ReadyLane>();
  readonly #keys = new KeyOrder();
  readonly #newQueue: () => Queue;

  /** `jobs` is the lane as it was before its first task. */
  constructor(index: EntryIndex, jobs: ReadyLane | null) {
    this.#newQueue = () => ({
      ready: new ReadyLane(index),
      since: Number.POSITIVE_INFINITY,
      heapAt: -1,
    });
    this.#askers = new Rotation(() => new Rotation(this.#newQueue));
    if (jobs?.head == null) return;
    const queue = this.#join(jobs.head);
    queue.ready = jobs;
    jobs.eachKey((key, offset) => this.#keys.add(key, offset));
    this.#grown(queue);
  }

  /** The message whose turn it is. */
  get head(): MailboxEntry | null {
    return this.#askers.first?.first?.ready.head ?? null;
  }

  /** Like `head`, but it also finds a message whose tenant is at its limit. */
  get any(): MailboxEntry | null {
    return this.head ?? this.#held?.values().next().value?.ready.head ?? null;
  }

  /** The oldest among the first messages of all queues. */
  get oldest(): MailboxEntry | null {
    // A task's age may restart while it waits, which leaves its queue too high in the heap.
    for (let queue = this.#byAge.peek(); queue !== null; queue = this.#byAge.peek())
      if (!this.#updateAge(queue)) return queue.ready.head;
    return null;
  }

  fresh(): MailboxEntry | null {
    let searched = 0;
    for (const tenants of this.#askers)
      for (const { ready } of tenants) {
        const entry = ready.fresh();
        if (entry !== null || ++searched === MAX_SEARCHED) return entry;
      }
    return null;
  }

  append(entry: MailboxEntry): void {
    const queue = this.#join(entry);
    this.#keys.add(entry.key, entry.offset);
    queue.ready.append(entry);
    this.#grown(queue);
  }

  prepend(entry: MailboxEntry): void {
    const queue = this.#join(entry);
    queue.ready.prepend(entry);
    this.#grown(queue);
  }

  restore(entry: MailboxEntry): void {
    const queue = this.#join(entry);
    queue.ready.restore(entry);
    this.#grown(queue);
  }

  remove(entry: MailboxEntry): void {
    const isQueued = !this.#keys.isDeferred(entry);
    const next = this.#keys.remove(entry);
    if (isQueued) this.#dequeue(entry);
    if (next !== null) this.prepend(next);
  }

  offsetsOfKey(key: string): Iterable<number> {
    return this.#keys.offsetsOf(key);
  }

  isFirstOfKey(entry: MailboxEntry): boolean {
    return this.#keys.isFirst(entry);
  }

  isDeferred(entry: MailboxEntry): boolean {
    return this.#keys.isDeferred(entry);
  }

  /** Defers the message unless it is the first of its key. Returns whether it did. */
  defer(entry: MailboxEntry): boolean {
    if (this.#keys.isFirst(entry)) return false;
    this.#dequeue(entry);
    this.#keys.defer(entry);
    return true;
  }

  endTurn(entry: MailboxEntry): void {
    this.#askers.endTurn(askerOf(entry))?.endTurn(tenantOf(entry));
  }

  /** Takes the queue of a limit out of the turns, or puts it back. Returns its first message, or null. */
  follow(limit: TenantLimit): MailboxEntry | null {
    const { asker, name, isFull } = limit;
    const queue = isFull ? this.#askers.get(asker)?.takeOut(name) : this.#held?.get(limit);
    if (queue === undefined) return null;
    if (isFull) {
      this.#held ??= new Map();
      this.#held.set(limit, queue);
      this.#leaveIfEmpty(asker);
    } else {
      this.#held!.delete(limit);
      this.#askers.join(asker).putBack(name, queue);
    }
    this.#updateAge(queue);
    return queue.ready.head;
  }

  pack(): number {
    if (this.#packable.size === 0) return 0;
    let work = 0;
    for (const ready of this.#packable) work += ready.pack();
    this.#packable.clear();
    return work;
  }

  #join(entry: MailboxEntry): Queue {
    const limit = limitOf(entry);
    if (!limit?.isFull) return this.#askers.join(askerOf(entry)).join(tenantOf(entry));
    this.#held ??= new Map();
    return this.#held.getOrInsertComputed(limit, this.#newQueue);
  }

  #grown(queue: Queue): void {
    this.#updateAge(queue);
    if (queue.ready.isLong) this.#packable.add(queue.ready);
  }

  #dequeue(entry: MailboxEntry): void {
    const queue = this.#join(entry);
    queue.ready.remove(entry);
    this.#updateAge(queue);
    if (queue.ready.head !== null) return;
    this.#packable.delete(queue.ready);
    const limit = limitOf(entry);
    if (limit?.isFull) this.#held!.delete(limit);
    else {
      this.#askers.get(askerOf(entry))!.leave(tenantOf(entry));
      this.#leaveIfEmpty(askerOf(entry));
    }
  }

  #leaveIfEmpty(asker: string): void {
    if (this.#askers.get(asker)!.first === undefined) this.#askers.leave(asker);
  }

  /** Returns whether the queue's time has changed. */
  #updateAge(queue: Queue): boolean {
    const { head } = queue.ready;
    const since = head === null ? Number.POSITIVE_INFINITY : ageBeginOf(head);
    if (since === queue.since) return false;
    queue.since = since;
    this.#byAge.delete(queue);
    this.#byAge.push(queue, since);
    return true;
  }
}
