/** The order in which the messages of each key entered a lane, or began their delay. It goes by offsets, because packed messages have no object. */
import type { MailboxEntry } from './mailbox-entry.js';

interface Place {
  readonly offset: number;
  previous: Place | null;
  next: Place | null;
  /** The message, if its turn came before that of `previous`. It is then in no queue. */
  deferred: MailboxEntry | null;
}

export class KeyOrder {
  readonly #byOffset = new Map<number, Place>();
  readonly #lastByKey = new Map<string, Place>();

  add(key: string, offset: number): void {
    if (key === '') return;
    const place: Place = { offset, previous: this.#lastByKey.get(key) ?? null, next: null, deferred: null };
    if (place.previous !== null) place.previous.next = place;
    this.#lastByKey.set(key, place);
    this.#byOffset.set(offset, place);
  }

  *offsetsOf(key: string): Generator<number> {
    for (let place = this.#lastByKey.get(key) ?? null; place !== null; place = place.previous)
      yield place.offset;
  }

  isFirst(entry: MailboxEntry): boolean {
    return this.#placeOf(entry)?.previous == null;
  }

  isDeferred(entry: MailboxEntry): boolean {
    return this.#placeOf(entry)?.deferred === entry;
  }

  defer(entry: MailboxEntry): void {
    this.#placeOf(entry)!.deferred = entry;
  }

  /** Returns the deferred message that is now the first of its key, or null. */
  remove(entry: MailboxEntry): MailboxEntry | null {
    const place = this.#placeOf(entry);
    if (place === undefined) return null;
    const { previous, next } = place;
    this.#byOffset.delete(entry.offset);
    if (previous !== null) previous.next = next;
    if (next !== null) next.previous = previous;
    else if (previous !== null) this.#lastByKey.set(entry.key, previous);
    else this.#lastByKey.delete(entry.key);
    if (previous !== null || next === null) return null;
    const { deferred } = next;
    next.deferred = null;
    return deferred;
  }

  /** A returned message has no place, because it holds its key already. */
  #placeOf({ key, offset }: MailboxEntry): Place | undefined {
    return key === '' ? undefined : this.#byOffset.get(offset);
  }
}
