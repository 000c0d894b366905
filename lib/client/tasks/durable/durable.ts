/** The steps and sleeps of one run of a durable handler. replay.ts has those of earlier runs. */
import { FlowbusError } from '../../../errors.js';
import { Encoding } from '../../../wire/frame.js';
import type { Retry } from '../../../wire/retry.js';
import { type Checkpoint, hasEnded, type Step, type TaskRecord, type Wait } from '../../../wire/task.js';
import type { EncodedPayload } from '../../payload.js';
import type { Host } from './host.js';
import { Idleness, type OpenWait } from './idleness.js';
import { Replay, USED } from './replay.js';
import { type Scope, Scopes } from './scopes.js';
import { decodeValue, encodeError, encodeValue } from './values.js';

const RETRY = { maxAttempts: 5, base: 1000, cap: 30_000 };
/** A step that waits for its next try looks this often (ms) whether its worker drains. */
const DRAIN_CHECK = 250;
/** How long (ms) a handler that has thrown waits for its running steps. */
const LAST_STEPS_WAIT = 60_000;

export class Durable {
  readonly replay: Replay;
  readonly idleness: Idleness;
  readonly scopes = new Scopes();
  /** The last note that a replayed step had taken. */
  lastNoteUsed = 0;
  readonly #attempt: Host;
  readonly #isLeaving: () => boolean;
  readonly #names = new Set<string>();
  #replaying = 0;
  #hasThrown = false;

  constructor(attempt: Host, suspendAfter: number, isLeaving: () => boolean) {
    this.#attempt = attempt;
    this.#isLeaving = isLeaving;
    this.replay = new Replay(attempt);
    this.idleness = new Idleness(attempt, { suspendAfter, isLeaving });
  }

  /** Followers have had the text and the progress that a replay repeats. A step that runs is never a repeat. */
  get isSilent(): boolean {
    return this.replay.isBehind && !this.scopes.hasStep;
  }

  /** A step inside a running one must begin, or that could never end. */
  get #beginsNoStep(): boolean {
    return (this.#hasThrown || this.#isLeaving()) && !this.scopes.isInStep;
  }

  async step(name: string, fn: () => unknown, retry?: Retry, until?: number): Promise<unknown> {
    if (this.#names.has(name))
      throw new FlowbusError(
        'BAD_OPTION',
        `The task has a step or a sleep named ${name} already. In a loop, put an index or an id into the name.`,
      );
    this.#names.add(name);
    this.idleness.replayCost++;
    const stored = this.replay.checkpoints.get(name);
    if (stored === undefined) return this.#run({ name, until }, fn, retry);
    this.replay.checkpoints.delete(name);
    return this.idleness.work(() => this.#replay(name, stored));
  }

  /** Only the first run's `until` counts. */
  async sleep(name: string, until: number): Promise<void> {
    const isNew = !this.replay.checkpoints.has(name);
    const end = (await this.step(name, () => until, undefined, until)) as number;
    if (isNew) this.replay.caughtUp();
    const wait: OpenWait = { for: 'time', name, until: end };
    if (end > Date.now()) await this.idleness.wait(wait, this.#attempt.pauseUntil(end));
    await this.passed(wait);
  }

  /** The handler has got past a wait. At the catch-up point, its other branches must get there too. */
  async passed(wait: Wait): Promise<void> {
    if (!this.replay.isCatchUpPoint(wait)) return;
    await this.idleness.work(() => this.#untilReplayed());
    this.replay.caughtUp();
  }

  /** Wraps a call that may fetch what an earlier run has had. Its branch has not reached the catch-up point yet. */
  fetching<T>(call: Promise<T>): Promise<T> {
    this.#replaying++;
    return call.finally(() => this.#replaying--);
  }

  async awaitChild<T>(child: TaskRecord, result: Promise<T>): Promise<T> {
    const wait: OpenWait = { for: 'subtask', name: child.address, child };
    const value = await this.idleness.wait(wait, hasEnded(child.state) ? this.fetching(result) : result);
    await this.passed(wait);
    // The text behind this result is new. So another branch gets the time to reach the catch-up point, and to pass it.
    for (let round = 0; round < 2 && this.replay.isAfterCatchUp(child.endedAt ?? 0); round++)
      await this.idleness.work(() => this.#untilReplayed());
    return value;
  }

  async #untilReplayed(): Promise<void> {
    do await new Promise((resolve) => setTimeout(resolve));
    while (this.#replaying > 0 && this.replay.isBehind);
  }

  /** The handler has thrown. Its running steps are stored first, or the next attempt would repeat their effects. */
  async finishSteps(): Promise<void> {
    this.#hasThrown = true;
    const end = Date.now() + LAST_STEPS_WAIT;
    const endWork = this.idleness.count('working');
    while (this.idleness.working > 1 && this.#attempt.isRunning && Date.now() < end)
      await new Promise((resolve) => setTimeout(resolve, 10));
    endWork();
  }

  /** Runs the `onQuestion` of a subtask. */
  async answer(child: TaskRecord, question: number, onQuestion: () => unknown): Promise<unknown> {
    this.idleness.listening.set(child, question);
    const end = this.idleness.count('answering');
    try {
      const scope: Scope = { step: null, answers: [], lastNote: 0 };
      const answer = await this.scopes.run(scope, onQuestion);
      await this.#storeUsed(scope);
      return answer;
    } finally {
      end();
    }
  }

  async #replay(name: string, stored: Step): Promise<unknown> {
    const { payload, encoding } = await this.fetching(this.#attempt.contentOf(stored));
    // Only now, after an await: an `ask` that runs beside the step has taken its answer meanwhile.
    const used = this.replay.used.get(name);
    if (used !== undefined) this.replay.dropAnswers(used.answers);
    this.lastNoteUsed = Math.max(this.lastNoteUsed, used?.lastNote ?? 0);
    // A worker that drains suspends a task before a step, with a wait of this form.
    await this.passed({ for: 'worker', name });
    return decodeValue(payload, encoding === 'json');
  }

  async #run(head: Omit<Checkpoint, 'ms'>, fn: () => unknown, retry: Retry | undefined): Promise<unknown> {
    const { name } = head;
    const { idleness } = this;
    const attempt = this.#attempt;
    const began = performance.now();
    const scope: Scope = { step: name, answers: [], lastNote: 0 };
    const storeUsed = (): Promise<void> => this.#storeUsed(scope);
    const checkpoint = (): Checkpoint => ({ ...head, ms: Math.round(performance.now() - began) });
    for (let tries = 1; ; tries++) {
      if (this.#beginsNoStep)
        await idleness.wait({ for: 'worker', name }, attempt.pauseUntil(Number.POSITIVE_INFINITY));
      let mayRetry = retry !== undefined && tries < (retry.maxAttempts ?? RETRY.maxAttempts);
      try {
        return await idleness.work(async () => {
          if (this.replay.isBehind) await this.#untilReplayed();
          if (this.replay.isCatchUpPoint({ for: 'worker', name })) this.replay.caughtUp();
          attempt.end.signal.throwIfAborted();
          const result = await this.scopes.run(scope, fn);
          mayRetry = false;
          const value = encodeValue(name, result);
          const midText = this.scopes.isWriting || undefined;
          await Promise.all([storeUsed(), this.#store({ ...checkpoint(), midText }, value)]);
          this.replay.ranStep();
          return decodeValue(value.bytes, value.encoding === Encoding.json);
        });
      } catch (error) {
        if (mayRetry && attempt.isRunning) await idleness.work(() => this.#backOff(tries, retry!));
        else {
          const storeError = () =>
            Promise.all([storeUsed(), this.#store({ ...checkpoint(), threw: true }, encodeError(error))]);
          // The handler must get the step's error, even if the task has no room for it.
          if (attempt.isRunning) await idleness.work(storeError).catch(() => undefined);
          throw error;
        }
      }
    }
  }

  /** Half of the wait is random, so that steps which failed together do not try again together. */
  async #backOff(tries: number, { base = RETRY.base, cap = RETRY.cap }: Retry): Promise<void> {
    const end = Date.now() + Math.min(cap, base * 2 ** (tries - 1)) * (0.5 + Math.random() / 2);
    while (Date.now() < end && !this.#beginsNoStep)
      await this.#attempt.pauseUntil(Math.min(end, Date.now() + DRAIN_CHECK));
  }

  async #storeUsed(scope: Scope): Promise<void> {
    if (scope.answers.length > 0 || scope.lastNote > 0)
      await this.#store({ name: USED, ms: 0 }, encodeValue(USED, scope));
  }

  async #store(checkpoint: Checkpoint, value: EncodedPayload): Promise<void> {
    const attempt = this.#attempt;
    attempt.end.signal.throwIfAborted();
    const answer = await attempt.writer.add(attempt.propose('checkpoint', value, checkpoint));
    if (answer === null) attempt.end.signal.throwIfAborted();
  }
}
