import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import { makeConfig } from '../../../../../lib/config/index.js';
import { parsePublicKeys } from '../../../../../lib/security/public-keys.js';
import { Admission } from '../../../../../shards/serving/security/admission.js';

const HOUR = 3_600_000;

describe('the obstacles to admission', () => {
  it('include missing keys, unless the node has a secret or needs no tokens', () => {
    const trust = { jwksFile: 'keys.pem', tokenAudience: 'bus' };
    assert.deepEqual(new Admission(makeConfig()).obstacles(0), []);
    assert.deepEqual(new Admission(makeConfig({ ...trust, authSecret: 'x'.repeat(32) })).obstacles(0), []);

    const admission = new Admission(makeConfig(trust));
    assert.match(admission.obstacles(0).join(), /could not be fetched yet/);
    const { publicKey } = generateKeyPairSync('ed25519');
    const keys = parsePublicKeys(String(publicKey.export({ type: 'spki', format: 'pem' })));
    const unfetched = { keys: null, round: 0 };
    admission.keySets = [unfetched, { keys, round: 1 }];
    assert.deepEqual(admission.obstacles(0), []);
    admission.keySets = [unfetched, { keys: [], round: 2 }];
    assert.match(admission.obstacles(0).join(), /no usable key/);
  });

  it('include a certificate outside its time, but not a clock that is a minute slow', () => {
    const admission = new Admission(makeConfig());
    admission.validity = { start: HOUR, end: 2 * HOUR };
    assert.match(admission.obstacles(0).join(), /not valid before 1970-01-01T01:00/);
    for (const now of [HOUR - 60_000, 2 * HOUR]) assert.deepEqual(admission.obstacles(now), []);
    assert.match(admission.obstacles(2 * HOUR + 1).join(), /expired at 1970-01-01T02:00/);
  });
});
