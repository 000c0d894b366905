/**
 * Routes the jobs that must run on one host. Such a job waits in its lane like any other. If its host has no room when
 * its turn comes, it moves to a queue of that host, and keeps its key. So no delivery has to search past it.
 *
 * No delivery looks at all hosts either. A host without room drops out of the rotations, and returns when a lease of
 * one of its workers ends. `review` notices the rarer changes, such as the end of a pause.
 */
import type { Balance } from '../../../lib/wire/control.js';
import { LANE_COUNT } from '../../../lib/wire/frame.js';
import { AGENT_HOST } from '../../../lib/wire/sticky.js';
import { Balancer, COMPARED } from './balance.js';
import type { Consumer } from './consumer.js';
import { EntryList } from './entry-list.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';
import type { Refusals } from './refusals.js';
import { Rotation } from './rotation.js';
import { nameOfParty } from './tenant-limits.js';

/** The consumers that are not sticky share this host. No job waits for it. */
const NO_HOST = '';
/** A mailbox remembers when this many hosts have left. */
const MAX_DEPARTURES = 100_000;

export interface HostsOwner {
  balance(): Balance;
  refusals(): Refusals | null;
  /** Milliseconds since the epoch, without clock changes. */
  now(): number;
}

/** The jobs that wait for one host. The most urgent lane goes first, and its askers and tenants take turns. */
class HostQueue {
  size = 0;
  readonly #lanes = new Array<Rotation<EntryList> | null>(LANE_COUNT).fill(null);

  get first(): MailboxEntry {
    return this.#lanes.find((lane) => lane?.first)!.first!.head!;
  }

  add(entry: MailboxEntry): void {
    this.#lanes[entry.lane] ??= new Rotation(() => new EntryList());
    this.#lanes[entry.lane]!.join(nameOfParty(entry.party!)).append(entry);
    this.size++;
  }

  /** Also ends the turn of the job's asker or tenant. */
  remove(entry: MailboxEntry): void {
    const lane = this.#lanes[entry.lane]!;
    const party = nameOfParty(entry.party!);
    const jobs = lane.endTurn(party)!;
    jobs.remove(entry);
    if (jobs.head === null) lane.leave(party);
    this.size--;
  }
}

class Host {
  readonly name: string;
  readonly workers = new Balancer();
  /** Null while no job waits. */
  queue: HostQueue | null = null;

  constructor(name: string) {
    this.name = name;
  }
}

export class Hosts {
  readonly #owner: HostsOwner;
  /** Each has a worker or a waiting job. */
  readonly #byName = new Map<string, Host>();
  readonly #byWorker = new Map<Consumer, Host>();
  readonly #byJob = new Map<MailboxEntry, Host>();
  /** The hosts that may have room, and those among them for which jobs wait. */
  readonly #free = new Rotation<Host>(() => new Host(NO_HOST));
  readonly #due = new Rotation<Host>(() => new Host(NO_HOST));
  /** The workers that may have jobs in flight. */
  readonly #holders = new Set<Consumer>();
  /** When each host lost its last worker, oldest first. */
  readonly #departures = new Map<string, number>();
  readonly #createdAt: number;
  /** The number of workers of each kind, and the kind of the latest one to leave. */
  readonly #counts = { plain: 0, machine: 0, agent: 0 };
  #lastKind: Kind = 'plain';

  constructor(owner: HostsOwner) {
    this.#owner = owner;
    this.#createdAt = owner.now();
  }

  /** Whether the mailbox has workers of this kind. While it has no worker at all, the latest one counts. */
  areOn(kind: Exclude<Kind, 'plain'>): boolean {
    return this.#byWorker.size === 0 ? this.#lastKind === kind : this.#counts[kind] > 0;
  }

  get hasStickyWorkers(): boolean {
    return this.#byWorker.size > this.#counts.plain;
  }

  /** The job that has waited longest for its host. */
  get oldest(): MailboxEntry | null {
    return this.#byJob.keys().next().value ?? null;
  }

  /** A host without a worker for which jobs wait. */
  get missed(): string | undefined {
    return this.#byName.values().find(({ workers }) => workers.consumers.length === 0)?.name;
  }

  /** The workers with jobs in flight. */
  get holders(): ReadonlySet<Consumer> {
    for (const worker of this.#holders) if (worker.inFlight === 0) this.#holders.delete(worker);
    return this.#holders;
  }

  /** The worker may have jobs that `gave` has not heard of. */
  mayHold(worker: Consumer): void {
    this.#holders.add(worker);
  }

  workersOf(host: string): readonly Consumer[] {
    return this.#byName.get(host)?.workers.consumers ?? [];
  }

  /** Since when the host has no worker. Infinity while it has one. After a restart the time begins anew. */
  absentSince(host: string): number {
    if (this.workersOf(host).length > 0) return Number.POSITIVE_INFINITY;
    return this.#departures.get(host) ?? this.#createdAt;
  }

  /** The host in whose queue the job waits. */
  awaitedBy(entry: MailboxEntry): string | undefined {
    return this.#byJob.get(entry)?.name;
  }

  add(worker: Consumer): void {
    const host = this.#named(worker.sticky?.host ?? NO_HOST);
    host.workers.add(worker);
    this.#byWorker.set(worker, host);
    this.#holders.add(worker);
    this.#counts[kindOf(host)]++;
    this.#departures.delete(host.name);
    worker.onRoom = () => this.#wake(host);
    this.#wake(host);
  }

  remove(worker: Consumer): void {
    const host = this.#byWorker.get(worker)!;
    host.workers.remove(worker);
    this.#byWorker.delete(worker);
    this.#holders.delete(worker);
    this.#lastKind = kindOf(host);
    this.#counts[this.#lastKind]--;
    worker.onRoom = null;
    // Its first job may have waited for this worker, because the others had refused it.
    this.#wake(host);
    if (host.workers.consumers.length > 0) return;
    this.#departures.set(host.name, this.#owner.now());
    if (this.#departures.size > MAX_DEPARTURES)
      this.#departures.delete(this.#departures.keys().next().value!);
    this.#dropIfUnused(host);
  }

  /** Like `Balancer.pick`, for a job that may run anywhere. */
  pick(now: number): Consumer | null {
    const balance = this.#owner.balance();
    const full: Host[] = [];
    let left = balance === 'round-robin' ? 1 : COMPARED;
    let best: Consumer | null = null;
    for (const host of this.#free) {
      const worker = host.workers.pick(balance, now);
      if (worker === null) full.push(host);
      else if (best === null || worker.load < best.load) best = worker;
      if (worker !== null && (--left === 0 || worker.load === 0)) break;
    }
    for (const { name } of full) this.#free.takeOut(name);
    return best;
  }

  /** The worker has got a job, which ends its turn and that of its host. */
  gave(worker: Consumer): void {
    const host = this.#byWorker.get(worker);
    if (host === undefined) return;
    host.workers.gave(worker);
    this.#holders.add(worker);
    this.#free.endTurn(host.name);
  }

  /** The worker for a job that has left its lane. With null, the job now waits in the queue of its host. */
  route(entry: MailboxEntry, name: string, now: number): Consumer | null {
    const host = this.#named(name);
    const worker = host.queue === null ? this.#workerFor(entry, host, now) : null;
    if (worker !== null) return worker;
    host.queue ??= new HostQueue();
    host.queue.add(entry);
    entry.state = EntryState.forHost;
    this.#byJob.set(entry, host);
    this.#wake(host);
    return null;
  }

  /** A job in the queue of a host, and a worker there with room for it. The hosts take turns. */
  match(now: number): { entry: MailboxEntry; consumer: Consumer } | null {
    for (let host = this.#due.first; host !== undefined; host = this.#due.first) {
      const entry = host.queue!.first;
      const consumer = this.#workerFor(entry, host, now);
      if (consumer !== null) {
        this.#due.endTurn(host.name);
        return { entry, consumer };
      }
      this.#due.takeOut(host.name);
    }
    return null;
  }

  /** Takes a job out of the queue of its host. */
  endWait(entry: MailboxEntry): void {
    const host = this.#byJob.get(entry)!;
    this.#byJob.delete(entry);
    host.queue!.remove(entry);
    entry.state = EntryState.ready;
    if (host.queue!.size > 0) return;
    host.queue = null;
    this.#due.takeOut(host.name);
    this.#dropIfUnused(host);
  }

  /** Call this periodically. Returns whether a host gets another try. */
  review(): boolean {
    let isWoken = false;
    for (const [{ load, prefetch }, host] of this.#byWorker)
      if (load < prefetch && this.#wake(host)) isWoken = true;
    return isWoken;
  }

  /** A job that all workers of its host have refused goes to one of them, which then fails it. */
  #workerFor(entry: MailboxEntry, { workers }: Host, now: number): Consumer | null {
    const refusals = this.#owner.refusals();
    if (refusals?.has(entry) && refusals.hasCandidate(workers.consumers, entry))
      return workers.consumers.find((one) => refusals.isCandidate(one, entry) && one.mayTake(now)) ?? null;
    const { heir } = entry;
    const isHeirHere = heir !== null && this.#byWorker.get(heir)?.workers === workers;
    return isHeirHere && heir.mayTake(now) ? heir : workers.pick(this.#owner.balance(), now);
  }

  /** Returns false if the host was in its rotations already. */
  #wake(host: Host): boolean {
    const { name, queue, workers } = host;
    if (workers.consumers.length === 0) return false;
    const wasFull = this.#free.get(name) === undefined;
    const wasStalled = queue !== null && this.#due.get(name) === undefined;
    if (wasFull) this.#free.putBack(name, host);
    if (wasStalled) this.#due.putBack(name, host);
    return wasFull || wasStalled;
  }

  #named(name: string): Host {
    return this.#byName.getOrInsertComputed(name, () => new Host(name));
  }

  #dropIfUnused({ name, queue, workers }: Host): void {
    if (queue !== null || workers.consumers.length > 0) return;
    this.#byName.delete(name);
    this.#free.takeOut(name);
  }
}

/** Whether the workers of a host keep their tasks on a machine, with one agent, or not at all. */
type Kind = 'plain' | 'machine' | 'agent';

function kindOf({ name }: Host): Kind {
  return name === NO_HOST ? 'plain' : name.startsWith(AGENT_HOST) ? 'agent' : 'machine';
}
