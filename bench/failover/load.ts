/** Makes calls in open loop, and measures how they fare. */
import { now, sleep } from '../clock.js';
import type { Cluster, Servers } from './cluster.js';

/** Makes the call with this number. */
export type Caller = (n: number) => Promise<unknown>;

export interface Contestant extends Servers {
  /** Connects a consumer and callers to each server, in their order. `onMessage` gets the number of a publish. */
  connect(
    cluster: Cluster,
    onMessage: (n: number) => void,
  ): Promise<{ publishes: Caller[]; tasks?: Caller[] }>;
}

export interface Call {
  readonly n: number;
  /** The server at which its client began. */
  readonly node: number;
  readonly due: number;
  readonly ended: number;
  readonly error: string | null;
}

/** The callers take turns, `rate` times a second in all, until the time `end()`. Resolves when each call has ended. */
export async function makeCalls(
  callers: readonly Caller[],
  rate: number,
  end: () => number,
): Promise<Call[]> {
  const calls: Promise<Call>[] = [];
  const start = now();
  for (let n = 0; ; n++) {
    const due = start + (n * 1000) / rate;
    if (due > now()) await sleep(due - now());
    if (due >= end()) return Promise.all(calls);
    const node = n % callers.length;
    const ended = (error: string | null): Call => ({ n, node, due, ended: now(), error });
    calls.push(
      callers[node](n).then(
        () => ended(null),
        (error) => ended(String(error.code ?? error.name)),
      ),
    );
  }
}

/** The longest time after `from` in which the client of `node` had no success (ms). Null if it did not recover. */
export function longestPause(calls: readonly Call[], node: number, from: number): number | null {
  const own = calls.filter((call) => call.node === node);
  if (own.at(-1)?.error !== null) return null;
  const times = own.flatMap(({ error, ended }) => (error === null ? ended : [])).sort((a, b) => a - b);
  return times.reduce((longest, time, i) => Math.max(longest, time - (times[i - 1] ?? from)), 0);
}

/** The list, beginning at `first`. Each client knows all servers, and prefers its own. */
export function startingAt<T>(list: readonly T[], first: number): T[] {
  return [...list.slice(first), ...list.slice(0, first)];
}
