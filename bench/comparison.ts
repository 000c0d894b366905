/** Compares the measurements of the working tree with those of the base. */

import { type PairedVerdict, pairedLines } from './limits.js';
import { Exit, formatSize, formatValue, labelOf, type Report } from './report.js';
import { median } from './scenario.js';

/** The figures to compare. Only `gated` figures can fail the gate, because tails are too noisy. */
const COMPARED: Readonly<Record<string, { better: 'more' | 'less'; gated: boolean }>> = {
  delivered: { better: 'more', gated: true },
  published: { better: 'more', gated: true },
  connects: { better: 'more', gated: true },
  cpuPerDelivery: { better: 'less', gated: true },
  p50: { better: 'less', gated: true },
  p99: { better: 'less', gated: false },
  max: { better: 'less', gated: false },
};

/** One run of the tree and one of the base, taken back to back. */
export interface Pair {
  tree: Report;
  base: Report;
}

export interface Comparison {
  scenario: string;
  /** The name of the case, and the size of its payloads if it has one. */
  case: string;
  figure: string;
  better: 'more' | 'less';
  /** The median ratio of tree to base over the pairs. `min` and `max` give the range. */
  ratio: number;
  min: number;
  max: number;
  /** True if a gated figure is worse than the tolerance allows. */
  worse: boolean;
  gated: boolean;
}

export interface Verdict {
  comparisons: Comparison[];
  /** Figures that one side did not measure in every run. */
  incomparable: string[];
  paired?: PairedVerdict[];
}

function valueIn(report: Report, scenario: string, of: string, figure: string): number | null {
  const result = report.results.find((one) => one.scenario === scenario && one.case === of);
  return result?.figures.find(({ name }) => name === figure)?.median ?? null;
}

/** `tolerance` is the fraction by which a figure may be worse. */
function isWorse(ratio: number, better: 'more' | 'less', tolerance: number): boolean {
  return better === 'more' ? ratio < 1 - tolerance : ratio > 1 + tolerance;
}

/** Compares the figures that the tree measured. All pairs must hold the same scenarios. */
export function compare(pairs: readonly Pair[], tolerance: number): Verdict {
  const comparisons: Comparison[] = [];
  const incomparable: string[] = [];
  for (const { scenario, case: of, conditions, figures } of pairs[0]?.tree.results ?? []) {
    const size = conditions['payload bytes'];
    const title = [of, typeof size === 'number' ? formatSize(size) : ''].filter(Boolean).join(', ');
    for (const { name: figure } of figures) {
      const compared = COMPARED[figure];
      if (compared === undefined) continue;
      const ratios = pairs
        .map(({ tree, base }) => [valueIn(tree, scenario, of, figure), valueIn(base, scenario, of, figure)])
        .map(([ours, theirs]) => (ours === null || theirs === null || theirs === 0 ? null : ours / theirs));
      const known = ratios.filter((ratio) => ratio !== null);
      if (known.length < ratios.length) {
        incomparable.push(`${scenario} ${title}: ${labelOf(figure)}`);
        continue;
      }
      const ratio = median(known);
      comparisons.push({
        scenario,
        case: title,
        figure,
        ...compared,
        ratio,
        min: Math.min(...known),
        max: Math.max(...known),
        worse: compared.gated && isWorse(ratio, compared.better, tolerance),
      });
    }
  }
  return { comparisons, incomparable };
}

function verdictOn({ gated, worse }: Comparison): string {
  if (!gated) return 'only shown';
  return worse ? 'WORSE' : 'ok';
}

/** The gate's exit code. One worse figure is enough to fail. */
export function exitOf({ comparisons, paired = [] }: Verdict): number {
  const verdicts = [...comparisons.map(verdictOn), ...paired.map(({ verdict }) => verdict)];
  if (verdicts.includes('WORSE')) return Exit.slower;
  // Noise must not let a loss pass.
  return verdicts.length === 0 || verdicts.includes('unsure') ? Exit.failed : Exit.ok;
}

export function verdictLines({ comparisons, incomparable, paired = [] }: Verdict): string[] {
  const ratio = (value: number): string => formatValue(value, 'ratio').padStart(9);
  const names = comparisons.map((one) => `${one.scenario} ${one.case}: ${labelOf(one.figure)}`);
  const width = Math.max(0, ...names.map((name) => name.length));
  const head = `${''.padEnd(width)}${['median', 'min', 'max'].map((word) => word.padStart(9)).join('')}   better: verdict`;
  return [
    ...(comparisons.length === 0 ? [] : [head]),
    ...comparisons.map(
      (one, index) =>
        `${names[index].padEnd(width)}${ratio(one.ratio)}${ratio(one.min)}${ratio(one.max)}   ${one.better}: ${verdictOn(one)}`,
    ),
    ...pairedLines(paired),
    ...incomparable.map((name) => `note: ${name} was not measured by both`),
  ];
}
