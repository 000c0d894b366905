/**
 * The payloads that other shards have sent just ahead of their calls about tasks. Their home stores them in the cycle of
 * the call. This only saves round trips: the sender's pool has each one too, and a home fetches what it misses here.
 */
import { MAX_CARRIED } from '../../../lib/wire/payload-calls.js';
import { giveBack, lendBytes } from '../../../lib/wire/slab.js';
import { type InParts, secretOf } from '../../../lib/wire/stand-in.js';
import type { CarriedPart } from '../../live/control/queries/payloads.js';

const MAX_BYTES = 16 * 1024 * 1024;
/** The call of a payload that has waited this long (ms) was lost on its way. */
const LONGEST_WAIT = 3000;

interface Arriving {
  readonly bytes: Uint8Array;
  readonly since: number;
  filled: number;
}

export class Carried {
  readonly #bySecret = new Map<string, Arriving>();
  #bytes = 0;

  /** The parts of a payload come in order. Copies the data. */
  add({ secret, length, offset, data }: CarriedPart, now: number): void {
    if (offset === 0) {
      this.#drop(secret);
      if (length > MAX_CARRIED || this.#bytes + length > MAX_BYTES) return;
      this.#bytes += length;
      this.#bySecret.set(secret, { bytes: lendBytes(length), since: now, filled: 0 });
    }
    const arriving = this.#bySecret.get(secret);
    if (arriving?.filled !== offset || offset + data.length > arriving.bytes.length) return;
    arriving.bytes.set(data, offset);
    arriving.filled += data.length;
  }

  /** Null unless all parts have come. Use the bytes at once. */
  bytesOf({ address }: InParts): Uint8Array | null {
    const arriving = this.#bySecret.get(secretOf(address));
    return arriving !== undefined && arriving.filled === arriving.bytes.length ? arriving.bytes : null;
  }

  /** The payload's call needs it no more. */
  release({ address }: InParts): void {
    this.#drop(secretOf(address));
  }

  /** Call this periodically. */
  check(now: number): void {
    for (const [secret, { since }] of this.#bySecret) if (now - since > LONGEST_WAIT) this.#drop(secret);
  }

  #drop(secret: string): void {
    const bytes = this.#bySecret.get(secret)?.bytes;
    if (bytes === undefined) return;
    this.#bySecret.delete(secret);
    this.#bytes -= bytes.length;
    giveBack(bytes);
  }
}
