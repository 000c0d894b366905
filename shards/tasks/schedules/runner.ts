/**
 * Submits the runs of schedules. A run's id names its due time, and the schedule moves on only when that task is safe.
 * So after a crash between the two, the next try finds the same task.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { Template } from '../../live/control/queries/schedules.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import { hasEnded } from '../life/life.js';
import { jsonOf } from '../life/messages.js';
import type { Tasks } from '../tasks.js';
import { type Schedule, type State, withRun } from './schedule.js';
import { CLOCK_SKEW, type ScheduleStore } from './store.js';
import { nextTime } from './timing.js';

export type Submit = (template: Template, id: string) => Promise<TaskRecord>;

/** Thousands of schedules may be due at midnight. This many run at a time, so that the event loop stays responsive. */
const MAX_RUNNING = 64;
/** The longest pause (ms) before a run is tried again. It is random, or the same runs would always meet a full mailbox. */
const RETRY_PAUSE = 1000;
const MAX_REASON = 300;

export class Runner {
  /** Nothing runs until the shard can check the rights of owners. */
  submit: Submit | null = null;
  readonly #tasks: Tasks;
  readonly #store: ScheduleStore;
  #running = 0;
  #clockShift = 0;

  constructor(tasks: Tasks, store: ScheduleStore) {
    this.#tasks = tasks;
    this.#store = store;
  }

  /** Call this periodically. */
  check(): void {
    const { shift } = this.#tasks.exchange.wall;
    if (shift < this.#clockShift) this.#store.reindex();
    this.#clockShift = shift;
    while (this.submit !== null && this.#tasks.isRestored && this.#running < MAX_RUNNING) {
      const schedule = this.#store.due.pop(Date.now());
      if (schedule === null) return;
      void this.#runOrPostpone(schedule);
    }
  }

  async #runOrPostpone(schedule: Schedule): Promise<void> {
    const { due } = this.#store;
    let notBefore = 0;
    this.#running++;
    try {
      await this.#store.change(schedule, () => this.#runDue(schedule));
      notBefore = schedule.state?.nextAt ?? 0;
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      schedule.lateReason = error.message.slice(0, MAX_REASON);
    }
    if (schedule.state?.status === 'active' && !due.has(schedule))
      due.push(schedule, notBefore || Date.now() + RETRY_PAUSE * Math.random());
    this.#running--;
    setImmediate(() => this.check());
  }

  async #runDue(schedule: Schedule): Promise<void> {
    const { state, home } = schedule;
    const now = Date.now();
    if (state?.status !== 'active') return;
    if (state.nextAt > now) return this.#rewind(schedule, state, now);
    const index = this.#tasks.servedIndex(home.notice.name);
    if (index.home !== home) throw notServedHere(home.notice.name);
    index.checkWritable();
    const { name, timing, nextAt: dueAt, rewound } = state;
    const round = rewound && dueAt < rewound.until ? `~${rewound.times}` : '';
    const id = `${name}@${new Date(dueAt).toISOString().replace('.000', '')}${round}`;
    const known = this.#recordOf(schedule, id);
    // A finished run may be evicted at any moment, and its id would then run again.
    let next =
      known && hasEnded(known) ? withRun(state, { dueAt, id }) : await this.#submitOrSkip(schedule, id);
    let nextAt = nextTime(timing, dueAt, dueAt);
    // Skip the other missed times, unless this task was submitted before them: then one late run is still owed.
    if (nextAt <= now && (known?.createdAt ?? now) >= nextAt) {
      next = withRun(next, { dueAt: nextAt, skipped: next.runs[0].skipped ?? 'outage', until: now });
      nextAt = nextTime(timing, now, dueAt);
    }
    await this.#store.write(schedule, { ...next, nextAt });
  }

  /** After the clock was set back, a schedule starts anew if it would miss two times. So a daily job does not run twice. */
  async #rewind(schedule: Schedule, state: State, now: number): Promise<void> {
    const { timing, nextAt: until, rewound } = state;
    const nextAt = nextTime(timing, now);
    if (until - now <= CLOCK_SKEW || nextTime(timing, nextAt, nextAt) >= until) return;
    const times = (rewound?.times ?? 0) + 1;
    await this.#store.write(schedule, {
      ...state,
      nextAt,
      rewound: { times, until: Math.max(until, rewound?.until ?? 0) },
    });
  }

  /** Resolves with the state after the due run. Rejects if another try may succeed. */
  async #submitOrSkip(schedule: Schedule, id: string): Promise<State> {
    const state = { ...schedule.state!, refusal: undefined };
    const dueAt = state.nextAt;
    try {
      await this.#submit(schedule, id);
      return withRun(state, { dueAt, id });
    } catch (error) {
      if (!(error instanceof FlowbusError) || error.retriable) throw error;
      if (error.code === 'SCHEDULE_BUSY') return withRun(state, { dueAt, skipped: 'overlap' });
      return withRun(
        { ...state, refusal: error.message.slice(0, MAX_REASON) },
        { dueAt, skipped: 'refused' },
      );
    }
  }

  /** Runs a schedule now, even a paused one. The caller holds its lock. */
  async runNow(schedule: Schedule, token: string): Promise<TaskRecord> {
    const state = schedule.state!;
    const id = `${state.name}@now-${token}`;
    const task = await this.#submit(schedule, id);
    if (!state.runs.some((run) => run.id === id))
      await this.#store.write(schedule, withRun(state, { dueAt: task.createdAt, id }));
    return task;
  }

  #submit(schedule: Schedule, id: string): Promise<TaskRecord> {
    const { state, entry } = schedule.stored!;
    if (this.submit === null) throw notServedHere(schedule.home.notice.name);
    const previous =
      state.timing.overlap || state.last === undefined ? null : this.#recordOf(schedule, state.last);
    if (previous !== null && !hasEnded(previous) && this.#recordOf(schedule, id) === null)
      throw new FlowbusError(
        'SCHEDULE_BUSY',
        `The run ${previous.id} is still ${previous.state}. Wait for it or cancel it, or let the schedule overlap.`,
      );
    return this.submit(jsonOf<Template>(entry), id);
  }

  #recordOf(schedule: Schedule, id: string): TaskRecord | null {
    return this.#tasks.recordOf(schedule.home, schedule.addressOf(id));
  }
}
