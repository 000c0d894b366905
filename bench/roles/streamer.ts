/**
 * A process that writes many streams of text, or reads them. The streams take turns on one schedule. Each piece is
 * its number in that schedule, so the reader knows when it was due, and sees if one is missing.
 */
import type { BusName } from '../buses/bus.js';
import { type TextStreams, textStreamsOf, type Write } from '../buses/text-streams.js';
import { now } from '../clock.js';
import { type Percentiles, Recorder } from './latency.js';
import { dueOf, onSchedule, type Schedule } from './schedule.js';
import { serve } from './serve.js';

/** Characters. That is about two tokens of a model. */
const PIECE = 8;

let streams: TextStreams;
let count = 0;
let schedule: Schedule;
const writes = new Map<number, Write>();
const recorder = new Recorder();
let received = 0;

function pieceOf(number: number): string {
  return number.toString(36).padEnd(PIECE);
}

/** Counts and times the pieces of one stream. After a wrong piece it counts no more, so the rest is reported as lost. */
function readerOf(stream: number): (text: string) => void {
  let next = stream;
  let rest = '';
  return (text) => {
    const time = now();
    for (rest += text; rest.startsWith(pieceOf(next)); rest = rest.slice(PIECE)) {
      if (next >= schedule.warmup) recorder.record(time - dueOf(schedule, next));
      next += count;
      received++;
    }
  };
}

const operations = {
  async connect(what: { bus: BusName; url: string; count: number }): Promise<void> {
    count = what.count;
    streams = await textStreamsOf(what.bus, what.url);
  },
  offer(): Promise<void> {
    return streams.offer(count, (stream, write) => writes.set(stream, write));
  },
  async read(): Promise<void> {
    await Promise.all(Array.from({ length: count }, (_, stream) => streams.read(stream, readerOf(stream))));
  },
  /** How many streams can be written. */
  opened(): number {
    return writes.size;
  },
  /** The reader needs the schedule before the first piece. */
  expect(given: Schedule): void {
    schedule = given;
  },
  /** Returns how late the pieces were written. */
  write(given: Schedule): Promise<Percentiles> {
    return onSchedule(given, (number) => writes.get(number % count)!(pieceOf(number)), streams.drained);
  },
  received(): number {
    return received;
  },
  delays(): Percentiles {
    return recorder.percentiles();
  },
};

export type StreamerOperations = typeof operations;

serve(operations);
