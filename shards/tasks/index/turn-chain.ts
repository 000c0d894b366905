/**
 * Decides which tasks of a conversation are its turns. A task follows the one that its `after` names, and otherwise the
 * one before it. The tasks that this chain skips were edited away.
 */
import type { TurnLink } from '../../stored/archive/removed-turns.js';
import { compare, type Place } from '../../stored/archive/search.js';

export interface Chain<Link> {
  /** Newest first. */
  readonly turns: Link[];
  /** Where the chain goes on. Null if a turn has started the conversation over. */
  readonly next: Place | null;
}

/**
 * Follows the chain from `start` on. `links` must have all tasks of each millisecond that they touch. If a place has no
 * link, the chain goes on with the one before it.
 */
export function chainOf<Link extends TurnLink>(links: readonly Link[], start: Place): Chain<Link> {
  const ordered = links.toSorted(newestFirst);
  const turns: Link[] = [];
  let next: Place | null = start;
  for (const [at, link] of ordered.entries()) {
    if (next === null) break;
    if (link.createdAt > next.createdAt || (next.address !== '' && indexOf(ordered, next) > at)) continue;
    turns.push(link);
    next = link.before;
  }
  return { turns, next };
}

export function indexOf(places: readonly Place[], place: Place): number {
  return places.findIndex((one) => compare(one, place) === 0);
}

/** No record has the order of submission within a millisecond. But tasks with one key begin and end in that order. */
function newestFirst(a: TurnLink, b: TurnLink): number {
  const endOf = ({ endedAt }: TurnLink): number => endedAt ?? Number.MAX_SAFE_INTEGER;
  const startOf = (link: TurnLink): number => link.startedAt ?? endOf(link);
  return (
    b.createdAt - a.createdAt ||
    startOf(b) - startOf(a) ||
    endOf(b) - endOf(a) ||
    Number(b.before?.address === a.address) - Number(a.before?.address === b.address) ||
    compare(a, b)
  );
}
