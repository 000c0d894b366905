/** Live text that its home stores in place of the worker, and that waits for a slow link. */
import assert from 'node:assert/strict';
import type { ReadCall } from '../../../../../lib/wire/calls/tasks.js';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { labelOf, takePieces, unpackPieces } from '../../../../../lib/wire/pieces.js';
import type { Body, TaskAnswer } from '../../../../../lib/wire/task.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { GOODBYE } from '../../../../../shards/live/control/leaving.js';
import type { Shard } from '../../../../../shards/serving/shard.js';
import { Follower } from '../../../../../shards/tasks/reading/follower.js';
import { until } from '../../../../support/until.js';
import type { Node } from '../../cluster.js';
import {
  type Agent,
  answered,
  begin,
  checkAfter,
  cluster,
  eachWithCluster,
  open,
} from './mailbox-cluster.js';
import { call, MAILBOX, step, submit, work } from './task-calls.js';

const SIGNED = { signature: 'ab'.repeat(64) };
const textOf = ({ data }: Body): string => Buffer.from(data).toString();

describe('the home of a task with live text', () => {
  eachWithCluster();
  let node: Node;
  let home: Shard;
  let ann: Agent;
  let task: string;
  let seq: number;

  const bodyOf = (text: string, more = {}): Body => ({ encoding: Encoding.text, data: utf8(text), ...more });

  function store(text: string, textEnd: number, onDemand = true, more = {}): Promise<TaskAnswer> {
    const fields = { task, run: 'r', seq: ++seq, body: bodyOf(text, more), textEnd, onDemand };
    return answered(step(node, 'ann', { kind: 'text', ...fields }));
  }

  function piece(text: string, textEnd: number, more = {}): void {
    const pieces = takePieces(MAILBOX, [{ ...bodyOf(text, more), label: labelOf(task, 'r'), textEnd }], 0);
    home.taskRouter.sendPieces({ mailbox: MAILBOX, caller: { name: 'ann' }, call: pieces });
  }

  /** Returns the list to which it adds the text of steps, and that of pieces in brackets. */
  function follow(fields: Partial<ReadCall> = {}, shard = home): string[] {
    const got: string[] = [];
    const read: ReadCall = { call: 'read', task, after: 2, follow: true, wait: 10_000, ...fields };
    shard.exchange.tick();
    shard.taskRouter.call(
      { mailbox: MAILBOX, caller: { name: 'boss' }, call: read, room: 65_536 },
      {
        answer: ({ steps }) => got.push(...steps.map(textOf)) >= 0,
        pieces: (packed) => got.push(`(${unpackPieces(packed).map(textOf)})`) > 0,
        fail: ({ code }) => got.push(code),
      },
    );
    return got;
  }

  /** The text of each step behind the `begin`, or else its kind. */
  async function stored(fields: Partial<ReadCall> = { patient: true }): Promise<string[]> {
    const { steps } = await answered(call(node, 'boss', { call: 'read', task, after: 1, ...fields }));
    return steps.map((one) => (one.kind === 'text' ? textOf(one) : `<${one.kind}>`));
  }

  beforeEach(async () => {
    [node] = await begin('a');
    ann = open(node, 0, 'ann');
    await work(ann);
    home = node.shards[node.shards[0].table.named(MAILBOX)!.slot];
    task = await submit(node, 'one');
    seq = 1;
    await answered(step(node, 'ann', { task, kind: 'begin', run: 'r', seq }));
  });

  it('stores nothing for readers that show pieces, or that want no text', async () => {
    assert.equal((await store('a', 1)).onDemand, true);
    const live = follow({ live: true, patient: true });
    follow({ only: ['done'] });
    piece('b', 2);
    await checkAfter(3000);
    assert.deepEqual([live, await stored()], [['(b)'], ['a']]);
  });

  it('stores the pieces for a follower of steps within a second, and cuts them from the step of the worker', async () => {
    await store('a', 1);
    const steps = follow();
    piece('b', 2);
    piece('ä', 4);
    await checkAfter(750);
    assert.deepEqual(steps, ['bä']);
    await store('bäc', 5);
    piece('d', 6);
    await checkAfter(750);
    await store('d', 6);
    assert.deepEqual(
      [steps, await stored()],
      [
        ['bä', 'c', 'd'],
        ['a', 'bä', 'c', 'd'],
      ],
    );
  });

  it('stores them for a live follower that is not patient, as it may wait for steps', async () => {
    await store('a', 1);
    const both = follow({ live: true });
    piece('b', 2);
    await checkAfter(750);
    assert.deepEqual(both, ['(b)', 'b']);
  });

  it('repeats no piece with the heartbeat of a follower', async () => {
    await store('a', 1);
    const shown: string[] = [];
    let answers = 0;
    const read: ReadCall = {
      call: 'read',
      task,
      after: 2,
      follow: true,
      live: true,
      patient: true,
      wait: 20,
    };
    home.exchange.tick();
    home.taskRouter.call(
      { mailbox: MAILBOX, caller: { name: 'boss' }, call: read, room: 65_536 },
      {
        answer: () => ++answers < 4,
        pieces: (packed) => shown.push(...unpackPieces(packed).map(textOf)) > 0,
        fail: assert.fail,
      },
    );
    piece('b', 2);
    await until('three heartbeats', () => answers === 4);
    assert.deepEqual(shown, ['b']);
  });

  it('spreads the heartbeats of followers that came together over the second half of their wait', () => {
    const waitOf = (follow: boolean): number => {
      const query = { caller: { name: 'boss' }, call: { call: 'read', follow, wait: 10_000 }, room: 65_536 };
      return Reflect.construct(Follower, [null, { record: {} }, query]).wait;
    };
    const waits = Array.from({ length: 100 }, () => waitOf(true));
    assert.ok(waits.every((wait) => wait >= 5000 && wait <= 10_000) && new Set(waits).size > 50);
    assert.equal(waitOf(false), 10_000);
  });

  it('stores them before it answers a single read, up to the first hole', async () => {
    await store('a', 1);
    piece('b', 2);
    piece('d', 4);
    await checkAfter(750);
    assert.deepEqual(await stored({}), ['a', 'b']);
  });

  it('stores them when it stops, and still cuts them from that step after the restart', async () => {
    await store('a', 1);
    piece('b', 2);
    home.close();
    const { slot } = home.exchange.settings;
    node.killShard(slot);
    await node.restartShard(slot);
    await checkAfter(250);
    await store('bc', 3, false);
    assert.deepEqual(await stored(), ['a', 'b', 'c']);
  });

  it('leaves the storing to a worker that has not allowed it, or that signs its text', async () => {
    assert.equal((await store('a', 1, false)).onDemand, undefined);
    follow();
    piece('b', 2);
    await checkAfter(750);
    assert.equal((await store('b', 2, true, SIGNED)).onDemand, undefined);
    piece('c', 3, SIGNED);
    await checkAfter(750);
    assert.deepEqual(await stored({}), ['a', 'b']);
  });

  it('stores the remaining text before a cancel, and each signed piece as it is', async () => {
    await store('a', 1, false);
    piece('b', 2);
    piece('c', 3);
    piece('d', 4, SIGNED);
    piece('e', 5, SIGNED);
    await answered(step(node, 'boss', { task, kind: 'cancelled' }));
    assert.deepEqual(await stored(), ['a', 'bc', 'd', 'e', '<cancelled>']);
  });

  it('stores the remaining text behind more progress than a task keeps', async () => {
    await store('a', 1);
    const body = bodyOf('.'.repeat(60_000));
    for (let n = 0; n < 18; n++)
      await answered(step(node, 'ann', { task, kind: 'progress', run: 'r', seq: ++seq, body }));
    piece('b', 2);
    await answered(step(node, 'boss', { task, kind: 'cancelled' }));
    assert.deepEqual(await stored({ only: ['text'] }), ['a', 'b', '<cancelled>']);
  });

  it('stores the pieces before the step of a new subtask', async () => {
    await store('a', 1);
    piece('b', 2);
    const parent = { task, run: 'r' };
    await answered(
      call(node, 'ann', { call: 'ask', to: MAILBOX, id: 'c', body: bodyOf(''), lane: 2, parent }),
    );
    assert.deepEqual(await stored(), ['a', 'b', '<child>']);
  });

  it('stores the remaining text of a worker that is gone', async () => {
    await store('a', 1);
    piece('b', 2);
    node.shards[0].consuming.left(ann.session, GOODBYE);
    await cluster.run();
    assert.deepEqual(await stored(), ['a', 'b', '<interrupted>']);
  });

  it('stops taking pieces from a worker that sends no steps, because pieces bypass its rate limit', async () => {
    await store('a', 1);
    follow();
    for (let n = 1; n <= 100; n++) {
      piece('x'.repeat(8000), 1 + 8000 * n);
      await checkAfter(750);
    }
    const { task: record } = await answered(call(node, 'boss', { call: 'read', task, after: 0, only: [] }));
    assert.ok(record.steps > 10 && record.steps < 40, `${record.steps} steps`);
  });

  it('keeps the pieces while the shard of their follower is behind, and then sends them together', async () => {
    await store('a', 1);
    const other = node.shards[1 - home.exchange.settings.slot];
    const live = follow({ live: true, patient: true }, other);
    await cluster.run();
    node.wires.full.add(other.exchange.settings.slot);
    for (const [at, letter] of [...'bcde'].entries()) piece(letter, 2 + at);
    node.wires.full.clear();
    await cluster.run();
    await checkAfter(250);
    assert.deepEqual(live, ['(b)', '(c,d,e)']);
  });
});
