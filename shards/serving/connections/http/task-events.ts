/** Writes the events of a task to an event stream. With `live`, its text comes as it is written, each byte once. */

import { FlowbusError } from '../../../../lib/errors.js';
import type { ReadCall } from '../../../../lib/wire/calls/tasks.js';
import { plainSizeOf } from '../../../../lib/wire/encrypted.js';
import { Encoding } from '../../../../lib/wire/frame.js';
import { writeJson } from '../../../../lib/wire/json-text.js';
import { unpackPieces } from '../../../../lib/wire/pieces.js';
import {
  eventOfPiece,
  isComplete,
  isWanted,
  type TaskAnswer,
  type TaskEvent,
} from '../../../../lib/wire/task.js';
import { TextCursor } from '../../../../lib/wire/text-cursor.js';
import { bodyAsJson } from '../../../stored/payloads/json-content.js';
import type { EventWriter } from './event-writer.js';
import type { TaskCaller } from './task-caller.js';

/** What a stream shows of an event. With null, only its position advances. */
type View = (event: TaskEvent) => object | null;

export class TaskEvents {
  readonly #writer: EventWriter;
  readonly #read: ReadCall;
  readonly #view: View | undefined;
  readonly #cursor: TextCursor;
  /** The events that the stream had no room for. They come from one reply, because the read ends then. */
  readonly #waiting: Parameters<EventWriter['write']>[] = [];
  #latest!: TaskAnswer;

  /** `textEnd` is the text that a client has that resumes a live stream. */
  constructor(writer: EventWriter, read: ReadCall, textEnd: number, view?: View) {
    this.#view = view;
    this.#writer = writer;
    this.#read = read;
    this.#cursor = new TextCursor(read.after, textEnd);
  }

  /** Resolves when the stream has ended. */
  async write(caller: TaskCaller, first: TaskAnswer): Promise<void> {
    const writer = this.#writer;
    writer.begin();
    try {
      for (this.answer(first); ; await caller.follow(this.#read, () => this.#latest.after, this)) {
        while (!this.#flush())
          await caller.unlessEnded(new Promise<void>((resolve) => (writer.onDrain = resolve)));
        if (isComplete(this.#latest)) return;
      }
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      // The details may name nodes.
      const { code, message, retriable } = this.#view ? new FlowbusError(error.code) : error;
      writer.write(JSON.stringify({ op: 'goaway', code, message, reconnect: retriable }), 'goaway', null);
    } finally {
      writer.end();
    }
  }

  answer(answer: TaskAnswer): boolean {
    this.#latest = answer;
    for (const event of answer.steps)
      this.#add(event, this.#read.live ? this.#cursor.step(event, plainSizeOf(event)) : 0);
    return this.#flush();
  }

  pieces(packed: Uint8Array): boolean {
    for (const piece of unpackPieces(packed)) {
      const size = plainSizeOf(piece);
      const known = this.#cursor.piece(piece.textEnd, size);
      if (known < size) this.#add(eventOfPiece(piece, this.#latest), known, true);
    }
    return this.#flush();
  }

  /** The client has the first `known` bytes of the event's text. Only a client with the key can cut encrypted text. */
  #add({ textEnd, ...event }: TaskEvent, known: number, live?: true): void {
    const { task, hidden } = this.#latest;
    // A live read gets all kinds.
    if (!isWanted(event.kind, this.#read.only)) return;
    const isCut = known > 0 && event.encoding === Encoding.text;
    const rest = isCut ? { ...event, data: event.data.subarray(known), signature: undefined } : event;
    const skip = known > 0 && !isCut ? known : undefined;
    const id = this.#read.live ? `${event.n}.${this.#cursor.given}` : String(event.n);
    const shown = this.#view ? this.#view(rest) : { live, skip, ...bodyAsJson(rest, task.to), hidden };
    this.#waiting.push(shown === null ? ['', 'position', id] : [writeJson(shown), 'step', id]);
  }

  /** Returns false if the stream is full. */
  #flush(): boolean {
    const waiting = this.#waiting;
    while (waiting.length > 0 && this.#writer.write(...waiting[0])) waiting.shift();
    return waiting.length === 0;
  }
}
