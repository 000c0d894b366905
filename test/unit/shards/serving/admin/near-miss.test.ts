import assert from 'node:assert/strict';
import type { MissReason } from '../../../../../lib/topics/route-report.js';
import { missReason } from '../../../../../shards/serving/admin/near-miss.js';

describe('a pattern that misses orders.eu.new', () => {
  const cases: [MissReason | null, string[]][] = [
    ['case', ['Orders.eu.new', 'ORDERS.**']],
    ['wildcard', ['orders.*', '*.new', 'orders.eu.new.*', 'orders.>', 'orders/#', 'orders.+.new']],
    ['typo', ['order.eu.new', 'odrers.**', 'orders.*.nwe', '**.neu']],
    ['extra-level', ['shop.orders.eu.new', 'orders.eu.new.big', 'orders.eu.big.new']],
    ['missing-level', ['orders.new', 'eu.new', 'orders.eu']],
    [
      null,
      ['*', '*.*', '*.*.*.*', 'billing.**', 'orders', 'orders.us.new', 'order.eu.nwe', 'orders.eu.paid'],
    ],
  ];
  for (const [reason, patterns] of cases)
    it(
      reason === null ? 'is no near miss if one small change is not enough' : `has the reason ${reason}`,
      () => {
        for (const pattern of patterns) assert.equal(missReason(pattern, 'orders.eu.new'), reason, pattern);
      },
    );
});
