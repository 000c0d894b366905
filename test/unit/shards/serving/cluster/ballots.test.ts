import assert from 'node:assert/strict';
import { appendFileSync, mkdirSync, rmdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import type { Placement } from '../../../../../shards/live/control/placement.js';
import {
  type BallotMessage,
  Ballots,
  type Vote,
} from '../../../../../shards/serving/cluster/voting/ballots.js';
import { VoteFile } from '../../../../../shards/serving/cluster/voting/vote-file.js';
import { Random } from '../../../../simulation/random.js';
import { tempDir } from '../../../../support/temp-dir.js';

const BASE: Placement = {
  name: 'agent:ann',
  id: 'id',
  epoch: 2,
  home: 'a',
  copy: 'b',
  witness: 'c',
  homeStore: '',
  copyStore: 'first',
};

class Election {
  readonly net: { from: string; to: string; message: BallotMessage }[] = [];
  readonly winners = new Set<string>();
  readonly #members = new Map<string, Ballots>();
  #wishes = 0;

  constructor() {
    for (const from of ['a', 'b', 'c', 'stranger'])
      this.#members.set(
        from,
        new Ballots(from, new Map(), {
          send: (to, message) => this.net.push({ from, to, message }),
          decided: ({ copyStore }) => this.winners.add(copyStore),
        }),
      );
  }

  propose(member: string, lost: string[] = []): void {
    this.#members.get(member)!.propose(BASE, { ...BASE, epoch: 3, copyStore: `${++this.#wishes}` }, lost);
  }

  deliver({ from, to, message }: Election['net'][number]): void {
    this.#members.get(to)!.heard(from, message);
  }

  /** Most messages are recent ones. Any may come late, twice or never. */
  quarrel(random: Random): void {
    for (let left = random.below(60); left > 0; left--)
      if (this.net.length === 0 || random.chance(0.2)) this.propose(random.pick(['a', 'b']));
      else this.deliver(random.pick(random.chance(0.7) ? this.net.slice(-4) : this.net));
  }
}

describe('the ballots for a placement', () => {
  it('have one winner, which any two members can find, however messages are lost, delayed and repeated', () => {
    for (let seed = 0; seed < 5000; seed++) {
      const random = new Random(seed);
      const election = new Election();
      election.quarrel(random);
      const earlier = [...election.winners];
      election.winners.clear();
      election.net.length = 0;
      const [proposer, dead] = random.pick(['ab', 'ac', 'ba', 'bc']);
      // The first ballot may only learn that it is too low.
      for (let tries = 0; tries < 2; tries++) {
        election.propose(proposer);
        for (const one of election.net) if (one.to !== dead) election.deliver(one);
      }
      assert.deepEqual(
        [election.winners.size, new Set([...earlier, ...election.winners]).size],
        [1, 1],
        `seed ${seed}`,
      );
    }
  });

  it('take no proposal from the witness, and no vote from a node with another disk', () => {
    const election = new Election();
    election.propose('c');
    assert.equal(election.net.length, 0);
    election.propose('a');
    election.deliver({ ...election.net[0], to: 'stranger' });
    assert.equal(election.net.length, 2);
  });

  it('let a member decide alone only if both others were declared lost', () => {
    const election = new Election();
    election.propose('a', ['b']);
    assert.equal(election.winners.size, 0);
    election.propose('a', ['b', 'c']);
    assert.equal(election.winners.size, 1);
  });
});

describe('the file of votes', () => {
  const voteOf = (id: string, promised: number): Vote => ({ placement: { ...BASE, id }, promised });
  let dir: string;
  let file: VoteFile;
  const store = (id: string, promised: number): Promise<boolean> => {
    file.set(id, voteOf(id, promised));
    return file.flush();
  };

  beforeEach(() => {
    dir = tempDir('votes');
    file = new VoteFile(dir);
  });

  it('keeps the last vote, also behind a torn write', async () => {
    await store('x', 1);
    appendFileSync(join(dir, 'votes'), '\n{"placem');
    await store('x', 2);
    assert.deepEqual(new VoteFile(dir).get('x'), voteOf('x', 2));
  });

  it('reports a failed write, and repeats it', async () => {
    mkdirSync(join(dir, 'votes'));
    assert.equal(await store('x', 1), false);
    rmdirSync(join(dir, 'votes'));
    assert.equal(await file.flush(), true);
    assert.deepEqual(new VoteFile(dir).get('x'), voteOf('x', 1));
  });

  it('drops the oldest votes on removed mailboxes, and keeps one that is cast meanwhile', async () => {
    for (let id = 10_000; id < 22_000; id++) file.set(`${id}`, voteOf(`${id}`, 1));
    await file.flush();
    const steps = file.compact(({ id }) => id === '10000');
    while ((statSync(join(dir, 'votes.new'), { throwIfNoEntry: false })?.size ?? 0) === 0) steps.next();
    await store('10000', 2);
    atOnce(steps);
    await file.flush();
    const again = new VoteFile(dir);
    assert.deepEqual(
      ['10000', '10001', '21999'].map((id) => again.get(id)?.promised),
      [2, undefined, 1],
    );
  });
});
