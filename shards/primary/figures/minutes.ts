/**
 * A node's readings of the last 24 hours, one for each minute. They lie in a ring of fixed slots, which the
 * file `figures` in the data directory mirrors. So the file never exceeds 1,440 KiB. The timings of live messages
 * do not fit into a slot. They have a second ring with fewer numbers, and the file `figures-live`.
 *
 *   offset   size
 *        0      4   CRC-32 of the rest of the slot
 *        4      4   the minute, counted from the Unix epoch
 *        8    176   the numbers of the reading, as doubles
 *      184    672   its buckets of latency, as floats
 *      856    168   unused
 *
 * A slot counts only if its checksum and its minute are right. A torn write or a damaged disk thus costs
 * single minutes. Another layout needs another name for the file.
 */
import { constants } from 'node:fs';
import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { HISTORY_MINUTES } from '../../../lib/telemetry/figures.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { crc32 } from '../../../lib/wire/checksum.js';
import {
  addToBucket,
  BUCKETS,
  READING_NUMBERS,
  type Reading,
  TIMING_NUMBERS,
} from '../../base/telemetry/reading.js';

const SLOT_BYTES = 1024;
const MINUTE_OFFSET = 4;
const NUMBERS_OFFSET = 8;

type Entry<Name extends string> = Record<Name, number> & { latency: number[] };

function positionOf(minute: number): number {
  return (minute % HISTORY_MINUTES) * SLOT_BYTES;
}

function checksumOf(slot: Buffer): number {
  return crc32(slot, MINUTE_OFFSET, SLOT_BYTES, 0) >>> 0;
}

export class Minutes {
  readonly #readings: Ring<(typeof READING_NUMBERS)[number]>;
  readonly #live: Ring<(typeof TIMING_NUMBERS)[number]>;

  constructor(dataDir: string | undefined, log: NodeLog) {
    const pathOf = (name: string): string | null => (dataDir === undefined ? null : join(dataDir, name));
    this.#readings = new Ring(READING_NUMBERS, pathOf('figures'), log);
    this.#live = new Ring(TIMING_NUMBERS, pathOf('figures-live'), log);
  }

  /** Reads the minutes of earlier runs. Never rejects, because a node must start without them too. */
  async load(): Promise<void> {
    await Promise.all([this.#readings.load(), this.#live.load()]);
  }

  get(minute: number): Reading | null {
    const reading = this.#readings.get(minute);
    const live = this.#live.get(minute);
    return reading === null || live === null ? reading : { ...reading, live };
  }

  set(minute: number, reading: Reading): void {
    this.#readings.set(minute, reading);
    if (reading.live !== undefined) this.#live.set(minute, reading.live);
  }

  /** Writes one minute to the files, after any earlier write. Never rejects. */
  async save(minute: number): Promise<void> {
    await Promise.all([this.#readings.save(minute), this.#live.save(minute)]);
  }
}

class Ring<Name extends string> {
  readonly #names: readonly Name[];
  readonly #bucketsOffset: number;
  /** The system backs these zeros with memory only as slots are written. */
  readonly #ring = Buffer.alloc(HISTORY_MINUTES * SLOT_BYTES);
  /** Null without a data directory. */
  readonly #path: string | null;
  readonly #log: NodeLog;
  #saving: Promise<void> | null = null;
  #isFailing = false;

  constructor(names: readonly Name[], path: string | null, log: NodeLog) {
    this.#names = names;
    this.#bucketsOffset = NUMBERS_OFFSET + names.length * 8;
    this.#path = path;
    this.#log = log;
  }

  async load(): Promise<void> {
    if (this.#path === null) return;
    try {
      const file = await open(this.#path, 'r');
      await file.read(this.#ring, 0, this.#ring.length, 0).finally(() => file.close());
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT')
        this.#log.warn(
          { err: error, path: this.#path },
          'the history of figures cannot be read, and begins anew',
        );
    }
  }

  get(minute: number): Entry<Name> | null {
    const slot = this.#slot(minute);
    if (slot.readUInt32LE(MINUTE_OFFSET) !== minute || slot.readUInt32LE() !== checksumOf(slot)) return null;
    const numbers = this.#names.map((name, i) => [name, slot.readDoubleLE(NUMBERS_OFFSET + i * 8)]);
    const entry: Entry<Name> = { ...Object.fromEntries(numbers), latency: [] };
    for (let bucket = 0; bucket < BUCKETS; bucket++) {
      const messages = slot.readFloatLE(this.#bucketsOffset + bucket * 4);
      if (messages > 0) addToBucket(entry, bucket, messages);
    }
    return entry;
  }

  set(minute: number, entry: Entry<Name>): void {
    const slot = this.#slot(minute).fill(0);
    slot.writeUInt32LE(minute, MINUTE_OFFSET);
    for (const [i, name] of this.#names.entries()) slot.writeDoubleLE(entry[name], NUMBERS_OFFSET + i * 8);
    for (const [bucket, messages] of entry.latency.entries())
      slot.writeFloatLE(messages, this.#bucketsOffset + bucket * 4);
    slot.writeUInt32LE(checksumOf(slot));
  }

  save(minute: number): Promise<void> {
    const path = this.#path;
    if (path === null || this.#slot(minute).readUInt32LE(MINUTE_OFFSET) !== minute) return Promise.resolve();
    this.#saving = Promise.resolve(this.#saving).then(() => this.#write(path, minute));
    return this.#saving;
  }

  async #write(path: string, minute: number): Promise<void> {
    // The slot may change during the write.
    const slot = Buffer.from(this.#slot(minute));
    try {
      const file = await open(path, constants.O_WRONLY | constants.O_CREAT, 0o600);
      await file.write(slot, 0, SLOT_BYTES, positionOf(minute)).finally(() => file.close());
      this.#isFailing = false;
    } catch (error) {
      if (!this.#isFailing)
        this.#log.warn(
          { err: error, path },
          'the history of figures cannot be written, so a restart loses it',
        );
      this.#isFailing = true;
    }
  }

  #slot(minute: number): Buffer {
    return this.#ring.subarray(positionOf(minute), positionOf(minute) + SLOT_BYTES);
  }
}
