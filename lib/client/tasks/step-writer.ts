/** Sends the steps of one attempt in order, one at a time. Text that waits merges into few steps. */
import { MAX_STREAM_BYTES, type StepCall, type TaskAnswer } from '../../wire/task.js';

export type Proposal = Pick<StepCall, 'kind' | 'body' | 'failure' | 'final' | 'ms'>;

/** Where the steps go. */
export interface StepSink {
  /** The bytes that a body may have. */
  room(): number;
  /** Resolves with null if the step has no record to go to. */
  send(step: Proposal): Promise<TaskAnswer | null>;
  /** Never rejects. */
  sendText(text: Uint8Array): Promise<void>;
  /** Calls `send` when text may go. Until then, later text joins the same step. */
  inTurn(send: () => Promise<void>): Promise<void>;
}

interface Waiting {
  readonly step: Proposal;
  /** Gets null if the step was dropped. */
  readonly resolve: (answer: TaskAnswer | null) => void;
  readonly reject: (error: unknown) => void;
}

/** Text waits this long (ms) after other text, unless it fills a step or another step follows it. */
const TEXT_PAUSE = 25;
/** The broker stores 500 bytes with each step. So the pause of a long stream grows, by 1 ms for every four steps. */
const STEPS_PER_MS = 4;
const LONGEST_TEXT_PAUSE = 200;
/** `write()` makes its caller wait while this many UTF-16 units wait. Beyond the second, the oldest give way. */
const FULL_TEXT = MAX_STREAM_BYTES / 4;
const MAX_TEXT = 8 * MAX_STREAM_BYTES;
/** Beyond this many waiting steps of progress, the oldest gives way. */
const MAX_PROGRESS = 100;

const encoder = new TextEncoder();
const NOW = Promise.resolve();

export class StepWriter {
  readonly #sink: StepSink;
  /** Strings are text. No two of them are neighbours. */
  readonly #queue: (Waiting | string)[] = [];
  #textLength = 0;
  #progress = 0;
  /** The first half of a surrogate pair that ended the last write. */
  #half = '';
  #isSending = false;
  #textAt = Number.NEGATIVE_INFINITY;
  #textSteps = 0;
  #pause: ReturnType<typeof setTimeout> | undefined;
  #room: { promise: Promise<void>; resolve: () => void } | null = null;

  constructor(sink: StepSink) {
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
    queue.push(typeof queue.at(-1) === 'string' ? queue.pop() + text : text);
    this.#textLength += text.length;
    this.#next();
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

  /** Settles like `StepSink.send`, or resolves with null if the step is dropped first. */
  add(step: Proposal): Promise<TaskAnswer | null> {
    if (step.kind === 'progress' && ++this.#progress > MAX_PROGRESS) {
      const oldest = this.#queue.findIndex((one) => typeof one !== 'string' && one.step.kind === 'progress');
      this.#take(oldest).resolve(null);
    }
    return new Promise((resolve, reject) => {
      this.#queue.push({ step, resolve, reject });
      this.#next();
    });
  }

  /** Drops all that waits. */
  clear(): void {
    for (const one of this.#queue.splice(0)) if (typeof one !== 'string') one.resolve(null);
    this.#cutText(this.#textLength);
    clearTimeout(this.#pause);
  }

  #next(): void {
    if (this.#isSending || this.#queue.length === 0) return;
    const first = this.#queue[0];
    if (typeof first === 'string' && this.#queue.length === 1 && first.length < this.#sink.room()) {
      const pause = Math.min(Math.max(TEXT_PAUSE, this.#textSteps / STEPS_PER_MS), LONGEST_TEXT_PAUSE);
      const wait = this.#textAt + pause - performance.now();
      if (wait > 0) {
        this.#pause ??= setTimeout(() => {
          this.#pause = undefined;
          this.#next();
        }, wait);
        return;
      }
    }
    this.#isSending = true;
    const sending = typeof first === 'string' ? this.#sink.inTurn(() => this.#sendText()) : this.#sendStep();
    void sending.then(() => {
      this.#isSending = false;
      this.#next();
    });
  }

  #sendStep(): Promise<void> {
    const { step, resolve, reject } = this.#take(0);
    return this.#sink.send(step).then(resolve, reject);
  }

  #sendText(): Promise<void> {
    const text = this.#queue[0];
    // The text was dropped while it waited for its turn.
    if (typeof text !== 'string') return NOW;
    const data = new Uint8Array(Math.min(3 * text.length, this.#sink.room()));
    // `encodeInto` stops before a character that does not fit.
    const { read, written } = encoder.encodeInto(text, data);
    this.#shorten(0, read);
    this.#textAt = performance.now();
    this.#textSteps++;
    return this.#sink.sendText(data.subarray(0, written));
  }

  /** Removes the step at this place. The texts around it merge. */
  #take(at: number): Waiting {
    const queue = this.#queue;
    const waiting = queue.splice(at, 1)[0] as Waiting;
    if (waiting.step.kind === 'progress') this.#progress--;
    const [before, after] = [queue[at - 1], queue[at]];
    if (typeof before === 'string' && typeof after === 'string') queue.splice(at - 1, 2, before + after);
    return waiting;
  }

  #dropText(length: number): void {
    for (let left = length; left > 0; ) {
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
