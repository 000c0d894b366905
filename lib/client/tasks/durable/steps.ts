/** Runs the steps of a durable handler, or gives them the results of earlier runs. */
import { FlowbusError } from '../../../errors.js';
import { backoff, jittered } from '../../../repeating.js';
import { NOW, TEXT } from '../../../wire/checkpoint-names.js';
import { Encoding } from '../../../wire/frame.js';
import type { Retry } from '../../../wire/retry.js';
import type { Checkpoint, TaskEvent } from '../../../wire/task.js';
import type { EncodedPayload } from '../../payload.js';
import { actionOfStep, isToolIn, nameOfStep } from './actions.js';
import type { Host } from './host.js';
import { NEW } from './order.js';
import { DRAIN_CHECK, type Run } from './run.js';
import { Scope } from './scopes.js';
import type { Sketch } from './sketches.js';
import { Times } from './times.js';
import { asUnstorable, decodeValue, encodeError, encodeValue, isUnstorable, refuseLinks } from './values.js';

const RETRY = { maxAttempts: 5, base: 1000, cap: 30_000 };

export interface StepPlan {
  readonly name: string;
  /** Gets a signal only with a `timeout`. */
  fn(signal?: AbortSignal): unknown;
  readonly retry?: Retry | undefined;
  /** For each try (ms). */
  readonly timeout?: number | undefined;
  /** The end of a sleep. */
  readonly until?: number | undefined;
  /** For a tool. A replay does not call it. */
  readonly input?: () => Sketch;
}

/** Decodes the result of a step, or throws its error. Each caller gets a copy of its own. */
type Result = () => unknown;

/** A step inside another, whose next try calls it again. */
interface Inner {
  readonly scope: Scope;
  readonly result: Promise<Result>;
}

export class Steps {
  /** The last note that a replayed step had taken. */
  lastNoteUsed = 0;
  /** Whether the handler has called `now`. */
  hasReadClock = false;
  /** The secrets of the links that this run has made. They must stay out of the journal. */
  readonly linkSecrets = new Set<string>();
  readonly #attempt: Host;
  readonly #run: Run;
  readonly #names = new Set<string>();
  readonly #inner = new Map<string, Inner>();
  #times: Times | undefined;

  constructor(attempt: Host, run: Run) {
    this.#attempt = attempt;
    this.#run = run;
  }

  /** May throw at once. */
  call(plan: StepPlan): Promise<unknown> {
    const { name } = plan;
    const { idleness, replay, scopes } = this.#run;
    if (this.#names.has(name))
      throw new FlowbusError(
        'BAD_OPTION',
        `The task has a step or a sleep named ${name} already. In a loop, put an index or an id into the name.`,
      );
    this.#names.add(name);
    idleness.replayCost++;
    const stored = replay.checkpoints.get(name);
    replay.checkpoints.delete(name);
    const outer = scopes.steps;
    for (const { inner } of outer) inner.push(name);
    this.#run.noteInScopes(name);
    const earlier = this.#inner.get(name);
    const scope = earlier?.scope ?? new Scope(name);
    if (!stored && !earlier) this.#run.noteStart(name);
    const result = earlier
      ? this.#callAgain(plan, earlier)
      : stored
        ? this.#callStored(plan, scope, stored)
        : this.#execute(plan, scope);
    if (outer.length > 0) this.#inner.set(name, { scope, result });
    return result.then((decode) => decode());
  }

  /** The time of the first run. */
  now(): Promise<unknown> {
    this.hasReadClock = true;
    const { scopes } = this.#run;
    if (scopes.around.at(-1)?.step === null) return Promise.resolve(new Date());
    this.#times ??= new Times(this.#attempt, this.#run);
    return this.#times.read((name) => this.call({ name, fn: () => new Date() }));
  }

  async #callAgain(plan: StepPlan, { scope, result }: Inner): Promise<Result> {
    const { replay, failures, idleness } = this.#run;
    replay.reach([plan.name], scope.actions);
    const decode = await result.catch(() => undefined);
    const error = { n: scope.storedAt, isOfEarlierTry: true };
    const stands = decode && (!scope.hasFailed || (await idleness.work(() => failures.throwsAgain(error))));
    if (stands && this.#run.holds(scope.storedAt)) await idleness.work(() => this.#run.turn(scope.storedAt));
    const text = scope.text?.removeTakenBack();
    if (stands) {
      this.#writeAgain(text, scope);
      return decode;
    }
    replay.expect([plan.name, ...scope.actions]);
    return this.#execute(plan, scope);
  }

  async #callStored(plan: StepPlan, scope: Scope, stored: TaskEvent): Promise<Result> {
    const { replay, failures, guard, idleness } = this.#run;
    const { name, threw = false } = stored.checkpoint!;
    Object.assign(scope, { storedAt: stored.n, hasFailed: threw });
    guard.reach(stored.n);
    replay.reach([name]);
    const result = await idleness.work(async () => {
      const { payload, encoding } = await this.#run.fetching(this.#attempt.contentOf(stored));
      if (threw && !(await failures.throwsAgain(stored, true))) return void (await guard.beforeRerun(stored));
      await this.#skip(stored, scope);
      return () => decodeValue(payload, encoding === 'json');
    });
    if (result !== undefined) return result;
    replay.expect([name]);
    replay.entered.getOrInsert(name, 0);
    return this.#execute(plan, scope);
  }

  /** Takes the answers and notes of a step that does not run, and writes its text. */
  async #skip(stored: TaskEvent, scope: Scope): Promise<void> {
    const { replay } = this.#run;
    const { name } = stored.checkpoint!;
    await this.#run.turn(stored.n);
    // Only now, after an await: an `ask` that runs beside the step has taken its answer meanwhile.
    const used = replay.used.get(name);
    if (used !== undefined) replay.dropAnswers(used.answers);
    this.lastNoteUsed = Math.max(this.lastNoteUsed, used?.lastNote ?? 0);
    replay.passedCheckpoint(stored.n, name);
    this.#writeAgain(replay.missingText.get(name), scope);
    replay.missingText.delete(name);
  }

  #writeAgain(text: string | undefined, scope: Scope): void {
    if (!text || !this.#attempt.isRunning) return;
    this.#run.scopes.wrote(text, scope);
    void this.#attempt.writer.write(text);
  }

  async #execute(plan: StepPlan, scope: Scope): Promise<Result> {
    const { name, retry } = plan;
    const attempt = this.#attempt;
    const run = this.#run;
    const { idleness, replay, scopes } = run;
    const began = performance.now();
    if (run.holds(NEW)) await run.afterRaces();
    for (let tries = 1; ; tries++) {
      if (run.beginsNoStep) await run.awaitOtherWorker(name);
      let hasReturned = false;
      // This is `idleness.work` inlined, because each further promise slows a checkpoint.
      const endWork = idleness.count('working');
      try {
        if (idleness.back !== undefined) await idleness.back;
        if (run.holdsNewBack && tries === 1) await this.#beforeRun(name);
        if (replay.isBehind) replay.passed({ for: 'worker', name });
        attempt.end.throwIfFired();
        for (const inner of scope.inner) this.#names.delete(inner);
        if (scopes.refusal) throw scopes.refusal;
        scopes.limit?.throwIfAborted();
        const lift = run.expectLateActions(scope);
        const trying =
          plan.timeout === undefined ? scopes.run(scope, plan.fn) : this.#executeTimed(plan, scope);
        const result = await (lift === undefined ? trying : trying.finally(lift));
        if (scope.isRefused) throw scopes.refusal;
        hasReturned = true;
        const value = encodeValue(name, result, plan.input?.());
        if (this.linkSecrets.size > 0) refuseLinks(name, value, this.linkSecrets);
        scopes.finish(scope);
        const midText = scopes.isWriting || replay.missingText.size > 0 || undefined;
        await this.#store({ name, until: plan.until, ms: msSince(began), midText }, scope, value);
        this.#noteEnd(scope, false);
        // Nobody can change a string, so it needs no copy.
        if (typeof result === 'string') return () => result;
        return () => decodeValue(value.bytes, value.encoding === Encoding.json);
      } catch (error) {
        const { code } = Object(error);
        if (hasReturned && (code === 'PAYLOAD_TOO_LARGE' || code === 'TASK_FULL'))
          asUnstorable(error as FlowbusError);
        if (!attempt.isRunning) throw error;
        const hasTries = retry !== undefined && tries < (retry.maxAttempts ?? RETRY.maxAttempts);
        if (!hasTries || hasReturned || isUnstorable(error) || scopes.refusal || scopes.limit?.aborted)
          return await this.#fail({ name, until: plan.until, ms: msSince(began), threw: true }, scope, error);
        await run.takeTextBack(scope);
        await this.#backOff(tries, retry);
        // The next try is a replay of this step.
        replay.expect(scope.actions);
      } finally {
        endWork();
      }
    }
  }

  /** A step that an earlier run has begun is no new one, and neither is a look at the clock. */
  async #beforeRun(name: string): Promise<void> {
    const run = this.#run;
    const enteredAt = run.replay.entered.get(name);
    if (enteredAt === undefined) await run.beforeNew(name.startsWith(NOW) ? undefined : nameOfStep(name));
    else await Promise.all([run.order.turn(enteredAt || NEW), run.bookkeeping.flush()]);
    if (!run.isFirstRun) await run.guard.beforeStepOfFork(name);
  }

  /** Nothing can end a function that ignores its signal. But it begins no further step, and nobody gets its result. */
  async #executeTimed({ name, fn, timeout }: StepPlan, scope: Scope): Promise<unknown> {
    const { scopes } = this.#run;
    const limit = new AbortController();
    const { promise: expired, reject } = Promise.withResolvers<never>();
    const timer = setTimeout(() => {
      const error = new FlowbusError(
        'TIMEOUT',
        `The timeout of ${timeout} ms has ended ${nameOfStep(name)}.`,
      );
      reject(error);
      limit.abort(error);
    }, timeout);
    // A function that ignores its signal leaves this timer running, which must not keep a closed agent's process alive.
    timer.unref?.();
    const signal = AbortSignal.any([limit.signal, this.#attempt.end.signal, scopes.limit ?? []].flat());
    try {
      return await scopes.run(scope, () => Promise.race([expired, fn(signal)]), signal);
    } finally {
      clearTimeout(timer);
    }
  }

  /** The handler gets the stored copy of the error, as in a replay. It does so even if the task has no room for that. */
  async #fail(checkpoint: Checkpoint, scope: Scope, error: unknown): Promise<Result> {
    const { bookkeeping, idleness } = this.#run;
    const stored = encodeError(error);
    bookkeeping.markRules();
    await idleness.work(() => this.#store(checkpoint, scope, stored)).catch(() => undefined);
    this.#noteEnd(scope, true);
    return () => decodeValue(stored.bytes, true);
  }

  #store(checkpoint: Checkpoint, scope: Scope, value: EncodedPayload): Promise<unknown> {
    const run = this.#run;
    if (run.replay.entered.has(checkpoint.name)) this.#leaveInnerActions(scope);
    // The stream mixes this text with some that a new attempt must drop.
    const text = (checkpoint.midText || checkpoint.threw) && scope.text?.whole;
    if (!text && !scope.hasUsed) return run.store(checkpoint, value);
    return Promise.all([
      run.storeUsed(scope),
      text && run.bookkeeping.storeQuietly(TEXT, { text, inner: scope.inner }),
      run.store(checkpoint, value),
    ]);
  }

  /** A step may end without the actions of its earlier tries or runs, as when it finds its work done. No replay comes to them. */
  #leaveInnerActions({ step, actions }: Scope): void {
    const { guard, replay } = this.#run;
    for (const { key } of guard.unmet.values()) if (isToolIn(key, step!)) actions.push(key);
    replay.reach([step!, ...actions]);
  }

  #noteEnd(scope: Scope, hasFailed: boolean): void {
    const { order, replay } = this.#run;
    const name = scope.step!;
    scope.storedAt = order.last;
    scope.hasFailed = hasFailed;
    if (hasFailed || name.startsWith(NOW)) return;
    replay.ranStep();
    if (!this.#inner.has(name)) return;
    const action = actionOfStep(name, order.last, Date.now());
    replay.actions.set(name, action);
    replay.late.applyOwn(action);
  }

  /** Half of the wait is random, so that steps which failed together do not try again together. */
  async #backOff(tries: number, { base = RETRY.base, cap = RETRY.cap }: Retry): Promise<void> {
    const end = Date.now() + jittered(backoff(tries - 1, base, cap));
    while (Date.now() < end && !this.#run.beginsNoStep)
      await this.#attempt.pauseUntil(Math.min(end, Date.now() + DRAIN_CHECK));
  }
}

const msSince = (time: number): number => Math.round(performance.now() - time);
