/** Measures the latency of critical messages to a subscriber that is flooded with background messages. */
import { Option } from 'commander';
import { now, sleep } from '../clock.js';
import { integer, payloadFlag } from '../flags.js';
import type { Role } from '../role.js';
import type { PublisherOperations } from '../roles/publisher.js';
import type { SubscriberOperations } from '../roles/subscriber.js';
import {
  type Account,
  accountOf,
  type CommonOptions,
  type FigureShape,
  type Run,
  repeat,
  type Scenario,
  shardConditions,
} from '../scenario.js';
import { arrivals, onStage, type Stage, setupOf } from '../stage.js';

const CRITICAL = 'bench.critical';
const BACKGROUND = 'bench.background';
const SECONDS = 3;
const WARMUP = 2;

/** The schedule starts this far in the future (ms), so that the publisher gets it in time. */
const LEAD_TIME = 50;

/** How long the publisher may overrun its schedule (ms). */
const TIMEOUT = 60_000;

/** Messages per cycle of a flooder's event loop. */
const BURST = 256;

interface PriorityOptions extends CommonOptions {
  rate: number;
  payload: number;
  flooders: number;
  work: number;
}

/** The number of flooding publishers, and the subscriber's work per background message (µs). */
interface Flood {
  readonly flooders: number;
  readonly work: number;
}

/** Background messages received per second, between two times of `now()`. */
async function backgroundRate(
  subscriber: Role<SubscriberOperations>,
  from: number,
  until: number,
): Promise<number> {
  await sleep(from - now());
  const before = await subscriber.ask('mark', null);
  await sleep(until - now());
  const after = await subscriber.ask('mark', null);
  const received = after.count - after.timed - (before.count - before.timed);
  return (received / (after.at - before.at)) * 1000;
}

/**
 * Counts both kinds. A shed background message is not lost if a gap reported it. A missing critical message
 * always is.
 */
function account(
  critical: { published: number; received: number },
  background: { published: number; received: number; missed: number },
): Account {
  const urgent = accountOf(critical.published, [critical.received]);
  const bulk = accountOf(background.published, [background.received]);
  return {
    expected: urgent.expected + bulk.expected,
    received: urgent.received + bulk.received,
    lost: urgent.lost + Math.max(0, bulk.lost - background.missed),
    repeated: urgent.repeated + bulk.repeated,
  };
}

async function finish(senders: readonly Role<PublisherOperations>[]) {
  const finished = await Promise.all(senders.map((sender) => sender.ask('finish', null, TIMEOUT)));
  return {
    published: finished.reduce((sum, one) => sum + one.published, 0),
    notes: finished.flatMap((one) => one.notes),
  };
}

/** The subscriber's counts, once every message arrived or was reported as a gap, or nothing more arrives. */
async function settled(subscriber: Role<SubscriberOperations>, published: number) {
  const readCounts = async () => {
    const [{ count, timed }, missed] = await Promise.all([
      subscriber.ask('mark', null),
      subscriber.ask('missed', null),
    ]);
    return { critical: timed, background: count - timed, missed: missed ?? 0 };
  };
  await arrivals(published, async () => {
    const { critical, background, missed } = await readCounts();
    return [critical + background + missed];
  });
  return readCounts();
}

/** Connects all agents, and starts the flood. */
async function startFlood(stage: Stage, { flooders, work }: Flood, payload: number, index: number) {
  const subscriber = await stage.subscriber(`subscriber-${index}`);
  const publisher = await stage.publisher(`publisher-${index}`);
  const floods = await Promise.all(
    Array.from({ length: flooders }, (_, number) => stage.publisher(`flooder-${index}-${number}`)),
  );
  await subscriber.role.ask('subscribe', { pattern: CRITICAL, timed: true });
  await subscriber.role.ask('subscribe', { pattern: BACKGROUND, timed: false, work: work / 1000 });
  const senders = floods.map(({ role }) => role);
  const flood = { topic: BACKGROUND, topics: 1, payload, burst: BURST, priority: 'background' } as const;
  await Promise.all(senders.map((sender) => sender.ask('flood', flood)));
  return { subscriber, publisher, senders };
}

async function run(stage: Stage, flood: Flood, options: PriorityOptions, index: number): Promise<Run> {
  const { rate, payload } = options;
  const { subscriber, publisher, senders } = await startFlood(stage, flood, payload, index);
  const start = now() + LEAD_TIME;
  const from = start + (options.warmup ?? WARMUP) * 1000;
  const until = from + (options.seconds ?? SECONDS) * 1000;
  await subscriber.role.ask('recordFrom', from);
  const messagesIn = (milliseconds: number) => Math.round((milliseconds * rate) / 1000);
  const pace = { topic: CRITICAL, payload, rate, start, priority: 'critical' } as const;
  const [lateness, background] = await Promise.all([
    publisher.role.ask(
      'pace',
      { ...pace, messages: messagesIn(until - start), warmup: messagesIn(from - start) },
      until - start + TIMEOUT,
    ),
    backgroundRate(subscriber.role, from, until),
  ]);
  const urgent = await finish([publisher.role]);
  const bulk = await finish(senders);
  const counts = await settled(subscriber.role, urgent.published + bulk.published);
  const { p50, p99, p999, max } = await subscriber.role.ask('latencies', null);
  const [holds] = await stage.counters('flowbus_holds_total');
  return {
    values: {
      p50,
      p99,
      p999,
      max,
      latenessP99: lateness.p99,
      background,
      backgroundShed: counts.missed,
      holds,
      acrossShards: await stage.acrossShards([publisher], [subscriber]),
    },
    account: account(
      { published: urgent.published, received: counts.critical },
      { published: bulk.published, received: counts.background, missed: counts.missed },
    ),
    notes: [...urgent.notes, ...bulk.notes, ...(await subscriber.role.ask('notes', null))],
  };
}

function figuresOf(flooded: boolean): FigureShape[] {
  return [
    ...['p50', 'p99', 'p999', 'max', 'latenessP99'].map((name): FigureShape => ({ name, unit: 'us' })),
    ...(flooded
      ? ([
          { name: 'background', unit: 'per second' },
          { name: 'backgroundShed', unit: 'count' },
          { name: 'holds', unit: 'count' },
        ] as const)
      : []),
    { name: 'acrossShards', unit: 'count' },
  ];
}

export const priority: Scenario = {
  name: 'priority',
  summary: 'latency of critical messages, with and without a flood of background messages',
  byDefault: true,
  flags: [
    new Option('--rate <n>', 'critical messages per second').argParser(integer(1, 1_000_000)).default(200),
    new Option('--flooders <n>', 'publishers that send background messages at full speed')
      .argParser(integer(1, 100))
      .default(1),
    new Option('--work <µs>', 'a slow subscriber’s busy time per background message')
      .argParser(integer(1, 10_000))
      .default(50),
    payloadFlag(),
  ],
  async run(options: PriorityOptions, log) {
    const results = [];
    const { flooders, work } = options;
    const cases: [string, Flood][] = [
      ['without a flood', { flooders: 0, work: 0 }],
      ['under a flood', { flooders, work: 0 }],
      ['under a flood, to a slow subscriber', { flooders, work }],
    ];
    for (const [name, flood] of cases) {
      const what = {
        scenario: 'priority',
        case: name,
        conditions: {
          'critical messages per s': options.rate,
          'payload bytes': options.payload,
          ...(flood.flooders === 0 ? {} : { 'background publishers': flood.flooders }),
          ...(flood.work === 0 ? {} : { 'µs of work per message': flood.work }),
          'warm-up s': options.warmup ?? WARMUP,
          'measured s': options.seconds ?? SECONDS,
          ...shardConditions(options),
        },
        figures: figuresOf(flood.flooders > 0),
      };
      results.push(
        await repeat(what, options.runs, log, (index) =>
          onStage(setupOf('flowbus', options), (stage) => run(stage, flood, options, index)),
        ),
      );
    }
    return results;
  },
};
