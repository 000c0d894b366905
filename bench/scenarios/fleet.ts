/** Measures the live latency of two agents while thousands of others do the same thing at once. */
import { Option } from 'commander';
import { meterOn, SECONDS, steadySetup, TIMEOUT } from '../bystanders.js';
import { integer } from '../flags.js';
import type { Act, FleetOperations } from '../roles/fleet.js';
import { Cases, type CommonOptions, type FigureShape, type Scenario } from '../scenario.js';
import { onStage, withData } from '../stage.js';

const ACTS: readonly Act[] = [
  'connect',
  'subscribe',
  'broadcast',
  'prompts',
  'sensors',
  'groups',
  'own groups',
  'backlogs',
  'JSON in',
  'JSON out',
  'leave',
];

const FIGURES: readonly FigureShape[] = [
  { name: 'p50', unit: 'us' },
  { name: 'p99', unit: 'us' },
  { name: 'max', unit: 'us' },
  { name: 'longTurns', unit: 'count' },
];

interface FleetOptions extends CommonOptions {
  agents: number;
  rate: number;
}

export const fleet: Scenario = {
  name: 'fleet',
  summary: 'live latency while thousands of agents connect, subscribe, get a burst and leave at once',
  byDefault: false,
  flags: [
    new Option('--agents <n>', 'agents of the fleet').argParser(integer(10, 10_000)).default(2000),
    new Option('--rate <n>', 'live messages per second').argParser(integer(1, 1_000_000)).default(1000),
  ],
  async run(options: FleetOptions, log) {
    const cases = new Cases('fleet', options, log);
    for (let index = 0; index < options.runs; index++)
      await withData((data) =>
        onStage(steadySetup(options, data), async (stage) => {
          const role = await stage.role<FleetOperations>('fleet');
          const fleet = { url: stage.url, size: options.agents };
          const measure = await meterOn(stage, options, cases.keep);
          await measure('no fleet');
          for (const name of ACTS) await measure(name, () => role.ask('act', { name, fleet }, TIMEOUT));
        }),
      );
    const conditions = {
      agents: options.agents,
      'live messages per s': options.rate,
      'measured s': options.seconds ?? SECONDS,
      shards: options.shards ?? 'one per core',
    };
    return cases.results(conditions, FIGURES);
  },
};
