/**
 * The messages of a task in its mailbox. The job comes from the asker, and is delivered. All others come from the bus,
 * and are only kept: the events, the `input` for a retry, `seen` for a result that was read, and tallies of usage.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { AskCall } from '../../../lib/wire/calls/tasks.js';
import { DELIVERY_MARGIN } from '../../../lib/wire/delivery.js';
import { Extensions } from '../../../lib/wire/extensions.js';
import {
  Encoding,
  Flag,
  HEADER_SIZE,
  LANE_NORMAL,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOPIC_LENGTH,
  readU32,
} from '../../../lib/wire/frame.js';
import {
  type InParts,
  noticeOf,
  readStandIn,
  STAND_IN_BODY,
  standInValueOf,
} from '../../../lib/wire/stand-in.js';
import type { Body } from '../../../lib/wire/task.js';
import { MarkForm } from '../../../lib/wire/task-mark.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Mark } from '../../stored/marks/mark.js';
import { type Content, MarkWriter } from '../../stored/marks/mark-writer.js';

/** All that a job needs besides its record. */
export type Input = Pick<
  AskCall,
  'body' | 'lane' | 'key' | 'delay' | 'deadline' | 'headers' | 'traceparent' | 'retry'
>;

export const NO_BODY: Body = { encoding: Encoding.bytes, data: new Uint8Array(0) };

const NO_OPTIONS: Partial<Input> = {};
const NO_EXTENSIONS: Content['extensions'] = {};
const extensions = new Extensions();

export function jsonBody(value: unknown): Body {
  return { encoding: Encoding.json, data: Buffer.from(JSON.stringify(value)) };
}

/** Each method throws PAYLOAD_TOO_LARGE, or BAD_OPTION for invalid options. Its frame is valid until its next call. */
export class TaskFrames {
  readonly #jobs = new MarkWriter();
  readonly #inputs = new MarkWriter();
  readonly #events = new MarkWriter();
  readonly #largest: number;

  constructor(maxPayload: number) {
    this.#largest = maxPayload - DELIVERY_MARGIN;
  }

  job(mark: Mark, input: Input): Uint8Array {
    return this.#checked(this.#jobs.write(mark, MarkForm.whole, contentOf(input.body, input.lane, input)));
  }

  /** All kept messages share a lane, so that a copy gets them in order. */
  input(mark: Mark, input: Input): Uint8Array {
    return this.#checked(this.#inputs.write(mark, MarkForm.whole, contentOf(input.body, LANE_NORMAL, input)));
  }

  /** Also for `seen` and a tally. */
  event(mark: Mark, body: Body = NO_BODY): Uint8Array {
    return this.#checked(this.#events.write(mark, MarkForm.brief, contentOf(body, LANE_NORMAL, NO_OPTIONS)));
  }

  /** The event with the whole record in its mark, which `TASK_MARGIN` has room for. It ends the last `input`'s frame. */
  asWhole(event: Uint8Array, mark: Mark): Uint8Array {
    return this.#inputs.rewrite({ bytes: event, start: 0, end: event.length }, mark);
  }

  #checked(frame: Uint8Array): Uint8Array {
    if (frame.length <= this.#largest) return frame;
    throw new FlowbusError(
      'PAYLOAD_TOO_LARGE',
      `The frame would have ${frame.length} bytes; ${this.#largest} are allowed.`,
    );
  }
}

function contentOf(body: Body, lane: number, options: Partial<Input>): Content {
  const { data, encoding } = body;
  if (options === NO_OPTIONS && body.signature === undefined && encoding !== STAND_IN_BODY)
    return { lane, encoding, payload: data, extensions: NO_EXTENSIONS };
  const { key, delay, headers, traceparent, retry } = options;
  const signature = body.signature === undefined ? undefined : Buffer.from(body.signature, 'hex');
  const info = body.encoding === STAND_IN_BODY ? readStandIn(data) : undefined;
  if (info === null) throw new FlowbusError('BAD_OPTION', 'The body is no valid stand-in.');
  return {
    lane,
    encoding: info ? Encoding.json : body.encoding,
    payload: info ? noticeOf(info) : data,
    extensions: { key, delay, headers, traceparent, retry, signature, standIn: info && data },
  };
}

export function payloadSizeOf({ bytes, start }: MailboxEntry): number {
  return readU32(bytes, start + OFFSET_PAYLOAD_SIZE);
}

/** The stand-in of a body whose payload is in parts, or null. */
export function partsOfBody(body: Body | undefined): InParts | null {
  const standIn = body?.encoding === STAND_IN_BODY ? readStandIn(body.data) : null;
  return standIn?.address === undefined ? null : standIn;
}

export function sizeOfBody(body: Body): number {
  return partsOfBody(body)?.length ?? body.data.length;
}

/** Its data is a view of the stored bytes, which never change. */
export function bodyOf(entry: MailboxEntry): Body {
  const { bytes, start, end } = entry;
  const standIn = standInValueOf(bytes, start, end);
  const data = standIn ?? bytes.subarray(end - payloadSizeOf(entry), end);
  const isSigned = (bytes[start + OFFSET_FLAGS] & Flag.signed) !== 0;
  return {
    encoding: standIn === null ? ((bytes[start + OFFSET_LANE] >>> 3) as Encoding) : STAND_IN_BODY,
    data,
    signature: isSigned ? Buffer.from(extensionsOf(entry).signature!).toString('hex') : undefined,
  };
}

/** The body of one of the bus's own events. */
export function jsonOf<T>(entry: MailboxEntry): T {
  return JSON.parse(Buffer.from(bodyOf(entry).data).toString());
}

/** The input in a job or in an `input`. */
export function inputOf(entry: MailboxEntry, lane: number, deadline: number | undefined): Input {
  const { key, headers, traceparent, retry } = extensionsOf(entry);
  return {
    lane,
    deadline,
    key: key ?? undefined,
    headers: headers ?? undefined,
    traceparent: traceparent ?? undefined,
    retry: retry ?? undefined,
    body: bodyOf(entry),
  };
}

function extensionsOf(entry: MailboxEntry): Extensions {
  const { bytes, start, end } = entry;
  extensions.read(
    bytes,
    start + HEADER_SIZE + bytes[start + OFFSET_TOPIC_LENGTH],
    end - payloadSizeOf(entry),
  );
  return extensions;
}
