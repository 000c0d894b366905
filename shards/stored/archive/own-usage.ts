/** Reads what archived tasks have used themselves, a batch at a time. The record of a root also has the usage below it. */
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { ByModel } from '../../../lib/wire/usage.js';
import { UsageSums } from '../../../lib/wire/usage-sums.js';
import type { Query } from '../../live/control/query.js';
import { askerOfTree, type Head } from '../marks/mark.js';
import { type Database, damage, type Text } from './database.js';
import { intactMark } from './intact.js';
import { contentOf, mailboxNamed } from './lookups.js';
import { framesIn, headOfRow, recordOfBytes, tagsOf } from './rows.js';
import type { Place } from './search.js';

export interface OwnUsage extends Place {
  readonly tenant: string | undefined;
  readonly asker: string;
  readonly models: ByModel;
}

/** Tasks in the order of lists. */
export interface UsageBatch {
  readonly found: OwnUsage[];
  /** The last task that was looked at. Null if none follows. */
  readonly last: Place | null;
  /** Of the archive: see `usageCompleteSince`. */
  readonly completeSince?: number | undefined;
}

/** A batch ends at any of these, so that tasks on their way to the archive wait only briefly for its thread. */
export const BATCH = { tasks: 2048, found: 256, bytes: 8 * 1024 * 1024 } as const;
const ROWS_AT_ONCE = 128;

type Row = [seq: number, createdAt: number, address: Text, hasUsage: number];

/** Null if the task has called no model, or the query does not ask for it. */
export function ownUsageOf(
  { askers, tenant }: Query<'usage'>,
  head: Head,
  models: ByModel | undefined,
): OwnUsage | null {
  const { createdAt, address, tenant: own } = head.task;
  const asker = askerOfTree(head);
  const isWanted = (tenant ?? own) === own && (askers?.includes(asker) ?? true);
  return isWanted && models !== undefined ? { createdAt, address, tenant: own, asker, models } : null;
}

export function addOwnUsage(
  sums: UsageSums,
  { mailbox: to }: Query<'usage'>,
  { tenant, asker, models }: OwnUsage,
): void {
  for (const [model, usage] of Object.entries(models)) sums.add({ tenant, model, to, asker }, usage);
}

/** Throws at damage, because a sum must not lack a task. */
export function archivedUsage(db: Database, query: Query<'usage'>): UsageBatch {
  const found: OwnUsage[] = [];
  // Only their size matters here. The shard would drop the tasks that exceed the query's room.
  const sums = new UsageSums(query.by);
  let [seen, bytes] = [0, 0];
  for (const [seq, createdAt, address, hasUsage] of rowsOf(db, query)) {
    if (hasUsage) {
      const content = contentOf(db, seq);
      if (content === null) throw damage(`a task of ${query.mailbox} is damaged`);
      const record = recordOfBytes(content.record);
      const head = headOfRow(record, content.messages);
      const own = ownUsageOf(query, head, ownModelsIn(record, head, content.messages));
      if (own !== null) {
        found.push(own);
        addOwnUsage(sums, query, own);
      }
      bytes += content.messages.length;
    }
    if (
      ++seen === BATCH.tasks ||
      found.length === BATCH.found ||
      bytes >= BATCH.bytes ||
      sums.bytes >= query.room
    )
      return { found, last: { createdAt, address: address.toString() } };
  }
  return { found, last: null };
}

function* rowsOf(db: Database, query: Query<'usage'>): Generator<Row> {
  for (let { last } = query; ;) {
    const rows = rowsBehind(db, { ...query, last });
    yield* rows;
    if (rows.length < ROWS_AT_ONCE) return;
    const [, createdAt, address] = rows.at(-1)!;
    last = { createdAt, address: address.toString() };
  }
}

function rowsBehind(
  db: Database,
  { mailbox, tenant, since = 0, until = Number.MAX_SAFE_INTEGER, last }: Query<'usage'>,
): Row[] {
  const { id, removedAt = 0 } = mailboxNamed(db, mailbox) ?? {};
  if (id === undefined) return [];
  const [tag] = tagsOf({ tenant });
  const tasks = 'tasks t INDEXED BY by_creation';
  const [from, created, tagged] =
    tag === undefined
      ? [tasks, 't.created', '']
      : [
          `tags g CROSS JOIN ${tasks} ON t.created = +g.created AND t.seq = g.seq`,
          'g.created',
          'g.mailbox = t.mailbox AND g.mailbox = ?1 AND g.tag = ?7 AND',
        ];
  const { createdAt = until, address = '' } = last ?? {};
  // Both forms of a record have its usage as JSON.
  return db.all(
    `SELECT t.seq, t.created, address, instr(CAST(record AS BLOB), CAST('"usage"' AS BLOB)) FROM ${from}
      WHERE ${tagged} t.mailbox = ?1 AND ${created} BETWEEN ?2 AND ?3 AND ended > ?4
        AND (t.created < ?5 OR address > ?6)
      ORDER BY ${created} DESC, address LIMIT ${ROWS_AT_ONCE}`,
    [id, since, Math.min(until - 1, createdAt), removedAt, createdAt, address, ...(tag ? [tag] : [])],
  );
}

/** The tallies come before the events, so few marks are read. */
function ownModelsIn(record: TaskRecord, head: Head, messages: Uint8Array): ByModel | undefined {
  for (const frame of framesIn(messages)) {
    const mark = intactMark(record, head, frame);
    if (mark === null) throw damage(`a task of ${record.to} is damaged`);
    if (mark.tally?.of === record.address) return mark.tally.models;
    if (mark.kind !== undefined && mark.kind !== 'input' && mark.kind !== 'tally') break;
  }
  return undefined;
}
