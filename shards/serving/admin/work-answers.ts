/** Answers the queries of queries/work.ts for one shard, and merges the summaries of several. */
import { FlowbusError } from '../../../lib/errors.js';
import { insideOf } from '../../../lib/security/admin-rights.js';
import { isInTrouble, type WorkRow } from '../../../lib/telemetry/work.js';
import { mailboxOfTask, TASK_STATES, topicOfTarget } from '../../../lib/wire/task.js';
import type { Strides } from '../../base/queues/chores.js';
import type { WaitOf } from '../../live/control/queries/work.js';
import type { Answer, QueryTo } from '../../live/control/query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { noOutcomes, type Outcomes, summaryOf } from '../../stored/archive/outcomes.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import { Role } from '../../stored/mailboxes/role.js';
import type { TaskIndex } from '../../tasks/index/task-index.js';
import { noCounts } from '../../tasks/index/task-lists.js';
import { isWorking } from '../../tasks/life/life.js';
import type { Quotas } from '../../tasks/quotas/quotas.js';
import { troubleOf, waitingOf } from '../../tasks/reading/waiting.js';
import type { Tasks } from '../../tasks/tasks.js';
import { Shortlist } from './activity-pages.js';

/** Together they must fit into one answer between shards. */
const MAX_ROWS = 200;
const MAX_QUOTA_WAITS = 40;

export interface WorkParts {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly mailboxes: Pick<Mailboxes, 'isOpen' | 'withholding'>;
  readonly tasks: Pick<Tasks, 'archive' | 'findIndex' | 'allLoaded'>;
  readonly quotas: Quotas;
}

type Summary = Answer<'work' | 'task-waits'> & { op: 'work' };

export async function answerWork(
  parts: WorkParts,
  query: QueryTo<'work'>,
): Promise<Answer<'work' | 'task-waits'>> {
  const { exchange, mailboxes, tasks } = parts;
  exchange.tick();
  if (query.op === 'task-waits') return exchange.chores.run('explaining waits', waitsOf(parts, query));
  await tasks.allLoaded();
  const outcomes = mailboxes.isOpen ? await tasks.archive.outcomes() : new Map();
  const summary = await exchange.chores.run('summing up tasks', summarize(parts, query, outcomes));
  // A node without a journal can still be the home of quotas.
  if (!mailboxes.isOpen && summary.quotas.length === 0) throw new FlowbusError('NO_JOURNAL');
  return summary;
}

function* waitsOf(
  { table, mailboxes, tasks, quotas }: WorkParts,
  query: QueryTo<'work'> & { op: 'task-waits' },
): Strides<Answer<'work' | 'task-waits'>> {
  const waits: WaitOf[] = [];
  const workers = new Map<string, string | null>();
  for (const { address, state, worker } of query.tasks) {
    const home = table.named(mailboxOfTask(address) ?? '')?.home;
    const index = home && tasks.findIndex(home);
    const task = index?.byAddress.get(address);
    const waiting = task && waitingOf(index!, task, mailboxes.withholding.isPaused(task.record.to));
    if (waiting) waits.push({ of: address, waiting });
    else if (isWorking({ state })) workers.set(address, worker);
    yield;
  }
  if (workers.size > 0)
    yield* quotas.forEachWaitingTask((of, agentId, waiting) => {
      // The worker of an earlier attempt may still stand in line.
      if (workers.get(of) === agentId && workers.delete(of)) waits.push({ of, waiting });
    });
  return { op: 'task-waits', waits };
}

/** `outcomes` is null if the archive has not answered. */
function* summarize(
  parts: WorkParts,
  { scope }: QueryTo<'work'> & { op: 'work' },
  outcomes: ReadonlyMap<string, Outcomes> | null,
): Strides<Summary> {
  const { exchange, table, tasks } = parts;
  const { slot, node } = exchange.settings;
  const isInside = insideOf(scope);
  const first = new Shortlist(MAX_ROWS, byUrgency);
  const totals = noCounts();
  let found = 0;
  let isComplete = outcomes !== null;
  for (const { home } of table.inSlot(slot)) {
    yield;
    if (home === null || !isInside(home.notice.pattern)) continue;
    const { name } = home.notice;
    const index = tasks.findIndex(home);
    if (home.role === Role.restoring) isComplete = false;
    if (home.role === Role.restoring || !(index || outcomes?.has(name))) continue;
    const row = rowOf(parts, name, index, outcomes?.get(name) ?? noOutcomes());
    if (TASK_STATES.every((state) => row.counts[state] === 0)) continue;
    for (const state of TASK_STATES) totals[state] += row.counts[state];
    first.add(row);
    found++;
  }
  const quotas = new Map<string, WaitOf>();
  yield* parts.quotas.forEachWaitingTask((task, _agentId, waiting) => {
    const of = mailboxOfTask(task);
    if (of === null || quotas.has(of) || quotas.size === MAX_QUOTA_WAITS) return;
    if (table.named(of) && isInside(topicOfTarget(of))) quotas.set(of, { of, waiting });
  });
  const rows = first.page();
  const missing = isComplete ? [] : [exchange.gateway ? `${slot}@${node}` : `${slot}`];
  return {
    op: 'work',
    page: { rows, omitted: found - rows.length, totals, missing },
    quotas: [...quotas.values()],
  };
}

function rowOf(
  { exchange, mailboxes }: WorkParts,
  to: string,
  index: TaskIndex | undefined,
  outcomes: Outcomes,
): WorkRow {
  const { waiting, working, asking } = index?.lists.of(null)?.counts ?? noCounts();
  const { causes = [], lastError } = index ? troubleOf(index, mailboxes.withholding.isPaused(to)) : {};
  const ended = summaryOf(outcomes, exchange.wall.now());
  const hasFailures =
    ended.failing || causes.some(({ reason }) => reason === 'breaker' || reason === 'backoff');
  return {
    to,
    counts: { ...noCounts(), ...outcomes.counts, waiting, working, asking },
    causes,
    ...ended,
    lastError: hasFailures ? (lastError ?? ended.lastError) : null,
  };
}

/** Trouble comes first, and capabilities before agents. Counts are ignored, so that rows keep their places. */
export function byUrgency(a: WorkRow, b: WorkRow): number {
  const rankOf = (row: WorkRow): number => (isInTrouble(row) ? 0 : 2) + Number(row.to.startsWith('agent:'));
  return rankOf(a) - rankOf(b) || (a.to < b.to ? -1 : 1);
}

export function mergeWork(parts: readonly Summary[], missing: readonly string[]): Summary {
  const first = new Shortlist(MAX_ROWS, byUrgency);
  const totals = noCounts();
  let found = 0;
  for (const { page } of parts) {
    for (const row of page.rows) first.add(row);
    for (const state of TASK_STATES) totals[state] += page.totals[state];
    found += page.rows.length + page.omitted;
  }
  const rows = first.page();
  const quotas = parts.flatMap((part) => part.quotas).slice(0, MAX_QUOTA_WAITS);
  return { op: 'work', page: { rows, omitted: found - rows.length, totals, missing }, quotas };
}
