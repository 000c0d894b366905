/** The usage, the budget and the quota tickets of one attempt. */
import type { FlowbusError } from '../../../errors.js';
import type { ReadCall } from '../../../wire/calls/tasks.js';
import { ENDED } from '../../../wire/checkpoint-names.js';
import type { Quota } from '../../../wire/quota.js';
import type { TaskRecord } from '../../../wire/task.js';
import { type CallUsage, type Reservation, tokensLeft } from '../../../wire/usage.js';
import { onAbort } from '../../aborting.js';
import type { QuotaTicket, Ticket } from '../../quotas.js';
import type { Attempt, WorkParts } from '../attempt.js';
import { BEFORE_ALL } from '../durable/wait-ends.js';
import { NamedReservations } from './named-reservations.js';
import { Reservations } from './reservations.js';

/** A wait for a quota or a named budget keeps the task's slot for this long (ms), because most are granted at once. */
const KEEP_SLOT = 100;
/** Milliseconds. The home takes late usage only until it archives the task. */
const LATE_PATIENCE = 2000;

interface AdmitOptions {
  readonly tokens: number;
  readonly signal: AbortSignal;
  /** When the call first waited (monotonic ms). */
  readonly since?: number;
  /** The name of its checkpoint, if it will have one. */
  readonly name?: string | undefined;
}

export class Spending {
  readonly #attempt: Attempt;
  readonly #parts: WorkParts;
  /** Resolves when the home has all usage so far, because events go in order. */
  #counted: Promise<void> | undefined;
  readonly #calls = { waiting: 0, running: 0 };
  readonly #reservations = new Reservations(() =>
    this.#tokensLeft(this.#attempt.end.signal, this.#named?.current),
  );
  /** Null unless the task has a named budget. */
  readonly #named: NamedReservations | null = null;
  /** Set while a call waits for a quota or a named budget. */
  #takeSlot: (() => void) | undefined;
  #resumeClock: (() => void) | undefined;
  /** Numbers the calls outside steps that have no checkpoint, so that a replay gives their waits the same names. */
  #unnamed = 0;

  constructor(attempt: Attempt, parts: WorkParts) {
    this.#attempt = attempt;
    this.#parts = parts;
    if (attempt.record?.budget?.name !== undefined)
      this.#named = new NamedReservations({
        ask: (reserve, signal) => this.#waitFor(this.#tokensLeft(signal, reserve)),
        // If this fails, the end of the attempt frees the reservation.
        tell: (reserve) => void this.#read({ reserve }, attempt.end.signal).catch(() => undefined),
      });
  }

  /** Never rejects. */
  async add(usage: CallUsage): Promise<void> {
    if (!this.#attempt.isRunning) return this.#addLate(usage);
    const report = (error: FlowbusError): void => this.#attempt.report(error);
    this.#counted = this.#attempt.writer.add({ kind: 'usage', usage }).then(() => undefined, report);
    await this.#counted;
  }

  /** Like `add`, for the handler's own usage. A replay repeats the calls outside steps, so a checkpoint names each. */
  async addOnce(usage: CallUsage): Promise<void> {
    const { durable, isRunning } = this.#attempt;
    if (durable === null || !isRunning) return this.add(usage);
    const { scopes, replay } = durable;
    if (scopes.around.length > 0 || scopes.isLeftBehind) return this.add(usage);
    const stem = `usage ${usage.model} ${usage.input} ${usage.output}`;
    const name = `${stem}-${scopes.count(stem)}`;
    if (replay.ends.places.has(name)) return;
    this.#counted = durable.bookkeeping
      .store(ENDED, [[name, BEFORE_ALL]], usage)
      // A task without room for the checkpoint must still count the call.
      .catch(() => (this.#attempt.isRunning ? this.add(usage) : undefined));
    await this.#counted;
  }

  /** A stream that a cancel has cut off is paid too. */
  async #addLate(usage: CallUsage): Promise<void> {
    const { record, run } = this.#attempt;
    if (record === null) return;
    const call = { call: 'step', kind: 'usage', task: record.address, run, usage } as const;
    await this.#parts.taskLine.call(call, { patience: LATE_PATIENCE }).catch(() => undefined);
  }

  /** Rejects with BUDGET_SPENT. A named budget reserves a guess for the call that follows. */
  async checkBudget(signal: AbortSignal): Promise<void> {
    this.#attempt.hasCheckedBudget = true;
    if (this.#named === null) return this.checkAgain(signal);
    await this.#noteRefusal(this.#waitFor(this.#tokensLeft(signal)));
  }

  /** Like `checkBudget`, for a call that has its reservation. */
  async checkAgain(signal: AbortSignal): Promise<void> {
    if (this.#attempt.record?.budget !== undefined)
      await this.#noteRefusal(this.#tokensLeft(signal, this.#named?.current));
  }

  /** Whether this task, or one above it, has a limit of tokens. */
  hasTokenLimit(): Promise<boolean> {
    return this.#tokensLeft(this.#attempt.end.signal).then(
      Number.isFinite,
      ({ code }) => code === 'BUDGET_SPENT',
    );
  }

  /** See `Reservations.reserve`. Undefined without a budget. */
  reserve(tokens: number, signal: AbortSignal): Promise<() => void> | undefined {
    if (this.#attempt.record?.budget === undefined) return undefined;
    return this.#noteRefusal(this.#reserve(tokens, signal));
  }

  async #reserve(tokens: number, signal: AbortSignal): Promise<() => void> {
    const release = await this.#reservations.reserve(tokens, signal);
    try {
      const releaseNamed = await this.#named?.reserve(tokens, signal);
      return () => {
        releaseNamed?.();
        release();
      };
    } catch (error) {
      release();
      throw error;
    }
  }

  #tokensLeft(signal: AbortSignal, reserve?: Reservation): Promise<number> {
    return this.#attempt.work(async () => tokensLeft(await this.#read({ spends: true, reserve }, signal)));
  }

  async #read(fields: Pick<ReadCall, 'spends' | 'reserve'>, signal: AbortSignal): Promise<TaskRecord> {
    const { record, run } = this.#attempt;
    await this.#counted;
    const call = { call: 'read', task: record!.address, run, after: 0, only: [], ...fields } as const;
    return (await this.#parts.taskLine.call(call, { signal })).task;
  }

  #noteRefusal<T>(check: Promise<T>): Promise<T> {
    return check.catch((error: FlowbusError) => {
      if (error?.code === 'BUDGET_SPENT') this.#attempt.durable?.scopes.refuse(error);
      throw error;
    });
  }

  /** Waits until a call may begin. A durable task whose worker drains is suspended instead. */
  async admit(
    quota: Quota | undefined,
    { tokens, signal, since, name }: AdmitOptions,
  ): Promise<Ticket | undefined> {
    const { durable, lane, record } = this.#attempt;
    const take =
      quota &&
      ((signal: AbortSignal) =>
        this.#waitFor(
          this.#parts.quotas.take(quota, { tokens, lane, signal, since, task: record?.address }),
        ));
    if (durable === null) return take?.(signal);
    return durable.beforeCall(
      name ?? `@quota ${durable.scopes.isInStep ? 0 : ++this.#unnamed}`,
      signal,
      take,
    );
  }

  async #waitFor<T>(permission: Promise<T>): Promise<T> {
    const endWait = this.track('waiting');
    this.#takeSlot ??= this.#attempt.offerSlot(KEEP_SLOT);
    try {
      return await permission;
    } finally {
      endWait();
      if (this.#calls.waiting === 0) {
        this.#takeSlot?.();
        this.#takeSlot = undefined;
      }
    }
  }

  async withQuota<T>(
    quota: Quota,
    fn: (ticket: QuotaTicket) => T | PromiseLike<T>,
    tokens: number,
    own: AbortSignal | undefined,
  ): Promise<T> {
    const { signal } = this.#attempt.end;
    const ending = own === undefined ? signal : AbortSignal.any([signal, own]);
    const { release, ...ticket } = (await this.admit(quota, { tokens, signal: ending }))!;
    const endRun = this.track('running');
    // After a suspension, `fn` may never end.
    const unwatch = onAbort(signal, () => signal.reason.code === 'TASK_SUSPENDED' && release());
    try {
      return await fn(ticket);
    } finally {
      unwatch();
      endRun();
      release();
    }
  }

  /** Counts a call until the returned function is called. The attempt's `timeout` pauses while all calls wait. */
  track(state: 'waiting' | 'running'): () => void {
    const change = (by: number): void => {
      this.#calls[state] += by;
      if (this.#calls.waiting === 0 || this.#calls.running > 0) {
        this.#resumeClock?.();
        this.#resumeClock = undefined;
      } else if (this.#resumeClock === undefined)
        void this.#attempt.withoutClock(new Promise<void>((resolve) => (this.#resumeClock = resolve)));
    };
    change(1);
    return () => change(-1);
  }
}
