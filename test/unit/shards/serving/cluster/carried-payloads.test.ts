/** The way of a task's payload from the pool of one node to a home on another, and back to a reader. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { mock } from 'node:test';
import { Encoding, LANES } from '../../../../../lib/wire/frame.js';
import { OLDEST_PROTOCOL } from '../../../../../lib/wire/protocol.js';
import { addressInMailbox, STAND_IN_BODY, standInValue } from '../../../../../lib/wire/stand-in.js';
import type { TaskAnswer } from '../../../../../lib/wire/task.js';
import { TaskRelay } from '../../../../../shards/serving/cluster/task-relay.js';
import type { Shard } from '../../../../../shards/serving/shard.js';
import type { PayloadClient } from '../../../../../shards/stored/payloads/payloads.js';
import type { Node } from '../../cluster.js';
import { answered, begin, copiesOf, eachWithCluster, open, replicated, runUntil } from './mailbox-cluster.js';
import { BODY, call, MAILBOX, work } from './task-calls.js';

const BYTES = randomBytes(200_000);
const INFO = { encoding: Encoding.bytes, size: BYTES.length, length: BYTES.length, isPacked: false };
const BOSS = { name: 'boss', rights: undefined };

describe('a payload between two nodes', () => {
  eachWithCluster();
  let far: Node;
  let home: Shard;
  let address: string;
  /** The queries for single parts that either node has answered. */
  let queries: () => number;

  function ask(id: string, isLarge = true): Promise<TaskAnswer> {
    if (isLarge) address = far.shards[0].payloads.pool.add('boss', INFO, BYTES);
    const body = isLarge ? { encoding: STAND_IN_BODY, data: standInValue({ ...INFO, address }) } : BODY;
    return call(far, 'boss', { call: 'ask', to: MAILBOX, id, body, lane: 2 });
  }

  async function read(client: PayloadClient = BOSS): Promise<Buffer> {
    const parts: Buffer[] = [];
    const place = addressInMailbox(address, MAILBOX);
    await answered(
      far.shards[0].payloads.read(client, place, 0, 1_000_000, ({ data }) => parts.push(Buffer.from(data))),
    );
    return Buffer.concat(parts);
  }

  beforeEach(async () => {
    const nodes = await begin('a', 'b');
    await work(open(nodes[0], 0, 'ann'));
    const shards = nodes.flatMap((node) => node.shards);
    home = shards.find(({ table }) => table.named(MAILBOX)?.home)!;
    far = nodes.find((node) => !node.shards.includes(home))!;
    const spies = shards.map(({ payloads }) => mock.method(payloads.reads, 'answer'));
    queries = () => spies.reduce((sum, spy) => sum + spy.mock.callCount(), 0);
  });
  afterEach(() => mock.restoreAll());

  it('needs no query for its parts, in either direction', async () => {
    await answered(ask('one'));
    assert.ok(BYTES.equals(await read()));
    assert.equal(queries(), 0);
    assert.equal(home.payloads.atHand({ ...INFO, address }), null);
  });

  it('is refused to a reader without the right to its topic', async () => {
    await answered(ask('one'));
    const rights = { identity: { subject: 'eve' }, mayReceive: () => false } as never;
    await assert.rejects(read({ name: 'eve', rights }), { code: 'FORBIDDEN_TOPIC' });
  });

  it('is fetched if its parts get lost, and later tasks of its asker wait for it', async () => {
    const add = home.payloads.carried.add.bind(home.payloads.carried);
    mock.method(home.payloads.carried, 'add', add).mock.mockImplementationOnce(() => {});
    const order: string[] = [];
    const asks = [ask('lost'), ask('small', false), ask('carried')];
    await answered(Promise.all(asks.map(async (one) => order.push((await one).task.id))));
    assert.deepEqual([order, queries()], [['lost', 'small', 'carried'], 4]);
    assert.ok(BYTES.equals(await read()));
  });

  it('leaves no parts in the mailbox if its task is refused after all', async () => {
    const { writer } = home.mailboxes;
    const refusals = mock.method(writer, 'refusalOfOwn', (_: unknown, size: number) =>
      size < BYTES.length ? 'MAILBOX_FULL' : null,
    );
    const stores = mock.method(writer, 'storeOwn');
    await assert.rejects(answered(ask('one')), { code: 'MAILBOX_FULL' });
    assert.deepEqual([refusals.mock.callCount() > 1, stores.mock.callCount()], [true, 4]);
    await runUntil(() => !home.table.named(MAILBOX)!.home!.payloads!.hasUnclaimed);
    assert.equal(home.table.named(MAILBOX)!.home!.payloads!.has({ ...INFO, address }), false);
  });

  it('needs no query either if the nodes have the oldest protocol', async () => {
    const arrivals = mock.method(TaskRelay.prototype, 'arrived');
    await answered(ask('first', false));
    for (const one of arrivals.mock.calls) one.arguments[0].protocol = OLDEST_PROTOCOL;
    await answered(ask('one'));
    assert.ok(BYTES.equals(await read()));
    assert.equal(queries(), 0);
  });
});

describe('a payload on its way to the copy', () => {
  eachWithCluster();

  it('arrives before its job, whatever the priority, and needs no query', async () => {
    const { nodes } = await replicated();
    await work(open(nodes[0], 0, 'ann'));
    const shards = nodes.flatMap((node) => node.shards);
    const home = shards.flatMap(({ table }) => table.named(MAILBOX)?.home ?? [])[0];
    await runUntil(() => home.replica?.isWhole === true);
    const copied = mock.method(nodes.flatMap((node) => copiesOf(node, MAILBOX))[0], 'add');
    const queries = shards.map(({ payloads }) => mock.method(payloads.reads, 'answer'));
    const far = nodes.find((node) => node.shards.every(({ table }) => !table.named(MAILBOX)?.home))!;
    const info = { ...INFO, size: 100_000, length: 100_000 };
    for (const [lane, priority] of LANES.entries()) {
      const address = far.shards[0].payloads.pool.add('boss', info, BYTES.subarray(0, info.length));
      const body = { encoding: STAND_IN_BODY, data: standInValue({ ...info, address }) };
      copied.mock.resetCalls();
      await answered(call(far, 'boss', { call: 'ask', to: MAILBOX, id: priority, body, lane }));
      const senders = copied.mock.calls.map(({ arguments: [entry] }) => entry.from);
      assert.deepEqual([priority, senders], [priority, ['flowbus', 'flowbus', 'boss']]);
    }
    assert.ok(queries.every((spy) => spy.mock.callCount() === 0));
  });
});
