/** The shapes of the query about the share links of a task. connections/share-calls.ts has checked the rights. */
import type { Identity } from '../../../../lib/security/identity.js';
import { byField, type Checked, count, flag, object, orNothing, orNull, text, trusted } from '../shape.js';
import { identity } from './rights.js';

/** The name under which share links read and answer. No agent can have a name that begins with `_`. */
export const SHARE_AGENT = '_link';

export interface ShareMaker extends Identity {
  /** The capability that gave a worker access to the task. Its links end with its right to claim it. */
  readonly capability?: string | undefined;
}

const maker = trusted<ShareMaker>(identity);
const make = object({
  /** The SHA-256 of the link's secret. */
  hash: text,
  address: text,
  createdAt: count,
  maker,
  answer: flag,
  ttl: count,
  /** See `ShareCall`. */
  digest: orNothing(count),
  run: orNothing(text),
  step: orNothing(text),
});
export type NewShare = Checked<typeof make>;

const opened = object({ address: text, maker, expiresAt: count, canAnswer: flag });
export type OpenShare = Checked<typeof opened>;

export const request = object({
  mailbox: text,
  request: byField('action', {
    make,
    open: object({ hash: text }),
    withdraw: object({ address: text, hash: orNothing(text) }),
  }),
});
/** `link` is null after a withdrawal. */
export const answer = object({ link: orNull(opened) });
