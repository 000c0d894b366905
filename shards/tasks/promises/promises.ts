/**
 * Brings the values of promises to the tasks that wait for them. A worker begins a wait with a checkpoint. The home ends
 * it with another, which holds a copy of the value. So a task that has its value no longer depends on the stored one.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { RESOLVED } from '../../../lib/wire/checkpoint-names.js';
import type { Resolution } from '../../../lib/wire/promise.js';
import type { Query } from '../../live/control/query.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { neverServed } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Mark } from '../../stored/marks/mark.js';
import { groupOf, type PromiseWait, Waits } from '../index/promise-waits.js';
import type { PromiseHooks, TaskIndex } from '../index/task-index.js';
import type { KeptServices } from '../kept/kept-writer.js';
import { hasEnded } from '../life/life.js';
import { bodyOf } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { type StoredValue, type ValueListener, type ValueState, Values } from './values.js';

export interface PromiseHost {
  /** See `Tasks.servedIndex`. */
  servedIndex(mailbox: string): TaskIndex;
  /** The task needs a call of `deliver`. */
  onDue(task: Task): void;
}

export class Promises implements PromiseHooks, ValueListener {
  readonly values: Values;
  readonly waits: Waits = new Waits();
  readonly #host: PromiseHost;
  /** The ids of the waits that may have a value. An id stays until its wait has ended safely, or the value is gone. */
  readonly #due = new Map<Task, Set<string>>();

  constructor(tasks: KeptServices, host: PromiseHost) {
    this.values = new Values(tasks, this);
    this.#host = host;
  }

  async resolve(query: Query<'resolve'>): Promise<Resolution> {
    const { mailbox, name, tenant, excludesTenants, owner, token, digest, ttl, body } = query;
    const { home, now: at } = this.#host.servedIndex(mailbox);
    if (home.isUnserved && !query.waitForWorker) throw neverServed(mailbox);
    const state = {
      group: groupOf(tenant),
      name,
      excludesTenants,
      owner,
      token,
      digest,
      at,
      expiresAt: at + ttl,
    };
    const waits = [...this.waits.for(home, state)];
    // The value would be confirmed, and reach none of the tasks that its sender has in mind.
    if (excludesTenants && waits.length > 0 && waits.every(({ task }) => task.record.tenant !== undefined))
      throw new FlowbusError(
        'BAD_OPTION',
        `Only tasks of tenants wait for the promise ${name}. Pass the tenant that the value is for, or allTenants.`,
      );
    const data = Buffer.from(body.data, 'base64');
    const first = await this.values.add(home, state, { encoding: body.encoding, data });
    return { duplicate: first.token !== token || first.owner !== owner, expiresAt: first.expiresAt };
  }

  applied(task: Task, mark: Mark, entry: MailboxEntry): void {
    if (mark.fresh) {
      this.forget(task);
      return;
    }
    const wait = this.waits.apply(task, mark, entry);
    if (wait !== null && this.#valueFor(wait) !== undefined) this.#setDue(wait);
  }

  forget(task: Task): void {
    this.waits.forget(task);
    this.#due.delete(task);
  }

  isDue(task: Task): boolean {
    return this.#due.has(task);
  }

  deliver(index: TaskIndex, task: Task): void {
    const due = this.#due.get(task);
    if (due === undefined || hasEnded(task.record)) return;
    for (const id of due) {
      const wait = this.waits.find(task, RESOLVED + id);
      const value = wait && this.#valueFor(wait);
      if (value !== undefined) {
        const checkpoint = { name: RESOLVED + id, ms: 0, midText: true } as const;
        index.addEvent(task, {
          kind: 'checkpoint',
          from: value.state.owner,
          checkpoint,
          body: bodyOf(value.entry),
        });
      }
      // The journal may yet refuse the event that has ended the wait.
      else if (task.writes.length === 0) due.delete(id);
    }
    if (due.size === 0) this.#due.delete(task);
  }

  onValue(home: Home, state: ValueState): void {
    home.dormant?.resolved(state.name);
    for (const wait of this.waits.for(home, state)) {
      this.#setDue(wait);
      this.#host.onDue(wait.task);
    }
  }

  isOwed(home: Home, state: ValueState): boolean {
    if (home.dormant?.awaits(state.name)) return true;
    const waits = this.waits.for(home, state).values();
    return waits.some((wait) => endsWait(state, wait) && !hasEnded(wait.task.record));
  }

  #setDue({ task, id }: PromiseWait): void {
    this.#due.getOrInsertComputed(task, () => new Set()).add(id);
  }

  /** The earlier of its tenant's value and the one for all tenants. */
  #valueFor(wait: PromiseWait): StoredValue | undefined {
    const { task, groups, name } = wait;
    return groups
      .flatMap((group) => this.values.find(task.home, { group, name })?.stored ?? [])
      .filter(({ state }) => endsWait(state, wait))
      .sort((a, b) => a.state.at - b.state.at)[0];
  }
}

/** A value counts if it is meant for the task, has not expired before the wait, and has come by its timeout. */
function endsWait(value: ValueState, { task, at, until }: PromiseWait): boolean {
  if (value.excludesTenants && task.record.tenant !== undefined) return false;
  return at < value.expiresAt && (until === null || value.at <= Math.max(at, until));
}
