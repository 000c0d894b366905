/** Turns stand-ins into what JSON clients, event streams and the HTTP answers about tasks show. */
import { inflateSync } from 'node:zlib';
import { ENCODING_NAMES, Encoding } from '../../../lib/wire/frame.js';
import { dataOf, type JsonBody, type JsonContent } from '../../../lib/wire/json.js';
import {
  addressInMailbox,
  MAX_INLINE_SIZE,
  noticeOf,
  type StandIn,
  standInOfBody,
} from '../../../lib/wire/stand-in.js';
import type { Body, TaskAnswer, TaskEvent } from '../../../lib/wire/task.js';

/** The payload if it lies in the stand-in. Otherwise the notice, with the address. `mailbox` holds a job or an event. */
export function contentOf(standIn: StandIn, mailbox: string | undefined): JsonContent {
  const { size, encoding } = standIn;
  if (standIn.address !== undefined) {
    const address = mailbox === undefined ? standIn.address : addressInMailbox(standIn.address, mailbox);
    const url = `/v1/payloads/${encodeURIComponent(address)}`;
    return { ...noticeFor(standIn), payload: { url, address, size, encoding: ENCODING_NAMES[encoding] } };
  }
  if (size > MAX_INLINE_SIZE) return { ...noticeFor(standIn), error: 'PAYLOAD_TOO_LARGE' };
  try {
    const bytes = inflateSync(standIn.packed, { maxOutputLength: Math.max(size, 1) });
    if (bytes.length === size) return dataOf(encoding, bytes, 0, size);
  } catch (error) {
    if (error instanceof RangeError) return { ...noticeFor(standIn), error: 'PAYLOAD_TOO_LARGE' };
  }
  return { ...noticeFor(standIn), error: 'BAD_PACKING' };
}

function noticeFor(standIn: StandIn): JsonContent {
  const notice = noticeOf(standIn);
  return dataOf(Encoding.json, notice, 0, notice.length);
}

/** The bytes that `contentOf` may unpack. */
export function unpackedSizeOf(standIn: StandIn | null): number {
  return standIn === null || standIn.address !== undefined ? 0 : Math.min(standIn.size, MAX_INLINE_SIZE);
}

/** An event or the input of a task of the mailbox `to`. */
export function bodyAsJson<B extends Body>(body: B, to: string): Omit<B, keyof Body> & JsonBody {
  const { encoding, data, signature, ...rest } = body;
  const standIn = standInOfBody(body);
  const content = standIn === null ? dataOf(encoding, data, 0, data.length) : contentOf(standIn, to);
  return { ...rest, ...content, signature };
}

/** A frame full of packed events could unpack to many megabytes. So the page ends early, and the next read goes on. */
export function eventsAsJson({ task, steps, after }: TaskAnswer): {
  steps: (Omit<TaskEvent, keyof Body> & JsonBody)[];
  after: number;
} {
  let count = 0;
  for (let unpacked = 0; count < steps.length && unpacked < MAX_INLINE_SIZE; count++)
    unpacked += unpackedSizeOf(standInOfBody(steps[count]));
  const page = steps.slice(0, count).map((event) => bodyAsJson(event, task.to));
  return { steps: page, after: count === steps.length ? after : page[count - 1].n };
}
