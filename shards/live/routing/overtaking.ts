/**
 * Flow control for each stream. An agent names the patterns whose handlers are behind. Their messages stay in the
 * session's backlog, which holds their publishers as usual. Messages on all other topics overtake that backlog,
 * within a credit of their own.
 *
 * An overtaking message normally goes straight into the lane `ahead`. If it finds no credit, or shares its run with a topic
 * that is behind, it joins the backlog. So do the later ones, until a search has moved them all ahead.
 */
import { PatternTrie } from '../../../lib/topics/trie.js';
import {
  FrameType,
  HEADER_SIZE,
  LANE_COUNT,
  OFFSET_TOPIC_ID,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
} from '../../../lib/wire/frame.js';
import { isOfReplay, readPast } from '../../../lib/wire/past.js';
import type { Sieve } from '../../base/queues/advance.js';
import type { Lanes } from '../../base/queues/lanes.js';
import type { TopicFilter } from '../../base/queues/topic-filter.js';
import type { Run } from './run.js';
import type { SendWindow } from './send-window.js';
import type { TopicIds } from './topic-ids.js';

/** The most bytes in the lane `ahead`, whatever credit the agent gives. A full backlog cannot shed them. */
const MAX_AHEAD = 256 * 1024;
/** One search reads about this many bytes of the backlog, so that cycles stay short. */
const SEARCHED = 64 * 1024;
/** The most topics whose match is remembered. */
const MAX_KNOWN = 4096;

/** The parts of a session that overtaking works with. */
export interface OvertakingOwner {
  readonly lanes: Lanes;
  readonly window: SendWindow;
  readonly pressure: { readonly high: number };
}

export class Overtaking implements Sieve {
  readonly patterns: readonly string[];
  readonly keys = null;
  readonly isWhole = true;
  /** An upper bound of the bytes of other topics in the backlog. It is unknown until a search has come to its end. */
  #waiting = Number.POSITIVE_INFINITY;
  /** The running search: the bytes that it may still read and move, and whether it has left anything out. */
  #toRead = 0;
  #toMove = 0;
  #isCutShort = false;
  #opened: TopicFilter | null = null;
  readonly #trie = new PatternTrie<true>();
  readonly #known = new Map<string, boolean>();
  readonly #topicIds: TopicIds;
  readonly #owner: OvertakingOwner;

  constructor(patterns: readonly string[], topicIds: TopicIds, owner: OvertakingOwner) {
    this.patterns = patterns;
    this.#topicIds = topicIds;
    this.#owner = owner;
    for (const pattern of patterns) this.#trie.add(pattern, true);
  }

  /** Whether a search could move messages ahead now. */
  get isDue(): boolean {
    return this.#waiting > 0 && this.#room > 0;
  }

  /** Whether the publishers of `topic` may go on. Other topics are held only once they fill a backlog by themselves. */
  spares(topic: string): boolean {
    return this.#waiting < this.#owner.pressure.high && this.#isOther(topic);
  }

  /** Returns true if the run goes straight ahead. Otherwise the caller must add it to the backlog. */
  admits(run: Run, mayGoAhead: boolean): boolean {
    const { bytes, end, size } = run;
    let others = 0;
    for (let at = run.start; at < end; at += readU32(bytes, at + OFFSET_TOTAL)) {
      // Only frames with ids mix their topics in one run.
      const topic = readU32(bytes, at + OFFSET_TOPIC_ID) === 0 ? run.topic : this.#topicIds.textAt(bytes, at);
      if (this.#isOther(topic)) others += readU32(bytes, at + OFFSET_TOTAL);
    }
    if (mayGoAhead && others === size && this.#waiting === 0 && size <= this.#room) return true;
    this.#waiting += others;
    return false;
  }

  /** A last value has joined the backlog. Newer messages on its topic must not overtake it. */
  noteValue(size: number): void {
    this.#waiting += size;
  }

  /** Moves messages of other topics out of the backlog, the most urgent first. */
  search(hasOffsets: boolean): void {
    this.#toRead = SEARCHED;
    this.#toMove = this.#room;
    this.#isCutShort = false;
    for (let lane = 0; lane < LANE_COUNT && !this.#isCutShort; lane++)
      this.#owner.lanes.advance(lane, this, hasOffsets);
    if (!this.#isCutShort) this.#waiting = 0;
  }

  opens(filter: TopicFilter, size: number): boolean {
    if (filter.siftedBy === this) return false;
    this.#isCutShort ||= this.#toRead <= 0;
    if (this.#isCutShort) return false;
    this.#toRead -= size;
    this.#opened = filter;
    filter.siftedBy = this;
    return true;
  }

  isOne(bytes: Uint8Array, start: number): boolean {
    if (this.#isCutShort || !this.#isOther(this.#topicAt(bytes, start))) return false;
    if (this.#toMove > 0) {
      this.#toMove -= readU32(bytes, start + OFFSET_TOTAL);
      return true;
    }
    this.#isCutShort = true;
    this.#opened!.siftedBy = null;
    return false;
  }

  /** The bytes that may go ahead now. */
  get #room(): number {
    const { lanes, window } = this.#owner;
    return Math.min(window.overtakeLimit - window.handed, MAX_AHEAD) - lanes.ahead.bytes;
  }

  /** Null for a frame that keeps its place. A replay has an order of its own, and jobs are expedited instead. */
  #topicAt(bytes: Uint8Array, start: number): string | null {
    const type = bytes[start + OFFSET_TYPE];
    if (type === FrameType.publish) return this.#topicIds.textAt(bytes, start);
    if (type !== FrameType.past) return null;
    const past = readPast(bytes, start + HEADER_SIZE, start + readU32(bytes, start + OFFSET_TOTAL));
    return past === null || isOfReplay(past.kind, past.stream) ? null : past.topic;
  }

  #isOther(topic: string | null): boolean {
    if (topic === null) return false;
    const known = this.#known.get(topic);
    if (known !== undefined) return known;
    const found: true[] = [];
    this.#trie.collect(topic, found);
    if (this.#known.size === MAX_KNOWN) this.#known.clear();
    this.#known.set(topic, found.length === 0);
    return found.length === 0;
  }
}
