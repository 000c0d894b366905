import assert from 'node:assert/strict';
import { AddressLimit, clientOf } from '../../../../../shards/primary/processes/address-limit.js';

describe('AddressLimit', () => {
  const admitted = (limit: AddressLimit, address: string, now: number): number =>
    Array.from({ length: 100 }, () => limit.refusal(address, now)).filter((why) => why === null).length;

  it('admits the connections of a second at once, and then keeps the rate for each address', () => {
    const limit = new AddressLimit(10);
    assert.equal(admitted(limit, '192.0.2.1', 5000), 10);
    assert.equal(admitted(limit, '192.0.2.2', 5000), 10);
    assert.equal(admitted(limit, '192.0.2.1', 5500), 5);
    assert.equal(admitted(limit, '192.0.2.1', 60_000), 10);
    assert.match(limit.refusal('192.0.2.1', 60_000)!, /^192\.0\.2\.1 opens more than 10 .*connectRate/);
  });

  it('takes an IPv6 network of 64 bits for one client, and a mapped address for IPv4', () => {
    assert.deepEqual(
      [
        '2001:db8:0:1:a:b:c:d',
        '2001:db8:0:1::2',
        '2001:db8::1:a:b:c:d',
        '2001:db8::1',
        '::1',
        '::ffff:192.0.2.1',
      ].map(clientOf),
      [
        '2001:db8:0:1::/64',
        '2001:db8:0:1::/64',
        '2001:db8:0:1::/64',
        '2001:db8:0:0::/64',
        '0:0:0:0::/64',
        '192.0.2.1',
      ],
    );
  });

  it('forgets an address only after tens of thousands of others', () => {
    const limit = new AddressLimit(1);
    const visit = (from: number, to: number): void => {
      for (let n = from; n < to; n++) limit.refusal(`10.${n >> 16}.${(n >> 8) & 255}.${n & 255}`, 5000);
    };
    assert.equal(admitted(limit, '192.0.2.1', 5000), 1);
    visit(0, 40_000);
    assert.equal(admitted(limit, '192.0.2.1', 5000), 0);
    visit(40_000, 70_000);
    assert.equal(admitted(limit, '192.0.2.1', 5000), 1);
  });
});
