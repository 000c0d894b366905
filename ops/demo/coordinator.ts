/** The agent that finds workers, gives them pieces, and merges their answers. */
import type { Agent } from '../../lib/client/index.js';
import { FlowbusError } from '../../lib/errors.js';
import { sleep } from '../../lib/repeating.js';
import type { CorpusPiece } from './corpus.js';
import { addCount, type Count, type CountPayload, emptyCount, fromPayload } from './count.js';

/** The capability that every worker announces. */
export const CAPABILITY = 'count-words';

/** The coordinator's agentId. Workers send the answers to stored pieces there. */
export const COORDINATOR = 'coordinator';

/** Headers that identify a piece to observers. */
export const PIECE_HEADER = 'task';
const FILE_HEADER = 'file';

/** The coordinator gives up on a piece after this many attempts. */
const MAX_ATTEMPTS = 4;

/** Milliseconds between two directory queries while workers are missing. */
const ASK_AGAIN = 50;

export interface Portion {
  worker: string;
  /** The number of pieces that it answered. */
  tasks: number;
  words: number;
}

export interface Outcome {
  count: Count;
  /** Sorted by the name of the worker. */
  shares: Portion[];
  /** Times that a piece was given to another worker. */
  retries: number;
  /** Workers that did not answer in time, and got no further pieces. */
  setAside: string[];
}

export interface CoordinatorOptions {
  /** How long a worker may take for a piece (ms). */
  timeout: number;
  /** Called after each answer. */
  onDone(done: number, all: number): void;
}

/** The part of an Agent that the coordinator uses. Tests pass a stand-in. */
export interface Requester {
  request(
    worker: string,
    payload: string,
    options: { timeout: number; headers: Record<string, string> },
  ): Promise<{ json<T>(): T }>;
}

interface Job {
  readonly piece: CorpusPiece;
  attempts: number;
}

/** Waits until at least `least` workers are online, and returns their ids. Throws after `timeout` (ms). */
export async function findWorkers(agent: Agent, least: number, timeout: number): Promise<string[]> {
  const end = performance.now() + timeout;
  for (;;) {
    const found = await agent.agents({ capability: CAPABILITY, online: true });
    if (found.length >= least) return found.map(({ agentId }) => agentId).sort();
    if (performance.now() > end)
      throw new Error(`Of ${least} workers ${found.length} were there after ${timeout} ms.`);
    await sleep(ASK_AGAIN);
  }
}

export class Coordinator {
  readonly #agent: Requester;
  readonly #options: CoordinatorOptions;
  readonly #waiting: Job[];
  /** Idle workers wait here while others still work, because a failed piece may need them. */
  #idle: ((job: Job | null) => void)[] = [];
  readonly #all: number;
  #done = 0;
  #retries = 0;
  #failure: Error | null = null;
  readonly #count: Count;
  readonly #portions = new Map<string, Portion>();
  readonly #setAside: string[] = [];

  constructor(agent: Requester, pieces: readonly CorpusPiece[], options: CoordinatorOptions) {
    this.#agent = agent;
    this.#options = options;
    this.#waiting = pieces.map((piece) => ({ piece, attempts: 0 })).reverse();
    this.#all = pieces.length;
    this.#count = emptyCount();
  }

  /** Resolves when all pieces are answered. Rejects if no worker can do one of them. */
  async run(workers: readonly string[]): Promise<Outcome> {
    for (const worker of workers) this.#portions.set(worker, { worker, tasks: 0, words: 0 });
    await Promise.all(workers.map((worker) => this.#employ(worker)));
    if (this.#failure !== null) throw this.#failure;
    if (this.#done < this.#all)
      throw new Error(`${this.#all - this.#done} pieces are left, and no worker answers any more.`);
    return {
      count: this.#count,
      shares: [...this.#portions.values()],
      retries: this.#retries,
      setAside: this.#setAside,
    };
  }

  /** Gives one worker one piece at a time, until the pieces run out or the worker stops answering. */
  async #employ(worker: string): Promise<void> {
    for (;;) {
      const job = await this.#next();
      if (job === null) return;
      try {
        await this.#give(worker, job);
      } catch (error) {
        this.#back(job, worker, error);
        if (isAbsent(error)) {
          this.#setAside.push(worker);
          return;
        }
      }
    }
  }

  async #give(worker: string, { piece }: Job): Promise<void> {
    const reply = await this.#agent.request(worker, piece.text, {
      timeout: this.#options.timeout,
      headers: { [PIECE_HEADER]: String(piece.number), [FILE_HEADER]: encodeURI(piece.path) },
    });
    const part = fromPayload(reply.json<CountPayload>());
    addCount(this.#count, part);
    const portion = this.#portions.get(worker);
    if (portion !== undefined) {
      portion.tasks++;
      portion.words += part.total;
    }
    this.#done++;
    this.#options.onDone(this.#done, this.#all);
    if (this.#done === this.#all) this.#dismiss();
  }

  /** Resolves with null when nothing is left to do. */
  #next(): Promise<Job | null> {
    if (this.#failure !== null || this.#done === this.#all) return Promise.resolve(null);
    const job = this.#waiting.pop();
    if (job !== undefined) return Promise.resolve(job);
    return new Promise((resolve) => {
      this.#idle.push(resolve);
    });
  }

  /** Passes a failed piece on to another worker. */
  #back(job: Job, worker: string, error: unknown): void {
    job.attempts++;
    if (job.attempts === MAX_ATTEMPTS) {
      const why = error instanceof Error ? error.message : String(error);
      this.#failure = new Error(
        `Piece ${job.piece.number} (${job.piece.path}) failed ${MAX_ATTEMPTS} times, last at ${worker}: ${why}`,
      );
      this.#dismiss();
      return;
    }
    this.#retries++;
    const idle = this.#idle.shift();
    // Queue it last, so that the worker that just failed does not take it again.
    if (idle === undefined) this.#waiting.unshift(job);
    else idle(job);
  }

  #dismiss(): void {
    const idle = this.#idle;
    this.#idle = [];
    for (const resolve of idle) resolve(null);
  }
}

/** Whether the worker is unreachable, as opposed to having failed one piece. */
function isAbsent(error: unknown): boolean {
  return error instanceof FlowbusError && (error.code === 'TIMEOUT' || error.code === 'UNKNOWN_AGENT');
}
