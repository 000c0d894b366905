/** The role that receives. It counts messages, records their latency, or answers requests. */
import { type BusClient, objectsOf } from '../buses/bus.js';
import { type Connecting, clientOf } from '../buses/index.js';
import { now } from '../clock.js';
import { Intervals, type Percentiles, Recorder } from './latency.js';
import { MIN_PAYLOAD, readDue } from './payload.js';
import { serve } from './serve.js';

let client: BusClient | null = null;
let received = 0;
/** How many of the received messages were timed. */
let timed = 0;
let recordFrom = Number.POSITIVE_INFINITY;
let recorder = new Recorder();
let intervals: Intervals | null = null;

function count(): void {
  received++;
}

/** A handler that spins for `duration` milliseconds per message. */
function workFor(duration: number): () => void {
  return () => {
    received++;
    for (const end = performance.now() + duration; performance.now() < end;);
  };
}

function record(payload: Uint8Array): void {
  const time = now();
  received++;
  timed++;
  if (payload.length < MIN_PAYLOAD) throw new Error('A payload is too short to hold its due time.');
  const due = readDue(payload);
  if (due >= recordFrom) recorder.record(time - due);
  intervals?.record(due, time - due);
}

/** Rising message counts. `passed` holds the time at which each was reached. */
let awaited: readonly number[] = [];
let passed: number[] = [];

function countAndNote(): void {
  received++;
  if (received === awaited[passed.length]) passed.push(now());
}

function connected(): BusClient {
  if (client === null) throw new Error('it was not connected');
  return client;
}

const operations = {
  async connect(what: Connecting): Promise<void> {
    client = await clientOf(what);
  },

  /** `work` is the handler's busy time for each untimed message (ms). With `json`, each message is parsed. */
  async subscribe(what: { pattern: string; timed: boolean; work?: number; json?: boolean }): Promise<void> {
    const { pattern, timed: looks, work = 0 } = what;
    if (looks) await connected().receive(pattern, record);
    else if (what.json === true) await objectsOf(connected()).receive(pattern, count);
    else await connected().count(pattern, work === 0 ? count : workFor(work));
  },

  /** Consumes and acks the messages of a topic. `milestones` are rising counts for `passed`. */
  async consume(what: { topic: string; timed: boolean; milestones: readonly number[] }): Promise<void> {
    const { assured } = connected();
    if (assured === null) throw new Error('this bus stores nothing');
    awaited = what.milestones;
    passed = [];
    await assured.consume(what.topic, what.timed ? record : countAndNote);
  },

  /** The times of `now()` at which the milestones were reached. */
  passed(): readonly number[] {
    return passed;
  },

  async answer(): Promise<void> {
    const { answer } = connected();
    if (answer === null) throw new Error('this bus has no requests');
    await answer();
  },

  answerObjects(): Promise<void> {
    return objectsOf(connected()).answer();
  },

  /** Starts a new recording, of the messages that are due from `time` on. */
  recordFrom(time: number): void {
    recorder = new Recorder();
    recordFrom = time;
  },

  /** Records each second from `time` on separately. */
  recordIntervals(time: number): void {
    intervals = new Intervals(time);
  },

  /** The latencies of the messages due in this second. Ask for each second once, in order. */
  interval(number: number): Percentiles {
    if (intervals === null) throw new Error('it does not record intervals');
    return intervals.take(number);
  },

  latencies(): Percentiles {
    return recorder.percentiles();
  },

  mark(): { count: number; timed: number; at: number } {
    return { count: received, timed, at: now() };
  },

  /** Messages that the bus reported as dropped. */
  missed(): number | null {
    return connected().missed;
  },

  notes(): readonly string[] {
    return connected().notes;
  },
};

export type SubscriberOperations = typeof operations;

serve(operations, async () => {
  await client?.close();
});
