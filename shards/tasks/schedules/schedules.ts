/**
 * Answers the queries about the schedules whose target has its mailbox on this shard. store.ts keeps them, and runner.ts
 * submits their runs. Calls arrive through connections/schedule-calls.ts.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { ScheduleAnswer } from '../../../lib/wire/schedule.js';
import { checkTenant } from '../../../lib/wire/tenants.js';
import type { Declaration, Template } from '../../live/control/queries/schedules.js';
import type { Answer, Query, QueryTo } from '../../live/control/query.js';
import { neverServed } from '../../stored/mailboxes/errors.js';
import { jsonBody, jsonOf, NO_BODY } from '../life/messages.js';
import type { Tasks } from '../tasks.js';
import { pageOfShard, recordOf } from './lists.js';
import { Runner } from './runner.js';
import type { Schedule } from './schedule.js';
import { ScheduleStore } from './store.js';
import { checkTimeZone, checkUnambiguous, hasSameTimes, nextTime, threeTimesFrom } from './timing.js';

const MAX_SCHEDULES = 10_000;

export class Schedules {
  readonly runner: Runner;
  readonly #tasks: Tasks;
  readonly #store: ScheduleStore;

  constructor(tasks: Tasks) {
    this.#tasks = tasks;
    this.#store = new ScheduleStore('schedule', tasks);
    this.runner = new Runner(tasks, this.#store);
  }

  /** Call this periodically. */
  check(): void {
    if (this.#tasks.writer.isOpen) this.runner.check();
  }

  async answer(query: QueryTo<'schedules'>): Promise<Answer<'schedule' | 'schedules' | 'schedule-count'>> {
    const { op } = query;
    const store = this.#store;
    if (op === 'schedules')
      return {
        op,
        page: await this.#tasks.exchange.chores.run(
          'listing schedules',
          pageOfShard(this.#tasks, store, query),
        ),
      };
    if (op === 'schedule-count') {
      const others = [...store.countsOf(query.subject)].filter(([mailbox]) => mailbox !== query.except);
      return { op, count: others.reduce((sum, [, count]) => sum + count, 0) };
    }
    const schedule = store.open(this.#tasks.servedIndex(query.mailbox).home, query);
    return { op, answer: await store.change(schedule, () => this.#change(schedule, query)) };
  }

  async #change(schedule: Schedule, query: Query<'schedule'>): Promise<ScheduleAnswer> {
    const { change, name, owner, mailbox } = query;
    const { state } = schedule;
    const store = this.#store;
    const shown = () => recordOf(this.#tasks, schedule);
    if (change.action === 'set') {
      await this.#set(schedule, query, change);
      const record = shown();
      return {
        schedule: record,
        nextTimes: record?.nextAt ? threeTimesFrom(record, record.nextAt) : undefined,
      };
    }
    if (change.action === 'remove') {
      const before = shown();
      if (state !== null) await store.write(schedule, { ...state, status: 'removed', runs: [] }, NO_BODY);
      return { schedule: before };
    }
    if (state === null)
      throw new FlowbusError('UNKNOWN_SCHEDULE', `${owner} has no schedule named ${name} for ${mailbox}.`);
    if (change.action === 'run')
      return { task: await this.runner.runNow(schedule, change.token!), schedule: shown() };
    // Due times that passed during a pause get no late run.
    const hasPassed = state.status === 'paused' && state.nextAt < Date.now();
    const nextAt = hasPassed ? nextTime(state.timing, Date.now(), state.nextAt) : state.nextAt;
    const status = change.action === 'pause' ? 'paused' : 'active';
    await store.write(schedule, { ...state, status, nextAt });
    return { schedule: shown() };
  }

  #set(
    schedule: Schedule,
    { name, owner, mailbox }: Query<'schedule'>,
    declaration: Declaration,
  ): Promise<void> {
    const { timing, template, subject, elsewhere } = declaration;
    const { state, stored, home } = schedule;
    if (state !== null) checkTenant('schedule', name, jsonOf<Template>(stored!.entry).ask, template.ask);
    const isUnchanged = state !== null && hasSameTimes(state.timing, timing);
    checkTimeZone(timing);
    // A stored schedule may be ambiguous, because 0.2.0 accepted that. Its program declares it at each start.
    if (!isUnchanged) checkUnambiguous(timing);
    const fromNow = nextTime(timing, Date.now());
    if (home.isUnserved && !template.ask.waitForWorker) throw neverServed(mailbox);
    if (state === null && elsewhere + (this.#store.countsOf(subject).get(mailbox) ?? 0) >= MAX_SCHEDULES)
      throw new FlowbusError('TOO_MANY_SCHEDULES');
    // A program that declares its schedule at each start must neither put a run off, nor lose a late one.
    const nextAt = isUnchanged ? Math.min(state.nextAt, fromNow) : fromNow;
    const { status = 'active', runs = [], rewound } = state ?? {};
    return this.#store.write(
      schedule,
      { name, owner, subject, timing, status, nextAt, runs, rewound, last: stored?.state.last },
      jsonBody(template),
    );
  }
}
