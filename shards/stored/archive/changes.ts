/** Adds and removes the rows of tasks within one transaction, and keeps the tables that sum them up in step. */

import { crc32 } from 'node:zlib';
import { secretOf } from '../../../lib/wire/stand-in.js';
import {
  mailboxOfTask,
  ownerOf,
  type TaskRecord,
  type TaskState,
  type TurnGap,
} from '../../../lib/wire/task.js';
import { isGeneratedId } from '../../../lib/wire/task-ids.js';
import { inPartsOf, placeOfPart } from '../mailboxes/part-frames.js';
import { readMark } from '../marks/mark.js';
import { MarkWriter } from '../marks/mark-writer.js';
import { type Database, PERIOD, type Text, Worth } from './database.js';
import { intactRow } from './intact.js';
import { isDeleted, keysAmong, mailboxNamed, partsOf, RECORD, recordIn, rowOf } from './lookups.js';
import { addRemovedTurn, HAS_LINKS, removedTurnOf } from './removed-turns.js';
import { HAS_REMOVED_USAGE, noteRemovedUsage } from './removed-usage.js';
import {
  ALL_TASKS,
  claimsIn,
  type Deleted,
  framesIn,
  keyOf,
  type Row,
  recordOfBytes,
  storedSizeOf,
  TOMBSTONES,
  tagsOf,
  viewOf,
} from './rows.js';

/** An input is large above this fraction of its row. */
const LARGE_INPUT = 3 / 4;
const INSERT_TASK = `INSERT INTO tasks VALUES (${Array(19).fill('?')})`;

interface MailboxChange {
  readonly id: number;
  readonly removedAt: number;
  tasks: number;
  bytes: number;
  last: number;
  /** Of the keys in the current batch, those that may have a row. */
  readonly usedKeys: Set<number>;
}

interface TallyChange {
  readonly key: readonly [mailbox: number, period: number, owner: string, state: string];
  tasks: number;
  first: number;
}

/** A condition on a row of `mailboxes`. */
export const IS_UNUSED = `tasks = 0 AND removed = 0 AND NOT ${HAS_LINKS} AND NOT ${HAS_REMOVED_USAGE}`;

export class Changes {
  hasNewTombstone = false;
  readonly #db: Database;
  readonly #mailboxes = new Map<string, MailboxChange>();
  readonly #tallies = new Map<string, TallyChange>();
  readonly #hasTombstones: boolean;
  #lastTally: TallyChange | undefined;
  #lastSeq: number;

  constructor(db: Database) {
    this.#db = db;
    // Other nodes remember these numbers. With the clock in them, a restored archive uses none a second time.
    this.#lastSeq = Math.max(db.number('SELECT last FROM archive'), 1000 * Date.now());
    this.#hasTombstones = (mailboxNamed(db, TOMBSTONES)?.tasks ?? 0) > 0;
  }

  /** Creates the mailbox's row if need be. */
  mailbox(name: string): MailboxChange {
    let change = this.#mailboxes.get(name);
    if (change === undefined) {
      this.#db.run('INSERT OR IGNORE INTO mailboxes (name) VALUES (?)', [name]);
      change = { ...mailboxNamed(this.#db, name)!, tasks: 0, bytes: 0, usedKeys: new Set() };
      this.#mailboxes.set(name, change);
    }
    return change;
  }

  /** Returns the `seq` of each task's row, or 0 if the task was deleted. Of two versions, the one with more events stays. */
  add(rows: readonly Row<Uint8Array>[]): number[] {
    const records = rows.map(({ record }) => recordOfBytes(record));
    this.#findUsedKeys(records);
    return rows.map((row, i) => this.#add(row, records[i]));
  }

  /** Like `add`, for rows that this archive may have had before. They narrow the gaps of their mailboxes. */
  addAgain(rows: readonly Row<Uint8Array>[]): void {
    this.add(rows);
    for (const [name, { tasks }] of this.#mailboxes)
      if (tasks > 0) this.#db.run('UPDATE gaps SET tasks = tasks - ? WHERE name = ?', [tasks, name]);
    this.#db.run('DELETE FROM gaps WHERE tasks <= 0');
  }

  /** Most tasks are new. One statement for each mailbox spares them their look-ups. */
  #findUsedKeys(records: readonly TaskRecord[]): void {
    const byMailbox = new Map<string, number[]>();
    for (const { to, address } of records)
      if (byMailbox.get(to)?.push(keyOf(address)) === undefined) byMailbox.set(to, [keyOf(address)]);
    for (const [name, keys] of byMailbox) {
      const { id, usedKeys } = this.mailbox(name);
      for (const key of keysAmong(this.#db, id, keys)) usedKeys.add(key);
    }
  }

  #add(row: Row<Uint8Array>, record: TaskRecord): number {
    const db = this.#db;
    const { to, address, createdAt, endedAt, steps, state, id, asker, worker, parent, error } = record;
    const mailbox = this.mailbox(to);
    const key = keyOf(address);
    const mayBeKnown = mailbox.usedKeys.has(key) || to === TOMBSTONES;
    const known = mayBeKnown ? rowOf(db, to, record) : null;
    if (known !== null && known.steps >= steps) return known.seq;
    if (endedAt! <= mailbox.removedAt || (this.#hasTombstones && isDeleted(db, record))) return 0;
    if (known !== null) this.remove(known.seq);
    if (to === TOMBSTONES) this.#applyTombstone(record);
    const seq = ++this.#lastSeq;
    const size = storedSizeOf(row);
    const owner = parent === null ? ownerOf(record) : '';
    const words = error?.message.toLowerCase() ?? null;
    const messages = row.messages.length > 0 ? row.messages : null;
    // biome-ignore format: the lines follow those of the schema
    db.run(INSERT_TASK, [
      seq, mailbox.id, key,
      address, createdAt, endedAt, steps, state, worthOf(row, record, size), id, asker,
      owner, worker, parent, words, size, row.record, crc32(row.record), messages,
    ]);
    for (const tag of tagsOf(record))
      db.run('INSERT INTO tags VALUES (?, ?, ?, ?)', [mailbox.id, tag, createdAt, seq]);
    mailbox.usedKeys.add(key);
    if (row.parts.length > 0) this.#addParts(seq, row);
    mailbox.last = seq;
    this.#count(record, owner, size, 1);
    return seq;
  }

  #applyTombstone(tombstone: TaskRecord & Deleted): void {
    this.hasNewTombstone = true;
    if (tombstone.turn) addRemovedTurn(this.#db, tombstone.turn, tombstone.endedAt!);
    const name = mailboxOfTask(tombstone.address)!;
    const row = rowOf(this.#db, name, tombstone);
    // Retention removes these rows, because there may be millions.
    if (tombstone.address.startsWith(ALL_TASKS)) {
      this.#db.run('UPDATE mailboxes SET removed = max(removed, ?) WHERE id = ?', [
        tombstone.createdAt,
        this.mailbox(name).id,
      ]);
      this.#db.run('DELETE FROM removed_usage WHERE mailbox = ? AND complete_since <= ?', [
        name,
        tombstone.createdAt + 1,
      ]);
    } else if (row !== null && row.steps <= tombstone.steps) this.remove(row.seq);
  }

  #addParts(seq: number, { messages, parts }: Row<Uint8Array>): void {
    const claims = claimsIn(messages);
    for (const frame of framesIn(parts)) {
      const { secret, at } = placeOfPart(frame);
      this.#db.run('INSERT INTO parts VALUES (?, ?, ?, ?, ?)', [
        seq,
        secret,
        at,
        claims.get(secret) ?? null,
        viewOf(frame),
      ]);
    }
  }

  /** Returns false if another shard has removed the row already. With `gap`, a turn leaves its link, and lost usage is noted. */
  remove(seq: number, gap?: TurnGap): boolean {
    const db = this.#db;
    const row = db.get<[Uint8Array, number, number, number, number, Text, Text, Text]>(
      `SELECT ${RECORD}, created, ended, size, name, owner, state
       FROM tasks CROSS JOIN mailboxes m WHERE seq = ? AND m.id = mailbox`,
      [seq],
    );
    db.run('DELETE FROM tasks WHERE seq = ?', [seq]);
    if (row === undefined) return false;
    const [bytes, checksum, createdAt, endedAt, size, ...texts] = row;
    const [to, owner, state] = texts.map(String);
    const record = recordIn(bytes, checksum);
    const { id, removedAt } = this.mailbox(to);
    const turn = gap && endedAt > removedAt && removedTurnOf(record, gap);
    if (turn) addRemovedTurn(db, turn, Date.now());
    if (gap && endedAt > removedAt && (record === null || record.usage?.calls))
      noteRemovedUsage(db, to, createdAt + 1);
    db.run('DELETE FROM parts WHERE seq = ?', [seq]);
    if (record === null) db.run('DELETE FROM tags WHERE mailbox = ? AND seq = ?', [id, seq]);
    else
      for (const tag of tagsOf(record))
        db.run('DELETE FROM tags WHERE (mailbox, tag, created, seq) = (?, ?, ?, ?)', [
          id,
          tag,
          createdAt,
          seq,
        ]);
    this.#count({ to, createdAt, endedAt, state: state as TaskState }, owner, size, -1);
    return true;
  }

  /** For a task with a `largeInput`. It gets a new row. */
  removeInput(seq: number): void {
    const content = intactRow(this.#db, seq);
    const [input] = content ? framesIn(content.messages) : [];
    if (content === null || input === undefined) {
      this.remove(seq);
      return;
    }
    const secret = secretOf(inPartsOf(input)?.address ?? '');
    this.#db.run('DELETE FROM parts WHERE seq = ? AND secret = ?', [seq, secret]);
    const parts = Buffer.concat(partsOf(this.#db, seq));
    this.remove(seq);
    // The input has the task's record, so the last event takes that over.
    const last = [...framesIn(content.messages)].at(-1)!;
    const head = readMark(input);
    const whole = head && new MarkWriter().rewriteWhole(last, head);
    const messages = Buffer.concat([content.messages.subarray(input.end, last.start), whole ?? viewOf(last)]);
    this.add([{ ...content, messages, parts }]);
  }

  #count(
    record: Pick<TaskRecord, 'to' | 'createdAt' | 'endedAt' | 'state'>,
    owner: string,
    size: number,
    change: 1 | -1,
  ): void {
    const mailbox = this.mailbox(record.to);
    mailbox.tasks += change;
    mailbox.bytes += change * size;
    const key = [mailbox.id, Math.floor(record.endedAt! / PERIOD), owner, record.state] as const;
    let tally = this.#lastTally;
    if (tally === undefined || tally.key.some((part, i) => part !== key[i])) {
      const name = key.join(' ');
      tally = this.#tallies.get(name) ?? { key, tasks: 0, first: record.createdAt };
      this.#tallies.set(name, tally);
      this.#lastTally = tally;
    }
    tally.tasks += change;
    tally.first = Math.min(tally.first, record.createdAt);
  }

  /** Call this before the commit. */
  finish(): void {
    const db = this.#db;
    db.run('UPDATE archive SET last = ?', [this.#lastSeq]);
    for (const { id, tasks, bytes, last } of this.#mailboxes.values()) {
      db.run('UPDATE mailboxes SET tasks = tasks + ?, bytes = bytes + ?, last = ? WHERE id = ?', [
        tasks,
        bytes,
        last,
        id,
      ]);
      // Agents with random names would leave their rows for ever.
      if (tasks < 0 && db.number(`SELECT ${IS_UNUSED} FROM mailboxes WHERE id = ?`, [id])) {
        db.run('DELETE FROM mailboxes WHERE id = ?', [id]);
        db.run('DELETE FROM cursors WHERE mailbox = ?', [id]);
      }
    }
    for (const { key, tasks, first } of this.#tallies.values()) {
      db.run(
        `INSERT INTO tallies VALUES (?, ?, ?, ?, ?, ?)
         ON CONFLICT DO UPDATE SET tasks = tasks + excluded.tasks, first = min(first, excluded.first)`,
        [...key, tasks, first],
      );
      if (tasks <= 0)
        db.run('DELETE FROM tallies WHERE (mailbox, period, owner, state) = (?, ?, ?, ?) AND tasks = 0', key);
    }
  }
}

function worthOf({ isRead, messages }: Row<Uint8Array>, { id, parent }: TaskRecord, size: number): number {
  if (isRead) return parent === null && !isGeneratedId(id) ? Worth.chosenId : Worth.read;
  const [first] = framesIn(messages);
  const isLarge = first !== undefined && (inPartsOf(first)?.length ?? first.end) > size * LARGE_INPUT;
  const mark = isLarge ? readMark(first) : null;
  // Only a task that is done keeps its job. The others have an `input`, which a retry needs.
  return mark !== null && mark.kind === undefined ? Worth.largeInput : Worth.unread;
}
