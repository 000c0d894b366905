/**
 * Measures how fast assured messages are published, consumed and restored, and their latency at a fixed
 * rate. JetStream does the same if it is installed. One more task measures what a mailbox costs live
 * messages.
 */
import { Option } from 'commander';
import { type Entrant, installedBuses, runBeside, type Task } from '../beside.js';
import { now } from '../clock.js';
import { integer, integers, names, payloadFlag } from '../flags.js';
import type { Role } from '../role.js';
import type { PublisherOperations } from '../roles/publisher.js';
import {
  accountOf,
  type CommonOptions,
  type FigureShape,
  type Result,
  type Run,
  repeat,
  type Scenario,
  sumAccounts,
} from '../scenario.js';
import { arrivals, onStage, type Stage, setupOf, withData } from '../stage.js';
import { runLoad } from './throughput.js';

const TOPIC = 'bench.assured';
const IDLE_TOPIC = 'bench.idle';
const SECONDS = 3;
const WARMUP = 2;
/** Publishes in flight when filling a backlog, and in the first default case. */
const MANY_IN_FLIGHT = 4096;
/** The fraction of a backlog that is consumed before timing starts. */
const WARMUP_PART = 0.25;
/** The schedule starts this far in the future (ms), so that the publisher gets it in time. */
const LEAD_TIME = 50;
/** How long the last acks may take after the run (ms). */
const TIMEOUT = 120_000;

const RATE = 20_000;
const LIVE = { publishers: 1, subscribers: 1, burst: 256, topics: 1 };

const TASK_NAMES = ['publish', 'consume', 'pace', 'live', 'recover'] as const;
type TaskName = (typeof TASK_NAMES)[number];
const DEFAULT_TASKS = TASK_NAMES.filter((name) => name !== 'recover');

interface AssuredOptions extends CommonOptions {
  outstanding: readonly number[];
  backlog: number;
  rate: number;
  payload: number;
  recover: number;
  tasks: readonly TaskName[];
}

type Publisher = Role<PublisherOperations>;

/** Stores `messages` messages at full speed. */
async function fill(publisher: Publisher, messages: number, payload: number): Promise<void> {
  const whole = { from: 0, until: now() + TIMEOUT, messages, outstanding: MANY_IN_FLIGHT };
  await publisher.ask('store', { topic: TOPIC, payload, ...whole }, TIMEOUT);
}

/** Consumes all stored messages, and times the part after the warm-up. */
async function consumeAll(stage: Stage, messages: number, index: number) {
  const subscriber = await stage.subscriber(`consumer-${index}`);
  const warmup = Math.max(1, Math.floor(messages * WARMUP_PART));
  const before = stage.cpu().cpu;
  await subscriber.role.ask('consume', { topic: TOPIC, timed: false, milestones: [warmup, messages] });
  const received = await arrivals(messages, async () => [(await subscriber.role.ask('mark', null)).count]);
  const after = stage.cpu().cpu;
  const [from, to] = await subscriber.role.ask('passed', null);
  return {
    account: accountOf(messages, received),
    rate: to === undefined ? null : ((messages - warmup) / (to - from)) * 1000,
    cpu: before === null || after === null ? null : ((after - before) * 1e6) / messages,
    notes: await subscriber.role.ask('notes', null),
  };
}

/** Keeps a fixed number of publishes in flight, then checks that all messages were stored. */
function publishTask(outstanding: number, options: AssuredOptions): Task {
  const { payload } = options;
  const seconds = options.seconds ?? SECONDS;
  const warmup = options.warmup ?? WARMUP;
  return {
    name: outstanding === 1 ? 'publish, one at a time' : `publish, ${outstanding} in flight`,
    conditions: { 'payload bytes': payload, 'warm-up s': warmup, 'measured s': seconds },
    figures: [
      { name: 'stored', unit: 'per second' },
      ...['storedP50', 'storedP95', 'storedP99'].map((name): FigureShape => ({ name, unit: 'us' })),
      { name: 'cpuPerPublish', unit: 'ns' },
    ],
    compared: [
      { name: 'stored', better: 'more' },
      { name: 'cpuPerPublish', better: 'less' },
    ],
    without: [],
    run: (server, index) =>
      withData((data) =>
        onStage({ ...server, data }, async (stage) => {
          const { role } = await stage.publisher(`publisher-${index}`);
          await role.ask('keep', TOPIC);
          const from = now() + warmup * 1000;
          const until = from + seconds * 1000;
          const run = { topic: TOPIC, payload, outstanding, from, until, messages: null };
          const [{ count, p50, p95, p99 }, fraction] = await Promise.all([
            role.ask('store', run, until - now() + TIMEOUT),
            stage.cpuFraction(from, until),
          ]);
          const { published, notes } = await role.ask('finish', null);
          const consumed = await consumeAll(stage, published, index);
          return {
            values: {
              stored: count / seconds,
              storedP50: p50,
              storedP95: p95,
              storedP99: p99,
              cpuPerPublish: fraction === null || count === 0 ? null : (fraction * 1e9 * seconds) / count,
            },
            account: consumed.account,
            notes: [...notes, ...consumed.notes],
          };
        }),
      ),
  };
}

function consumeTask(options: AssuredOptions): Task {
  const { payload, backlog } = options;
  return {
    name: `consume a backlog of ${backlog}, each acked`,
    conditions: { 'payload bytes': payload, 'warm-up': `${WARMUP_PART * 100} % of the backlog` },
    figures: [
      { name: 'consumed', unit: 'per second' },
      { name: 'cpuPerConsume', unit: 'ns' },
    ],
    compared: [
      { name: 'consumed', better: 'more' },
      { name: 'cpuPerConsume', better: 'less' },
    ],
    without: [],
    run: (server, index) =>
      withData((data) =>
        onStage({ ...server, data }, async (stage) => {
          const { role } = await stage.publisher(`publisher-${index}`);
          await role.ask('keep', TOPIC);
          await fill(role, backlog, payload);
          const { rate, cpu, account, notes } = await consumeAll(stage, backlog, index);
          return { values: { consumed: rate, cpuPerConsume: cpu }, account, notes: [...notes] };
        }),
      ),
  };
}

/** Measures in open loop, from a message's due time to its handler and to the publisher's ack. */
function paceTask(options: AssuredOptions): Task {
  const { payload, rate } = options;
  const seconds = options.seconds ?? SECONDS;
  const warmup = options.warmup ?? WARMUP;
  const latencies = [
    'p50',
    'p95',
    'p99',
    'p999',
    'max',
    'storedP50',
    'storedP95',
    'latenessP50',
    'latenessP99',
  ];
  return {
    name: `${rate}/s`,
    conditions: { 'payload bytes': payload, 'warm-up s': warmup, 'measured s': seconds },
    figures: [
      ...latencies.map((name): FigureShape => ({ name, unit: 'us' })),
      { name: 'cpuPerDelivery', unit: 'ns' },
    ],
    compared: [
      { name: 'p50', better: 'less' },
      { name: 'p95', better: 'less' },
      { name: 'cpuPerDelivery', better: 'less' },
    ],
    without: [],
    run: (server, index) =>
      withData((data) =>
        onStage({ ...server, data }, async (stage) => {
          const [subscriber, publisher] = await Promise.all([
            stage.subscriber(`consumer-${index}`),
            stage.publisher(`publisher-${index}`),
          ]);
          await publisher.role.ask('keep', TOPIC);
          await subscriber.role.ask('consume', { topic: TOPIC, timed: true, milestones: [] });
          const start = now() + LEAD_TIME;
          const [from, until] = [start + warmup * 1000, start + (warmup + seconds) * 1000];
          await subscriber.role.ask('recordFrom', from);
          const pace = {
            topic: TOPIC,
            payload,
            rate,
            start,
            messages: Math.round((warmup + seconds) * rate),
            warmup: Math.round(warmup * rate),
          };
          const [{ lateness, stored }, fraction] = await Promise.all([
            publisher.role.ask('storePaced', pace, until - now() + TIMEOUT),
            stage.cpuFraction(from, until),
          ]);
          const { published, notes } = await publisher.role.ask('finish', null);
          const received = await arrivals(published, async () => [
            (await subscriber.role.ask('mark', null)).count,
          ]);
          const { p50, p95, p99, p999, max } = await subscriber.role.ask('latencies', null);
          return {
            values: {
              p50,
              p95,
              p99,
              p999,
              max,
              storedP50: stored.p50,
              storedP95: stored.p95,
              latenessP50: lateness.p50,
              latenessP99: lateness.p99,
              cpuPerDelivery: fraction === null ? null : (fraction * 1e9) / rate,
            },
            account: accountOf(published, received),
            notes: [...notes, ...(await subscriber.role.ask('notes', null))],
          };
        }),
      ),
  };
}

/** Stops a broker that holds messages, and times the start of another on the same directory. */
function recoverTask(options: AssuredOptions): Task {
  const { payload, recover } = options;
  return {
    name: `recover ${recover} messages`,
    conditions: { 'payload bytes': payload },
    figures: [
      { name: 'start', unit: 'ms' },
      { name: 'startEmpty', unit: 'ms' },
      { name: 'memoryFull', unit: 'bytes' },
      { name: 'cpuPerRecovered', unit: 'ns' },
    ],
    compared: [
      { name: 'start', better: 'less' },
      { name: 'cpuPerRecovered', better: 'less' },
    ],
    without: [],
    run: (server, index) =>
      withData(async (data) => {
        const setup = { ...server, data };
        const startEmpty = await onStage(setup, async (stage) => {
          const { role } = await stage.publisher(`publisher-${index}`);
          await role.ask('keep', TOPIC);
          await fill(role, recover, payload);
          return stage.startedIn;
        });
        return onStage(setup, async (stage) => {
          const { cpu } = stage.cpu();
          const cpuPerRecovered = cpu === null ? null : (cpu * 1e6) / recover;
          const memoryFull = stage.memory()?.bytes ?? null;
          const { account, notes } = await consumeAll(stage, recover, index);
          return {
            values: { start: stage.startedIn, startEmpty, memoryFull, cpuPerRecovered },
            account,
            notes: [...notes],
          };
        });
      }),
  };
}

/** Compares live throughput with and without a mailbox on another topic. The order alternates. */
async function live(options: AssuredOptions, log: (line: string) => void): Promise<Result> {
  const load = { ...LIVE, payload: options.payload };
  const without = (index: number): Promise<Run> =>
    onStage(setupOf('flowbus', options), (stage) => runLoad(stage, load, options, index));
  const beside = (index: number): Promise<Run> =>
    withData((data) =>
      onStage(setupOf('flowbus', options, data), async (stage) => {
        const { role } = await stage.subscriber(`idle-${index}`);
        await role.ask('consume', { topic: IDLE_TOPIC, timed: false, milestones: [] });
        return runLoad(stage, load, options, index);
      }),
    );
  const what = {
    scenario: 'assured',
    case: 'live 1→1 beside a mailbox',
    conditions: { 'payload bytes': options.payload, 'messages per burst': LIVE.burst },
    figures: [
      { name: 'delivered', unit: 'per second' },
      { name: 'deliveredWithout', unit: 'per second' },
      { name: 'withMailboxes', unit: 'ratio' },
    ] as const,
  };
  return repeat(what, options.runs, log, async (index) => {
    const order = index % 2 === 0 ? [without, beside] : [beside, without];
    const runs: Run[] = [];
    for (const run of order) runs.push(await run(index));
    if (index % 2 !== 0) runs.reverse();
    const [alone, both] = runs;
    const { delivered } = both.values;
    const deliveredWithout = alone.values.delivered;
    return {
      values: { delivered, deliveredWithout, withMailboxes: delivered! / deliveredWithout! },
      account: sumAccounts([alone.account, both.account]),
      notes: [...alone.notes, ...both.notes],
    };
  });
}

/** The tasks that run on both buses. `live` has none, because it runs only on flowbus. */
const TASKS: Readonly<Record<TaskName, (options: AssuredOptions) => Task[]>> = {
  publish: (options) => options.outstanding.map((outstanding) => publishTask(outstanding, options)),
  consume: (options) => [consumeTask(options)],
  pace: (options) => [paceTask(options)],
  recover: (options) => [recoverTask(options)],
  live: () => [],
};

export const assured: Scenario = {
  name: 'assured',
  summary: 'publishing, consuming and restoring assured messages, beside JetStream',
  byDefault: false,
  flags: [
    new Option('--outstanding <list>', 'publishes in flight, a case for each')
      .argParser(integers(1, 60_000))
      .default([MANY_IN_FLIGHT, 1], `${MANY_IN_FLIGHT},1`),
    new Option('--backlog <n>', 'messages that are stored, then consumed')
      .argParser(integer(10, 10_000_000))
      .default(500_000),
    new Option('--rate <n>', 'messages per second in open loop')
      .argParser(integer(1, 1_000_000))
      .default(RATE),
    new Option('--recover <n>', 'messages that are stored when the broker is restarted')
      .argParser(integer(10, 10_000_000))
      .default(1_000_000),
    new Option('--tasks <list>', `tasks to run: ${TASK_NAMES.join(', ')}`)
      .argParser(names(TASK_NAMES))
      .default(DEFAULT_TASKS, DEFAULT_TASKS.join(',')),
    payloadFlag(),
  ],
  async run(options: AssuredOptions, log) {
    // JetStream does not flush before an ack, so flowbus does not either.
    const buses = (await installedBuses(['flowbus', 'jetstream'], options, log)).map(
      (one): Entrant => ({ ...one, setup: { ...one.setup, fsync: 'interval' } }),
    );
    const tasks = options.tasks.flatMap((name) => TASKS[name](options));
    const results: Result[] = [];
    for (const task of tasks) results.push(...(await runBeside('assured', task, buses, options.runs, log)));
    if (options.tasks.includes('live')) results.push(await live(options, log));
    return results;
  },
};
