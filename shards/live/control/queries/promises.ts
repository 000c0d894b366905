/** The shapes of the queries about the values of promises. The door has checked the rights. */
import { Encoding } from '../../../../lib/wire/frame.js';
import type { Resolution } from '../../../../lib/wire/promise.js';
import { count, flag, long, object, orNothing, shape, text, trusted } from '../shape.js';
import { missing, scope } from './rights.js';

const encoding = trusted<Encoding>((value) => count(value) && (value as number) <= Encoding.avro);

export const resolve = object({
  mailbox: text,
  name: text,
  tenant: orNothing(text),
  /** See `ValueState`. */
  excludesTenants: orNothing(flag),
  owner: text,
  token: text,
  digest: orNothing(count),
  ttl: count,
  waitForWorker: orNothing(flag),
  /** The data is base64. */
  body: object({ encoding, data: long }),
});
export const resolveAnswer = object({ resolution: shape<Resolution>({ duplicate: flag, expiresAt: count }) });

export const deletion = object({ tenant: text, to: orNothing(text), scope });
export const deletionAnswer = object({ count, missing });
