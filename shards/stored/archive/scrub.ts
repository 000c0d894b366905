/**
 * Reads the whole archive in small strides, to find damage that no call has met. A damaged index is the worst kind: SQLite
 * reports nothing, and the task seems not to exist. `PRAGMA integrity_check` would hold up the thread for minutes.
 */
import { placeOfPart } from '../mailboxes/part-frames.js';
import { blamingSchema, type Database, damage, type Text } from './database.js';
import { intactRow } from './intact.js';
import { mailboxNamed, rowOf } from './lookups.js';
import { claimsIn, differsByRelease, framesIn, recordOfBytes, storedSizeOf, tagsOf } from './rows.js';

/**
 * The id of a mailbox, the `seq` of its last checked row, and the archive's highest `seq` when the scrub began. Later rows
 * wait for the next scrub, because this one would never catch up with a busy node.
 */
export type ScrubPlace = readonly [mailbox: number, after: number, upTo?: number];

/** A stride ends after this many bytes. */
const STRIDE = 2 * 1024 * 1024;
/** A mailbox or a small row counts as this many bytes. */
const LEAST_COST = 8 * 1024;

/** The SQL for "the index has the row `t`". */
function isIn(index: string, columns: string, condition = '1'): string {
  const same = ['mailbox', ...columns.split(' '), 'seq'].map((column) => `${column} IS t.${column}`);
  return `EXISTS (SELECT 1 FROM tasks INDEXED BY ${index} WHERE ${condition} AND ${same.join(' AND ')})`;
}

const IS_INDEXED = `SELECT ${isIn('by_key', 'key')} AND ${isIn('by_end', 'worth ended state owner')}
  AND ${isIn('by_creation', 'created ended state owner id asker worker')}
  AND (state = 'done' OR ${isIn('not_done', 'created ended state owner error', "state != 'done'")})
  FROM tasks t WHERE seq = ? AND parent IS ?`;
const HAS_TAG = 'SELECT 1 FROM tags WHERE (mailbox, tag, created, seq) = (?, ?, ?, ?)';
const HAS_PART =
  'SELECT 1 FROM parts INDEXED BY parts_by_secret WHERE secret = ? AND at = ? AND seq = ? AND claim IS ?';
const NEXT_ROW = 'SELECT min(seq) FROM tasks INDEXED BY by_seq WHERE mailbox = ? AND seq > ?';
const NEXT_MAILBOX = 'SELECT id, name FROM mailboxes WHERE id >= ? ORDER BY id LIMIT 1';
const ADDS_UP = `SELECT tasks = (SELECT count(*) FROM tasks INDEXED BY by_seq WHERE mailbox = m.id)
  AND tasks = (SELECT total(tasks) FROM tallies WHERE mailbox = m.id)
  AND last >= (SELECT coalesce(max(seq), 0) FROM tasks INDEXED BY by_seq WHERE mailbox = m.id)
  FROM mailboxes m WHERE id = ?`;

/** Returns where to go on, or null at the end. Throws at any damage. Call this within a transaction. */
export function scrub(db: Database, place: ScrubPlace): ScrubPlace | null {
  return blamingSchema(() => stride(db, place));
}

function stride(db: Database, [from, after, upTo]: ScrubPlace): ScrubPlace | null {
  upTo ??= db.number('SELECT max(seq) FROM tasks');
  for (let left = STRIDE; left > 0; from++, after = 0) {
    const [id, name] = db.get<[number, Text]>(NEXT_MAILBOX, [from]) ?? [];
    if (id === undefined) return null;
    const mailbox = mailboxNamed(db, `${name}`);
    if (id !== from) [from, after] = [id, 0];
    if (mailbox?.id !== id || (after === 0 && !db.number(ADDS_UP, [id])))
      throw damage('the tasks of a mailbox do not add up');
    for (let seq = db.number(NEXT_ROW, [id, after]); seq > 0; seq = db.number(NEXT_ROW, [id, seq])) {
      if (!(seq > after && Number.isSafeInteger(seq))) throw damage('an index is out of order');
      left -= Math.max(LEAST_COST, checkRow(db, mailbox, seq));
      // Only the check of its row tells a later `seq` from a damaged one.
      if (seq > upTo) break;
      after = seq;
      if (left <= 0) return [id, after, upTo];
    }
    left -= LEAST_COST;
  }
  return [from, 0, upTo];
}

/** Throws unless the row is intact and each index finds it. Returns its size. */
function checkRow(
  db: Database,
  mailbox: { id: number; name: string; removedAt: number },
  seq: number,
): number {
  const row = intactRow(db, seq);
  if (row === null) throw damage('a task is missing');
  const record = recordOfBytes(row.record);
  const { to, createdAt, endedAt, steps, parent } = record;
  const found = rowOf(db, to, record);
  const claims = claimsIn(row.parts.length > 0 ? row.messages : row.parts);
  const isFound =
    to === mailbox.name &&
    (endedAt! <= mailbox.removedAt ||
      (found?.seq === seq && found.steps === steps && found.endedAt === endedAt)) &&
    db.number(IS_INDEXED, [seq, parent]) &&
    tagsOf(record).every(
      (tag) => differsByRelease(tag) || db.number(HAS_TAG, [mailbox.id, tag, createdAt, seq]),
    ) &&
    framesIn(row.parts)
      .map(placeOfPart)
      .every(({ secret, at }) => db.number(HAS_PART, [secret, at, seq, claims.get(secret) ?? null]));
  if (!isFound) throw damage('an index lacks a task');
  return storedSizeOf(row);
}
