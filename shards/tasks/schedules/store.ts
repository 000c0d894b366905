import type { Body } from '../../../lib/wire/task.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import { Listing } from '../../base/queues/listing.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { KeptTable } from '../kept/kept-table.js';
import { bodyOf, NO_BODY } from '../life/messages.js';
import { keyOf, Schedule, type State } from './schedule.js';

/** A shard remembers this many removed schedules, for this long (ms). */
const MAX_TOMBSTONES = 20_000;
const TOMBSTONE_AGE = 30 * 86_400_000;
/** The clocks of nodes may differ by this much (ms). */
export const CLOCK_SKEW = 5000;

type Name = Pick<State, 'name' | 'owner'>;

export class ScheduleStore extends KeptTable<Name, State, Schedule> {
  /** The active schedules, by the time of their next try. */
  readonly due = new DeadlineHeap<Schedule>();
  /** The schedules that exist. */
  readonly listing = new Listing<Schedule, Partial<Record<'to' | 'owner' | 'tenant', string | undefined>>>();
  /** By subject and mailbox. Includes those whose first write is under way. */
  readonly #counts = new Map<string, Map<string, number>>();

  protected keyOf({ name, owner }: Name, home: Home): string {
    return keyOf({ name, to: home.notice.name, owner });
  }

  protected create(home: Home, key: string): Schedule {
    return new Schedule(home, key);
  }

  protected takes({ stored }: Schedule, { version }: State): boolean {
    return version > (stored?.state.version ?? 0);
  }

  protected index(schedule: Schedule, before: Schedule['stored']): number {
    if (before !== null && before.state.status !== 'removed')
      this.#count(schedule.home, before.state.subject, -1);
    this.due.delete(schedule);
    schedule.lateReason = null;
    if (schedule.state === null) {
      this.listing.delete(schedule);
      return (schedule.stored?.state.version ?? 0) + TOMBSTONE_AGE;
    }
    const { status, owner, subject, nextAt, version } = schedule.state;
    this.listing.set(schedule, schedule.key, {
      to: schedule.home.notice.name,
      owner,
      tenant: schedule.tenant,
    });
    this.#count(schedule.home, subject, 1);
    // A state from the future may be from a clock that has been corrected since, so the runner looks at it now.
    if (status === 'active') this.due.push(schedule, version > Date.now() + CLOCK_SKEW ? 0 : nextAt);
    return Number.POSITIVE_INFINITY;
  }

  /** By mailbox: how many schedules a subject has. */
  countsOf(subject: string): ReadonlyMap<string, number> {
    return this.#counts.get(subject) ?? new Map();
  }

  /** Resolves when the state is safe. Without a `template`, the schedule keeps the one that it has. */
  async write(schedule: Schedule, state: Omit<State, 'version'>, template?: Body): Promise<void> {
    const { home, stored } = schedule;
    const known = stored ? bodyOf(stored.entry) : NO_BODY;
    const body = template ?? known;
    const version = Math.max(Date.now(), (stored?.state.version ?? 0) + 1);
    // A full mailbox must still record runs, and take a pause or a removal.
    const payer = body.data.length > known.data.length ? state.owner : null;
    const isNew = schedule.state === null;
    const written = this.put(schedule, { ...state, version }, body, payer);
    if (isNew) this.#count(home, state.subject, 1);
    await written.finally(() => isNew && this.#count(home, state.subject, -1));
    while (this.expiries.size > MAX_TOMBSTONES) this.drop(this.expiries.peek()!);
  }

  /** Call this after the clock was set back. */
  reindex(): void {
    for (const schedules of this.byHome.values())
      for (const schedule of schedules.values()) this.set(schedule, schedule.stored);
  }

  #count({ notice: { name } }: Home, subject: string, change: 1 | -1): void {
    const counts = this.#counts.get(subject) ?? new Map<string, number>();
    this.#counts.set(subject, counts.set(name, (counts.get(name) ?? 0) + change));
    if (counts.get(name) === 0) counts.delete(name);
    if (counts.size === 0) this.#counts.delete(subject);
  }
}
