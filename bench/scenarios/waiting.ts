/** Measures the memory that suspended tasks take on three nodes, and the pause when their home is killed. */
import { Option } from 'commander';
import { flowbusCredentials } from '../buses/deployed.js';
import { integer, payloadFlag, runsFlag } from '../flags.js';
import { Role } from '../role.js';
import type { WaitingOperations, WaitingPlan } from '../roles/waiting.js';
import {
  type CommonOptions,
  type FigureShape,
  repeat,
  type Scenario,
  ScenarioRefused,
  shardConditions,
} from '../scenario.js';
import { withData } from '../stage.js';

/** Longer than the workers take to return their freed memory to the system. */
const SECONDS = 30;
/** How long a run may take (ms). */
const TIMEOUT = 3_600_000;

const FIGURES: readonly FigureShape[] = [
  { name: 'memoryHome', unit: 'bytes' },
  { name: 'memoryCopy', unit: 'bytes' },
  { name: 'memoryStandby', unit: 'bytes' },
  { name: 'pause', unit: 'ms' },
  { name: 'wakeAfterPause', unit: 'ms' },
  { name: 'memoryNewHome', unit: 'bytes' },
  { name: 'memoryPeak', unit: 'bytes' },
];

export const waiting: Scenario = {
  name: 'waiting',
  summary: 'the memory of suspended tasks on three nodes, and the pause when their home is killed',
  byDefault: false,
  flags: [
    runsFlag().default(1),
    new Option('--suspended <n>', 'tasks that are suspended').argParser(integer(0, 100_000)).default(10_000),
    new Option('--checkpoints <n>', 'checkpoints of each task').argParser(integer(0, 10_000)).default(10),
    payloadFlag().default(20_000),
    new Option('--limited', 'give each suspended task an ordering key, and a tenant with a limit'),
    new Option('--queued <n>', 'tasks that wait for a worker').argParser(integer(0, 1_000_000)).default(0),
    new Option('--capabilities <n>', 'further capabilities, with one delayed task each')
      .argParser(integer(0, 20_000))
      .default(0),
  ],
  async run(options: CommonOptions & Omit<WaitingPlan, 'seconds'>, log) {
    if (process.platform !== 'linux') throw new ScenarioRefused('waiting needs the /proc of Linux.');
    const plan = { ...options, seconds: options.seconds ?? SECONDS };
    const what = {
      scenario: 'waiting',
      case: `${plan.suspended} tasks`,
      conditions: {
        'checkpoints a task': plan.checkpoints,
        'bytes a checkpoint': plan.payload,
        ...(plan.limited && { 'keys and tenants': 'yes' }),
        ...(plan.queued > 0 && { 'queued tasks': plan.queued }),
        ...(plan.capabilities > 0 && { capabilities: plan.capabilities }),
        'rest s': plan.seconds,
        ...shardConditions(options),
      },
      figures: FIGURES,
    };
    const result = await repeat(what, options.runs, log, () =>
      withData(async (folder) => {
        const credentials = await flowbusCredentials(folder);
        const role = await Role.start<WaitingOperations>('waiting');
        return role.ask('measure', { ...plan, credentials }, TIMEOUT).finally(() => role.end());
      }),
    );
    return [result];
  },
};
