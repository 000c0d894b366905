/**
 * Wakes an idle engine. The engine marks itself asleep in shared memory, and waits for a byte in its pipe.
 * A writer that publishes records for it clears the mark. If the mark was set, it writes the byte.
 * A writer in the same process needs no byte, and lets the reader run right behind it.
 *
 * No wake-up is lost, for three reasons.
 * - The writer publishes, then checks the mark. The reader sets the mark, then checks all its rings.
 * - All processes of the node keep both ends of the pipe open, so a byte outlives the reader that it was meant for.
 * - If a writer dies between its two steps, the reader drains that writer's rings and then checks all others.
 */
import { writeSync } from 'node:fs';
import { Socket, type SocketConstructorOpts } from 'node:net';
import { beginRead, endRead, soon } from '../../../lib/queues/pass.js';

const BYTE = new Uint8Array([1]);
/**
 * Far more than the rings of one cycle. After a full buffer libuv would read again, and that may block: on macOS,
 * each fork clears O_NONBLOCK of the descriptors that it passes on.
 */
const BYTES_READ = 16 * 1024;

export const AWAKE = 0;
export const ASLEEP = 1;

/** The doorbells of this process, by slot. */
const ringsHere = new Map<number, () => void>();

/** An engine's own doorbell. It owns `fd`, the reading end of the pipe. */
export class Doorbell {
  readonly #socket: Socket;

  constructor(fd: number, slot: number, onRing: () => void) {
    ringsHere.set(slot, onRing);
    const callback = () => {
      beginRead(0);
      onRing();
      endRead();
      return true;
    };
    const options: SocketConstructorOpts = {
      fd,
      readable: true,
      writable: false,
      onread: { buffer: new Uint8Array(BYTES_READ), callback },
    };
    this.#socket = new Socket(options);
  }

  close(): void {
    this.#socket.destroy();
  }
}

/** Rings the doorbell of one peer. */
export class Ringer {
  readonly #words: Int32Array;
  readonly #asleepIndex: number;
  readonly #fd: number;
  /** Null unless the peer runs in this process. */
  readonly #ringHere: (() => void) | null;

  constructor(words: Int32Array, asleepIndex: number, fd: number, slot: number, isHere = false) {
    this.#ringHere = isHere ? () => ringsHere.get(slot)?.() : null;
    this.#words = words;
    this.#asleepIndex = asleepIndex;
    this.#fd = fd;
  }

  /** Wakes the peer if it sleeps. Publish the records first. */
  ring(): void {
    if (Atomics.load(this.#words, this.#asleepIndex) === AWAKE) return;
    // Only one of several writers clears the mark, and its byte wakes the reader for all.
    if (Atomics.exchange(this.#words, this.#asleepIndex, AWAKE) !== ASLEEP) return;
    if (this.#ringHere === null) writeSync(this.#fd, BYTE);
    else soon(this.#ringHere);
  }
}
