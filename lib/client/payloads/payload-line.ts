/**
 * Carries the parts of large payloads to and from the broker. Every call is safe to repeat, so the line repeats it
 * while that can help. Calls and answers are control frames, which arrive however busy the handlers are.
 */
import { type ErrorCode, FlowbusError } from '../../errors.js';
import { Semaphore } from '../../queues/semaphore.js';
import { LANES } from '../../wire/frame.js';
import {
  type Audience,
  type PayloadAnswer,
  type PayloadCall,
  partSizeOf,
  payloadFrame,
} from '../../wire/payload-calls.js';
import type { PayloadInfo } from '../../wire/stand-in.js';
import { sleep, TimeLimit } from '../clock.js';
import { abortedBy, onAbort, unlessAborted } from '../requests/aborting.js';
import { PartWindow, type Transfer } from './part-window.js';

/** The pause before a repeat doubles from the first to the second (ms). */
const FIRST_PAUSE = 5;
const LONGEST_PAUSE = 250;
/** A call goes again if its answer is this late (ms). */
const ANSWER_LIMIT = 30_000;
/** A download fails if its mailbox or node has been unavailable for this long (ms). */
const READ_PATIENCE = 30_000;

const REPEATED: readonly ErrorCode[] = [
  'RATE_LIMITED',
  'OVERLOADED',
  'LIMIT_REACHED',
  'TIMEOUT',
  'DISCONNECTED',
];

/** The part of a connection that the line uses. */
export interface PayloadLink {
  /** The shortest round trip seen (ms). */
  readonly roundTrip: number;
  sendBatch(batch: Uint8Array): void;
}

export interface TransferOptions {
  /** Gives the transfer up. It rejects with ABORTED. */
  signal?: AbortSignal | undefined;
  /** Called after each part. */
  onProgress?: (() => void) | undefined;
}

interface Sent {
  readonly resolve: (answer: PayloadAnswer) => void;
  readonly reject: (error: FlowbusError) => void;
  readonly limit: TimeLimit;
}

/** The uploads of one lane ask for room in turn. So a later one never takes the room that an earlier one waits for. */
class Turns {
  readonly opens = new Semaphore(1);
  /** The broker's refusal, while the first in turn waits for room. */
  poolFull: FlowbusError | null = null;
  /** When a part of this lane or a more urgent one last reached the pool (monotonic ms). */
  movedAt = Number.NEGATIVE_INFINITY;
}

export class PayloadLine {
  /** The largest payload that the latest broker takes. 0 if it takes only single frames. */
  maxMessage = 0;
  /** The largest frame that the latest broker takes. */
  maxPayload = 0;
  /** How many connections have been lost. */
  connections = 0;
  readonly #nextRef: () => number;
  readonly #up = new PartWindow();
  readonly #down = new PartWindow();
  readonly #turns = LANES.map(() => new Turns());
  /** By reference. */
  readonly #sent = new Map<number, Sent>();
  #link: PayloadLink | null = null;
  #announced = 0;
  #ended: FlowbusError | null = null;

  /** `nextRef` gives a reference that no other call of the agent has. */
  constructor(nextRef: () => number) {
    this.#nextRef = nextRef;
  }

  /** The broker's POOL_FULL, while the uploads of `lane` wait for room. */
  poolFull(lane: number): FlowbusError | null {
    return this.#turns[lane].poolFull;
  }

  /** When the uploads of `lane` last made progress, or gave way to more urgent ones (monotonic ms). */
  movedAt(lane: number): number {
    return this.#turns[lane].movedAt;
  }

  /**
   * Puts a payload into the pool, and resolves with its address. It waits for room until `signal` fires. Rejects
   * with PAYLOAD_GONE if the connection or its shard has changed meanwhile. The caller then begins again.
   */
  async upload(
    { encoding, size, length, isPacked }: PayloadInfo,
    bytes: Uint8Array,
    lane: number,
    options: TransferOptions = {},
  ): Promise<string> {
    const turns = this.#turns[lane];
    const opened = turns.opens.run(() =>
      this.#open({ encoding, size, length, isPacked }, turns, options.signal),
    );
    try {
      const address = await unlessAborted(opened, options.signal);
      await this.#transfer(this.#up, length, lane, options, async (offset, end) => {
        await this.#send({ call: 'put', address, offset, data: bytes.subarray(offset, end) });
        for (const later of this.#turns.slice(lane)) later.movedAt = performance.now();
      });
      return address;
    } catch (error) {
      opened.then((address) => this.done(address)).catch(() => undefined);
      throw error;
    }
  }

  /** Rejects like an assured publish, or like `upload`. */
  async share(address: string, audience: Audience, signal?: AbortSignal): Promise<void> {
    await unlessAborted(this.#call({ call: 'share', address, ...audience }, signal), signal);
  }

  /** Rejects with PAYLOAD_GONE, FORBIDDEN_TOPIC, MAILBOX_UNAVAILABLE, or the error that has ended the agent. */
  async download(
    address: string,
    length: number,
    lane: number,
    options: TransferOptions = {},
  ): Promise<Uint8Array> {
    // A download takes no memory while it waits for its turn.
    let bytes: Uint8Array | undefined;
    await this.#transfer(this.#down, length, lane, options, async (offset, end) => {
      const { data } = await this.#send({ call: 'read', address, offset, length: end - offset });
      if (data?.length !== end - offset)
        throw new FlowbusError(
          'PAYLOAD_GONE',
          `The payload does not have the ${length} bytes of its message.`,
        );
      bytes ??= new Uint8Array(length);
      bytes.set(data, offset);
    });
    return bytes!;
  }

  /** Without a connection nothing is sent. The pool then frees the payload by itself. */
  done(address: string): void {
    if (this.maxMessage > 0) this.#link?.sendBatch(payloadFrame(0, { call: 'done', address }));
  }

  connected(link: PayloadLink, maxPayload: number): void {
    this.#link = link;
    this.maxPayload = maxPayload;
    this.#up.reset();
    this.#down.reset();
    // A broker announces its limit in the batch of the welcome, or never.
    this.#announced = 0;
    queueMicrotask(() => this.announced(this.#announced));
  }

  announced(maxMessage: number): void {
    this.#announced = maxMessage;
    this.maxMessage = maxMessage;
  }

  disconnected(): void {
    this.#link = null;
    this.connections++;
    for (const turns of this.#turns) turns.poolFull = null;
    const error = this.#ended ?? new FlowbusError('DISCONNECTED', 'The connection broke.');
    for (const ref of this.#sent.keys()) this.fail(ref, error);
  }

  settle(ref: number, answer: PayloadAnswer): void {
    this.#take(ref)?.resolve(answer);
  }

  /** Returns false if the reference is none of this line's. */
  fail(ref: number, error: FlowbusError): boolean {
    const sent = this.#take(ref);
    sent?.reject(error);
    return sent !== undefined;
  }

  /** Rejects all open and future calls. */
  end(error: FlowbusError): void {
    this.#ended = error;
    this.disconnected();
  }

  async #open(info: PayloadInfo, turns: Turns, signal: AbortSignal | undefined): Promise<string> {
    try {
      const { address } = await this.#call({ call: 'open', ...info }, signal, (error) => {
        turns.poolFull = error;
      });
      turns.poolFull = null;
      return address!;
    } catch (error) {
      // The next in turn has waited for the same pool.
      if (!signal?.aborted || turns.opens.count === 1) turns.poolFull = null;
      throw error;
    }
  }

  /** Repeats a call that carries no part. */
  async #call(
    call: PayloadCall,
    signal: AbortSignal | undefined,
    onPoolFull?: (error: FlowbusError) => void,
  ): Promise<PayloadAnswer> {
    for (let failures = 0; ; failures++) {
      if (signal?.aborted) throw abortedBy(signal);
      try {
        return await this.#send(call);
      } catch (caught) {
        const error = caught as FlowbusError;
        if (error.code === 'POOL_FULL' && onPoolFull !== undefined) onPoolFull(error);
        else if (!this.#isRepeated(error)) throw error;
      }
      await sleep(pauseAfter(failures));
    }
  }

  /** Calls `move` for each part of `length` bytes, as `window` allows. A part that fails goes again after a pause. */
  #transfer(
    window: PartWindow,
    length: number,
    lane: number,
    { signal, onProgress }: TransferOptions,
    move: (offset: number, end: number) => Promise<unknown>,
  ): Promise<void> {
    const unsent: [offset: number, end: number][] = [[0, length]];
    let missing = length;
    let failures = 0;
    let unavailableSince: number | undefined;
    let pause: ReturnType<typeof setTimeout> | undefined;
    let isOver = false;
    return new Promise<void>((resolve, reject) => {
      const finish = (error?: unknown): void => {
        isOver = true;
        clearTimeout(pause);
        stopListening?.();
        window.remove(transfer);
        if (error === undefined) resolve();
        else reject(error);
      };
      const isWorthRepeating = (error: FlowbusError): boolean => {
        if (error.code !== 'MAILBOX_UNAVAILABLE') return this.#isRepeated(error);
        unavailableSince ??= performance.now();
        return performance.now() - unavailableSince < READ_PATIENCE;
      };
      const carry = async (offset: number, end: number, isFull: boolean): Promise<void> => {
        const began = performance.now();
        try {
          await move(offset, end);
          if (isFull) window.measured(performance.now() - began - (this.#link?.roundTrip ?? 0));
          if (isOver) return;
          failures = 0;
          unavailableSince = undefined;
          missing -= end - offset;
          onProgress?.();
          if (missing === 0) finish();
        } catch (error) {
          if (isOver || !isWorthRepeating(error as FlowbusError)) return finish(error);
          unsent.push([offset, end]);
          pause ??= setTimeout(() => {
            pause = undefined;
            window.fill();
          }, pauseAfter(failures++));
        } finally {
          window.vacate();
        }
      };
      const transfer: Transfer = {
        lane,
        sendPart: () => {
          if (pause !== undefined || unsent.length === 0) return false;
          const [offset, last] = unsent.pop()!;
          const size = partSizeOf(this.maxPayload);
          if (offset + size < last) unsent.push([offset + size, last]);
          void carry(offset, Math.min(offset + size, last), offset + size <= last);
          return true;
        },
      };
      const stopListening = signal && onAbort(signal, () => finish(abortedBy(signal)));
      if (signal?.aborted) finish(abortedBy(signal));
      else window.add(transfer);
    });
  }

  #isRepeated({ code }: FlowbusError): boolean {
    return this.#ended === null && REPEATED.includes(code);
  }

  /** Sends a call once. */
  #send(call: PayloadCall): Promise<PayloadAnswer> {
    return new Promise((resolve, reject) => {
      if (this.#ended !== null) throw new FlowbusError(this.#ended.code, this.#ended.message);
      if (this.#link === null) throw new FlowbusError('DISCONNECTED', 'The agent has no connection.');
      if (this.maxMessage === 0) {
        const code = call.call === 'read' ? 'PAYLOAD_GONE' : 'PAYLOAD_TOO_LARGE';
        throw new FlowbusError(code, 'The broker is too old for payloads beyond its maxPayload. Upgrade it.');
      }
      const ref = this.#nextRef();
      const limit = new TimeLimit(ANSWER_LIMIT, () =>
        this.fail(ref, new FlowbusError('TIMEOUT', 'The broker did not answer.')),
      );
      this.#sent.set(ref, { resolve, reject, limit });
      this.#link.sendBatch(payloadFrame(ref, call));
    });
  }

  #take(ref: number): Sent | undefined {
    const sent = this.#sent.get(ref);
    this.#sent.delete(ref);
    sent?.limit.cancel();
    return sent;
  }
}

function pauseAfter(failures: number): number {
  return Math.min(FIRST_PAUSE * 2 ** failures, LONGEST_PAUSE);
}
