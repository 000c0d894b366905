/** The role that publishes messages and sends requests. */
import type { Priority } from '../../lib/client/index.js';
import { type AssuredClient, type BusClient, objectsOf } from '../buses/bus.js';
import { type Connecting, clientOf } from '../buses/index.js';
import { cycle, now, sleep } from '../clock.js';
import { type Percentiles, Recorder } from './latency.js';
import { type Said, Stamp, saidOf } from './payload.js';
import { onSchedule, type Schedule } from './schedule.js';
import { serve } from './serve.js';

let client: BusClient | null = null;
let published = 0;
/** The times of all recorded requests. */
let requestTimes: Recorder | null = null;
let flooding = false;
let flood: Promise<void> = Promise.resolve();

function connected(): BusClient {
  if (client === null) throw new Error('it was not connected');
  return client;
}

function assuredClient(): AssuredClient {
  const { assured } = connected();
  if (assured === null) throw new Error('this bus stores nothing');
  return assured;
}

export interface Flood {
  topic: string;
  /** With 1, all messages go to `topic`. With more, they go to that many subtopics in shuffled order. */
  topics: number;
  payload: number;
  /** Messages per cycle of the event loop. With 1 there is nothing to batch. */
  burst: number;
  /** Sends text of `payload` characters instead of bytes. */
  text?: boolean;
  /** Sends objects of `payload` bytes as JSON. */
  json?: boolean;
  priority?: Priority;
}

/** The numbers below `count`, after a Fisher-Yates shuffle. */
function shuffled(count: number): number[] {
  const order = Array.from({ length: count }, (_, index) => index);
  let seed = 1;
  for (let i = count - 1; i > 0; i--) {
    // The linear congruential generator of Numerical Recipes. Its fixed seed gives every run the same order.
    seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0;
    const j = Math.floor((seed / 2 ** 32) * (i + 1));
    [order[i], order[j]] = [order[j], order[i]];
  }
  return order;
}

/** Returns a function that publishes one message of a flood. */
function publishOf({ payload: size, text, json, priority }: Flood): (topic: string) => boolean {
  const publisher = connected();
  if (json === true) {
    const objects = objectsOf(publisher);
    const said = saidOf(size);
    return (topic) => {
      said.n++;
      return objects.publish(topic, said);
    };
  }
  const payload = text === true ? 'x'.repeat(size) : new Uint8Array(size);
  return (topic) => publisher.publish(topic, payload, priority);
}

/** Publishes at full speed until `flooding` is cleared. */
async function publishAll(what: Flood): Promise<void> {
  const { topic, topics, burst } = what;
  const publisher = connected();
  const publish = publishOf(what);
  const names = topics === 1 ? [topic] : shuffled(topics).map((number) => `${topic}.${number}`);
  let next = 0;
  while (flooding) {
    let go = true;
    for (let i = 0; go && i < burst; i++) {
      go = publish(names[next]);
      if (++next === names.length) next = 0;
      published++;
    }
    if (go) await cycle();
    else await publisher.drained();
  }
}

export interface Pace extends Schedule {
  topic: string;
  payload: number;
  priority?: Priority;
}

/** Publishes on schedule. Each message carries the time at which it was due. */
function publishPaced(pace: Pace, sender: Sender): Promise<Percentiles> {
  const stamp = new Stamp(pace.payload);
  const send = (number: number, due: number): boolean => {
    stamp.write(due, number);
    published++;
    return sender.send(pace.topic, stamp.bytes, due, number);
  };
  return onSchedule(pace, send, sender.rest);
}

/** Sends paced messages, either live or assured. */
interface Sender {
  /** Sends message `number`, due at `intended`. Returns false if the caller must await `rest`. */
  send(topic: string, payload: Uint8Array, intended: number, number: number): boolean;
  rest(): Promise<void>;
}

/** The most paced assured messages in flight. At this limit, later messages wait and count as late. */
const MAX_UNACKED = 32_768;

async function storePaced(pace: Pace): Promise<{ lateness: Percentiles; stored: Percentiles }> {
  const assured = assuredClient();
  const recorder = new Recorder();
  let waiting = 0;
  let failure: unknown = null;
  const lateness = await publishPaced(pace, {
    send(topic, payload, intended, number) {
      waiting++;
      assured.publish(topic, payload).then(
        () => {
          waiting--;
          if (number >= pace.warmup) recorder.record(now() - intended);
        },
        (error) => {
          waiting--;
          failure ??= error;
        },
      );
      return waiting < MAX_UNACKED;
    },
    rest: cycle,
  });
  while (waiting > 0) await cycle();
  if (failure !== null) throw failure;
  return { lateness, stored: recorder.percentiles() };
}

export interface StoreRun {
  topic: string;
  payload: number;
  /** Publishes in flight at a time. */
  outstanding: number;
  /** Latencies are recorded between these two times of `now()`. */
  from: number;
  until: number;
  /** The most messages to publish. Null means no limit. */
  messages: number | null;
}

/** A closed loop: each publish starts when the previous one is stored. */
class Loop {
  readonly #run: StoreRun;
  readonly #assured: AssuredClient;
  readonly #payload: Uint8Array;
  readonly #recorder: Recorder;
  readonly #end: (error?: unknown) => void;
  readonly #onStored: () => void;
  readonly #onFailed: (error: unknown) => void;
  #began = 0;

  /** `end` is called once. */
  constructor(run: StoreRun, assured: AssuredClient, recorder: Recorder, end: (error?: unknown) => void) {
    this.#run = run;
    this.#assured = assured;
    this.#payload = new Uint8Array(run.payload);
    this.#recorder = recorder;
    this.#end = end;
    this.#onStored = () => this.#stored();
    this.#onFailed = (error) => end(error);
  }

  next(time: number): void {
    const { topic, until, messages } = this.#run;
    if (time >= until || (messages !== null && published >= messages)) {
      this.#end();
      return;
    }
    published++;
    this.#began = time;
    this.#assured.publish(topic, this.#payload).then(this.#onStored, this.#onFailed);
  }

  #stored(): void {
    const time = now();
    const { from, until } = this.#run;
    if (this.#began >= from && time < until) this.#recorder.record(time - this.#began);
    this.next(time);
  }
}

/** Resolves when all messages are stored, and rejects if one fails. */
function storeAll(run: StoreRun): Promise<Percentiles> {
  const assured = assuredClient();
  const recorder = new Recorder();
  return new Promise((resolve, reject) => {
    let open = run.outstanding;
    const end = (error?: unknown): void => {
      if (error !== undefined) reject(error);
      else if (--open === 0) resolve(recorder.percentiles());
    };
    for (let i = 0; i < run.outstanding; i++) new Loop(run, assured, recorder, end).next(now());
  });
}

export interface Calls {
  payload: number;
  /** Requests in flight at a time. */
  outstanding: number;
  /** Sends objects of `payload` bytes as JSON, and parses the answers. */
  json?: boolean;
}

/** Returns a function that sends one request to `name`, and waits for the answer. */
function requestOf(name: string, { payload: size, json }: Calls): () => Promise<unknown> {
  if (json === true) {
    const objects = objectsOf(connected());
    const said = saidOf(size);
    return async () => {
      said.n++;
      const answer = (await objects.request(name, said)) as Said;
      if (answer.content !== said.content) throw new Error('an answer differs from its request');
    };
  }
  const { request } = connected();
  if (request === null) throw new Error('this bus has no requests');
  const payload = new Uint8Array(size);
  return () => request(name, payload);
}

const operations = {
  async connect(what: Connecting): Promise<void> {
    client = await clientOf(what);
  },

  /** Starts to publish at full speed. */
  flood(what: Flood): void {
    flooding = true;
    flood = publishAll(what);
    // `finish` reports the error.
    flood.catch(() => {});
  },

  /** Publishes at full speed for `duration` milliseconds. */
  async floodFor(what: Flood & { duration: number }): Promise<void> {
    operations.flood(what);
    await sleep(what.duration);
    flooding = false;
    await flood;
  },

  pace(pace: Pace): Promise<Percentiles> {
    const publisher = connected();
    return publishPaced(pace, {
      send: (topic, payload) =>
        publisher.publish(topic, publisher.keepsPayload ? payload.slice() : payload, pace.priority),
      rest: () => publisher.drained(),
    });
  },

  /** Makes the bus store all later messages on `topic`. */
  keep(topic: string): Promise<void> {
    return assuredClient().keep(topic);
  },

  /** Publishes assured messages at full speed. */
  store(run: StoreRun): Promise<Percentiles> {
    return storeAll(run);
  },

  /** Publishes assured messages at a fixed rate. Returns their lateness, and the time until stored. */
  storePaced(pace: Pace): Promise<{ lateness: Percentiles; stored: Percentiles }> {
    return storePaced(pace);
  },

  /** Publishes one message, and resolves with the time just before it was sent. */
  async single({ topic, payload, number }: { topic: string; payload: number; number: number }) {
    const stamp = new Stamp(payload);
    const at = now();
    stamp.write(at, number);
    if (!connected().publish(topic, stamp.bytes)) await connected().drained();
    published++;
    return at;
  },

  /** Sends requests to `name` until `until`, `outstanding` at a time. Counts and records them after `from`. */
  async call(what: Calls & { name: string; from: number; until: number }) {
    const request = requestOf(what.name, what);
    requestTimes ??= new Recorder();
    const recorder = requestTimes;
    let calls = 0;
    const caller = async (): Promise<void> => {
      for (let began = now(); began < what.until;) {
        await request();
        const ended = now();
        if (began >= what.from) {
          recorder.record(ended - began);
          calls++;
        }
        began = ended;
      }
    };
    await Promise.all(Array.from({ length: what.outstanding }, caller));
    return { calls, percentiles: recorder.percentiles() };
  },

  /** Without this, the percentiles of `call` include the requests of earlier calls. */
  forgetRequests(): void {
    requestTimes = null;
  },

  mark(): { count: number; at: number } {
    return { count: published, at: now() };
  },

  /** Ends the flood, and waits until the server has every message. */
  async finish(): Promise<{ published: number; notes: readonly string[] }> {
    flooding = false;
    await flood;
    await connected().flush();
    return { published, notes: connected().notes };
  },
};

export type PublisherOperations = typeof operations;

serve(operations, async () => {
  await client?.close();
});
