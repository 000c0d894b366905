/**
 * The tap shows a sample of the messages that clients publish anywhere in the cluster. Browsers load this file,
 * so it must not import from Node.
 *
 * `GET /v1/tap` is a stream of server-sent events. Its parameters are the fields of `TapFilter`, all optional.
 * The headers arrive once the tap is in place on every shard that answers.
 */
import type { Priority } from '../wire/frame.js';

/** The tap shows this many bytes of a payload. */
export const TAP_PAYLOAD_BYTES = 1024;
/** The most ids in the parameter `conversation`. */
export const MAX_CONVERSATION_IDS = 8;

/** A message must pass every filter that is not null. */
export interface TapFilter {
  /** A pattern of topics. `_agent.*` selects direct messages, and `_reply.**` replies. */
  readonly pattern: string | null;
  /** Messages from this agent, and direct messages and replies to it. */
  readonly agent: string | null;
  readonly lane: Priority | null;
  /** Correlation ids and trace ids, see `conversationOf`. The parameter separates them with commas. */
  readonly conversation: readonly string[] | null;
}

export interface TappedPayload {
  /** As the publisher declared it. */
  readonly encoding: 'bytes' | 'text' | 'json' | 'avro';
  /** The first `TAP_PAYLOAD_BYTES` bytes. JSON stays text, because a part of it cannot be parsed. Empty for a large or packed payload. */
  readonly data: string;
  /** `data` is base64, because the payload is not UTF-8 text. */
  readonly base64: boolean;
  /** The payload is longer than `data`. */
  readonly cut: boolean;
}

export interface TappedMessage {
  /** `_agent.<agentId>` for a direct message or a request, and `_reply.…` for a reply. */
  readonly topic: string;
  /** The agentId of the sender, or `http`. */
  readonly from: string;
  readonly lane: Priority;
  readonly assured: boolean;
  /** Bytes of the whole payload. */
  readonly size: number;
  /** The node that the sender is connected to. */
  readonly node: string;
  /** When the message reached that node, by its clock: milliseconds since the Unix epoch, with fractions. */
  readonly time: number;
  /** Hexadecimal. A reply has the correlation id of its request. */
  readonly correlation: string | null;
  /** The topic on which the sender expects a reply. */
  readonly replyTo: string | null;
  /** The 32 hexadecimal digits of the trace in `traceparent`. */
  readonly traceId: string | null;
  /** Null if the reader may not subscribe to the topic. */
  readonly payload: TappedPayload | null;
}

/** The event `sample`. It comes at once, and then up to four times a second while there is news. */
export interface TapSample {
  /** At most 100 messages since the previous sample, in the order of `timelineOf`. */
  readonly messages: readonly TappedMessage[];
  /** How many other messages passed the filter since the previous sample. */
  readonly leftOut: number;
  /** The shards and nodes that did not answer. Their messages are neither shown nor counted. */
  readonly missing: readonly string[];
}

/** The ids that follow a message's conversation. Empty if the message belongs to none. */
export function conversationOf({ correlation, traceId }: TappedMessage): string[] {
  return [correlation, traceId].filter((id) => id !== null);
}

/** Whether these are valid ids for the filter `conversation`. */
export function isConversation(ids: readonly string[]): boolean {
  return ids.length <= MAX_CONVERSATION_IDS && ids.every((id) => /^(?:[0-9a-f]{2}){1,64}$/.test(id));
}

/** Sorts messages by time. A reply never precedes its request, although the clocks of two nodes differ. */
export function timelineOf(messages: readonly TappedMessage[]): TappedMessage[] {
  const asked = new Map<string, number>();
  for (const { replyTo, correlation, time } of messages) {
    const key = `${replyTo} ${correlation}`;
    if (replyTo !== null) asked.set(key, Math.min(time, asked.get(key) ?? time));
  }
  const timeOf = ({ topic, correlation, time }: TappedMessage): number =>
    Math.max(time, (asked.get(`${topic} ${correlation}`) ?? 0) + 0.001);
  return messages
    .map((message) => ({ message, time: timeOf(message) }))
    .sort((a, b) => a.time - b.time)
    .map(({ message }) => message);
}
