/** What the mailboxes of a slot need of replication/, which lies above them. Its classes describe each member. */
import type { ErrorCode } from '../../../lib/errors.js';
import type { CopyRequest, HomeRecord } from '../../live/control/consume-spec.js';
import type { Journal } from '../journal/journal.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Copy } from './copy.js';
import type { Home } from './home.js';
import type { PendingWrite } from './pending-write.js';
import type { MailboxReplica } from './replica.js';
import type { RestoredMailbox } from './restorer.js';

export interface ReplicationHooks {
  /** Null outside a cluster. */
  readonly replication: HomeSide | null;
  readonly copies: CopySide;
  readonly standbys: StandbySide;
  /** Null outside a cluster. */
  readonly feeds: { review(home: Home): void } | null;
  readonly placements: {
    open(disk: string, foundDamageAt: number): void;
    confirm(home: Home, done: (isCurrent: boolean) => void): void;
  };
  readonly succession: { finished(home: Home, session: number, first: number, count: number): void };
  readonly takesPlacements: boolean;
  restored(record: HomeRecord): HomeRecord;
  allot(): number;
  replicate(home: Home, wasThere?: boolean): void;
  takes(home: Home): boolean;
  nextLowerHome(handle: number): number | null;
  shut(home: Home, cause: string): void;
  movedAway(home: Home): void;
  check(): void;
}

/** Sends the messages of this slot's homes to their copies. */
interface HomeSide {
  ready(home: Home): Promise<void>;
  take(replica: MailboxReplica, entry: MailboxEntry, pendingWrite: PendingWrite | null): void;
  repeated(replica: MailboxReplica, pendingWrite: PendingWrite): void;
  flush(): void;
}

/** Holds the copies of other nodes' mailboxes. */
interface CopySide {
  readonly isRetired: boolean;
  open(journal: Journal, disk: string): void;
  takeBack(restored: RestoredMailbox, now: number, isIntact: (entry: MailboxEntry) => boolean): void;
  serve(request: CopyRequest, home: number): number | null;
  refusalOf(handle: number): Promise<ErrorCode | null>;
  find(number: number): Copy | undefined;
  of(session: number, number: number): Copy | undefined;
  all(): IterableIterator<Copy>;
}

/** Holds the standbys of other nodes' mailboxes. */
interface StandbySide {
  open(journal: Journal): void;
  find(number: number): Copy | undefined;
  findOpen(number: number): Copy | undefined;
  all(): IterableIterator<Copy>;
}
