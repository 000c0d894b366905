/** The moves of a durable handler, and its asker's part in them. They report to the model in replays.ts. */
import type {
  Agent,
  FlowbusError,
  OnQuestion,
  RunningTask,
  Task,
  TaskContent,
} from '../../lib/client/index.js';
import { splitTarget } from '../../lib/wire/task.js';
import { repeat, sleep } from './calls.js';
import type { Replays } from './replays.js';
import { type Move, type Script, wordsOf } from './scripts.js';
import type { Attempt, Tasks } from './tasks.js';

/** A sleep lasts this many pauses of its script. */
const SLEEP = 5;
/** The time that an asker takes for an answer (ms). */
const THINKING = 300;

interface Question {
  readonly name: string;
  readonly isIgnored: boolean;
}

/** One call of a durable handler. Only its steps take time. */
export class DurableRun {
  readonly #task: RunningTask;
  readonly #attempt: Attempt;
  readonly #model: Tasks;
  readonly #replays: Replays;
  readonly #round: number;
  readonly #pause: number;
  readonly #notes: AsyncIterator<TaskContent>;

  constructor(task: RunningTask, attempt: Attempt, model: Tasks, replays: Replays, pause: number) {
    this.#task = task;
    this.#attempt = attempt;
    this.#model = model;
    this.#replays = replays;
    this.#round = replays.roundOf(attempt.task);
    this.#pause = pause;
    this.#notes = task.notes[Symbol.asyncIterator]();
  }

  /** Null after a fresh retry. A paused attempt that has lost its task may still get what was sent to it before. */
  get #current(): Replays | null {
    return this.#replays.roundOf(this.#attempt.task) === this.#round ? this.#replays : null;
  }

  /** Makes the move at this place of its script. Resolves with false if it is one that any handler makes. */
  async make(move: Move, at: number): Promise<boolean> {
    const task = this.#task;
    const pause = this.#pause;
    const name = `${move} ${at}`;
    const write = (): void => void task.write(wordsOf(move, at));
    if (move === 'write') write();
    else if (move === 'step') await this.#step(name, pause);
    else if (move === 'stream') await this.#step(name, pause, write);
    else if (move === 'fork') await Promise.all([1, 2, 3].map((i) => this.#step(`${name}.${i}`, pause / i)));
    else if (move === 'flake') await this.#step(name, pause, () => this.#throwOnce(name));
    else if (move === 'catch') await task.step(name, fail).catch(() => task.signal.throwIfAborted());
    else if (move === 'sleep') await this.#sleep(name);
    else if (move === 'overlap') await Promise.all([this.#sleep(name), this.#ask(`${name}.1`, false)]);
    else if (move === 'juggle') await Promise.all([this.#step(name, pause), this.#draftAndAsk(name)]);
    else if (move === 'ask') await this.#ask(name, false);
    else if (move === 'urge' || move === 'plead') await this.#ask(name, move === 'plead', pause);
    else if (move === 'note') await this.#note(name);
    else if (move === 'promise' || move === 'hurry')
      await this.#promise(name, move === 'hurry' ? pause : undefined);
    else return false;
    return true;
  }

  /** The result of a step names the attempt that has run it. */
  async #step(name: string, time: number, begin?: () => void): Promise<void> {
    const attempt = this.#attempt;
    const run = async (): Promise<number> => {
      if (!this.#model.isExcused(attempt)) this.#current?.onRun(attempt.task, name);
      begin?.();
      await sleep(time);
      return attempt.id;
    };
    const value = await this.#task.step(name, run, { retry: true });
    this.#current?.onValue(attempt.task, name, value);
  }

  async #draftAndAsk(name: string): Promise<void> {
    await this.#step(`${name}.1`, 0);
    await this.#ask(`${name}.2`, false);
  }

  #throwOnce(name: string): void {
    if (this.#model.isFirstAt(`${this.#attempt.task} ${name}`)) fail();
  }

  async #sleep(name: string): Promise<void> {
    const ms = SLEEP * this.#pause;
    this.#current?.onWait(this.#attempt.task, name);
    await this.#task.sleep(name, ms);
    this.#current?.onTimeUp(this.#attempt.task, name, ms);
  }

  async #ask(name: string, isIgnored: boolean, timeout?: number): Promise<void> {
    const { task } = this.#attempt;
    this.#current?.onWait(task, name);
    try {
      const answer = await this.#task.ask({ name, isIgnored } satisfies Question, { timeout });
      this.#current?.onValue(task, name, answer);
    } catch (error) {
      if (timeout === undefined || (error as FlowbusError).code !== 'TIMEOUT') throw error;
      this.#current?.onTimeUp(task, name, timeout);
    }
  }

  async #promise(name: string, timeout: number | undefined): Promise<void> {
    const { task } = this.#attempt;
    this.#current?.onWait(task, name);
    try {
      const value = await this.#task.promise(`${task} ${name}`, { timeout });
      this.#current?.onPromiseEnd(task, name, value);
    } catch (error) {
      if (timeout === undefined || (error as FlowbusError).code !== 'TIMEOUT') throw error;
      this.#current?.onTimeUp(task, name, timeout);
      this.#current?.onPromiseEnd(task, name, undefined);
    }
  }

  async #note(name: string): Promise<void> {
    const { value } = await this.#notes.next();
    this.#task.signal.throwIfAborted();
    this.#current?.onValue(this.#attempt.task, name, value.n);
  }
}

function fail(): never {
  throw new Error('This step throws.');
}

/** Each answer is the number of its question. */
export function answerer(replays: Replays): OnQuestion {
  return async (question, task) => {
    const { n } = question;
    const { name, isIgnored } = question.json<Question>();
    replays.onQuestion(task.id, name, n);
    if (isIgnored) return;
    await sleep(THINKING);
    await task.answer(n, { question: n });
    replays.onAnswerAcked(task.id, name, n);
  };
}

/** Sends as many notes as the script waits for, each after `delay`. */
export async function sendNotes(task: Task, { moves }: Script, delay: number): Promise<void> {
  for (const move of moves) {
    if (move !== 'note') continue;
    await sleep(delay);
    await repeat(() => task.send(move)).catch((error: FlowbusError) => {
      if (error.code !== 'TASK_ENDED') throw error;
    });
  }
}

/** Gives each promise of the script two rival values, each promise after `delay`. */
export async function resolvePromises(
  agent: Agent,
  task: Task,
  { moves }: Script,
  delay: number,
  replays: Replays,
): Promise<void> {
  const { kind, name: target } = splitTarget(task.to);
  const to = kind === 'agent' ? target : { capability: target };
  for (const [at, move] of moves.entries()) {
    if (move !== 'promise' && move !== 'hurry') continue;
    const name = `${move} ${at}`;
    await sleep(delay);
    for (const value of ['first', 'second']) {
      const { duplicate } = await repeat(() =>
        agent.resolve(to, `${task.id} ${name}`, value, { tenant: task.tenant }),
      ).catch((error) => {
        if (error.code === 'NAME_TAKEN' && value === 'second') return { duplicate: true };
        throw error;
      });
      replays.onResolved(task.id, name, value, duplicate);
    }
  }
}
