/**
 * A bounded table of the topics that an engine knows, each with its cached route. The owner calls `invalidate`
 * when a pattern is added or removed.
 *
 * A hash map finds a topic by its text, and a trie by level serves `invalidate`. Unpinned topics also form a
 * queue by age for second-chance eviction (the clock algorithm, Corbató 1968). Pinned topics stay out of that
 * queue, so eviction never has to skip them.
 */
import { LargeMap } from '../../../lib/large-map.js';
import { isReserved, isWildcard, MAX_TOPIC_LEVELS } from '../../../lib/topics/topic.js';

const encoder = new TextEncoder();

/**
 * `invalidate` visits at most this many nodes. Beyond that it drops all routes, and topics look them up
 * again.
 */
const MAX_WALK = 128;
/** One eviction spares at most this many topics. If all were used, a pass through the table would take 10 ms. */
const MAX_SKIPPED = 1024;

/** A known topic. The table's owner sets `id` and `hits`. */
export class Topic {
  readonly text: string;
  /** 0 to capacity - 1, reused after eviction; -1 once this topic has been evicted. */
  index: number;
  /** The node-wide id under which it is announced; 0 = none. */
  id = 0;
  /** How often the topic was seen. Eviction treats a change as a use. */
  hits = 0;
  /** Pinned topics are not evicted. Only `pin` sets it. */
  pinned = false;
  /** Used since the clock last came by. `get` sets it. */
  touched = false;
  // The fields below belong to the table.
  /** `hits` when the clock last came by. */
  hitsSeen = 0;
  older: Topic | null = null;
  newer: Topic | null = null;
  readonly node: LevelNode;
  /** The table's generation when the topic's route was set. */
  generation = 0;
  private encoded: Uint8Array | null = null;

  constructor(text: string, index: number, node: LevelNode) {
    this.text = text;
    this.index = index;
    this.node = node;
  }

  /**
   * The text as UTF-8, as on the wire: 1 to 255 bytes. Do not change it. It is made on first use, because an
   * array with its buffer takes 200 bytes of heap, and most topics never need one.
   */
  get bytes(): Uint8Array {
    this.encoded ??= encoder.encode(this.text);
    return this.encoded;
  }
}

class LevelNode {
  readonly level: string;
  readonly parent: LevelNode | null;
  children: LargeMap<string, LevelNode> | null = null;
  topic: Topic | null = null;

  constructor(level: string, parent: LevelNode | null) {
    this.level = level;
    this.parent = parent;
  }
}

/**
 * A pattern as a state machine over bit sets. Bit i means that the first i pattern levels are matched. One
 * integer thus carries all readings of `**`, and a walk enters each trie node at most once. 16 levels need 17
 * bits.
 */
class Levels {
  readonly texts: string[];
  readonly accept: number;
  /** Bits of the positions in front of a `*` or `**`. */
  readonly wild: number;
  /** Bits of the positions in front of a `**`. */
  readonly deep: number;
  /** For each position: its own bit, and the later positions that an empty `**` reaches. */
  readonly from: number[];

  constructor(pattern: string) {
    this.texts = pattern.split('.');
    const count = this.texts.length;
    this.accept = 1 << count;
    this.from = new Array<number>(count + 1).fill(0);
    this.from[count] = this.accept;
    let wild = 0;
    let deep = 0;
    for (let i = count - 1; i >= 0; i--) {
      const bit = 1 << i;
      this.from[i] = bit;
      if (this.texts[i] === '*') {
        wild |= bit;
      } else if (this.texts[i] === '**') {
        wild |= bit;
        deep |= bit;
        this.from[i] |= this.from[i + 1];
      }
    }
    this.wild = wild;
    this.deep = deep;
  }

  /** The positions that the wildcards among `positions` reach by consuming any one level. */
  overAny(positions: number): number {
    let reached = 0;
    for (let rest = positions & this.wild; rest !== 0; rest &= rest - 1) {
      const i = 31 - Math.clz32(rest & -rest);
      reached |= this.from[(this.deep & (1 << i)) !== 0 ? i : i + 1];
    }
    return reached;
  }

  /** The positions that the literals among `positions` reach by consuming the level `text`. */
  over(positions: number, text: string): number {
    let reached = 0;
    for (let rest = positions & ~this.wild & ~this.accept; rest !== 0; rest &= rest - 1) {
      const i = 31 - Math.clz32(rest & -rest);
      if (this.texts[i] === text) reached |= this.from[i + 1];
    }
    return reached;
  }
}

/** At most `capacity` topics. All topics and patterns given to it must be valid. `R` is the type of a route. */
export class TopicTable<R> {
  /** The most topics it holds. */
  readonly capacity: number;
  private readonly byText = new LargeMap<string, Topic>();
  /** By the index of the topic. A route of an older generation does not count. */
  private readonly routes: (R | null)[] = [];
  private generation = 0;
  private routeCount = 0;
  /** Nodes that the present walk has visited. */
  private walked = 0;
  private readonly root = new LevelNode('', null);
  private oldest: Topic | null = null;
  private newest: Topic | null = null;

  /** Throws RangeError unless `capacity` is an integer of at least 1. */
  constructor(capacity: number) {
    if (!Number.isInteger(capacity) || capacity < 1) {
      throw new RangeError(`capacity must be an integer of at least 1, not ${capacity}`);
    }
    this.capacity = capacity;
  }

  get size(): number {
    return this.byText.size;
  }

  /** Looks a topic up, which counts as a use. */
  get(text: string): Topic | undefined {
    const topic = this.byText.get(text);
    if (topic !== undefined) topic.touched = true;
    return topic;
  }

  /**
   * Finds or creates a topic. A full table evicts the least recently used one, or returns null when all are
   * pinned. A new topic counts as unused, so topics seen once are evicted before topics seen again.
   */
  add(text: string): Topic | null {
    const known = this.get(text);
    if (known !== undefined) return known;
    let index = this.byText.size;
    if (index >= this.capacity) {
      const victim = this.nextVictim();
      if (victim === null) return null;
      index = victim.index;
      this.evict(victim);
    }
    const node = this.grow(text);
    const topic = new Topic(text, index, node);
    this.routes[index] = null;
    node.topic = topic;
    this.byText.set(text, topic);
    this.append(topic);
    return topic;
  }

  /** The topic's cached route. Null if it has none, or has been evicted. */
  routeOf({ index, generation }: Topic): R | null {
    return generation === this.generation && index >= 0 ? this.routes[index] : null;
  }

  /** An evicted topic keeps no route, because another topic has its index. */
  setRoute(topic: Topic, route: R): void {
    if (topic.index < 0) return;
    if (this.routeOf(topic) === null) this.routeCount++;
    this.routes[topic.index] = route;
    topic.generation = this.generation;
  }

  /** Keeps the topic from eviction for good. An evicted topic stays evicted. */
  pin(topic: Topic): void {
    if (topic.pinned || topic.index < 0) return;
    topic.pinned = true;
    this.unlink(topic);
  }

  /**
   * Clears the routes of the topics that `pattern` matches; returns how many had one. Follows literal levels by
   * hash and looks at every child only at a wildcard: `a.**` costs what lies below `a`, `*.a` one look-up per
   * first level, and `**.a` the whole table. A walk of more than `MAX_WALK` nodes clears all routes instead.
   */
  invalidate(pattern: string): number {
    if (this.routeCount === 0) return 0;
    if (!isWildcard(pattern)) {
      const topic = this.byText.get(pattern);
      return topic === undefined ? 0 : this.clearRoute(topic);
    }
    const levels = new Levels(pattern);
    if (levels.texts.length > MAX_TOPIC_LEVELS) return 0;
    this.walked = 0;
    const cleared = this.clear(this.root, levels, levels.from[0]);
    return this.walked > MAX_WALK ? cleared + this.invalidateAll() : cleared;
  }

  /** Clears every route, including the routes of reserved topics, which no single pattern matches. */
  invalidateAll(): number {
    const cleared = this.routeCount;
    this.generation++;
    this.routeCount = 0;
    return cleared;
  }

  private clearRoute(topic: Topic): number {
    if (this.routeOf(topic) === null) return 0;
    this.routes[topic.index] = null;
    this.routeCount--;
    return 1;
  }

  private clear(node: LevelNode, levels: Levels, positions: number): number {
    let cleared = 0;
    if ((positions & levels.accept) !== 0 && node.topic !== null) cleared += this.clearRoute(node.topic);
    if (node.children === null) return cleared;
    const base = levels.overAny(positions);
    if (base === 0) {
      // Without a wildcard there is at most one position. Only a `**` adds a second, and it stays in the set.
      const literal = positions & ~levels.accept;
      if (literal === 0) return cleared;
      const i = 31 - Math.clz32(literal);
      const child = node.children.get(levels.texts[i]);
      return child === undefined ? cleared : cleared + this.clear(child, levels, levels.from[i + 1]);
    }
    const first = node === this.root;
    for (const child of node.children.values()) {
      if (++this.walked > MAX_WALK) break;
      if (first && isReserved(child.level)) continue;
      cleared += this.clear(child, levels, base | levels.over(positions, child.level));
    }
    return cleared;
  }

  /** Skips the topics that were used since the last pass. */
  private nextVictim(): Topic | null {
    for (let skipped = 0; ; skipped++) {
      const topic = this.oldest;
      if (topic === null || skipped === MAX_SKIPPED) return topic;
      if (!topic.touched && topic.hits === topic.hitsSeen) return topic;
      topic.touched = false;
      topic.hitsSeen = topic.hits;
      this.unlink(topic);
      this.append(topic);
    }
  }

  private evict(topic: Topic): void {
    this.byText.delete(topic.text);
    this.unlink(topic);
    this.prune(topic.node);
    this.clearRoute(topic);
    topic.index = -1;
  }

  private grow(text: string): LevelNode {
    let node = this.root;
    for (const level of text.split('.')) {
      node.children ??= new LargeMap();
      let child = node.children.get(level);
      if (child === undefined) {
        child = new LevelNode(level, node);
        node.children.set(level, child);
      }
      node = child;
    }
    return node;
  }

  private prune(leaf: LevelNode): void {
    leaf.topic = null;
    let node = leaf;
    while (node.parent !== null && node.topic === null && node.children === null) {
      const siblings = node.parent.children;
      if (siblings !== null) {
        siblings.delete(node.level);
        if (siblings.size === 0) node.parent.children = null;
      }
      node = node.parent;
    }
  }

  private append(topic: Topic): void {
    topic.older = this.newest;
    topic.newer = null;
    if (this.newest === null) this.oldest = topic;
    else this.newest.newer = topic;
    this.newest = topic;
  }

  private unlink(topic: Topic): void {
    if (topic.older === null) this.oldest = topic.newer;
    else topic.older.newer = topic.newer;
    if (topic.newer === null) this.newest = topic.older;
    else topic.newer.older = topic.older;
    topic.older = null;
    topic.newer = null;
  }
}
