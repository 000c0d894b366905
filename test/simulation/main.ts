/** The entry point of `npm run simulate`. It parses the options. */
import { parseArgs } from 'node:util';
// Must load before any flowbus module.
import './globals.js';
import { putBack, RELAPSES } from './relapses.js';
import { countSteps } from './steps.js';

const HELP = `npm run simulate -- [options]

  --seconds 60      processor time to look for faults (default 60)
  --runs 50         the most seeds to try
  --from 1          the first seed (default: random)
  --seed 7          run only this seed
  --scenario talk   run only this scenario, one of:
                    SCENARIOS
  --nodes 2         the number of nodes (default: drawn from the seed)
  --shards 4        the number of shards per node (default: drawn from the seed)
  --fsync interval  the setting of all nodes (default: that of the product)
  --actions 3,17    run only these actions of the seed, counted from 0
  --without part    leave out these kinds of actions (comma-separated); part is a partition
  --except crash    ignore these kinds of findings (comma-separated)
  --shrink 30       seconds to spend on shrinking a failing run (default 30)
  --keep-going      try the remaining seeds after a failing one, and list all that fail
  --trace           with --seed: print each event and the log of each gateway
  --relapse NAME    put a fixed bug back and look only for it, one of:
                    RELAPSES
  --turns           look for turns whose cost grows with the amount of stored data
  --flushes         count the flushes in a row that a task, a checkpoint, a job and a request wait for
  --help

Exit status: 0 if nothing was found, 1 for a fault, 2 for invalid options.`;

const OPTIONS = {
  seconds: { type: 'string', default: '60' },
  runs: { type: 'string' },
  from: { type: 'string' },
  seed: { type: 'string' },
  scenario: { type: 'string' },
  nodes: { type: 'string' },
  shards: { type: 'string' },
  fsync: { type: 'string' },
  actions: { type: 'string' },
  without: { type: 'string' },
  except: { type: 'string' },
  shrink: { type: 'string', default: '30' },
  'keep-going': { type: 'boolean', default: false },
  trace: { type: 'boolean', default: false },
  relapse: { type: 'string' },
  turns: { type: 'boolean', default: false },
  flushes: { type: 'boolean', default: false },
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
  if (values.flushes) {
    const { countFlushes } = await import('./flushes.js');
    return countFlushes(number('nodes', values.nodes) ?? 1, number('shards', values.shards) ?? 2);
  }
  // These imports load flowbus, so they must come after `putBack`.
  const { RIGHT } = await import('./findings.js');
  const { ACTION_NAMES, SCENARIO_NAMES } = await import('./scenarios.js');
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
      shards: number('shards', values.shards) ?? fault?.shards,
      fsync: oneOf('fsync', values.fsync, ['always', 'interval', 'never'] as const),
      without: values.without?.split(',').map((name) => oneOf('without', name, ACTION_NAMES)!),
    },
    actions: values.actions?.split(',').map((action) => number('actions', action)!),
    kinds: fault === undefined ? kinds.filter((kind) => !except?.includes(kind)) : [fault.finding],
    relapse,
  };
  const seed = number('seed', values.seed);
  if (seed !== undefined) return repeat(seed, options, values.trace);
  return search(options, {
    from: number('from', values.from),
    runs: number('runs', values.runs) ?? Number.POSITIVE_INFINITY,
    seconds: number('seconds', values.seconds)!,
    shrink: number('shrink', values.shrink)!,
    keepsGoing: values['keep-going'],
  });
}

// A reader such as `head` may close the pipe early. End quietly, with the status that SIGPIPE would give.
process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  if (error.code !== 'EPIPE') throw error;
  process.exit(141);
});

try {
  process.exit(await main());
} catch (error) {
  const isUsage =
    error instanceof UsageError || String((error as NodeJS.ErrnoException).code).startsWith('ERR_PARSE');
  console.error(isUsage ? `${(error as Error).message}\n\nSee npm run simulate -- --help` : error);
  process.exit(2);
}
