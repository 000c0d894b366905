import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Chores } from '../../../../../shards/base/queues/chores.js';
import { ChunkPool } from '../../../../../shards/base/queues/chunks.js';
import { type LimitTables, Pool, tablesInMemory } from '../../../../../shards/base/runtime/node-limits.js';
import { Backlogs } from '../../../../../shards/live/routing/backlogs.js';
import { needsLinux } from '../../../../support/linux.js';
import type { Node } from '../../cluster.js';
import {
  assured,
  cluster,
  consume,
  eachWithCluster,
  open,
  runUntil,
  settingsOf,
} from '../../serving/cluster/mailbox-cluster.js';
import { publish } from '../../wires.js';

const MIB = 1024 * 1024;

describe('a pool of the node', () => {
  it('never gives out more than its size, and gives all of it to any one of 60 shards', async () => {
    const step = fc.tuple(fc.nat(59), fc.integer({ min: -MIB, max: 4 * MIB }));
    await fc.assert(
      fc.property(fc.array(step, { size: 'large' }), (steps) => {
        const tables = new Map<string, Float64Array>();
        const used = new Array<number>(60).fill(0);
        const pools = used.map((_, slot) => new Pool(16 * MIB, tablesInMemory(tables, slot, 60), 'journal'));
        for (const [slot, bytes] of steps) {
          const wanted = Math.max(0, used[slot] + bytes);
          if (pools[slot].covers(wanted)) used[slot] = wanted;
          if (bytes < 0) pools[slot].settle(wanted);
          assert.ok(used.reduce((sum, one) => sum + one) <= 16 * MIB);
        }
        for (const pool of pools) pool.settle(0);
        assert.ok(pools[59].covers(16 * MIB));
      }),
    );
  });

  it('gives its last block to one shard only when two ask at the same moment', () => {
    const tables = new Map<string, Float64Array>();
    const second = new Pool(MIB, tablesInMemory(tables, 1, 2), 'journal');
    const overtaken: LimitTables = (limit, width) => {
      const table = tablesInMemory(tables, 0, 2)(limit, width);
      const write = (row: Float64Array): void => {
        assert.ok(second.covers(MIB));
        table.write(row);
      };
      return { ...table, write };
    };
    assert.ok(!new Pool(MIB, overtaken, 'journal').covers(1));
    assert.deepEqual([...tables.get('journal')!], [0, MIB]);
  });
});

describe('free chunks', () => {
  it('return to the system when nobody has needed them between two checks', function () {
    needsLinux(this, 'madvise');
    const pool = new ChunkPool(65_536);
    const backlogs = new Backlogs(64 * MIB, tablesInMemory(), pool);
    const chunks = Array.from({ length: 300 }, () => pool.take(65_536, 0));
    for (const chunk of chunks) {
      chunk.bytes.fill(1);
      pool.give(chunk);
    }
    for (const kept of [300, 256]) {
      backlogs.check(new Chores());
      // A released page reads as zeros.
      assert.equal(chunks.filter(({ bytes }) => bytes[32_768] === 1).length, kept);
    }
  });
});

describe('four shards with one budget', () => {
  eachWithCluster();

  async function begin(): Promise<Node> {
    const node = await cluster.add('a', 4, { ...settingsOf('a'), stallLimit: 0 }, 0, 200_000);
    await cluster.run();
    return node;
  }

  function check({ shards }: Node): void {
    for (const shard of [...shards, ...shards]) shard.check(0);
  }

  it('give one mailbox three quarters of the journal, however small its messages are', async () => {
    const node = await begin();
    const agent = open(node, 0, 'a-sender-with-a-long-name');
    await consume(agent, 'g', 'work', { prefetch: 0 });
    await assured(agent, 'work', ...Array.from({ length: 2000 }, (_, i) => `${i}`));
    await runUntil(() => agent.sink.stored.length + agent.sink.refused.length === 2000);
    check(node);
    const claimed = node.limitTables.get('journal')!.reduce((sum, one) => sum + one);
    assert.ok(Math.abs(claimed - 150_000) < 200, `${claimed} bytes`);
  });

  it('count the memory of backlogs, and get it back from ended sessions and killed shards', async () => {
    const node = await begin();
    const room = (): number => {
      check(node);
      return node.shards[0].exchange.backlogs.room;
    };
    const before = room();
    const [first] = [1, 2].map((slot) => {
      const { session } = node.agent(`away-${slot}`, slot, [`news${slot}`]);
      session.detach();
      // Each message leaves half of its chunk empty.
      for (let i = 0; i < 64; i++) publish(node.shards[slot], session, `news${slot}`, 2, 33_000);
      return session;
    });
    assert.equal(Math.round((before - room()) / MIB), 8);
    node.shards[1].sessions.end(first, 'SLOW_READER', '');
    node.killShard(2);
    await node.restartShard(2);
    await runUntil(() => room() === before);
  });

  it('take memory from stuck subscribers before a healthy one loses a message', async () => {
    const node = await begin();
    const [shard, other] = node.shards;
    const healthy = node.agent('healthy', 0, ['news']).session;
    const stuck = node.agent('stuck', 0, ['news']).session;
    stuck.setSendLimit(0);
    const send = (): void => {
      for (let i = 0; i < 30; i++) publish(shard, healthy, 'news', 2, 60_000);
    };
    send();
    assert.equal(stuck.queue.missed, 0);
    other.exchange.pool.held += 2040 * MIB;
    check(node);
    send();
    await runUntil(() => stuck.lanes.frames === 1);
    assert.equal(healthy.window.delivered, 60);
  });
});
