/**
 * Applies an agent's rights to its messages. A topic is decided once, and a message then costs no allocation.
 * A session has no `Access` unless the node requires tokens or has a rights file.
 *
 * Replies need no right. Instead the shard notes each request that it sends to the agent, and accepts answers
 * to those alone.
 */

import { eventFilter } from '../../../lib/security/event-rights.js';
import type { Rights } from '../../../lib/security/rights.js';
import { isEvent } from '../../../lib/topics/events.js';
import { AGENT_PREFIX, agentAddress, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { cancelAddress } from '../../../lib/wire/cancel.js';
import { messageOfDelivery } from '../../../lib/wire/delivery.js';
import { Extension, endOfExtension, findExtension, MAX_TTL } from '../../../lib/wire/extensions.js';
import {
  Flag,
  FrameType,
  HEADER_SIZE,
  OFFSET_FLAGS,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
} from '../../../lib/wire/frame.js';
import { messageOfPast } from '../../../lib/wire/past.js';
import { equals, readUtf8, utf8 } from '../../../lib/wire/text.js';
import type { Chunk } from '../../base/queues/chunks.js';
import type { Directory } from '../directory.js';
import { RequestTable, type RequestTableState } from './request-table.js';
import type { Run } from './run.js';

/** An agent with more topics than this has some of them decided again. */
const MAX_DECIDED = 4096;
/** The topic stays allowed until the rights change. */
const ALWAYS = -1;
/** A request may be answered for this long after its time to live has ended (ms). */
const GRACE = 10_000;

/** The requests that move with a session to another shard. */
export interface AccessState {
  readonly received: RequestTableState;
  readonly asked: RequestTableState;
}

export class Access {
  #rights: Rights;
  readonly #directory: Directory;
  /** How this session's reply addresses begin. */
  readonly #replyPrefix: Uint8Array;
  readonly #cancelAddress: string;
  /** The allowed topics. An address may be allowed for a capability, so it holds for one `Directory.revision`. */
  readonly #allowed = new Map<string, number>();
  /** The requests that the agent has received. */
  readonly #received: RequestTable;
  /** The reply addresses that the agent has used. */
  readonly #asked: RequestTable;
  /** Null until the first event under the present rights. */
  #mayHear: ((topic: string) => boolean) | null = null;

  constructor(rights: Rights, directory: Directory, node: string, sender: number, state?: AccessState) {
    this.#rights = rights;
    this.#directory = directory;
    this.#replyPrefix = utf8(`${REPLY_PREFIX}${node}.${sender.toString(36)}.`);
    this.#cancelAddress = cancelAddress(node, sender, rights.identity.name);
    this.#received = new RequestTable(state?.received);
    this.#asked = new RequestTable(state?.asked);
  }

  get rights(): Rights {
    return this.#rights;
  }

  set rights(rights: Rights) {
    this.#rights = rights;
    this.#allowed.clear();
    this.#mayHear = null;
  }

  get state(): AccessState {
    return { received: this.#received.state, asked: this.#asked.state };
  }

  // From the agent.

  /** Why the agent may not publish the run's first frame, whose extensions are valid. Null if it may. */
  refusal(run: Run, now: number): string | null {
    const refusal = run.topic.startsWith(REPLY_PREFIX)
      ? this.#replyRefusal(run)
      : this.topicRefusal(run.topic);
    return refusal !== null || (run.flags & Flag.wantsReply) === 0 ? refusal : this.#replyToRefusal(run, now);
  }

  topicRefusal(topic: string): string | null {
    const { revision } = this.#directory;
    const holds = this.#allowed.get(topic);
    return holds === ALWAYS || holds === revision ? null : this.#decide(topic, revision);
  }

  #decide(topic: string, revision: number): string | null {
    const refusal = this.rights.publishRefusal(topic, this.#directory);
    if (refusal !== null) return refusal;
    if (this.#allowed.size === MAX_DECIDED) this.#allowed.clear();
    this.#allowed.set(topic, topic.startsWith(AGENT_PREFIX) ? revision : ALWAYS);
    return null;
  }

  #replyRefusal({ bytes, start, end }: Run): string | null {
    const topic = start + HEADER_SIZE;
    const correlation = findExtension(bytes, start, end, Extension.correlation);
    const request = this.#received.select(
      bytes,
      topic,
      topic + bytes[start + OFFSET_TOPIC_LENGTH],
      correlation,
    );
    // The SDK sends an empty note when a listener ends and leaves the reply for later.
    const isNote = readU32(bytes, start + OFFSET_PAYLOAD_SIZE) === 0;
    if (request.answer(isNote) || this.rights.sources.length === 0) return null;
    return `${this.rights.identity.name} may only answer recent requests that it has received in its present session.`;
  }

  /** A foreign `replyTo` would make the receiver publish in the agent's place. */
  #replyToRefusal({ bytes, start, end }: Run, now: number): string | null {
    const from = findExtension(bytes, start, end, Extension.replyTo);
    const to = endOfExtension(bytes, from);
    const prefixEnd = from + this.#replyPrefix.length;
    if (prefixEnd <= to && equals(this.#replyPrefix, bytes, from, prefixEnd)) {
      this.#asked.select(bytes, from, to, -1).add(now, MAX_TTL);
      return null;
    }
    const replyTo = readUtf8(bytes, from, to);
    const refusal = replyTo === agentAddress(this.rights.identity.name) ? null : this.topicRefusal(replyTo);
    return refusal === null ? null : `A replyTo needs the right to publish there: ${refusal}`;
  }

  // To the agent.

  /**
   * Sender numbers are used again, so a reply to an agent that has left may arrive here. Returns false for a
   * reply to an address that this agent has never used, and for an event that it may not hear.
   */
  takes({ topicId, topic, bytes, start, from: sender }: Run): boolean {
    if (sender.number === 0 && isEvent(topic)) {
      this.#mayHear ??= eventFilter(this.rights);
      return this.#mayHear(topic);
    }
    if (topicId !== null || !topic.startsWith(REPLY_PREFIX) || this.rights.sources.length === 0) return true;
    if (topic === this.#cancelAddress) return true;
    const from = start + HEADER_SIZE;
    return this.#asked.select(bytes, from, from + bytes[start + OFFSET_TOPIC_LENGTH], -1).answer();
  }

  /** Notes the requests in a chunk that goes to the agent. */
  sending({ bytes, start, end }: Chunk, now: number): void {
    for (let at = start, next = start; at < end; at = next) {
      next = at + readU32(bytes, at + OFFSET_TOTAL);
      const message = messageIn(bytes, at);
      if (message < 0 || (bytes[message + OFFSET_FLAGS] & Flag.wantsReply) === 0) continue;
      const replyTo = findExtension(bytes, message, next, Extension.replyTo);
      const correlation = findExtension(bytes, message, next, Extension.correlation);
      const ttl = findExtension(bytes, message, next, Extension.ttl);
      this.#received
        .select(bytes, replyTo, endOfExtension(bytes, replyTo), correlation)
        .add(now, (ttl < 0 ? MAX_TTL : readU32(bytes, ttl)) + GRACE);
    }
  }

  /** Called periodically. */
  trim(now: number): void {
    this.#received.trim(now);
    this.#asked.trim(now);
  }
}

/** The start of the publish frame that the frame at `at` is or wraps. -1 for a control frame. */
function messageIn(bytes: Uint8Array, at: number): number {
  const payload = at + HEADER_SIZE;
  switch (bytes[at + OFFSET_TYPE]) {
    case FrameType.publish:
      return at;
    case FrameType.deliver:
      return messageOfDelivery(bytes, payload);
    case FrameType.past:
      return messageOfPast(bytes, payload);
    default:
      return -1;
  }
}
