/** Describes a topic for a search through the lanes of a session, see shards/base/queues/advance.ts. */

import {
  FrameType,
  HEADER_SIZE,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
} from '../../../lib/wire/frame.js';
import { isOfReplay, readPast } from '../../../lib/wire/past.js';
import { equals, utf8 } from '../../../lib/wire/text.js';
import type { SoughtTopic } from '../../base/queues/advance.js';
import { topicKey } from '../../base/queues/topic-filter.js';
import type { TopicIds } from './topic-ids.js';

export class TopicSearches {
  readonly #topicIds: TopicIds;
  readonly #idOf: (topic: string) => number;
  /** All subscribers of a last value search for the same topic, and describing it costs more than a search. */
  #last: { readonly topic: string; readonly id: number; readonly sought: SoughtTopic } | null = null;

  /** `idOf` returns 0 for a topic without an id. */
  constructor(topicIds: TopicIds, idOf: (topic: string) => number) {
    this.#topicIds = topicIds;
    this.#idOf = idOf;
  }

  /** Finds the last values of `topic`, and its messages before them. With `isWhole` it finds all its messages. */
  of(topic: string, isWhole: boolean): SoughtTopic {
    const id = this.#idOf(topic);
    const last = this.#last;
    if (last?.topic === topic && last.id === id && last.sought.isWhole === isWhole) return last.sought;
    const text = utf8(topic);
    const sought: SoughtTopic = {
      keys: id === 0 ? [topicKey(text)] : [topicKey(text), id],
      isOne: (bytes, start) => this.#isOn(topic, text, bytes, start),
      isWhole,
    };
    this.#last = { topic, id, sought };
    return sought;
  }

  /**
   * Whether the message at `bytes[start]` is on `topic`, which is `text` in UTF-8. Replayed messages never
   * count.
   */
  #isOn(topic: string, text: Uint8Array, bytes: Uint8Array, start: number): boolean {
    const payload = start + HEADER_SIZE;
    if (bytes[start + OFFSET_TYPE] === FrameType.past) {
      const past = readPast(bytes, payload, start + readU32(bytes, start + OFFSET_TOTAL));
      return past?.topic === topic && !isOfReplay(past.kind, past.stream);
    }
    const length = bytes[start + OFFSET_TOPIC_LENGTH];
    if (length !== 0) return equals(text, bytes, payload, payload + length);
    return this.#topicIds.find(readU32(bytes, start + OFFSET_TOPIC_ID))?.topic.text === topic;
  }
}
