/** Counts the waiting tasks of each asker and tenant. */

import type { CountedMap } from '../../../lib/queues/counted-map.js';
import type { Backlog } from '../../../lib/telemetry/jobs.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Mailbox } from '../../stored/mailbox-queue/mailbox.js';
import { partyOf } from '../../stored/marks/mark.js';
import type { Task } from '../life/task.js';

const MAX_LISTED = 10;

/** Counts on demand, so that tasks pay nothing for it. */
export function* backlogOf(mailbox: Mailbox, byJob: CountedMap<number, Task>): Strides<Backlog | undefined> {
  const offsets = byJob.keys().filter((offset) => mailbox.isWaiting(offset));
  if (offsets.length === 0) return undefined;
  const counts = new Map<string, { asker: string | null; tenant: string | null; waiting: number }>();
  const jobs = mailbox.waiting - offsets.length;
  if (jobs > 0) counts.set('', { asker: null, tenant: null, waiting: jobs });
  for (const offset of offsets) {
    const task = byJob.get(offset);
    if (task === undefined) continue;
    const { asker, tenant = null } = partyOf(task.head);
    const name = JSON.stringify([asker, tenant]);
    if (!counts.has(name)) counts.set(name, { asker, tenant, waiting: 0 });
    counts.get(name)!.waiting++;
    yield;
  }
  const largest: Backlog['largest'][number][] = [];
  let others = 0;
  for (const count of counts.values()) {
    largest.splice(largest.findLastIndex(({ waiting }) => waiting >= count.waiting) + 1, 0, count);
    if (largest.length > MAX_LISTED) others += largest.pop()!.waiting;
    yield;
  }
  return { largest, others };
}
