/** The shapes of the queries about large payloads. */
import { DEFAULT_MAX_PAYLOAD, Encoding } from '../../../../lib/wire/frame.js';
import { MAX_CARRIED } from '../../../../lib/wire/payload-calls.js';
import { type InParts, type PayloadInfo, readAddress } from '../../../../lib/wire/stand-in.js';
import {
  bytes,
  type Checked,
  count,
  either,
  flag,
  object,
  orNothing,
  orNull,
  type Shape,
  shape,
  text,
  where,
} from '../shape.js';

const address = where(text, (value) => readAddress(value) !== null);
const info: Shape<PayloadInfo> = {
  encoding: (value) => Object.values(Encoding).includes(value as Encoding),
  size: count,
  length: count,
  isPacked: flag,
};
const range = {
  secret: text,
  offset: count,
  length: where(count, (length) => length <= DEFAULT_MAX_PAYLOAD),
};

/** Who may read a payload, if it has the secret. Without a topic the secret is enough. `owner` is its sender, or the asker of its task. */
const readers = object({ topic: orNull(text), owner: text });
export type Readers = Checked<typeof readers>;

export interface Part {
  readonly info: PayloadInfo;
  readonly readers: Readers;
  readonly data: Uint8Array;
}

/** It may reach past the end of its payload. */
export interface PartRange {
  readonly secret: string;
  readonly offset: number;
  readonly length: number;
  /** That of the reader's node. */
  readonly partSize: number;
}

/** The bytes at `offset` of a payload with `length` bytes. */
export interface CarriedPart extends Omit<PartRange, 'partSize'> {
  readonly data: Uint8Array;
}

const partShape = shape<Part>({ info: shape<PayloadInfo>(info), readers, data: bytes });
const longRange = { ...range, mailbox: text, length: where(count, (length) => length <= MAX_CARRIED) };

/** The records about parts that travel among those of tasks. */
export const partRecords = {
  carry: object({ ...longRange, data: bytes }),
  fetch: object({ ...longRange, partSize: where(range.length, (size) => size >= 1024) }),
  part: object({ offset: count, part: partShape }),
};

/** Reads in a mailbox, or in the pool of a shard. */
export const part = where(
  either(object({ ...range, mailbox: text }), object({ ...range, shard: count })),
  (query) => !('mailbox' in query && 'shard' in query),
);
/** A replayed dead letter has a `source` in place of `from`. */
export const keep = object({
  mailbox: text,
  standIn: shape<InParts>({ ...info, address }),
  from: orNull(text),
  source: orNothing(address),
});

export const partAnswer = object({ part: partShape });

/** Stands for subscribers that cannot say when they have read a payload. It then stays for its whole time. */
export const UNKNOWN_READER = '';
/** More names might not fit into an answer. */
const MAX_NAMES = 500;

export function subscribersReply(names: readonly string[]): { op: 'subscribers'; names: readonly string[] } {
  return { op: 'subscribers', names: names.length > MAX_NAMES ? [UNKNOWN_READER] : names };
}
