/** The name of a client, and the rights and times in its token. */
import { FlowbusError } from '../errors.js';
import { agentIdProblem, HTTP_SENDER } from '../topics/topic.js';
import { grantIn } from './claim.js';
import { type Grant, GrantError } from './grant.js';
import type { TokenClaims } from './token.js';

/** How far the clocks of the issuer and the broker may differ, in seconds. */
export const CLOCK_TOLERANCE = 5;
/** In seconds since the Unix epoch. A later `exp` is a mistake that would make a token last for ever. */
const YEAR_5000 = 95_617_584_000;

/** Plain data, so that it can move to another shard with its session. */
export interface Identity {
  /** The agentId. Over HTTP it is the token's `sub`, or `http` if that names no agent. */
  readonly name: string;
  /** The token's `sub`, only if that is no agentId. The rights file and revocations still know the client by it. */
  readonly subject?: string;
  /** The token's claim `flowbus`. Null without one. */
  readonly grant: Grant | null;
  /** The token's `iat` and `exp`, in seconds since the Unix epoch. Null if it has none. */
  readonly issuedAt: number | null;
  readonly expiresAt: number | null;
}

/** A client of a broker that needs no token. `agentId` is null over HTTP. */
export function withoutToken(agentId: string | null): Identity {
  return { name: agentId ?? HTTP_SENDER, grant: null, issuedAt: null, expiresAt: null };
}

/** The holder of a verified token. `agentId` is null over HTTP. Throws UNAUTHORIZED for an invalid claim. */
export function identityOf(claims: TokenClaims, agentId: string | null): Identity {
  const { sub, iat, exp } = claims;
  const grant = grantOf(claims);
  const problem = typeof sub === 'string' ? agentIdProblem(sub) : 'it is not text';
  // Over HTTP the subject becomes the sender, and no message may claim to be from the bus.
  if (grant !== null && sub !== undefined && problem !== null)
    throw new FlowbusError('UNAUTHORIZED', `the sub of a token with rights must be an agentId: ${problem}`);
  if (grant !== null && exp > YEAR_5000)
    throw new FlowbusError('UNAUTHORIZED', 'the exp of the token must be in seconds, not in milliseconds');
  const name = agentId ?? (problem === null ? sub! : HTTP_SENDER);
  const identity = { name, grant, issuedAt: iat ?? null, expiresAt: exp };
  if (sub === undefined || problem === null) return identity;
  // Some issuers write a user's number as a number.
  return { ...identity, subject: typeof sub === 'string' ? sub : JSON.stringify(sub) };
}

function grantOf(claims: TokenClaims): Grant | null {
  try {
    return grantIn(claims);
  } catch (error) {
    if (!(error instanceof GrantError)) throw error;
    throw new FlowbusError('UNAUTHORIZED', `the rights in the token are invalid: ${error.message}`);
  }
}
