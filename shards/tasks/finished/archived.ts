/** Turns a finished task into a row of the archive, and a row into a task that calls can read as if it were in memory. */

import type { Sticky } from '../../../lib/wire/sticky.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { MarkForm } from '../../../lib/wire/task-mark.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Archive } from '../../stored/archive/archive.js';
import { type Database, damage } from '../../stored/archive/database.js';
import { areIntactMessages } from '../../stored/archive/intact.js';
import { KeyFilter } from '../../stored/archive/key-filter.js';
import {
  contentOf,
  type Found,
  type Highest,
  highestOf,
  highestRecordOf,
  newestAt,
  recordAt,
} from '../../stored/archive/lookups.js';
import {
  bytesOfRecord,
  framesIn,
  headOfRow,
  type JournaledRow,
  recordOfBytes,
  viewOf,
} from '../../stored/archive/rows.js';
import { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { inPartsOf } from '../../stored/mailboxes/part-frames.js';
import { formOf, headOf, type Mark, readMark, withRecord } from '../../stored/marks/mark.js';
import { senderOf } from '../../stored/marks/mark-writer.js';
import { isEndOf } from '../life/life.js';
import { Tallies } from '../life/tallies.js';
import { Task } from '../life/task.js';
import { FETCH_TIME } from './eviction.js';

/** Tasks above this size take several calls to read, so they are cached while in use. */
const LARGE = 64 * 1024;
/** Subtasks are cached too, because a replay submits each again and then reads it. A small one takes about this much memory. */
const SMALL_BYTES = 8 * 1024;
const MAX_LOADED_BYTES = 64 * 1024 * 1024;
/** Beyond this many notes that wait for the archive, a result that was read stays unread. */
const MAX_READ_NOTES = 50_000;

export function rowOfTask({ home: { payloads }, safe, kept, seen }: Task, isRead: boolean): JournaledRow {
  const messages = seen === null ? kept : kept.filter((entry) => entry !== seen);
  const parts = payloads === null ? [] : messages.flatMap((entry) => payloads.partsOf(entry));
  return {
    record: bytesOfRecord(safe!),
    isRead,
    messages: messages.map(viewOf),
    parts: parts.map(viewOf),
    offsets: [...messages, ...parts].map(({ offset }) => offset),
  };
}

export class ArchivedTasks {
  readonly #archive: Archive;
  readonly #taskAge: number;
  /** By `seq`. */
  readonly #loaded = new Map<number, { readonly task: Task; readonly bytes: number; isUsed: boolean }>();
  #loadedBytes = 0;
  readonly #read: number[] = [];
  /** By `seq`: the large results that may still be on their way, each with the end of its time. The oldest come first. */
  readonly #fetching = new Map<number, number>();
  #isNoting = false;

  constructor(archive: Archive, taskAge: number) {
    this.#archive = archive;
    this.#taskAge = taskAge;
  }

  /**
   * Loads the newest task with this address that was created by the time `latest`. Ignores one that ended before `endedAfter`.
   * Throws MAILBOX_UNAVAILABLE at damage.
   */
  find(home: Home, address: string, endedAfter = 0, latest?: number): Task | undefined {
    const lookUp = (db: Database): Task | undefined => {
      const found = newestAt(db, home.notice.name, address, latest);
      if (found === null || found.endedAt <= endedAfter) return undefined;
      const loaded = this.#loaded.get(found.seq);
      if (loaded?.task.home === home) {
        loaded.isUsed = true;
        return loaded.task;
      }
      // Most look-ups find nothing, and need no transaction. Another shard may replace the row between two reads.
      return db.isInTransaction ? this.#load(db, home, found) : db.transaction('DEFERRED', () => lookUp(db));
    };
    return this.#archive.readOrRefuse(lookUp) ?? undefined;
  }

  filterOf({ notice }: Home, isClustered: boolean): KeyFilter {
    return new KeyFilter(this.#archive, notice.name, isClustered);
  }

  recordOf(address: string): TaskRecord | null {
    return this.#archive.read(recordAt, address);
  }

  highestOf({ notice }: Home, group: string): Highest | null {
    return this.#archive.read(highestOf, notice.name, group);
  }

  /** The latest host of a conversation, see `hostGroupOf`. */
  latestHostOf({ notice }: Home, group: string): Sticky | undefined {
    return this.#archive.read(highestRecordOf, notice.name, group)?.sticky;
  }

  /** The task that an id stands for. The oldest releases have not stored which parent of an address a subtask belongs to. */
  findById(home: Home, address: string, parentCreatedAt = 0): Task | undefined {
    return this.find(home, address, parentCreatedAt - this.#taskAge);
  }

  /** Whether a message from another home belongs to a task that has ended here. */
  outdates({ task: { to, address, createdAt, steps }, round }: Mark): boolean {
    const found = this.#archive.read(newestAt, to, address);
    return found !== null && found.endedAt + this.#taskAge > createdAt && (!round || steps <= found.steps);
  }

  /** Throws if the row is damaged. */
  #load(db: Database, home: Home, { seq, address }: Found): Task {
    const content = contentOf(db, seq);
    const record = content && recordOfBytes(content.record);
    if (content === null || record?.address !== address || !areIntactMessages(record, content.messages))
      throw damage(`a task of ${home.notice.name} is damaged`);
    const whole = headOfRow(record, content.messages);
    const task = new Task(home, { task: record });
    for (const frame of framesIn(content.messages)) {
      const { bytes, start, end } = frame;
      const stored = readMark(frame, record.to)!;
      const mark = formOf(frame) === MarkForm.brief ? withRecord(stored, whole) : stored;
      const from = senderOf(mark);
      const entry = new MailboxEntry().fill(
        0,
        0,
        from,
        '',
        '',
        bytes,
        start,
        end,
        0,
        Number.POSITIVE_INFINITY,
        0,
      );
      if (mark.kind === undefined || mark.kind === 'input') task.input = entry;
      else if (mark.tally === undefined) task.timeline.add(entry, mark, 'ample');
      else {
        task.tallies ??= new Tallies();
        task.tallies.set(mark.tally, entry);
      }
      if (isEndOf(record, mark.kind)) task.head = headOf(mark);
    }
    if (task.timeline.all.at(-1)?.n !== record.steps)
      throw new Error(`a task of ${home.notice.name} lacks its last step`);
    task.safe = record;
    task.isRead = content.isRead;
    task.stage = 'archived';
    task.archiveSeq = seq;
    const bytes = Math.max(content.messages.length, SMALL_BYTES);
    // Half of the room is left to the large tasks.
    const room = bytes > LARGE ? MAX_LOADED_BYTES : record.parent === null ? 0 : MAX_LOADED_BYTES / 2;
    if (this.#loadedBytes < room) {
      this.#loaded.set(seq, { task, bytes, isUsed: true });
      this.#loadedBytes += bytes;
    }
    return task;
  }

  /** The messages of a loaded task, after the parts of their large payloads. */
  async framesOf(task: Task): Promise<Uint8Array[]> {
    return [...(await this.partsOf(task)), ...task.kept.map(viewOf)];
  }

  async partsOf({ archiveSeq, kept }: Task): Promise<Uint8Array[]> {
    // A call of the thread costs more than the rest of a retry.
    if (kept.every((entry) => inPartsOf(entry) === null)) return [];
    return this.#archive.run('parts', archiveSeq!);
  }

  /** A full archive removes a read task at once, so the note for a large result waits until its asker has fetched it. */
  markRead({ timeline }: Task, seq: number): void {
    if (this.#read.length + this.#fetching.size >= MAX_READ_NOTES) return;
    const last = timeline.all.at(-1);
    if (last === undefined || inPartsOf(last.entry) === null) this.#read.push(seq);
    else if (!this.#fetching.has(seq)) this.#fetching.set(seq, performance.now() + FETCH_TIME);
  }

  /** Call this periodically. */
  async check(): Promise<void> {
    this.#loadedBytes = 0;
    for (const [seq, loaded] of this.#loaded) {
      if (loaded.isUsed) this.#loadedBytes += loaded.bytes;
      else this.#loaded.delete(seq);
      loaded.isUsed = false;
    }
    for (const [seq, until] of this.#fetching) {
      if (until > performance.now()) break;
      this.#fetching.delete(seq);
      this.#read.push(seq);
    }
    if (this.#read.length === 0 || this.#isNoting) return;
    this.#isNoting = true;
    await this.#archive.run('markRead', this.#read.splice(0)).catch(ignoreRefusal);
    this.#isNoting = false;
  }
}
