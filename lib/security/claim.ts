/**
 * Finds the rights among the claims of a token. A token is refused if its provider has put them under another name,
 * because the rights file alone might grant more than the provider meant.
 */
import { isDeepStrictEqual } from 'node:util';
import { claimAt } from './claim-path.js';
import { GRANT_FIELDS, type Grant, GrantError, parseGrant, shown } from './grant.js';

const OUR_NAME = /flow[-_]?bus/i;
/** Matches `custom:flowbus`, `https://example.com/flowbus`, `FlowBus` and `flowbus.publish`, but not `flowbus_team`. */
const OUR_CLAIM = new RegExp(
  `${OUR_NAME.source}(?:[\\W_]*(?:rights|permissions|${GRANT_FIELDS.join('|')})(?:[\\W_].*)?)?[\\W_]*$`,
  'i',
);
/** Providers want a URL before each custom claim, and the host in it may well be called flowbus. */
const ORIGIN = /^\w+:\/\/[^/]*/;
/** Behind such a host, only these names are surely ours. A claim `groups` or `type` may have any purpose. */
const OUR_FIELD = /\/(?:publish|subscribe)$/;

/** Some providers can write a claim only as text. */
function decoded(value: unknown): unknown {
  if (typeof value !== 'string' || !/^\s*[{[]/.test(value)) return value;
  try {
    return JSON.parse(value);
  } catch {
    return value;
  }
}

/** An empty grant counts too, because it is meant to allow nothing. */
function isLikeGrant(key: string, value: object): boolean {
  return GRANT_FIELDS.some((field) => field in value) || (key === 'flowbus' && isDeepStrictEqual(value, {}));
}

function isOurClaim(key: string): boolean {
  return OUR_CLAIM.test(key.replace(ORIGIN, '')) || (OUR_NAME.test(key) && OUR_FIELD.test(key));
}

/** The names and values of all claims that seem to hold rights. `path` names the claim that contains `claims`. */
function* lookalikes(claims: object, path: string): Generator<[name: string, value: unknown]> {
  for (const [key, given] of Object.entries(claims)) {
    const name = path + key;
    const value = decoded(given);
    const isObject = typeof value === 'object' && value !== null;
    // Inside another claim only the value counts. Keycloak lists the roles of a client named flowbus there.
    const isByName = path === '' && isOurClaim(key);
    if (isByName || (isObject && OUR_NAME.test(name) && isLikeGrant(key, value))) yield [name, value];
    else if (isObject) yield* lookalikes(value, `${name}.`);
  }
}

/**
 * The grant in the claims of a token, or null if they have none. The claim `flowbus` counts beside `rightsClaim`,
 * because `flowbus token` writes it. Throws GrantError.
 */
export function grantIn(claims: object, rightsClaim = 'flowbus'): Grant | null {
  const path = claimAt(claims, rightsClaim) === undefined ? 'flowbus' : rightsClaim;
  const own = decoded(claimAt(claims, path));
  for (const [name, value] of lookalikes(claims, ''))
    if (!isDeepStrictEqual(value, own) && !path.startsWith(`${name}.`))
      throw new GrantError(
        `the claim ${shown(name)} is not understood; rights belong in the claim ${shown(rightsClaim)}, unless the setting rightsClaim names another`,
      );
  return own === undefined ? null : parseGrant(own, path);
}
