/** The queries by which a node copies archived tasks to another. See archive/copying.ts. */
import type { TaskRecord } from '../../lib/wire/task.js';

/** Offers some tasks of the mailbox `of`, from the archive with the id `source`. */
export interface ArchiveOffer {
  readonly op: 'archive-offer';
  readonly of: string;
  readonly source: string;
  readonly versions: readonly Pick<TaskRecord, 'address' | 'createdAt' | 'steps'>[];
  /** The receiver now has all that it wanted of the source's rows up to this one. */
  readonly upTo?: number | undefined;
}

export interface ArchiveWanted {
  readonly op: 'archive-wanted';
  /** Indexes into `versions`. */
  readonly wanted: readonly number[];
  /** The latest `upTo` of this source and mailbox, or 0. */
  readonly upTo: number;
}

/** A piece of a compressed batch of rows. The last piece is answered when the rows are on disk. */
export interface ArchivePiece {
  readonly op: 'archive-piece';
  readonly batch: string;
  /** The bytes of the batch before and after compression, and the position of this piece. */
  readonly size: number;
  readonly length: number;
  readonly at: number;
  /** Base64. */
  readonly data: string;
}

export type ArchiveQuery = ArchiveOffer | ArchivePiece;

export function isForArchive(query: { op: string }): query is ArchiveQuery {
  return query.op === 'archive-offer' || query.op === 'archive-piece';
}
