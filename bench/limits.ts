/** The gate's limits for the ratios of the paired method, and its verdict on them. A ratio says how many times better the tree is. */
import type { PairedRatio } from './paired.js';
import { aligned, labelOf, pairedCells, type Report } from './report.js';

/** By case and figure. */
type LeastRatios = Readonly<Record<string, Readonly<Record<string, number>>>>;

/** The least ratios against BullMQ. Without them, each release could lose the gate's tolerance again. */
export const AGAINST_BULLMQ: LeastRatios = {
  '256 in flight': { tasks: 2.1, coldTasks: 0.75 },
  'one at a time': { p50: 1.7 },
};

/** Against the base, these figures may be worse by the gate's tolerance. All other figures are only shown. */
const AGAINST_BASE: readonly string[] = [
  'tasks',
  'delivered',
  'requests',
  'p50',
  'allCpuPerTask',
  'cpuPerDelivery',
];

export interface PairedVerdict {
  name: string;
  /** Null if a contestant finished nothing in some run, or the machine cannot measure the figure. */
  paired: PairedRatio | null;
  limit: number | null;
  /** With `unsure`, the runs do not show on which side of the limit the figure lies. */
  verdict: 'ok' | 'WORSE' | 'unsure' | 'only shown';
}

function verdictOn(paired: PairedRatio | null, limit: number | null): PairedVerdict['verdict'] {
  if (limit === null) return 'only shown';
  if (paired === null) return 'unsure';
  if (paired.ratio >= limit) return 'ok';
  return paired.high !== null && paired.high < limit ? 'WORSE' : 'unsure';
}

/** Judges the report of a scenario that ran with `--base`. `tolerance` is the fraction by which the base may be better. */
export function judgePaired({ results }: Report, tolerance: number): PairedVerdict[] {
  return results.flatMap((result) => {
    const [of, other] = result.case.split(': flowbus against ');
    if (other === undefined) return [];
    return result.figures.map(({ name, paired = null }): PairedVerdict => {
      const ofBase = AGAINST_BASE.includes(name) ? 1 / (1 + tolerance) : null;
      const ofPeer = other === 'bullmq' ? (AGAINST_BULLMQ[of]?.[name] ?? null) : null;
      const limit = other === 'base' ? ofBase : ofPeer;
      const title = `${result.scenario} ${of}, against ${other}: ${labelOf(name)}`;
      return { name: title, paired, limit, verdict: verdictOn(paired, limit) };
    });
  });
}

export function pairedLines(verdicts: readonly PairedVerdict[]): string[] {
  if (verdicts.length === 0) return [];
  const head = ['above 1, the tree is ahead', 'ratio', '95 % from', 'to', 'at least', 'verdict'];
  const rows = verdicts.map(({ name, paired, limit, verdict }) => [
    name,
    ...pairedCells(paired),
    limit === null ? '' : `${limit.toFixed(2)} ×`,
    verdict,
  ]);
  return aligned([head, ...rows]);
}
