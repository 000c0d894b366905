import assert from 'node:assert/strict';
import { avroControl } from '../../../../../lib/wire/avro.js';
import { encodeControl } from '../../../../../lib/wire/writer.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { aloneShard, FakeClient } from '../../fake-client.js';
import { publish } from '../../wires.js';

describe('BinaryConnection', () => {
  it('marks live messages with their arrival, although a job with a time to live waits too', async () => {
    const { shard, context } = aloneShard();
    const client = await FakeClient.join(context, 'worker', ['t']);
    const marks: (number | undefined)[] = [];
    Object.assign(client.connection, { transit: { mark: (since?: number) => marks.push(since) } });
    const session = shard.sessions.locate('worker') as Session;
    session.hasTimedJobs = true;
    const { now } = shard.exchange;
    publish(shard, session, 't', 2, 1, 60_000);
    assert.deepEqual(marks, [now]);
  });

  it('defers the queries of a batch that exceed its portion of a cycle', async () => {
    const { context } = aloneShard();
    const { connection } = await FakeClient.join(context, 'asker');
    context.scheduler.isSpent = () => true;
    const none = { id: null, type: null, capability: null, online: null, cursor: null };
    const question = encodeControl(avroControl, 'query', 1, { kind: 'agents', ...none });
    const left: number[] = [];
    for (let batch: Buffer | null = Buffer.concat(new Array(5).fill(question)); batch !== null;) {
      connection.alive();
      batch = connection.receive(batch, true);
      context.exchange.endCycle();
      left.push((batch?.length ?? 0) / question.length);
    }
    assert.deepEqual(left, [4, 3, 2, 1, 0]);
  });
});
