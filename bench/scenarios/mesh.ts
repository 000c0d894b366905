/** Measures throughput and added latency between agents on two nodes, beside two nats-servers. */
import { randomBytes } from 'node:crypto';
import { Option } from 'commander';
import { type BesideOptions, installedBuses, runBeside, type Task } from '../beside.js';
import { integer, names, natsServersFlag, payloadFlag } from '../flags.js';
import type { FigureShape, Result, Scenario } from '../scenario.js';
import { onStage, type Setup } from '../stage.js';
import { runPace } from './latency.js';
import { runLoad } from './throughput.js';

const TASK_NAMES = ['throughput', 'latency'] as const;
type TaskName = (typeof TASK_NAMES)[number];

const BURST = 256;
const RATE = 10_000;

/** Seconds. The JIT compilers must settle. For latency, the garbage of the start must be collected too. */
const WARMUP: Readonly<Record<TaskName, number>> = { throughput: 5, latency: 10 };
const SECONDS: Readonly<Record<TaskName, number>> = { throughput: 4, latency: 3 };

interface MeshOptions extends BesideOptions {
  tasks: readonly TaskName[];
  payload: number;
  burst: number;
  rate: number;
  secret: boolean;
}

const COSTS: readonly FigureShape[] = [
  'cpuPerDelivery',
  'cpuNear',
  'cpuNearMesh',
  'cpuFar',
  'cpuFarMesh',
].map((name) => ({ name, unit: 'ns' }));

function nodesOf(setup: Setup, options: MeshOptions): Setup {
  return {
    ...setup,
    cluster: { secret: options.secret ? randomBytes(32).toString('hex') : null, nodes: 2 },
  };
}

function conditionsOf(options: MeshOptions): Task['conditions'] {
  const { payload, secret, warmup, seconds } = options;
  return {
    'payload bytes': payload,
    ...(secret ? { secret: 'flowbus only' } : {}),
    'warm-up s': warmup!,
    'measured s': seconds!,
  };
}

function throughputTask(options: MeshOptions): Task {
  const { payload, burst } = options;
  return {
    name: 'throughput',
    conditions: { ...conditionsOf(options), 'messages per burst': burst },
    figures: [{ name: 'delivered', unit: 'per second' }, { name: 'published', unit: 'per second' }, ...COSTS],
    compared: [
      { name: 'delivered', better: 'more' },
      { name: 'cpuPerDelivery', better: 'less' },
    ],
    without: [],
    run: (single, index) =>
      onStage(nodesOf(single, options), (stage) =>
        runLoad(stage, { publishers: 1, subscribers: 1, payload, burst, topics: 1 }, options, index),
      ),
  };
}

/** Measures on one node and on two, in alternating order. The difference is the added latency. */
function latencyTask(options: MeshOptions): Task {
  const { payload, rate } = options;
  const pace = { rate, payload, load: 0 };
  return {
    name: `latency at ${rate}/s`,
    conditions: conditionsOf(options),
    figures: [
      ...['p50', 'p95', 'p99', 'oneP50', 'oneP95', 'oneP99'].map(
        (name): FigureShape => ({ name, unit: 'us' }),
      ),
      { name: 'addedP50', unit: 'us' },
      { name: 'addedP95', unit: 'us' },
      { name: 'latenessP50', unit: 'us' },
      ...COSTS,
    ],
    compared: [
      { name: 'p50', better: 'less' },
      { name: 'p99', better: 'less' },
      { name: 'cpuPerDelivery', better: 'less' },
    ],
    without: [],
    async run(single, index) {
      const setups = [single, nodesOf(single, options)];
      if (index % 2 !== 0) setups.reverse();
      const runs = [];
      for (const setup of setups)
        runs.push(await onStage(setup, (stage) => runPace(stage, pace, options, index)));
      if (index % 2 !== 0) runs.reverse();
      const [{ values: one }, two] = runs;
      const added = (figure: string) => two.values[figure]! - one[figure]!;
      return {
        values: {
          ...two.values,
          oneP50: one.p50,
          oneP95: one.p95,
          oneP99: one.p99,
          addedP50: added('p50'),
          addedP95: added('p95'),
        },
        account: two.account,
        notes: runs.flatMap(({ notes }) => notes),
      };
    },
  };
}

const TASKS: Readonly<Record<TaskName, (options: MeshOptions) => Task>> = {
  throughput: throughputTask,
  latency: latencyTask,
};

export const mesh: Scenario = {
  name: 'mesh',
  summary: 'throughput and latency between agents on two nodes, beside nats-server',
  byDefault: false,
  flags: [
    new Option('--tasks <list>', `tasks to run: ${TASK_NAMES.join(', ')}`)
      .argParser(names(TASK_NAMES))
      .default(TASK_NAMES, TASK_NAMES.join(',')),
    payloadFlag(),
    new Option('--burst <n>', 'messages published per turn of the event loop')
      .argParser(integer(1, 100_000))
      .default(BURST),
    new Option('--rate <n>', 'messages per second in open loop')
      .argParser(integer(1, 1_000_000))
      .default(RATE),
    new Option('--secret', 'give the flowbus nodes a mesh secret, which adds a second encryption').default(
      false,
    ),
    natsServersFlag(),
  ],
  async run(options: MeshOptions, log) {
    const buses = await installedBuses(['flowbus', 'nats'], options, log);
    const results: Result[] = [];
    for (const name of options.tasks) {
      const warmup = options.warmup ?? WARMUP[name];
      const seconds = options.seconds ?? SECONDS[name];
      const task = TASKS[name]({ ...options, warmup, seconds });
      results.push(...(await runBeside('mesh', task, buses, options.runs, log)));
    }
    return results;
  },
};
