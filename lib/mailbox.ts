/** The types that describe a mailbox. Shards, the APIs and the command line share them. */

export const MAILBOX_KINDS = ['agent', 'group', 'capability'] as const;

/** Times are milliseconds since the Unix epoch. */
export interface MailboxSummary {
  /** `agent:<agentId>`, `group:<group>:<pattern>` or `capability:<capability>`. */
  readonly name: string;
  readonly kind: (typeof MAILBOX_KINDS)[number];
  /** The topics that it takes. */
  readonly pattern: string;
  /** Where it lives. */
  readonly node: string;
  readonly shard: number;
  /** The numbers of waiting messages and of messages in flight. */
  readonly waiting: number;
  readonly unacked: number;
  /** How many of the waiting ones are not due yet, because they were delayed or put off. Absent if none is. */
  readonly delayed?: number;
  /** The size of all its messages. */
  readonly bytes: number;
  readonly consumers: number;
  /** Since when the oldest waiting message is due. Null if none is due. */
  readonly oldest: number | null;
  /** Since when the mailbox has had no consumer. Null while it has one. */
  readonly unusedSince: number | null;
}

export interface MailboxPage {
  /** By name. */
  readonly mailboxes: readonly MailboxSummary[];
  /** The cursor for the next page. Null on the last page. */
  readonly cursor: string | null;
  /** The shards and nodes that did not answer, as in `LetterPage`. */
  readonly missing: readonly string[];
}

export interface MailboxRemoval {
  readonly name: string;
  /** The number of messages removed with the mailbox. */
  readonly purged: number;
}
