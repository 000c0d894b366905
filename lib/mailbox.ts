/** The name of a mailbox, and the types that describe it. Shards, the APIs and the clients share them. */

export const MAILBOX_KINDS = ['agent', 'group', 'capability'] as const;

/**
 * Builds the name that identifies a mailbox in the cluster. `name` is the agent, the group or the capability.
 *
 * A group has one mailbox for each pattern. Colons in the group's name become dots, so that the end of the
 * name is unambiguous. That causes no collision, because the name of a group never contains a dot.
 *
 * For a copy, `name` is the node of the home and `pattern` is the name of the mailbox. A mailbox can have
 * two homes for a while, and each home has its own copy.
 */
export function mailboxName(
  kind: (typeof MAILBOX_KINDS)[number] | 'copy',
  name: string,
  pattern: string,
): string {
  if (kind === 'group' || kind === 'copy') return `${kind}:${name.replaceAll(':', '.')}:${pattern}`;
  return `${kind}:${name}`;
}

/** Why a mailbox refuses new work. All but those of the disk are also codes of findings. */
export type MailboxRefusal =
  | 'disk-full'
  | 'disk-failing'
  | 'memory-short'
  | 'journal-full'
  | 'archive-full'
  | 'mailbox-full'
  | 'letters-fill-mailbox'
  | 'tasks-fill-memory'
  | 'copies-missing';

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
  /** Recovery has paused it, so it hands nothing out. Absent otherwise. */
  readonly paused?: true;
  /** Why it refuses new work. Absent if it takes work. */
  readonly refuses?: MailboxRefusal;
  /** The size of all its messages. */
  readonly bytes: number;
  readonly consumers: number;
  /** How many workers would run all its due jobs at once. Only for a capability. */
  readonly needed?: number;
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

/** How the lanes of a mailbox share its deliveries. */
export interface LaneWeights {
  /**
   * Messages that each lane may hand out in a round, most urgent first; each at least 1, so that none
   * starves.
   */
  readonly weights: readonly number[];
  /** Multiplies the weights of low and background under pressure, so that they do not fill the mailbox. */
  readonly boost: number;
}

/** Background gets at least 1 of 31 deliveries, and 2 of 34 under pressure. */
export const DEFAULT_LANE_WEIGHTS: LaneWeights = { weights: [16, 8, 4, 2, 1], boost: 2 };
