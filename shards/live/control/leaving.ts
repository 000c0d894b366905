/** How a session stops consuming from a mailbox. This decides what happens to its messages in flight. */
export interface Leaving {
  /** The consumer left without a goodbye. Its oldest message counts a failure, unless it comes back. */
  readonly broke: boolean;
  /** The consumer may come back, so its messages wait for it. */
  readonly awaited?: boolean;
  /** The consumer stopped answering: its process hangs, or its machine is dead. */
  readonly silent?: boolean;
  /** The consumer also had jobs from other mailboxes. */
  readonly mixed?: boolean;
}

export const GOODBYE: Leaving = { broke: false, awaited: false };
/** The connection broke. */
export const SEVERED: Leaving = { broke: true, awaited: true };
/** The session ended, and the consumer has not come back. */
export const LOST: Leaving = { broke: true, awaited: false };
export const SILENT: Leaving = { broke: true, awaited: false, silent: true };
/** The consumer is not to blame: its shard or node is gone, or a browser closed without a code. */
export const ADRIFT: Leaving = { broke: false, awaited: true };
