import assert from 'node:assert/strict';
import { generateKeyPairSync, type KeyObject } from 'node:crypto';
import { SignJWT } from 'jose';
import { parsePublicKeys } from '../../../../lib/security/public-keys.js';
import { issueToken, type PublicTrust, verifyToken } from '../../../../lib/security/token.js';

const SECRET = 'a secret of thirty-two bytes ....';
const aud = 'bus';
const PAIRS = {
  EdDSA: generateKeyPairSync('ed25519'),
  ES256: generateKeyPairSync('ec', { namedCurve: 'P-256' }),
  RS256: generateKeyPairSync('rsa', { modulusLength: 2048 }),
};
const jwkOf = (key: KeyObject, more: object = {}): object => ({ ...key.export({ format: 'jwk' }), ...more });
const pemOf = (key: KeyObject): string => key.export({ format: 'pem', type: 'spki' }).toString();
const setOf = (...keys: unknown[]): string => JSON.stringify({ keys });
const keys = parsePublicKeys(
  setOf(...Object.entries(PAIRS).map(([kid, pair]) => jwkOf(pair.publicKey, { kid, alg: kid }))),
);

function signed(
  header: { alg: string; kid?: string },
  key: KeyObject | Uint8Array,
  claims: object = {},
): Promise<string> {
  return new SignJWT({ sub: 'a', ...claims }).setProtectedHeader(header).setExpirationTime('1h').sign(key);
}

async function refused(
  token: string,
  message: RegExp,
  trust: PublicTrust = { keys },
  secrets: string[] = [],
) {
  await assert.rejects(verifyToken(secrets, token, trust), { code: 'UNAUTHORIZED', message });
}

describe('public keys', () => {
  it('verify tokens of each kind of key, with a kid and without', async () => {
    for (const [alg, { privateKey }] of Object.entries(PAIRS)) {
      for (const token of [
        signed({ alg, kid: alg }, privateKey, { aud }),
        issueToken(privateKey, 'a', { audience: aud }),
      ])
        assert.equal((await verifyToken([], await token, { keys, audience: aud })).sub, 'a');
    }
    await verifyToken([], await signed({ alg: 'Ed25519' }, PAIRS.EdDSA.privateKey, { aud }), {
      keys,
      audience: aud,
    });
  });

  it('work beside the secret, whose tokens need no audience', async () => {
    await verifyToken([SECRET], await issueToken(SECRET, 'a'), { keys, audience: 'bus' });
  });

  it('refuse another key, an unknown kid, and the kid of a key of another kind', async () => {
    const { privateKey } = generateKeyPairSync('ed25519');
    await refused(
      await signed({ alg: 'EdDSA', kid: 'EdDSA' }, privateKey),
      /signature of the token is wrong/,
    );
    await refused(await signed({ alg: 'EdDSA', kid: 'new' }, privateKey), /does not know/);
    await refused(await signed({ alg: 'EdDSA', kid: 'RS256' }, PAIRS.EdDSA.privateKey), /does not know/);
    await refused(
      await signed({ alg: 'RS512' }, PAIRS.RS256.privateKey),
      /not signed with EdDSA or ES256 or RS256$/,
    );
  });

  it('may be many in a set, where a token must then name its key', async () => {
    const { publicKey, privateKey } = PAIRS.EdDSA;
    const many = parsePublicKeys(
      setOf(...Array.from({ length: 200 }, (_, i) => jwkOf(publicKey, { kid: `k${i}` }))),
    );
    await verifyToken([], await signed({ alg: 'EdDSA', kid: 'k199' }, privateKey, { aud }), {
      keys: many,
      audience: aud,
    });
    await refused(await signed({ alg: 'EdDSA' }, privateKey), /more than 64 keys fit.*kid/, { keys: many });
  });

  it('say what is wrong with a token that begins with Bearer', async () => {
    await refused(`Bearer ${await issueToken(PAIRS.EdDSA.privateKey, 'a')}`, /begins with "Bearer"/);
  });

  it('never serve as the secret of a token', async () => {
    const token = await signed({ alg: 'HS256', kid: 'RS256' }, Buffer.from(pemOf(PAIRS.RS256.publicKey)));
    await refused(token, /not signed with/);
    await refused(token, /signature of the token is wrong/, { keys }, [SECRET]);
  });

  it('refuse an unsigned token, and a token cut off anywhere', async () => {
    const token = await issueToken(PAIRS.ES256.privateKey, 'a');
    await refused(
      `${Buffer.from('{"alg":"none"}').toString('base64url')}.${token.split('.')[1]}.`,
      /not signed with/,
    );
    for (let end = 1; end < token.length; end += 7) await refused(token.slice(0, end), /malformed|signature/);
  });

  it('refuse every token if the broker has no audience', async () => {
    for (const claims of [{ aud: 'mail' }, {}])
      await refused(await signed({ alg: 'EdDSA' }, PAIRS.EdDSA.privateKey, claims), /set tokenAudience$/, {
        keys,
      });
  });

  it('refuse the tokens of another audience or issuer', async () => {
    const trust = { keys, audience: 'bus', issuer: 'https://id.example' };
    const token = (claims: object) => signed({ alg: 'EdDSA' }, PAIRS.EdDSA.privateKey, claims);
    await verifyToken([], await token({ aud: ['bus', 'mail'], iss: trust.issuer }), trust);
    await refused(await token({ aud: 'mail', iss: trust.issuer }), /another audience/, trust);
    await refused(await token({ aud: 'bus', iss: 'other' }), /another issuer/, trust);
    await refused(await token({ aud: 'bus' }), /has no iss; this broker wants https:..id.example$/, trust);
    await refused(await token({ iss: trust.issuer }), /has no aud, which the setting tokenAudience/, trust);
  });

  it('are read from PEM too, with Windows line breaks', () => {
    const text = Object.values(PAIRS)
      .map(({ publicKey }) => pemOf(publicKey))
      .join('');
    const read = parsePublicKeys(text.replaceAll('\n', '\r\n'));
    assert.deepEqual(
      read.map(({ algorithms }) => algorithms[0]),
      Object.keys(PAIRS),
    );
  });

  it('may have comments between them in PEM', () => {
    const text = `# Zoë's\n${pemOf(PAIRS.EdDSA.publicKey)}# new\n\uFEFF${pemOf(PAIRS.ES256.publicKey)}# end`;
    assert.equal(parsePublicKeys(text).length, 2);
  });

  it('are refused if one key in PEM would be skipped', () => {
    const pem = pemOf(PAIRS.EdDSA.publicKey);
    const otherCurve = pemOf(generateKeyPairSync('ec', { namedCurve: 'secp256k1' }).publicKey);
    for (const [appended, expected] of [
      [pem.slice(0, 50), /key 2 is damaged/],
      [otherCurve, /key 2 is damaged, or is no key for Ed25519/],
      [pem.repeat(64), /more than 64 keys/],
      [Buffer.from(pem, 'utf16le').toString(), /line 4 is not ASCII/],
      [Buffer.from(pem).toString('utf16le'), /line 4 is not ASCII/],
    ] as const)
      assert.throws(() => parsePublicKeys(pem + appended), expected);
  });

  it('leave out the keys of a set that have other purposes', () => {
    const others = [
      jwkOf(generateKeyPairSync('ec', { namedCurve: 'secp256k1' }).publicKey),
      jwkOf(generateKeyPairSync('rsa', { modulusLength: 1024 }).publicKey),
      jwkOf(PAIRS.RS256.publicKey, { use: 'enc' }),
      jwkOf(PAIRS.RS256.publicKey, { alg: 'RSA-OAEP' }),
      null,
      'text',
    ];
    assert.equal(parsePublicKeys(setOf(...others, jwkOf(PAIRS.EdDSA.publicKey))).length, 1);
    assert.deepEqual(parsePublicKeys(setOf(...others)), []);
  });

  it('must not be private or secret, and no error quotes the text', () => {
    const { privateKey } = PAIRS.EdDSA;
    const pem = privateKey.export({ format: 'pem', type: 'pkcs8' }).toString();
    for (const text of [pem, setOf(jwkOf(privateKey)), setOf({ kty: 'oct', k: 'c2VjcmV0' })])
      assert.throws(() => parsePublicKeys(text), {
        message: 'it holds a private or secret key; give the broker only public keys',
      });
    assert.throws(() => parsePublicKeys(SECRET), { message: 'it is neither JSON nor PEM' });
    for (const text of ['null', '[]', '{"keys":1}']) assert.throws(() => parsePublicKeys(text), /no key set/);
  });
});
