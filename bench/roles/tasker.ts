/** A process that asks for tasks, or works on them. */
import { createHash } from 'node:crypto';
import type { QueueOptions, TaskQueue } from '../buses/queue.js';
import { taskQueueOf } from '../buses/task-queues.js';
import { now } from '../clock.js';
import { serve } from './serve.js';

interface Content {
  n: number;
  text: string;
}

interface Asking {
  outstanding: number;
  /** The size of each input and result as JSON, in bytes. */
  payload: number;
}

/** Varied texts are cut from these digits, which compress to about half. */
const DIGITS = createHash('shake128', { outputLength: 2 ** 20 }).digest('hex');

let isVaried = false;
let queue: TaskQueue;
let ask: Awaited<ReturnType<TaskQueue['asker']>>;
let asked = 0;
/** The time from the ask to the result (ms), for each task that has finished since the last `take`. */
const delays: number[] = [];
/** The load that `begin` has started. */
let load: Promise<void>;
let failure: unknown = null;
let isEnding = false;

function variedText(number: number, length: number): string {
  const start = (number * length) % (DIGITS.length - length);
  return DIGITS.slice(start, start + length);
}

function resultOf(input: Content): Content {
  return isVaried ? { n: input.n, text: variedText(2 * input.n + 1, input.text.length) } : input;
}

/** Keeps tasks in flight while `goesOn`. */
async function askWhile({ outstanding, payload }: Asking, goesOn: () => boolean): Promise<void> {
  const text = 'x'.repeat(Math.max(0, payload - JSON.stringify({ n: 100_000, text: '' }).length));
  const loop = async (): Promise<void> => {
    while (goesOn()) {
      const n = ++asked;
      const input = { n, text: isVaried ? variedText(2 * n, text.length) : text };
      const began = now();
      const result = (await ask(`task-${n}`, input)) as Content;
      if (result.n !== n || result.text !== resultOf(input).text)
        throw new Error(`Task ${n} has a wrong result.`);
      delays.push(now() - began);
    }
  };
  await Promise.all(Array.from({ length: outstanding }, loop));
}

const operations = {
  /** With `isVaried`, each input and each result has a text of its own. */
  async connect(options: QueueOptions & { isVaried: boolean }): Promise<void> {
    isVaried = options.isVaried;
    queue = await taskQueueOf(options);
  },
  async work(concurrency: number): Promise<void> {
    await queue.work(concurrency, resultOf);
  },
  /** Becomes an asker, and runs `count` tasks that are not measured. */
  async fill({ count, ...asking }: Asking & { count: number }): Promise<void> {
    ask = await queue.asker();
    await askWhile(asking, () => asked < count);
    delays.length = 0;
  },
  /** Keeps tasks in flight until `finish`. */
  begin(asking: Asking): void {
    load = askWhile(asking, () => !isEnding);
    load.catch((error: unknown) => {
      failure = error;
    });
  },
  take(): number[] {
    if (failure !== null) throw failure;
    return delays.splice(0);
  },
  /** Resolves when every task has its result. */
  finish(): Promise<void> {
    isEnding = true;
    return load;
  },
};

export type TaskerOperations = typeof operations;

serve(operations);
