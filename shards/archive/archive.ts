/**
 * A shard's access to the finished tasks on disk. All shards of a node share one SQLite database, in which tasks belong
 * to the name of their mailbox. So no row has to move when a copy takes over, or when the number of shards changes.
 *
 *   lookups.ts    short reads, in the shard's turn. With key-filter.ts, most new tasks need none
 *   store.ts      all else, in a thread: with changes.ts for writes and search.ts for lists
 *   retention.ts  removes tasks that are too old, or exceed `archiveSize`. surplus.ts chooses them
 *   copying.ts    brings tasks and deletions to the other nodes that need them
 *
 * tasks/archiving/archiver.ts fills it.
 */
import { describe, FlowbusError } from '../../lib/errors.js';
import type { NodeLog } from '../../lib/telemetry/log.js';
import { unavailable } from '../mailboxes/errors.js';
import type { Steps } from '../queues/chores.js';
import { Database, hasDriver } from './database.js';
import { currentArchive, isArchiveLost } from './files.js';
import { type ArchivedMailbox, mailboxAfter, mailboxNamed } from './lookups.js';
import type { Store } from './store.js';
import type { Runner } from './store-thread.js';

/** The log has each warning at most this often (ms). */
const WARNING_PAUSE = 60_000;
const MAX_WARNINGS = 64;
const MISSING =
  'the archive is missing from the data directory, or its file is empty: its finished tasks are lost unless another node or a backup has them, and their ids make new tasks';
const NO_DRIVER =
  'the package libsql has no binary for this machine, so finished tasks cannot be archived: install flowbus here again, without --omit=optional';

interface Opened {
  readonly dataDir: string;
  readonly log: Pick<NodeLog, 'warn'>;
  readonly runner: Runner;
}

export class Archive {
  #opened: Opened | null = null;
  #reader: Database | null = null;
  #hasSchema = false;
  #lastCall: Promise<unknown> | undefined;
  readonly #warnedAt = new Map<string, number>();

  /** Call this before the journal is read. */
  open(opened: Opened): void {
    this.#opened = opened;
    if (!hasDriver()) this.warn(NO_DRIVER);
    try {
      if (isArchiveLost(opened.dataDir)) this.warn(MISSING);
    } catch (error) {
      this.#unreadable(error);
    }
    this.findFile();
  }

  close(): void {
    this.#opened = null;
  }

  /** Resolves when the calls so far have ended. The driver aborts a process that exits in the middle of one. */
  async idle(): Promise<void> {
    await this.#lastCall;
  }

  get hasRun(): boolean {
    return this.#lastCall !== undefined;
  }

  /** Undefined unless it is open. */
  get dataDir(): string | undefined {
    return this.#opened?.dataDir;
  }

  /** False until the node has archived a task. */
  get exists(): boolean {
    return this.#opened !== null && this.#reader !== null;
  }

  /** Notices a file that any shard has created. */
  findFile(): void {
    if (this.#opened === null) return;
    try {
      const path = currentArchive(this.#opened.dataDir);
      if (path === null ? this.#reader === null : this.#reader?.isAt(path)) return;
      if (path === null || path === this.#reader?.path) this.warn(MISSING);
      this.#reader = path === null ? null : new Database(path);
      this.#hasSchema = false;
    } catch (error) {
      this.#unreadable(error);
    }
  }

  /** Runs one of lookups.ts. Null if there is no archive yet, or if it is damaged, because new tasks must go on. */
  read<Args extends unknown[], T>(lookUp: (db: Database, ...args: Args) => T, ...args: Args): T | null {
    if (this.#reader === null) return null;
    try {
      this.#hasSchema ||= this.#reader.hasSchema;
      return this.#hasSchema ? lookUp(this.#reader, ...args) : null;
    } catch (error) {
      this.#unreadable(error);
      return null;
    }
  }

  #unreadable(error: unknown): void {
    this.warn(
      `the archive cannot be read (${describe(error)}): finished tasks may seem unknown, and their ids may make new tasks`,
    );
  }

  /** Calls a method of the store. Logs a failure, and rejects with JOURNAL_FULL. */
  async run<Method extends keyof Store>(
    method: Method,
    ...args: Parameters<Store[Method]>
  ): Promise<ReturnType<Store[Method]>> {
    const call = this.#opened?.runner([method, args]);
    this.#lastCall = call ?? this.#lastCall;
    const outcome = await call;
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

  *forEachMailbox(visit: (mailbox: ArchivedMailbox) => void): Steps {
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
