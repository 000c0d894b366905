import assert from 'node:assert/strict';
import { setImmediate as nextCycle } from 'node:timers/promises';
import { Chores } from '../../../../../shards/base/queues/chores.js';
import { ArchiveRecall, type RecallParts } from '../../../../../shards/stored/archive/recall.js';

const memberOf = (node: string): string => `${node}/${node.repeat(8)}`;

describe('A home that has started while its copy is away', () => {
  const placement = { copy: '', witness: '' };
  const archive = { generation: 0, hasGaps: true };
  const exchange = {
    clock: 0,
    wall: { now: Date.now },
    chores: new Chores(),
    settings: { node: 'a', slot: 0, shards: 1, engines: 2 },
  };
  let listed: string[];
  let lost: string[];
  let recall: ArchiveRecall;

  function place(copy: string, witness: string): void {
    Object.assign(placement, { copy: memberOf(copy), witness: memberOf(witness) });
  }

  /** Whether the home expects no more rows, after each listed node has said that it has offered all. */
  async function isOver(): Promise<boolean> {
    for (let n = 0; n < 2; n++) {
      exchange.clock += 1000;
      recall.check();
      await nextCycle();
    }
    return recall.isOver;
  }

  beforeEach(() => {
    listed = ['a', 'c', 'd'];
    lost = [];
    archive.hasGaps = true;
    place('b', 'c');
    recall = new ArchiveRecall({
      exchange,
      archive,
      table: { isComplete: true, inSlot: () => [{ home: { notice: { placement } } }] },
      cluster: { nodes: async () => listed.map((node) => ({ node, state: 'alive', protocol: 2 })) },
      members: () => ({ present: [], lost }),
      askToOffer: async () => ({ isDone: true }),
    } as unknown as RecallParts);
  });

  it('waits for that node if a vote had already made it the witness', async () => {
    place('c', 'b');
    assert.equal(await isOver(), false);
    listed.push('b');
    assert.equal(await isOver(), true);
  });

  it('waits for that node if a vote leaves it out, and damage is found afterwards', async () => {
    assert.equal(await isOver(), false);
    place('c', 'd');
    archive.generation++;
    assert.equal(await isOver(), false);
    listed.push('b');
    assert.equal(await isOver(), true);
  });

  it('waits until that node is declared lost, however long', async () => {
    assert.equal(await isOver(), false);
    exchange.clock += 86_400_000;
    assert.equal(await isOver(), false);
    lost.push(memberOf('b'));
    assert.equal(await isOver(), true);
  });

  it('gives that node up after five minutes, if its archive has no gap', async () => {
    archive.hasGaps = false;
    assert.equal(await isOver(), false);
    exchange.clock += 300_000;
    assert.equal(await isOver(), true);
  });
});
