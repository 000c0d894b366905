/**
 * The named budgets, on the shard that has their mailbox. rules.ts decides each change, and counter.ts indexes its message.
 * Requests come from tasks/spending/named-budgets.ts and from clients, through connections/budget-calls.ts.
 */
import { isDeepStrictEqual } from 'node:util';
import { FlowbusError } from '../../../lib/errors.js';
import { keptMarkOf } from '../../../lib/wire/task-mark.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import {
  BUDGETS_MAILBOX,
  type BudgetOutcome,
  type Limit,
  type Report,
} from '../../live/control/queries/budgets.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { copyIsAway, notServedHere, unavailable } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { KeptWriter } from '../kept/kept-writer.js';
import type { TaskPart } from '../kept/parts.js';
import { NO_BODY } from '../life/messages.js';
import type { Tasks } from '../tasks.js';
import { Counter, type State, type Stored } from './counter.js';
import { BudgetList } from './list.js';
import { judge, type Portion, refusalOfTask, type Totals, usedOf, withLimit } from './rules.js';

/** For each owner and tenant, so that one tenant cannot take the room of the others. */
const MAX_BUDGETS = 100_000;
/** The requests that may wait for one budget. */
const MAX_WAITING = 4096;
const EXPIRED_PER_CHECK = 2048;
/** No client can name this budget. A write to it proves that the removals before it are safe. */
const MARKER: Totals = { owner: '', name: '', tokens: 0, models: {} };

type Key = Pick<Totals, 'owner' | 'name'>;

export class Budgets implements TaskPart {
  readonly #tasks: Tasks;
  readonly #writer: KeptWriter;
  /** By `keyOf`. The bytes of the mailbox bound each map. A shard has two homes only while one replaces the other. */
  readonly #byHome = new Map<Home, Map<string, Counter>>();
  /** The stored budgets, by their tenant and then their owner. */
  readonly #byTenant = new Map<string | undefined, Map<string, Set<Counter>>>();
  readonly #list = new BudgetList();
  readonly #expiries = new DeadlineHeap<Stored>();

  constructor(tasks: Tasks) {
    this.#tasks = tasks;
    this.#writer = new KeptWriter(tasks);
    tasks.parts.add(this);
  }

  async answer({ op, request }: Query<'budget'>): Promise<Answer<'budget'>> {
    if (request.action === 'erase') return { op, ...(await this.#erase(request.tenant)) };
    const outcome = await this.#withLock(request, async (counter) => {
      if (request.action === 'limit') await this.#setLimit(counter, request);
      const mustWait = request.action === 'report' ? await this.#takeReport(counter, request) : undefined;
      return { budget: shown(counter, this.#now), mustWait };
    });
    return { op, ...outcome };
  }

  async list(query: Query<'budgets'>): Promise<Answer<'budgets'>> {
    const { home } = this.#tasks.servedIndex(BUDGETS_MAILBOX);
    const strides = this.#list.page(home, query, (counter) => shown(counter, this.#now));
    return { op: query.op, page: await this.#tasks.exchange.chores.run('listing budgets', strides) };
  }

  get #now(): number {
    return this.#tasks.exchange.wall.now();
  }

  async #withLock<T>(key: Key, work: (counter: Counter) => Promise<T>): Promise<T> {
    const counter = this.#open(this.#tasks.servedIndex(BUDGETS_MAILBOX).home, key);
    if (counter.lock.count >= MAX_WAITING)
      throw unavailable(`Too many calls wait for the budget ${key.name}.`);
    try {
      return await counter.lock.run(() => {
        if (!this.#has(counter, key)) throw notServedHere(BUDGETS_MAILBOX);
        if (counter.awaited !== null) throw copyIsAway(BUDGETS_MAILBOX);
        return work(counter);
      });
    } finally {
      this.#release(counter, key);
    }
  }

  /** Throws BUDGET_SPENT after it has stored the limit, because a lowered one must hold for the running tasks too. */
  async #setLimit(counter: Counter, limit: Limit): Promise<void> {
    const before = counter.totals;
    const totals = withLimit(before, limit, Math.max(before?.statedAt ?? 0, counter.submittedAt), this.#now);
    if (limit.declaredAt === undefined) counter.submittedAt = this.#now;
    const isNew = before === undefined;
    if (isNew && (this.#byTenant.get(limit.tenant)?.get(limit.owner)?.size ?? 0) >= MAX_BUDGETS)
      throw new FlowbusError(
        'TOO_MANY_BUDGETS',
        `An owner may have ${MAX_BUDGETS} named budgets for each tenant. Give the task a tenant, or use fewer names.`,
      );
    if ((['tokens', 'submitted', 'tenant'] as const).some((name) => totals[name] !== before?.[name]))
      await this.#write(counter, totals, undefined, isNew ? limit.owner : null);
    const refusal = refusalOfTask(totals);
    if (refusal) throw refusal;
  }

  /** A budget that was erased stays so, whatever its tasks still report. */
  async #takeReport(counter: Counter, report: Report): Promise<true | undefined> {
    if (counter.totals === undefined) return undefined;
    const known = counter.portionOf(report.task);
    const others = report.wish === undefined ? 0 : counter.reserved(this.#now, report.task);
    const { totals, share: portion, mustWait, refusal } = judge(counter.totals, known, report, others);
    const isIdle = portion.isConfirmed && portion.begun <= portion.ended && portion.guess === 0;
    // A repeated guess must be written too, because it ages from its write.
    if (known ? portion.guess > 0 || !isSame(known, portion) : !isIdle)
      await this.#write(counter, totals, portion);
    if (refusal) throw refusal;
    return mustWait;
  }

  async #erase(tenant: string): Promise<BudgetOutcome> {
    const counters = [...(this.#byTenant.get(tenant)?.values() ?? [])].flatMap((ofOwner) => [...ofOwner]);
    for (const key of counters.map(({ totals }) => totals!)) {
      await this.#withLock(key, async (counter) => this.#drop(counter));
      // A tenant may have many, and the shard has other work.
      await new Promise((resolve) => setImmediate(resolve));
    }
    await this.#withLock(MARKER, (counter) => this.#write(counter, MARKER));
    if (counters.length > 0) await this.#tasks.archive.deletions.eraseJournals();
    return { budget: null, erased: counters.length };
  }

  /** Resolves when the change is safe. Without a `payer`, even a full mailbox takes it. */
  #write(counter: Counter, totals: Totals, portion?: Portion, payer: string | null = null): Promise<void> {
    const state: State = {
      version: (counter.stored?.state.version ?? 0) + 1,
      at: this.#now,
      totals,
      share: portion,
    };
    return this.#writer.write(counter, { budget: state }, NO_BODY, payer, (entry, isRefused) => {
      if (entry === null) counter.awaited = isRefused ? null : state.version;
      else if (this.#byHome.has(counter.home)) this.entered(counter.home, entry);
    });
  }

  entered(home: Home, entry: MailboxEntry): boolean {
    if (home.notice.name !== BUDGETS_MAILBOX) return false;
    const state = keptMarkOf<State>('budget', entry.bytes, entry.start, entry.end);
    if (state === null) return false;
    const counter = this.#open(home, state.totals);
    // The journal may yet refuse this message, so the one before it must stay.
    if (counter.pendingWrite?.offset === entry.offset) counter.pendingWrite.entry = entry;
    else {
      this.#unlist(counter);
      counter.add(state, entry);
      const { tenant, owner } = counter.totals!;
      this.#byTenant.getOrInsert(tenant, new Map()).getOrInsert(owner, new Set()).add(counter);
      this.#list.update(counter);
    }
    return true;
  }

  close(home: Home): void {
    for (const counter of this.#byHome.get(home)?.values() ?? []) {
      this.#unlist(counter);
      this.#list.delete(counter);
      for (const one of counter.messages) this.#expiries.delete(one);
    }
    this.#byHome.delete(home);
  }

  check(): void {
    if (!this.#tasks.writer.isOpen) return;
    for (let left = EXPIRED_PER_CHECK; left > 0; left--) {
      const one = this.#expiries.pop(this.#now);
      if (one === null) return;
      const { counter, state } = one;
      if (one !== counter.stored) counter.remove(one);
      else {
        this.#drop(counter);
        this.#release(counter, state.totals);
      }
    }
  }

  /** Finds a budget, or makes an empty one. */
  #open(home: Home, key: Key): Counter {
    const counters = this.#byHome.getOrInsertComputed(home, () => new Map());
    return counters.getOrInsertComputed(keyOf(key), () => new Counter(home, this.#expiries));
  }

  /** False once its mailbox has moved. */
  #has(counter: Counter, key: Key): boolean {
    return this.#byHome.get(counter.home)?.get(keyOf(key)) === counter;
  }

  #release(counter: Counter, key: Key): void {
    const isEmpty = counter.stored === null && counter.lock.count === 0 && counter.awaited === null;
    if (isEmpty && this.#has(counter, key)) this.#byHome.get(counter.home)!.delete(keyOf(key));
  }

  #drop(counter: Counter): void {
    this.#unlist(counter);
    this.#list.delete(counter);
    for (const one of counter.messages) counter.remove(one);
  }

  #unlist(counter: Counter): void {
    if (counter.totals === undefined) return;
    const { tenant, owner } = counter.totals;
    const owners = this.#byTenant.get(tenant)!;
    owners.get(owner)!.delete(counter);
    if (owners.get(owner)!.size === 0) owners.delete(owner);
    if (owners.size === 0) this.#byTenant.delete(tenant);
  }
}

function keyOf({ owner, name }: Key): string {
  return `${owner}\n${name}`;
}

/** A stored portion lacks its undefined fields. */
function isSame(stored: Portion, portion: Portion): boolean {
  return isDeepStrictEqual({ run: undefined, ...stored }, portion);
}

function shown(counter: Counter, now: number): BudgetOutcome['budget'] {
  if (counter.totals === undefined) return null;
  const { name, owner, tenant, tokens, models } = counter.totals;
  return {
    name,
    owner,
    tenant,
    tokens,
    used: usedOf(counter.totals),
    reserved: counter.reserved(now),
    ...(refusalOfTask(counter.totals) && { spent: true }),
    models,
  };
}
