/** Reads what a waterfall shows: the records of subtasks by lists, and events only for its rows. Browsers load this file. */

import { ON_CANCEL } from '../wire/checkpoint-names.js';
import { type ChildLink, endsTask, hasEnded, type TaskFailure, type TaskRecord } from '../wire/task.js';
import { nameOfCall, type StoredEvent } from './model-call-reader.js';
import {
  failsAttempt,
  type Limits,
  RUN_EVENTS,
  type Run,
  type RunEvent,
  type Waterfall,
  waterfallOf,
} from './run.js';
import { pagesOf, type TaskApi, taskPath } from './task-api.js';

const CONCURRENCY = 6;

interface EventPage {
  readonly task: TaskRecord;
  readonly steps: readonly (RunEvent & StoredEvent & { readonly origin?: string })[];
  readonly after: number;
}

export class RunReader implements Run {
  readonly root: string;
  readonly records = new Map<string, TaskRecord>();
  readonly steps = new Map<string, readonly RunEvent[]>();
  /** By task: the last event that was read. */
  readonly #after = new Map<string, number>();
  /** By parent: its events and the counts of its children, when all of those had ended. */
  readonly #settled = new Map<string, string>();

  constructor(root: string) {
    this.root = root;
  }

  /** Reads what has changed since the last call. A subtask that cannot be read keeps its row, without a bar. */
  async read(api: TaskApi, limits: Limits, now: () => number): Promise<Waterfall & { missing: string[] }> {
    await this.#readEvents(api, this.root);
    const [read, listed] = [new Set([this.root]), new Set<string>()];
    const [current, missing] = [new Set<string>(), new Set<string>()];
    const hasChildren = (address: string) => this.steps.get(address)?.some(({ child }) => child);
    const isBehind = (address: string) =>
      !current.has(address) || this.#after.get(address) !== this.records.get(address)?.steps;
    const visitNew = async (
      addresses: string[],
      done: Set<string>,
      visit: (address: string) => Promise<void>,
    ) => {
      const fresh = addresses.filter((address) => !done.has(address));
      for (const address of fresh) done.add(address);
      for (let i = 0; i < fresh.length; i += CONCURRENCY)
        await Promise.allSettled(fresh.slice(i, i + CONCURRENCY).map(visit));
      return fresh.length > 0;
    };
    // Each answer may reveal more rows. Lists come first, because the records decide which rows are shown.
    for (;;) {
      const waterfall = waterfallOf(this, limits, now());
      const tasks = waterfall.rows.filter(({ kind }) => kind === 'task');
      const parents = tasks.flatMap(({ shown, address }) => (shown && hasChildren(address) ? address : []));
      if (await visitNew(parents, listed, (parent) => this.#list(api, parent, current, missing))) continue;
      const behind = tasks.map(({ address }) => address).filter(isBehind);
      if (await visitNew(behind, read, (address) => this.#readEvents(api, address))) continue;
      return { ...waterfall, missing: [...missing] };
    }
  }

  /** Adds the children whose records are up to date to `current`. */
  async #list(api: TaskApi, parent: string, current: Set<string>, missing: Set<string>): Promise<void> {
    let version: string | undefined;
    let isSettled = true;
    for await (const page of pagesOf(api, { parent })) {
      for (const name of page.missing) missing.add(name);
      for (const task of page.tasks) {
        this.records.set(task.address, task);
        current.add(task.address);
        isSettled &&= hasEnded(task.state);
      }
      version ??= JSON.stringify([this.steps.get(parent)!.length, page.counts]);
      if (page.cursor === null || version !== this.#settled.get(parent)) continue;
      for (const { child } of this.steps.get(parent)!) if (child) current.add(child.address);
      return;
    }
    this.#settled.set(parent, isSettled && missing.size === 0 ? version! : '');
  }

  async #readEvents(api: TaskApi, address: string): Promise<void> {
    const path = taskPath(address, '/steps');
    let events = this.steps.get(address) ?? [];
    let after = this.#after.get(address) ?? 0;
    // A task that writes without a pause must not keep this loop reading.
    for (let goal = Infinity; after < goal;) {
      const page = await api<EventPage>('GET', path, { after, only: RUN_EVENTS.join() });
      // The copied work of a fork has taken none of this run's time.
      const own = page.steps.filter(
        ({ origin, kind, checkpoint }) =>
          origin === undefined || kind === 'child' || checkpoint?.name === ON_CANCEL || endsTask(kind),
      );
      const names = await Promise.all(own.map(nameOfCall));
      const added = own.map(({ n, kind, at, from, attempt, checkpoint, usage, data }, i) => ({
        n,
        kind,
        at,
        from,
        attempt,
        checkpoint,
        usage,
        callName: names[i],
        child:
          kind === 'child' || (checkpoint?.name === ON_CANCEL && (data as ChildLink | null)?.address)
            ? (data as ChildLink)
            : undefined,
        error: failsAttempt(kind) ? (data as Partial<TaskFailure> | null)?.message : undefined,
      }));
      // An event after the end is a retry, which takes the end's place.
      if (added.length > 0) events = [...events.filter(({ kind }) => !endsTask(kind)), ...added];
      goal = Math.min(goal, page.task.steps);
      after = page.after;
      this.records.set(address, page.task);
    }
    this.steps.set(address, events);
    this.#after.set(address, after);
  }
}
