/** Several pairs of agents in one process. In each pair one agent sends at a fixed rate, and the other receives. */
import type { BusClient, ClientName } from '../buses/bus.js';
import { clientOf } from '../buses/index.js';
import { now, sleep } from '../clock.js';
import { type Percentiles, Recorder } from './latency.js';
import { serve } from './serve.js';

/** Senders wake this often (ms), and send all messages that are due. Finer steps would cost a core. */
const TICK = 1;

interface Pair {
  sender: BusClient;
  receiver: BusClient;
  /** The receiver's name. */
  to: string;
  topic: string;
  sent: number;
  /** True while the bus holds the sender back. */
  isHeld: boolean;
}

export interface Schedule {
  payload: number;
  /** Messages per second, of all pairs together. */
  rate: number;
  /** The first and the last time of `now()` at which messages are due. */
  start: number;
  until: number;
}

const pairs: Pair[] = [];
let received = 0;

/** Calls `send` for each message when it is due. A held pair catches up afterwards. */
async function follow(
  { rate, start, until }: Schedule,
  send: (pair: Pair, due: number) => void,
): Promise<void> {
  const interval = (1000 * pairs.length) / rate;
  const messages = Math.round((until - start) / interval);
  while (pairs.some(({ sent }) => sent < messages)) {
    await sleep(TICK);
    const time = now();
    for (const [index, pair] of pairs.entries()) {
      // The pairs take turns, so that they do not all send at the same moment.
      const first = start + (index * interval) / pairs.length;
      while (!pair.isHeld && pair.sent < messages && first + pair.sent * interval <= time)
        send(pair, first + pair.sent++ * interval);
    }
  }
}

const operations = {
  async connect({
    bus,
    url,
    prefix,
    count,
  }: {
    bus: ClientName;
    url: string;
    prefix: string;
    count: number;
  }): Promise<void> {
    for (let number = 0; number < count; number++) {
      const to = `${prefix}-receiver-${number}`;
      const receiver = await clientOf({ speaks: bus, url, name: to });
      const sender = await clientOf({ speaks: bus, url, name: `${prefix}-sender-${number}` });
      pairs.push({ sender, receiver, to, topic: `bench.${prefix}.${number}`, sent: 0, isHeld: false });
    }
  },

  async subscribe(): Promise<void> {
    for (const { receiver, topic } of pairs) await receiver.count(topic, () => received++);
  },

  /** Resolves with the number of messages, when the server has them all. */
  async publish(schedule: Schedule): Promise<number> {
    const payload = new Uint8Array(schedule.payload);
    await follow(schedule, (pair) => {
      if (pair.sender.publish(pair.topic, payload)) return;
      pair.isHeld = true;
      const release = (): void => {
        pair.isHeld = false;
      };
      // After a failure, the next publish throws.
      pair.sender.drained().then(release, release);
    });
    await Promise.all(pairs.map(({ sender }) => sender.flush()));
    return pairs.reduce((sum, { sent }) => sum + sent, 0);
  },

  async answer(): Promise<void> {
    for (const { receiver } of pairs) await receiver.answer!();
  },

  /**
   * Sends requests in open loop, each sender to all receivers in turn. It counts the requests due after
   * `from`, and times each from the moment it was due. `limit` is the longest time that is in time (ms).
   */
  async ask(
    what: Schedule & { from: number; limit: number },
  ): Promise<{ asked: number; inTime: number; answers: Percentiles; failures: Record<string, number> }> {
    const payload = new Uint8Array(what.payload);
    const answers = new Recorder();
    const failures: Record<string, number> = {};
    let [asked, inTime, open] = [0, 0, 0];
    await follow(what, async ({ sender, sent }, due) => {
      const answer = sender.request!(pairs[sent % pairs.length].to, payload);
      if (due < what.from) return void answer.catch(() => {});
      asked++;
      open++;
      try {
        await answer;
        const time = now() - due;
        answers.record(time);
        if (time <= what.limit) inTime++;
      } catch (error) {
        const { code = 'no code' } = error as { code?: string };
        failures[code] = (failures[code] ?? 0) + 1;
      }
      open--;
    });
    while (open > 0) await sleep(TICK);
    return { asked, inTime, answers: answers.percentiles(), failures };
  },

  mark(): { count: number; at: number } {
    return { count: received, at: now() };
  },

  notes(): string[] {
    return pairs.flatMap(({ sender, receiver }) => [...sender.notes, ...receiver.notes]);
  },
};

export type PairsOperations = typeof operations;

serve(operations, async () => {
  await Promise.all(pairs.flatMap(({ sender, receiver }) => [sender.close(), receiver.close()]));
});
