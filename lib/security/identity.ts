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
  /** The agentId: see `nameOf`. Over HTTP it is `http` if the token has no subject. */
  readonly name: string;
  /** See `ownerFor`. */
  readonly owner?: string | undefined;
  /** The token's `sub`, if it has one. The rights file and revocations know the client by it. */
  readonly subject?: string;
  /** The claims of the token, which this or a later rights file can match. The longest token bounds them. */
  readonly claims?: Readonly<Record<string, unknown>>;
  /** The token itself looks like a provider's: see `isFromProvider`. This widens the tolerance for clocks. */
  readonly fromProvider?: boolean;
  /**
   * The settings say that a provider has signed the token: see `termsOf`. It gets nothing without rights of its own
   * or an entry, and it ends when it expires. No field of a token can switch this off.
   */
  readonly needsGrant?: boolean;
  /** The token's rights claim. Null without one. */
  readonly grant: Grant | null;
  /** The token's `iat` and `exp`, in seconds since the Unix epoch. Null if it has none. */
  readonly issuedAt: number | null;
  readonly expiresAt: number | null;
}

/** How a broker reads one token. */
export interface Terms extends Naming {
  readonly rightsClaim?: string | undefined;
  readonly needsGrant?: boolean;
}

type Settings = Omit<Terms, 'needsGrant' | 'fromProvider'> & {
  readonly issuer?: readonly string[] | undefined;
};

/** Whether the settings say that the public keys are those of a provider, which knows many people. */
export function wantsGrants({ issuer, rightsClaim }: Settings): boolean {
  return (issuer ?? rightsClaim) !== undefined;
}

/** The terms for a verified token. Only the broker's own secret verifies HS256. */
export function termsOf(token: string, config: Settings): Terms {
  const { agentNameClaim, manyAgents, rightsClaim } = config;
  const isOwn = headerIn(token).alg === 'HS256';
  const needsGrant = !isOwn && wantsGrants(config);
  const fromProvider = !isOwn && isFromProvider(token);
  return { agentNameClaim, manyAgents, rightsClaim, needsGrant, fromProvider };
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
  const { fromProvider, needsGrant } = terms;
  const grant = grantOf(claims, terms.rightsClaim);
  if ((grant !== null || needsGrant) && exp > YEAR_5000)
    throw new FlowbusError('UNAUTHORIZED', 'the exp of the token must be in seconds, not in milliseconds');
  const name = nameOf(claims, agentId, terms);
  const owner = ownerFor(name, claims, terms);
  const identity = {
    name,
    owner,
    claims,
    fromProvider,
    needsGrant,
    grant,
    issuedAt: iat ?? null,
    expiresAt: exp,
  };
  if (sub === undefined) return identity;
  // Over HTTP a token with rights is a sender of its own, which needs a name.
  if (grant !== null && name === HTTP_SENDER)
    throw new FlowbusError('UNAUTHORIZED', 'the sub of a token with rights must be text that is not empty');
  // Some issuers write a user's number as a number.
  return { ...identity, subject: typeof sub === 'string' ? sub : JSON.stringify(sub) };
}

function grantOf(claims: TokenClaims, rightsClaim: string | undefined): Grant | null {
  try {
    return grantIn(claims, rightsClaim);
  } catch (error) {
    if (!(error instanceof GrantError)) throw error;
    throw new FlowbusError('UNAUTHORIZED', `the rights in the token are invalid: ${error.message}`);
  }
}
