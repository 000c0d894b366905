/** The steps and sleeps of one run of a durable handler. replay.ts has those of earlier runs. */
import { FlowbusError } from '../../../errors.js';
import { backoff, jittered, sleep } from '../../../repeating.js';
import { TEXT, TOOL_STEP, USED } from '../../../wire/checkpoint-names.js';
import { Encoding } from '../../../wire/frame.js';
import type { Retry } from '../../../wire/retry.js';
import {
  ADDRESS_DIGITS,
  type Checkpoint,
  hasEnded,
  type Step,
  type TaskRecord,
  type Wait,
} from '../../../wire/task.js';
import type { CallUsage } from '../../../wire/usage.js';
import { link } from '../../aborting.js';
import type { EncodedPayload, Payload } from '../../payload.js';
import { Bookkeeping } from './bookkeeping.js';
import { ReplayGuard } from './guard.js';
import type { Host } from './host.js';
import { Idleness, type OpenWait } from './idleness.js';
import { NEW, Order, UNPLACED } from './order.js';
import { Repeats } from './repeats.js';
import { type ChildKind, effectOfChild, Replay } from './replay.js';
import { ReplayStops } from './replay-stops.js';
import { Scope, Scopes } from './scopes.js';
import { asUnstorable, decodeValue, encodeError, encodeValue, isUnstorable } from './values.js';

const RETRY = { maxAttempts: 5, base: 1000, cap: 30_000 };
/** A step that waits for its next try looks this often (ms) whether its worker drains. */
const DRAIN_CHECK = 250;
/** How long (ms) a handler that has thrown waits for its running steps. */
const LAST_STEPS_WAIT = 60_000;

/** Decodes the result of a step. Each caller gets a copy of its own. */
type Result = () => unknown;

export class Durable {
  readonly replay: Replay;
  readonly idleness: Idleness;
  readonly guard: ReplayGuard;
  readonly stops: ReplayStops;
  readonly bookkeeping: Bookkeeping;
  readonly repeats: Repeats;
  readonly scopes = new Scopes();
  readonly order = new Order();
  /** The names of the steps of failed tools, by their errors. */
  readonly toolErrors = new WeakMap<object, string>();
  /** The last note that a replayed step had taken. */
  lastNoteUsed = 0;
  readonly #attempt: Host;
  readonly #isLeaving: () => boolean;
  readonly #names = new Set<string>();
  /** The steps inside other steps, which their next try calls again. */
  readonly #inner = new Map<string, { scope: Scope; result: Promise<Result> }>();
  readonly #isFirstRun: boolean;
  #hasThrown = false;

  constructor(attempt: Host, suspendAfter: number, isLeaving: () => boolean) {
    this.#attempt = attempt;
    this.#isLeaving = isLeaving;
    const isFirstRun = attempt.record!.steps === 1;
    this.#isFirstRun = isFirstRun;
    this.guard = new ReplayGuard(attempt, this.scopes);
    this.replay = new Replay(attempt, this.guard);
    this.bookkeeping = new Bookkeeping(this.replay, this.guard, (checkpoint, value) =>
      this.store(checkpoint, value),
    );
    this.repeats = new Repeats(attempt, this);
    this.stops = new ReplayStops(attempt, this.guard, this.replay, this.bookkeeping);
    const beforeSuspension = (): void => {
      this.bookkeeping.noteOutages();
      void this.bookkeeping.flush();
      // A resumed run takes it that followers have the text of all stored steps.
      void attempt.writer.write([...this.replay.missingText.values()].join(''));
    };
    this.idleness = new Idleness(attempt, this.scopes, {
      suspendAfter,
      isFirstRun,
      isLeaving,
      beforeSuspension,
    });
  }

  /** Rejects like `Replay.load`. */
  async load(): Promise<void> {
    if (this.#isFirstRun) return;
    await this.replay.load();
    const { checkpoints, modelAnswers, ends } = this.replay;
    const numbers = [...checkpoints.values(), ...modelAnswers.unused].map(({ n }) => n);
    this.order.stored = [...numbers, ...ends.places.values()].sort((a, b) => a - b);
  }

  /** Followers have had the text and the progress that a replay repeats. A step that runs is never a repeat. */
  get isSilent(): boolean {
    return this.replay.isBehind && !this.scopes.hasStep;
  }

  /** A step inside a running one must begin, or that could never end. */
  get #beginsNoStep(): boolean {
    return (this.#hasThrown || this.#isLeaving()) && !this.scopes.isInStep;
  }

  /** May throw at once. */
  step(name: string, fn: () => unknown, retry?: Retry, until?: number): Promise<unknown> {
    if (this.#names.has(name))
      throw new FlowbusError(
        'BAD_OPTION',
        `The task has a step or a sleep named ${name} already. In a loop, put an index or an id into the name.`,
      );
    this.#names.add(name);
    this.idleness.replayCost++;
    const stored = this.replay.checkpoints.get(name);
    this.replay.checkpoints.delete(name);
    const outer = this.scopes.steps;
    for (const { inner } of outer) inner.push(name);
    const earlier = this.#inner.get(name);
    const scope = earlier?.scope ?? new Scope(name);
    const run = () => this.#run({ name, until }, scope, fn, retry);
    const result = stored
      ? this.idleness.work(() => this.#replay(name, stored))
      : (earlier?.result.catch(run) ?? run());
    if (outer.length > 0) this.#inner.set(name, { scope, result });
    return result.then((decode) => decode());
  }

  /** Only the first run's `until` counts. */
  async sleep(name: string, until: number): Promise<void> {
    const isNew = !this.replay.checkpoints.has(name);
    const end = (await this.step(name, () => until, undefined, until)) as number;
    if (isNew) this.replay.isBehind = false;
    const wait: OpenWait = { for: 'time', name, until: end };
    if (end > Date.now()) await this.idleness.wait(wait, this.#attempt.pauseUntil(end));
    await this.ended(wait, name, end);
  }

  /**
   * A wait has ended at this time. Resolves when the handler may see that. `key` tells the wait from the others of its
   * kind, and is stored if other things were open, because the handler may then depend on which has ended first.
   * `began` is the number of its question or subtask.
   */
  async ended(wait: Wait, key: string | number, time: number, began?: number): Promise<void> {
    const { idleness, order, replay, guard } = this;
    const name = `${wait.for} ${key}`;
    if (!this.scopes.isInStep && (!this.#isFirstRun || this.#hasOtherWork(0)))
      await idleness.work(async () => {
        const place = replay.ends.places.get(name);
        await order.turn(place ?? UNPLACED + time);
        if (began !== undefined && !this.#hasOtherWork(1)) guard.leave(began);
        if (place !== undefined) return;
        guard.lastNewAt = Math.max(guard.lastNewAt, time);
        if (this.#hasOtherWork(1)) replay.ends.add(name, order.last);
      });
    replay.passed(wait);
  }

  #hasOtherWork(ownCount: number): boolean {
    return this.idleness.working > ownCount || this.idleness.isWaiting;
  }

  /** Whether `beforeNew` has anything to do. */
  get #holdsNewBack(): boolean {
    return (
      !this.#isFirstRun || this.bookkeeping.isDue || (this.scopes.hasCalledModel && this.scopes.isInStep)
    );
  }

  /**
   * The handler is about to do what no earlier run has done. That comes after all stored results. Unless it only calls a
   * model, it names its `action`, which a replay that is in doubt must not take.
   */
  async beforeNew(action?: string): Promise<void> {
    if (!this.#holdsNewBack) return;
    await this.idleness.work(async () => {
      await this.order.turn(NEW);
      await (action === undefined ? this.stops.checkCall() : this.stops.checkAction(action));
      this.guard.lastNewAt = Date.now();
      if (action !== undefined) this.bookkeeping.noteOutages();
      await this.bookkeeping.flush();
      const outer = this.scopes.around.find(({ step }) => step !== null);
      if (outer && action && this.scopes.hasCalledModel) await this.bookkeeping.enter(outer.step!);
    });
  }

  /** `submit` finds a subtask or a clean-up of an earlier run at once. For a new one it may have to wait long. */
  async addChild<T>(kind: ChildKind, to: string, id: string, submit: () => Promise<T>): Promise<T> {
    const known = this.replay.children[kind].get(id);
    if (known === undefined) {
      await this.repeats.check(effectOfChild(kind, to));
      await this.beforeNew(`a new ${kind}`);
    } else this.guard.reach(known);
    const submitted = this.idleness.work(submit);
    return known === undefined ? submitted : this.fetching(submitted);
  }

  /** A call to the outside begins only where a step would. A drain also ends its `wait` for a quota. */
  async beforeCall<T>(
    name: string,
    signal: AbortSignal,
    wait?: (signal: AbortSignal) => Promise<T>,
  ): Promise<T | undefined> {
    this.replay.passed({ for: 'worker', name });
    if (this.#beginsNoStep) await this.#awaitOtherWorker(name);
    if (wait === undefined) return this.idleness.work(async () => undefined);
    const stop = new AbortController();
    const unlink = link(stop, [signal]);
    const timer = setInterval(() => this.#beginsNoStep && stop.abort(), DRAIN_CHECK);
    try {
      return await this.idleness.work(() => wait(stop.signal));
    } catch (error) {
      if (stop.signal.aborted && !signal.aborted) await this.#awaitOtherWorker(name);
      throw error;
    } finally {
      clearInterval(timer);
      unlink();
    }
  }

  /** Rejects when the attempt ends. */
  #awaitOtherWorker(name: string): Promise<void> {
    return this.idleness.wait({ for: 'worker', name }, this.#attempt.pauseUntil(Number.POSITIVE_INFINITY));
  }

  /** Wraps a call that may fetch what an earlier run has had. See `Order.fetching`. */
  fetching<T>(call: Promise<T>): Promise<T> {
    return this.#isFirstRun ? call : this.order.fetching(call);
  }

  async awaitChild<T>(child: TaskRecord, result: Promise<T>): Promise<T> {
    const wait: OpenWait = { for: 'subtask', name: child.address, child };
    const value = await this.idleness.wait(wait, hasEnded(child.state) ? this.fetching(result) : result);
    const began = this.replay.children.subtask.get(child.id);
    // A subtask that is run again ends a second time.
    await this.ended(
      wait,
      `${child.address.slice(0, ADDRESS_DIGITS)} ${child.endedAt}`,
      child.endedAt ?? 0,
      began,
    );
    if (child.state === 'done' && began !== undefined) this.#checkRecovery(child, began);
    return value;
  }

  /** The parent stores no failure of a subtask. One that has ended in a later attempt may have failed in an earlier one. */
  #checkRecovery({ address, endedAt }: TaskRecord, began: number): void {
    const begin = this.guard.runs.findLast(({ kind, at }) => kind === 'begin' && at <= endedAt!);
    if (begin === undefined || begin.n < began) return;
    this.replay.recoveries.add(address, began);
    this.replay.recoveries.meet(address, this.scopes, begin.n + 1);
  }

  /** The handler has thrown. Its running steps are stored first, or the next attempt would repeat their effects. */
  async finishSteps(): Promise<void> {
    this.#hasThrown = true;
    const end = Date.now() + LAST_STEPS_WAIT;
    const endWork = this.idleness.count('working');
    // A step that waits for a stopped subtask would never end.
    const stuck = (): number => (this.idleness.isStopping ? this.scopes.waitingSteps : 0);
    while (this.idleness.working > 1 + stuck() && this.#attempt.isRunning && Date.now() < end)
      await sleep(10);
    endWork();
  }

  /** The handler has thrown. If that is a tool's error, no model has acted on it, so the next attempt runs the tool again. */
  noteFailure(thrown: unknown): void {
    this.stops.checkFailure(thrown);
    const { cause, errors } = Object(thrown);
    for (const error of [thrown, cause, errors].flat())
      if (this.toolErrors.has(error)) this.bookkeeping.note(['uncaught', this.toolErrors.get(error)!]);
    this.bookkeeping.noteOutages();
    void this.bookkeeping.storeFindings();
  }

  /** Runs the `onQuestion` of a subtask. */
  async answer(child: TaskRecord, question: number, onQuestion: () => unknown): Promise<unknown> {
    this.idleness.listening.set(child, question);
    const end = this.idleness.count('answering');
    try {
      const scope = new Scope(null);
      const answer = await this.scopes.run(scope, onQuestion);
      await this.#storeUsed(scope);
      return answer;
    } finally {
      end();
    }
  }

  async #replay(name: string, stored: Step): Promise<Result> {
    const { payload, encoding } = await this.fetching(this.#attempt.contentOf(stored));
    await this.order.turn(stored.n);
    this.guard.reach(stored.n);
    if (!this.#hasOtherWork(1)) this.guard.leave(stored.n);
    // Only now, after an await: an `ask` that runs beside the step has taken its answer meanwhile.
    const used = this.replay.used.get(name);
    if (used !== undefined) this.replay.dropAnswers(used.answers);
    this.lastNoteUsed = Math.max(this.lastNoteUsed, used?.lastNote ?? 0);
    this.replay.passedCheckpoint(stored);
    const text = this.replay.missingText.get(name);
    if (text !== undefined && this.#attempt.isRunning) {
      this.replay.missingText.delete(name);
      this.scopes.wrote(text);
      void this.#attempt.writer.write(text);
    }
    const result = () => decodeValue(payload, encoding === 'json');
    // This throws the stored error.
    if (stored.checkpoint!.threw) result();
    this.replay.recoveries.succeeded(name, this.scopes, stored.n);
    return result;
  }

  async #run(head: Omit<Checkpoint, 'ms'>, scope: Scope, fn: () => unknown, retry?: Retry): Promise<Result> {
    const { name, until } = head;
    const { idleness } = this;
    const attempt = this.#attempt;
    const began = performance.now();
    const store = (
      { midText, threw }: Pick<Checkpoint, 'midText' | 'threw'>,
      value: EncodedPayload,
    ): Promise<unknown> => {
      const checkpoint = { name, until, ms: Math.round(performance.now() - began), midText, threw };
      if (!midText && !threw && !scope.hasUsed) return this.store(checkpoint, value);
      return Promise.all([
        this.#storeUsed(scope),
        (midText || threw) && this.#storeText(scope),
        this.store(checkpoint, value),
      ]);
    };
    const { recoveries } = this.replay;
    const failedAt = recoveries.failures.get(name);
    if (failedAt !== undefined) this.guard.confirm(failedAt);
    for (let tries = 1; ; tries++) {
      if (this.#beginsNoStep) await this.#awaitOtherWorker(name);
      let hasReturned = false;
      // This is `idleness.work` inlined, because each further promise slows a checkpoint.
      const endWork = idleness.count('working');
      try {
        if (idleness.back !== undefined) await idleness.back;
        const enteredAt = this.replay.entered.get(name);
        if (enteredAt !== undefined) {
          await this.order.turn(enteredAt);
          this.guard.reach(enteredAt);
        }
        if (this.#holdsNewBack) await this.beforeNew(`the step ${name.replace(TOOL_STEP, '$1')}`);
        if (this.replay.isBehind) this.replay.passed({ for: 'worker', name });
        attempt.end.throwIfFired();
        for (const inner of scope.inner) this.#names.delete(inner);
        if (this.scopes.refusal) throw this.scopes.refusal;
        const result = await (failedAt === undefined
          ? this.scopes.run(scope, fn)
          : recoveries.retry(name, this.scopes, () => this.scopes.run(scope, fn)));
        if (scope.isRefused) throw this.scopes.refusal;
        hasReturned = true;
        const value = encodeValue(name, result);
        this.scopes.finish(scope);
        const midText = this.scopes.isWriting || this.replay.missingText.size > 0 || undefined;
        await store({ midText }, value);
        this.replay.ranStep();
        if (failedAt !== undefined && !this.#hasOtherWork(1)) this.guard.leave(failedAt);
        // Nobody can change a string, so it needs no copy.
        if (typeof result === 'string') return () => result;
        return () => decodeValue(value.bytes, value.encoding === Encoding.json);
      } catch (error) {
        const { code } = Object(error);
        if (hasReturned && (code === 'PAYLOAD_TOO_LARGE' || code === 'TASK_FULL'))
          asUnstorable(error as FlowbusError);
        const hasTries = retry !== undefined && tries < (retry.maxAttempts ?? RETRY.maxAttempts);
        const isFinal = hasReturned || isUnstorable(error) || !attempt.isRunning || this.scopes.refusal;
        if (hasTries && !isFinal) await this.#backOff(tries, retry);
        else {
          const storeError = () => store({ threw: true }, encodeError(error));
          // The handler must get the step's error, even if the task has no room for it.
          if (attempt.isRunning) await idleness.work(storeError).catch(() => undefined);
          throw error;
        }
      } finally {
        endWork();
      }
    }
  }

  /** Half of the wait is random, so that steps which failed together do not try again together. */
  async #backOff(tries: number, { base = RETRY.base, cap = RETRY.cap }: Retry): Promise<void> {
    const end = Date.now() + jittered(backoff(tries - 1, base, cap));
    while (Date.now() < end && !this.#beginsNoStep)
      await this.#attempt.pauseUntil(Math.min(end, Date.now() + DRAIN_CHECK));
  }

  async #storeUsed({ step, answers, lastNote, hasUsed }: Scope): Promise<void> {
    if (hasUsed) await this.bookkeeping.store(USED, { step, answers, lastNote });
  }

  /** The stream mixes this text with some that a new attempt must drop. */
  async #storeText({ text, inner }: Scope): Promise<void> {
    if (text !== '') await this.bookkeeping.storeQuietly(TEXT, { text, inner });
  }

  /** Resolves when the checkpoint is safe. */
  async store(checkpoint: Checkpoint, value: Payload, usage?: CallUsage): Promise<void> {
    const attempt = this.#attempt;
    attempt.end.throwIfFired();
    const step = attempt.propose('checkpoint', value, checkpoint);
    const answer = await attempt.writer.add(usage ? { ...step, usage } : step);
    if (answer === null) attempt.end.throwIfFired();
    else this.order.last = answer.after;
  }
}
