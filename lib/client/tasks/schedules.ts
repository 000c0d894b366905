/** Declares and changes the schedules of an agent. See docs/guides/schedules.md. */
import { Fields } from '../../wire/fields.js';
import {
  type ChangeScheduleCall,
  type ScheduleAnswer,
  type ScheduleRecord,
  scheduleCallFrom,
  schedulesCallFrom,
  type Timing,
} from '../../wire/schedule.js';
import type { Body } from '../../wire/task.js';
import { checkCallOptions, laneOf } from '../checks.js';
import type { Settings } from '../options.js';
import type { Payload } from '../payload.js';
import type { CapabilityTarget } from '../requests/directory.js';
import {
  ASK_PATIENCE,
  type Asker,
  lookUp,
  mailboxOf,
  retryOf,
  TASK_OPTIONS,
  type TaskOptions,
  untilStarted,
  wholePage,
} from './asker.js';
import { checkInput } from './capability.js';
import type { ServiceLine } from './on-behalf.js';
import { type Task, taskOf } from './task.js';

const TASK_ONLY_OPTIONS = ['id', 'after', 'onQuestion', 'compress'] as const;
const OPTIONS = [
  'cron',
  'timeZone',
  'every',
  'overlap',
  ...TASK_OPTIONS.filter((name) => !TASK_ONLY_OPTIONS.some((one) => one === name)),
];

export interface ScheduleOptions
  extends Timing,
    Omit<TaskOptions, (typeof TASK_ONLY_OPTIONS)[number] | 'deadline'> {
  /** A run fails unless it has ended this many milliseconds after it was submitted. */
  deadline?: number | undefined;
}

/** With a declared capability, the compiler asks for exactly one of the two. */
export type OneTiming = { cron: string; every?: undefined } | { every: number; cron?: undefined };

/** Options of `schedules()`. */
export interface ScheduleListOptions {
  /** Only schedules with this name. */
  name?: string | undefined;
  /** Only schedules for this target. */
  to?: string | CapabilityTarget | undefined;
  /** Only schedules whose tasks have this tenant. */
  tenant?: string | undefined;
}

/** Its fields are the record as its latest call saw it. After a removal, the other calls reject with UNKNOWN_SCHEDULE. */
export interface Schedule extends ScheduleRecord {
  pause(): Promise<void>;
  resume(): Promise<void>;
  /** Submits a run now, even during a pause. Without `overlap`, rejects with SCHEDULE_BUSY while a run is open. */
  run(): Promise<Task>;
  /** Open runs go on. */
  remove(): Promise<void>;
}

export class Schedules {
  readonly #line: ServiceLine;
  readonly #asker: Asker;
  readonly #settings: Settings;

  constructor(line: ServiceLine, asker: Asker, settings: Settings) {
    this.#line = line;
    this.#asker = asker;
    this.#settings = settings;
  }

  async set(
    name: string,
    target: string | CapabilityTarget,
    payload: Payload,
    options: ScheduleOptions = {},
  ): Promise<Schedule> {
    checkCallOptions(options, OPTIONS);
    const to = mailboxOf(target);
    const lane = options.priority === undefined ? this.#settings.lane : laneOf(options.priority);
    const body = this.#asker.bodies.ofAsk(to, payload);
    await checkInput(target, payload);
    await untilStarted(to);
    const { schedule } = await this.#call(
      { ...options, action: 'set', name, to, lane, retry: retryOf(options) },
      body,
    );
    return this.#handleOf(schedule!);
  }

  async remove(name: string, target: string | CapabilityTarget): Promise<void> {
    await lookUp(
      target,
      (to) => this.#call({ action: 'remove', name, to }),
      ({ schedule }) => schedule !== null,
    );
  }

  async list(options: ScheduleListOptions = {}): Promise<Schedule[]> {
    checkCallOptions(options, ['name', 'to', 'tenant']);
    if (options.to === undefined) return this.#list(options);
    return lookUp(
      options.to,
      (to) => this.#list(options, to),
      (found) => found.length > 0,
    );
  }

  async #list(options: ScheduleListOptions, to?: string): Promise<Schedule[]> {
    let call = schedulesCallFrom(new Fields({ ...options, to }, 'BAD_OPTION', 'options'));
    const all: Schedule[] = [];
    do {
      const read = () => this.#line.service(call);
      const { schedules, cursor } = await wholePage(read, 'Try again.', this.#asker.listPatience());
      all.push(...schedules.map((record) => this.#handleOf(record)));
      call = { ...call, cursor };
    } while (call.cursor !== null);
    return all;
  }

  #call(given: object, body?: Body): Promise<ScheduleAnswer> {
    return this.#line.service(scheduleCallFrom(new Fields(given, 'BAD_OPTION', 'schedule'), body), {
      patience: ASK_PATIENCE,
    });
  }

  #handleOf(record: ScheduleRecord): Schedule {
    const change = async (action: ChangeScheduleCall['action']): Promise<ScheduleAnswer> => {
      const answer = await this.#call({
        action,
        name: record.name,
        to: record.to,
        token: this.#asker.newName(),
      });
      Object.assign(handle, answer.schedule);
      return answer;
    };
    const calls: Omit<Schedule, keyof ScheduleRecord> = {
      pause: async () => void (await change('pause')),
      resume: async () => void (await change('resume')),
      remove: async () => void (await change('remove')),
      run: async () => taskOf((await change('run')).task!, this.#asker, {}),
    };
    // `console.log` shows only the record.
    const handle: Schedule = Object.assign(Object.create(calls), record);
    return handle;
  }
}
