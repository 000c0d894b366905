/** Finds the tasks that the archive may remove. The children of `keepingParents` are never among them. */
import type { TaskRecord } from '../../../lib/wire/task.js';
import { ANY_WORTH, type Database, HAS_CHOSEN_ID, type Text, type Value, Worth } from './database.js';
import { RECORD, recordIn } from './lookups.js';
import { TOMBSTONES } from './rows.js';

/** A task that may be removed, unless `parent` still needs it. */
export interface Candidate {
  readonly seq: number;
  readonly parent: string | null;
  readonly size: number;
  readonly worth: number;
  /** The record of an expired task with a conversation. See needed-turns.ts. */
  readonly turn?: TaskRecord | undefined;
}

export interface Surplus {
  readonly mailbox: string;
  readonly isSpare: boolean;
  /** All have the same worth, and the oldest comes first. */
  readonly tasks: Candidate[];
}

const CANDIDATES = 2000;
/** Each statement has two values: a time, and `keepingParents`. */
const IS_OLD = 'ended <= ?1';
const NOT_NEEDED = "coalesce(parent, '') NOT IN (SELECT value FROM json_each(?2))";

interface Kind {
  readonly mailboxes?: string;
  readonly tasks: string;
}

/** A full archive gives these up, rank by rank. So an unread result and a chosen id with its input stay until they are old. */
const RANKS: readonly (readonly Kind[])[] = [
  Object.values(Worth).map((worth) => ({ mailboxes: 'spare', tasks: `worth = ${worth}` })),
  [
    { tasks: `worth = ${Worth.chosenId} AND ${IS_OLD}` },
    { tasks: `worth = ${Worth.read} AND (${IS_OLD} OR NOT ${HAS_CHOSEN_ID})` },
  ],
  [{ tasks: `worth = ${Worth.largeInput} AND (${IS_OLD} OR NOT ${HAS_CHOSEN_ID})` }],
  [{ tasks: `worth = ${Worth.unread} AND ${IS_OLD}` }],
  [{ mailboxes: `name = '${TOMBSTONES}'`, tasks: `worth = ${Worth.unread} AND ${IS_OLD}` }],
];

/**
 * The tasks to remove next: those of the first rank that has any, from the largest mailbox. A task that had ended by
 * `oldBy` is old.
 */
export function surplusIn(db: Database, oldBy: number, keepingParents: readonly string[]): Surplus | null {
  const values = [oldBy, JSON.stringify(keepingParents)];
  for (const rank of RANKS) {
    const [largest] = rank.flatMap((kind) => largestWith(db, kind, values)).sort((a, b) => b.bytes - a.bytes);
    if (largest === undefined) continue;
    const { id, mailbox, isSpare, rows } = largest;
    const sql = `SELECT seq, parent, size, worth FROM ${rows} AND mailbox = ?3 ORDER BY ended`;
    return { mailbox, isSpare, tasks: candidates(db, sql, [...values, id]) };
  }
  return null;
}

function largestWith(db: Database, { mailboxes = `name != '${TOMBSTONES}'`, tasks }: Kind, values: Value[]) {
  const rows = `tasks INDEXED BY by_end WHERE ${tasks} AND ${NOT_NEEDED}`;
  const sql = `SELECT id, name, spare, bytes FROM mailboxes m
    WHERE ${mailboxes} AND EXISTS (SELECT 1 FROM ${rows} AND mailbox = m.id) ORDER BY bytes DESC LIMIT 1`;
  return db
    .all<[number, Text, number, number]>(sql, values)
    .map(([id, name, spare, bytes]) => ({ id, mailbox: name.toString(), isSpare: spare === 1, bytes, rows }));
}

/** Some tasks that had ended by this time, or whose mailbox was removed. */
export function expiredIn(
  db: Database,
  endedBy: number,
  keepingParents: readonly string[],
  neededTurns: readonly number[],
): Candidate[] {
  const rows = db.all<[number, Text | null, number, number, number, Uint8Array, number]>(
    `SELECT seq, iif(ended > removed, parent, NULL), size, worth, ended > removed, ${RECORD}
     FROM mailboxes m CROSS JOIN tasks INDEXED BY by_end
     WHERE mailbox = m.id AND ${ANY_WORTH} AND ended <= max(?1, removed) AND ${NOT_NEEDED}
       AND seq NOT IN (SELECT value FROM json_each(?3)) LIMIT ${CANDIDATES}`,
    [endedBy, JSON.stringify(keepingParents), JSON.stringify(neededTurns)],
  );
  return rows.map(([seq, parent, size, worth, hasMailbox, ...stored]) => {
    const record = hasMailbox && parent === null ? recordIn(...stored) : null;
    return {
      seq,
      parent: parent?.toString() ?? null,
      size,
      worth,
      turn: record?.conversation ? record : undefined,
    };
  });
}

function candidates(db: Database, sql: string, values: readonly Value[]): Candidate[] {
  return db
    .all<[number, Text | null, number, number]>(`${sql} LIMIT ${CANDIDATES}`, values)
    .map(([seq, parent, size, worth]) => ({ seq, parent: parent?.toString() ?? null, size, worth }));
}
