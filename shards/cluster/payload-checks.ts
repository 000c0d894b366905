/** Validates the queries about large payloads, and their answers, that other nodes send. */
import { DEFAULT_MAX_PAYLOAD, Encoding } from '../../lib/wire/frame.js';
import { type InParts, type PayloadInfo, readAddress } from '../../lib/wire/stand-in.js';
import type { KeepQuery, Part, Readers } from '../control/payload-query.js';
import {
  type Check,
  count,
  flag,
  list,
  long,
  orNothing,
  orNull,
  pattern,
  type Shape,
  shape,
  text,
} from './shape.js';

const address: Check = (value) => text(value) && readAddress(value as string) !== null;
const info: Shape<PayloadInfo> = {
  encoding: (value) => Object.values(Encoding).includes(value as Encoding),
  size: count,
  length: count,
  isPacked: flag,
};
const range = {
  secret: text,
  offset: count,
  length: (value: unknown) => count(value) && (value as number) <= DEFAULT_MAX_PAYLOAD,
};
const inMailbox = shape({ ...range, mailbox: text, shard: (value) => value === undefined });
const inPool = shape({ ...range, shard: count, mailbox: (value) => value === undefined });

export const PAYLOAD_QUERIES = {
  part: (value: unknown) => inMailbox(value) || inPool(value),
  keep: shape<Omit<KeepQuery, 'op'>>({
    mailbox: text,
    standIn: shape<InParts>({ ...info, address }),
    from: orNull(text),
    source: orNothing(address),
  }),
  'has-read': shape({ shard: count, secret: text, reader: text }),
  subscribers: shape({ topic: pattern }),
};

export const PAYLOAD_REPLIES = {
  part: shape({
    part: shape<Part>({
      info: shape(info),
      readers: shape<Readers>({ topic: orNull(text), owner: text }),
      data: long,
    }),
  }),
  subscribers: shape({ names: list(text) }),
};
