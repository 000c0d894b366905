/**
 * The deadlines of a mailbox's messages: what is over, and what is to be handed out ahead of its turn because it soon will be,
 * earliest deadline first (Liu and Layland, 1973). All times here leave out clock changes, see `MailboxEntry.followClock`.
 */
import { DeadlineHeap } from './deadline-heap.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';

/** From so many milliseconds before its deadline on a message may be handed out ahead of its turn. */
export const HORIZON = 1000;
/** Messages that are passed over to find one that is urgent: those behind have their turn when the next is handed out. */
const PASSED = 1000;

export class Deadlines {
  readonly #ahead: DeadlineHeap<MailboxEntry>;
  /** Within the horizon, and not ready when it was their turn: with a consumer, or parked. They come back to the front of their lane. */
  readonly #passed: DeadlineHeap<MailboxEntry>;

  constructor() {
    this.#ahead = new DeadlineHeap();
    this.#passed = new DeadlineHeap();
  }

  add(entry: MailboxEntry): void {
    this.#ahead.push(entry, entry.deadline - entry.clockShift);
  }

  /** The message has left the mailbox. */
  delete(entry: MailboxEntry): void {
    if (!this.#ahead.delete(entry)) this.#passed.delete(entry);
  }

  /** The message that is ready and must be gone first, if that is soon; it stays. Those with an ordering key keep their turn. */
  urgent(wall: number): MailboxEntry | null {
    for (let passed = 0; passed < PASSED && this.#ahead.first <= wall + HORIZON; passed++) {
      const entry = this.#ahead.peek()!;
      if (entry.state === EntryState.ready && entry.key === '') return entry;
      this.#ahead.pop(wall + HORIZON);
      this.#passed.push(entry, entry.deadline - entry.clockShift);
    }
    return null;
  }

  /** Takes out one whose deadline is over; null when there is none. */
  pop(wall: number): MailboxEntry | null {
    return this.#ahead.pop(wall) ?? this.#passed.pop(wall);
  }

  get first(): number {
    return Math.min(this.#ahead.first, this.#passed.first);
  }
}
