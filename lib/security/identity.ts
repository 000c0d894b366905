/** The name of a client, and the rights and times in its token. */
import { FlowbusError } from '../errors.js';
import { HTTP_SENDER } from '../topics/topic.js';
import { grantIn } from './claim.js';
import { type Grant, GrantError } from './grant.js';
import { type Naming, nameOf, ownerFor } from './names.js';
import type { TokenClaims } from './token.js';
import { headerIn, isFromProvider } from './token-text.js';

/** In seconds since the Unix epoch. A later `exp` is a mistake that would make a token last for ever. */
const YEAR_5000 = 95_617_584_000;

/** Plain data, so that it can move to another shard with its session. */
export interface Identity {
  /** The agentId: see `nameOf`. Over HTTP it is `http` without a token. */
  readonly name: string;
  /** See `ownerFor`. */
  readonly owner?: string | undefined;
  /** The token's `sub`. The rights file and revocations know the client by it. */
  readonly subject?: string;
  /** The claims of the token, which this or a later rights file can match. The longest token bounds them. */
  readonly claims?: Readonly<Record<string, unknown>>;
  /** The token itself looks like a provider's: see `isFromProvider`. This widens the tolerance for clocks. */
  readonly fromProvider?: boolean;
  /** Names the broker's secret that has signed the token, see shards/serving/security/signers.ts. Absent for a public key. */
  readonly signer?: string | undefined;
  /** Names the public key that has verified the token, see `nameOfKey`. */
  readonly publicKey?: string | undefined;
  /** The token's rights claim. Null without one. */
  readonly grant: Grant | null;
  /** The token's `iat` and `exp`, in seconds since the Unix epoch. Null if it has none. */
  readonly issuedAt: number | null;
  readonly expiresAt: number | null;
}

/** How a broker reads one token. */
export interface Terms extends Naming {
  readonly rightsClaim?: string | undefined;
}

/** The terms for a verified token. Only the broker's own secret verifies HS256. */
export function termsOf(token: string, { agentNameClaim, manyAgents, rightsClaim }: Terms): Terms {
  const fromProvider = headerIn(token).alg !== 'HS256' && isFromProvider(token);
  return { agentNameClaim, manyAgents, rightsClaim, fromProvider };
}

/** A client of a broker that needs no token. `agentId` is null over HTTP. */
export function withoutToken(agentId: string | null): Identity {
  const name = agentId ?? HTTP_SENDER;
  return { name, owner: ownerFor(name), grant: null, issuedAt: null, expiresAt: null };
}

/**
 * The holder of a verified token. `agentId` is null over HTTP. Throws UNAUTHORIZED for an invalid claim, and for
 * a name that the token may not take.
 */
export function identityOf(claims: TokenClaims, agentId: string | null, terms: Terms = {}): Identity {
  const { sub, iat, exp } = claims;
  const grant = grantOf(claims, terms.rightsClaim);
  if (exp > YEAR_5000)
    throw new FlowbusError('UNAUTHORIZED', 'the exp of the token must be in seconds, not in milliseconds');
  const name = nameOf(claims, agentId, terms);
  return {
    name,
    owner: ownerFor(name, claims, terms),
    subject: sub,
    claims,
    fromProvider: terms.fromProvider,
    grant,
    issuedAt: iat ?? null,
    expiresAt: exp,
  };
}

function grantOf(claims: TokenClaims, rightsClaim: string | undefined): Grant | null {
  try {
    return grantIn(claims, rightsClaim);
  } catch (error) {
    if (!(error instanceof GrantError)) throw error;
    throw new FlowbusError('UNAUTHORIZED', `the rights in the token are invalid: ${error.message}`);
  }
}
