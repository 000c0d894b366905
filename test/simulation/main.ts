/** `npm run simulate`: its options. */
import { parseArgs } from 'node:util';
// Before anything of flowbus.
import './globals.js';
import { putBack, RELAPSES } from './relapses.js';
import { countSteps } from './steps.js';

const HELP = `npm run simulate -- [options]

  --seconds 60      how long to look for faults (default 60)
  --runs 50         how many seeds to try at most
  --from 1          begin with this seed; default: a new one each time
  --seed 7          repeat this seed alone
  --scenario talk   this scenario alone; one of
                    SCENARIOS
  --nodes 2         so many nodes; default: drawn by the seed
  --shards 4        so many shards on each; default: drawn by the seed
  --actions 3,17    of the seed's actions these alone
  --except crash    pass over findings of these kinds, with commas between them
  --shrink 30       seconds for making the run shorter that shows a fault (default 30)
  --relapse NAME    put a known fault back, and look for that alone; one of
                    RELAPSES
  --turns           count the steps of turns, and look for those that grow with what is stored
  --help

Exit status: 0 when nothing was found, 1 with a fault, 2 for wrong options.`;

const OPTIONS = {
  seconds: { type: 'string', default: '60' },
  runs: { type: 'string' },
  from: { type: 'string' },
  seed: { type: 'string' },
  scenario: { type: 'string' },
  nodes: { type: 'string' },
  shards: { type: 'string' },
  actions: { type: 'string' },
  except: { type: 'string' },
  shrink: { type: 'string', default: '30' },
  relapse: { type: 'string' },
  turns: { type: 'boolean', default: false },
  help: { type: 'boolean', default: false },
} as const;

class UsageError extends Error {}

function number(name: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  if (!/^\d+$/.test(text)) throw new UsageError(`--${name} takes a number, not "${text}"`);
  return Number(text);
}

function oneOf<T extends string>(name: string, text: string | undefined, all: readonly T[]): T | undefined {
  if (text === undefined || all.includes(text as T)) return text as T | undefined;
  throw new UsageError(`--${name} takes one of ${all.join(', ')}, not "${text}"`);
}

async function main(): Promise<number> {
  const { values } = parseArgs({ options: OPTIONS });
  const relapse = oneOf('relapse', values.relapse, Object.keys(RELAPSES));
  const fault = relapse === undefined ? undefined : RELAPSES[relapse];
  if (fault !== undefined) putBack(fault);
  if (values.turns) {
    countSteps();
    const { compareTurns } = await import('./turns.js');
    return compareTurns();
  }
  // From here on flowbus is loaded.
  const { RIGHT } = await import('./findings.js');
  const { SCENARIO_NAMES } = await import('./scenarios.js');
  const { repeat, search } = await import('./search.js');
  if (values.help) {
    const scenarios = SCENARIO_NAMES.join(', ');
    console.log(HELP.replace('SCENARIOS', scenarios).replace('RELAPSES', Object.keys(RELAPSES).join(', ')));
    return 0;
  }

  const kinds = Object.keys(RIGHT) as (keyof typeof RIGHT)[];
  const except = values.except?.split(',').map((kind) => oneOf('except', kind, kinds));
  const options = {
    choice: {
      scenario: oneOf('scenario', values.scenario, SCENARIO_NAMES) ?? fault?.scenario,
      nodes: number('nodes', values.nodes),
      shards: number('shards', values.shards),
    },
    actions: values.actions?.split(',').map((action) => number('actions', action)!),
    kinds: fault === undefined ? kinds.filter((kind) => !except?.includes(kind)) : [fault.finding],
    relapse,
  };
  const seed = number('seed', values.seed);
  if (seed !== undefined) return repeat(seed, options);
  return search(options, {
    from: number('from', values.from),
    runs: number('runs', values.runs) ?? Number.POSITIVE_INFINITY,
    seconds: number('seconds', values.seconds)!,
    shrink: number('shrink', values.shrink)!,
  });
}

try {
  process.exit(await main());
} catch (error) {
  const isUsage =
    error instanceof UsageError || String((error as NodeJS.ErrnoException).code).startsWith('ERR_PARSE');
  console.error(isUsage ? `${(error as Error).message}\n\nSee npm run simulate -- --help` : error);
  process.exit(2);
}
