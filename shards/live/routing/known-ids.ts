/** Announces topic ids and sender numbers to a connection, before the first message that has them. */
import {
  FrameType,
  OFFSET_SENDER,
  OFFSET_TOPIC_ID,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU24,
  readU32,
} from '../../../lib/wire/frame.js';
import { Bits } from '../../base/queues/bits.js';
import type { Chunk } from '../../base/queues/chunks.js';
import type { Lanes } from '../../base/queues/lanes.js';
import type { Run } from './run.js';
import type { SenderId, SenderIds } from './sender-ids.js';
import type { TopicId, TopicIds } from './topic-ids.js';

/** The session that writes some lanes out. `touch` asks it to. */
export interface Writer {
  touch(): void;
}

export class KnownIds {
  /** The topic ids and senders that were announced on this connection. */
  readonly knownTopics = new Bits();
  readonly knownSenders = new Bits();
  /** Whether the connection needs those announcements. False while there is no connection. */
  announces = false;
  /** Queued messages may have ids that the connection does not know. Each chunk is then checked as it leaves. */
  mayLack = false;
  readonly #topicIds: TopicIds;
  readonly #senders: SenderIds;
  readonly #lanes: Lanes;
  readonly #writer: Writer;

  constructor(topicIds: TopicIds, senders: SenderIds, lanes: Lanes, writer: Writer) {
    this.#topicIds = topicIds;
    this.#senders = senders;
    this.#lanes = lanes;
    this.#writer = writer;
  }

  /** Starts over for a new connection. */
  renew(announces: boolean): void {
    this.announces = announces;
    this.knownTopics.clear();
    this.knownSenders.clear();
    this.mayLack = announces && this.#lanes.bytes !== 0;
  }

  /** The sessions of a large route announce later. Together they could queue a million announcements in one cycle. */
  noteRun({ topicId, from, copies, mayMixTopics }: Run): void {
    const isNewTopic = topicId !== null && !this.knownTopics.has(topicId.index);
    const isNewSender = !this.knownSenders.has(from.index);
    if (copies !== null) this.mayLack ||= isNewTopic || isNewSender || mayMixTopics;
    else {
      if (isNewTopic) this.announceTopic(topicId);
      if (isNewSender) this.announceSender(from);
    }
  }

  /** Announces the topic's id, unless the connection knows it. */
  note(topic: TopicId): void {
    if (this.announces && !this.knownTopics.has(topic.index)) this.announceTopic(topic);
  }

  /**
   * Queues the topic's announcement ahead of all messages. The backlog bounds announcements, so they do not
   * count towards MAX_ANSWERS.
   */
  announceTopic(topic: TopicId): void {
    this.knownTopics.add(topic.index);
    this.#lanes.appendControl(topic.announcement);
    this.#writer.touch();
  }

  announceSender(sender: SenderId): void {
    this.knownSenders.add(sender.index);
    this.#lanes.appendControl(sender.announcement);
    this.#writer.touch();
  }

  /** Queues the announcements that the chunk needs. */
  announceAllOf({ bytes, start, end }: Chunk): void {
    for (let at = start; at < end; at += readU32(bytes, at + OFFSET_TOTAL)) {
      if (bytes[at + OFFSET_TYPE] !== FrameType.publish) continue;
      const topic = this.#topicIds.find(readU32(bytes, at + OFFSET_TOPIC_ID));
      if (topic !== undefined && !this.knownTopics.has(topic.index)) this.announceTopic(topic);
      const sender = this.#senders.find(readU24(bytes, at + OFFSET_SENDER));
      if (sender !== undefined && !this.knownSenders.has(sender.index)) this.announceSender(sender);
    }
  }
}
