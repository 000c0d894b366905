/**
 * `npm run bench -- gate` runs the working tree and a commit in turn, to find out whether the tree is slower.
 */
import { join } from 'node:path';
import { compare, type Pair, type Verdict } from './comparison.js';
import { judgePaired, type PairedVerdict } from './limits.js';
import type { Report } from './report.js';
import { runToEnd, Worktree } from './worktree.js';

/**
 * The commit of the last release, and the gate's default base. Against the previous commit alone, many losses
 * within the tolerance would add up unnoticed.
 */
export const LAST_RELEASE = 'fe3e9a8d';

/** Each side measures these with its own bench. */
const MEASUREMENTS: readonly (readonly string[])[] = [
  ['throughput', '--cases', '1:1'],
  ['throughput', '--cases', '1:1', '--payload', '4096'],
  ['throughput', '--cases', '1:10'],
  ['latency', '--rate', '20000'],
];
/** The tree's bench measures these on both sides at once, by the paired method. */
const PAIRED: typeof MEASUREMENTS = [['request', '--outstanding', '1'], ['tasks'], ['mesh']];
/** The gate measures these only when `--only` names them. */
const ON_REQUEST: typeof MEASUREMENTS = [['connections']];
const UNPAIRED = [...MEASUREMENTS, ...ON_REQUEST];
export const GATED_SCENARIOS = [...new Set([...UNPAIRED, ...PAIRED].map(([scenario]) => scenario))];

/** The exit code of a bench that does not know a scenario or a flag. */
const USAGE = 2;

export interface GateOptions {
  /** Percent. */
  tolerance: number;
  pairs: number;
  /** The only scenario to measure. Null measures all. */
  only: string | null;
  /** These three are passed to the scenarios of both sides. Null keeps their defaults. */
  seconds: number | null;
  warmup: number | null;
  shards: number | null;
}

/** The folders of the two checkouts. */
interface Roots {
  tree: string;
  base: string;
}

/** The base lacks a scenario or a flag. The message is its error text. */
class NotKnown extends Error {}

/** Runs the bench of one checkout, and returns its report. */
async function measure(
  roots: Roots,
  which: keyof Roots,
  args: readonly string[],
  signal: AbortSignal,
  hasPeers = false,
): Promise<Report> {
  const root = roots[which];
  const main = join(root, 'dist', 'bench', 'main.js');
  // With no programs on its PATH, the bench of any commit finds no other broker, and measures only flowbus.
  const env = hasPeers ? process.env : { ...process.env, PATH: join(root, 'no-such-folder') };
  const { code, out, lastError } = await runToEnd(
    { cwd: root, env, signal },
    process.execPath,
    main,
    ...args,
  );
  if (code === USAGE && which === 'base') throw new NotKnown(lastError);
  // A run that lost messages fails too, because it may be fast for the wrong reason.
  if (code !== 0)
    throw new Error(`gate: "${args.join(' ')}" of the ${which} ended with ${code}: ${lastError}`);
  return JSON.parse(out) as Report;
}

function argumentsOf(
  measurement: readonly string[],
  { seconds, warmup, shards }: GateOptions,
  runs = 1,
): string[] {
  const given = Object.entries({ seconds, warmup, shards }).filter(([, value]) => value !== null);
  return [
    ...measurement,
    ...given.flatMap(([name, value]) => [`--${name}`, String(value)]),
    ...['--runs', String(runs), '--json'],
  ];
}

/** The pairs of one measurement so far. Null if the base does not know the measurement. */
type Taken = Pair[] | null;

/** The caller alternates `isBaseFirst`, so that drift in the machine affects both sides alike. */
async function measurePair(
  roots: Roots,
  args: readonly string[],
  isBaseFirst: boolean,
  signal: AbortSignal,
): Promise<Pair> {
  if (isBaseFirst) {
    const base = await measure(roots, 'base', args, signal);
    return { base, tree: await measure(roots, 'tree', args, signal) };
  }
  const tree = await measure(roots, 'tree', args, signal);
  return { tree, base: await measure(roots, 'base', args, signal) };
}

async function take(
  roots: Roots,
  options: GateOptions,
  signal: AbortSignal,
  log: (line: string) => void,
): Promise<Taken[]> {
  const measurements =
    options.only === null ? MEASUREMENTS : UNPAIRED.filter(([scenario]) => scenario === options.only);
  const taken: Taken[] = measurements.map(() => []);
  for (let index = 0; index < options.pairs; index++) {
    for (const [number, measurement] of measurements.entries()) {
      const pairs = taken[number];
      if (pairs === null) continue;
      const title = measurement.join(' ');
      log(`gate: ${title}: pair ${index + 1} of ${options.pairs}`);
      try {
        pairs.push(await measurePair(roots, argumentsOf(measurement, options), index % 2 === 0, signal));
      } catch (error) {
        if (!(error instanceof NotKnown)) throw error;
        log(`gate: note: ${title} is skipped, the base does not know it (${error.message})`);
        taken[number] = null;
      }
    }
  }
  return taken;
}

async function takePaired(
  roots: Roots,
  options: GateOptions,
  signal: AbortSignal,
  log: (line: string) => void,
): Promise<PairedVerdict[]> {
  const verdicts: PairedVerdict[] = [];
  for (const [scenario, ...flags] of PAIRED) {
    if (options.only !== null && options.only !== scenario) continue;
    log(`gate: ${scenario}: ${options.pairs} runs of each case, in alternating bursts`);
    const args = argumentsOf([scenario, '--base', roots.base, ...flags], options, options.pairs);
    // Only tasks have limits against another broker.
    const hasPeers = scenario === 'tasks';
    const report = await measure(roots, 'tree', args, signal, hasPeers);
    if (hasPeers && !report.results.some(({ bus }) => bus === 'bullmq'))
      log('gate: note: the limits against BullMQ are skipped, redis-server is not installed');
    verdicts.push(...judgePaired(report, options.tolerance / 100));
  }
  return verdicts;
}

/** Compares the working tree at `root`, which must be built, with `commit`. */
export async function runGate(
  root: string,
  commit: string,
  options: GateOptions,
  signal: AbortSignal,
  log: (line: string) => void,
): Promise<Verdict> {
  const worktree = await Worktree.build(root, commit, signal, log);
  try {
    const roots = { tree: root, base: worktree.path };
    const taken = await take(roots, options, signal, log);
    const verdicts = taken.flatMap((pairs) =>
      pairs === null ? [] : [compare(pairs, options.tolerance / 100)],
    );
    return {
      comparisons: verdicts.flatMap(({ comparisons }) => comparisons),
      incomparable: verdicts.flatMap(({ incomparable }) => incomparable),
      paired: await takePaired(roots, options, signal, log),
    };
  } finally {
    await worktree.remove();
  }
}
