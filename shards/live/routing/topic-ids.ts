/**
 * The ids that an engine gives to topics. It announces each id to a connection or link before the first use.
 * So engines never have to agree on ids.
 *
 *   slot (6 bits) | incarnation (5 bits) | index (20 bits)
 *
 * No two engines give out the same id. So an agent that was handed over may go on publishing with the ids of
 * its former shard, which the new shard calls *former ids* (former-ids.ts).
 */

import { decodeTopic } from '../../../lib/topics/topic.js';
import { HEADER_SIZE, OFFSET_TOPIC_ID, OFFSET_TOPIC_LENGTH, readU32 } from '../../../lib/wire/frame.js';
import { topicAnnouncement } from '../../../lib/wire/writer.js';
import type { IdList } from '../control/messages.js';
import { FormerIds, INDEX_BITS, originOf, rangeOf } from './former-ids.js';
import type { Topic } from './topic-table.js';

/** The part of an id that counts up from 1. */
export function indexOfId(id: number): number {
  return id & ((1 << INDEX_BITS) - 1);
}

export class TopicId {
  readonly id: number;
  /** The topic's bit in each `knownTopics`. */
  readonly index: number;
  readonly topic: Topic;
  readonly announcement: Uint8Array;
  /** The topic's row in the ledger of lost messages. -1 before the first loss. */
  ledgerRow = -1;

  constructor(id: number, topic: Topic) {
    this.id = id;
    this.index = indexOfId(id);
    this.topic = topic;
    this.announcement = topicAnnouncement(id, topic.bytes);
  }
}

export class TopicIds {
  /** Names this process among those that give out ids. */
  readonly origin: number;
  readonly former: FormerIds;
  readonly #limit: number;
  readonly #base: number;
  /** By index. An id is never revoked, because agents may publish with it as long as they are connected. */
  readonly #ids: (TopicId | undefined)[];

  constructor(limit: number, slot = 0, incarnation = 1) {
    this.#limit = limit;
    this.origin = originOf(slot, incarnation);
    this.former = new FormerIds(this.origin);
    this.#base = rangeOf(this.origin) << INDEX_BITS;
    this.#ids = [undefined];
  }

  get size(): number {
    return this.#ids.length - 1;
  }

  find(id: number): TopicId | undefined {
    const entry = this.#ids[indexOfId(id)];
    return entry !== undefined && entry.id === id ? entry : undefined;
  }

  /** Returns null if all ids are taken. The topic then stays spelled out. */
  allot(topic: Topic): TopicId | null {
    if (this.size >= this.#limit) return null;
    const entry = new TopicId(this.#base + this.#ids.length, topic);
    this.#ids.push(entry);
    topic.id = entry.id;
    return entry;
  }

  /** The topic of an own or a former id. */
  textOf(id: number): string | undefined {
    return this.find(id)?.topic.text ?? this.former.textOf(id >>> INDEX_BITS, indexOfId(id));
  }

  /** The topic of a frame, whether spelled out or named by id. Null if this engine does not know it. */
  textAt(bytes: Uint8Array, start: number): string | null {
    const length = bytes[start + OFFSET_TOPIC_LENGTH];
    if (length !== 0) return decodeTopic(bytes, start + HEADER_SIZE, start + HEADER_SIZE + length);
    return this.find(readU32(bytes, start + OFFSET_TOPIC_ID))?.topic.text ?? null;
  }

  /** How many ids of an origin this shard knows. */
  countOf(origin: number): number {
    return origin === this.origin ? this.size : this.former.topicsOf(origin).length;
  }

  /** Lists up to `most` ids of an origin, from position `first` on. */
  listOf(origin: number, first: number, most = Number.POSITIVE_INFINITY): IdList {
    const topics =
      origin === this.origin
        ? this.#ids.slice(1 + first, 1 + first + most).map((entry) => entry!.topic.text)
        : this.former.topicsOf(origin).slice(first, first + most);
    return { origin, first, topics };
  }
}
