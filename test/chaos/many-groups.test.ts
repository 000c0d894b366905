import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Message } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, nameOn, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const GROUPS = 800;
const TEXTS = ['a', 'b', 'c', 'd', 'e', 'f'];

describe('hundreds of groups on one topic, on four shards', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ dataDir: tempDir('many-groups'), shards: SHARDS });
  });
  after(() => node.stop());
  afterEach(closeAgents);

  it('each get live and assured messages once and in order', async () => {
    const agents = await Promise.all(
      Array.from({ length: SHARDS }, (_, slot) => join(node.url, nameOn(slot, 'member', SHARDS))),
    );
    const heard = Array.from({ length: GROUPS }, (): string[] => []);
    const handlerOf = (texts: string[]) => (message: Message) => {
      texts.push(message.text());
      return sleep(20);
    };
    await Promise.all(
      heard.map((texts, i) => agents[i % SHARDS].subscribe('orders', handlerOf(texts), { group: `g${i}` })),
    );
    const publisher = await join(node.url);
    const acks = TEXTS.map((text) => {
      publisher.publish('orders', `live ${text}`);
      return publisher.publish('orders', text, { assured: true, timeout: 30_000 });
    });
    for (const { stored } of await Promise.all(acks)) assert.equal(stored, GROUPS);
    const expected = TEXTS.flatMap((text) => [`live ${text}`, text]);
    await until('all messages', () => heard.every((texts) => texts.length >= expected.length));
    for (const texts of heard) assert.deepEqual(texts, expected);
  });
});
