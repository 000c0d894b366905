/** Shared state where mailboxes merge, and over long times. */
import assert from 'node:assert/strict';
import { Encoding } from '../../../../../lib/wire/frame.js';
import type { StateAnswer, StateRequest } from '../../../../../lib/wire/state.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import type { Query } from '../../../../../shards/live/control/query.js';
import type { Node } from '../../cluster.js';
import {
  answered,
  begin,
  checkAfter,
  cluster,
  eachWithCluster,
  open,
  settingsOf,
  skipUntil,
} from './mailbox-cluster.js';
import { call as callTask, MAILBOX, submit, work } from './task-calls.js';

describe('a shared state', () => {
  eachWithCluster();
  let serial = 0;

  function call(
    { shards }: Node,
    request: StateRequest,
    fork?: Query<'state'>['fork'],
  ): Promise<StateAnswer> {
    const { states, exchange } = shards[shards[0].table.named(MAILBOX)!.slot];
    const names = { op: 'state', mailbox: MAILBOX, holder: 'h', owner: 'boss', from: 'boss' } as const;
    const value = request.action === 'set' ? { encoding: Encoding.text, value: utf8('x') } : {};
    exchange.tick();
    const query = { ...names, ...value, fork, request: { name: 'plan', token: `${++serial}`, ...request } };
    return answered(Promise.resolve(states.answer(query as Query<'state'>)));
  }

  async function write(node: Node, action: 'set' | 'delete', key: string): Promise<void> {
    const { receipt } = await call(node, { action, key });
    await call(node, { action: 'forget', receipts: [receipt!] });
    await checkAfter(10);
  }

  it('gets no deleted entry back from a second home of its mailbox', async () => {
    const nodes = [await cluster.add('a', 2, settingsOf('a')), await cluster.add('b', 2, settingsOf('b'))];
    await cluster.run();
    for (const node of nodes) {
      await work(open(node, 0, `on-${node.name}`));
      for (const key of ['a', 'b', `kept by ${node.name}`]) await write(node, 'set', key);
    }
    for (const node of nodes) await write(node, 'delete', node.name);
    cluster.link('a', 'b');
    await cluster.run();
    const homeFor = (node: Node) => node.shards[0].table.named(MAILBOX)!;
    await skipUntil(() => nodes.every((node) => homeFor(node).rival === null));
    const { entries } = await call(nodes.find((node) => homeFor(node).notice.node === node.name)!, {
      action: 'read',
    });
    assert.deepEqual(entries!.map(({ key }) => key).sort(), ['kept by a', 'kept by b']);
  });

  it('loses the copies of a fork that is gone, and no others', async () => {
    const [a] = await begin('a');
    await work(open(a, 0, 'ann'));
    const address = await submit(a, 'fork');
    const { createdAt } = (await answered(callTask(a, 'boss', { call: 'read', task: address, after: 0 })))
      .task;
    const forks = [createdAt, createdAt - 1].map((createdAt) => ({ address, createdAt, source: address }));
    for (const fork of forks) await call(a, { action: 'set', key: 'k' }, fork);
    await checkAfter(11 * 60_000);
    const answers = await Promise.all(
      forks.map((fork) => call(a, { action: 'list', name: undefined }, fork)),
    );
    assert.deepEqual(
      answers.map(({ states }) => states),
      [[{ name: 'plan', entries: 1 }], []],
    );
  });
});
