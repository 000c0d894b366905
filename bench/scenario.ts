/** The interface of a scenario, and the functions that turn its runs into results. */
import type { Option } from 'commander';
import type { BusName, StartOptions } from './buses/bus.js';
import type { PairedRatio } from './paired.js';

/** Options of every scenario. Durations are in seconds, as on the command line. */
export interface CommonOptions extends StartOptions {
  runs: number;
  /** The measured time of one run. Null means the scenario's default. */
  seconds: number | null;
  /** The unmeasured time before it. Null means the scenario's default. */
  warmup: number | null;
}

export type Unit =
  'count' | 'ratio' | 'percent' | 'per second' | 'ns' | 'us' | 'ms' | 'bytes' | 'bytes per minute' | 'cores';

/** One measured quantity over all runs. */
export interface Figure {
  name: string;
  unit: Unit;
  /** One value per run. Null if this machine cannot measure it. */
  runs: (number | null)[];
  median: number | null;
  min: number | null;
  max: number | null;
  /** Only for a ratio from the paired method. Null if a run has no ratio. */
  paired?: PairedRatio | null;
}

/** One quantity over the time of a run. */
export interface Series {
  name: string;
  unit: Unit;
  /** Seconds from one value to the next. */
  every: number;
  /** The values of each run. Null if a value is unknown or there was nothing to measure. */
  runs: (number | null)[][];
}

/** How many messages were expected over all runs, and how many arrived. */
export interface Account {
  expected: number;
  received: number;
  lost: number;
  repeated: number;
}

export interface Result {
  bus: BusName;
  scenario: string;
  /** The name of the case, such as `1→10`. Empty if the scenario has only one. */
  case: string;
  /** The conditions of the measurement, in the order in which they are printed. */
  conditions: Record<string, string | number>;
  figures: Figure[];
  /** Present if the scenario samples values over time. */
  series?: Series[];
  account: Account;
  /** Remarks on the method, and unexpected events. */
  notes: string[];
}

/** The outcome of one run: a value for each figure, by name. */
export interface Run {
  values: Record<string, number | null>;
  /** A value for each second, for each series of its scenario. */
  series?: Record<string, (number | null)[]>;
  account: Account;
  notes: string[];
}

export interface FigureShape {
  name: string;
  unit: Unit;
}

export interface Scenario {
  readonly name: string;
  readonly summary: string;
  /** Whether it runs when no scenario is named. */
  readonly byDefault: boolean;
  /** The scenario's own flags. `run` finds their values in its options. */
  readonly flags: readonly Option[];
  /** `log` prints a line of progress. Rejects with `ScenarioRefused` if the scenario cannot run here. */
  run(options: CommonOptions, log: (line: string) => void): Promise<Result[]>;
  /** The lines of one table for all results. Without it, each result gets a table of its own. */
  table?(results: readonly Result[], options: CommonOptions): string[];
}

/** The scenario cannot be run on this machine as it is. */
export class ScenarioRefused extends Error {}

/** The shard settings, as conditions of a result. */
export function shardConditions({ shards, minShards }: StartOptions): Result['conditions'] {
  return { shards: shards ?? 'one per core', ...(minShards === null ? {} : { 'min shards': minShards }) };
}

export function median(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  const middle = sorted.length >> 1;
  return sorted.length % 2 === 1 ? sorted[middle] : (sorted[middle - 1] + sorted[middle]) / 2;
}

function figureOf({ name, unit }: FigureShape, runs: readonly Run[]): Figure {
  const values = runs.map((run) => run.values[name] ?? null);
  const known = values.filter((value) => value !== null);
  // A median of only the known values would hide that some runs have none.
  if (known.length === 0 || known.length < values.length)
    return { name, unit, runs: values, median: null, min: null, max: null };
  return {
    name,
    unit,
    runs: values,
    median: median(known),
    min: Math.min(...known),
    max: Math.max(...known),
  };
}

/** Counts losses and repeats, given that each receiver should have got `published` messages. */
export function accountOf(published: number, receivers: readonly number[]): Account {
  const account = { expected: 0, received: 0, lost: 0, repeated: 0 };
  for (const received of receivers) {
    account.expected += published;
    account.received += received;
    account.lost += Math.max(0, published - received);
    account.repeated += Math.max(0, received - published);
  }
  return account;
}

export function sumAccounts(accounts: readonly Account[]): Account {
  const sum = (name: keyof Account): number => accounts.reduce((total, one) => total + one[name], 0);
  return {
    expected: sum('expected'),
    received: sum('received'),
    lost: sum('lost'),
    repeated: sum('repeated'),
  };
}

export interface Case {
  /** Only losses of flowbus count as failures. */
  bus: BusName;
  scenario: string;
  case: string;
  conditions: Record<string, string | number>;
  figures: readonly FigureShape[];
  series?: readonly FigureShape[];
}

/** Combines the runs of one case into a result. */
export function resultOf({ series, ...what }: Case, runs: readonly Run[]): Result {
  return {
    ...what,
    figures: what.figures.map((shape) => figureOf(shape, runs)),
    ...(series === undefined
      ? {}
      : {
          series: series.map(({ name, unit }) => ({
            name,
            unit,
            every: 1,
            runs: runs.map((one) => one.series?.[name] ?? []),
          })),
        }),
    account: sumAccounts(runs.map(({ account }) => account)),
    notes: [...new Set(runs.flatMap((one) => one.notes))],
  };
}

/** Runs one case of flowbus `runs` times, and combines the runs. */
export async function repeat(
  what: Omit<Case, 'bus'>,
  runs: number,
  log: (line: string) => void,
  run: (index: number) => Promise<Run>,
): Promise<Result> {
  const done: Run[] = [];
  const title = `${what.scenario} ${what.case}`.trim();
  for (let index = 0; index < runs; index++) {
    log(`${title}: run ${index + 1} of ${runs}`);
    done.push(await run(index));
  }
  return resultOf({ bus: 'flowbus', ...what }, done);
}

/** Collects the runs of a scenario whose one stage measures several cases. */
export class Cases {
  readonly #scenario: string;
  readonly #runsOfEach: number;
  readonly #log: (line: string) => void;
  readonly #runs = new Map<string, Run[]>();

  constructor(scenario: string, { runs }: CommonOptions, log: (line: string) => void) {
    this.#scenario = scenario;
    this.#runsOfEach = runs;
    this.#log = log;
  }

  readonly keep = (name: string, run: Run): void => {
    const runs = [...(this.#runs.get(name) ?? []), run];
    this.#runs.set(name, runs);
    this.#log(`${this.#scenario} ${name}: run ${runs.length} of ${this.#runsOfEach}`);
  };

  results(conditions: Result['conditions'], figures: readonly FigureShape[]): Result[] {
    return [...this.#runs].map(([name, runs]) =>
      resultOf({ bus: 'flowbus', scenario: this.#scenario, case: name, conditions, figures }, runs),
    );
  }
}
