/** The waits of a durable handler for promises. The home ends each with a checkpoint, which every replay gets again. */
import { FlowbusError } from '../../../errors.js';
import { AWAITED, TIMED_OUT } from '../../../wire/checkpoint-names.js';
import { type Awaited, shortNameOf } from '../../../wire/promise-waits.js';
import { MAX_READ_WAIT, type TaskEvent } from '../../../wire/task.js';
import { unlessAborted } from '../../aborting.js';
import { digestOf } from '../digest.js';
import type { Host } from './host.js';
import type { OpenWait } from './idleness.js';
import type { Run } from './run.js';
import type { Steps } from './steps.js';

export class Promises {
  readonly #attempt: Host;
  readonly #run: Run;
  readonly #steps: Steps;
  /** By id: the waits of this run that have not ended. One read serves them all. */
  readonly #open = new Map<string, PromiseWithResolvers<TaskEvent>>();
  /** The event up to which the ends of waits are known. */
  #after: number;
  #isReading = false;

  constructor(attempt: Host, run: Run, steps: Steps) {
    this.#attempt = attempt;
    this.#run = run;
    this.#steps = steps;
    this.#after = attempt.record!.steps;
  }

  /** `open` reads the checkpoint that holds the value. Rejects with TIMEOUT. */
  async wait<T>(
    name: string,
    timeout: number | undefined,
    open: (value: TaskEvent) => Promise<T>,
  ): Promise<T> {
    const { scopes, replay, idleness } = this.#run;
    const stem = `${shortNameOf(name)} ${digestOf(`${scopes.names.at(-1) ?? ''} ${name}`)}`;
    for (;;) {
      const id = `${stem}-${scopes.count(stem)}`;
      const isNew = !replay.checkpoints.has(AWAITED + id);
      const fn = (): Awaited => ({
        name,
        until: timeout === undefined ? null : Math.ceil(Date.now() + this.#attempt.brokerAhead + timeout),
      });
      const { until } = (await this.#steps.call({ name: AWAITED + id, fn })) as Awaited;
      if (isNew) replay.isBehind = false;
      const wait: OpenWait = {
        for: 'promise',
        name: AWAITED + id,
        until: until === null ? undefined : until - this.#attempt.brokerAhead,
      };
      const end = replay.promiseEnds.get(id) ?? (await idleness.wait(wait, this.#untilEnd(id, wait.until)));
      const hasTimedOut = end.checkpoint!.name.startsWith(TIMED_OUT);
      if (hasTimedOut && !(await this.#stands(end))) continue;
      const value = hasTimedOut ? undefined : await open(end);
      await this.#run.ended(wait, end.n, end.at);
      if (hasTimedOut)
        throw new FlowbusError('TIMEOUT', `Nobody has resolved the promise ${name} within its timeout.`);
      return value!;
    }
  }

  /** A timeout is final. Only after a manual retry does the handler wait again, unless it has acted on the timeout. */
  async #stands(timeout: TaskEvent): Promise<boolean> {
    const { replay, failures, idleness } = this.#run;
    if (timeout.n < replay.retriedAt) return idleness.work(() => failures.throwsAgain(timeout));
    if (timeout.n < this.#attempt.record!.steps) failures.rethrew(timeout.n);
    return true;
  }

  #untilEnd(id: string, until: number | undefined): Promise<TaskEvent> {
    const { promise } = this.#open.getOrInsertComputed(id, () => Promise.withResolvers());
    if (until !== undefined) this.#timeOut(id, until).catch((error) => this.#take(id)?.reject(error));
    if (!this.#isReading) void this.#read();
    // The wait of a step that has timed out must not suspend the task.
    return unlessAborted(promise, this.#run.scopes.limit);
  }

  /** The home drops this checkpoint if the value has come first. */
  async #timeOut(id: string, until: number): Promise<void> {
    const attempt = this.#attempt;
    const checkpoint = { name: TIMED_OUT + id, ms: 0, midText: true } as const;
    await attempt.pauseUntil(until);
    if (this.#open.has(id))
      await this.#run.idleness.work(() => attempt.writer.add({ kind: 'checkpoint', checkpoint }));
  }

  async #read(): Promise<void> {
    this.#isReading = true;
    try {
      while (this.#open.size > 0) {
        const page = await this.#attempt.read(['checkpoint'], this.#after, MAX_READ_WAIT);
        this.#after = page.after;
        for (const event of page.steps) {
          const id = this.#run.replay.notePromiseEnd(event);
          if (id !== undefined) this.#take(id)?.resolve(event);
        }
      }
    } catch (error) {
      for (const id of this.#open.keys()) this.#take(id)!.reject(error);
    }
    this.#isReading = false;
  }

  #take(id: string): PromiseWithResolvers<TaskEvent> | undefined {
    const open = this.#open.get(id);
    this.#open.delete(id);
    return open;
  }
}
