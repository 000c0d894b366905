/** The shapes of the query about shared state. The door has checked the rights, and has found the place. */
import { Encoding } from '../../../../lib/wire/frame.js';
import {
  type PackedWrite,
  STATE_ACTIONS,
  type StateAnswer,
  type StateRequest,
  type StateSummary,
  type StoredEntry,
} from '../../../../lib/wire/state.js';
import { bytes, count, flag, list, long, object, oneOf, orNothing, shape, text, trusted } from '../shape.js';

const encoding = orNothing(trusted<Encoding>((value) => count(value) && (value as number) <= Encoding.avro));
const [anyText, anyCount, anyFlag] = [orNothing(text), orNothing(count), orNothing(flag)];

export const request = object({
  mailbox: text,
  /** See `holderOf`. */
  holder: text,
  tenant: anyText,
  /** The agent whose limit `stored` the entries count for, and the agent that calls. */
  owner: text,
  from: text,
  /** The address of the running task that calls. It may need the write to end. */
  task: anyText,
  /** Its place in its tree, see `Writer`. */
  tree: orNothing(object({ root: text, subtask: anyText })),
  /** The root, if that is a fork with states of its own. `source` is the address of its original. */
  fork: orNothing(object({ address: text, createdAt: count, source: text })),
  request: shape<StateRequest>({
    action: oneOf(...STATE_ACTIONS),
    name: anyText,
    key: anyText,
    token: anyText,
    durable: anyFlag,
    checkpoint: anyText,
    ttl: anyCount,
    ifVersion: anyCount,
    lock: anyText,
    prefix: anyText,
    cursor: anyText,
    watch: anyFlag,
    writes: orNothing(list(shape<PackedWrite>({ key: text, ttl: anyCount, encoding, size: anyCount }))),
    receipts: orNothing(list(text)),
  }),
  encoding,
  value: orNothing(bytes),
});

const entry = shape<StoredEntry>({
  key: text,
  version: count,
  encoding,
  base64: orNothing(long),
  expiresAt: anyCount,
});

export const answer = object({
  answer: shape<StateAnswer>({
    outcome: orNothing(oneOf('duplicate', 'conflict', 'busy')),
    entry: orNothing(entry),
    lock: anyText,
    version: anyCount,
    to: anyText,
    receipt: anyText,
    refusals: orNothing(list(object({ at: count, code: text, message: long }))),
    entries: orNothing(list(entry)),
    reset: anyFlag,
    states: orNothing(list(shape<StateSummary>({ name: text, entries: count }))),
    cursor: anyText,
    hasMore: anyFlag,
  }),
});
