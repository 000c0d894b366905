/**
 * A log of the last values that engines have recently sent to each other. Each engine writes its own ring and
 * reads the others. So it learns which values are on their way to it, even if the store has later ones by
 * now.
 */

import { LANE_NORMAL, readU64, writeU64 } from '../../../lib/wire/frame.js';
import type { HistoryPool } from '../../base/queues/history-pool.js';
import { HistoryReader, HistoryWriter } from '../../base/queues/history-ring.js';
import type { InFlightValues } from './in-flight-values.js';
import { newBytes, RetainedValue } from './retained-value.js';

// A record uses the ring's sender field for a stamp with these fields. It has no topic, and its frames are
// the bytes of the value.
const VERSION = 0;
const OFFSET = 8;
const SERIAL = 16;
const CELL = 24;
/** One bit for each engine that gets the message. */
const RECEIVERS = 32;
const SENDER_SIZE = 40;
const TOPIC_SIZE = 41;
const STAMP = new Uint8Array(42);
const NO_TOPIC = new Uint8Array(0);

export class ValueLog {
  readonly #slot: number;
  readonly #inFlight: InFlightValues;
  readonly #writer: HistoryWriter;
  readonly #readers: HistoryReader[];
  /** By slot, the serial number of the last record that was read. */
  readonly #readTo: Float64Array;

  /** From now on, values sent to this engine are added to `inFlight` when their records are read. */
  constructor(pool: HistoryPool, slot: number, inFlight: InFlightValues) {
    const { engines } = pool.layout;
    this.#slot = slot;
    this.#inFlight = inFlight;
    this.#writer = new HistoryWriter(pool, slot);
    this.#readers = Array.from({ length: engines }, (_, of) => new HistoryReader(pool, of));
    this.#readTo = new Float64Array(engines);
  }

  /** `receivers` are the slots of the engines that get the message. */
  write(value: RetainedValue, receivers: readonly number[]): void {
    if (receivers.length === 0) return;
    STAMP.fill(0);
    writeU64(STAMP, VERSION, value.version);
    writeU64(STAMP, OFFSET, value.offset);
    writeU64(STAMP, SERIAL, value.serial);
    writeU64(STAMP, CELL, value.cell + 1);
    for (const slot of receivers) STAMP[RECEIVERS + (slot >> 3)] |= 1 << (slot & 7);
    STAMP[SENDER_SIZE] = value.senderEnd;
    STAMP[TOPIC_SIZE] = value.topicEnd - value.senderEnd;
    this.#writer.write(LANE_NORMAL, value.time, STAMP, NO_TOPIC, value.bytes, 0, value.bytes.length, 1);
  }

  /** Reads all rings up to this serial number. Returns false if it stopped after `most` records. */
  readAll(serial: number, most: number = Number.POSITIVE_INFINITY): boolean {
    let left = most;
    for (let slot = 0; slot < this.#readers.length && left > 0; slot++) left -= this.read(slot, serial, left);
    return left > 0;
  }

  /** Reads one ring up to this serial number, but at most `most` records. Returns their number. */
  read(slot: number, serial: number, most: number): number {
    if (slot === this.#slot) return 0;
    const reader = this.#readers[slot];
    let count = 0;
    for (; count < most && this.#readTo[slot] < serial && reader.forward(); count++) {
      this.#readTo[slot] = readU64(reader.scratch, SERIAL);
      const isSent = (reader.scratch[RECEIVERS + (this.#slot >> 3)] & (1 << (this.#slot & 7))) !== 0;
      if (isSent && reader.copy()) this.#inFlight.add(decode(slot, reader));
    }
    return count;
  }
}

function decode(slot: number, { scratch, framesEnd, arrival }: HistoryReader): RetainedValue {
  const bytes = newBytes(framesEnd - STAMP.length);
  bytes.set(scratch.subarray(STAMP.length, framesEnd));
  const senderEnd = scratch[SENDER_SIZE];
  const value = new RetainedValue(slot, arrival, bytes, senderEnd, senderEnd + scratch[TOPIC_SIZE]);
  value.version = readU64(scratch, VERSION);
  value.offset = readU64(scratch, OFFSET);
  value.serial = readU64(scratch, SERIAL);
  value.cell = readU64(scratch, CELL) - 1;
  return value;
}
