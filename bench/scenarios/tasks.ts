/** Measures tasks from the ask to the result by the paired method, beside BullMQ on Redis and another build. */
import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { InvalidArgumentError, Option } from 'commander';
import { installedBuses, type PairedTask, runBeside } from '../beside.js';
import { integer, integers, payloadFlag } from '../flags.js';
import { alternate, BURST, type Burst, type Contestant } from '../paired.js';
import type { TaskerOperations } from '../roles/tasker.js';
import {
  type CommonOptions,
  type FigureShape,
  median,
  type Result,
  type Run,
  type Scenario,
} from '../scenario.js';
import { onStages, type Stage } from '../stage.js';

/** These three are seconds in which a contestant runs. The time in which it is stopped does not count. */
const SECONDS = 6;
const WARMUP = 15;
const COLD = 3;
/** Tasks in flight in the first default case, and while the finished ones are made. */
const MANY = 256;
/** How long the last results may take after the run, and how long the finished tasks may take (ms). */
const TIMEOUT = 60_000;
const FILL_TIMEOUT = 1_800_000;

interface TasksOptions extends CommonOptions {
  outstanding: readonly number[];
  durable: number;
  finished: number;
  nodes: number;
  payload: number;
  base?: string;
}

type Load = Omit<TasksOptions, 'outstanding' | 'durable'> & { outstanding: number; durable: boolean };

interface Sample {
  delays: number[];
  /** CPU time (ms) of the broker, and of all processes. NaN if this machine cannot measure it. */
  broker: number;
  all: number;
}

interface Taskers extends Contestant<Sample> {
  finish(): Promise<void>;
}

/** Starts a worker and an asker. The load begins with the first burst, so that the first seconds are cold ones. */
async function taskersOn(stage: Stage, checkout: string | null, load: Load): Promise<Taskers> {
  const { outstanding, durable, payload, finished } = load;
  const [worker, asker] = await Promise.all(
    [stage.farUrl, stage.url].map(async (url) => {
      const role = await stage.role<TaskerOperations>('tasker');
      await role.ask('connect', { bus: stage.bus, url, checkout, durable });
      return role;
    }),
  );
  await worker.ask('work', Math.max(outstanding, MANY));
  await asker.ask('fill', { outstanding: MANY, payload, count: finished }, FILL_TIMEOUT);
  const cpu = (): number[] => [stage.cpu().cpu ?? Number.NaN, stage.cpuWithClients() ?? Number.NaN];
  let before: number[] = [];
  return {
    hold: () => stage.hold(),
    release() {
      stage.release();
      if (before.length > 0) return;
      before = cpu();
      // If the asker has failed, `take` reports it.
      asker.ask('begin', { outstanding, payload }).catch(() => {});
    },
    async take() {
      const delays = await asker.ask('take', null);
      // Each reading also starts the next sample, so that the coarse steps of the CPU time do not add up.
      const after = cpu();
      const [broker, all] = after.map((time, at) => time - before[at]);
      before = after;
      return { delays, broker, all };
    },
    finish: () => asker.ask('finish', null, TIMEOUT),
  };
}

function roundsIn(seconds: number): number {
  return Math.ceil((seconds * 1000) / BURST);
}

/** The figures of one contestant, whose first `warmup` seconds are its warm-up. */
export function runOf(bursts: readonly Burst<Sample>[], warmup: number): Run {
  const sum = (some: typeof bursts, of: 'ms' | 'broker' | 'all'): number =>
    some.reduce((total, burst) => total + burst[of], 0);
  const rate = (some: typeof bursts): number =>
    (1000 * some.flatMap(({ delays }) => delays).length) / sum(some, 'ms');
  const micros = (ms: number): number | null => (Number.isFinite(ms) ? ms * 1000 : null);
  const measured = bursts.slice(roundsIn(warmup));
  const delays = measured.flatMap((burst) => burst.delays);
  return {
    values: {
      tasks: rate(measured),
      coldTasks: rate(bursts.slice(0, roundsIn(COLD))),
      p50: micros(median(delays)),
      cpuPerTask: micros(sum(measured, 'broker') / delays.length),
      allCpuPerTask: micros(sum(measured, 'all') / delays.length),
    },
    // A task without its result fails the run.
    account: { expected: delays.length, received: delays.length, lost: 0, repeated: 0 },
    notes: [],
  };
}

function caseOf(load: Load): PairedTask {
  const { outstanding, durable, payload, finished, nodes } = load;
  const cluster = nodes === 1 ? null : { secret: null, nodes };
  const seconds = load.seconds ?? SECONDS;
  const warmup = load.warmup ?? WARMUP;
  const isAlone = outstanding === 1;
  const hasColdStart = !isAlone && finished === 0 && warmup + seconds >= COLD;
  const figures: FigureShape[] = [
    // The time of a task includes the pauses that it meets. One task alone meets too few to move the median.
    isAlone ? { name: 'p50', unit: 'us' } : { name: 'tasks', unit: 'per second' },
    ...(hasColdStart ? [{ name: 'coldTasks', unit: 'per second' } as const] : []),
    { name: 'cpuPerTask', unit: 'us' },
    { name: 'allCpuPerTask', unit: 'us' },
  ];
  return {
    name: `${isAlone ? 'one at a time' : `${outstanding} in flight`}${durable ? ', durable' : ''}`,
    conditions: {
      'payload bytes': payload,
      'finished before': finished,
      ...(cluster && { nodes }),
      'warm-up s': warmup,
      'measured s': seconds,
    },
    figures,
    compared: figures.map(({ name, unit }) => ({ name, better: unit === 'per second' ? 'more' : 'less' })),
    without: [],
    runPaired: (setups) =>
      onStages(
        setups.map((setup) => ({ ...setup, cluster })),
        async (stages) => {
          const all: Taskers[] = [];
          for (const [at, stage] of stages.entries())
            all.push(await taskersOn(stage, setups[at].checkout, load));
          const bursts = await alternate(all, roundsIn(warmup) + roundsIn(seconds));
          await Promise.all(all.map((taskers) => taskers.finish()));
          return bursts.map((own) => runOf(own, warmup));
        },
      ),
  };
}

/** A build has a feature if its bench has the scenario for it. */
function hasScenario(checkout: string, name: string): boolean {
  return existsSync(join(checkout, 'dist', 'bench', 'scenarios', `${name}.js`));
}

function builtCheckout(path: string): string {
  if (hasScenario(path, 'tasks')) return resolve(path);
  throw new InvalidArgumentError('It must be a built checkout of flowbus that has tasks.');
}

export const tasks: Scenario = {
  name: 'tasks',
  summary: 'tasks from the ask to the result, in alternating bursts beside BullMQ and another build',
  byDefault: true,
  flags: [
    new Option('--outstanding <list>', 'tasks in flight, a case for each')
      .argParser(integers(1, 10_000))
      .default([MANY, 1], `${MANY},1`),
    new Option(
      '--durable <n>',
      'tasks in flight in a case of durable tasks with options, or 0 for no such case',
    )
      .argParser(integer(0, 10_000))
      .default(MANY),
    new Option('--base <folder>', 'another built checkout to compare with').argParser(builtCheckout),
    new Option('--finished <n>', 'tasks that finish before the warm-up')
      .argParser(integer(0, 1_000_000))
      .default(0),
    new Option(
      '--nodes <n>',
      'nodes of a cluster with replicas: 2. Asker and worker connect to different ones',
    )
      .argParser(integer(1, 9))
      .default(1),
    payloadFlag().default(2048),
  ],
  async run(options: TasksOptions, log) {
    const buses = await installedBuses(
      options.nodes === 1 ? ['flowbus', 'bullmq'] : ['flowbus'],
      options,
      log,
    );
    const { base } = options;
    const loads = options.outstanding.map((outstanding) => ({ ...options, outstanding, durable: false }));
    if (options.durable > 0) loads.push({ ...options, outstanding: options.durable, durable: true });
    const results: Result[] = [];
    for (const load of loads) {
      const entrants = [...buses];
      if (base !== undefined && (!load.durable || hasScenario(base, 'durable')))
        entrants.push({ setup: { ...buses[0].setup, checkout: base }, version: 'base', label: 'base' });
      results.push(...(await runBeside('tasks', caseOf(load), entrants, options.runs, log)));
    }
    return results;
  },
};
