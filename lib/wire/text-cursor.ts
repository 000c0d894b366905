/**
 * A live follower gets text twice: in pieces as it is written, and later in stored events. It may also miss pieces. This
 * cursor says what to drop, so that each byte is given once and in order. Browsers load this file.
 */
import type { TaskEvent } from './task.js';

/** Pages and commands show this before text with `gap`. */
export const MISSING_TEXT = '[Some text is missing here.]\n';

export class TextCursor {
  /** The bytes of the attempt's text that the follower has. */
  given: number;
  /** Where the last stored event ended. */
  #stored: number;
  #after: number;

  /** For a follower that resumes: the number of its last event, and its `given`. */
  constructor(after = 0, given = 0) {
    this.#after = after;
    this.given = given;
    this.#stored = given;
  }

  /** Call this for every event. Returns how many of its `size` plain bytes the follower has already. */
  step({ kind, n, textEnd }: Pick<TaskEvent, 'kind' | 'n' | 'textEnd'>, size: number): number {
    // Each worker counts from 0. Its first event may be among those that were dropped.
    if (kind === 'begin' || kind === 'resumed' || n !== this.#after + 1) this.given = this.#stored = 0;
    this.#after = n;
    if (kind !== 'text') return 0;
    // A client may omit the position, and text that 0.1.0 has stored lacks it.
    this.#stored = textEnd ?? this.#stored + size;
    return this.#advance(this.#stored, size);
  }

  /** Like `step`. A piece behind a hole counts as known: it comes again after the event that fills the hole. */
  piece(textEnd: number, size: number): number {
    return textEnd - size > this.given ? size : this.#advance(textEnd, size);
  }

  #advance(end: number, size: number): number {
    const fresh = Math.min(Math.max(end - this.given, 0), size);
    this.given = Math.max(this.given, end);
    return size - fresh;
  }
}
