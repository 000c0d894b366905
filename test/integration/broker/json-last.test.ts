import assert from 'node:assert/strict';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { startBroker } from './node.js';

describe('the JSON operation last', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ shards: 1 });
  });
  after(() => node.stop());
  afterEach(closeSockets);

  it('gives the value of a topic, and null before it is set and after it is cleared', async () => {
    const client = await JsonClient.join(node.url, { agentId: 'rover' });
    const last = async () => (await client.ask({ op: 'last', topic: 'rover.state' }, 'last')).message;
    const retain = (data: unknown) =>
      client.ask({ op: 'publish', topic: 'rover.state', data, retain: true }, 'ack');
    assert.equal(await last(), null);
    await retain({ battery: 7 });
    const { from, data, retained } = (await last()) as unknown as Record<string, unknown>;
    assert.deepEqual({ from, data, retained }, { from: 'rover', data: { battery: 7 }, retained: true });
    await retain('');
    assert.equal(await last(), null);
    assert.equal((await client.ask({ op: 'last', topic: 'rover.*' }, 'error')).code, 'BAD_TOPIC');
  });
});
