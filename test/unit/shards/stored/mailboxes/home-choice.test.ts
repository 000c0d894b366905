import assert from 'node:assert/strict';
import { Chores } from '../../../../../shards/base/queues/chores.js';
import { type ConsumeSpec, nameOf } from '../../../../../shards/live/control/consume-spec.js';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import { Sleepers } from '../../../../../shards/live/routing/sleepers.js';
import { HomeChoice, MAILBOXES_PER_SHARD } from '../../../../../shards/stored/mailboxes/home-choice.js';
import { HomeSlots } from '../../../../../shards/stored/mailboxes/home-slots.js';
import type { Node } from '../../cluster.js';
import {
  type Agent,
  assured,
  cluster,
  consume,
  eachWithCluster,
  open,
  settingsOf,
} from '../../serving/cluster/mailbox-cluster.js';

const SLOTS = [0, 1, 2, 3];
const SPECS = Array.from(
  { length: 100 },
  (_, i) => ({ kind: 'group', name: 'g', pattern: `work${i}` }) as ConsumeSpec,
);

/** The choices of a worker that knows these running shards, and this many mailboxes. */
function choices(running: readonly number[], mailboxes: number, noRoom: number[] = []) {
  const asleep = SLOTS.filter((slot) => !running.includes(slot));
  const sleepers = new Sleepers(asleep, [], new Chores());
  sleepers.noRoom(noRoom);
  const choice = new HomeChoice(SLOTS.length, sleepers, { countIn: (slot) => (slot === 0 ? mailboxes : 0) });
  return SPECS.map((spec) => choice.slotFor(`group:${spec.name}:${spec.pattern}`));
}

const used = (slots: number[]): number[] => [...new Set(slots)].sort();

describe('the shard of a new mailbox', () => {
  it('is one that runs, while the node has few mailboxes', () => {
    assert.deepEqual(used(choices([0], MAILBOXES_PER_SHARD - 1)), [0]);
    assert.deepEqual(used(choices([0, 2], 0)), [0, 2]);
    assert.deepEqual(used(choices(SLOTS, 0)), SLOTS);
  });

  it('may be a sleeping one as the mailboxes grow, if that has room', () => {
    assert.deepEqual(used(choices([0], MAILBOXES_PER_SHARD)), [0, 1]);
    assert.deepEqual(used(choices([0], 3 * MAILBOXES_PER_SHARD)), SLOTS);
    assert.deepEqual(used(choices([0], 1000, [1, 3])), [0, 2]);
  });

  it('is claimed by at most one of two shards that know each other, whatever else they know', () => {
    const claims = (slot: number): Set<number> => {
      const views = [[], [2], [3], [2, 3]].flatMap((others) =>
        [0, 1, 2, 3].map((n) => choices([0, 1, ...others], n * MAILBOXES_PER_SHARD)),
      );
      return new Set([...SPECS.keys()].filter((i) => views.some((view) => view[i] === slot)));
    };
    const [first, second] = [claims(0), claims(1)];
    assert.equal(first.size + second.size, SPECS.length);
    assert.ok([...first].every((i) => !second.has(i)));
  });
});

describe('a worker that has not heard of the last shard yet', () => {
  eachWithCluster();

  /** These hash to shard 2, and without it to shard 1. */
  const [all, some] = [new HomeSlots(3), new HomeSlots(3, (slot) => slot < 2)];
  const disputed = SPECS.filter((spec) => all.ofName(nameOf(spec)) === 2 && some.ofName(nameOf(spec)) === 1);

  function overlookLastShard({ sleepers }: Exchange): void {
    sleepers.has = (slot) => slot === 2;
  }

  /** Both agents create the mailbox at the same moment. It must have one home, on shard 2 of `node`. */
  async function assertOneHome(node: Node, agents: Agent[], spec: ConsumeSpec): Promise<void> {
    await Promise.all(agents.map((agent) => consume(agent, spec.name, spec.pattern, { prefetch: 1 })));
    const homes = [...node.shards[0].table.all()].filter(({ notice }) => notice.name === nameOf(spec));
    assert.deepEqual(
      homes.map(({ slot }) => slot),
      [2],
    );
    await assured(agents[0], spec.pattern, 'one', 'two');
    assert.deepEqual(agents.flatMap(({ sink }) => sink.texts).sort(), ['one', 'two']);
  }

  it('is sent there, if it is a shard', async () => {
    const node = await cluster.add('a', 3, settingsOf('a'));
    await cluster.run();
    node.killGateway();
    overlookLastShard(node.shards[0].exchange);
    await assertOneHome(node, [open(node, 0, 'first'), open(node, 2, 'second')], disputed[0]);
  });

  it('is sent there, if it is the gateway', async () => {
    const node = await cluster.add('a', 3, settingsOf('a'));
    await cluster.run();
    overlookLastShard(node.gateway.exchange);
    await assertOneHome(node, [open(node, 0, 'first'), open(node, 2, 'second')], disputed[0]);
  });

  it('is sent there, if it asks for agents of another node', async () => {
    const node = await cluster.add('a', 3, settingsOf('a'));
    const other = await cluster.add('b', 2, {});
    cluster.link('a', 'b');
    await cluster.run();
    overlookLastShard(node.gateway.exchange);
    await assertOneHome(node, [open(other, 0, 'first'), open(other, 1, 'second')], disputed[0]);
  });
});
