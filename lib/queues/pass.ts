/**
 * Runs the work that follows a read, such as the end of a cycle, in as few passes of the event loop as possible.
 *
 * A busy process first gathers all its input, and does that work in a `setImmediate`. A process that was waiting has
 * nothing to gather, so it does the work right behind its read. A message between nodes then needs one pass on each node.
 */
import { performance } from 'node:perf_hooks';

/** The event loop was waiting if it has been idle for this long since the last read (ms). */
const LEAST_WAIT = 0.02;
/** A larger read is part of a burst (bytes). */
const SMALL_READ = 16 * 1024;
/** Work that earlier work has asked for follows it for this long (ms). Then the sockets come first. */
const CHAIN = 0.5;

const due: (() => void)[] = [];
/** Between `beginRead` and the end of `endRead`, if the process was waiting. */
let isQuick = false;
/** Typed, because V8 would allocate each fraction that is stored in a variable. */
const times = new Float64Array(3);
const [IDLE, POLLED, WAITED] = [0, 1, 2];
let onQuickPass: (waited: number) => void = () => {};

/** Like `setImmediate`. */
export function soon(work: () => void): void {
  if (isQuick) due.push(work);
  else setImmediate(work);
}

/** Call this before a read of `size` bytes is handled, and `endRead` after it. */
export function beginRead(size: number): void {
  const idle = performance.nodeTiming.idleTime + times[POLLED];
  times[WAITED] = idle - times[IDLE];
  times[IDLE] = idle;
  isQuick = times[WAITED] > LEAST_WAIT && size < SMALL_READ;
}

export function endRead(): void {
  if (!isQuick) return;
  const end = performance.now() + CHAIN;
  for (let work = due.shift(); work !== undefined; work = due.shift()) {
    work();
    if (due.length > 0 && performance.now() > end) break;
  }
  isQuick = false;
  while (due.length > 0) setImmediate(due.shift()!);
  onQuickPass(times[WAITED]);
}

/** `listener` hears when work has ended right behind its read, and how long the process had waited for that read (ms). */
export function afterQuickPass(listener: typeof onQuickPass): void {
  onQuickPass = listener;
}

/** The process has waited awake for this long (ms), which Node counts as work. */
export function notePolling(time: number): void {
  times[POLLED] += time;
}

/** The sum of those times. */
export function polledTime(): number {
  return times[POLLED];
}
