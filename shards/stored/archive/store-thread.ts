/** Runs the calls of a `Store` in a thread. That takes memory, so it starts with the first call. */
import { Worker } from 'node:worker_threads';
import { Fifo } from '../../../lib/queues/fifo.js';
import type { Call, Outcome, StoreSettings } from './store.js';

/** Carries out calls in their order. The simulation has one without a thread. */
export type Runner = (call: Call) => Promise<Outcome>;

/** These move to the thread, and the caller loses them. */
export function buffersOf([, args]: Call): ArrayBuffer[] {
  return args.flatMap((arg) => (arg instanceof Uint8Array ? (arg.buffer as ArrayBuffer) : []));
}

export function inThread(settings: StoreSettings): Runner {
  /** Each user of the archive bounds its own calls. */
  const waiting = new Fifo<(outcome: Outcome) => void>();
  let thread: Worker | null = null;
  // A thread that fails must not close the descriptor of stray-copies.ts.
  const options = { workerData: settings, execArgv: [], trackUnmanagedFds: false };
  const start = (): Worker =>
    new Worker(new URL('./thread.js', import.meta.url), options)
      .on('message', (outcome: Outcome) => waiting.shift()?.(outcome))
      .on('error', ({ message }) => {
        thread = null;
        while (waiting.length > 0) waiting.shift()!({ error: message });
      });
  return (call) =>
    new Promise((resolve) => {
      try {
        thread ??= start();
        thread.postMessage(call, buffersOf(call));
        waiting.push(resolve);
      } catch (error) {
        resolve({ error: (error as Error).message });
      }
    });
}
