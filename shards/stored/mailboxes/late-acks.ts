/**
 * A message may become a dead letter while a consumer whose lease has ended still works on it. If that consumer
 * acks it, the work is done and the letter goes. Otherwise a replay would do the work again.
 */

import type { Consumer } from '../mailbox-queue/consumer.js';
import type { Mailbox } from '../mailbox-queue/mailbox.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Draft, LetterWriter } from './letter-writer.js';

/** A consumer that never acks may leave any number of letters. Only its latest ones are remembered. */
const MAX_PER_CONSUMER = 1024;

export class LateAcks {
  readonly #letters: LetterWriter;
  /** For each consumer, its letters by the offsets that their messages had. */
  readonly #awaited = new WeakMap<Consumer, Map<number, Draft>>();

  constructor(letters: LetterWriter) {
    this.#letters = letters;
  }

  /** Notes that a message of `mailbox` has become this letter. */
  died(mailbox: Mailbox, { offset, attempts }: MailboxEntry, letter: Draft): void {
    for (const { outcome, consumer: name } of attempts ?? []) {
      if (outcome !== 'timeout') continue;
      for (const consumer of mailbox.consumersNamed(name)) {
        const letters = this.#awaited.get(consumer) ?? new Map<number, Draft>();
        this.#awaited.set(consumer, letters.set(offset, letter));
        if (letters.size > MAX_PER_CONSUMER) letters.delete(letters.keys().next().value!);
      }
    }
  }

  /** Removes the letters among `count` acked messages from `offset` on, and returns their number. */
  acked(consumer: Consumer, offset: number, count: number): number {
    const letters = this.#awaited.get(consumer);
    if (letters === undefined) return 0;
    let removed = 0;
    for (let at = offset; at < offset + count; at++) {
      const letter = letters.get(at);
      if (letter === undefined) continue;
      letters.delete(at);
      if (this.#letters.withdraw(letter)) removed++;
    }
    return removed;
  }
}
