/** Measures a cluster by the paired method: messages and requests on two nodes beside NATS, and tasks on three. */
import { Option } from 'commander';
import {
  type BesideOptions,
  installedBuses,
  onNodes,
  type PairedTask,
  runBeside,
  withBase,
} from '../beside.js';
import { atFullSpeed, atRate, pairedCase, requests } from '../exchanges.js';
import { baseFlag, integer, names, natsServersFlag, payloadsFlag, runsFlag } from '../flags.js';
import { formatSize } from '../report.js';
import type { Result, Scenario } from '../scenario.js';
import { MANY, runTasks } from './tasks.js';
import { BURST } from './throughput.js';

const TASK_NAMES = ['throughput', 'latency', 'request', 'tasks'] as const;
type TaskName = (typeof TASK_NAMES)[number];

const RATE = 10_000;
const PAYLOADS = { throughput: [64, 4096], latency: [64], request: [2048], tasks: [2048] };
const ON_THREE_NODES = { nodes: 3, outstanding: MANY, durable: false, finished: 0 };

interface MeshOptions extends BesideOptions {
  tasks: readonly TaskName[];
  payload?: readonly number[];
  burst: number;
  rate: number;
  base?: string;
}

function caseOf(name: Exclude<TaskName, 'tasks'>, payload: number, options: MeshOptions): PairedTask {
  const size = formatSize(payload);
  switch (name) {
    case 'throughput':
      return pairedCase(`throughput, ${size}`, atFullSpeed(payload, options.burst), options);
    case 'latency':
      return pairedCase(`latency at ${options.rate}/s, ${size}`, atRate(payload, options.rate), options);
    case 'request':
      return pairedCase(`request, ${size}`, requests({ payload, outstanding: 1, json: true }), options);
  }
}

export const mesh: Scenario = {
  name: 'mesh',
  summary: 'messages, requests and tasks between nodes, in alternating bursts beside NATS and another build',
  byDefault: true,
  flags: [
    new Option('--tasks <list>', `tasks to run: ${TASK_NAMES.join(', ')}`)
      .argParser(names(TASK_NAMES))
      .default(TASK_NAMES, TASK_NAMES.join(',')),
    payloadsFlag().default(undefined),
    new Option('--burst <n>', 'messages published per cycle of the event loop')
      .argParser(integer(1, 100_000))
      .default(BURST),
    new Option('--rate <n>', 'messages per second in open loop')
      .argParser(integer(1, 1_000_000))
      .default(RATE),
    baseFlag(),
    natsServersFlag(),
    runsFlag().default(3),
  ],
  async run(options: MeshOptions, log) {
    const buses = await installedBuses(['flowbus', 'nats'], options, log);
    const entrants = onNodes(2, withBase(buses, options.base));
    const measure = (name: TaskName, payload: number): Promise<Result[]> =>
      name === 'tasks'
        ? runTasks('mesh', { ...options, ...ON_THREE_NODES, payload }, [buses[0]], log)
        : runBeside('mesh', caseOf(name, payload, options), entrants, options.runs, log);
    const results: Result[] = [];
    for (const name of options.tasks)
      for (const payload of options.payload ?? PAYLOADS[name])
        results.push(...(await measure(name, payload)));
    return results;
  },
};
