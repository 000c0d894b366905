/**
 * The assured publish being read: one message, or a run of consecutive messages from one batch.
 *
 * Messages of a run differ only in their payloads and in ids that count up, as the SDK makes them. They share
 * all later extensions, such as a time to live or an ordering key. A run is routed once, tracked once, and
 * sent to its mailboxes in one record.
 */

import { AGENT_PREFIX } from '../../../lib/topics/topic.js';
import type { BatchReader } from '../../../lib/wire/batch.js';
import { Extension, type Extensions } from '../../../lib/wire/extensions.js';
import { Flag, readU32 } from '../../../lib/wire/frame.js';
import type { Route } from '../../live/routing/route.js';
import type { Run } from '../../live/routing/run.js';
import type { Session } from '../../live/routing/session.js';
import type { TopicId } from '../../live/routing/topic-ids.js';
import type { Topic } from '../../live/routing/topic-table.js';

/** The limits of a run, in messages and in bytes. A single message may be larger. */
export const MAX_RUN = 256;
const RUN_BYTES = 32 * 1024;
/** Bytes of the type and size before the first extension, which is the message id. */
const EXTENSION_HEADER = 3;
/** Bytes of the counter at the end of an id. */
const COUNTER = 4;

export class AssuredRun {
  /** More messages may join the run, and it has not been sent yet. */
  isOpen = false;
  frames = 0;
  session: Session | null = null;
  route: Route | null = null;
  /** Null if the topic table is full. */
  topic: Topic | null = null;
  text = '';
  /** Null if the frame contains the topic. */
  id: TopicId | null = null;
  bytes: Uint8Array = new Uint8Array(0);
  start = 0;
  end = 0;
  lane = 0;
  /** The time to live of each message (ms), or 0 for none. */
  ttl = 0;
  /** Live subscribers do not get the run, because it is delayed, addressed to one agent, or sent again. */
  isForMailboxes = false;
  /** The id of the first message is `bytes[idStart, idEnd)`. */
  idStart = 0;
  idEnd = 0;
  /** The end of the first message's last extension. */
  #extensionsEnd = 0;
  #flags = 0;
  #maxFrames = 0;

  /** Begins a run with the current message of `reader`. `source` gives its topic. */
  begin(session: Session, reader: BatchReader, extensions: Extensions, route: Route, source: Run): void {
    const { delay } = extensions;
    const { entry: topic, topic: text, topicId: id } = source;
    this.frames = 1;
    this.session = session;
    this.route = route;
    this.topic = topic;
    this.text = text;
    this.id = id;
    this.bytes = reader.bytes;
    this.start = reader.start;
    this.end = reader.end;
    this.lane = reader.lane;
    this.ttl = extensions.ttl ?? 0;
    this.isForMailboxes =
      delay !== null || text.startsWith(AGENT_PREFIX) || (reader.flags & Flag.repeated) !== 0;
    this.idStart = extensions.startOf(Extension.messageId);
    this.idEnd = extensions.endOf(Extension.messageId);
    this.#extensionsEnd = reader.payloadStart;
    this.#flags = reader.flags;
    this.#maxFrames = Math.min(MAX_RUN, route.maxRunFrames);
    this.isOpen =
      delay === null &&
      id !== null &&
      (reader.flags & Flag.retain) === 0 &&
      this.idStart - EXTENSION_HEADER === reader.extensionsStart &&
      this.idEnd - this.idStart >= COUNTER;
  }

  /** Whether the current message of `reader` can join the run. */
  admits(session: Session, reader: BatchReader): boolean {
    const { bytes, idStart, idEnd } = this;
    const { extensionsStart } = reader;
    const extensionsEnd = this.#extensionsEnd;
    const own = idStart - EXTENSION_HEADER;
    if (
      !this.isOpen ||
      this.frames === this.#maxFrames ||
      reader.start !== this.end ||
      reader.end - this.start > RUN_BYTES ||
      reader.bytes !== bytes ||
      session !== this.session ||
      reader.topicId !== this.id!.id ||
      reader.topicLength !== 0 ||
      reader.lane !== this.lane ||
      reader.flags !== this.#flags ||
      reader.payloadStart - extensionsStart !== extensionsEnd - own
    )
      return false;
    const ahead = extensionsStart - own;
    const counter = idEnd - COUNTER;
    for (let i = own; i < counter; i++) if (bytes[i] !== bytes[ahead + i]) return false;
    for (let i = idEnd; i < extensionsEnd; i++) if (bytes[i] !== bytes[ahead + i]) return false;
    return readU32(bytes, ahead + counter) === (readU32(bytes, counter) + this.frames) >>> 0;
  }

  /** Adds the admitted message, which ends at `end`. */
  extend(end: number): void {
    this.end = end;
    this.frames++;
  }

  /** Drops the references of a run that was sent. */
  clear(): void {
    this.session = null;
    this.route = null;
    this.topic = null;
    this.id = null;
  }
}
