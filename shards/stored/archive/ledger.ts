/**
 * Knows what an archive should have. The *ledger* is a small file outside the database, with the number of tasks of each
 * mailbox. A database that is older than its ledger has lost rows, and notes the difference as a *gap* of the mailbox.
 * Rows that come back narrow the gap. repair.ts decides when the rest is lost.
 */
import { readFileSync, renameSync, writeFileSync } from 'node:fs';
import type { ArchiveLoss } from '../../../lib/mesh.js';
import { lineOf, valueIn } from '../journal/checked-lines.js';
import type { Database, Text } from './database.js';
import { ledgerPath } from './files.js';
import { idOfArchive } from './lookups.js';
import { TOMBSTONES } from './rows.js';

export interface Ledger {
  /** The columns of the table `archive`. */
  readonly id: string;
  readonly last: number;
  /** `first` is the lowest `seq` of the mailbox. */
  readonly mailboxes: readonly (readonly [name: string, tasks: number, first: number])[];
}

/** Null if there is none, or if it is damaged. */
export function readLedger(dataDir: string): Ledger | null {
  try {
    return valueIn(readFileSync(ledgerPath(dataDir), 'utf8')) as Ledger | null;
  } catch {
    return null;
  }
}

const COUNTS = `
  SELECT name, CAST(total(tasks) AS INT), CAST(max(first) AS INT) FROM (
    SELECT name, tasks, (SELECT min(seq) FROM tasks INDEXED BY by_seq WHERE mailbox = m.id) AS first FROM mailboxes m
    UNION ALL SELECT name, tasks, 0 FROM gaps WHERE lost = 0)
  WHERE name != '${TOMBSTONES}' AND tasks > 0 GROUP BY name`;

export function lastOfArchive(db: Database): number {
  return db.number('SELECT last FROM archive');
}

/** Call this within a transaction. The file needs no flush: an older ledger only makes a later gap less exact. */
export function writeLedger(db: Database, dataDir: string): void {
  const mailboxes = db.all<[Text, number, number]>(COUNTS).map(([name, ...rest]) => [`${name}`, ...rest]);
  const path = ledgerPath(dataDir);
  writeFileSync(`${path}.new`, lineOf({ id: idOfArchive(db), last: lastOfArchive(db), mailboxes }), {
    mode: 0o600,
  });
  renameSync(`${path}.new`, path);
}

/** Call this within the transaction that opens a database. */
export function noteGaps(db: Database, ledger: Ledger): void {
  if (ledger.last <= lastOfArchive(db)) return;
  for (const [name, tasks, first] of ledger.mailboxes) {
    // An older database still has rows that have expired since, and those make up for nothing.
    const left = db.number(
      `SELECT count(*) FROM mailboxes m CROSS JOIN tasks INDEXED BY by_seq
       WHERE name = ? AND mailbox = m.id AND seq >= ?`,
      [name, first],
    );
    if (left < tasks) db.run('REPLACE INTO gaps VALUES (?, ?, 0)', [name, tasks - left]);
  }
  db.run('UPDATE archive SET last = ?', [ledger.last]);
}

/** The first mailbox from this name on whose rows may still come back. */
export function gapFrom(db: Database, name: string): { name: string; tasks: number } | null {
  const sql = 'SELECT name, tasks FROM gaps WHERE name >= ? AND lost = 0 ORDER BY name LIMIT 1';
  const row = db.hasGapTable ? db.get<[Text, number]>(sql, [name]) : undefined;
  return row ? { name: row[0].toString(), tasks: row[1] } : null;
}

/** The losses since that time, the largest first. Beyond `most` mailboxes, the rest are summed up as `others`. */
export function lossesSince(db: Database, since: number, most: number): ArchiveLoss[] {
  if (!db.hasGapTable) return [];
  const rows = db.all<[Text, number, number]>(
    `SELECT iif(place <= ?2, name, 'others'), sum(tasks), max(lost) FROM (
       SELECT *, row_number() OVER (ORDER BY tasks DESC) AS place FROM gaps WHERE lost > ?1)
     GROUP BY 1 ORDER BY min(place)`,
    [since, most],
  );
  return rows.map(([name, tasks, at]) => ({ mailbox: name.toString(), tasks, at }));
}
