/** Measures tasks from the ask to the result, beside BullMQ on Redis if that is installed. */
import { Option } from 'commander';
import { installedBuses, runBeside, type Task } from '../beside.js';
import { now } from '../clock.js';
import { integer, integers, payloadFlag } from '../flags.js';
import type { TaskerOperations } from '../roles/tasker.js';
import type { CommonOptions, Result, Run, Scenario } from '../scenario.js';
import { onStage, type Stage, withData } from '../stage.js';

const SECONDS = 3;
const WARMUP = 5;
/** Tasks in flight in the first default case, and while the finished ones are made. */
export const MANY = 256;
/** How long the last results may take after the run, and how long the finished tasks may take (ms). */
const TIMEOUT = 60_000;
const FILL_TIMEOUT = 1_800_000;

interface TasksOptions extends CommonOptions {
  outstanding: readonly number[];
  finished: number;
  nodes: number;
  payload: number;
}

async function tasker(stage: Stage, url: string) {
  const role = await stage.role<TaskerOperations>('tasker');
  await role.ask('connect', { bus: stage.bus, url });
  return role;
}

/** One run with `outstanding` tasks in flight, after `finished` others. The stage needs a data directory. */
export async function runTasks(
  stage: Stage,
  { outstanding, payload, finished }: { outstanding: number; payload: number; finished: number },
  options: CommonOptions,
): Promise<Run> {
  const [worker, asker] = await Promise.all([tasker(stage, stage.farUrl), tasker(stage, stage.url)]);
  await worker.ask('work', Math.max(outstanding, MANY));
  await asker.ask('fill', { outstanding: MANY, payload, count: finished }, FILL_TIMEOUT);
  const seconds = options.seconds ?? SECONDS;
  const from = now() + (options.warmup ?? WARMUP) * 1000;
  const until = from + seconds * 1000;
  const [{ count, p50, p99 }, share] = await Promise.all([
    asker.ask('measure', { outstanding, payload, from, until }, until - now() + TIMEOUT),
    stage.cpuShare(from, until),
  ]);
  const cpuPerTask = share === null || count === 0 ? null : (share * 1e6 * seconds) / count;
  return {
    values: { tasks: count / seconds, p50, p99, cpuPerTask },
    // A task without its result fails the run.
    account: { expected: count, received: count, lost: 0, repeated: 0 },
    notes: [],
  };
}

function caseOf(outstanding: number, options: TasksOptions): Task {
  const { payload, finished, nodes } = options;
  const cluster = nodes === 1 ? null : { secret: null, nodes };
  const seconds = options.seconds ?? SECONDS;
  const warmup = options.warmup ?? WARMUP;
  return {
    name: outstanding === 1 ? 'one at a time' : `${outstanding} in flight`,
    conditions: {
      'payload bytes': payload,
      'finished before': finished,
      ...(cluster && { nodes }),
      'warm-up s': warmup,
      'measured s': seconds,
    },
    figures: [
      { name: 'tasks', unit: 'per second' },
      { name: 'p50', unit: 'us' },
      { name: 'p99', unit: 'us' },
      { name: 'cpuPerTask', unit: 'us' },
    ],
    compared: [
      { name: 'tasks', better: 'more' },
      { name: 'p50', better: 'less' },
    ],
    without: [],
    run: (server) =>
      withData((data) =>
        onStage({ ...server, data, cluster }, (stage) =>
          runTasks(stage, { outstanding, payload, finished }, options),
        ),
      ),
  };
}

export const tasks: Scenario = {
  name: 'tasks',
  summary: 'tasks from the ask to the result, beside BullMQ',
  byDefault: false,
  flags: [
    new Option('--outstanding <list>', 'tasks in flight, a case for each')
      .argParser(integers(1, 10_000))
      .default([MANY, 1], `${MANY},1`),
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
    const results: Result[] = [];
    for (const outstanding of options.outstanding)
      results.push(...(await runBeside('tasks', caseOf(outstanding, options), buses, options.runs, log)));
    return results;
  },
};
