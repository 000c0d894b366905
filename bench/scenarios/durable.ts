/** Measures durable tasks: the rate of checkpoints, the time of a replay, and a worker's memory for suspended tasks. */
import { Option } from 'commander';
import { installedBuses, runBeside, type Task } from '../beside.js';
import { integer } from '../flags.js';
import type { DurableOperations } from '../roles/durable.js';
import type { CommonOptions, Run, Scenario } from '../scenario.js';
import { onStage, type Stage, withData } from '../stage.js';

const SECONDS = 3;
const WARMUP = 3;
/** The steps of each task while the rate is measured. */
const STEPS = 100;
/** How long each part of a run may take (ms). */
const TIMEOUT = 600_000;

interface DurableOptions extends CommonOptions {
  outstanding: number;
  checkpoints: number;
  suspended: number;
}

async function runDurable(stage: Stage, options: DurableOptions): Promise<Run> {
  const { outstanding, checkpoints, suspended } = options;
  const role = () => stage.role<DurableOperations>('durable');
  const [worker, asker] = await Promise.all([role(), role()]);
  const work = () => worker.ask('connect', stage.url).then(() => worker.ask('work', outstanding));
  await Promise.all([work(), asker.ask('connect', stage.url)]);

  const store = (seconds: number) =>
    asker.ask('store', { tasks: outstanding, steps: STEPS, seconds }, TIMEOUT);
  await store(options.warmup ?? WARMUP);
  const rate = await store(options.seconds ?? SECONDS);

  await asker.ask('prepare', checkpoints, TIMEOUT);
  // Without a drain, a task with many checkpoints keeps its worker for up to a minute.
  await worker.ask('drain', null);
  await work();
  const resume = await asker.ask('resume', null, TIMEOUT);

  const before = await worker.ask('heap', null);
  await asker.ask('suspend', suspended, TIMEOUT);
  const heapGrowth = (await worker.ask('heap', null)) - before;
  return {
    values: { checkpoints: rate, resume, heapGrowth },
    // A task that does not get there fails the run.
    account: { expected: suspended, received: suspended, lost: 0, repeated: 0 },
    notes: [],
  };
}

export const durable: Scenario = {
  name: 'durable',
  summary: "checkpoints a second, the time to resume, and a worker's memory for suspended tasks",
  byDefault: false,
  flags: [
    new Option('--outstanding <n>', 'tasks that store checkpoints together')
      .argParser(integer(1, 10_000))
      .default(256),
    new Option('--checkpoints <n>', 'checkpoints of the task that resumes')
      .argParser(integer(0, 10_000))
      .default(1000),
    new Option('--suspended <n>', 'tasks that are suspended').argParser(integer(1, 100_000)).default(10_000),
  ],
  async run(options: DurableOptions, log) {
    const task: Task = {
      name: `${options.outstanding} in flight`,
      conditions: {
        'steps a task': STEPS,
        'checkpoints replayed': options.checkpoints,
        'tasks suspended': options.suspended,
      },
      figures: [
        { name: 'checkpoints', unit: 'per second' },
        { name: 'resume', unit: 'ms' },
        { name: 'heapGrowth', unit: 'bytes' },
      ],
      compared: [],
      without: [],
      run: (server) =>
        withData((data) => onStage({ ...server, data }, (stage) => runDurable(stage, options))),
    };
    return runBeside('durable', task, await installedBuses(['flowbus'], options, log), options.runs, log);
  },
};
