import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { searchFor } from '../../../../../lib/client/requests/directory.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { searchPage } from '../../../../../shards/serving/connections/commands.js';
import { update } from '../../../../../shards/serving/connections/updates.js';
import { aloneShard, FakeClient } from '../../fake-client.js';

describe('many updates of one agent', () => {
  async function start() {
    const { shard, context } = aloneShard();
    const sessionOf = async (agentId: string): Promise<Session> => {
      await FakeClient.join(context, agentId);
      return shard.sessions.locate(agentId) as Session;
    };
    return { shard, context, engine: await sessionOf('worker'), asker: await sessionOf('asker') };
  }

  afterEach(() => mock.restoreAll());

  it('are merged after a burst, and the last one counts', async () => {
    const { shard, context, engine } = await start();
    const told = mock.method(shard.sessions.presence, 'tell');
    await Promise.all(Array.from({ length: 1000 }, (_, i) => update(context, engine, { metadata: `${i}` })));
    assert.ok(told.mock.callCount() < 500, `${told.mock.callCount()} records went to the other workers`);
    assert.equal(shard.sessions.directory.get('worker')?.metadata, '999');
  });

  it('cost an asker at most 64 notices for each search', async () => {
    const { shard, context, engine, asker } = await start();
    const sent = mock.method(asker, 'control');
    searchPage(context, asker, { ...searchFor({ capability: 'ocr' }), watch: true });
    for (let i = 0; i < 200; i++) shard.sessions.update(engine, { capabilities: ['ocr'], busy: i % 2 === 0 });
    assert.equal(sent.mock.callCount(), 64);
    assert.match(`${Buffer.from(sent.mock.calls[0].arguments[0])}`, /"worker".*"ocr".*"busy"/);
  });
});
