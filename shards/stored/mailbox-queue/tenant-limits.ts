/**
 * Limits how many tasks of one asker and tenant run at a time. A job takes one of its tenant's *places* with its lease.
 * While all places are taken, the tenant's queues take no turns in their lanes, so no delivery has to skip them.
 *
 * The limits have no record of their own. Each job brings its value, and a restart or a takeover restores the leases.
 *
 *   leased ─▶ has a place ─handler waits─▶ idle ─wait is over─▶ in line ─▶ has a place
 */
import type { Party } from './party.js';

/** The part of a `MailboxEntry` that limits need. */
interface Job {
  party: Party | null;
  readonly offset: number;
  readonly readyAt: number;
  readonly clockShift: number;
}

export interface LimitListener {
  /** Milliseconds since the epoch, without clock changes. */
  now(): number;
  /** Whether the mailbox may still load jobs of any tenant, so that no limit may end. */
  hasUnloaded(): boolean;
  /** `limit.isFull` has changed. */
  onChange(limit: TenantLimit): void;
}

/** The limits of one mailbox. Each lasts as long as it has a job. */
export class TenantLimits {
  /** The jobs in the lanes that exceed the free places of their tenants. */
  excess = 0;
  readonly listener: LimitListener;
  readonly #byName = new Map<string, TenantLimit>();

  constructor(listener: LimitListener) {
    this.listener = listener;
  }

  /** Replaces the party of a new job, which has a `concurrency`, with the limit that its tenant's jobs share. */
  add(entry: Job): void {
    const party = entry.party!;
    const limit = this.#byName.getOrInsertComputed(nameOfParty(party), () => new TenantLimit(party, this));
    entry.party = limit;
    limit.jobs++;
    if (!party.isRetry) limit.set(party, entry.offset);
  }

  /** Call this for each message that leaves the mailbox. */
  remove(entry: Job): void {
    const limit = limitOf(entry);
    if (limit !== null) this.release(limit);
  }

  release(limit: TenantLimit): void {
    if (--limit.jobs === 0 && !this.listener.hasUnloaded()) this.#byName.delete(limit.name);
  }

  dropUnused(): void {
    for (const { name, jobs } of this.#byName.values()) if (jobs === 0) this.#byName.delete(name);
  }
}

/** Neither an agentId nor a tenant has a control character. */
export function nameOfParty({ asker, tenant = '' }: Party): string {
  return `${asker}\n${tenant}`;
}

function timeOfLimit({ declaredAt, createdAt = 0 }: Party): number {
  return declaredAt ?? createdAt;
}

export class TenantLimit implements Party {
  readonly asker: string;
  readonly tenant: string | undefined;
  readonly name: string;
  concurrency: number;
  /** Its jobs in any state, and the places that outlast theirs. */
  jobs = 0;
  isFull = false;
  /** When it last got a free place. The age of its jobs counts from then. */
  openedAt: number;
  readonly #limits: TenantLimits;
  /** The job that has set `concurrency`. */
  #setBy: Party | null = null;
  #setByOffset = 0;
  #running = 0;
  #queued = 0;
  /** Its portion of `TenantLimits.excess`. */
  #excess = 0;
  /** The leased jobs whose handlers only wait. Null until the first, like `#line`. */
  #idle: Set<Job> | null = null;
  /** The leased jobs that need a place again, oldest first, each with its callbacks. They go before all new jobs. */
  #line: Map<Job, Set<() => void>> | null = null;

  constructor(party: Party, limits: TenantLimits) {
    this.asker = party.asker;
    this.tenant = party.tenant;
    this.name = nameOfParty(party);
    this.concurrency = party.concurrency!;
    this.openedAt = limits.listener.now();
    this.#limits = limits;
  }

  /** The newest job decides, in whatever order a restart brings the jobs back. A schedule's run is as old as its declaration. */
  set(party: Party, offset: number): void {
    const known = this.#setBy;
    const goesByTime = known !== null && (party.declaredAt ?? known.declaredAt) !== undefined;
    if (goesByTime ? timeOfLimit(party) < timeOfLimit(known) : offset < this.#setByOffset) return;
    this.#setBy = party;
    this.#setByOffset = offset;
    this.concurrency = party.concurrency!;
    this.#update();
  }

  /** A job has entered (1) or left (-1) the lanes. */
  countQueued(change: 1 | -1): void {
    this.#queued += change;
    this.#countExcess();
  }

  /** A lease that is restored takes a place even beyond the limit, because its handler runs already. */
  beginLease(): void {
    this.#running++;
    this.#update();
  }

  endLease(entry: Job): void {
    this.#vacate(entry);
    this.#update();
  }

  /** Keeps the place of a leased job beyond its lease, until the result is called. Null if the job has no place. */
  keepPlace(entry: Job): (() => void) | null {
    if (this.#idle?.has(entry) || this.#line?.has(entry)) return null;
    let isKept = true;
    this.jobs++;
    this.beginLease();
    return () => {
      if (!isKept) return;
      isKept = false;
      this.#running--;
      this.#update();
      this.#limits.release(this);
    };
  }

  /** The handler of a leased job begins or ends a wait. */
  setIdle(entry: Job, isIdle: boolean): void {
    if (isIdle === (this.#idle?.has(entry) ?? false)) return;
    this.#vacate(entry);
    if (isIdle) this.#idle = (this.#idle ?? new Set<Job>()).add(entry);
    else this.#line = (this.#line ?? new Map<Job, Set<() => void>>()).set(entry, new Set());
    this.#update();
  }

  /** The callbacks for the moment at which the job leaves the line, for any reason. Undefined unless it is in line. */
  callbacksOf(entry: Job): Set<() => void> | undefined {
    return this.#line?.get(entry);
  }

  #vacate(entry: Job): void {
    if (!this.#idle?.delete(entry) && !this.#leaveLine(entry)) this.#running--;
  }

  #leaveLine(entry: Job): boolean {
    for (const callback of this.callbacksOf(entry) ?? []) callback();
    return this.#line?.delete(entry) ?? false;
  }

  #update(): void {
    for (; this.#line?.size && this.#running < this.concurrency; this.#running++)
      this.#leaveLine(this.#line.keys().next().value!);
    this.#countExcess();
    const isFull = this.#running >= this.concurrency;
    if (isFull === this.isFull) return;
    const { listener } = this.#limits;
    this.isFull = isFull;
    if (!isFull) this.openedAt = listener.now();
    listener.onChange(this);
  }

  #countExcess(): void {
    const excess = Math.max(0, this.#queued - Math.max(0, this.concurrency - this.#running));
    this.#limits.excess += excess - this.#excess;
    this.#excess = excess;
  }
}

export function limitOf({ party }: Job): TenantLimit | null {
  return party instanceof TenantLimit ? party : null;
}

/** Whether all places of the job's tenant are taken. */
export function isAtLimit(entry: Job): boolean {
  return limitOf(entry)?.isFull === true;
}

/** When the age of a waiting job begins, without clock changes. Infinity while it waits for its tenant. */
export function ageBeginOf(entry: Job): number {
  const limit = limitOf(entry);
  const readyAt = entry.readyAt - entry.clockShift;
  if (limit === null) return readyAt;
  return limit.isFull ? Number.POSITIVE_INFINITY : Math.max(readyAt, limit.openedAt);
}
