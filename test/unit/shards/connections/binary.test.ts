import assert from 'node:assert/strict';
import { avroControl } from '../../../../lib/wire/avro.js';
import { encodeControl } from '../../../../lib/wire/writer.js';
import { aloneShard, FakeClient } from '../fake-client.js';

describe('BinaryConnection', () => {
  it('defers the queries of a batch that exceed its share of a turn', async () => {
    const { context } = aloneShard();
    const { connection } = await FakeClient.join(context, 'asker');
    context.share.isSpent = () => true;
    const none = { id: null, type: null, capability: null, online: null, cursor: null };
    const question = encodeControl(avroControl, 'query', 1, { kind: 'agents', ...none });
    const left: number[] = [];
    for (let batch: Buffer | null = Buffer.concat(new Array(5).fill(question)); batch !== null; ) {
      connection.alive();
      batch = connection.receive(batch, true);
      context.exchange.endTurn();
      left.push((batch?.length ?? 0) / question.length);
    }
    assert.deepEqual(left, [4, 3, 2, 1, 0]);
  });
});
