import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { makeConfig } from '../../../../../lib/config/index.js';
import { issueToken } from '../../../../../lib/security/token.js';
import { TokenVerifier } from '../../../../../shards/serving/security/token-verifier.js';

const SECRET = 'a secret of at least thirty-two bytes';
const REFUSED = { code: 'UNAUTHORIZED' };

describe('a token that was verified before', () => {
  let verifier: TokenVerifier;
  let token: string;

  beforeEach(async () => {
    verifier = new TokenVerifier(makeConfig({ authSecret: SECRET }));
    token = await issueToken(SECRET, 'worker', { expiresIn: 60_000 });
    await verifier.verify(token);
  });
  afterEach(() => mock.reset());

  it('needs no second check of its signature', async () => {
    const checks = mock.method(crypto.subtle, 'verify').mock;
    assert.equal((await verifier.verify(token)).sub, 'worker');
    assert.equal(checks.callCount(), 0);
    await verifier.verify(await issueToken(SECRET, 'other'));
    assert.equal(checks.callCount(), 1);
  });

  it('is refused once it has expired', async () => {
    mock.timers.enable({ apis: ['Date'], now: Date.now() + 70_000 });
    await assert.rejects(verifier.verify(token), REFUSED);
  });

  it('is refused once its secret is gone, even if a check was under way', async () => {
    const underWay = verifier.verify(token);
    verifier.setSecrets(makeConfig({ authSecret: `${SECRET}!` }));
    await underWay;
    await assert.rejects(verifier.verify(token), REFUSED);
  });
});
