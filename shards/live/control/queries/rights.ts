import type { AdminScope } from '../../../../lib/security/admin-rights.js';
import type { Grant } from '../../../../lib/security/grant.js';
import { parseGrant } from '../../../../lib/security/grant.js';
import type { Identity } from '../../../../lib/security/identity.js';
import type { Viewer } from '../../../../lib/security/rights.js';
import { type Check, list, long, object, orNothing, orNull, shape, text, trusted } from '../shape.js';

export const missing = list(text);

/** With a scope, a shard answers as if it had nothing outside it. */
export const scope = orNothing(shape<AdminScope>({ agentId: text, lists: list(list(long)) }));
export const grant: Check<Grant> = (value) => {
  try {
    parseGrant(value, 'grant');
    return true;
  } catch {
    return false;
  }
};
export const viewer = shape<Viewer>({ agentId: text, sources: list(list(grant)) });
export const identity = trusted<Identity>(object({ name: text, grant: orNull(grant) }));
