/** Validates the description of a mailbox that comes from another node. */
import type { HomeRecord, MailboxSettings } from './consume-spec.js';
import type { Placement } from './placement.js';
import {
  count,
  flag,
  list,
  object,
  oneOf,
  orNothing,
  orNull,
  pattern,
  type Shape,
  shape,
  text,
  whole,
} from './shape.js';

export const KINDS = ['agent', 'group', 'capability', 'copy'] as const;
export const settings: Shape<MailboxSettings> = {
  lease: count,
  maxAge: count,
  maxMessages: count,
  maxAttempts: count,
  retryBase: count,
  retryCap: count,
  balance: orNull(oneOf('least-in-flight', 'round-robin')),
  breaker: orNull(object({ failures: whole, window: count, coolDown: count, slowAck: count })),
};

export const placement = shape<Placement>({
  name: text,
  id: text,
  epoch: count,
  home: text,
  copy: text,
  witness: orNull(text),
  homeStore: text,
  copyStore: text,
  wholeAt: orNothing(object({ home: count, copy: count })),
});

export const homeRecord = shape<HomeRecord>({
  name: text,
  kind: oneOf(...KINDS),
  pattern,
  epoch: count,
  nextOffset: count,
  copyOf: text,
  disk: orNothing(text),
  wish: orNothing(shape<MailboxSettings>(settings)),
  awaySince: orNothing(count),
  isUnserved: orNothing(flag),
  placement: orNothing(placement),
  store: orNothing(text),
  copyStore: orNothing(text),
  archived: orNothing(object({ source: text, last: count, holders: orNothing(list(text)) })),
  gaps: orNothing(list(object({ home: text, holders: orNothing(list(text)) }))),
});
