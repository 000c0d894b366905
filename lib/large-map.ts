/**
 * A map and a set that grow without a pause. V8 copies a whole `Map` when it is full, and also after many
 * deletions. For 100,000 strings that takes 10 to 30 ms. These classes spread their keys over small maps.
 *
 * A key never moves, so a walk may pause while the keys change. It visits each key that stays exactly once.
 * Unlike a walk through a `Map`, it has no fixed order, and may miss a key that is added meanwhile.
 *
 * Browsers load this file: no Node built-ins.
 */

/** This many keys go into one map. So the usual, small collection computes no hash of its own. */
export const FIRST_KEYS = 2048;
/** Further keys go into this many maps. With a million keys, the largest has 6,000. */
const PARTS = 256;

type Key = string | number;

export class LargeMap<K extends Key, V extends NonNullable<unknown>> {
  private count = 0;
  private readonly first = new Map<K, V>();
  /** Null while all keys are in `first`. Each part is made on first use. */
  private parts: (Map<K, V> | undefined)[] | null = null;

  get size(): number {
    return this.count;
  }

  get(key: K): V | undefined {
    return this.first.get(key) ?? this.parts?.[partOf(key)]?.get(key);
  }

  has(key: K): boolean {
    return this.get(key) !== undefined;
  }

  set(key: K, value: V): void {
    const map = this.mapFor(key);
    const before = map.size;
    this.count += map.set(key, value).size - before;
  }

  getOrInsertComputed(key: K, compute: (key: K) => V): V {
    let value = this.get(key);
    if (value === undefined) {
      value = compute(key);
      this.set(key, value);
    }
    return value;
  }

  delete(key: K): boolean {
    if (!this.first.delete(key) && !this.parts?.[partOf(key)]?.delete(key)) return false;
    if (--this.count === this.first.size) this.parts = null;
    return true;
  }

  keys(): IterableIterator<K> {
    return this.walk((map) => map.keys());
  }

  values(): IterableIterator<V> {
    return this.walk((map) => map.values());
  }

  [Symbol.iterator](): IterableIterator<[K, V]> {
    return this.walk((map) => map.entries());
  }

  /** The map that has `key`, or that should get it. */
  private mapFor(key: K): Map<K, V> {
    const { first } = this;
    if ((this.parts === null && first.size < FIRST_KEYS) || first.has(key)) return first;
    const part = partOf(key);
    this.parts ??= new Array(PARTS);
    this.parts[part] ??= new Map();
    return this.parts[part];
  }

  private *walk<T>(itemsOf: (map: Map<K, V>) => Iterable<T>): Generator<T> {
    yield* itemsOf(this.first);
    for (const part of this.parts ?? []) if (part !== undefined) yield* itemsOf(part);
  }
}

export class LargeSet<K extends Key> {
  private readonly map = new LargeMap<K, true>();

  get size(): number {
    return this.map.size;
  }

  has(key: K): boolean {
    return this.map.has(key);
  }

  add(key: K): void {
    this.map.set(key, true);
  }

  delete(key: K): boolean {
    return this.map.delete(key);
  }

  [Symbol.iterator](): IterableIterator<K> {
    return this.map.keys();
  }
}

export type ReadonlyLargeSet<K extends Key> = Omit<LargeSet<K>, 'add' | 'delete'>;

/** 2^32 divided by the golden ratio. The high bits of a product with it depend on all bits of the other factor. */
const SPREAD = 0x9e37_79b1;

/**
 * The first part gets twice as many keys as the last. Parts of equal size would all be full at the same moment.
 */
function partOf(key: Key): number {
  const share = (hashOf(key) >>> 8) / 2 ** 24;
  return Math.floor((PARTS * share * (2 + share)) / 3);
}

export function hashOf(key: Key): number {
  if (typeof key === 'number') return Math.imul(key, SPREAD);
  let hash = 0;
  for (let i = 0; i < key.length; i++) hash = Math.imul(hash ^ (hash >>> 15) ^ key.charCodeAt(i), SPREAD);
  return hash;
}
