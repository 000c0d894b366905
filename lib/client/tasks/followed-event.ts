/** An event as the loop over a task gives it. */

import { textOfPiece } from '../../wire/pieces.js';
import type { Checkpoint, ChildLink, TaskEventKind, TaskFailure } from '../../wire/task.js';
import type { CallUsage } from '../../wire/usage.js';
import type { TaskContent } from './bodies.js';

/** It differs from a `TaskContent` in that `text` is a string. */
export interface TaskStep extends Omit<TaskContent, 'text' | 'isSigned' | 'setData'> {
  /**
   * Only stored events have numbers. So a loop that reads `n` of a text gets no more live text: its text comes in stored
   * events, within a second. Live text that it had before has the number of the last stored event.
   */
  readonly n: number;
  /** The payload, decoded as UTF-8. */
  readonly text: string;
}

type Kinds =
  | { readonly kind: 'text'; readonly data: string }
  | { readonly kind: 'checkpoint'; readonly checkpoint: Checkpoint }
  | { readonly kind: 'usage'; readonly usage: CallUsage }
  | { readonly kind: 'child'; readonly data: ChildLink }
  | { readonly kind: 'failed' | 'interrupted'; readonly data: TaskFailure };

/** A test of `kind` narrows the other fields. */
export type AnyStep = TaskStep & (Kinds | { readonly kind: Exclude<TaskEventKind, Kinds['kind']> });

export class FollowedEvent implements TaskStep {
  /**
   * The two getters are fields of each event, so that a spread and `JSON.stringify` keep them. All events share their
   * functions. With getters in a literal, each event would cost V8 some microseconds.
   */
  static readonly #N = {
    enumerable: true,
    get(this: FollowedEvent): number {
      if (this.kind === 'text') this.#onNumber();
      return this.#content.n;
    },
  };
  static readonly #VERIFIED = {
    enumerable: true,
    get(this: FollowedEvent): boolean {
      return this.#content.verified;
    },
  };

  declare readonly n: number;
  declare readonly verified: boolean;
  declare readonly checkpoint?: Checkpoint;
  declare readonly usage?: CallUsage;
  declare readonly gap?: true;
  declare readonly anew?: true;
  declare readonly origin?: string;
  readonly kind: TaskEventKind;
  readonly from: string;
  readonly at: number;
  readonly attempt: number;
  readonly encoding: TaskContent['encoding'];
  readonly payload: Uint8Array;
  readonly encrypted: boolean;
  readonly text: string;
  readonly json = <T>(): T => this.#content.json();
  readonly #content: TaskContent;
  readonly #onNumber: () => void;

  /** `known` bytes of the payload are left out. `onNumber` hears when the program reads `n` of a text. */
  constructor(content: TaskContent, known: number, onNumber: () => void) {
    this.#content = content;
    this.#onNumber = onNumber;
    this.kind = content.kind;
    this.from = content.from;
    this.at = content.at;
    this.attempt = content.attempt;
    this.encoding = content.encoding;
    this.payload = known === 0 ? content.payload : content.payload.subarray(known);
    this.encrypted = content.encrypted;
    this.text = textOfPiece(this.payload);
    if (content.checkpoint !== undefined) this.checkpoint = content.checkpoint;
    if (content.usage !== undefined) this.usage = content.usage;
    if (content.gap) this.gap = true;
    if (content.anew) this.anew = true;
    if (content.origin !== undefined) this.origin = content.origin;
    Object.defineProperty(this, 'n', FollowedEvent.#N);
    if (content.isSigned) Object.defineProperty(this, 'verified', FollowedEvent.#VERIFIED);
    else this.verified = false;
  }

  get payloadSize(): number {
    return this.payload.length;
  }

  /** It is no field, or `JSON.stringify` would write the payload once more. So a spread leaves it out. */
  get data(): unknown {
    return this.kind === 'text' ? this.text : this.#content.data;
  }
}
