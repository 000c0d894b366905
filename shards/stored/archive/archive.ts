/**
 * A shard's access to the finished tasks on disk. All shards of a node share one SQLite database, in which tasks belong
 * to the name of their mailbox. So no row has to move when a copy takes over, or when the number of shards changes.
 *
 *   lookups.ts    short reads, in the shard's cycle. With key-filter.ts, most new tasks need none
 *   store.ts      all else, in a thread: with changes.ts for writes and search.ts for lists
 *   retention.ts  removes tasks that are too old, or exceed `archiveSize`. surplus.ts chooses them
 *   copying.ts    brings tasks and deletions to the other nodes that need them
 *   repair.ts     finds damage, and mends it. Meanwhile recall.ts keeps calls from trusting the archive
 *
 * tasks/finished/archiver.ts fills it.
 */
import { describe, FlowbusError } from '../../../lib/errors.js';
import type { ArchiveLoss } from '../../../lib/mesh.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import type { Strides } from '../../base/queues/chores.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import { unavailable } from '../mailboxes/errors.js';
import { Database, isDamage, isOfSqlite } from './database.js';
import { currentArchive, isArchiveLost, predecessorOf } from './files.js';
import { gapFrom } from './ledger.js';
import { type ArchivedMailbox, mailboxAfter, mailboxNamed } from './lookups.js';
import { DamagedFile, salvagedUpTo } from './salvage.js';
import type { Store } from './store.js';
import type { Runner } from './store-thread.js';

/** The log has each warning at most this often (ms). */
const WARNING_PAUSE = 60_000;
const MAX_WARNINGS = 64;
const MISSING =
  'the archive is missing from the data directory, or its file is empty: the node begins a new one, and asks the other nodes for its finished tasks';
const LOST =
  'finished tasks are lost, because the archive was damaged and no other node has them: their ids make new tasks. Check the disk';

interface Opened {
  readonly dataDir: string;
  readonly log: Pick<NodeLog, 'warn'>;
  readonly runner: Runner;
}

export function onItsWay(): FlowbusError {
  return unavailable('The archive is getting this task back from another node or a damaged file. Try again.');
}

export class Archive {
  /** Rises whenever another file takes the place of the one before. */
  generation = 0;
  /** The node has had an archive, and has no file now. */
  isLost = false;
  /** Whether any mailbox lacks rows that may still come back. See ledger.ts. */
  hasGaps = false;
  /** Whether the thread has had a call. */
  hasRun = false;
  /** The file before this one, while its rows are taken over. */
  damagedFile: DamagedFile | null = null;
  #isSettingAside = false;
  #opened: Opened | null = null;
  #reader: Database | null = null;
  #hasSchema = false;
  readonly #warnedAt = new Map<string, number>();

  /** Call this before the journal is read. */
  open(opened: Opened): void {
    this.#opened = opened;
    try {
      this.isLost = isArchiveLost(opened.dataDir);
      if (this.isLost) this.warn(MISSING);
    } catch (error) {
      this.#unreadable(error);
    }
    this.findFile();
  }

  close(): void {
    this.#opened = null;
  }

  /** Undefined unless it is open. */
  get dataDir(): string | undefined {
    return this.#opened?.dataDir;
  }

  /** False until the node has archived a task. */
  get exists(): boolean {
    return this.#opened !== null && this.#reader !== null;
  }

  get isSalvaging(): boolean {
    return this.damagedFile !== null;
  }

  /** Notices a file that any shard has created. */
  findFile(): void {
    if (this.#opened === null) return;
    const { dataDir } = this.#opened;
    try {
      const path = currentArchive(dataDir);
      if (path === null ? this.#reader === null : this.#reader?.isAt(path)) return;
      if (path === null || path === this.#reader?.path) this.warn(MISSING);
      if (this.#reader !== null || this.isLost) this.generation++;
      this.#reader = path === null ? null : new Database(path);
      this.isLost = path === null;
      this.#hasSchema = false;
      const damaged = path && predecessorOf(dataDir, path);
      this.damagedFile = damaged ? new DamagedFile(damaged) : null;
      this.findGaps();
    } catch (error) {
      this.#unreadable(error);
    }
  }

  /** Call this periodically. */
  findGaps(): void {
    if (this.isSalvaging && this.read((db) => salvagedUpTo(db) === null)) this.damagedFile = null;
    this.hasGaps = this.read(gapFrom, '') !== null;
  }

  /** Whether rows of the mailbox are known to be missing, and may still come back. */
  lacks(mailbox: string): boolean {
    if (this.isLost || (this.isSalvaging && !this.#hasSchema)) return true;
    return this.hasGaps && this.read(gapFrom, mailbox)?.name === mailbox;
  }

  /** Runs one of lookups.ts. Null if there is no archive yet, or if it cannot be read. */
  read<Args extends unknown[], T>(lookUp: (db: Database, ...args: Args) => T, ...args: Args): T | null {
    try {
      return this.#read(lookUp, args);
    } catch (error) {
      this.#unreadable(error);
      return null;
    }
  }

  /** Like `read`, but damage throws MAILBOX_UNAVAILABLE. Use it where null would mean that a task does not exist. */
  readOrRefuse<Args extends unknown[], T>(
    lookUp: (db: Database, ...args: Args) => T,
    ...args: Args
  ): T | null {
    try {
      return this.#read(lookUp, args);
    } catch (error) {
      this.#unreadable(error);
      if (isDamage(error)) throw onItsWay();
      if (!isOfSqlite(error)) return null;
      throw unavailable("The archive of finished tasks cannot be read. See the node's log.");
    }
  }

  #read<Args extends unknown[], T>(lookUp: (db: Database, ...args: Args) => T, args: Args): T | null {
    if (this.#reader === null) return null;
    this.#hasSchema ||= this.#reader.hasSchema;
    return this.#hasSchema ? lookUp(this.#reader, ...args) : null;
  }

  #unreadable(error: unknown): void {
    if (!isDamage(error) || this.#reader === null)
      this.warn(`the archive cannot be read: ${describe(error)}`);
    else if (!this.#isSettingAside) {
      this.#isSettingAside = true;
      void this.run('setAside', this.#reader.path, describe(error))
        .catch(ignoreRefusal)
        .then(() => (this.#isSettingAside = false));
    }
  }

  logLosses(losses: readonly ArchiveLoss[]): void {
    const lost = Object.fromEntries(losses.map(({ mailbox, tasks }) => [mailbox, tasks]));
    if (losses.length > 0) this.#opened?.log.warn({ lost }, LOST);
  }

  /** Calls a method of the store. Logs a failure, and rejects with JOURNAL_FULL. */
  async run<Method extends keyof Store>(
    method: Method,
    ...args: Parameters<Store[Method]>
  ): Promise<ReturnType<Store[Method]>> {
    this.hasRun ||= this.#opened !== null;
    const outcome = await this.#opened?.runner([method, args]);
    // The journal is closed too, so the caller must not go on.
    if (outcome === undefined || this.#opened === null)
      throw unavailable('The shard is stopping, and has closed its archive.');
    this.findFile();
    if ('value' in outcome) return outcome.value as ReturnType<Store[Method]>;
    this.warn(`the archive has failed: ${outcome.error}`);
    throw new FlowbusError('JOURNAL_FULL', "The archive of finished tasks has failed. See the node's log.");
  }

  has(mailbox: string): boolean {
    return (this.read(mailboxNamed, mailbox)?.tasks ?? 0) > 0;
  }

  *forEachMailbox(visit: (mailbox: ArchivedMailbox) => void): Strides {
    for (let one = this.read(mailboxAfter, 0); one !== null; one = this.read(mailboxAfter, one.id)) {
      visit(one);
      yield;
    }
  }

  /** Returns false if the log has had this message too recently. */
  warn(message: string, fields: object = {}): boolean {
    const now = performance.now();
    if (now - (this.#warnedAt.get(message) ?? -WARNING_PAUSE) < WARNING_PAUSE) return false;
    if (this.#warnedAt.size === MAX_WARNINGS) this.#warnedAt.clear();
    this.#warnedAt.set(message, now);
    this.#opened?.log.warn(fields, message);
    return true;
  }
}
