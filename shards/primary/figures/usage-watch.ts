/** Runs in a shard, and keeps the `Usage` in its telemetry block up to date. */

import type { JsonCell } from '../../../lib/telemetry/json-cell.js';
import type { Strides } from '../../base/queues/chores.js';
import { partition } from '../../base/queues/partition.js';
import { C } from '../../base/telemetry/counters.js';
import {
  type CapabilityUsage,
  MAX_CAPABILITIES,
  MAX_FULLEST,
  MAX_METERED_QUOTAS,
  type QuotaUsage,
  type Usage,
} from '../../base/telemetry/usage.js';
import { NO_ORDERS } from '../../live/control/orders.js';
import type { Shard } from '../../serving/shard.js';
import type { Home } from '../../stored/mailboxes/home.js';

/** The pause between two scans grows by this with each mailbox or quota (ms), so that 100,000 are read every 10 s. */
const PAUSE_PER_MAILBOX = 0.1;

type UsageParts = Pick<Shard, 'exchange' | 'table' | 'mailboxes' | 'tasks' | 'quotas'>;

/** Keeps the `most` items with the highest rank, in order. Of equal ones, the earlier stays. */
function keepTop<Item>(top: Item[], item: Item, most: number, rank: (item: Item) => number): void {
  const at = partition(top.length, (i) => rank(top[i]) >= rank(item));
  top.splice(at, 0, item);
  if (top.length > most) top.pop();
}

export class UsageWatch {
  /** The least numbers of workers that `scale` actions ask for. */
  floors = NO_ORDERS.workers;
  readonly #parts: UsageParts;
  readonly #cell: JsonCell<Usage>;
  #dueAt = 0;

  constructor(parts: UsageParts, cell: JsonCell<Usage>) {
    this.#parts = parts;
    this.#cell = cell;
  }

  check(): void {
    if (performance.now() >= this.#dueAt)
      this.#parts.exchange.chores.background('scanning mailboxes', this.#scan());
  }

  *#scan(): Strides {
    const { exchange, table, tasks } = this.#parts;
    const mailboxes: Usage['mailboxes'][number][] = [];
    const capabilities: CapabilityUsage[] = [];
    let [count, bytes, spareBytes] = [0, 0, 0];
    for (const { home, notice } of table.inSlot(exchange.settings.slot)) {
      yield;
      if (home === null) continue;
      const { name, kind } = notice;
      const { part } = home.mailbox;
      count++;
      bytes += home.mailbox.bytes;
      spareBytes += home.mailbox.spareBytes;
      if (kind === 'copy' || home.isOfBus || home.role.isOutranked) continue;
      if (part > 0) keepTop(mailboxes, { name, part }, MAX_FULLEST, (one) => one.part);
      if (kind !== 'capability') continue;
      const capability = name.slice(`${kind}:`.length);
      const usage = { name: capability, needed: this.#needed(home, capability), done: tasks.doneIn(home) };
      keepTop(capabilities, usage, MAX_CAPABILITIES, (one) => one.needed);
    }
    const quotas: QuotaUsage[] = [];
    for (const { node, waiters, ...quota } of this.#parts.quotas.summaries()) {
      keepTop(quotas, quota, MAX_METERED_QUOTAS, (one) => one.waiting + one.running + one.used.requests);
      count++;
      yield;
    }
    const journal = this.#parts.mailboxes.liveBytes * (1 - spareBytes / Math.max(1, bytes));
    const limit = exchange.counters[C.archiveLimit];
    const archive = limit > 0 ? { bytes: exchange.counters[C.archiveBytes], limit } : undefined;
    const losses = {
      archiveLosses: tasks.archive.repair.losses,
      damagedMailboxes: this.#parts.mailboxes.damage?.lostNames,
    };
    const usage = { journal, archive, ...losses, mailboxes, capabilities, quotas, models: tasks.models };
    while (!this.#cell.write(usage) && capabilities.length > 0) capabilities.pop();
    this.#dueAt = performance.now() + count * PAUSE_PER_MAILBOX;
  }

  #needed({ mailbox, notice }: Home, capability: string): number {
    const floors = this.floors.filter((floor) => floor.capability === capability).map(({ count }) => count);
    return Math.max(
      mailbox.workersNeeded(this.#parts.mailboxes.withholding.isPaused(notice.name)),
      ...floors,
    );
  }
}
