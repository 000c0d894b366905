/**
 * A task that is evicted or expires takes its usage along. So each mailbox notes from which time on its sums are still
 * complete. Each node notes its own removals, and offers that time together with the mailbox's rows.
 */
import type { Database } from './database.js';

/** Format 6 has added this. */
export const REMOVED_USAGE_SCHEMA = `CREATE TABLE IF NOT EXISTS removed_usage (
  mailbox TEXT PRIMARY KEY,
  complete_since INT -- all removed tasks that had usage were created earlier
) WITHOUT ROWID`;

/** A condition on a row of `mailboxes`. The row stays while it holds, so that the time is still offered. */
export const HAS_REMOVED_USAGE = 'EXISTS (SELECT 1 FROM removed_usage u WHERE u.mailbox = +name)';

export function noteRemovedUsage(db: Database, mailbox: string, completeSince: number): void {
  db.run(
    `INSERT INTO removed_usage VALUES (?, ?)
     ON CONFLICT DO UPDATE SET complete_since = max(complete_since, excluded.complete_since)`,
    [mailbox, completeSince],
  );
}

/** A file of an earlier release gets the table with its first write. */
export function hasRemovedUsageTable(db: Database): boolean {
  return db.number("SELECT 1 FROM sqlite_schema WHERE name = 'removed_usage'") > 0;
}

/** 0 if the mailbox has lost no usage. */
export function usageCompleteSince(db: Database, mailbox: string): number {
  if (!hasRemovedUsageTable(db)) return 0;
  return db.number('SELECT complete_since FROM removed_usage WHERE mailbox = ?', [mailbox]);
}
