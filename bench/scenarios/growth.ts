/** Times sticky workers, shared state, forks and usage through each interface, with few and with many of their things. */
import { Option } from 'commander';
import { type Calls, INTERFACES } from '../buses/interfaces.js';
import { NAME } from '../buses/queue.js';
import { integers, names, runsFlag } from '../flags.js';
import { aligned, formatValue } from '../report.js';
import type { GrowerOperations, Grown } from '../roles/grower.js';
import {
  accountOf,
  Cases,
  type CommonOptions,
  type FigureShape,
  type Run,
  type Scenario,
} from '../scenario.js';
import { onStage, type Stage, setupOf, withData } from '../stage.js';

/** A call is repeated for this many seconds, because the processor time of the broker grows in steps of 10 ms. */
const SECONDS = 0.5;
/** How long it may take to fill the broker (ms). */
const TIMEOUT = 600_000;

interface Row {
  name: string;
  /** Whether the call has to touch every host, key, event or tenant. */
  isLinear: boolean;
  /** Resolves with whether the answer was right. `known` comes from the fill. */
  call(calls: Calls, count: number, known: number): Promise<boolean>;
}

const FILL = { name: 'create all', isLinear: true };
const FORK: Row = {
  name: 'a fork at the end, until its result',
  isLinear: true,
  call: async (calls, count, last) => (await calls.fork(NAME, last)) === count,
};

const ROWS: Record<Grown, Row[]> = {
  hosts: [
    {
      name: 'a later turn',
      isLinear: false,
      call: async (calls, _, host) => (await calls.turn(NAME)) === host,
    },
  ],
  keys: [
    {
      name: 'set and get one',
      isLinear: false,
      call: async (calls) => (await calls.setAndGet('key-0', 7)) === 7,
    },
    { name: 'read all', isLinear: true, call: async (calls, count) => (await calls.entries()) === count },
  ],
  checkpoints: [FORK],
  subtasks: [FORK],
  tenants: [
    {
      name: 'the usage of one',
      isLinear: false,
      call: async (calls) => (await calls.usage('tenant-0')) === 1,
    },
    {
      name: 'the usage of all',
      isLinear: true,
      call: async (calls, count) => (await calls.usage(null)) === count,
    },
  ],
};
const GROWN = Object.keys(ROWS) as Grown[];
const INTERFACE_NAMES = Object.keys(INTERFACES) as (keyof typeof INTERFACES)[];

const FIGURES: FigureShape[] = [
  { name: 'time', unit: 'ms' },
  { name: 'cpuPerCall', unit: 'ms' },
];

interface GrowthOptions extends CommonOptions {
  rows: readonly Grown[];
  counts: readonly number[];
  interfaces: typeof INTERFACE_NAMES;
  python: string;
}

/** Makes one call at a time, and at least one. A wrong answer counts as lost. */
async function timed(stage: Stage, seconds: number, call: () => Promise<boolean>): Promise<Run> {
  const before = stage.cpu();
  const end = performance.now() + seconds * 1000;
  let [calls, right] = [0, 0];
  do right += Number(await call());
  while (++calls && performance.now() < end);
  const { at, cpu } = stage.cpu();
  const cpuPerCall = cpu === null || before.cpu === null ? null : (cpu - before.cpu) / calls;
  return {
    values: { time: (at - before.at) / calls, cpuPerCall },
    account: accountOf(calls, [right]),
    notes: [],
  };
}

const caseOf = (count: number, what: Grown, row: string, through: string): string =>
  `${count} ${what}: ${row}, ${through}`;

async function measure(stage: Stage, what: Grown, count: number, options: GrowthOptions, cases: Cases) {
  const { url } = stage;
  const grower = await stage.role<GrowerOperations>('grower');
  let known = 0;
  const fill = async (): Promise<boolean> => {
    known = await grower.ask('fill', { url, what, count }, TIMEOUT);
    return true;
  };
  cases.keep(caseOf(count, what, FILL.name, 'typescript'), await timed(stage, 0, fill));
  for (const through of options.interfaces) {
    const calls = await INTERFACES[through](url, options.python);
    try {
      for (const { name, call } of ROWS[what]) {
        const run = await timed(stage, options.seconds ?? SECONDS, () => call(calls, count, known));
        cases.keep(caseOf(count, what, name, through), run);
      }
    } finally {
      await calls.close();
    }
  }
}

export const growth: Scenario = {
  name: 'growth',
  summary: 'hosts, shared state, forks and usage through each interface, with 100 and with 10,000',
  byDefault: false,
  flags: [
    new Option('--rows <list>', `what grows: ${GROWN.join(', ')}`)
      .argParser(names(GROWN))
      .default(GROWN, 'all'),
    new Option('--counts <list>', 'how many of them')
      .argParser(integers(1, 15_000))
      .default([100, 10_000], '100,10000'),
    new Option('--interfaces <list>', `who calls: ${INTERFACE_NAMES.join(', ')}`)
      .argParser(names(INTERFACE_NAMES))
      .default(INTERFACE_NAMES, 'all'),
    new Option('--python <program>', 'a Python that has websockets').default('python3'),
    runsFlag().default(1),
  ],
  async run(options: GrowthOptions, log) {
    const cases = new Cases('growth', options, log);
    for (let run = 0; run < options.runs; run++)
      for (const what of options.rows)
        for (const count of options.counts)
          await withData((data) =>
            onStage(setupOf('flowbus', options, data), (stage) =>
              measure(stage, what, count, options, cases),
            ),
          );
    return cases.results({}, FIGURES);
  },
  table(results, { rows, counts, interfaces, runs }: GrowthOptions) {
    const lineOf = (what: Grown, { name, isLinear }: Omit<Row, 'call'>, through: string): string[] => {
      const found = counts.map(
        (count) => results.find((one) => one.case === caseOf(count, what, name, through))!,
      );
      const cells = FIGURES.flatMap((_, figure) => {
        const medians = found.map(({ figures }) => figures[figure].median);
        const factor = medians[0] ? medians.at(-1)! / medians[0] : null;
        return [...medians.map((median) => formatValue(median, 'ms')), formatValue(factor, 'ratio')];
      });
      return [what, name, through, formatValue(isLinear ? counts.at(-1)! / counts[0] : 1, 'ratio'), ...cells];
    };
    const heads = ['time', 'broker CPU'].flatMap((name) => [...counts.map((n) => `${name}, ${n}`), 'grows']);
    const lines = rows.flatMap((what) => [
      lineOf(what, FILL, 'typescript'),
      ...ROWS[what].flatMap((row) => interfaces.map((through) => lineOf(what, row, through))),
    ]);
    const table = aligned([['', 'call', 'through', 'its job grows', ...heads], ...lines], 3);
    return ['growth', ...[`runs: ${runs}`, ...table].map((line) => `  ${line}`)];
  },
};
