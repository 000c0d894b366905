/** One run of a durable handler: its parts, and when it may do something new. replay.ts has the earlier runs. */
import { sleep } from '../../../repeating.js';
import { ENDED, LATE, RETHROWN, REWRITE, USED } from '../../../wire/checkpoint-names.js';
import type { Checkpoint, Wait } from '../../../wire/task.js';
import type { CallUsage } from '../../../wire/usage.js';
import { link } from '../../aborting.js';
import type { Payload } from '../../payload.js';
import { Barriers } from './barriers.js';
import { Bookkeeping } from './bookkeeping.js';
import { Failures } from './failures.js';
import { ReplayGuard } from './guard.js';
import type { Host } from './host.js';
import { Idleness } from './idleness.js';
import { NEW, Order, UNPLACED } from './order.js';
import { Races } from './races.js';
import { Replay } from './replay.js';
import { type Scope, Scopes } from './scopes.js';
import { withoutCuts } from './step-text.js';
import { encodeValue } from './values.js';

/** A step or a call that waits looks this often (ms) whether its worker drains. */
export const DRAIN_CHECK = 250;
/** How long (ms) a handler that has thrown waits for its running steps. */
const LAST_STEPS_WAIT = 60_000;

export class Run {
  readonly scopes = new Scopes();
  readonly order = new Order();
  readonly guard: ReplayGuard;
  readonly failures: Failures;
  readonly races: Races;
  readonly replay: Replay;
  readonly bookkeeping: Bookkeeping;
  readonly idleness: Idleness;
  readonly isFirstRun: boolean;
  readonly #attempt: Host;
  readonly #isLeaving: () => boolean;
  /** For the late actions outside steps, and for those in each running step that has some. */
  readonly #barriers: Barriers;
  readonly #innerBarriers = new Map<Scope, Barriers>();
  #hasThrown = false;

  constructor(attempt: Host, suspendAfter: number, isLeaving: () => boolean) {
    this.#attempt = attempt;
    this.#isLeaving = isLeaving;
    this.isFirstRun = attempt.record!.steps === 1;
    this.guard = new ReplayGuard(attempt, this.scopes, this.order);
    this.failures = new Failures(attempt, this.guard, this.order);
    this.races = new Races(attempt);
    this.#barriers = new Barriers(this.guard);
    this.replay = new Replay(attempt, this.guard, this.failures);
    this.bookkeeping = new Bookkeeping(
      this.replay,
      () => [
        [ENDED, this.replay.ends.unstored],
        [RETHROWN, this.failures.unstored],
        [LATE, this.replay.late.unstored],
      ],
      (checkpoint, value, usage) => this.store(checkpoint, value, usage),
    );
    this.idleness = new Idleness(attempt, this.scopes, {
      suspendAfter,
      isFirstRun: this.isFirstRun,
      isLeaving,
      beforeSuspension: () => this.#beforeSuspension(),
      onResult: () => this.races.noteCycle(),
    });
  }

  /** Rejects like `Replay.load`. */
  async load(): Promise<void> {
    if (!this.isFirstRun) await this.#loadEarlierRuns();
    this.races.noteCycle();
  }

  async #loadEarlierRuns(): Promise<void> {
    await this.replay.load();
    const { checkpoints, modelAnswers, ends, late } = this.replay;
    const numbers = [...checkpoints.values(), ...modelAnswers.stored.values()].map(({ n }) => n);
    this.order.stored = [...numbers, ...ends.places.values()].sort((a, b) => a - b);
    const kept = new Set([...numbers, ...this.guard.unmet.keys()]);
    for (const [key, { action }] of late.stored) if (!kept.has(action.n)) late.stored.delete(key);
    const outside = [...late.stored.values().filter(({ step }) => step === undefined)];
    for (const { action } of outside) this.guard.unmet.set(action.n, action);
    this.#barriers.raise(outside);
  }

  #beforeSuspension(): void {
    this.bookkeeping.markRules();
    void this.bookkeeping.flush();
    // A resumed run takes it that followers have the text of all stored steps.
    void this.#attempt.writer.write([...this.replay.missingText.values()].join(''));
  }

  /** Followers have had the text and the progress that a replay repeats. A step that runs is never a repeat. */
  get isSilent(): boolean {
    return this.replay.isBehind && !this.scopes.hasStep;
  }

  /** A step inside a running one must begin, or that could never end. */
  get beginsNoStep(): boolean {
    return (this.#hasThrown || this.#isLeaving()) && !this.scopes.isInStep;
  }

  /** Resolves when the result with this place may go to the handler. Rejects with REPLAY_DIVERGED. */
  turn(place: number, amongLate: number = place): Promise<void> {
    const { order } = this;
    return this.holds(amongLate) ? this.pass(amongLate).then(() => order.turn(place)) : order.turn(place);
  }

  /** Whether a late action has overtaken the caller's result with this place, and the handler has yet to begin it again. */
  holds(place: number): boolean {
    return this.#barriers.holds(place) || this.#barriersInSteps.some((inner) => inner.holds(place));
  }

  /** Resolves when `holds` is false. Rejects with REPLAY_DIVERGED. */
  async pass(place: number): Promise<void> {
    await this.#barriers.pass(place);
    await this.passInSteps(place);
  }

  /** Like `pass`, for a result that has no place among those outside steps. */
  async passInSteps(place: number): Promise<void> {
    for (const inner of this.#barriersInSteps) await inner.pass(place);
  }

  get #barriersInSteps(): Barriers[] {
    if (this.#innerBarriers.size === 0) return [];
    return this.scopes.steps.flatMap((scope) => this.#innerBarriers.get(scope) ?? []);
  }

  /** A try of this step begins. Call the result, if any, when it has ended. */
  expectLateActions(scope: Scope): (() => void) | undefined {
    const late = this.replay.late.inStep(scope.step!);
    if (late.length === 0) return undefined;
    const barriers = new Barriers(this.guard);
    barriers.raise(late);
    this.#innerBarriers.set(scope, barriers);
    return () => {
      barriers.lift();
      this.#innerBarriers.delete(scope);
    };
  }

  /**
   * A wait has ended at this time. Resolves when the handler may see that. `key` tells the wait from the others of its
   * kind, and is stored if other things were open, because the handler may then depend on which has ended first.
   */
  async ended(wait: Wait, key: string | number, time: number): Promise<void> {
    const { idleness, order, replay } = this;
    const name = `${wait.for} ${key}`;
    if (!this.scopes.isInStep && (!this.isFirstRun || this.#hasOtherWork(0)))
      await idleness.work(async () => {
        const place = replay.ends.places.get(name);
        await this.turn(place ?? UNPLACED + time, replay.late.placeOfWait(name));
        if (place === undefined && this.#hasOtherWork(1)) replay.ends.add(name, order.last);
      });
    else if (this.#innerBarriers.size > 0) await this.passInSteps(replay.late.placeOfWait(name));
    replay.late.noteWaitEnd(name);
    replay.passed(wait);
  }

  #hasOtherWork(ownCount: number): boolean {
    return this.idleness.working > ownCount || this.idleness.isWaiting;
  }

  /** The caller begins the step or the child with this key. */
  noteInScopes(key: string): void {
    for (const { actions } of this.scopes.around) actions.push(key);
    if (this.scopes.isLeftBehind)
      void this.bookkeeping.storeQuietly(USED, { step: null, answers: [], actions: [key] });
  }

  /** The handler asks for an action or an answer that no earlier run has stored. `ownCount` is that call's work so far. */
  noteStart(key: string, ownCount = 0): void {
    const { races, scopes } = this;
    const scope = scopes.around.at(-1);
    // No replay makes these calls.
    if (scopes.isLeftBehind || scope?.step === null) return;
    const isAlone = scope ? scope.working + scope.waits <= ownCount : !this.#hasOtherWork(ownCount);
    if (isAlone) races.noteCycle();
    else if (races.isLate) this.replay.late.add(key, this.order.highest, scope?.step);
  }

  /** A new step has come before a late action. Resolves when it may run. */
  async afterRaces(): Promise<void> {
    const { idleness, races } = this;
    const isOvertaken = await idleness.work(async () => {
      await this.order.turn(NEW);
      const holds = this.holds(NEW);
      await this.pass(NEW);
      return holds;
    });
    if (isOvertaken && !this.scopes.isInStep) await races.untilAwaited(() => !this.#hasOtherWork(0));
  }

  /** Whether `beforeNew` has anything to do. */
  get holdsNewBack(): boolean {
    if (!this.isFirstRun || this.scopes.isInStep || this.bookkeeping.isFlushing) return true;
    return this.replay.ends.unstored.length + this.replay.late.unstored.length > 0;
  }

  /**
   * The handler is about to do what no earlier run has done. That comes after all stored results. Unless it only calls a
   * model, it names its `action`, which must not take the place of what has followed a stored error.
   */
  async beforeNew(action?: string): Promise<void> {
    if (!this.holdsNewBack) return;
    await this.idleness.work(async () => {
      await this.turn(NEW);
      if (action !== undefined) {
        const reason = `After a caught error, the handler takes another path, to ${action}.`;
        await this.guard.hold(() => this.failures.actionBehindFork, reason);
        for (const step of this.scopes.names) this.bookkeeping.enter(step);
      }
      await this.bookkeeping.flush();
    });
  }

  /** A call to the outside begins only where a step would. A drain also ends its `wait` for a quota. */
  async beforeCall<T>(
    name: string,
    signal: AbortSignal,
    wait?: (signal: AbortSignal) => Promise<T>,
  ): Promise<T | undefined> {
    this.replay.passed({ for: 'worker', name });
    if (this.beginsNoStep) await this.awaitOtherWorker(name);
    if (wait === undefined) return this.idleness.work(async () => undefined);
    const stop = new AbortController();
    const unlink = link(stop, [signal]);
    const timer = setInterval(() => this.beginsNoStep && stop.abort(), DRAIN_CHECK);
    try {
      return await this.idleness.work(() => wait(stop.signal));
    } catch (error) {
      if (stop.signal.aborted && !signal.aborted) await this.awaitOtherWorker(name);
      throw error;
    } finally {
      clearInterval(timer);
      unlink();
    }
  }

  /** Rejects when the attempt ends. */
  awaitOtherWorker(name: string): Promise<void> {
    return this.idleness.wait({ for: 'worker', name }, this.#attempt.pauseUntil(Number.POSITIVE_INFINITY));
  }

  /** Wraps a call that may fetch what an earlier run has had. See `Order.fetching`. */
  fetching<T>(call: Promise<T>): Promise<T> {
    return this.isFirstRun ? call : this.order.fetching(call);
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

  /** A try of this step has failed, and another follows. Followers clear their text, and get all but that try's again. */
  async takeTextBack(scope: Scope): Promise<void> {
    const attempt = this.#attempt;
    const cuts = this.scopes.takeTextBack(scope);
    if (cuts.length === 0) return;
    const checkpoint = { name: REWRITE, ms: 0, midText: true } as const;
    const rewriting = attempt.writer.rewrite(
      attempt.propose('checkpoint', encodeValue(REWRITE, true), checkpoint),
      async () => {
        const { text, gap } = await this.replay.readText();
        return { text: withoutCuts(text, cuts), gap };
      },
    );
    // A task without room for this checkpoint has none for the step's either.
    await rewriting.catch(() => undefined);
  }

  async storeUsed({ step, answers, lastNote, actions, hasUsed }: Scope): Promise<void> {
    if (hasUsed)
      await this.bookkeeping.store(USED, { step, answers, lastNote, actions: [...new Set(actions)] });
  }

  /** Resolves when the checkpoint is safe. */
  async store(checkpoint: Checkpoint, value: Payload, usage?: CallUsage): Promise<void> {
    const attempt = this.#attempt;
    attempt.end.throwIfFired();
    const step = attempt.propose('checkpoint', value, checkpoint);
    const answer = await attempt.writer.add(usage ? { ...step, usage } : step);
    if (answer === null) attempt.end.throwIfFired();
    else this.order.got(answer.after);
  }
}
