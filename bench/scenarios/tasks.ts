/** Measures tasks from the ask to the result by the paired method, beside BullMQ on Redis and another build. */
import { mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { Option } from 'commander';
import {
  comparedBy,
  type Entrant,
  installedBuses,
  onNodes,
  type PairedTask,
  runBeside,
  withBase,
} from '../beside.js';
import { flowbusCredentials } from '../buses/deployed.js';
import { longestWay } from '../buses/task-queues.js';
import { baseFlag, integer, integers, payloadFlag } from '../flags.js';
import { alternate, type Burst, type Contestant, roundsIn } from '../paired.js';
import type { TaskerOperations } from '../roles/tasker.js';
import {
  type CommonOptions,
  type FigureShape,
  median,
  type Result,
  type Run,
  type Scenario,
} from '../scenario.js';
import { onStages, type Stage, withData } from '../stage.js';

/** These three are seconds in which a contestant runs. The time in which it is stopped does not count. */
const SECONDS = 6;
const WARMUP = 15;
const COLD = 3;
/** Tasks in flight in the first default case, and while the finished ones are made. */
export const MANY = 256;
/** How long the last results may take after the run, and how long the finished tasks may take (ms). */
const TIMEOUT = 60_000;
const FILL_TIMEOUT = 1_800_000;
/** Unlike the messages of other scenarios, a task need not fit into one frame. */
export const MAX_PAYLOAD = 1_000_000;

interface TasksOptions extends CommonOptions {
  outstanding: readonly number[];
  durable: number;
  finished: number;
  nodes: number;
  payload: number;
  base?: string;
  tls?: boolean;
}

type Load = Omit<TasksOptions, 'outstanding' | 'durable'> & {
  outstanding: number;
  durable: boolean;
  /** Each input and each result has a text of its own. Default: only in a cluster. */
  isVaried?: boolean;
};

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
async function taskersOn(stage: Stage, load: Load): Promise<Taskers> {
  const { outstanding, durable, payload, finished } = load;
  // Equal texts would hide what it costs to copy the archive to another node.
  const { isVaried = load.nodes > 1 } = load;
  // JetStream chooses its leaders at random.
  const urls =
    stage.bus === 'jetstream'
      ? stage.urls.slice(-2)
      : await longestWay(stage.urls, await stage.accessOf('founder'));
  const [worker, asker] = await Promise.all(
    urls.map(async (url, at) => {
      const access = await stage.accessOf(['worker', 'asker'][at]);
      const role = await stage.role<TaskerOperations>('tasker');
      await role.ask('connect', { bus: stage.bus, url, checkout: stage.checkout, durable, isVaried, access });
      return role;
    }),
  );
  await worker.ask('work', Math.max(outstanding, MANY));
  await asker.ask('fill', { outstanding: MANY, payload, count: finished }, FILL_TIMEOUT);
  return contestantOf(stage, {
    begin: () => asker.ask('begin', { outstanding, payload }),
    take: () => asker.ask('take', null),
    finish: () => asker.ask('finish', null, TIMEOUT),
  });
}

/** `load` is a process that keeps calls in flight, and gives their times. */
export function contestantOf(
  stage: Stage,
  load: { begin(): Promise<void>; take(): Promise<number[]>; finish(): Promise<void> },
): Taskers {
  const cpu = (): number[] => [stage.cpu().cpu ?? Number.NaN, stage.cpuWithClients() ?? Number.NaN];
  let before: number[] = [];
  return {
    hold: () => stage.hold(),
    release() {
      stage.release();
      if (before.length > 0) return;
      before = cpu();
      // If the process has failed, `take` reports it.
      load.begin().catch(() => {});
    },
    async take() {
      const delays = await load.take();
      // Each reading also starts the next sample, so that the coarse steps of the CPU time do not add up.
      const after = cpu();
      const [broker, all] = after.map((time, at) => time - before[at]);
      before = after;
      return { delays, broker, all };
    },
    finish: load.finish,
  };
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

export function caseOf(load: Load): PairedTask {
  const { outstanding, durable, payload, finished } = load;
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
      'warm-up s': warmup,
      'measured s': seconds,
    },
    figures,
    compared: figures.map(comparedBy),
    isStored: true,
    without: [],
    runPaired: (setups) =>
      withData((folder) => {
        const storing = setups.map((setup) => ({ ...setup, data: mkdtempSync(join(folder, setup.bus)) }));
        return onStages(storing, async (stages) => {
          const all: Taskers[] = [];
          for (const stage of stages) all.push(await taskersOn(stage, load));
          const bursts = await alternate(all, roundsIn(warmup) + roundsIn(seconds));
          await Promise.all(all.map((taskers) => taskers.finish()));
          return bursts.map((own) => runOf(own, warmup));
        });
      }),
  };
}

/** Measures one load on `buses`, of which flowbus is the first. A single node runs beside a cluster, for scale. */
export function runTasks(
  scenario: string,
  load: Load,
  buses: readonly Entrant[],
  log: (line: string) => void,
): Promise<Result[]> {
  const { base, nodes, runs } = load;
  const entrants = onNodes(nodes, withBase(buses, base));
  if (nodes > 1) entrants.push({ ...buses[0], label: 'one node' });
  return runBeside(scenario, caseOf(load), entrants, runs, log);
}

function runWithTls(
  ...[scenario, load, [plain, ...others], log]: Parameters<typeof runTasks>
): Promise<Result[]> {
  return withData(async (folder) => {
    const { ca } = await flowbusCredentials(folder);
    const buses = [
      { ...plain, setup: { ...plain.setup, tlsFile: join(folder, 'tls.pem'), ca } },
      { ...plain, label: 'plaintext' },
      ...others,
    ];
    return runTasks(scenario, load, buses, log);
  });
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
    baseFlag(),
    new Option('--finished <n>', 'tasks that finish before the warm-up')
      .argParser(integer(0, 1_000_000))
      .default(0),
    new Option('--nodes <n>', 'nodes of a deployed cluster. Asker and worker connect to different ones')
      .argParser(integer(1, 9))
      .default(1),
    new Option('--tls', 'flowbus has TLS, and runs beside itself and BullMQ in plaintext').conflicts([
      'nodes',
      'base',
    ]),
    payloadFlag(MAX_PAYLOAD).default(2048),
  ],
  async run(options: TasksOptions, log) {
    const buses = await installedBuses(
      options.nodes === 1 ? ['flowbus', 'bullmq'] : ['flowbus'],
      options,
      log,
    );
    const loads = options.outstanding.map((outstanding) => ({ ...options, outstanding, durable: false }));
    if (options.durable > 0) loads.push({ ...options, outstanding: options.durable, durable: true });
    const results: Result[] = [];
    const run = options.tls ? runWithTls : runTasks;
    for (const load of loads) results.push(...(await run('tasks', load, buses, log)));
    return results;
  },
};
