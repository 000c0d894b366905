/**
 * A turn that leaves the archive leaves its link in the chain of its conversation behind. So later turns know of the gap,
 * and a removed edit still replaces its turns. A link has nothing that a user has written.
 *
 * A tombstone brings the link of a deleted turn to all nodes. Each node notes its own evictions and expiries, and
 * offers those links together with the mailbox's rows.
 */
import { hash } from 'node:crypto';
import { ADDRESS_DIGITS, ownerOf, type TaskRecord, type TurnGap } from '../../../lib/wire/task.js';
import type { Query } from '../../live/control/query.js';
import { addressOf } from '../../live/control/task-address.js';
import type { Database, Text } from './database.js';

type Place = Pick<TaskRecord, 'createdAt' | 'address'>;

/** The part of a task that tasks/index/turn-chain.ts needs. */
export interface TurnLink extends Place, Pick<TaskRecord, 'state' | 'startedAt' | 'endedAt'> {
  /** The place of the turn before it. Null if it starts its conversation over. */
  readonly before: Place | null;
  /** Why the turn is gone, if it is. */
  readonly gap?: TurnGap | undefined;
}

export interface RemovedTurn {
  /** See `digestOf`. */
  readonly conversation: string;
  readonly link: TurnLink;
}

/** The links in one answer, which must fit into a query between nodes. */
export const LINKS_AT_ONCE = 100;
/** About the bytes of a link in the file. Links may take an eighth of the archive. */
const LINK_SIZE = 320;
/** With `archiveSize: 0`, the file still has the tombstones and this many links. */
const LINKS_WITHOUT_ARCHIVE = 256;

/** A damaged link must not keep the index from being built. */
const MAILBOX_OF_LINK = `iif(json_valid(link), substr(link ->> 'address', ${ADDRESS_DIGITS + 2}), NULL)`;
/** A condition on a row of `mailboxes`. The row stays while it holds, so that the links are still offered. */
export const HAS_LINKS = `EXISTS (SELECT 1 FROM removed_turns WHERE ${MAILBOX_OF_LINK} = +name)`;
export const INDEX_OF_LINKS = `CREATE INDEX IF NOT EXISTS turns_by_mailbox ON removed_turns (${MAILBOX_OF_LINK})`;

/** The place of whichever task is the newest by this time. */
export function newestBy(createdAt: number): Place {
  return { createdAt, address: '' };
}

export function linkOf(turn: TaskRecord): TurnLink {
  const { address, createdAt, state, startedAt, endedAt } = turn;
  return { address, createdAt, state, startedAt, endedAt, before: placeBefore(turn) };
}

export function placeBefore(turn: TaskRecord): Place | null {
  const { to, createdAt, after, afterCreatedAt, replace, replacedBy } = turn;
  // The link of an edit that came too late would skip the edit that has won. A retry clears `replacedBy`.
  if (replace?.outdated && replacedBy !== undefined) return newestBy(createdAt);
  if (after === undefined) return newestBy(afterCreatedAt ?? createdAt);
  return after === null ? null : { createdAt: afterCreatedAt!, address: addressOf(to, ownerOf(turn), after) };
}

export function digestOf(of: Pick<TaskRecord, 'to' | 'asker' | 'owner' | 'tenant' | 'conversation'>): string {
  const names = [of.to, ownerOf(of), of.tenant, of.conversation];
  return hash('sha256', JSON.stringify(names), 'hex').slice(0, ADDRESS_DIGITS);
}

/** Undefined unless the task is a turn. */
export function removedTurnOf(task: TaskRecord | null, gap: TurnGap): RemovedTurn | undefined {
  if (!task?.conversation || task.parent !== null) return undefined;
  return { conversation: digestOf(task), link: { ...linkOf(task), gap } };
}

/** Another node's link must not replace ours, which may tell of a later deletion. */
export function addRemovedTurn(
  db: Database,
  { conversation, link }: RemovedTurn,
  now: number,
  onConflict: 'REPLACE' | 'IGNORE' = 'REPLACE',
): void {
  const digits = link.address.slice(0, ADDRESS_DIGITS);
  const values = [conversation, link.createdAt, digits, now, JSON.stringify(link)];
  db.run(`INSERT OR ${onConflict} INTO removed_turns VALUES (?, ?, ?, ?, ?)`, values);
}

/** Some links of a mailbox, in the order of their `rowid`. */
export function removedTurnsOf(
  db: Database,
  mailbox: string,
  after: number,
): { turns: RemovedTurn[]; last: number } {
  const sql = `SELECT rowid, conversation, link FROM removed_turns
    WHERE ${MAILBOX_OF_LINK} = ? AND rowid > ? ORDER BY rowid LIMIT ${LINKS_AT_ONCE}`;
  const rows = db.all<[number, Text, Text]>(sql, [mailbox, after]);
  return {
    turns: rows.map(([, digest, link]) => ({ conversation: String(digest), link: JSON.parse(String(link)) })),
    last: rows.at(-1)?.[0] ?? after,
  };
}

/** The newest links within the times of the query, newest first. */
export function removedTurnsIn(
  db: Database,
  { conversation, after, upTo }: Query<'removed-turns'>,
): TurnLink[] {
  if (!db.hasGapTable) return [];
  const sql = `SELECT link FROM removed_turns
    WHERE conversation = ? AND created > ? AND created <= ? ORDER BY created DESC LIMIT ${LINKS_AT_ONCE}`;
  return db.all<[Text]>(sql, [conversation, after, upTo]).map(([link]) => JSON.parse(link.toString()));
}

/** The last `rowid` of the links that may go: those that were added by the time `addedBy`, and those beyond their portion of `limit` bytes. */
export function lastSurplusLink(db: Database, addedBy: number, limit: number): number {
  const most = Math.floor(limit / 8 / LINK_SIZE) || LINKS_WITHOUT_ARCHIVE;
  const last = db.number('SELECT max(rowid) FROM removed_turns');
  const young = db.number('SELECT rowid FROM removed_turns WHERE removed > ? ORDER BY rowid LIMIT 1', [
    addedBy,
  ]);
  return young === 0 ? last : Math.max(young - 1, last - most);
}
