import assert from 'node:assert/strict';
import { isNodeQuery, type NodeQuery } from '../../../../../shards/live/control/query.js';
import { decodeWithPayload, encodeWithPayload } from '../../../../../shards/live/control/query-payload.js';

const EVERY_BYTE = Buffer.from(Array.from({ length: 6000 }, (_, i) => i % 256));
const info = { encoding: 0, size: 1, length: 1, isPacked: false };
const QUERIES = {
  'archived tasks': (data: unknown) => ({
    ask: { op: 'archive-piece', batch: 'zero \0 ü', size: 1, length: 1, at: 0, data },
    answer: null,
  }),
  'a part of a large message': (data: unknown) => ({
    ask: null,
    answer: { op: 'part', part: { info, readers: { topic: null, owner: 'ann' }, data } },
  }),
};

for (const [what, bodyWith] of Object.entries(QUERIES))
  describe(`a query with ${what}`, () => {
    const queryWith = (data: unknown) => ({ slot: 1, ref: 2, ...bodyWith(data) }) as NodeQuery;

    it('has its payload as plain bytes, which outlast the record', () => {
      for (const payload of [EVERY_BYTE, Buffer.alloc(0)]) {
        const record = Buffer.from(encodeWithPayload({ envelope: queryWith(payload) }));
        assert.ok(record.includes(payload) && record.length < payload.length + 250);
        const decoded = decodeWithPayload(record, 0, record.length);
        record.fill(0);
        assert.deepEqual(decoded, { envelope: queryWith(payload) });
      }
    });

    it('is invalid unless its payload is bytes', () => {
      assert.ok(isNodeQuery(queryWith(EVERY_BYTE)));
      for (const data of [undefined, 'AAAA', [1], { length: 1 }]) assert.ok(!isNodeQuery(queryWith(data)));
    });
  });
