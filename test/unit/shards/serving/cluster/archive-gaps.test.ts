import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { generatedId } from '../../../../../lib/wire/task-ids.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { membersOf, nodeOf } from '../../../../../shards/live/control/placement.js';
import { Shipping } from '../../../../../shards/stored/archive/shipping.js';
import { unavailable } from '../../../../../shards/stored/mailboxes/errors.js';
import type { Node } from '../../cluster.js';
import {
  add,
  answered,
  checkAfter,
  cluster,
  eachWithCluster,
  kill,
  link,
  open,
  skipUntil,
} from './mailbox-cluster.js';
import { BODY, call, MAILBOX, openArchive, step, submit, work } from './task-calls.js';

const homeOn = ({ shards }: Node) => shards[0].table.named(MAILBOX)?.home;

async function pass(seconds: number): Promise<void> {
  for (let i = 0; i < 2 * seconds; i++) await checkAfter(500);
}

async function restart(name: string): Promise<void> {
  for (const { states } of cluster.nodes) states.delete(name);
  openArchive(await add(name));
  await pass(20);
}

describe('a copy that takes over before it has the finished tasks (long)', () => {
  eachWithCluster();
  let node: Node;
  /** The nodes of the first home and its copy, which both have the finished task. */
  let holders: string[];

  /** Resolves with the state of the task, or with the code of the refusal. */
  async function ask(id: string): Promise<string> {
    const outcome = call(node, 'boss', { call: 'ask', to: MAILBOX, id, body: BODY, lane: 2 }).then(
      ({ task }) => task.state,
      ({ code }) => code,
    );
    await pass(8);
    return outcome;
  }

  beforeEach(async () => {
    for (const name of 'abcde') openArchive(await add(name));
    const [first] = cluster.nodes;
    await work(open(first, 0, 'ann'));
    const home = cluster.nodes.map(homeOn).find(Boolean)!;
    const task = await submit(first, 'paid');
    for (const [seq, kind] of (['begin', 'done'] as const).entries())
      await answered(step(first, 'ann', { task, kind, run: 'r', seq: seq + 1 }));
    await skipUntil(() => home.mailbox.messages === 0);
    await pass(5);
    holders = membersOf(home.notice.placement!).slice(0, 2).map(nodeOf);

    const slow = mock.method(Shipping.prototype, 'catchUp', () =>
      Promise.reject(unavailable('It takes long.')),
    );
    await kill(holders[1]);
    await skipUntil(() => nodeOf(home.notice.placement!.copy) !== holders[1]);
    await pass(3);
    node = cluster.named(nodeOf(home.notice.placement!.copy));
    await kill(holders[0]);
    slow.mock.restore();
    await skipUntil(() => homeOn(node)?.replica?.isWhole === true);
  });

  it('takes generated ids at once, and refuses a chosen one until a node with that task is back', async () => {
    assert.equal(await ask(generatedId()), 'waiting');
    assert.equal(await ask('paid'), 'MAILBOX_UNAVAILABLE');
    await checkAfter(3_600_000);
    assert.equal(await ask('paid'), 'MAILBOX_UNAVAILABLE');
    await restart(holders[1]);
    assert.deepEqual([await ask('paid'), await ask('unknown')], ['done', 'waiting']);
  });

  it('runs no id again if it fails over once more, before its own copy has the tasks that came back', async () => {
    const next = nodeOf(homeOn(node)!.notice.placement!.copy);
    const { catchUp } = Shipping.prototype;
    mock.method(
      Shipping.prototype,
      'catchUp',
      function (this: Shipping, ...args: Parameters<typeof catchUp>) {
        return args[0] === next ? Promise.reject(unavailable('It takes long.')) : catchUp.apply(this, args);
      },
    );
    await restart(holders[1]);
    assert.equal(homeOn(node)!.gaps, undefined);
    // The copy gets the home's record again.
    cluster.cut(node.name, next);
    await cluster.run();
    await link(node.name, next);
    await pass(10);
    await kill(node.name);
    node = cluster.named(next);
    await skipUntil(() => homeOn(node)?.replica?.isWhole === true);
    assert.match(await ask('paid'), /done|MAILBOX_UNAVAILABLE/);
  });

  it('takes chosen ids again when those nodes are declared lost', async () => {
    atOnce(node.gateway.mailboxes.membership!.declareLost(holders, false));
    await pass(5);
    assert.equal(await ask('unknown'), 'waiting');
  });
});
