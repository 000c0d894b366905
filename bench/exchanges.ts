/**
 * Live messages and requests between two agents, by the paired method. A burst ends when its last message has arrived.
 * So no latency includes a pause, and a bus without flow control builds up no backlog from burst to burst.
 */
import { comparedBy, type PairedTask } from './beside.js';
import { now } from './clock.js';
import { alternate, BURST, roundsIn } from './paired.js';
import type { Role } from './role.js';
import type { Percentiles } from './roles/latency.js';
import type { Calls, PublisherOperations } from './roles/publisher.js';
import type { SubscriberOperations } from './roles/subscriber.js';
import { accountOf, type CommonOptions, type FigureShape, type Run } from './scenario.js';
import { arrivals, costs, onStages, type Stage } from './stage.js';

const TOPIC = 'bench.exchange';
const RECEIVER = 'receiver';

/** Seconds in which a contestant runs. Requests are far fewer than messages, so their code is compiled later. */
const SECONDS = 4;
const WARMUP = { messages: 5, requests: 15 };

/** Before a burst, the timers that fell due in the pause get this long to run, and a schedule to arrive (ms). */
const LEAD_TIME = 10;
/** How often to ask for the last message of a burst (ms). The wait counts, so it must be short. */
const POLL_INTERVAL = 2;
/** Requests in flight in the first half of the warm-up. With one at a time, V8 would need minutes to compile the code. */
const WARMING_REQUESTS = 16;

const LATENCIES = ['p50', 'p95', 'p99'].map((name): FigureShape => ({ name, unit: 'us' }));
const [CPU, ...CPU_PARTS] = ['cpuPerDelivery', 'cpuNear', 'cpuFar'].map(
  (name): FigureShape => ({ name, unit: 'ns' }),
);

interface Agents {
  sender: Role<PublisherOperations>;
  receiver: Role<SubscriberOperations>;
}

interface Sample {
  sent: number;
  received: number;
  /** From the first message to the last (ms). */
  took: number;
  /** Of all bursts since the warm-up. */
  latencies?: Percentiles;
}

/** One kind of work. */
interface Exchange extends Pick<PairedTask, 'conditions' | 'figures'> {
  warmup: number;
  listen(receiver: Agents['receiver']): Promise<void>;
  burst(agents: Agents, isCold: boolean): Promise<Sample>;
}

function sum(bursts: readonly Sample[], of: 'sent' | 'received' | 'took'): number {
  return bursts.reduce((total, burst) => total + burst[of], 0);
}

/** Calls `publish`, and waits until its messages have arrived. */
async function deliver({ sender, receiver }: Agents, publish: () => Promise<unknown>): Promise<Sample> {
  const [arrived, began] = [await receiver.ask('mark', null), await sender.ask('mark', null)];
  await publish();
  const sent = (await sender.ask('mark', null)).count - began.count;
  const counts = async () => [(await receiver.ask('mark', null)).count - arrived.count];
  const [received] = await arrivals(sent, counts, POLL_INTERVAL);
  return { sent, received, took: now() - began.at };
}

export function atFullSpeed(payload: number, perCycle: number): Exchange {
  const flood = { topic: TOPIC, topics: 1, payload, burst: perCycle, duration: BURST };
  return {
    conditions: { 'payload bytes': payload, 'messages per cycle': perCycle },
    warmup: WARMUP.messages,
    figures: [{ name: 'delivered', unit: 'per second' }],
    listen: (receiver) => receiver.ask('subscribe', { pattern: TOPIC, timed: false }),
    burst: (agents) => deliver(agents, () => agents.sender.ask('floodFor', flood)),
  };
}

export function atRate(payload: number, rate: number): Exchange {
  const pace = { topic: TOPIC, payload, rate, messages: Math.ceil((rate * BURST) / 1000), warmup: 0 };
  return {
    conditions: { 'payload bytes': payload },
    warmup: WARMUP.messages,
    figures: LATENCIES,
    listen: (receiver) => receiver.ask('subscribe', { pattern: TOPIC, timed: true }),
    async burst(agents) {
      const sample = await deliver(agents, () =>
        agents.sender.ask('pace', { ...pace, start: now() + LEAD_TIME }),
      );
      return { ...sample, latencies: await agents.receiver.ask('latencies', null) };
    },
  };
}

export function requests(what: Calls): Exchange {
  return {
    conditions: { 'payload bytes': what.payload },
    warmup: WARMUP.requests,
    figures: [{ name: 'requests', unit: 'per second' }, ...LATENCIES],
    listen: (receiver) => receiver.ask(what.json === true ? 'answerObjects' : 'answer', null),
    async burst({ sender }, isCold) {
      const outstanding = Math.max(what.outstanding, isCold ? WARMING_REQUESTS : 1);
      const from = now();
      const call = { ...what, outstanding, name: RECEIVER, from, until: from + BURST };
      // A request that is not answered rejects, and fails the run.
      const { calls, percentiles } = await sender.ask('call', call);
      return { sent: calls, received: calls, took: now() - from, latencies: percentiles };
    },
  };
}

/** Starts the two agents. Their first `warmup` bursts count only for losses. */
async function contestantOn(stage: Stage, exchange: Exchange, warmup: number) {
  const { role: receiver } = await stage.subscriber(RECEIVER);
  await exchange.listen(receiver);
  // NATS does not confirm that the other node knows a subscription. Starting the sender now gives it time.
  const { role: sender } = await stage.publisher('sender');
  const agents = { sender, receiver };
  let round = 0;
  let before = stage.usage();
  return {
    hold: () => stage.hold(),
    release: () => stage.release(),
    async take() {
      if (round === warmup) {
        await receiver.ask('recordFrom', now());
        await sender.ask('forgetRequests', null);
        before = stage.usage();
      }
      return exchange.burst(agents, round++ < warmup / 2);
    },
    async runOf(bursts: readonly Sample[]): Promise<Run> {
      const after = stage.usage();
      const measured = bursts.slice(warmup);
      const perSecond = (ms: number): number => (1000 * sum(measured, 'received')) / ms;
      const rate = perSecond(sum(measured, 'took'));
      // The two readings span the pauses too.
      const cpu = costs(before, after, perSecond(after.at - before.at));
      return {
        values: { delivered: rate, requests: rate, ...measured.at(-1)?.latencies, ...cpu },
        account: accountOf(sum(bursts, 'sent'), [sum(bursts, 'received')]),
        notes: [...(await sender.ask('finish', null)).notes, ...(await receiver.ask('notes', null))],
      };
    },
  };
}

export function pairedCase(name: string, exchange: Exchange, options: CommonOptions): PairedTask {
  const seconds = options.seconds ?? SECONDS;
  const warmup = options.warmup ?? exchange.warmup;
  return {
    name,
    conditions: { ...exchange.conditions, 'warm-up s': warmup, 'measured s': seconds },
    figures: [...exchange.figures, CPU, ...CPU_PARTS],
    compared: [...exchange.figures, CPU].map(comparedBy),
    without: [],
    runPaired: (setups) =>
      onStages(setups, async (stages) => {
        const all = [];
        for (const stage of stages) all.push(await contestantOn(stage, exchange, roundsIn(warmup)));
        const bursts = await alternate(all, roundsIn(warmup) + roundsIn(seconds), LEAD_TIME);
        return Promise.all(all.map((contestant, at) => contestant.runOf(bursts[at])));
      }),
  };
}
