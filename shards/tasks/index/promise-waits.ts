/** The open waits for promises. They follow from the checkpoints of their tasks, so a restart or a takeover finds them again. */
import { hash } from 'node:crypto';
import { AWAITED } from '../../../lib/wire/checkpoint-names.js';
import { type Awaited, promiseEventOf } from '../../../lib/wire/promise-waits.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Mark } from '../../stored/marks/mark.js';
import { jsonOf } from '../life/messages.js';
import type { Task } from '../life/task.js';

export interface PromiseWait extends Awaited {
  readonly task: Task;
  /** See `promiseEventOf`. */
  readonly id: string;
  /** When it began. */
  readonly at: number;
  /** The groups whose values it takes. */
  readonly groups: readonly string[];
}

const NONE: ReadonlySet<PromiseWait> = new Set();

/** Names the values of a tenant, or those for all tenants. It is a digest, because a tombstone keeps it after the tenant's erasure. */
export function groupOf(tenant: string | undefined): string {
  return tenant === undefined ? '' : hash('sha256', tenant, 'base64url').slice(0, 22);
}

export class Waits {
  /** The limit on a task's events bounds both maps. */
  readonly #byTask = new Map<Task, Map<string, PromiseWait>>();
  readonly #byValue = new Map<string, Set<PromiseWait>>();

  /** The waits that a value of this group and name would end. */
  for(home: Home, { group, name }: { group: string; name: string }): ReadonlySet<PromiseWait> {
    return this.#byValue.get(keyOf(home, group, name)) ?? NONE;
  }

  /** Finds a wait by the name of any of its checkpoints. Undefined if it has ended, or an event that ends it is being stored. */
  find(task: Task, name: string): PromiseWait | undefined {
    const id = promiseEventOf(name)?.id ?? '';
    const ends = ({ fresh, checkpoint }: Mark): boolean =>
      fresh === true || (checkpoint !== undefined && promiseEventOf(checkpoint.name)?.id === id);
    return task.writes.some(({ mark }) => ends(mark)) ? undefined : this.#byTask.get(task)?.get(id);
  }

  /** Takes each safe checkpoint. Returns the wait that it begins, if any. */
  apply(task: Task, { checkpoint, task: { updatedAt: at } }: Mark, entry: MailboxEntry): PromiseWait | null {
    const event = promiseEventOf(checkpoint!.name);
    if (event === null) return null;
    const { id } = event;
    const known = this.#byTask.get(task)?.get(id);
    if (known !== undefined) this.#delete(known);
    const awaited = event.prefix === AWAITED ? awaitedIn(entry) : null;
    if (awaited === null) return null;
    const wait = { ...awaited, task, id, at, groups: [...new Set(['', groupOf(task.record.tenant)])] };
    this.#byTask.getOrInsertComputed(task, () => new Map()).set(id, wait);
    for (const key of keysOf(wait)) this.#byValue.getOrInsertComputed(key, () => new Set()).add(wait);
    return wait;
  }

  forget(task: Task): void {
    for (const wait of this.#byTask.get(task)?.values() ?? NONE) this.#delete(wait);
  }

  #delete(wait: PromiseWait): void {
    const ofTask = this.#byTask.get(wait.task)!;
    if (ofTask.delete(wait.id) && ofTask.size === 0) this.#byTask.delete(wait.task);
    for (const key of keysOf(wait)) {
      const waits = this.#byValue.get(key)!;
      if (waits.delete(wait) && waits.size === 0) this.#byValue.delete(key);
    }
  }
}

function keyOf({ number }: Home, group: string, name: string): string {
  return `${number} ${group} ${name}`;
}

function keysOf({ task, groups, name }: PromiseWait): string[] {
  return groups.map((group) => keyOf(task.home, group, name));
}

/** Null unless the checkpoint holds a wait. A worker can store any bytes under any name. */
function awaitedIn(entry: MailboxEntry): Awaited | null {
  try {
    const { name, until } = jsonOf<{ value: Awaited }>(entry).value;
    return typeof name === 'string' && name !== ''
      ? { name, until: Number.isFinite(until) ? until : null }
      : null;
  } catch {
    return null;
  }
}
