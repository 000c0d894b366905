/**
 * Keeps the archive within its age and its size. Each shard frees space for what it adds, and the first shard does the
 * rest. A subtask stays while its parent is open, so the parent's home is asked before one is removed.
 */

import { freeBytesIn } from '../../../lib/config/disk.js';
import { FlowbusError } from '../../../lib/errors.js';
import { Semaphore } from '../../../lib/queues/semaphore.js';
import { sleep } from '../../../lib/repeating.js';
import type { TurnGap } from '../../../lib/wire/task.js';
import { C } from '../../base/telemetry/counters.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { Erasure } from '../journal/erasure.js';
import type { Archive } from './archive.js';
import { isReadWorth, PAGE_SIZE, Worth } from './database.js';
import { archiveDir } from './files.js';
import { mailboxNamed, usedBytes } from './lookups.js';
import { LossLog } from './loss-log.js';
import { type ListTasks, NeededTurns } from './needed-turns.js';
import { TOMBSTONES } from './rows.js';
import type { Candidate } from './surplus.js';

export interface RetentionSettings {
  /** The two ages are milliseconds. */
  readonly taskAge: number;
  readonly archiveAge: number;
  readonly archiveSize: number;
}

/** The last time at which a task needed its subtasks: Infinity while it is open, and -Infinity if it is done or gone. */
export type LastNeed = (parent: string) => Promise<number>;

/** The longest time between two looks for expired tasks, and between two questions about an open parent (ms). */
const LONGEST_PAUSE = 30_000;
/** An erasure that a backup holds up tries again after this time (ms). */
const READER_PAUSE = 1000;
/** Below the size from which `malloc` maps new pages for each batch. */
const MAX_BATCH = 3.5 * 1024 * 1024;
const PARENTS_AT_ONCE = 32;

export class Retention {
  readonly #exchange: Exchange;
  readonly #archive: Archive;
  readonly #settings: RetentionSettings;
  readonly #lastNeed: LastNeed;
  readonly #listTasks: ListTasks;
  readonly #losses: LossLog;
  readonly #removals = new Semaphore(1);
  /** Parents that are open, may be retried or did not answer. Each sweep clears the set. */
  readonly #keepingParents = new Set<string>();
  #erasure: Erasure | undefined;
  /** An erasure that fails is `owed` again, and waits for the next sweep. */
  #erasing: 'no' | 'owed' | 'running' = 'no';
  #limit = Number.POSITIVE_INFINITY;
  #sweepAt = 0;
  #lastTombstone = 0;

  constructor(
    exchange: Exchange,
    archive: Archive,
    settings: RetentionSettings,
    lastNeed: LastNeed,
    listTasks: ListTasks,
  ) {
    this.#exchange = exchange;
    this.#archive = archive;
    this.#settings = settings;
    this.#lastNeed = lastNeed;
    this.#listTasks = listTasks;
    this.#losses = new LossLog(
      archive,
      'the archive is full, so finished tasks were deleted before archiveAge: raise archiveSize, or free disk space',
    );
  }

  get #used(): number {
    return this.#archive.read(usedBytes) ?? 0;
  }

  get #fileSize(): number {
    return this.#archive.read((db) => db.pageSize * db.number('PRAGMA page_count')) ?? 0;
  }

  get #freeDisk(): number {
    try {
      return freeBytesIn(this.#archive.dataDir!);
    } catch {
      // A disk that is broken refuses the next write.
      return Number.POSITIVE_INFINITY;
    }
  }

  /** The bytes that the archive may have now. */
  get limit(): number {
    return this.#updateLimit();
  }

  /**
   * A disk that others fill stops its growth, but takes nothing away from it.
   * A batch may grow the file beyond the limit, so the file's size must not raise the limit.
   */
  #updateLimit(): number {
    const fileSize = this.#fileSize;
    const ofDisk = Math.max((this.#freeDisk + fileSize) / 2, Math.min(this.#limit, fileSize));
    this.#limit = Math.min(this.#settings.archiveSize, ofDisk);
    return this.#limit;
  }

  /** The bytes to add or remove at a time. A transaction needs that much again for SQLite's log. */
  get batchSize(): number {
    const most = this.#exchange.memory.isShort ? MAX_BATCH / 8 : MAX_BATCH;
    return Math.max(PAGE_SIZE, Math.min(most, this.limit / 16, this.#freeDisk / 4));
  }

  /** Resolves with false if that many bytes do not fit, because the tasks in the archive must stay. */
  async makeRoom(bytes: number): Promise<boolean> {
    if (this.#used + bytes <= this.limit) return true;
    const hasRoom = await this.#removals.run(() => this.#evict(bytes));
    if (!hasRoom) this.#archive.warn(this.fullError().message);
    return hasRoom;
  }

  fullError(): FlowbusError {
    return new FlowbusError(
      'JOURNAL_FULL',
      `The archive of node ${this.#exchange.settings.node} is full of tasks that must stay for taskAge, because their result is unread or their asker chose their id. Raise archiveSize and keep twice that free on the disk, read the results, or delete tasks with "flowbus task rm".`,
    );
  }

  async #evict(bytes: number): Promise<boolean> {
    const oldBy = this.#exchange.wall.ago(this.#settings.taskAge);
    while (this.#used + bytes > this.limit) {
      const surplus =
        bytes <= this.limit && (await this.#archive.run('surplus', oldBy, [...this.#keepingParents]));
      if (!surplus) return false;
      const { mailbox, isSpare } = surplus;
      const tasks = this.#batchOf(surplus.tasks, this.#used + bytes - this.limit);
      const [{ worth }] = tasks;
      if (worth === Worth.largeInput && !isSpare) {
        await this.#archive.run('removeInputs', tasks);
        this.#losses.add(mailbox, 'inputs', tasks.length);
        continue;
      }
      // The home of a spare mailbox still has its turns.
      const count = await this.#remove(tasks, oldBy, isSpare ? undefined : 'evicted');
      await this.#archive.run('forgetRemovedTurns', 0, this.limit);
      if (isSpare || mailbox === TOMBSTONES || count === 0) continue;
      this.#exchange.counters[isReadWorth(worth) ? C.evictedRead : C.evictedUnread] += count;
      this.#losses.add(mailbox, isReadWorth(worth) ? 'read' : 'unread', count);
    }
    return true;
  }

  /** Call this periodically. */
  check(): void {
    const { clock, settings, counters } = this.#exchange;
    this.#losses.flush();
    if (!this.#archive.exists) return;
    const isFirst = settings.slot === 0;
    if (isFirst) {
      counters[C.archiveBytes] = this.#used;
      counters[C.archiveLimit] = this.limit;
    }
    if (this.#removals.count > 0) return;
    const tombstone = this.#archive.read(mailboxNamed, TOMBSTONES)?.last ?? 0;
    const isDue = clock >= this.#sweepAt || tombstone !== this.#lastTombstone;
    if (isDue) {
      this.#sweepAt = clock + Math.min(LONGEST_PAUSE, this.#settings.archiveAge / 4);
      this.#lastTombstone = tombstone;
      this.#keepingParents.clear();
      // An idle shard must not keep a limit that the file has outgrown.
      this.#updateLimit();
    }
    // The first sweep starts a thread.
    if (!isFirst || (this.#exchange.memory.isShort && !this.#archive.hasRun)) return;
    this.#erasure ??= new Erasure(archiveDir(this.#archive.dataDir!));
    if (this.#erasing !== 'running' && (this.#erasure.begin() || (this.#erasing === 'owed' && isDue)))
      void this.#erase(this.#erasure);
    else if (isDue) this.#removals.run(() => this.#sweep()).catch(ignoreRefusal);
  }

  /** This reads the whole archive, so evictions go on meanwhile. */
  async #erase(erasure: Erasure): Promise<void> {
    this.#erasing = 'running';
    try {
      await this.#removals.run(() => this.#sweep());
      for (let page = Number.POSITIVE_INFINITY; page > 0;) {
        const next = await this.#archive.run('eraseStrays', page);
        if (next === null) await sleep(READER_PAUSE, { ref: false });
        else page = next;
      }
      erasure.end();
      this.#erasing = 'no';
    } catch (error) {
      ignoreRefusal(error);
      this.#erasing = 'owed';
    }
  }

  async #sweep(): Promise<void> {
    const endedBy = this.#exchange.wall.ago(this.#settings.archiveAge);
    const turns = new NeededTurns(this.#listTasks, this.#settings.archiveAge);
    for (;;) {
      const tasks = await this.#archive.run('expired', endedBy, [...this.#keepingParents], turns.seqs);
      if (tasks.length === 0) break;
      const unneeded = await turns.unneeded(this.#batchOf(tasks));
      if (unneeded.length > 0) await this.#remove(unneeded, endedBy, 'expired');
    }
    await this.#archive.run('forgetRemoved', endedBy);
    await this.#archive.run('forgetRemovedTurns', endedBy, this.limit);
    // Only a lower `archiveSize` is a reason to evict here.
    if (this.limit === this.#settings.archiveSize) await this.#evict(0).catch(ignoreRefusal);
    while (await this.#archive.run('vacuum'));
  }

  /** The first candidates, of about `bytes`. At least one. */
  #batchOf(candidates: readonly Candidate[], bytes = Number.POSITIVE_INFINITY): Candidate[] {
    let left = Math.min(bytes, this.batchSize);
    let count = 0;
    do left -= candidates[count++].size;
    while (left > 0 && count < candidates.length);
    return candidates.slice(0, count);
  }

  /** Removes those that no parent needs, and resolves with their number. */
  async #remove(chosen: readonly Candidate[], endedBy: number, gap?: TurnGap): Promise<number> {
    const parents = [...new Set(chosen.flatMap(({ parent }) => parent ?? []))];
    const ask = async (parent: string): Promise<void> => {
      if (await this.needsChildren(parent, endedBy)) this.#keepingParents.add(parent);
    };
    while (parents.length > 0) {
      await Promise.all(parents.splice(0, PARENTS_AT_ONCE).map(ask));
      await this.#exchange.chores.nextSlice('asking about parents');
    }
    return this.#archive.run(
      'remove',
      chosen.filter(({ parent }) => !this.#keepingParents.has(parent ?? '')),
      gap,
    );
  }

  /** A parent whose home does not answer may be open. One that has failed after `endedBy` may be retried. */
  async needsChildren(parent: string, endedBy = Number.POSITIVE_INFINITY): Promise<boolean> {
    const lastNeed = await this.#lastNeed(parent).catch(ignoreRefusal);
    return lastNeed === undefined || lastNeed >= endedBy;
  }
}
