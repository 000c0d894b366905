/**
 * One named budget, as an index of kept messages. Each message has the totals and the portion of at most one task, so
 * one write changes both. The latest message gives the totals. An older one stays while it has the latest portion of a task.
 */
import { Semaphore } from '../../../lib/queues/semaphore.js';
import type { DeadlineHeap, HeapItem } from '../../base/queues/deadline-heap.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Kept } from '../kept/kept-writer.js';
import { totalOf } from '../life/tallies.js';
import { lifeOf, type Portion, reservedBy, type Totals } from './rules.js';

/** A budget expires this long (ms) after its latest change. */
const BUDGET_AGE = 400 * 86_400_000;

/** The mark of a message. */
export interface State {
  readonly version: number;
  /** The time of the write. */
  readonly at: number;
  readonly totals: Totals;
  readonly share?: Portion | undefined;
}

export interface Stored extends HeapItem {
  readonly counter: Counter;
  readonly state: State;
  readonly entry: MailboxEntry;
}

export class Counter implements Kept {
  readonly home: Home;
  /** Its changes go one at a time. */
  readonly lock: Semaphore = new Semaphore(1);
  /** The latest message. */
  stored: Stored | null = null;
  pendingWrite: Kept['pendingWrite'] = null;
  /** The version of a write that has failed while its message waits for the copy. Later changes must build on that message. */
  awaited: number | null = null;
  /** When a task last brought a limit. `totals` omits a limit that changes nothing. */
  submittedAt = 0;
  /** By task. */
  readonly #portions = new Map<string, Stored>();
  /** The portions that may have a reservation. */
  readonly #reserving = new Set<Stored>();
  readonly #expiries: DeadlineHeap<Stored>;

  constructor(home: Home, expiries: DeadlineHeap<Stored>) {
    this.home = home;
    this.#expiries = expiries;
  }

  get totals(): Totals | undefined {
    return this.stored?.state.totals;
  }

  /** The latest one comes last, so that a crash in the middle of their removal cannot bring older totals back. */
  get messages(): Stored[] {
    const older = [...this.#portions.values()].filter((one) => one !== this.stored);
    return this.stored === null ? older : [...older, this.stored];
  }

  portionOf(task: string): Portion | undefined {
    return this.#portions.get(task)?.state.share;
  }

  /** The tokens that all tasks but `except` have reserved. */
  reserved(now: number, except?: string): number {
    let sum = 0;
    for (const one of this.#reserving) {
      const { share: portion, at } = one.state;
      const tokens = reservedBy(portion!, now - at);
      if (tokens === 0) this.#reserving.delete(one);
      else if (portion!.task !== except) sum += tokens;
    }
    return sum;
  }

  /** Indexes a message, and removes those that it outdates. After a restart, messages come in any order. */
  add(state: State, entry: MailboxEntry): void {
    const added: Stored = { counter: this, state, entry, heapAt: -1 };
    const latest = this.stored;
    const former = state.share && this.#portions.get(state.share.task);
    if (state.version === this.awaited) this.awaited = null;
    if (latest === null || isLater(state, latest.state)) this.stored = added;
    if (state.share && (former === undefined || isLater(state, former.state))) {
      this.#portions.set(state.share.task, added);
      if (reservedBy(state.share, 0) > 0) this.#reserving.add(added);
    }
    for (const one of new Set([former, latest, added])) if (one) this.#review(one);
  }

  remove(one: Stored): void {
    this.#expiries.delete(one);
    this.#reserving.delete(one);
    if (this.#hasPortion(one)) this.#portions.delete(one.state.share!.task);
    if (this.stored === one) this.stored = null;
    this.home.remove(one.entry);
  }

  #review(one: Stored): void {
    const { share: portion, at } = one.state;
    this.#expiries.delete(one);
    if (!this.#hasPortion(one)) this.#reserving.delete(one);
    if (one === this.stored) this.#expiries.push(one, at + BUDGET_AGE);
    else if (this.#hasPortion(one)) this.#expiries.push(one, at + lifeOf(portion!));
    else this.remove(one);
  }

  #hasPortion(one: Stored): boolean {
    return one.state.share !== undefined && this.#portions.get(one.state.share.task) === one;
  }
}

/** Two nodes may have created the mailbox at once. The home that has counted more then wins. */
function isLater(a: State, b: State): boolean {
  return (totalOf(a.totals.models).calls - totalOf(b.totals.models).calls || a.version - b.version) > 0;
}
