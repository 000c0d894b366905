/** Runs the same tasks on flowbus and on other buses, each with its usual client. */
import { Option } from 'commander';
import { type BesideOptions, installedBuses, runBeside, type Task } from '../beside.js';
import { BUS_NAMES, type BusName } from '../buses/bus.js';
import { names, natsServersFlag, payloadFlag } from '../flags.js';
import type { Result, Run, Scenario } from '../scenario.js';
import { onStage, type Stage } from '../stage.js';
import { runPace } from './latency.js';
import { runRequests } from './request.js';
import { runLoad } from './throughput.js';

interface PeersOptions extends BesideOptions {
  buses: readonly BusName[];
  tasks: readonly string[];
  payload: number;
}

/** A task that needs one stage per run. */
interface PeersTask extends Omit<Task, 'run' | 'conditions'> {
  /** Replaces the flag `--payload`. */
  payload?: number;
  run(stage: Stage, options: PeersOptions, index: number): Promise<Run>;
}

/** Messages per cycle of the publisher's event loop. */
const BURST = 256;
/** A rate that most buses can sustain on a small machine (messages per second). */
const RATE = 10_000;

function load(publishers: number, subscribers: number, burst: number): PeersTask {
  return {
    name: `${publishers}→${subscribers}${burst === 1 ? ' one by one' : ''}`,
    figures: [
      { name: 'delivered', unit: 'per second' },
      { name: 'published', unit: 'per second' },
      { name: 'cpuPerDelivery', unit: 'ns' },
      { name: 'shards', unit: 'count' },
    ],
    compared: [
      { name: 'delivered', better: 'more' },
      { name: 'cpuPerDelivery', better: 'less' },
    ],
    // The Go client batches by itself, and has no event loop to set the size of a burst.
    without: burst === 1 ? ['nats-go'] : [],
    run: (stage, options, index) =>
      runLoad(stage, { publishers, subscribers, payload: options.payload, burst, topics: 1 }, options, index),
  };
}

const REQUEST: PeersTask = {
  name: 'request',
  figures: [
    { name: 'requests', unit: 'per second' },
    { name: 'p50', unit: 'us' },
    { name: 'p99', unit: 'us' },
    { name: 'cpuPerRequest', unit: 'us' },
  ],
  compared: [
    { name: 'requests', better: 'more' },
    { name: 'p50', better: 'less' },
    { name: 'cpuPerRequest', better: 'less' },
  ],
  without: ['nats-go', 'redis', 'mosquitto', 'aedes'],
  run: (stage, options, index) =>
    runRequests(stage, { outstanding: 1, payload: options.payload }, options, index),
};

const TASKS: readonly PeersTask[] = [
  load(1, 1, BURST),
  load(1, 10, BURST),
  load(1, 1, 1),
  {
    name: `latency at ${RATE}/s`,
    figures: [
      ...['p50', 'p95', 'p99', 'p999', 'jitter'].map((name) => ({ name, unit: 'us' }) as const),
      { name: 'cpuPerDelivery', unit: 'ns' },
    ],
    compared: [
      { name: 'p50', better: 'less' },
      { name: 'p99', better: 'less' },
      { name: 'cpuPerDelivery', better: 'less' },
    ],
    without: ['nats-go'],
    run: (stage, options, index) =>
      runPace(stage, { rate: RATE, payload: options.payload, load: 0 }, options, index),
  },
  REQUEST,
  {
    ...REQUEST,
    name: 'large request',
    // This fits into the default `max_payload` of nats-server, 1 MiB. It is too large for the defaults of socket.io.
    payload: 1_000_000,
    compared: [
      { name: 'p50', better: 'less', multiple: 'timeMultiple' },
      { name: 'cpuPerRequest', better: 'less', multiple: 'cpuMultiple' },
    ],
    without: [...REQUEST.without, 'socket.io'],
  },
];

const TASK_NAMES = TASKS.map(({ name }) => name);

export const peers: Scenario = {
  name: 'peers',
  summary: 'the same work on nats-server, redis-server, mosquitto, aedes and socket.io, where installed',
  byDefault: false,
  flags: [
    new Option('--buses <list>', 'buses to compare with flowbus')
      .argParser(names(BUS_NAMES))
      .default(BUS_NAMES, BUS_NAMES.slice(1).join(',')),
    new Option('--tasks <list>', `tasks to run: ${TASK_NAMES.join(', ')}`)
      .argParser(names(TASK_NAMES))
      .default(TASK_NAMES, 'all'),
    payloadFlag(),
    natsServersFlag(),
  ],
  async run(options: PeersOptions, log) {
    const wanted = [...new Set<BusName>(['flowbus', ...options.buses])];
    const buses = await installedBuses(wanted, options, log);
    const results: Result[] = [];
    for (const task of TASKS.filter(({ name }) => options.tasks.includes(name))) {
      const { payload = options.payload } = task;
      const whole: Task = {
        ...task,
        conditions: { 'payload bytes': payload },
        run: (setup, index) => onStage(setup, (stage) => task.run(stage, { ...options, payload }, index)),
      };
      results.push(...(await runBeside('peers', whole, buses, options.runs, log)));
    }
    return results;
  },
};
