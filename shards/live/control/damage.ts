/** What the processes of a node tell each other of damaged data. journal/damage-log.ts stores it. */
import type { MailboxSample } from '../../../lib/mesh.js';

/** Bytes that a segment once had on the disk, and has no longer. */
export interface LostBytes {
  readonly kind: 'unreadable' | 'missing';
  readonly bytes: number;
}

/** `file` is relative to the data directory. Without `slot`, the damage may concern any shard. */
export type OfFile = LostBytes & { readonly file: string; readonly slot?: number | undefined };
/** The directory is `behind` this many ms of writes that other nodes have seen. */
type OfDirectory = { readonly kind: 'older'; readonly behind: number; readonly slot?: undefined };
/** These mailboxes go on with what is left, because no node has them whole. */
export type Loss = MailboxSample & { readonly kind: 'loss'; readonly slot: number };

export type Finding = OfFile | OfDirectory;
/** `at` is Unix ms, and rises from entry to entry. */
export type DamageEntry = (Finding | Loss) & { readonly at: number };
