/** Lets the parts of a live payload cross the connection to this node once, however many agents here read it. */
import type { Answer, QueryEnvelope } from '../../live/control/query.js';

/** Subscribers read a payload at about the same time. A later one fetches it again. */
const KEEP_TIME = 5000;
/** With parts of 64 KiB, that is about twice the largest payload. */
const MAX_PARTS = 512;

interface Cached {
  readonly key: string;
  readonly askedAt: number;
  answer: Answer | null;
  /** The queries that wait for the answer to the first. The shards bound their number. */
  readonly waiting: QueryEnvelope[];
}

export class PartCache {
  readonly #answer: (query: QueryEnvelope, answer: Answer | null) => void;
  /** The oldest come first. */
  readonly #parts = new Map<string, Cached>();
  /** By the slot and the reference of the query that went to the other node. */
  readonly #asked = new Map<string, Cached>();

  constructor(answer: (query: QueryEnvelope, answer: Answer | null) => void) {
    this.#answer = answer;
  }

  /** Returns true if the query need not go to its node, because the cache answers it. */
  takes(query: QueryEnvelope, now: number): boolean {
    const { ask, node, slot, ref } = query;
    if (ask?.op !== 'part' || !('shard' in ask)) return false;
    const key = `${node} ${ask.secret} ${ask.offset} ${ask.length}`;
    const known = this.#parts.get(key);
    if (known?.answer) this.#answer(query, known.answer);
    else known?.waiting.push(query);
    if (known !== undefined) return true;
    const cached = { key, askedAt: now, answer: null, waiting: [] };
    this.#parts.set(key, cached);
    this.#asked.set(`${slot} ${ref}`, cached);
    if (this.#parts.size > MAX_PARTS) this.#parts.delete(this.#parts.keys().next().value!);
    return false;
  }

  /** Another node has answered any query. */
  heard({ slot, ref, answer }: QueryEnvelope): void {
    const cached = this.#asked.get(`${slot} ${ref}`);
    if (cached === undefined) return;
    this.#asked.delete(`${slot} ${ref}`);
    if (answer?.op === 'part') cached.answer = answer;
    else this.#parts.delete(cached.key);
    for (const query of cached.waiting.splice(0)) this.#answer(query, answer);
  }

  /** Called periodically. The shards give up the queries that were never answered. */
  check(now: number): void {
    for (const [key, { askedAt }] of this.#parts) if (now - askedAt > KEEP_TIME) this.#parts.delete(key);
    for (const [id, { askedAt }] of this.#asked) if (now - askedAt > 2 * KEEP_TIME) this.#asked.delete(id);
  }
}
