/** A request to consume from a mailbox, or to keep a copy of one. It travels between engines and nodes. */

import { mailboxName } from '../../../lib/mailbox.js';
import type { Balance, BreakerSettings } from '../../../lib/wire/control.js';
import type { Stickiness } from '../../../lib/wire/sticky.js';
import type { MailboxKind } from './mailbox-notice.js';
import type { Member, Placement } from './placement.js';

/** The options that consumers set for a mailbox. The journal stores them. */
export interface MailboxSettings {
  /** Times are in milliseconds. For every number, 0 means "not set". */
  lease: number;
  maxAge: number;
  maxMessages: number;
  maxAttempts: number;
  retryBase: number;
  retryCap: number;
  /** Null means "not set". */
  balance: Balance | null;
  breaker: BreakerSettings | null;
}

export interface ConsumeSpec extends MailboxSettings {
  kind: MailboxKind;
  /** The agent, the group, or the capability. */
  name: string;
  pattern: string;
  /** The `agentId` of the consumer. */
  consumer: string;
  prefetch: number;
  /**
   * The same process had an earlier connection, or consumed before the mailbox was lost. Nodes of the first
   * release omit this field.
   */
  isBack?: boolean;
  /** The agent has `Ability.confirms`. */
  confirms?: boolean;
  /** The agent can read large and packed payloads. */
  readsStandIns?: boolean;
  /** The agent can tell a first attempt from the compact mark of its job, see `markOfDelivery`. */
  readsCompact?: boolean;
  /** See `Consume` for these two. */
  begins?: boolean;
  beginsDurable?: boolean;
  /** Present for a sticky worker. */
  sticky?: Stickiness;
  /** Present only for the kind `copy`. */
  of?: CopyRequest;
}

export interface HomeRecord {
  name: string;
  kind: MailboxKind;
  pattern: string;
  epoch: number;
  /**
   * The options that consumers have set. All others follow the broker's settings, which may change. Older
   * records lack this field and hold a full policy, which does not show what consumers set. Such a mailbox
   * follows the broker's settings until a consumer sets options again.
   */
  wish?: MailboxSettings;
  nextOffset: number;
  /** When the last consumer left (ms since the epoch). Absent while the mailbox has a consumer. */
  awaySince?: number;
  /** A task with `waitForWorker` has created the mailbox, and no agent has consumed from it yet. */
  isUnserved?: true | undefined;
  /** In the record of a copy: the node where the original lives. */
  copyOf?: string;
  /** The disk of the original. If that node now has another disk, it has lost the messages of this copy. */
  disk?: string;
  /** The latest placement that this home or copy knows. It names neither a candidate as the home, nor a new copy. */
  placement?: Placement | undefined;
  /** The `MailboxNotice.store` of the home, and in the record of a copy that of the copy. */
  store?: string | undefined;
  copyStore?: string | undefined;
  /** In the record of a copy: its home's archived tasks from before the copy began. It is dropped once they are here. */
  archived?: ArchivePosition | undefined;
  /** The mailbox may lack finished tasks, because partial copies have taken over. */
  gaps?: readonly ArchiveGap[] | undefined;
}

/** The missing tasks are on the former `home`, and on the `holders` together if those are known. */
export interface ArchiveGap {
  readonly home: Member;
  readonly holders?: readonly Member[] | undefined;
}

/** The rows of a mailbox in the archive with the id `source`, up to the `seq` `last`. */
export interface ArchivePosition {
  readonly source: string;
  readonly last: number;
  /** See `Home.archiveHolders`. */
  readonly holders?: readonly Member[] | undefined;
}

/** Names a home among those of its mailbox. One node can have an outdated home and its successor. */
export function sourceOf(node: string, store: string | undefined): string {
  return store === undefined ? node : `${node}/${store}`;
}

/** The name under which a copy is announced. */
export function nameOfCopy({ name, copyOf, store }: Pick<HomeRecord, 'name' | 'copyOf' | 'store'>): string {
  return mailboxName('copy', sourceOf(copyOf!, store), name);
}

/** The `copyOf` of a standby, which belongs to no home. No node can have this name. */
export const STANDBY = '@standby';

/** The standby on `node` is announced as a copy of this name. */
export function nameOfStandby(mailbox: string, node: string): string {
  return nameOfCopy({ name: mailbox, copyOf: STANDBY, store: node });
}

/** The home of a mailbox sends this to the node that keeps its copy. */
export interface CopyRequest {
  /** `record.copyOf` names the node of the home. */
  readonly record: HomeRecord;
  /**
   * The messages that the home has already sent and still holds, as runs of offsets. Each run is a pair: the
   * size of the gap before it, then its length. The first gap starts at offset 0. Null means that the copy is
   * no longer needed.
   */
  readonly keeps: readonly number[] | null;
  /** The home has restarted, so a power cut may have taken a message that `keeps` leaves out. That was never acked. */
  readonly isRestarted?: boolean;
  /**
   * The home closes in good order, and the complete copy is to become the mailbox. This applies only to the
   * copy that was announced with the epoch `whole`.
   */
  readonly takesOver?: boolean;
  readonly whole?: number;
  /** With `takesOver`: no consumer has received any of the messages yet. */
  readonly isFresh?: boolean;
  /** The home's node stops or retires with these jobs in flight. A long list takes several requests. */
  readonly leases?: readonly Lease[];
  /** A node that did not answer or was full. The copy goes to another node, if there is one. */
  readonly avoid: string | null;
  /** The node to which the mailbox moves. The copy goes there, unless that node is avoided or takes no copies. */
  readonly prefer?: string | undefined;
  /** A node that has a standby and no copy answers with the standby, and creates nothing. */
  readonly asksForStandby?: boolean;
  /** If the standby still has this seal, it becomes the copy, with the seal as its `store`. */
  readonly seal?: string;
}

/** A job in flight, and the agentId of its consumer. */
export interface Lease {
  readonly offset: number;
  readonly consumer: string;
}

/** Returns the name of the mailbox that the request refers to. */
export function nameOf({ kind, name, pattern }: ConsumeSpec): string {
  return mailboxName(kind, name, pattern);
}
