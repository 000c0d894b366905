/**
 * Wakes an idle worker. The worker marks itself asleep in shared memory, and waits for a byte in its FIFO.
 * A writer that publishes records for it clears the mark. If the mark was set, it writes the byte.
 * A writer in the same process needs no byte, and lets the reader run right behind it.
 *
 * No wake-up is lost, for three reasons.
 * - The writer publishes, then checks the mark. The reader sets the mark, then checks all its rings.
 * - All workers open the FIFO for reading and writing, so a byte outlives the reader that it was meant for.
 * - If a writer dies between its two steps, the reader drains that writer's rings and then checks all others.
 */
import { closeSync, constants, openSync, writeSync } from 'node:fs';
import { Socket, type SocketConstructorOpts } from 'node:net';
import { join } from 'node:path';
import { posixCall } from '../../../lib/libc.js';
import { beginRead, endRead, soon } from '../../../lib/queues/pass.js';

const BYTE = new Uint8Array([1]);
/** Several writers may have rung before the reader got to run. */
const BYTES_READ = 64;

export const AWAKE = 0;
export const ASLEEP = 1;

/** The doorbells of this process, by slot. */
const ringsHere = new Map<number, () => void>();

const mkfifo = posixCall('int mkfifo(const char *path, uint32_t mode)');

/**
 * The first worker to need the FIFO creates it. It is never replaced, so open descriptors reach a successor
 * too.
 */
function openFifo(dir: string, slot: number): number {
  const path = join(dir, `${slot}.bell`);
  mkfifo?.(path, 0o600);
  return openSync(path, constants.O_RDWR | constants.O_NONBLOCK);
}

/** A worker's own doorbell. */
export class Doorbell {
  readonly #socket: Socket;

  constructor(dir: string, slot: number, onRing: () => void) {
    ringsHere.set(slot, onRing);
    const callback = () => {
      beginRead(0);
      onRing();
      endRead();
      return true;
    };
    const options: SocketConstructorOpts = {
      fd: openFifo(dir, slot),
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
  #closed = false;

  constructor(words: Int32Array, asleepIndex: number, dir: string, slot: number, isHere = false) {
    this.#ringHere = isHere ? () => ringsHere.get(slot)?.() : null;
    this.#words = words;
    this.#asleepIndex = asleepIndex;
    this.#fd = openFifo(dir, slot);
  }

  /** Wakes the peer if it sleeps. Publish the records first. */
  ring(): void {
    if (this.#closed || Atomics.load(this.#words, this.#asleepIndex) === AWAKE) return;
    // Only one of several writers clears the mark, and its byte wakes the reader for all.
    if (Atomics.exchange(this.#words, this.#asleepIndex, AWAKE) !== ASLEEP) return;
    if (this.#ringHere === null) writeSync(this.#fd, BYTE);
    else soon(this.#ringHere);
  }

  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    closeSync(this.#fd);
  }
}

/** Whether a doorbell in the empty folder `dir` wakes this process, and then does so again. Never rejects. */
export async function probeDoorbell(dir: string, timeLimit = 10_000): Promise<boolean> {
  let doorbell: Doorbell | undefined;
  let ringer: Ringer | undefined;
  let settle: (hasRung: boolean) => void;
  const timer = setTimeout(() => settle(false), timeLimit);
  const mark = new Int32Array(1);
  const rings = (): Promise<boolean> =>
    new Promise((resolve) => {
      settle = resolve;
      mark[0] = ASLEEP;
      ringer!.ring();
    });
  try {
    doorbell = new Doorbell(dir, 0, () => settle(true));
    ringer = new Ringer(mark, 0, dir, 0);
    // The first byte is there before the event loop watches the FIFO, so only the second proves a wake-up.
    return (await rings()) && (await rings());
  } catch {
    return false;
  } finally {
    clearTimeout(timer);
    ringer?.close();
    doorbell?.close();
  }
}
