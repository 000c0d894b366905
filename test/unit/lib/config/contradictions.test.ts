import assert from 'node:assert/strict';
import { contradictionsOf } from '../../../../lib/config/contradictions.js';
import { type BrokerConfig, makeConfig } from '../../../../lib/config/index.js';

const MiB = 1024 * 1024;
const TLS = { tlsCertFile: 'cert.pem', tlsKeyFile: 'key.pem' };

const CASES: [Partial<BrokerConfig>, string[]][] = [
  [{}, []],
  [{ dataDir: 'data', memory: 128 * MiB }, []],
  [{ mailboxSize: MiB }, []],
  [{ dataDir: 'data', mailboxSize: MiB }, ['mailboxSize']],
  [{ dataDir: 'data', journalSize: 16 * MiB, maxMessage: 32 * MiB }, ['journalSize']],
  [{ retryBase: 60_000 }, ['retryBase']],
  [{ allowUnauthenticated: true }, []],
  [{ allowUnauthenticated: true, authSecret: 's'.repeat(32) }, ['allowUnauthenticated']],
  [{ ...TLS, announce: 'auto' }, []],
  [{ ...TLS, announce: 'ws://localhost:8081' }, ['announce']],
  [{ announce: 'ws://[::1]:8081' }, []],
  [{ announce: 'wss://proxy.example.com' }, []],
  [{ announce: 'ws://bus-1:8081' }, ['announce']],
  [{ announce: 'ws://bus-1:8081', host: '0.0.0.0', allowUnauthenticated: true }, []],
];

describe('the contradictions of one node', () => {
  for (const [settings, expected] of CASES)
    it(`are ${expected.join() || 'none'} for ${JSON.stringify(settings)}`, () => {
      assert.deepEqual(
        contradictionsOf(makeConfig(settings)).map(({ setting }) => setting),
        expected,
      );
    });
});
