/** Tokens in the shapes of real providers. The values are made up, and each shape names its source. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, type KeyObject, randomUUID } from 'node:crypto';
import { mock } from 'node:test';
import { SignJWT } from 'jose';
import { makeConfig } from '../../../../../lib/config/index.js';
import { parsePublicKeys } from '../../../../../lib/security/public-keys.js';
import { issueToken } from '../../../../../lib/security/token.js';
import { TokenVerifier } from '../../../../../shards/serving/security/token-verifier.js';

type Pair = Record<'publicKey' | 'privateKey', KeyObject>;
type Settings = Parameters<typeof makeConfig>[0];

const RSA = generateKeyPairSync('rsa', { modulusLength: 2048 });
const ISSUER = 'https://id.example';
const SETTINGS = { issuer: [ISSUER], tokenAudience: 'bus' };
const CLAIMS = { iss: ISSUER, aud: 'bus', sub: 'ann' };
const now = (): number => Math.floor(Date.now() / 1000);
const ec = (namedCurve: string): Pair => generateKeyPairSync('ec', { namedCurve });

function keysOf({ publicKey }: Pair, fields: object = {}) {
  const jwk = { ...publicKey.export({ format: 'jwk' }), kid: 'k', use: 'sig', ...fields };
  return { keys: parsePublicKeys(JSON.stringify({ keys: [jwk] })), round: 1 };
}

function verifierOf(settings: Settings, sets = [keysOf(RSA)]): TokenVerifier {
  const verifier = new TokenVerifier(makeConfig(settings));
  verifier.setKeys(sets);
  verifier.askForKeys = () => verifier.setKeys(sets.map((set) => ({ ...set, round: 2 })));
  return verifier;
}

function signed(claims: object, header: object = {}, { privateKey }: Pair = RSA): Promise<string> {
  return new SignJWT({ iat: now(), exp: now() + 3600, ...claims })
    .setProtectedHeader({ alg: 'RS256', kid: 'k', ...header })
    .sign(privateKey);
}

async function refused(verifier: TokenVerifier, token: Promise<string>, message: RegExp): Promise<void> {
  await assert.rejects(verifier.verify(await token), { code: 'UNAUTHORIZED', message });
}

interface Shape {
  /** As an operator would type it. Default: the claim `iss`. */
  readonly issuer?: string;
  readonly audience: string;
  readonly header?: object;
  readonly claims: { iss: string; sub: string; [claim: string]: unknown };
}

const [TENANT, CLIENT, USER] = [randomUUID(), randomUUID(), randomUUID()];
const POOL = 'https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_example';
const AUTH0 = {
  iss: 'https://acme.auth0.com/',
  sub: 'auth0|4711',
  aud: ['https://bus.example', 'https://acme.auth0.com/userinfo'],
  scope: 'openid bus:read',
};
const GOOGLE = { sub: '107691503500061507151', aud: 'web-client', azp: 'app-client', hd: 'example.com' };

const SHAPES: Record<string, Shape> = {
  // https://phasetwo.io/tutorials/clients/audience/
  Keycloak: {
    audience: 'bus',
    claims: {
      iss: 'https://sso.example/realms/acme',
      sub: USER,
      aud: ['bus', 'account'],
      azp: 'portal',
      realm_access: { roles: ['operator'] },
    },
  },
  // https://auth0.com/docs/secure/tokens/access-tokens/access-token-profiles
  Auth0: {
    issuer: 'https://acme.auth0.com',
    audience: 'https://bus.example',
    claims: { ...AUTH0, azp: 'portal' },
  },
  'Auth0 with RFC 9068': {
    audience: 'https://bus.example',
    header: { typ: 'at+jwt' },
    claims: { ...AUTH0, client_id: 'portal', jti: 'one' },
  },
  // https://learn.microsoft.com/entra/identity-platform/access-token-claims-reference
  'Entra v1': {
    audience: `api://${CLIENT}`,
    header: { typ: 'JWT', x5t: 'k' },
    claims: { iss: `https://sts.windows.net/${TENANT}/`, sub: 'Hk3_x-9', aud: `api://${CLIENT}`, ver: '1.0' },
  },
  // https://learn.microsoft.com/en-us/troubleshoot/entra/entra-id/app-integration/get-signed-in-users-groups-in-access-token
  'Entra v2 with 200 groups': {
    audience: CLIENT,
    claims: {
      iss: `https://login.microsoftonline.com/${TENANT}/v2.0`,
      sub: 'Hk3_x-9',
      aud: CLIENT,
      nbf: now(),
      ver: '2.0',
      groups: Array.from({ length: 200 }, () => randomUUID()),
    },
  },
  // https://docs.aws.amazon.com/cognito/latest/developerguide/amazon-cognito-user-pools-using-the-access-token.html
  'Cognito for access': {
    audience: 'client1',
    claims: { iss: POOL, sub: USER, client_id: 'client1', token_use: 'access', 'cognito:groups': ['red'] },
  },
  // https://docs.aws.amazon.com/cognito/latest/developerguide/amazon-cognito-user-pools-using-the-id-token.md
  'Cognito for identity': {
    audience: 'client1',
    claims: { iss: POOL, sub: USER, aud: 'client1', token_use: 'id', email: 'ann@example.com' },
  },
  // https://developers.google.com/identity/sign-in/web/backend-auth
  Google: { audience: 'web-client', claims: { ...GOOGLE, iss: 'https://accounts.google.com' } },
  'Google without a scheme': {
    issuer: 'https://accounts.google.com',
    audience: 'web-client',
    claims: { ...GOOGLE, iss: 'accounts.google.com' },
  },
  // https://gist.github.com/tsaarni/79b8b51610c948562cfe5d2e1002cae4
  Kubernetes: {
    audience: 'bus',
    claims: {
      iss: 'https://kubernetes.default.svc.cluster.local',
      sub: 'system:serviceaccount:red:worker',
      aud: ['bus'],
      nbf: now(),
      'kubernetes.io': { namespace: 'red', pod: { name: 'worker-0', uid: USER } },
    },
  },
};

describe('the token of a provider', () => {
  afterEach(() => mock.reset());

  for (const [name, { claims, header, audience, issuer = claims.iss }] of Object.entries(SHAPES)) {
    it(`passes as ${name} issues it, unless it is for another audience or issuer`, async () => {
      const token = signed(claims, header);
      const verifier = verifierOf({ issuer: [issuer], tokenAudience: audience });
      assert.equal((await verifier.verify(await token)).sub, claims.sub);
      await refused(verifierOf({ issuer: [issuer], tokenAudience: 'mail' }), token, /aud.*wants mail$/);
      await refused(verifier, signed({ ...claims, iss: `${claims.iss}x` }), /another issuer/);
    });
  }

  it('may have any usual algorithm that its key allows', async () => {
    const pairs: Record<string, Pair> = {
      ...{ RS256: RSA, RS384: RSA, RS512: RSA, PS256: RSA, PS384: RSA, PS512: RSA },
      ...{
        ES256: ec('P-256'),
        ES384: ec('P-384'),
        ES512: ec('P-521'),
        EdDSA: generateKeyPairSync('ed25519'),
      },
    };
    for (const [alg, pair] of Object.entries(pairs))
      for (const fields of [{ alg }, {}])
        await verifierOf(SETTINGS, [keysOf(pair, fields)]).verify(await signed(CLAIMS, { alg }, pair));
    const strict = verifierOf(SETTINGS, [keysOf(RSA, { alg: 'PS256' })]);
    await refused(strict, signed(CLAIMS), /not signed with PS256$/);
  });

  it('may name any accepted audience, but not as the client that asked for it', async () => {
    const verifier = verifierOf({ ...SETTINGS, otherAudiences: ['api://bus'] });
    await verifier.verify(await signed({ ...CLAIMS, aud: 'api://bus' }));
    for (const aud of ['mail', ['mail'], [], null, [['bus']]])
      await refused(verifier, signed({ ...CLAIMS, aud, azp: 'bus', client_id: 'bus' }), /another audience/);
    for (const more of [{ azp: 'bus' }, { client_id: ['bus'] }])
      await refused(verifier, signed({ ...CLAIMS, aud: undefined, ...more }), /has no aud/);
  });

  it('may come from a clock that differs by a minute, and no more', async () => {
    mock.timers.enable({ apis: ['Date'], now: Date.now() });
    const verifier = verifierOf(SETTINGS);
    await verifier.verify(await signed({ ...CLAIMS, iat: now() + 60, nbf: now() + 60 }));
    await verifier.verify(await signed({ ...CLAIMS, exp: now() - 59 }));
    await refused(verifier, signed({ ...CLAIMS, nbf: now() + 61 }), /not valid yet/);
    await refused(verifier, signed({ ...CLAIMS, exp: now() - 60 }), /has expired/);
    assert.equal(makeConfig(SETTINGS).expiryGrace, 60_000);
  });

  it('gives its minute to no token that flowbus has signed', async () => {
    const token = await issueToken(RSA.privateKey, 'ann', {
      expiresIn: 1000,
      audience: 'bus',
      issuer: ISSUER,
    });
    mock.timers.enable({ apis: ['Date'], now: Date.now() + 7000 });
    await assert.rejects(verifierOf(SETTINGS).verify(token), /has expired/);
  });

  it('is told to try again while its provider is slow, and passes when the keys come', async () => {
    const verifier = new TokenVerifier(makeConfig(SETTINGS));
    const token = await signed(CLAIMS);
    mock.timers.enable({ apis: ['setTimeout'] });
    const early = verifier.verify(token);
    mock.timers.tick(4000);
    await assert.rejects(early, { code: 'OVERLOADED' });
    const waiting = verifier.verify(token);
    verifier.setKeys([keysOf(RSA)]);
    assert.equal((await waiting).sub, 'ann');
  });

  describe('among two issuers', () => {
    const SECOND = 'https://people.example/';
    const pair = ec('P-256');
    const settings = { ...SETTINGS, issuer: [ISSUER, SECOND] };
    const sets = [keysOf(RSA), keysOf(pair)];
    const bySecond = (claims: object) =>
      signed({ ...CLAIMS, iss: SECOND, ...claims }, { alg: 'ES256' }, pair);

    it('never has a subject of the other issuer', async () => {
      const verifier = verifierOf(settings, sets);
      assert.equal((await verifier.verify(await signed(CLAIMS))).sub, 'ann');
      assert.equal((await verifier.verify(await bySecond({}))).sub, 'https://people.example#ann');
      await refused(verifier, signed({ ...CLAIMS, sub: 'https://people.example#ann' }), /belongs to another/);
      await refused(verifier, bySecond({ sub: undefined }), /needs a text as its sub/);
    });

    it('needs a key of its own issuer', async () => {
      await refused(verifierOf(settings, sets), bySecond({ iss: ISSUER }), /not signed with RS256/);
      await refused(verifierOf(settings, sets), signed({ ...CLAIMS, iss: SECOND }), /not signed with ES256/);
    });

    it('waits only for the keys of its own issuer', async () => {
      const verifier = new TokenVerifier(makeConfig(settings));
      const waiting = verifier.verify(await bySecond({}));
      verifier.setKeys([sets[0], { keys: null, round: 0 }]);
      await verifier.verify(await signed(CLAIMS));
      verifier.setKeys(sets);
      await waiting;
    });
  });

  it('needs settings that keep foreign tokens out, and the own token in', () => {
    for (const [settings, message] of [
      [{ issuer: [ISSUER] }, /set --token-audience/],
      [{ ...SETTINGS, issuer: ['http://id.example'] }, /must be https/],
      [{ ...SETTINGS, issuer: [] }, /must be https/],
      [{ ...SETTINGS, tokenIssuer: ISSUER }, /give only one/],
      [{ ...SETTINGS, issuer: [ISSUER, `${ISSUER}/b`], jwksTokenFile: 'token' }, /name its receiver/],
      [{ jwksCaFile: 'ca.pem' }, /has no effect/],
    ] as const)
      assert.throws(() => makeConfig(settings), { code: 'BAD_CONFIG', message });
  });
});
