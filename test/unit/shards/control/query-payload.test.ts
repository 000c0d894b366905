import assert from 'node:assert/strict';
import { queryOfSurvey, surveysOf } from '../../../../shards/cluster/older-queries.js';
import { isNodeQuery, type NodeQuery } from '../../../../shards/control/query.js';
import { decodeWithPayload, encodeWithPayload } from '../../../../shards/control/query-payload.js';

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

    it('has its payload as base64 for a node of 0.3.0', () => {
      const surveys = [...surveysOf(queryWith(EVERY_BYTE))];
      const text = surveys.map(({ piece }) => piece).join('');
      assert.deepEqual(JSON.parse(text), bodyWith(EVERY_BYTE.toString('base64')));
      assert.deepEqual(queryOfSurvey(surveys[0], text), queryWith(new Uint8Array(EVERY_BYTE)));
    });

    it('is invalid unless its payload is bytes', () => {
      assert.ok(isNodeQuery(queryWith(EVERY_BYTE)));
      for (const data of [undefined, 'AAAA', [1], { length: 1 }]) assert.ok(!isNodeQuery(queryWith(data)));
    });
  });

describe('The reason room', () => {
  it('reaches a node of 0.3.0 as a pause, because that node would refuse the answer', () => {
    const answer = { op: 'task-waits', waits: [{ of: 'a task', waiting: { reason: 'room' } }] } as const;
    const [{ piece }] = surveysOf({ slot: 0, ref: 1, ask: null, answer });
    assert.deepEqual(JSON.parse(piece).answer.waits[0].waiting, { reason: 'pause' });
  });
});
