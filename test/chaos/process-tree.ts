/** Signals processes as a service manager does. It needs the /proc of Linux. */
import { readFileSync } from 'node:fs';

/** The descendants of a process, parents first. */
export function descendantsOf(pid: number): number[] {
  const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? [];
  return children.map(Number).flatMap((child) => [child, ...descendantsOf(child)]);
}

/** The process of shard 0 and the mesh engine, below the primary `pid`. */
export function firstShardOf(pid: number): number {
  return descendantsOf(pid).find((one) => readFileSync(`/proc/${one}/cmdline`).includes('first-shard'))!;
}

export function terminate(pids: readonly number[]): void {
  signalAll(pids, 'SIGTERM');
}

export function signalAll(pids: readonly number[], signal: NodeJS.Signals): void {
  for (const pid of pids) {
    try {
      process.kill(pid, signal);
    } catch {
      // It has ended with its parent.
    }
  }
}
