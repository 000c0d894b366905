import assert from 'node:assert/strict';
import { type BrokerConfig, makeConfig } from '../../../../../lib/config/index.js';
import type { PublicKey } from '../../../../../lib/security/public-keys.js';
import { type SetupSources, secretHider, setupOf } from '../../../../../shards/serving/cluster/node-setup.js';
import { Authority } from '../../../../support/certificates.js';

const setup = (settings: Partial<BrokerConfig>, sources: Partial<SetupSources> = {}) =>
  setupOf({ config: { ...makeConfig(), ...settings }, ...sources });

describe('the setup of a node', () => {
  it('has the settings of mailboxes only with a data directory', () => {
    assert.equal(setup({}).settings.fsync, undefined);
    const { fsync, maxMessage, retryBase } = setup({ dataDir: 'data', fsync: 'always' }).settings;
    assert.deepEqual([fsync, maxMessage, retryBase], ['always', '16MiB', 'none']);
  });

  it('has the value of a size that follows the machine only if the user has set it', () => {
    const { settings } = setup({ dataDir: 'data' }, { given: ['mailboxSize'] });
    assert.deepEqual([settings.mailboxSize, settings.journalSize], ['256MiB', 'the default']);
  });

  it('ignores the order of patterns and keys', () => {
    const keys = ['a', 'b', 'c'].map((id): PublicKey => ({ id, algorithms: [], jwk: {} }));
    const of = (history: string[], ...at: number[]) =>
      setup({ history, jwksFile: 'keys' }, { keys: at.map((i) => keys[i]) });
    assert.deepEqual(of(['x', 'y'], 0, 1), of(['y', 'x'], 1, 0));
    assert.notDeepEqual(of([], 0, 1), of([], 0, 2));
  });

  it('stays small with long values, and still tells them apart', () => {
    const withEnd = (end: string) => {
      const text = 'ü'.repeat(1000) + end;
      const lists = { history: [text], issuer: [text], otherAudiences: [text], agentNameClaim: [text] };
      return setup({ ...lists, tokenAudience: text, tokenIssuer: text, rightsClaim: text, dataDir: 'data' });
    };
    assert.ok(Buffer.byteLength(JSON.stringify(withEnd('a'))) < 4096);
    assert.notEqual(withEnd('a').settings.issuer, withEnd('b').settings.issuer);
  });

  it('shows clients only which nodes have the same secret', () => {
    const shown = (...secrets: (string | undefined)[]) =>
      secrets
        .map((secret) => setup({ authSecret: secret, meshSecret: secret, jwksUrl: secret }))
        .map(secretHider());
    const [x, y, z] = ['x', 'y', 'z'].map((letter) => letter.repeat(32));
    assert.deepEqual(
      shown(x, y, `${x}\n`, undefined).map(({ settings }) => settings.authSecret),
      ['secret 1', 'secret 2', 'secret 1', 'none'],
    );
    assert.deepEqual(shown(x, y), shown(z, x));
    assert.ok(!JSON.stringify(setup({ authSecret: x, meshSecret: x, jwksUrl: x })).includes(x));
  });

  it('has the first end of the chain, and names an announced host that the certificate lacks', () => {
    const validities = [
      { start: 1, end: 9 },
      { start: 0, end: 5 },
    ];
    const certificate = { cert: new Authority().issue().cert, validities };
    assert.deepEqual(setup({}, { certificate }).certificate, validities[1]);
    assert.deepEqual(
      ['bus.test', '127.0.0.1', 'other.test', '[::1]'].map(
        (host) => setup({}, { certificate, announce: `wss://${host}` }).contradictions.length,
      ),
      [0, 0, 1, 1],
    );
  });
});
