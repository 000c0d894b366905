/**
 * The topic ids of other shards, with which the agents that were handed over may still publish.
 *
 * A client keeps an id as long as its connection. So a session needs the ids of each process that has served it,
 * and takes the list of those *origins* from shard to shard. A shard keeps one copy of an origin's ids, and frees
 * it after the last session that needs it.
 */

import { MAX_ENGINES } from '../../base/memory/layout.js';
import type { Strides } from '../../base/queues/chores.js';
import type { IdList } from '../control/messages.js';

export const INDEX_BITS = 20;
const INCARNATION_BITS = 5;

/** Names one process of a slot. */
export function originOf(slot: number, incarnation: number): number {
  return (incarnation - 1) * MAX_ENGINES + slot;
}

/** The bits above the index in the ids of an origin. They repeat after 32 restarts of a shard. */
export function rangeOf(origin: number): number {
  const restarts = Math.floor(origin / MAX_ENGINES);
  return ((origin % MAX_ENGINES) << INCARNATION_BITS) | (restarts % (1 << INCARNATION_BITS));
}

/** The part of a session that this table needs. */
interface User {
  readonly ended: boolean;
}

interface Range {
  readonly origin: number;
  /** By index, less one. The origin's `maxTopics` bounds the list. */
  readonly topics: string[];
  users: number;
}

export class FormerIds {
  /** The origin of this shard's own ids. */
  readonly #own: number;
  readonly #ranges = new Map<number, Range>();
  readonly #users = new Map<User, readonly Range[]>();

  constructor(own: number) {
    this.#own = own;
  }

  /** The number of ids. */
  get size(): number {
    return this.#ranges.values().reduce((sum, { topics }) => sum + topics.length, 0);
  }

  textOf(range: number, index: number): string | undefined {
    return this.#ranges.get(range)?.topics[index - 1];
  }

  /** The ids of an origin that this shard has so far. */
  topicsOf(origin: number): readonly string[] {
    return this.#find(origin)?.topics ?? [];
  }

  originsOf(user: User): number[] {
    return this.#users.get(user)?.map(({ origin }) => origin) ?? [];
  }

  /** Whether the table can add these origins without exceeding `most`, and can tell their ids from all others. */
  admits(origins: readonly number[], most: number): boolean {
    const fresh = origins.filter((origin) => origin !== this.#own && this.#find(origin) === undefined);
    const isFree = (range: number): boolean => range !== rangeOf(this.#own) && !this.#ranges.has(range);
    return this.#ranges.size + fresh.length <= most && fresh.map(rangeOf).every(isFree);
  }

  /** Keeps the ids of admitted origins until `user` has ended. Call it once for each user. */
  keep(user: User, origins: readonly number[]): void {
    const ranges = origins
      .filter((origin) => origin !== this.#own)
      .map((origin) => this.#find(origin) ?? { origin, topics: [], users: 0 });
    for (const range of ranges) {
      range.users++;
      this.#ranges.set(rangeOf(range.origin), range);
    }
    if (ranges.length > 0) this.#users.set(user, ranges);
  }

  /** Ignores ids that no session needs any more. */
  learn({ origin, first, topics }: IdList): void {
    const known = this.#find(origin)?.topics;
    if (known === undefined || first > known.length) return;
    for (const topic of topics.slice(known.length - first)) known.push(topic);
  }

  /** Frees the ids whose sessions have all ended. */
  *sweep(): Strides {
    for (const [user, ranges] of this.#users) {
      if (user.ended) {
        this.#users.delete(user);
        for (const range of ranges) if (--range.users === 0) this.#ranges.delete(rangeOf(range.origin));
      }
      yield;
    }
  }

  #find(origin: number): Range | undefined {
    const range = this.#ranges.get(rangeOf(origin));
    return range?.origin === origin ? range : undefined;
  }
}
