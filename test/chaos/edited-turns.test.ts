/** An edited conversation outlasts the loss of its node. */
import assert from 'node:assert/strict';
import type { RunningTask } from '../../lib/client/index.js';
import type { DeletionPage } from '../../lib/wire/task.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { until } from '../support/until.js';
import { ProxiedCluster } from './proxied-cluster.js';

async function chat(task: RunningTask): Promise<string> {
  const turns = await task.turns();
  if (task.data === 'edit') await task.ask('Go?');
  return [...turns.map(({ id }) => id), ...(turns.gaps ?? [])].join(' ');
}

describe('Edited turns in a cluster (long)', function () {
  this.timeout(180_000);
  let cluster: ProxiedCluster;
  afterEach(async () => {
    await closeAgents();
    await cluster.stop();
  });

  async function talk(url: string, capabilities: string[]) {
    const agent = (await join(url)).on('error', () => {});
    for (const one of capabilities) await agent.work(one, chat, { durable: true, suspendAfter: 0 });
    const say = (id: string, after?: string) =>
      Promise.all(
        capabilities.map((capability) =>
          agent.task({ capability }, id, { id, conversation: 'c', key: 'c', after }),
        ),
      );
    const seenBy = async (tasks: Awaited<ReturnType<typeof say>>): Promise<string[]> => [
      ...new Set(await Promise.all(tasks.map(async (task) => (await task.result()).text()))),
    ];
    return { say, seenBy };
  }

  it('reach a replay and the next message after a failover', async () => {
    cluster = new ProxiedCluster(['a', 'b', 'c']);
    await cluster.start(['--shards=1']);
    const capabilities = cluster.capabilities();
    const { say, seenBy } = await talk(cluster.member('a').url, capabilities);
    for (const id of ['first', 'second']) await seenBy(await say(id));
    await seenBy(await say('erased', 'first'));
    await seenBy(await say('kept'));
    await cluster.untilWhole(capabilities.length);
    const erasure = `${cluster.member('a').url.replace('ws', 'http')}/v1/tasks?id=erased`;
    await until('the deletion', async () => {
      const answer = (await (await fetch(erasure, { method: 'DELETE' })).json()) as Partial<DeletionPage>;
      return answer.deleted === 0 && answer.missing?.length === 0;
    });
    const edits = await say('edit', 'first');
    for (const edit of edits) await until('the suspension', async () => !!(await edit.refresh()).suspended);
    await cluster.untilWhole(capabilities.length);
    await cluster.member('b').kill();
    for (const edit of edits) await edit.answer('yes');
    assert.deepEqual(await seenBy(edits), ['first']);
    assert.deepEqual(await seenBy(await say('next')), ['first edit']);
    assert.deepEqual(await seenBy(await say('back', 'second')), ['first second']);
    assert.deepEqual(await seenBy(await say('on', 'kept')), ['first kept deleted']);
  });
});
