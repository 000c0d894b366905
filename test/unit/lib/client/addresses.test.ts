import assert from 'node:assert/strict';
import { LearnedAddresses } from '../../../../lib/client/connection/addresses.js';
import { BrokerDialer } from '../../../../lib/client/connection/reconnect.js';
import { checkOptions, checkUrls } from '../../../../lib/client/options.js';
import { MAX_ADDRESSES } from '../../../../lib/wire/addresses.js';

const HOUR = 3_600_000;

function learner(own: string[], plainHosts: string[] = []): LearnedAddresses {
  return new LearnedAddresses(checkUrls(own, 'me'), 'me', plainHosts);
}

describe('the addresses that an agent learns', () => {
  // The agent is connected to the first of its own URLs.
  const cases: [what: string, own: string[], address: string, isTaken: boolean, plainHosts?: string[]][] = [
    ['wss on any host', ['ws://a.test'], 'wss://b.test/bus', true],
    ['ws on its own host', ['ws://a.test:1'], 'ws://A.test:2', true],
    ['ws on another host', ['ws://a.test'], 'ws://b.test', false],
    ['ws on a host that it has only with TLS', ['wss://a.test', 'ws://c.test'], 'ws://a.test', false],
    ['ws on loopback from a broker on loopback', ['ws://localhost:1'], 'ws://[::1]:2', true],
    ['ws on loopback from a remote broker', ['ws://a.test', 'ws://127.0.0.1:1'], 'ws://127.0.0.1:2', false],
    ['ws on loopback, if it has only wss', ['wss://localhost:1'], 'ws://localhost:2', false],
    ['a name that looks like loopback', ['ws://127.0.0.1'], 'ws://127.0.0.1.b.test', false],
    ['ws on an allowed host', ['wss://a.test'], 'ws://b.test', true, ['b.test']],
    ['ws in an allowed domain', ['ws://a.test'], 'ws://b.bus.test', true, ['*.bus.test']],
    ['ws beside an allowed domain', ['ws://a.test'], 'ws://minibus.test', false, ['*.bus.test']],
    ['ws anywhere, if all hosts are allowed', ['ws://a.test'], 'ws://b.test', true, ['*']],
    ['an address with a user', ['ws://a.test'], 'ws://a.test@b.test', false, ['*']],
    ['another scheme', ['ws://a.test'], 'http://a.test', false, ['*']],
  ];
  for (const [what, own, address, isTaken, plainHosts] of cases)
    it(`${isTaken ? 'takes' : 'refuses'} ${what}`, () => {
      const url = learner(own, plainHosts).accept(address, own[0]);
      assert.equal(url, isTaken ? checkUrls(address, 'me')[0] : null);
    });

  it('keeps an address for an hour after its node has gone, behind those of the live nodes', () => {
    const addresses = learner(['wss://a.test?key=secret']);
    addresses.heard(['wss://a.test', 'wss://b.test'], 'wss://a.test', 0);
    addresses.heard(['wss://c.test'], 'wss://a.test', HOUR);
    assert.deepEqual(addresses.urls(2 * HOUR - 1), ['wss://c.test/?agentId=me', 'wss://b.test/?agentId=me']);
    assert.deepEqual(addresses.urls(2 * HOUR), ['wss://c.test/?agentId=me']);
  });

  it('keeps a bounded list', () => {
    const addresses = learner(['wss://a.test']);
    for (let i = 0; i < MAX_ADDRESSES + 2; i++) addresses.heard([`wss://n${i}.test`], 'wss://a.test', 0);
    assert.equal(addresses.urls(0).length, MAX_ADDRESSES);
  });

  it('tries the target of a move, its own URLs, the learned ones, and that target last', async () => {
    const tried: string[] = [];
    const settings = checkOptions({ reconnect: { minDelay: 1, maxDelay: 1, attempts: 6 } });
    const dialer = new BrokerDialer(['ws://a', 'ws://b'], settings, async (url) => {
      tried.push(new URL(url).host);
      return { code: 'DISCONNECTED', message: 'refused', reconnect: true };
    });
    await dialer.again(false, ['ws://target', 'ws://c', 'ws://d'], 'ws://target');
    assert.deepEqual(tried, ['target', 'a', 'b', 'c', 'd', 'target', 'a']);
  });

  it('refuses an option that names no hosts', () => {
    for (const learnAddresses of [['ws://a.test'], ['a.test:1'], ['a*'], 'a.test' as never])
      assert.throws(() => checkOptions({ learnAddresses }), {
        code: 'BAD_OPTION',
        message: /learnAddresses/,
      });
  });
});
