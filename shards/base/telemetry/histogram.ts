/**
 * A histogram of durations from 1 microsecond to 67 seconds, in a fixed array. It is log-linear like
 * HdrHistogram. Each doubling has 64 cells, so a value is accurate to 1/64 (1.6 %).
 *
 *   cell        0 … 63      64 … 127     128 … 191     …   1280 … 1343
 *   microseconds 0 … 63     64 … 127     128 … 255     …   2^25 … 2^26 − 1
 *   cell width     1           1            2          …      2^19
 *
 * It has one writer and uses plain stores. counters.ts explains why that is enough.
 */
const SUB_BITS = 6;
const SUB_CELLS = 1 << SUB_BITS;
/** Larger values are clamped to this one. */
export const MAX_MICROS = 2 ** 26 - 1;
const DOUBLINGS = 20;
export const CELLS = SUB_CELLS * (DOUBLINGS + 1);
const SUM = CELLS;
/** The doubles in one histogram: the cells, plus the sum of all values. */
export const HISTOGRAM_CELLS = CELLS + 1;

function cellOf(micros: number): number {
  if (micros < SUB_CELLS) return micros;
  const exponent = 31 - Math.clz32(micros);
  return (exponent - SUB_BITS + 1) * SUB_CELLS + ((micros >>> (exponent - SUB_BITS)) & (SUB_CELLS - 1));
}

/** The first value (microseconds) beyond the cell. */
export function upperEdge(cell: number): number {
  if (cell < SUB_CELLS) return cell + 1;
  const doubling = Math.floor(cell / SUB_CELLS) - 1;
  return (SUB_CELLS + (cell % SUB_CELLS) + 1) * 2 ** doubling;
}

export class Histogram {
  private readonly cells: Float64Array;

  /** @param cells HISTOGRAM_CELLS numbers, whose existing counts are kept */
  constructor(cells: Float64Array) {
    this.cells = cells;
  }

  /** Records a duration in microseconds, rounded down, `weight` times. Negative values and NaN count as 0. */
  record(micros: number, weight = 1): void {
    const value = micros > 0 ? (micros < MAX_MICROS ? Math.floor(micros) : MAX_MICROS) : 0;
    const { cells } = this;
    cells[cellOf(value)] += weight;
    cells[SUM] += value * weight;
  }

  /** The sum of all values, in microseconds. */
  get sum(): number {
    return this.cells[SUM];
  }

  get count(): number {
    return this.below(MAX_MICROS + 1);
  }

  /** Counts the values below `micros`. Exact at the edge of a cell, such as 125 × 2^n, else rounded down. */
  below(micros: number): number {
    const end = micros > MAX_MICROS ? CELLS : cellOf(Math.floor(micros));
    let seen = 0;
    for (let i = 0; i < end; i++) seen += this.cells[i];
    return seen;
  }
}
