/**
 * Decides which tasks of a conversation are its turns. A task follows the one that its `after` names, and otherwise the
 * one before it. The tasks that this chain skips were edited away.
 */
import type { TaskRecord } from '../../lib/wire/task.js';
import { compare, type Place } from '../archive/search.js';
import { addressOf } from '../control/task-address.js';

export interface Chain {
  /** Newest first. */
  readonly turns: TaskRecord[];
  /** Where the chain goes on. Null if a turn has started the conversation over. */
  readonly next: Place | null;
}

/** The place of whichever task is the newest by this time. */
export function newestBy(createdAt: number): Place {
  return { createdAt, address: '' };
}

/** The place of the turn before this one. */
export function placeBefore(turn: TaskRecord): Place | null {
  const { to, asker, createdAt, after, afterCreatedAt, replace, replacedBy } = turn;
  // The link of an edit that came too late would skip the edit that has won. A retry clears `replacedBy`.
  if (after === undefined || (replace?.outdated && replacedBy !== undefined)) return newestBy(createdAt);
  return after === null ? null : { createdAt: afterCreatedAt!, address: addressOf(to, asker, after) };
}

/**
 * Follows the chain from `start` on. `records` must have all tasks of each millisecond that they touch. If the task at a
 * place was deleted, the chain goes on with the one before it.
 */
export function chainOf(records: readonly TaskRecord[], start: Place): Chain {
  const ordered = records.toSorted(newestFirst);
  const turns: TaskRecord[] = [];
  let next: Place | null = start;
  for (const [at, record] of ordered.entries()) {
    if (next === null) break;
    if (record.createdAt > next.createdAt || (next.address !== '' && indexOf(ordered, next) > at)) continue;
    turns.push(record);
    next = placeBefore(record);
  }
  return { turns, next };
}

function indexOf(records: readonly TaskRecord[], place: Place): number {
  return records.findIndex((record) => compare(record, place) === 0);
}

/** No record has the order of submission within a millisecond. But tasks with one key begin and end in that order. */
function newestFirst(a: TaskRecord, b: TaskRecord): number {
  const endOf = ({ endedAt }: TaskRecord): number => endedAt ?? Number.MAX_SAFE_INTEGER;
  const startOf = (record: TaskRecord): number => record.startedAt ?? endOf(record);
  return (
    b.createdAt - a.createdAt ||
    startOf(b) - startOf(a) ||
    endOf(b) - endOf(a) ||
    Number(b.after === a.id) - Number(a.after === b.id) ||
    compare(a, b)
  );
}
