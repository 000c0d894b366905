import assert from 'node:assert/strict';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import { closeAgents, join, nameOn, startBroker } from './node.js';

const SHARDS = 4;

interface Asked {
  replyTo: string;
  correlation: Uint8Array;
}

describe('requests of JSON clients', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ shards: SHARDS });
  });
  after(() => node.stop());
  afterEach(async () => {
    closeSockets();
    await closeAgents();
  });

  it('get no reply meant for the previous owner of their sender number', async () => {
    const worker = await join(node.url, nameOn(0, 'worker', SHARDS));
    const asked: Asked[] = [];
    worker.on('message', ({ replyTo, correlation }) => {
      asked.push({ replyTo: replyTo!, correlation: correlation!.slice() });
    });
    for (let slot = 0; slot < SHARDS; slot++) {
      asked.length = 0;
      const before = await JsonClient.join(node.url, { agentId: nameOn(slot, 'before', SHARDS) });
      const after = await JsonClient.join(node.url, { agentId: nameOn(slot, 'after', SHARDS) });
      for (const [i, agent] of [before, after].entries()) {
        agent.send({ op: 'request', to: worker.agentId, data: 'who?', ref: 7 });
        await until('the request', () => asked.length === i + 1);
      }
      const [old, own] = asked;
      // The address that the first client would have if the second had taken over its sender number.
      const late = [
        ...old.replyTo.split('.').slice(0, -2),
        own.replyTo.split('.').at(-2),
        old.replyTo.split('.').at(-1),
      ];
      worker.publish(late.join('.'), 'a secret', { correlation: old.correlation });
      // An address made by an agent with the SDK.
      worker.publish([...late.slice(0, -1), 'x1'].join('.'), 'a secret', { correlation: old.correlation });
      worker.publish(late.join('.'), 'a secret', { correlation: own.correlation });
      worker.publish(own.replyTo, 'an answer to nothing', { correlation: old.correlation });
      worker.publish(own.replyTo, 'yours', { correlation: own.correlation });
      await until('the answer', () => after.all('reply').length > 0);
      assert.deepEqual(
        after.all('reply').map(({ ref, data }) => [ref, data]),
        [[7, 'yours']],
      );
      assert.ok(!JSON.stringify(after.received).includes('secret'));
    }
  });

  it('may name a reply address that the client has made', async () => {
    const worker = await join(node.url, nameOn(0, 'worker', SHARDS));
    worker.on('message', () => 'fine');
    const client = await JsonClient.join(node.url, { agentId: 'maker' });
    const { sender, node: name } = await client.next('welcome');
    const replyTo = `_reply.${name}.${(sender as number).toString(36)}.mine`;
    client.send({ op: 'send', to: worker.agentId, data: 'how are you?', replyTo, correlation: '01' });
    await until('the answer', () => client.all('message').length > 0);
    const [{ topic, data, correlation }] = client.all('message');
    assert.deepEqual([topic, data, correlation], [replyTo, 'fine', '01']);
  });
});
