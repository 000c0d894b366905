/**
 * The records that carry calls about tasks between shards and nodes. Their bodies stay bytes.
 *
 *    0  4  size of the head
 *    4     the head: the message as JSON. Each body has its size in place of its `data`.
 *          the bytes of the bodies, in the order of `recode`
 */
import { copyOf, readU32, writeU32 } from '../../lib/wire/frame.js';
import type { Body, TaskAnswer } from '../../lib/wire/task.js';
import { MAX_RECORD } from '../links/links.js';
import type { PiecesQuery, TaskQuery } from './task-query.js';

export interface TaskEnvelope {
  /** The other node: the destination on the way to the gateway, and the origin on the way from it. */
  readonly node: string | null;
  /** The slot of the calling shard, and its reference for the call. */
  readonly slot: number;
  readonly ref: number;
}

/** `count` is the number of earlier answers to the call. It shows the caller when a link has lost one. */
export type TaskContent<Data = Uint8Array> =
  | { readonly t: 'call'; readonly query: TaskQuery<Data> }
  | { readonly t: 'write'; readonly query: PiecesQuery<Data> }
  /** The caller wants no further answers. */
  | { readonly t: 'stop' }
  | { readonly t: 'answer'; readonly count: number; readonly answer: TaskAnswer<Data> }
  | { readonly t: 'pieces'; readonly count: number; readonly packed: Data }
  | { readonly t: 'failed'; readonly code: string; readonly message: string };

export interface TaskMessage<Data = Uint8Array> extends TaskEnvelope {
  readonly content: TaskContent<Data>;
}

const HEAD_AT = 4;
const RECORD = Buffer.allocUnsafeSlow(MAX_RECORD);

/** Returns null if the message does not fit into a record. The bytes are valid until the next call. */
export function encodeTaskMessage({ node, slot, ref, content }: TaskMessage): Uint8Array | null {
  const bodies: Uint8Array[] = [];
  const sized = recode(content, (data) => {
    bodies.push(data);
    return data.length;
  });
  const size = RECORD.write(JSON.stringify({ node, slot, ref, content: sized }), HEAD_AT);
  writeU32(RECORD, 0, size);
  let end = HEAD_AT + size;
  // The margin shows a head that was cut off, and leaves room for the name of another node.
  if (bodies.reduce((sum, data) => sum + data.length, end) > MAX_RECORD - 1024) return null;
  for (const data of bodies) {
    RECORD.set(data, end);
    end += data.length;
  }
  return RECORD.subarray(0, end);
}

/** Keeps no reference to `b`. `check` sees the head of a record from another node, and may throw. */
export function decodeTaskMessage(
  b: Uint8Array,
  start: number,
  end: number,
  check?: (head: unknown) => void,
): TaskMessage {
  let at = Math.min(end, start + HEAD_AT + readU32(b, start));
  const head = JSON.parse(
    Buffer.from(b.buffer, b.byteOffset, b.length).toString('utf8', start + HEAD_AT, at),
  );
  check?.(head);
  const { node, slot, ref, content } = head as TaskMessage<number>;
  const take = (size: number): Uint8Array => {
    const from = at;
    at = Math.min(end, at + size);
    return copyOf(b, from, at);
  };
  return { node, slot, ref, content: recode(content, take) };
}

/** Replaces the data of each body. */
export function recode<From, To>(content: TaskContent<From>, map: (data: From) => To): TaskContent<To> {
  const mapped = <B extends Body<From>>(body: B) => ({ ...body, data: map(body.data) });
  if (content.t === 'pieces') return { t: 'pieces', count: content.count, packed: map(content.packed) };
  if (content.t === 'answer') {
    const { steps, input } = content.answer;
    const answer = { ...content.answer, steps: steps.map(mapped) };
    return { ...content, answer: input ? { ...answer, input: mapped(input) } : answer } as TaskContent<To>;
  }
  if (!('query' in content) || !('body' in content.query.call) || content.query.call.body === undefined)
    return content as TaskContent<never>;
  const call = { ...content.query.call, body: mapped(content.query.call.body) };
  return { ...content, query: { ...content.query, call } } as TaskContent<To>;
}

/** Whether the home expects that the caller wants more after this reply. */
export function staysOpen(content: TaskContent): boolean {
  return content.t === 'pieces' || (content.t === 'answer' && content.answer.more === true);
}

/** A gateway replies with this to a call that it cannot pass on. The caller knows a better text. */
export const UNREACHABLE: TaskContent<never> = { t: 'failed', code: 'MAILBOX_UNAVAILABLE', message: '' };
