/** Runs the same task on several buses in turn, and compares flowbus with each of the others. */
import { BusMissing, type BusName, flushesOf, NATS_BUSES } from './buses/bus.js';
import { pairedRatio } from './paired.js';
import {
  type Case,
  type CommonOptions,
  type FigureShape,
  type Result,
  type Run,
  resultOf,
  shardConditions,
} from './scenario.js';
import { onStage, type Setup, setupOf } from './stage.js';

/** A figure on which flowbus is compared with other buses. */
interface Compared {
  name: string;
  /** The ratio says how many times better flowbus is. */
  better: 'more' | 'less';
  /** Reports flowbus divided by the other bus instead, under this name. */
  multiple?: string;
}

/** A higher rate is better, and so is a shorter time. */
export function comparedBy({ name, unit }: FigureShape): Compared {
  return { name, better: unit === 'per second' ? 'more' : 'less' };
}

/** One piece of work that several buses can do. */
export interface Task {
  readonly name: string;
  readonly conditions: Case['conditions'];
  readonly figures: readonly FigureShape[];
  readonly compared: readonly Compared[];
  /** Each result then says when its bus flushes. */
  readonly isStored?: true;
  /** Buses that cannot do this task. */
  readonly without: readonly BusName[];
  /** One run, on servers of its own. */
  run(setup: Setup, index: number): Promise<Run>;
}

/** A piece of work that is measured by the paired method. The first entrant is compared with the others. */
export interface PairedTask extends Omit<Task, 'run'> {
  /** One run of each setup, all at the same time. */
  runPaired(setups: readonly Setup[]): Promise<Run[]>;
}

/** A server that takes part in a comparison. */
export interface Entrant {
  readonly setup: Setup;
  readonly version: string;
  /** The bus's name, and the detail that tells this entrant from others of the same bus. */
  readonly label: string;
}

export interface BesideOptions extends CommonOptions {
  /** The paths of further nats-server programs. */
  natsServers?: readonly string[];
}

/** Returns the installed servers of these buses, and calls `missing` for each of the others. */
export async function installedBuses(
  buses: readonly BusName[],
  options: BesideOptions,
  missing: (text: string) => void,
): Promise<Entrant[]> {
  const found: Entrant[] = [];
  for (const bus of buses) {
    const further = NATS_BUSES.includes(bus) ? (options.natsServers ?? []) : [];
    for (const program of [null, ...further]) {
      const setup = { ...setupOf(bus, options), program };
      try {
        const version = await onStage(setup, async (stage) => stage.version);
        found.push({ setup, version, label: further.length === 0 ? bus : `${bus} ${version}` });
      } catch (error) {
        // The error comes from another process, so only its text is left.
        const text = error instanceof Error ? error.message : '';
        if (!text.includes(BusMissing.MARK)) throw error;
        missing(`${bus} is skipped: ${text.replace(/^The broker failed: /, '')}`);
      }
    }
  }
  return found;
}

/** Adds the build in the folder `base`, if there is one, with the settings of the first entrant. */
export function withBase(entrants: readonly Entrant[], base: string | undefined): readonly Entrant[] {
  if (base === undefined) return entrants;
  return [...entrants, { setup: { ...entrants[0].setup, checkout: base }, version: 'base', label: 'base' }];
}

export function onNodes(nodes: number, entrants: readonly Entrant[]): Entrant[] {
  return entrants.map((entrant) => ({ ...entrant, setup: { ...entrant.setup, nodes } }));
}

/** An entrant, and its runs of one task. */
interface Done extends Entrant {
  readonly runs: Run[];
}

/** Compares flowbus with another bus, run by run. */
function ratios(scenario: string, task: Task | PairedTask, ours: Done, theirs: Done): Result {
  const runs = ours.runs.map((run, index): Run => {
    const values: Record<string, number | null> = {};
    for (const { name, better, multiple } of task.compared) {
      const [own, other] = [run.values[name], theirs.runs[index].values[name]];
      values[multiple ?? name] =
        own === null || other === null || own === 0 || other === 0
          ? null
          : better === 'more' || multiple !== undefined
            ? own / other
            : other / own;
    }
    return { values, account: { expected: 0, received: 0, lost: 0, repeated: 0 }, notes: [] };
  });
  const figures = task.compared.map(
    ({ name, multiple }): FigureShape => ({ name: multiple ?? name, unit: 'ratio' }),
  );
  const result = resultOf(
    {
      bus: 'flowbus',
      scenario,
      case: `${task.name}: ${ours.label} against ${theirs.label}`,
      conditions: {},
      figures,
    },
    runs,
  );
  if ('runPaired' in task) for (const figure of result.figures) figure.paired = pairedRatio(figure.runs);
  return result;
}

/** Has each of `entrants` do `task`, then compares flowbus with each of the others, run by run. */
export async function runBeside(
  scenario: string,
  task: Task | PairedTask,
  entrants: readonly Entrant[],
  runs: number,
  log: (line: string) => void,
): Promise<Result[]> {
  const done = entrants
    .filter(({ setup }) => !task.without.includes(setup.bus))
    .map((entrant): Done => ({ ...entrant, runs: [] }));
  // The buses take turns, so that a change in the machine's load affects them all.
  for (let index = 0; index < runs; index++) {
    if ('runPaired' in task) {
      log(
        `${scenario} ${task.name}: ${done.map(({ label }) => label).join(', ')}, run ${index + 1} of ${runs}`,
      );
      const paired = await task.runPaired(done.map(({ setup }) => setup));
      for (const [at, one] of done.entries()) one.runs.push(paired[at]);
      continue;
    }
    for (const one of done) {
      log(`${scenario} ${task.name}: ${one.label}, run ${index + 1} of ${runs}`);
      one.runs.push(await task.run(one.setup, index));
    }
  }
  const { name, figures } = task;
  const results = done.map(({ setup, version, runs: runsOf }) => {
    const { bus, checkout, nodes } = setup;
    const conditions = {
      version,
      ...(checkout !== null && { checkout }),
      ...((setup.tlsFile || nodes > 1) && { transport: 'TLS' }),
      ...(nodes > 1 && { nodes }),
      ...(task.isStored && { flushes: flushesOf(bus, setup.fsync) }),
      ...task.conditions,
      ...(bus === 'flowbus' ? shardConditions(setup) : {}),
    };
    // Not every bus has every figure.
    const known = figures.filter((shape) => runsOf.some(({ values }) => shape.name in values));
    return resultOf({ bus, scenario, case: name, conditions, figures: known }, runsOf);
  });
  const others = 'runPaired' in task ? done.slice(1) : done.filter(({ setup }) => setup.bus !== 'flowbus');
  for (const ours of done.filter((one) => !others.includes(one)))
    results.push(...others.map((theirs) => ratios(scenario, task, ours, theirs)));
  return results;
}
