import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  NO_REACH,
  type Placement,
  type Reach,
  yields,
} from '../../../../../shards/live/control/placement.js';
import { Stamps } from '../../../../../shards/serving/cluster/voting/stamps.js';
import { VoteFile } from '../../../../../shards/serving/cluster/voting/vote-file.js';
import { tempDir } from '../../../../support/temp-dir.js';

const [A, B, C] = ['a/aaaaaaaa', 'b/bbbbbbbb', 'c/cccccccc'];
const PLACEMENT: Placement = {
  name: 'agent:x',
  id: 'x',
  epoch: 3,
  home: A,
  copy: B,
  witness: C,
  homeStore: '',
  copyStore: 's',
};

describe('the stamps of a node', () => {
  async function stamp(stamps: Stamps): Promise<number> {
    stamps.isDue = true;
    assert.equal(await stamps.save(), true);
    return stamps.own;
  }

  it('show an older snapshot once, also after the node has made new ones', async () => {
    const dir = tempDir('stamps');
    const older = await stamp(new Stamps(dir, A));
    const snapshot = readFileSync(join(dir, 'stamps'));
    const later = await stamp(new Stamps(dir, A));
    assert.equal(new Stamps(dir, A).compare(later), 0);
    writeFileSync(join(dir, 'stamps'), snapshot);
    const restored = new Stamps(dir, A);
    while (Date.now() <= later) await new Promise(setImmediate);
    const own = await stamp(restored);
    assert.deepEqual(
      [own, older, later, later].map((one) => restored.compare(one)),
      [0, 0, later - older, 0],
    );
  });

  it('are not written while it is idle, and keep the latest of another node', async () => {
    const dir = tempDir('stamps');
    const stamps = new Stamps(dir, A);
    for (const one of [7, 5]) stamps.heard(B, one);
    assert.equal(await stamps.save(), false);
    assert.deepEqual(new Stamps(dir, A).all, { bbbbbbbb: 7 });
  });
});

describe('a damaged keeper', () => {
  const reach: Reach = { ...NO_REACH, present: [A, C], damagedAt: { aaaaaaaa: 5 } };

  it('yields until a placement knows of its damage', () => {
    assert.deepEqual([yields(PLACEMENT, 'home', reach), yields(PLACEMENT, 'copy', reach)], [true, false]);
    assert.equal(yields({ ...PLACEMENT, wholeAt: { home: 5, copy: 0 } }, 'home', reach), false);
  });

  it('goes on if the other one is damaged too, was declared lost, or has a new disk', () => {
    for (const change of [
      { damagedAt: { aaaaaaaa: 5, bbbbbbbb: 1 } },
      { lost: [B] },
      { present: [A, 'b/dddddddd'] },
    ])
      assert.equal(yields(PLACEMENT, 'home', { ...reach, ...change }), false);
  });

  it('takes no vote from a line in which a digit has changed', async () => {
    const dir = tempDir('votes');
    const file = new VoteFile(dir);
    file.set('x', { placement: PLACEMENT, promised: 0 });
    await file.flush();
    assert.equal(new VoteFile(dir).get('x')?.placement.epoch, 3);
    writeFileSync(
      join(dir, 'votes'),
      readFileSync(join(dir, 'votes'), 'utf8').replace('"epoch":3', '"epoch":7'),
    );
    assert.equal(new VoteFile(dir).get('x'), undefined);
  });
});
