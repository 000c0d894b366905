/** The work of the archive that takes long or waits for the disk. Each shard runs it in a thread, one call at a time. */

import { deflateSync, inflateSync } from 'node:zlib';
import { freeBytesIn } from '../../../lib/config/disk.js';
import { flushSync } from '../../../lib/flush.js';
import type { ArchiveLoss } from '../../../lib/mesh.js';
import type { TurnGap } from '../../../lib/wire/task.js';
import { atOnce } from '../../base/queues/chores.js';
import type { Answer, Query } from '../../live/control/query.js';
import { Changes, IS_UNUSED } from './changes.js';
import {
  blamingSchema,
  Database,
  GAP_SCHEMA,
  HAS_CHOSEN_ID,
  isBusy,
  isDamage,
  PAGE_SIZE,
  SCHEMA,
  type Text,
  Worth,
} from './database.js';
import { requestErasure } from './erasure-requests.js';
import { archiveDir, createArchive, currentArchive, predecessorOf, removePredecessor } from './files.js';
import { intactRow } from './intact.js';
import { type Bloom, bloomOf } from './key-filter.js';
import { lastOfArchive, noteGaps, readLedger, writeLedger } from './ledger.js';
import { cursorOf, lackingAmong } from './lookups.js';
import { archivedOutcomes, type Outcomes } from './outcomes.js';
import { archivedUsage, type UsageBatch } from './own-usage.js';
import { addRemovedTurn, INDEX_OF_LINKS, lastSurplusLink, removedTurnsOf } from './removed-turns.js';
import { noteRemovedUsage, REMOVED_USAGE_SCHEMA } from './removed-usage.js';
import {
  decodeRows,
  encodeRows,
  framesIn,
  type Row,
  recordOfBytes,
  sizeOf,
  TOMBSTONES,
  type Version,
  viewOf,
} from './rows.js';
import { DamagedFile, salvagedUpTo } from './salvage.js';
import { type ScrubPlace, scrub } from './scrub.js';
import { type Matches, type Search, search } from './search.js';
import { StrayCopies } from './stray-copies.js';
import { type Candidate, expiredIn, type Surplus, surplusIn } from './surplus.js';
import { WriteAheadLog } from './write-ahead-log.js';

export interface StoreSettings {
  readonly dataDir: string;
  /** Flush each commit, so that a task is on disk before the journal forgets it. False with `fsync: never`. */
  readonly flushes: boolean;
  /** The limit of the archive (bytes). */
  readonly size?: number;
}

/** SQLite's write-ahead log is emptied at this size, or sooner on a small disk. */
const MAX_LOG = 32 * 1024 * 1024;
/** Below this limit (bytes) a new file gets smaller pages, because each table and index takes at least one. */
const SMALL_ARCHIVE = 16 * 1024 * 1024;
/** The versions in one offer, which must fit into a query. */
const OFFERED = 400;

export class Store {
  readonly #settings: StoreSettings;
  #current: Database | null = null;
  #damaged: DamagedFile | null = null;
  #log!: WriteAheadLog;
  #strays: StrayCopies | undefined;

  constructor(settings: StoreSettings) {
    this.#settings = settings;
  }

  /** See `Changes.add`. */
  add(batch: Uint8Array): number[] {
    return this.#writeRows((changes) => changes.add([...decodeRows(batch)]));
  }

  #writeRows<T>(work: (changes: Changes) => T): T {
    let hasDeleted = false;
    const result = this.#write((changes) => {
      const added = work(changes);
      hasDeleted = changes.hasNewTombstone;
      // A crash must not separate a deletion from its erasure. This one may begin too early, so another follows.
      if (hasDeleted) this.requestErasure();
      return added;
    });
    if (hasDeleted) this.requestErasure();
    return result;
  }

  requestErasure(): void {
    requestErasure(this.#settings.dataDir, this.#settings.flushes);
  }

  markRead(seqs: readonly number[]): void {
    this.#write((_, db) => {
      const sql = `UPDATE tasks SET worth = iif(${HAS_CHOSEN_ID}, ${Worth.chosenId}, ${Worth.read}) WHERE seq = ?`;
      for (const seq of seqs) db.run(sql, [seq]);
    });
  }

  /** Null if the search has waited until its caller gave up, at the time `deadline`. */
  search(wanted: Search, deadline: number): Matches | null {
    return Date.now() > deadline ? null : this.#read((db) => search(db, wanted));
  }

  outcomes(wanted: Search): Map<string, Outcomes> {
    return this.#read((db) => archivedOutcomes(db, wanted));
  }

  usage(query: Query<'usage'>): UsageBatch {
    return this.#read((db) => archivedUsage(db, query));
  }

  bloom(mailbox: string): Bloom {
    return this.#read((db) => bloomOf(db, mailbox));
  }

  parts(seq: number): Uint8Array[] {
    return this.#read((db) => [...framesIn(intactRow(db, seq)?.parts ?? new Uint8Array(0))].map(viewOf));
  }

  // For retention.ts.

  expired(endedBy: number, keepingParents: readonly string[], neededTurns: readonly number[]): Candidate[] {
    return this.#read((db) => expiredIn(db, endedBy, keepingParents, neededTurns));
  }

  surplus(oldBy: number, keepingParents: readonly string[]): Surplus | null {
    return this.#read((db) => surplusIn(db, oldBy, keepingParents));
  }

  /** Forgets the mailboxes that were removed so long ago that no node has their tasks. */
  forgetRemoved(removedBy: number): void {
    const old = 'FROM mailboxes WHERE tasks = 0 AND removed BETWEEN 1 AND ?';
    if (this.#open().number(`SELECT 1 ${old}`, [removedBy]) === 0) return;
    this.#write((_, db) => {
      db.run(`DELETE FROM cursors WHERE mailbox IN (SELECT id ${old})`, [removedBy]);
      db.run(`DELETE ${old}`, [removedBy]);
    });
  }

  /** Returns how many were still there. See `Changes.remove` for `gap`. */
  remove(tasks: readonly Candidate[], gap?: TurnGap): number {
    return this.#write((changes, db) => {
      // If such a mailbox comes back, its home must offer all its tasks again.
      db.run('DELETE FROM cursors WHERE mailbox IN (SELECT id FROM mailboxes WHERE spare)');
      return tasks.filter(({ seq }) => changes.remove(seq, gap)).length;
    });
  }

  removedTurnsOf(mailbox: string, after: number): ReturnType<typeof removedTurnsOf> {
    return this.#read((db) => removedTurnsOf(db, mailbox, after));
  }

  forgetRemovedTurns(addedBy: number, limit: number): void {
    const surplus = 'FROM removed_turns WHERE rowid <= ?';
    const lastIn = (db: Database): number[] => [lastSurplusLink(db, addedBy, limit)];
    if (this.#read((db) => db.number(`SELECT 1 ${surplus}`, lastIn(db))) === 0) return;
    this.#write((_, db) => {
      db.run(`DELETE ${surplus}`, lastIn(db));
      db.run(`DELETE FROM cursors WHERE mailbox IN (SELECT id FROM mailboxes WHERE ${IS_UNUSED})`);
      db.run(`DELETE FROM mailboxes WHERE ${IS_UNUSED}`);
    });
  }

  removeInputs(tasks: readonly Candidate[]): void {
    this.#write((changes) => {
      for (const { seq } of tasks) changes.removeInput(seq);
    });
  }

  /** Gives some free pages back to the disk, and empties the log, which may still have deleted tasks. True if more can go. */
  vacuum(): boolean {
    const db = this.#open();
    const free = db.number('PRAGMA freelist_count');
    const pages = this.#pagesAtOnce;
    if (free > 0) this.#write(() => db.exec(`PRAGMA incremental_vacuum(${pages})`));
    // Only a commit cuts the log's file.
    if (!this.#log.isEmpty && this.#log.checkpoint(0)) this.#write(() => {});
    return free > pages && db.number('PRAGMA freelist_count') < free && this.#log.isEmpty;
  }

  /** See `StrayCopies.erase`. */
  eraseStrays(last: number): number | null {
    const db = this.#open();
    return this.#replaceIfDamaged(db.path, () => {
      this.#strays ??= new StrayCopies(db, this.#log);
      return this.#strays.erase(last, this.#pagesAtOnce);
    });
  }

  get #pagesAtOnce(): number {
    return Math.ceil(this.#maxLog / this.#open().pageSize / 4);
  }

  // For copying.ts.

  setSpare(mailbox: string, isSpare: boolean): void {
    this.#write((_, db) =>
      db.run('UPDATE mailboxes SET spare = ? WHERE name = ?', [Number(isSpare), mailbox]),
    );
  }

  /** Some rows of a mailbox with `after < seq <= upTo`, newest first. */
  versions(mailbox: number, after: number, upTo: number): (Version & { seq: number })[] {
    const rows = this.#read((db) =>
      db.all<[number, Text, number, number]>(
        `SELECT seq, address, created, steps FROM tasks INDEXED BY by_seq
         WHERE mailbox = ? AND seq > ? AND seq <= ? ORDER BY seq DESC LIMIT ?`,
        [mailbox, after, upTo, OFFERED],
      ),
    );
    return rows.map(([seq, address, createdAt, steps]) => ({
      seq,
      address: address.toString(),
      createdAt,
      steps,
    }));
  }

  answerOffer(offer: Query<'archive-offer'>): Answer<'archive-wanted'> {
    const { of, source, versions, turns, completeSince, upTo, file } = offer;
    if (completeSince !== undefined)
      this.#write((changes, db) => {
        changes.mailbox(of);
        noteRemovedUsage(db, of, completeSince);
      });
    if (turns !== undefined)
      this.#write((changes, db) => {
        changes.mailbox(of);
        for (const turn of turns) addRemovedTurn(db, turn, Date.now(), 'IGNORE');
      });
    if (upTo !== undefined)
      this.#write((changes, db) => {
        // The rows before this one may have gone to a file that is damaged by now.
        if ((file ?? db.fileId) === db.fileId)
          db.run('REPLACE INTO cursors VALUES (?, ?, ?)', [changes.mailbox(of).id, source, upTo]);
      });
    return this.#read((db) => ({
      op: 'archive-wanted',
      wanted: lackingAmong(db, of, versions),
      upTo: cursorOf(db, of, source),
      file: db.fileId,
    }));
  }

  /** Compresses the first `count` of these rows, which have `size` bytes. It stops at the row that reaches `most`. */
  export(seqs: readonly number[], most: number): { compressed: Uint8Array; count: number; size: number } {
    const rows: Row[] = [];
    let size = 0;
    let count = 0;
    this.#read((db) => {
      for (; count < seqs.length && size < most; count++) {
        const row = intactRow(db, seqs[count]);
        if (row === null) continue;
        rows.push({ ...row, messages: [row.messages], parts: [row.parts] });
        size += sizeOf(rows.at(-1)!);
      }
    });
    return { compressed: deflateSync(atOnce(encodeRows(rows)), { level: 1 }), count, size };
  }

  /** Returns whether it has stored the rows. Tombstones need no room, because a full archive must still delete. */
  import(compressed: Uint8Array, size: number, hasRoom: boolean): boolean {
    const rows = [...decodeRows(inflateSync(compressed, { maxOutputLength: size + 1 }))];
    const isTaken = hasRoom || rows.every(({ record }) => recordOfBytes(record).to === TOMBSTONES);
    if (isTaken) this.#writeRows((changes) => changes.addAgain(rows));
    return isTaken;
  }

  // For repair.ts.

  writeLedger(): void {
    const { dataDir } = this.#settings;
    this.#read((db) => {
      writeLedger(db, dataDir);
      // A damaged file keeps deleted payloads. So it stays only if it may have rows that no node has.
      if (db.number('SELECT 1 FROM salvage WHERE seq IS NULL') && !db.number('SELECT 1 FROM gaps'))
        removePredecessor(dataDir, db.path);
    });
  }

  scrub(from: ScrubPlace): ScrubPlace | null {
    return this.#read((db) => scrub(db, from));
  }

  /** For damage that a shard has met in the file at `path`. It throws like any call that meets damage. */
  setAside(path: string, reason: string): void {
    if (path === currentArchive(this.#settings.dataDir)) throw this.#replace(path, reason);
  }

  /** Takes over some rows of the damaged file. Returns false when there are no more. */
  salvage(): boolean {
    const { path } = this.#open();
    const after = this.#read(salvagedUpTo);
    if (after === null) return false;
    const damaged = predecessorOf(this.#settings.dataDir, path);
    if (this.#damaged?.path !== damaged) this.#damaged = damaged === null ? null : new DamagedFile(damaged);
    const { rows, upTo } = this.#damaged?.rowsAfter(after) ?? { rows: [], upTo: null };
    this.#write((changes, db) => {
      if (db.path !== path) return;
      changes.addAgain(rows);
      db.run('UPDATE salvage SET seq = ?', [upTo]);
    });
    if (upTo === null) this.#damaged = null;
    return true;
  }

  /** Returns the losses. */
  closeGaps(lost: readonly string[], harmless: readonly string[]): ArchiveLoss[] {
    const at = Date.now();
    return this.#write((_, db) => {
      for (const name of harmless) db.run('DELETE FROM gaps WHERE name = ? AND lost = 0', [name]);
      return lost.flatMap((mailbox) => {
        const tasks = db.number('SELECT tasks FROM gaps WHERE name = ? AND lost = 0', [mailbox]);
        if (tasks > 0) db.run('UPDATE gaps SET lost = ? WHERE name = ?', [at, mailbox]);
        return tasks > 0 ? { mailbox, tasks, at } : [];
      });
    });
  }

  #read<T>(work: (db: Database) => T): T {
    const db = this.#open();
    return this.#replaceIfDamaged(db.path, () => db.transaction('DEFERRED', () => work(db)));
  }

  #write<T>(work: (changes: Changes, db: Database) => T): T {
    const db = this.#open();
    const result = this.#replaceIfDamaged(db.path, () =>
      db.transaction('IMMEDIATE', () => {
        const changes = new Changes(db);
        const done = work(changes, db);
        changes.finish();
        return done;
      }),
    );
    const maxLog = this.#maxLog;
    if (this.#log.size > maxLog) this.#log.checkpoint(maxLog);
    return result;
  }

  get #maxLog(): number {
    return Math.min(MAX_LOG, 1 + Math.floor(freeBytesIn(this.#settings.dataDir) / 32));
  }

  #open(): Database {
    const { dataDir } = this.#settings;
    const path = currentArchive(dataDir) ?? createArchive(dataDir);
    if (this.#current?.isAt(path)) return this.#current;
    const db = this.#replaceIfDamaged(path, () =>
      blamingSchema(() => setUp(new Database(path), this.#settings)),
    );
    // The shard that has created the files may not have flushed their names yet, or may have crashed.
    for (const dir of [archiveDir(dataDir), dataDir]) flushSync(dir);
    this.#current = db;
    this.#log = new WriteAheadLog(db);
    this.#strays?.close();
    this.#strays = undefined;
    return db;
  }

  #replaceIfDamaged<T>(path: string, work: () => T): T {
    try {
      return work();
    } catch (error) {
      throw isDamage(error) ? this.#replace(path, (error as Error).message) : error;
    }
  }

  #replace(path: string, reason: string): Error {
    const { dataDir } = this.#settings;
    // The ledger lags a little, and its numbers decide what counts as lost.
    new DamagedFile(path).read((db) => {
      const isNewer = lastOfArchive(db) > (readLedger(dataDir)?.last ?? 0);
      if (isNewer && path === currentArchive(dataDir))
        db.transaction('DEFERRED', () => writeLedger(db, dataDir));
    });
    return new Error(
      `${path} is damaged (${reason}), and ${createArchive(dataDir, path)} takes its place. It gets the intact tasks of the old file, and the rest from other nodes. Check the disk`,
    );
  }
}

function setUp(db: Database, { dataDir, flushes, size = SMALL_ARCHIVE }: StoreSettings): Database {
  const pageSize = size < SMALL_ARCHIVE ? PAGE_SIZE / 4 : PAGE_SIZE;
  if (!db.hasSchema) db.exec(`PRAGMA page_size = ${pageSize}; PRAGMA auto_vacuum = INCREMENTAL`);
  db.exec(`
    PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; PRAGMA secure_delete = ON;
    PRAGMA synchronous = ${flushes ? 'FULL' : 'NORMAL'}; PRAGMA fullfsync = ON; PRAGMA cache_size = -8192`);
  db.transaction('IMMEDIATE', () => {
    const ledger = readLedger(dataDir);
    const isNew = !db.hasSchema;
    if (isNew) db.exec(SCHEMA);
    if (!db.hasGapTable) db.exec(GAP_SCHEMA);
    db.exec(INDEX_OF_LINKS);
    db.exec(REMOVED_USAGE_SCHEMA);
    // The copies wait for rows of the archive with this id, so a successor keeps it. Its `seq`s are higher.
    if (isNew)
      db.run('INSERT INTO archive VALUES (?, 0)', [ledger?.id ?? Math.random().toString(36).slice(2)]);
    if (isNew && predecessorOf(dataDir, db.path) !== null) db.run('INSERT INTO salvage VALUES (0)');
    if (ledger !== null) noteGaps(db, ledger);
  });
  return db;
}

export type Call = readonly [method: keyof Store, args: readonly unknown[]];
export type Outcome = { readonly value: unknown } | { readonly error: string };

/** Setting up a new file fails at once while another shard does the same. */
const LOCKED_TRIES = 3;

export function carryOut(store: Store, [method, args]: Call): Outcome {
  for (let tries = 1; ; tries++) {
    try {
      return { value: Reflect.apply(store[method], store, args) };
    } catch (error) {
      if (!isBusy(error) || tries === LOCKED_TRIES) return { error: (error as Error).message };
    }
  }
}
