/**
 * A live follower gets text twice: in pieces as it is written, and later in stored steps. It may also miss pieces. This
 * cursor says what to drop, so that each byte is given once and in order. Browsers load this file.
 */
import type { Step } from './task.js';

export class TextCursor {
  /** The bytes of the attempt's text that the follower has. */
  given: number;
  /** Where the last stored step ended. */
  #stored: number;
  #attempt: number | undefined;

  constructor(given = 0) {
    this.given = given;
    this.#stored = given;
  }

  /** Call this for every step. Returns how many of its `size` plain bytes the follower has already. */
  step({ kind, attempt, textEnd }: Pick<Step, 'kind' | 'attempt' | 'textEnd'>, size: number): number {
    // The `begin` of an attempt may have given way to its text.
    if (kind === 'begin' || attempt !== (this.#attempt ?? attempt)) this.given = this.#stored = 0;
    this.#attempt = attempt;
    if (kind !== 'text') return 0;
    // Workers and nodes before 0.2.0 name no position.
    this.#stored = textEnd ?? this.#stored + size;
    return this.#advance(this.#stored, size);
  }

  /** Like `step`. A piece behind a hole counts as known: it comes again after the step that fills the hole. */
  piece(textEnd: number, size: number): number {
    return textEnd - size > this.given ? size : this.#advance(textEnd, size);
  }

  #advance(end: number, size: number): number {
    const fresh = Math.min(Math.max(end - this.given, 0), size);
    this.given = Math.max(this.given, end);
    return size - fresh;
  }
}
