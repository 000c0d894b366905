/** Runs the program of a shard, or of its thread, with the counter. After `holdTime`, periodic work runs only on command. */
import { syncBuiltinESMExports } from 'node:module';
import { setImmediate as turn } from 'node:timers/promises';
import threads from 'node:worker_threads';
import { hasMeshEngine } from '../../../shards/primary/processes/engine-protocol.js';
import { readBootData } from '../../../shards/primary/processes/primary-channel.js';
import { countMovedBuffers, countStatements, serve } from './cost-counter.js';
import { holdableIntervals, steppedClock } from './cost-time.js';

/** Finished tasks wait at most this long for a full batch of the archive (s). */
const LINGER = 2;

/** Threads start through this file too. Returns a wait for the answers to all calls so far. */
function countThreads(): () => Promise<void> | undefined {
  let open = 0;
  let onAnswered: (() => void) | undefined;
  threads.Worker = class extends threads.Worker {
    constructor(program: string | URL, options?: threads.WorkerOptions) {
      super(new URL(import.meta.url), { ...options, argv: [program] });
      this.on('message', () => --open <= 0 && onAnswered?.());
    }

    override postMessage(value: unknown, moved: readonly threads.Transferable[] = []): void {
      open = Math.max(0, open) + 1;
      countMovedBuffers(moved);
      super.postMessage(value, moved);
    }
  };
  return () => (open > 0 ? new Promise((resolve) => (onAnswered = resolve)) : undefined);
}

countStatements();
if (threads.isMainThread) {
  const [intervals, skip, answers] = [holdableIntervals(), steppedClock(), countThreads()];
  syncBuiltinESMExports();
  const socket = serve('shard', {
    holdTime: intervals.hold,
    check() {
      skip(LINGER);
      intervals.runOnce();
    },
    /** Long work runs in slices, and each slice asks for the next turn. */
    async untilIdle() {
      do {
        await answers();
        await turn();
      } while (answers() !== undefined || process.getActiveResourcesInfo().includes('Immediate'));
    },
  });
  // A shard needs its intervals to stop.
  socket.on('close', intervals.release);
  const program = hasMeshEngine(readBootData()) ? 'first-shard' : 'shard';
  await import(new URL(`../../../programs/${program}/main.js`, import.meta.url).href);
} else {
  serve('thread');
  await import(process.argv[2]);
}
