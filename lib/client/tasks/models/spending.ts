/** The usage, the budget and the quota tickets of one attempt. */
import type { FlowbusError } from '../../../errors.js';
import type { Quota } from '../../../wire/quota.js';
import type { CallUsage } from '../../../wire/usage.js';
import { onAbort } from '../../aborting.js';
import type { QuotaTicket, Ticket } from '../../quotas.js';
import type { Attempt, WorkParts } from '../attempt.js';

/** The agents that have reported a broker which is too old for usage. */
const WARNED_AGENTS = new WeakSet<WorkParts>();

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
  /** Resolves when the home has all usage so far, because steps go in order. */
  #counted: Promise<void> | undefined;
  readonly #calls = { waiting: 0, running: 0 };
  #resumeClock: (() => void) | undefined;
  /** Numbers the calls outside steps that have no checkpoint, so that a replay gives their waits the same names. */
  #unnamed = 0;

  constructor(attempt: Attempt, parts: WorkParts) {
    this.#attempt = attempt;
    this.#parts = parts;
  }

  /** Never rejects. */
  async add(usage: CallUsage): Promise<void> {
    if (!this.#attempt.isRunning) return this.#addLate(usage);
    const report = (error: FlowbusError): void => {
      if (error.code === 'BROKER_TOO_OLD') {
        if (WARNED_AGENTS.has(this.#parts)) return;
        WARNED_AGENTS.add(this.#parts);
      }
      this.#attempt.report(error);
    };
    this.#counted = this.#attempt.writer.add({ kind: 'usage', usage }).then(() => undefined, report);
    await this.#counted;
  }

  /** A stream that a cancel has cut off is paid too. */
  async #addLate(usage: CallUsage): Promise<void> {
    const { record, run } = this.#attempt;
    if (record === null) return;
    const call = { call: 'step', kind: 'usage', task: record.address, run, usage } as const;
    await this.#parts.taskLine.call(call, { patience: LATE_PATIENCE }).catch(() => undefined);
  }

  /** Rejects with BUDGET_SPENT. */
  async checkBudget(signal: AbortSignal): Promise<void> {
    const { record, run } = this.#attempt;
    if (record?.budget === undefined) return;
    await this.#attempt.work(async () => {
      await this.#counted;
      const call = { call: 'read', task: record.address, run, after: 0, only: [], spends: true } as const;
      await this.#parts.taskLine.call(call, { signal }).catch((error: FlowbusError) => {
        if (error.code === 'BUDGET_SPENT') this.#attempt.durable?.scopes.refuse(error);
        throw error;
      });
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
        this.#parts.quotas
          .take(quota, { tokens, lane, signal, since, task: record?.address })
          .finally(this.track('waiting')));
    if (durable === null) return take?.(signal);
    return durable.beforeCall(
      name ?? `@quota ${durable.scopes.isInStep ? 0 : ++this.#unnamed}`,
      signal,
      take,
    );
  }

  async withQuota<T>(
    quota: Quota,
    fn: (ticket: QuotaTicket) => T | PromiseLike<T>,
    tokens: number,
  ): Promise<T> {
    const { signal } = this.#attempt.end;
    const { release, ...ticket } = (await this.admit(quota, { tokens, signal }))!;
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
