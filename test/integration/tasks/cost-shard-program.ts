/** Runs the program of a shard, or of its thread, with the counter. The shard's periodic work runs only on command. */
import { syncBuiltinESMExports } from 'node:module';
import { setImmediate as turn } from 'node:timers/promises';
import threads from 'node:worker_threads';
import { countMovedBuffers, countStatements, serve } from './cost-counter.js';

/** Finished tasks wait at most this long for a full batch of the archive (s). */
const LINGER = 2;

/** On a busy machine the same tasks take longer, and would be charged with more periodic work. */
function holdIntervals(): { runOnce(): void; release(): void } {
  const { setInterval: set, clearInterval: clear } = globalThis;
  const intervals = new Map<unknown, () => void>();
  let isHeld = true;
  const setHeld = (run: (...args: unknown[]) => void, period: number, ...args: unknown[]): unknown => {
    const timer = set(() => isHeld || run(...args), period);
    intervals.set(timer, () => run(...args));
    return timer;
  };
  Reflect.set(globalThis, 'setInterval', setHeld);
  globalThis.clearInterval = (timer) => {
    intervals.delete(timer);
    clear(timer);
  };
  return {
    runOnce() {
      for (const run of intervals.values()) run();
    },
    release() {
      isHeld = false;
    },
  };
}

/** `skipTime` would allocate at each look at the clock, and would move the time of day away from that of the agents. */
function skippableClock(): (seconds: number) => void {
  const { hrtime } = process;
  let skipped = 0;
  const pair = (): [number, number] => {
    const time = hrtime();
    time[0] += skipped;
    return time;
  };
  process.hrtime = Object.assign(pair, { bigint: hrtime.bigint });
  return (seconds) => {
    skipped += seconds;
  };
}

/** Threads start through this file too. Returns a wait for the answers to all calls so far. */
function countThreads(): () => Promise<void> | undefined {
  let open = 0;
  let onAnswered: (() => void) | undefined;
  threads.Worker = class extends threads.Worker {
    constructor(program: string | URL, options?: threads.WorkerOptions) {
      super(new URL(import.meta.url), { ...options, argv: [program] });
      this.on('message', () => --open <= 0 && onAnswered?.());
    }

    override postMessage(value: unknown, moved: readonly threads.TransferListItem[] = []): void {
      open = Math.max(0, open) + 1;
      countMovedBuffers(moved);
      super.postMessage(value, moved);
    }
  };
  return () => (open > 0 ? new Promise((resolve) => (onAnswered = resolve)) : undefined);
}

countStatements();
if (threads.isMainThread) {
  const [intervals, skip, answers] = [holdIntervals(), skippableClock(), countThreads()];
  syncBuiltinESMExports();
  const socket = serve('shard', {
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
  await import(new URL('../../../programs/shard/main.js', import.meta.url).href);
} else {
  serve('thread');
  await import(process.argv[2]);
}
