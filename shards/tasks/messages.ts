/**
 * The messages of a task in its mailbox. The job comes from the asker, and is delivered. All others come from the bus,
 * and are only kept: the steps, the `input` for a retry, `seen` for a result that was read, and tallies of usage.
 */
import { FlowbusError } from '../../lib/errors.js';
import { DELIVERY_MARGIN } from '../../lib/wire/delivery.js';
import { Extensions } from '../../lib/wire/extensions.js';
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
} from '../../lib/wire/frame.js';
import type { OutgoingExtensions } from '../../lib/wire/outgoing-extensions.js';
import { briefBytes } from '../../lib/wire/slab.js';
import {
  type InParts,
  noticeOf,
  readStandIn,
  STAND_IN_BODY,
  standInValueOf,
} from '../../lib/wire/stand-in.js';
import {
  type AskCall,
  type Body,
  type Checkpoint,
  type StepKind,
  topicOfTarget,
} from '../../lib/wire/task.js';
import { TASK_EXTENSION } from '../../lib/wire/task-mark.js';
import type { CallUsage } from '../../lib/wire/usage.js';
import { FrameWriter } from '../../lib/wire/writer.js';
import type { Tally } from '../control/task-query.js';
import type { MailboxEntry } from '../queues/mailbox/mailbox-entry.js';
import { BUS_NAME } from '../routing/sender-ids.js';
import type { Head } from './life.js';

/** The value of the task extension. A job has no `kind`. */
export interface Mark extends Head {
  readonly kind?: StepKind | 'input' | 'seen' | 'tally';
  /** The agent that made the step. */
  readonly from?: string;
  /** Recognises a repeat of the step. For a `child` it is the child's address. */
  readonly token?: string | undefined;
  /** For `text`: see `Piece`. */
  readonly textEnd?: number | undefined;
  readonly checkpoint?: Checkpoint | undefined;
  readonly usage?: CallUsage | undefined;
  readonly tally?: Tally;
  /** For `retry`: the checkpoints before it no longer count. */
  readonly fresh?: boolean | undefined;
  /** The asker was waiting for this last step, or it is a cancel. So no `seen` follows. */
  readonly isRead?: true | undefined;
  /** An `input` keeps these for the next job. */
  readonly lane?: number;
  readonly deadline?: number | undefined;
}

export function headOf({
  task,
  run,
  seq,
  last,
  round,
  parentRound,
  parentAt,
  isDurable,
  hasDurableParent,
  lineage,
}: Mark): Head {
  return {
    task,
    run,
    seq,
    last,
    round,
    parentRound,
    parentAt,
    isDurable,
    hasDurableParent,
    lineage,
  } satisfies Record<keyof Head, unknown>;
}

/** All that a job needs besides its record. */
export type Input = Pick<
  AskCall,
  'body' | 'lane' | 'key' | 'delay' | 'deadline' | 'headers' | 'traceparent' | 'retry'
>;

export const NO_BODY: Body = { encoding: Encoding.bytes, data: new Uint8Array(0) };

const extensions = new Extensions();

export function jsonBody(value: unknown): Body {
  return { encoding: Encoding.json, data: Buffer.from(JSON.stringify(value)) };
}

/** Each method throws PAYLOAD_TOO_LARGE, or BAD_OPTION for invalid options. */
export class TaskFrames {
  /** A writer remembers the checksum's seed for its last sender. */
  readonly #ofAskers: FrameWriter;
  readonly #ofBus: FrameWriter;

  constructor(maxPayload: number) {
    this.#ofAskers = new FrameWriter(maxPayload - DELIVERY_MARGIN, briefBytes);
    this.#ofBus = new FrameWriter(maxPayload - DELIVERY_MARGIN, briefBytes);
  }

  job(mark: Mark, { body, lane, key, delay, headers, traceparent, retry }: Input): Uint8Array {
    return this.#frame(mark.task.asker, mark, body, lane, { key, delay, headers, traceparent, retry });
  }

  /** All kept messages share a lane, so that a copy gets them in order. */
  kept(mark: Mark, { body, key, headers, traceparent, retry }: Partial<Input>): Uint8Array {
    return this.#frame(BUS_NAME, mark, body ?? NO_BODY, LANE_NORMAL, { key, headers, traceparent, retry });
  }

  #frame(
    from: string,
    mark: Mark,
    body: Body,
    lane: number,
    { key, delay, headers, traceparent, retry }: OutgoingExtensions,
  ): Uint8Array {
    const signature = body.signature === undefined ? undefined : Buffer.from(body.signature, 'hex');
    const { data } = body;
    const info = body.encoding === STAND_IN_BODY ? readStandIn(data) : undefined;
    if (info === null) throw new FlowbusError('BAD_OPTION', 'The body is no valid stand-in.');
    return (from === BUS_NAME ? this.#ofBus : this.#ofAskers).publish({
      topic: topicOfTarget(mark.task.to),
      sender: 0,
      from,
      lane,
      encoding: info ? Encoding.json : body.encoding,
      payload: info ? noticeOf(info) : data,
      assured: true,
      extensions: { key, delay, headers, traceparent, retry, signature, standIn: info && data },
      ignorable: { type: TASK_EXTENSION, value: Buffer.from(JSON.stringify(mark)) },
    });
  }
}

export function payloadSizeOf({ bytes, start }: MailboxEntry): number {
  return readU32(bytes, start + OFFSET_PAYLOAD_SIZE);
}

/** The stand-in of a body whose payload is in parts, or null. */
export function partsOfBody(body: Body | undefined): InParts | null {
  const standIn = body?.encoding === STAND_IN_BODY ? readStandIn(body.data) : null;
  return standIn?.address === undefined ? null : standIn;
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

/** The body of one of the bus's own steps. */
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
