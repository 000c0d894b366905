/**
 * Sends the events of one attempt in order, one at a time. Text goes to live followers at once, in pieces, and is
 * stored behind that in few events.
 */

import type { FlowbusError } from '../../errors.js';
import type { EventCall } from '../../wire/calls/tasks.js';
import { bytesOfPiece } from '../../wire/pieces.js';
import type { WORKER_EVENTS } from '../../wire/task.js';
import { MAX_LIVE_BYTES, MAX_LIVE_PIECES, MAX_STREAM_BYTES, type Receipt } from '../../wire/task.js';
import { nextCycle } from '../clock.js';
import { WatchedPromise } from './watched-promise.js';

export type Proposal = Omit<
  EventCall,
  'call' | 'task' | 'kind' | 'run' | 'seq' | 'brief' | 'token' | 'fresh' | 'budget' | 'parent'
> & { readonly kind: (typeof WORKER_EVENTS)[number] };

/** Where the events go. */
export interface TimelineSink {
  /** The bytes that a body may have. */
  room(): number;
  /** Resolves with null if the event has no record to go to. */
  send(step: Proposal): Promise<Receipt | null>;
  /** Resolves with true if the home stores pieces on demand. Never rejects. */
  sendText(text: Uint8Array, textEnd: number): Promise<boolean>;
  /** Whether the broker takes pieces. */
  isLive(): boolean;
  /** Calls `send` when a piece may go, but not in this cycle. */
  whenOpen(send: () => void): void;
  sendPiece(text: Uint8Array, textEnd: number): void;
  /** Calls `send` when an event of text may go. Until then, later text joins the same event. */
  inTurn(send: () => Promise<void>): Promise<void>;
}

interface Waiting {
  readonly step: Proposal;
  /** Gets null if the event was dropped. */
  readonly resolve: (answer: Receipt | null) => void;
  readonly reject: (error: unknown) => void;
  /** See `rewrite`. */
  readonly textAfter?: () => Promise<KeptText>;
  /** For progress that nobody awaits. */
  mayBeDropped?: boolean;
}

/** Text that is written a second time. */
export interface KeptText {
  readonly text: string;
  /** Some text before it is missing. */
  readonly gap: boolean;
}

/**
 * Text waits this long (ms) after other text, unless there is much of it or another event follows. A reader of stored
 * events should have it within a second, which a home that stores pieces on demand sees to itself.
 */
export const TEXT_PAUSE = { onDemand: 5000, live: 850, withoutPieces: 100 };
/** `write()` makes its caller wait while this many UTF-16 units wait. Beyond the second, the oldest are dropped. */
const FULL_TEXT = MAX_STREAM_BYTES / 4;
const MAX_TEXT = 8 * MAX_STREAM_BYTES;
/** Beyond this many waiting events of progress that nobody awaits, the oldest are dropped. They would delay all later events. */
const MAX_PROGRESS = 100;

const encoder = new TextEncoder();
const NOW = Promise.resolve();

export class TimelineWriter {
  readonly #sink: TimelineSink;
  /** Strings are text. No two of them are neighbours. */
  readonly #queue: (Waiting | string)[] = [];
  #textLength = 0;
  /** The waiting events that `mayBeDropped`. */
  #unawaited = 0;
  /** Dropped progress is sent after all if its promise is awaited later. Only that promise keeps it in memory. */
  readonly #dropped = new WeakSet<Waiting>();
  #isTrimDue = false;
  #isCleared = false;
  /** The first half of a surrogate pair that ended the last write. */
  #half = '';
  /** The latest write. Slicing it from the queued text would make V8 flatten that whole string. */
  #lastWrite = '';
  #sending: 'text' | 'step' | null = null;
  /** When the next event of text may go (monotonic ms). */
  #textDueAt = 0;
  /** The position behind the last event of text (bytes). */
  #sentEnd = 0;
  /** The start of the first text in the queue that has gone out in pieces. Its `length` is in UTF-16 units. */
  readonly #shown = { length: 0, bytes: 0, pieces: 0 };
  #isPieceDue = false;
  #pause: ReturnType<typeof setTimeout> | undefined;
  #room: { promise: Promise<void>; resolve: () => void } | null = null;

  constructor(sink: TimelineSink) {
    this.#sink = sink;
  }

  /** Resolves when there is room for more. */
  write(more: string): Promise<void> {
    const whole = this.#half + more;
    const isCut = (whole.charCodeAt(whole.length - 1) & 0xfc00) === 0xd800;
    this.#half = isCut ? whole.slice(-1) : '';
    const text = isCut ? whole.slice(0, -1) : whole;
    if (text === '') return NOW;
    const queue = this.#queue;
    const last = queue.length - 1;
    // Reading index -1 is slow in V8.
    if (last >= 0 && typeof queue[last] === 'string') queue[last] += text;
    else queue.push(text);
    this.#lastWrite = text;
    this.#textLength += text.length;
    this.#next();
    if (this.#sending === 'text') this.#sendPieceSoon();
    // Half goes at once, because each cut copies the string.
    if (this.#textLength > MAX_TEXT) this.#dropText(this.#textLength - MAX_TEXT / 2);
    if (this.#textLength < FULL_TEXT) return NOW;
    if (this.#room === null) {
      let resolve = (): void => {};
      const promise = new Promise<void>((done) => {
        resolve = done;
      });
      this.#room = { promise, resolve };
    }
    return this.#room.promise;
  }

  /** Settles like `TimelineSink.send`, or resolves with null if the event is dropped first. */
  add(step: Proposal): Promise<Receipt | null> {
    return new Promise((resolve, reject) => this.#push({ step, resolve, reject }));
  }

  /** Like `add`, but `report` gets the error. The event is never dropped for later ones if its promise is awaited. */
  addProgress(step: Proposal, report: (error: FlowbusError) => void): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const waiting: Waiting = {
      step,
      resolve: () => resolve(),
      reject: (error) => resolve(report(error as FlowbusError)),
      mayBeDropped: true,
    };
    if (++this.#unawaited > MAX_PROGRESS) this.#trimSoon();
    this.#push(waiting);
    return WatchedPromise.of(promise, () => {
      if (!this.#dropped.delete(waiting)) this.#keep(waiting);
      else if (this.#isCleared) resolve();
      else this.#push(waiting);
    });
  }

  /**
   * Sends `step`, at which readers clear their text, and then the text from `textAfter`. That is called once all earlier text is
   * stored. Later text and events wait meanwhile.
   */
  rewrite(step: Proposal, textAfter: () => Promise<KeptText>): Promise<Receipt | null> {
    // The caller has counted half a character as text.
    const half = this.#half;
    this.#half = '';
    void this.write(half.toWellFormed());
    return new Promise((resolve, reject) => this.#push({ step, resolve, reject, textAfter }));
  }

  /** Puts this text before all that waits. Call it only while no text is shown in pieces. */
  writeFirst({ text, gap }: KeptText): void {
    if (gap) this.#skip();
    if (text === '') return;
    if (typeof this.#queue[0] === 'string') this.#queue[0] = text + this.#queue[0];
    else this.#queue.unshift(text);
    this.#textLength += text.length;
    this.storeText();
  }

  #push(waiting: Waiting): void {
    this.#queue.push(waiting);
    this.#next();
  }

  #keep(waiting: Waiting): void {
    if (waiting.mayBeDropped) this.#unawaited--;
    waiting.mayBeDropped = false;
  }

  /** An `await` shows only after the call, so this waits for the next cycle. */
  #trimSoon(): void {
    if (this.#isTrimDue) return;
    this.#isTrimDue = true;
    nextCycle(() => {
      this.#isTrimDue = false;
      const queue = this.#queue;
      for (const one of queue.splice(0))
        if (typeof one === 'string' && typeof queue.at(-1) === 'string') queue[queue.length - 1] += one;
        else if (typeof one === 'string' || !one.mayBeDropped || this.#unawaited <= MAX_PROGRESS)
          queue.push(one);
        else {
          this.#keep(one);
          this.#dropped.add(one);
        }
    });
  }

  /** Ends the pause before the next event of text. Call this when the home may have lost pieces. */
  readonly storeText = (): void => {
    this.#setTextDue(0);
    this.#next();
  };

  /** Drops all that waits. */
  clear(): void {
    this.#isCleared = true;
    for (const one of this.#queue.splice(0)) if (typeof one !== 'string') one.resolve(null);
    this.#cutText(this.#textLength);
    clearTimeout(this.#pause);
  }

  #next(): void {
    if (this.#sending !== null || this.#queue.length === 0) return;
    const first = this.#queue[0];
    const isText = typeof first === 'string';
    if (isText && this.#queue.length === 1 && first.length < MAX_LIVE_BYTES && this.#pausesText()) {
      this.#sendPieceSoon();
      return;
    }
    this.#sending = isText ? 'text' : 'step';
    const sending = isText ? this.#sink.inTurn(() => this.#sendText()) : this.#sendEvent();
    void sending.then(() => {
      this.#sending = null;
      this.#next();
    });
  }

  #setTextDue(at: number): void {
    clearTimeout(this.#pause);
    this.#pause = undefined;
    this.#textDueAt = at;
  }

  /** Returns false if text is due. Otherwise a timer runs until then. */
  #pausesText(): boolean {
    if (this.#pause !== undefined) return true;
    const wait = this.#textDueAt - performance.now();
    if (wait > 0) this.#pause = setTimeout(this.storeText, wait);
    return wait > 0;
  }

  #sendPieceSoon(): void {
    if (this.#isPieceDue || !this.#sink.isLive()) return;
    this.#isPieceDue = true;
    this.#sink.whenOpen(this.#onOpen);
  }

  readonly #onOpen = (): void => {
    this.#isPieceDue = false;
    if (!this.#sendPiece()) this.storeText();
  };

  /**
   * Sends the new text as a piece, unless it would overtake an event. Returns false if too much is unstored. The first text
   * of an attempt is always an event. So a follower that wants the numbers of its events has said so before the first
   * piece, see `TaskStep.n`.
   */
  #sendPiece(): boolean {
    const text = this.#queue[0];
    const shown = this.#shown;
    if (typeof text !== 'string' || this.#queue.length > 1 || this.#sending === 'step') return true;
    if (this.#sentEnd === 0 || text.length === shown.length) return true;
    if (text.length >= MAX_LIVE_BYTES || shown.pieces === MAX_LIVE_PIECES) return false;
    const isLastWrite = text.length - shown.length === this.#lastWrite.length;
    const data = bytesOfPiece(isLastWrite ? this.#lastWrite : text.slice(shown.length));
    if (shown.bytes + data.length > MAX_LIVE_BYTES) return false;
    shown.length = text.length;
    shown.bytes += data.length;
    shown.pieces++;
    this.#sink.sendPiece(data, this.#sentEnd + shown.bytes);
    return true;
  }

  #sendEvent(): Promise<void> {
    const waiting = this.#queue.shift() as Waiting;
    const { step, resolve, reject, textAfter } = waiting;
    this.#keep(waiting);
    return (textAfter ? this.#sendRewrite(step, textAfter) : this.#sink.send(step)).then(resolve, reject);
  }

  async #sendRewrite(step: Proposal, textAfter: () => Promise<KeptText>): Promise<Receipt | null> {
    const kept = await textAfter();
    const answer = await this.#sink.send(step);
    if (!this.#isCleared) this.writeFirst(kept);
    // Followers have lost their position, and take no piece before the next event of text.
    this.#setTextDue(0);
    return answer;
  }

  async #sendText(): Promise<void> {
    const text = this.#queue[0];
    // The text was dropped while it waited for its turn.
    if (typeof text !== 'string') return;
    // Without the waiting piece, followers would have a hole, and drop all later pieces until this event is safe.
    if (this.#isPieceDue) this.#sendPiece();
    const data = new Uint8Array(Math.min(3 * text.length, this.#sink.room()));
    // `encodeInto` stops before a character that does not fit.
    const { read, written } = encoder.encodeInto(text, data);
    this.#shorten(0, read);
    // Tasks that begin together must not store their text together.
    const share = this.#sentEnd === 0 ? 0.5 + Math.random() / 2 : 1;
    const sentAt = performance.now();
    this.#advance(written);
    this.#setTextDue(Number.POSITIVE_INFINITY);
    const isOnDemand = await this.#sink.sendText(data.subarray(0, written), this.#sentEnd);
    const { onDemand, live, withoutPieces } = TEXT_PAUSE;
    const pause = this.#sink.isLive() ? share * (isOnDemand ? onDemand : live) : withoutPieces;
    // `storeText` may have been called meanwhile.
    this.#textDueAt = Math.min(this.#textDueAt, sentAt + pause);
  }

  /** Moves the position past `bytes` of text. All text that went out in pieces is among them. */
  #advance(bytes: number): void {
    this.#sentEnd += bytes;
    Object.assign(this.#shown, { length: 0, bytes: 0, pieces: 0 });
  }

  /** Leaves a hole in the positions, so the next text has `gap`. */
  #skip(): void {
    this.#advance(this.#shown.bytes + 1);
  }

  #dropText(length: number): void {
    this.#skip();
    for (let left = length; left > 0;) {
      const at = this.#queue.findIndex((one) => typeof one === 'string');
      const text = this.#queue[at] as string;
      const isInPair = (text.charCodeAt(left) & 0xfc00) === 0xdc00;
      this.#shorten(at, Math.min(text.length, isInPair ? left + 1 : left));
      left -= text.length;
    }
  }

  /** Removes the start of the text at this place. */
  #shorten(at: number, length: number): void {
    const rest = (this.#queue[at] as string).slice(length);
    if (rest === '') this.#queue.splice(at, 1);
    else this.#queue[at] = rest;
    this.#cutText(length);
  }

  #cutText(length: number): void {
    this.#textLength -= length;
    if (this.#textLength >= FULL_TEXT) return;
    this.#room?.resolve();
    this.#room = null;
  }
}
