/**
 * Measures the process that loads it. Pass it to `--import`, with `--expose-gc`, so that V8 compiles all other code
 * with counters. At SIGUSR2 it writes its reading into the folder COST_DIR, under its process id.
 */
import { renameSync, writeFileSync } from 'node:fs';
import { Session } from 'node:inspector';
import { join } from 'node:path';

export interface Cost {
  /** How often a block of JavaScript has run. A busy machine hardly changes that. */
  blocks: number;
  /** Bytes that went through `set`, `slice`, `copy` and `concat`. Each call is only one block. */
  copied: number;
  /** Processor time outside the kernel (ms). It covers all other built-ins, such as `indexOf` and `splice`. */
  time: number;
  /** Bytes of heap and buffers after a collection. */
  memory: number;
}

const session = new Session();
session.connect();
session.post('Profiler.enable');
session.post('Profiler.startPreciseCoverage', { callCount: true, detailed: true });

let blocks = 0;
let copied = 0;
/** The processor time of the readings themselves (µs). */
let ownTime = 0;

function countCopies<Result>(
  owner: object,
  name: string,
  bytesOf: (result: Result, first: ArrayLike<number>) => number,
): void {
  const original = Reflect.get(owner, name);
  Reflect.set(owner, name, function (this: unknown, ...args: [ArrayLike<number>]) {
    const result = original.apply(this, args);
    copied += bytesOf(result, args[0]);
    return result;
  });
}

countCopies(Uint8Array.prototype, 'set', (_, source) => source.length);
countCopies<Uint8Array>(Uint8Array.prototype, 'slice', ({ length }) => length);
countCopies<number>(Buffer.prototype, 'copy', (length) => length);
countCopies<Buffer>(Buffer, 'concat', ({ length }) => length);

/** The cost since the process began. */
export function readCost(): Cost {
  const { user } = process.cpuUsage();
  const time = (user - ownTime) / 1000;
  // A session in the same thread answers at once, and V8 resets its counters.
  session.post('Profiler.takePreciseCoverage', (_, { result }) => {
    for (const { url, functions } of result)
      if (url !== import.meta.url)
        for (const { ranges } of functions) for (const { count } of ranges) blocks += count;
  });
  // The second collection waits until the buffers of the first are freed.
  gc!();
  gc!();
  const { heapUsed, external } = process.memoryUsage();
  ownTime += process.cpuUsage().user - user;
  return { blocks, copied, time, memory: heapUsed + external };
}

process.on('SIGUSR2', () => {
  const path = join(process.env.COST_DIR!, String(process.pid));
  writeFileSync(`${path}.new`, JSON.stringify(readCost()));
  renameSync(`${path}.new`, path);
});
