/**
 * The paired method compares servers on a machine whose speed swings. All contestants are started together, but only
 * one runs, for a short burst. The other contestants are stopped. So a swing hits all alike, and work that a server
 * defers can only use that server's own time.
 */
import { now, sleep } from './clock.js';

/** Milliseconds. Short against the machine's swings, and long against the cost of refilling the caches. */
export const BURST = 300;

/** The rounds in which each contestant runs for this long. */
export function roundsIn(seconds: number): number {
  return Math.ceil((seconds * 1000) / BURST);
}

export interface Contestant<Sample> {
  /** Stops all of its processes. */
  hold(): void;
  release(): void;
  /** Its work since the last call. It is running during the call. */
  take(): Promise<Sample>;
}

/** `ms` is the time for which the contestant ran. */
export type Burst<Sample> = Sample & { ms: number };

/**
 * Gives each contestant one burst in each round, and returns the bursts of each. A burst lasts for `duration`, and
 * then until `take` resolves. All are running afterwards.
 */
export async function alternate<Sample>(
  contestants: readonly Contestant<Sample>[],
  rounds: number,
  duration = BURST,
): Promise<Burst<Sample>[][]> {
  const bursts = contestants.map((): Burst<Sample>[] => []);
  try {
    for (const contestant of contestants) contestant.hold();
    for (let round = 0; round < rounds; round++) {
      for (let turn = 0; turn < contestants.length; turn++) {
        // The order rotates, so that a disturbance with a fixed period does not always hit the same one.
        const at = (round + turn) % contestants.length;
        const began = now();
        contestants[at].release();
        await sleep(duration);
        const sample = await contestants[at].take();
        contestants[at].hold();
        bursts[at].push({ ...sample, ms: now() - began });
      }
    }
    return bursts;
  } finally {
    for (const contestant of contestants) contestant.release();
  }
}

/** The geometric mean of some ratios, and its 95 % interval. A single ratio has no interval. */
export interface PairedRatio {
  ratio: number;
  low: number | null;
  high: number | null;
}

/** Student's t for 2 to 11 values. With more, the last one makes the interval a little too wide. */
const STUDENT = [12.71, 4.3, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23];

/**
 * Takes one ratio for each run, not for each burst: a process can be lucky or unlucky for its whole life, and only
 * new processes show that. Returns null if a run has no ratio.
 */
export function pairedRatio(ratios: readonly (number | null)[]): PairedRatio | null {
  const logs = ratios.map((ratio) => Math.log(ratio ?? 0));
  const count = logs.length;
  const mean = logs.reduce((sum, log) => sum + log, 0) / count;
  if (!Number.isFinite(mean)) return null;
  if (count === 1) return { ratio: Math.exp(mean), low: null, high: null };
  const variance = logs.reduce((sum, log) => sum + (log - mean) ** 2, 0) / (count - 1);
  const error = STUDENT[Math.min(count - 2, STUDENT.length - 1)] * Math.sqrt(variance / count);
  return { ratio: Math.exp(mean), low: Math.exp(mean - error), high: Math.exp(mean + error) };
}
