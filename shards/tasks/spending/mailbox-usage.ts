/**
 * Sums the usage of a mailbox's tasks, a batch at a time, in the order of lists. Each task counts with its own calls.
 * So a tree counts once, and a subtask counts for its own tenant, even if it has outlived its root.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { Semaphore } from '../../../lib/queues/semaphore.js';
import { UsageSums } from '../../../lib/wire/usage-sums.js';
import type { Chores, Strides } from '../../base/queues/chores.js';
import type { Answer, Query } from '../../live/control/query.js';
import {
  addOwnUsage,
  BATCH,
  type OwnUsage,
  ownUsageOf,
  type UsageBatch,
} from '../../stored/archive/own-usage.js';
import { compare, type Place } from '../../stored/archive/search.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import type { TaskIndex } from '../index/task-index.js';

const MAX_WAITING = 256;
const TASKS_PER_STRIDE = 64;
/** A cursor reaches the client, and may end at another asker's task. So it has only the start of that address. */
const CURSOR_DIGITS = 12;

interface UsageParts {
  readonly exchange: { readonly chores: Chores };
  readonly archive: { usage(query: Query<'usage'>): Promise<UsageBatch> };
  allLoaded(mailbox: string): Promise<void>;
  servedIndex(mailbox: string): TaskIndex;
}

export class MailboxUsage {
  readonly #tasks: UsageParts;
  /** The archive's thread gets one batch at a time, so that its writes come in between. */
  readonly #lock = new Semaphore(1);

  constructor(tasks: UsageParts) {
    this.#tasks = tasks;
  }

  async answer(query: Query<'usage'>): Promise<Answer<'usage'>> {
    await this.#tasks.allLoaded(query.mailbox);
    if (this.#lock.count >= MAX_WAITING)
      throw new FlowbusError('OVERLOADED', 'Too many sums of usage are being made. Try again.');
    return this.#lock.run(async () => {
      const { exchange, archive } = this.#tasks;
      const index = this.#tasks.servedIndex(query.mailbox);
      // A task has its row before it leaves the memory. So with the memory first, no task slips through.
      const inMemory = await exchange.chores.run('summing usage', usageInMemory(index, query));
      const archived = await archive.usage({ ...query, since: inMemory.last?.createdAt ?? query.since });
      if (this.#tasks.servedIndex(query.mailbox) !== index) throw notServedHere(query.mailbox);
      return exchange.chores.run('summing usage', sumOfBatches(query, inMemory, archived));
    });
  }
}

function* usageInMemory({ lists, byAddress }: TaskIndex, query: Query<'usage'>): Strides<UsageBatch> {
  const { since = 0, until } = query;
  const found: OwnUsage[] = [];
  let last: Place | null = query.last ?? (until === undefined ? null : { createdAt: until - 1, address: '' });
  for (let seen = 0; seen < BATCH.tasks && found.length < BATCH.found; seen += TASKS_PER_STRIDE) {
    const records = lists.of(null)!.behind(last, TASKS_PER_STRIDE);
    for (const { address, createdAt, usage } of records) {
      if (createdAt < since) return { found, last: null };
      const task = usage && byAddress.get(address);
      const own = task && ownUsageOf(query, task.head, task.tallies?.all.get(address)?.tally.models);
      if (own) found.push(own);
    }
    if (records.length < TASKS_PER_STRIDE) return { found, last: null };
    last = records.at(-1)!;
    yield;
  }
  return { found, last };
}

/** Sums the tasks as far as both batches reach. One that is in both counts as the memory has it. */
export function* sumOfBatches(
  query: Query<'usage'>,
  inMemory: UsageBatch,
  archived: UsageBatch,
): Strides<Answer<'usage'>> {
  const sums = new UsageSums(query.by);
  let [last = null] = [inMemory.last, archived.last].filter((end) => end !== null).sort(compare);
  const tasks = [...inMemory.found, ...archived.found].sort(compare);
  for (const [i, task] of tasks.entries()) {
    if (last !== null && compare(task, last) > 0) break;
    if (i > 0 && compare(task, tasks[i - 1]) === 0) continue;
    addOwnUsage(sums, query, task);
    if (sums.bytes >= query.room) last = task;
    yield;
  }
  const end = last && { createdAt: last.createdAt, address: last.address.slice(0, CURSOR_DIGITS) };
  const { completeSince = 0 } = archived;
  return {
    op: query.op,
    rows: sums.rows,
    last: end,
    ...(completeSince > (query.since ?? 0) && { completeSince }),
  };
}
