/** The calls from mailboxes to the tasks that live in them. shards/tasks/ implements this. */

import type { Cause } from '../../../lib/dead-letter.js';
import type { Backlog } from '../../../lib/telemetry/jobs.js';
import type { JobMark } from '../../../lib/wire/task-mark.js';
import type { Strides } from '../../base/queues/chores.js';
import type { ArchivePosition } from '../../live/control/consume-spec.js';
import type { Journal } from '../journal/journal.js';
import type { Consumer } from '../mailbox-queue/consumer.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Party } from '../mailbox-queue/party.js';
import type { Head } from '../marks/mark.js';
import type { Home } from './home.js';

/** A leased job whose task has begun. `mark` replaces its own, and names the attempt. */
export interface BegunJob {
  readonly job: MailboxEntry;
  readonly consumer: Consumer;
  readonly mark: JobMark;
}

/** How a lease has ended. If it has `failed`, the job's last attempt says why. A `released` job was given back. */
export type LeaseEnd = 'failed' | 'lost' | 'released';

/** The finished tasks that have left their mailbox for the archive. */
export interface ArchiveHooks {
  has(home: Home): boolean;
  /** Call this before a copy becomes a home. Another shard may just have created the archive, to store its tasks. */
  findNewFile(): void;
  /** False while the copy's node may lack some of them. */
  mayHandOver(home: Home): boolean;
  /** Those that a new copy must get. Undefined if there are none. */
  positionOf(home: Home): ArchivePosition | undefined;
  /** Whether this node has got those of the mailbox, or keeps no archive. */
  hasReached(mailbox: string, mark: ArchivePosition): boolean;
  /** Whether damage has cost this node some of them, which may still come back. */
  lacks(mailbox: string): boolean;
  /** Logs each message at most once a minute. */
  warn(message: string, fields: object): void;
  /** Deletes them on all nodes. Call this before the mailbox is shut. Resolves with false if they stay. */
  purge(home: Home): Promise<boolean>;
}

export interface TaskHooks {
  readonly archive: ArchiveHooks;
  readonly keptMemory: { free(home: Home, offset: number): void };
  /** False if the mailbox has never had a task. */
  has(home: Home): boolean;
  /** The head of a task in memory. A home that is outranked has none. */
  headOf(home: Home, address: string): Head | undefined;
  /** The party of a job that is about to enter the mailbox. Null if its mark is damaged. */
  partyOf(home: Home, job: MailboxEntry): Party | null;
  /** Undefined unless tasks wait for a capability. */
  backlogOf(home: Home): Strides<Backlog | undefined>;
  /** A job or a kept message of a task has entered the mailbox. */
  entered(home: Home, entry: MailboxEntry): void;
  /** A message of a task is intact, but cannot come back from the journal. */
  losing(home: Home, entry: MailboxEntry): void;
  /** A job has entered a mailbox with finished tasks, which may have to be evicted. */
  makeRoom(home: Home): void;
  /** The job was leased to a consumer that `begins`. Returns true if its task has begun. The job then comes back in `Home.begun`. */
  begin(home: Home, job: MailboxEntry): boolean;
  /** Returns true if the job belongs to a task. The mailbox must then ignore the ack. */
  takesAck(home: Home, consumer: Consumer, offset: number): boolean;
  /** Whether the job's handler waits for an answer or a subtask. */
  onlyWaits(home: Home, job: MailboxEntry): boolean;
  /** The host on which the job's task must run, if any. */
  hostOf(home: Home, job: MailboxEntry): string | undefined;
  /** Gives the workers that their supervisor is about to stop the children that their tasks wait for. */
  serveDismissed(home: Home): void;
  /** The lease of a job ends. */
  returned(home: Home, job: MailboxEntry, how: LeaseEnd): void;
  /** A job has left without an ack. Returns true if it belongs to a task, which then takes care of it. */
  died(home: Home, job: MailboxEntry, cause: Cause | 'removed'): boolean;
  /** All messages are back after a restart or a takeover, except those of dormant tasks. */
  restore(home: Home): Strides;
  /** All messages of a dormant task have entered. */
  loaded(home: Home, address: string): void;
  /** The home is outranked or shut. After `reopen` it ranks highest again. */
  close(home: Home): void;
  reopen(home: Home): void;
  /** Applies a new limit `stored` to the finished tasks. */
  recountFinished(): Strides;
  /** Called before the journal is written. */
  settle(journal: Journal): void;
  /** Called periodically. */
  check(): void;
}
