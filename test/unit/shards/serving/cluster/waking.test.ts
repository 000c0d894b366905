import assert from 'node:assert/strict';
import type { EventCall } from '../../../../../lib/wire/calls/tasks.js';
import type { Node } from '../../cluster.js';
import { type Agent, answered, begin, cluster, eachWithCluster, open } from './mailbox-cluster.js';
import { OwnTime } from './own-time.js';
import { BODY, call, MAILBOX, step, submit, work } from './task-calls.js';

describe('a suspended task that waits for three subtasks', () => {
  eachWithCluster();
  let time: OwnTime;
  let node: Node;
  let ann: Agent;
  let children: string[];

  const make = (task: string, kind: EventCall['kind'], seq: number, more = {}) =>
    answered(step(node, 'ann', { task, kind, run: 'r', seq, ...more }));
  const end = (child: number) => make(children[child], 'done', 2, { body: BODY });

  /** The first four deliveries are those of the parent and its subtasks. */
  async function wakesAfter(ms: number): Promise<number> {
    for (let passed = 0; passed < ms; passed += 100) {
      time.pass(100);
      for (const { tasks } of node.shards) tasks.check();
      await cluster.run();
    }
    return ann.sink.got.length - 4;
  }

  beforeEach(async () => {
    time = new OwnTime(1);
    [node] = await begin('a');
    ann = open(node, 0, 'ann');
    await work(ann);
    const task = await submit(node, 'parent');
    await make(task, 'begin', 1, { durable: true });
    children = [];
    for (const id of 'abc') {
      const ask = { call: 'ask', to: MAILBOX, id, body: BODY, lane: 2, parent: { task, run: 'r' } } as const;
      children.push((await answered(call(node, 'ann', ask))).task.address);
      await make(children.at(-1)!, 'begin', 1);
    }
    await make(task, 'suspended', 2, { waits: children.map((name) => ({ for: 'subtask', name, n: 0 })) });
  });
  afterEach(() => time.end());

  it('wakes once for those that end within a second, and does not wait for the slow one', async () => {
    await end(0);
    assert.equal(await wakesAfter(900), 0);
    await end(1);
    assert.equal(await wakesAfter(500), 1);
  });

  it('wakes at once when the last one ends', async () => {
    for (const child of [0, 1, 2]) await end(child);
    assert.equal(await wakesAfter(200), 1);
  });

  it('wakes at once for a question', async () => {
    await end(0);
    await make(children[2], 'question', 2, { body: BODY });
    assert.equal(await wakesAfter(200), 1);
  });
});
