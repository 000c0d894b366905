/** An intrusive doubly linked list of messages. A message is in at most one list, and leaves it in O(1). */
import type { MailboxEntry } from './mailbox-entry.js';

export class EntryList {
  head: MailboxEntry | null = null;
  tail: MailboxEntry | null = null;

  append(entry: MailboxEntry): void {
    entry.previous = this.tail;
    entry.next = null;
    if (this.tail === null) this.head = entry;
    else this.tail.next = entry;
    this.tail = entry;
  }

  /** Moves all entries of `other` to the end of this list. */
  takeAll(other: EntryList): void {
    if (other.head === null) return;
    other.head.previous = this.tail;
    if (this.tail === null) this.head = other.head;
    else this.tail.next = other.head;
    this.tail = other.tail;
    other.head = null;
    other.tail = null;
  }

  prepend(entry: MailboxEntry): void {
    entry.previous = null;
    entry.next = this.head;
    if (this.head === null) this.tail = entry;
    else this.head.previous = entry;
    this.head = entry;
  }

  /** Inserts `entry` before `next`, or at the end when `next` is null. */
  insert(entry: MailboxEntry, next: MailboxEntry | null): void {
    if (next === null) this.append(entry);
    else if (next.previous === null) this.prepend(entry);
    else {
      entry.previous = next.previous;
      entry.next = next;
      next.previous.next = entry;
      next.previous = entry;
    }
  }

  /** `entry` is in this list. */
  remove(entry: MailboxEntry): void {
    if (entry.previous === null) this.head = entry.next;
    else entry.previous.next = entry.next;
    if (entry.next === null) this.tail = entry.previous;
    else entry.next.previous = entry.previous;
    entry.previous = null;
    entry.next = null;
  }
}
