/** Reads of the archive that follow an index to a few rows. They are short enough for a shard's cycle. */

import { crc32 } from 'node:zlib';
import { mailboxOfTask, type TaskRecord } from '../../../lib/wire/task.js';
import type { Part } from '../../live/control/queries/payloads.js';
import { dataOfPart, isIntactPart } from '../mailboxes/part-frames.js';
import { type Database, damage, isReadWorth, type Text } from './database.js';
import { HAS_LINKS } from './removed-turns.js';
import { HAS_REMOVED_USAGE, hasRemovedUsageTable } from './removed-usage.js';
import { keyOf, orderTagOf, type Row, recordOfBytes, TOMBSTONES, type Version } from './rows.js';

/** `seq` names the row in this archive. */
export interface Found extends Version {
  readonly seq: number;
  readonly endedAt: number;
}

const AT_ADDRESS = `
  SELECT seq, created, ended, steps FROM mailboxes m CROSS JOIN tasks INDEXED BY by_key
  WHERE name = ? AND mailbox = m.id AND key = ? AND address = ? AND ended > removed AND created <= ?
  ORDER BY created DESC LIMIT 1`;

/** The newest task with this address that was created by the time `latest`. */
export function newestAt(
  db: Database,
  mailbox: string,
  address: string,
  latest = Number.MAX_SAFE_INTEGER,
): Found | null {
  const row = db.get<number[]>(AT_ADDRESS, [mailbox, keyOf(address), address, latest]);
  return row ? { address, seq: row[0], createdAt: row[1], endedAt: row[2], steps: row[3] } : null;
}

/** The row of this task, with any number of events. */
export function rowOf(
  db: Database,
  mailbox: string,
  { address, createdAt }: Omit<Version, 'steps'>,
): Found | null {
  const found = newestAt(db, mailbox, address, createdAt);
  return found?.createdAt === createdAt ? found : null;
}

export function isDeleted(db: Database, version: Version): boolean {
  return (rowOf(db, TOMBSTONES, version)?.steps ?? -1) >= version.steps;
}

/** What an archive knows about some addresses: the newest task of each, and the newest deletion. */
export interface Holdings {
  readonly versions: readonly Version[];
  readonly deleted: readonly Version[];
}

export function holdingsOf(db: Database, addresses: readonly string[]): Holdings {
  const newest = (mailbox: string, address: string): Version[] => {
    const found = newestAt(db, mailbox, address);
    return found ? [{ address, createdAt: found.createdAt, steps: found.steps }] : [];
  };
  return {
    versions: addresses.flatMap((address) => newest(mailboxOfTask(address) ?? '', address)),
    deleted: addresses.flatMap((address) => newest(TOMBSTONES, address)),
  };
}

function lacksVersion(db: Database, mailbox: string, version: Version): boolean {
  return (rowOf(db, mailbox, version)?.steps ?? -1) < version.steps && !isDeleted(db, version);
}

const WITHOUT_ROW = `
  SELECT json_group_array(v.key) FROM json_each(?) v WHERE NOT EXISTS (
    SELECT 1 FROM mailboxes m CROSS JOIN tasks t INDEXED BY by_key
    WHERE name = ? AND mailbox = m.id AND t.key = v.value ->> 0 AND address = v.value ->> 1
      AND created = v.value ->> 2 AND steps >= v.value ->> 3 AND ended > removed)`;

/** The indexes of the versions that the archive lacks. It has nearly all, and one statement spares those their look-ups. */
export function lackingAmong(db: Database, mailbox: string, versions: readonly Version[]): number[] {
  const sought = versions.map(({ address, createdAt, steps }) => [keyOf(address), address, createdAt, steps]);
  const [indexes] = db.get<[string]>(WITHOUT_ROW, [JSON.stringify(sought), mailbox])!;
  return (JSON.parse(indexes) as number[]).filter((i) => lacksVersion(db, mailbox, versions[i]));
}

/** Whether the other archive knows something newer about this address. */
export function contradicts(db: Database, address: string, { versions, deleted }: Holdings): boolean {
  const mailbox = mailboxOfTask(address)!;
  const isLacking = (one: Version): boolean =>
    one.address === address &&
    (newestAt(db, mailbox, address)?.createdAt ?? 0) <= one.createdAt &&
    lacksVersion(db, mailbox, one);
  const isUndead = (one: Version): boolean =>
    one.address === address && (rowOf(db, mailbox, one)?.steps ?? Number.POSITIVE_INFINITY) <= one.steps;
  return versions.some(isLacking) || deleted.some(isUndead);
}

/** All tasks that have had this address. */
export function allAt(db: Database, address: string): (Found & { parent: string | null })[] {
  const mailbox = mailboxOfTask(address)!;
  const all = [];
  for (let one = newestAt(db, mailbox, address); one; one = newestAt(db, mailbox, address, one.createdAt - 1))
    all.push({
      ...one,
      parent: db.get('SELECT parent FROM tasks WHERE seq = ?', [one.seq])?.[0]?.toString() ?? null,
    });
  return all;
}

/** The task with the highest `order` of a group, see tasks/index/replacements.ts. */
export interface Highest {
  readonly order: number;
  readonly address: string;
}

const HIGHEST = `
  SELECT CAST(substr(tag, -16) AS INT), address, t.seq
  FROM mailboxes m CROSS JOIN tags g CROSS JOIN tasks t ON t.seq = g.seq
  WHERE name = ? AND g.mailbox = m.id AND tag BETWEEN ? AND ? AND ended > removed
  ORDER BY tag DESC LIMIT 1`;

function highestRowOf(db: Database, mailbox: string, group: string): [number, Text, number] | undefined {
  const range = [0, Number.MAX_SAFE_INTEGER].map((order) => orderTagOf(group, order));
  return db.get<[number, Text, number]>(HIGHEST, [mailbox, ...range]);
}

export function highestOf(db: Database, mailbox: string, group: string): Highest | null {
  const row = highestRowOf(db, mailbox, group);
  return row ? { order: row[0], address: row[1].toString() } : null;
}

export function highestRecordOf(db: Database, mailbox: string, group: string): TaskRecord | null {
  const row = highestRowOf(db, mailbox, group);
  return row ? recordOfRow(db, row[2]) : null;
}

/** A lost sector reads as nulls, and old records are texts. */
export const RECORD = "CAST(coalesce(record, '?') AS BLOB), checksum";

/** The record in the columns `RECORD`. Null if it is damaged. */
export function recordIn(bytes: Uint8Array, checksum: number): TaskRecord | null {
  return crc32(bytes) === checksum ? recordOfBytes(bytes) : null;
}

/** The record of the newest task with this address. Unlike `contentOf`, it reads no events. */
export function recordAt(db: Database, address: string): TaskRecord | null {
  const found = newestAt(db, mailboxOfTask(address)!, address);
  return found && recordOfRow(db, found.seq);
}

export function recordOfRow(db: Database, seq: number): TaskRecord | null {
  const row = db.get<[Uint8Array, number]>(`SELECT ${RECORD} FROM tasks WHERE seq = ?`, [seq]);
  return row ? recordIn(...row) : null;
}

/** Null if the row is gone, or its record is damaged. */
export function contentOf(db: Database, seq: number): Omit<Row<Uint8Array>, 'parts'> | null {
  const row = db.get<[Uint8Array, number, number, Uint8Array | null]>(
    `SELECT ${RECORD}, worth, CAST(messages AS BLOB) FROM tasks WHERE seq = ?`,
    [seq],
  );
  if (row === undefined || crc32(row[0]) !== row[1]) return null;
  return { record: row[0], isRead: isReadWorth(row[2]), messages: row[3] ?? new Uint8Array(0) };
}

/** One text for all rows is quicker than an array for each. */
const KEYS = 'json_group_array(key)';

/** Those of these keys that rows of the mailbox have. */
export function keysAmong(db: Database, mailbox: number, keys: readonly number[]): number[] {
  const sql = `SELECT ${KEYS} FROM tasks INDEXED BY by_key WHERE mailbox = ? AND key IN (SELECT value FROM json_each(?))`;
  return JSON.parse(db.get<[string]>(sql, [mailbox, JSON.stringify(keys)])![0]);
}

/** The lowest keys of the mailbox's rows, from `least` on. */
export function keysFrom(db: Database, mailbox: number, least: number, most: number): number[] {
  const rows = 'SELECT key FROM tasks INDEXED BY by_key WHERE mailbox = ? AND key >= ? ORDER BY key LIMIT ?';
  return JSON.parse(db.get<[string]>(`SELECT ${KEYS} FROM (${rows})`, [mailbox, least, most])![0]);
}

const KEYS_AFTER = `SELECT ${KEYS}, max(seq) FROM (
  SELECT key, seq FROM tasks INDEXED BY by_seq
  WHERE mailbox = (SELECT id FROM mailboxes WHERE name = ?) AND seq > ? ORDER BY seq LIMIT ?)`;

/** The keys of the mailbox's next rows behind the `seq` `after`, and the `seq` of the last. */
export function keysAfter(
  db: Database,
  mailbox: string,
  after: number,
  most: number,
): { keys: number[]; last: number } {
  const [keys, last] = db.get<[string, number | null]>(KEYS_AFTER, [mailbox, after, most])!;
  return last === null ? { keys: [], last: after } : { keys: JSON.parse(keys), last };
}

export function idOfArchive(db: Database): string {
  return String(db.get('SELECT id FROM archive')![0]);
}

/** The archive with the id `source` has offered all its tasks of the mailbox up to this `seq`. */
export function cursorOf(db: Database, mailbox: string, source: string): number {
  const sql =
    'SELECT seq FROM mailboxes m CROSS JOIN cursors WHERE name = ? AND mailbox = m.id AND source = ?';
  return db.number(sql, [mailbox, source]);
}

/** Reads whole payloads, so call it only in the archive's thread. */
export function partsOf(db: Database, seq: number): Uint8Array[] {
  return db
    .all<[Uint8Array]>('SELECT CAST(frame AS BLOB) FROM parts WHERE seq = ? AND frame IS NOT NULL', [seq])
    .flat()
    .filter(isIntactPart);
}

/** Like `KeptPayloads.read`. */
export function readPart(db: Database, secret: string, offset: number, length: number): Part | null {
  const pieces: Uint8Array[] = [];
  for (let next = offset; ;) {
    const row = db.get<[number, Text, Uint8Array]>(
      `SELECT at, claim, CAST(frame AS BLOB) FROM parts
       WHERE secret = ? AND at <= ? ORDER BY at DESC LIMIT 1`,
      [secret, next],
    );
    if (row === undefined) return null;
    const [at, text, bytes] = row;
    if (!bytes || !isIntactPart(bytes)) throw damage('a large payload is damaged');
    const claim: Omit<Part, 'data'> = JSON.parse(text.toString());
    const end = Math.min(offset + length, claim.info.length);
    const piece = dataOfPart({ bytes, start: 0, end: bytes.length }).subarray(next - at, end - at);
    if (piece.length === 0) return null;
    pieces.push(piece);
    next += piece.length;
    if (next === end) return { ...claim, data: Buffer.concat(pieces) };
  }
}

/** The columns of `mailboxes`. */
export interface ArchivedMailbox {
  readonly id: number;
  readonly name: string;
  readonly tasks: number;
  readonly last: number;
  readonly removedAt: number;
  readonly isSpare: boolean;
}

type MailboxColumns = [number, Text, number, number, number, number];
const MAILBOXES = 'SELECT id, name, tasks, last, removed, spare FROM mailboxes';

function mailboxOf([id, name, tasks, last, removedAt, spare]: MailboxColumns): ArchivedMailbox {
  return { id, name: name.toString(), tasks, last, removedAt, isSpare: spare === 1 };
}

export function mailboxNamed(db: Database, name: string): ArchivedMailbox | null {
  const row = db.get<MailboxColumns>(`${MAILBOXES} WHERE name = ?`, [name]);
  return row ? mailboxOf(row) : null;
}

/** The mailbox with tasks, removed turns or removed usage that follows the one with this id. */
export function mailboxAfter(db: Database, id: number): ArchivedMailbox | null {
  const isUsed = `(tasks > 0 OR ${db.hasGapTable ? HAS_LINKS : 0} OR ${hasRemovedUsageTable(db) ? HAS_REMOVED_USAGE : 0})`;
  const row = db.get<MailboxColumns>(`${MAILBOXES} WHERE id > ? AND ${isUsed} ORDER BY id LIMIT 1`, [id]);
  return row ? mailboxOf(row) : null;
}

export function usedBytes(db: Database): number {
  return db.pageSize * (db.number('PRAGMA page_count') - db.number('PRAGMA freelist_count'));
}
