import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import * as fc from 'fast-check';
import { SignJWT } from 'jose';
import { FlowbusError } from '../../../../lib/errors.js';
import { issueToken, verifyToken } from '../../../../lib/security/token.js';
import { MAX_TOKEN } from '../../../../lib/wire/control.js';

const SECRET = 'a secret of thirty-two bytes ....';
const KEY = new TextEncoder().encode(SECRET);
const now = (): number => Math.floor(Date.now() / 1000);

async function refused(token: string | null | undefined, reason: RegExp): Promise<void> {
  await assert.rejects(verifyToken([SECRET], token), (error: unknown) => {
    assert.ok(error instanceof FlowbusError);
    assert.equal(error.code, 'UNAUTHORIZED');
    assert.equal(error.fatal, true);
    assert.match(error.message, reason);
    return true;
  });
}

function signed(claims: Record<string, unknown>, alg = 'HS256'): Promise<string> {
  return new SignJWT(claims).setProtectedHeader({ alg }).sign(KEY);
}

describe('token', () => {
  it('has the subject and the life that it was given', async () => {
    const token = await issueToken(SECRET, 'worker-7', { expiresIn: 60_000 });
    const claims = await verifyToken([SECRET], token);
    assert.equal(claims.sub, 'worker-7');
    assert.ok(Math.abs(claims.exp - now() - 60) <= 2);
  });

  it('lasts a day by default', async () => {
    const token = await issueToken(SECRET, 'a');
    const claims = await verifyToken([SECRET], token);
    assert.ok(Math.abs(claims.exp - now() - 86_400) <= 2);
  });

  it('accepts a token that another library signed with the same secret', async () => {
    await verifyToken([SECRET], await signed({ sub: 'worker-7', exp: now() + 60 }));
  });

  it('refuses a missing token', async () => {
    for (const none of [null, undefined, '']) await refused(none, /there is none/);
  });

  it('refuses a token that has expired, never expires, or is not valid yet', async () => {
    await refused(await signed({ sub: 'worker-7', exp: now() - 60 }), /has expired/);
    await refused(await signed({ sub: 'worker-7' }), /no valid expiry/);
    await refused(await signed({ sub: 'worker-7', exp: 'soon' }), /no valid expiry/);
    await refused(await signed({ exp: now() + 600, nbf: now() + 300 }), /not valid yet/);
  });

  it('forgives clocks that differ by a few seconds, and no more', async () => {
    await verifyToken([SECRET], await signed({ exp: now() - 2 }));
    await verifyToken([SECRET], await signed({ exp: now() + 60, nbf: now() + 2 }));
    await refused(await signed({ exp: now() - 6 }), /has expired/);
    await refused(await signed({ exp: now() + 60, nbf: now() + 8 }), /not valid yet/);
  });

  it('refuses another secret, another algorithm, and an unsigned token', async () => {
    await refused(await issueToken(`${SECRET}x`, 'worker-7'), /signature of the token is wrong/);
    const claims = { sub: 'worker-7', exp: now() + 60 };
    await refused(await signed(claims, 'HS512'), /not signed with HS256/);
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    await refused(await new SignJWT(claims).setProtectedHeader({ alg: 'ES256' }).sign(privateKey), /HS256/);
    const [, payload] = (await signed(claims)).split('.');
    const none = Buffer.from('{"alg":"none"}').toString('base64url');
    await refused(`${none}.${payload}.`, /malformed|HS256/);
  });

  it('accepts the old secret while it is being replaced', async () => {
    const secrets = [`${SECRET}x`, SECRET];
    for (const secret of secrets) await verifyToken(secrets, await issueToken(secret, 'worker-7'));
    const expired = await signed({ sub: 'worker-7', exp: now() - 60 });
    await assert.rejects(verifyToken(secrets, expired), /has expired/);
    const other = await issueToken(`${SECRET}y`, 'worker-7');
    await assert.rejects(verifyToken(secrets, other), /signature of the token is wrong/);
  });

  it('refuses a changed claim', async () => {
    const [header, , signature] = (await issueToken(SECRET, 'planner-1')).split('.');
    const payload = Buffer.from(JSON.stringify({ sub: 'worker-7', exp: now() + 60 })).toString('base64url');
    await refused(`${header}.${payload}.${signature}`, /signature/);
  });

  it('refuses an oversized token without parsing it', async () => {
    await refused('x'.repeat(MAX_TOKEN + 1), /too long/);
  });

  it('answers any text with UNAUTHORIZED, without quoting it', async () => {
    await fc.assert(
      fc.property(fc.string({ unit: 'binary', minLength: 1 }), async (text) => {
        await refused(text, /^the token is malformed; it must be a signed JWT$/);
      }),
    );
  });

  it('cannot be issued without an expiry', async () => {
    for (const expiresIn of [0, -1, 1.5, Number.NaN, Number.POSITIVE_INFINITY]) {
      await assert.rejects(issueToken(SECRET, 'a', { expiresIn }), { code: 'BAD_OPTION' });
    }
  });
});
