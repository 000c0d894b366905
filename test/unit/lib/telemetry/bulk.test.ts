import assert from 'node:assert/strict';
import { FlowbusError } from '../../../../lib/errors.js';
import { type BulkApi, planBulk, runBulk } from '../../../../lib/telemetry/bulk.js';
import type { BulkTarget } from '../../../../lib/wire/bulk.js';

const targetsOf = (length: number): BulkTarget[] =>
  Array.from({ length }, (_, n) => ({ address: `${n}`, createdAt: n, steps: 1, depth: 0 }));

describe('a bulk change', () => {
  /** A broker that selects these pages. `answer` gets the addresses of each batch. */
  function brokerOf(pages: BulkTarget[][], answer: (addresses: string[]) => object): BulkApi {
    const sums = { matched: 1, throughParents: 0, abandoned: 0, missing: [] };
    return async (_action, { cursor }, body) => {
      if (body) return answer(JSON.parse(body).tasks.map(({ address }: BulkTarget) => address)) as never;
      const at = Number(cursor);
      return { ...sums, tasks: pages[at], cursor: at + 1 < pages.length ? `${at + 1}` : null } as never;
    };
  }

  for (const [action, roots] of [
    ['cancel', ['2', '0']],
    ['retry', ['0', '2']],
  ] as const)
    it(`sends parents before subtasks, each once, and a ${action} in its order`, async () => {
      const [first, child, last] = targetsOf(3);
      const batches: string[][] = [];
      const api = brokerOf([[last, { ...child, depth: 1 }, first], [first]], (addresses) => {
        batches.push(addresses);
        return { changed: addresses.length, skipped: 0, errors: [] };
      });
      assert.equal((await runBulk(api, await planBulk(api, action, {}))).changed, 3);
      assert.deepEqual(batches, [roots, ['1']]);
    });

  it('repeats only the tasks whose errors pass', async () => {
    const errors = [
      { address: '0', code: 'RATE_LIMITED', message: '' },
      { address: '1', code: 'FORBIDDEN_TOPIC', message: '' },
    ];
    const api = brokerOf([targetsOf(3)], (addresses) => ({
      changed: 1,
      skipped: 0,
      errors: addresses.join() === '0' ? [] : errors,
    }));
    const result = await runBulk(api, await planBulk(api, 'retry', {}));
    assert.deepEqual(result, { changed: 2, skipped: 0, errors: [errors[1]] });
  });

  it('stops repeating requests once one of them has used up its tries (long)', async () => {
    let requests = 0;
    const api = brokerOf([targetsOf(10_000)], () => {
      requests++;
      throw new FlowbusError('CONNECT_FAILED', 'Nothing listens.');
    });
    const { errors } = await runBulk(api, await planBulk(api, 'cancel', {}));
    assert.deepEqual([errors.length, requests], [10_000, 29]);
  }).timeout(20_000);
});
