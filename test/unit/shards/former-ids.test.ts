import assert from 'node:assert/strict';
import { FormerIds, originOf, rangeOf } from '../../../shards/live/routing/former-ids.js';
import { Placement } from '../../../shards/live/routing/placement.js';
import type { Session } from '../../../shards/live/routing/session.js';
import type { Movable, MovedAgent } from '../../../shards/serving/handover/movable.js';
import { frameOf, type Node, Reader } from './cluster.js';
import { answered, cluster, eachWithCluster, settingsOf } from './serving/cluster/mailbox-cluster.js';
import { publishFrames } from './wires.js';

const SHARDS = 3;
/** More than one message of ids. */
const TOPICS = 450;

/** An agent that belongs on shard 2 of three, and on shard 1 of two or shard 0 of one. */
class Traveller extends Reader implements Movable {
  readonly canMove = true;
  readonly #node: Node;
  session: Session;
  slot: number;
  onFreeze = (): void => {};

  constructor(node: Node, name: string, slot: number) {
    super();
    const [ofTwo, ofThree] = [Placement.over(2), Placement.over(3)];
    let agentId = name;
    for (let i = 0; ofTwo.place(agentId) !== 1 || ofThree.place(agentId) !== 2; i++) agentId = `${name}-${i}`;
    this.#node = node;
    this.slot = slot;
    this.session = node.agentWith(this, agentId, slot).session;
  }

  freeze(): void {
    this.onFreeze();
  }

  async handOver(slot: number, agent: MovedAgent): Promise<void> {
    const { arrivals } = this.#node.shards[slot];
    this.slot = slot;
    this.session = arrivals.expecting(agent)!;
    arrivals.takeOver(this.session, this, agent);
  }

  /** Resolves with the number of agents that had to stay. */
  async move(active: number): Promise<number> {
    const left = await answered(this.#node.shards[this.slot].departures.rebalance(active));
    await cluster.run();
    return left;
  }

  /** Publishes the topic's name by its id, and returns the codes of the refusals. */
  publish(id: number, topic: string): string[] {
    const { number, text } = this.session.sender;
    const shard = this.#node.shards[this.slot];
    shard.exchange.tick();
    return publishFrames(shard, this.session, frameOf(id, topic, number, text, 2, topic)).map(
      ({ code }) => code,
    );
  }

  leave(): void {
    this.#node.shards[this.slot].sessions.end(this.session, null, '');
  }
}

describe('the topic ids of former shards', () => {
  eachWithCluster();
  let node: Node;

  beforeEach(async () => {
    node = await cluster.add('a', SHARDS, settingsOf('a'));
    await cluster.run();
  });

  function idOn(slot: number, topic: string): number {
    const { exchange } = node.shards[slot];
    return exchange.idOf(exchange.topic(topic)!)!.id;
  }

  /** Gives out an id for each of many jobs, and returns the last one. */
  function idsOn(slot: number, prefix: string): [id: number, topic: string] {
    for (let i = 1; i < TOPICS; i++) idOn(slot, `${prefix}.${i}`);
    return [idOn(slot, `${prefix}.last`), `${prefix}.last`];
  }

  /** How many former ids each shard has after five seconds of checks. */
  async function kept(): Promise<number[]> {
    for (let i = 0; i < 20; i++) for (const { arrivals } of node.shards) arrivals.check();
    await cluster.run();
    return node.shards.map(({ exchange }) => exchange.topicIds.former.size);
  }

  it('work on every later shard of an agent, and are freed behind it', async () => {
    const agent = new Traveller(node, 'agent', 0);
    const ids = [idsOn(0, 'first')];
    agent.onFreeze = () => ids.push([idOn(agent.slot, `late.${ids.length}`), `late.${ids.length}`]);
    assert.equal(await agent.move(2), 0);
    ids.push(idsOn(1, 'second'));
    assert.equal(await agent.move(3), 0);
    assert.deepEqual(await kept(), [0, 0, 2 * TOPICS + 2]);
    assert.equal(await agent.move(1), 0);
    assert.deepEqual(await kept(), [TOPICS + 2, 0, 0]);

    const { sink } = node.agent('listener', 0, ['*.*']);
    assert.deepEqual(
      ids.flatMap(([id, topic]) => agent.publish(id, topic)),
      [],
    );
    await cluster.run();
    assert.deepEqual(
      sink.got.map(({ topic }) => topic),
      ['first.last', 'late.1', 'second.last', 'late.3', 'late.4'],
    );
  });

  it('are kept once for all agents, until the last one has left', async () => {
    const [one, two] = ['one', 'two'].map((name) => new Traveller(node, name, 1));
    const [id, topic] = idsOn(1, 'task');
    await one.move(1);
    one.leave();
    assert.deepEqual(await kept(), [TOPICS, 0, 0]);
    assert.deepEqual([two.slot, two.publish(id, topic)], [0, []]);
    two.leave();
    assert.deepEqual(await kept(), [0, 0, 0]);
  });

  it('are bounded, and handovers go on once their agents have left', async () => {
    const stayers: Traveller[] = [];
    for (let restarts = 0; restarts <= 2 * SHARDS; restarts++) {
      node.killShard(1);
      await cluster.run();
      await node.restartShard(1);
      await cluster.run();
      idOn(1, 'task');
      stayers.push(new Traveller(node, `agent${restarts}`, 1));
      assert.equal(await stayers[restarts].move(1), restarts < 2 * SHARDS ? 0 : 1);
    }
    stayers[0].leave();
    await kept();
    assert.equal(await stayers.at(-1)!.move(1), 0);
  });
});

describe('FormerIds', () => {
  it('refuses a process whose ids look like those of another, 32 restarts later', () => {
    const former = new FormerIds(originOf(0, 33));
    const user = { ended: false };
    former.keep(user, [originOf(1, 1)]);
    assert.equal(rangeOf(originOf(1, 33)), rangeOf(originOf(1, 1)));
    assert.deepEqual(
      [originOf(1, 1), originOf(1, 2), originOf(1, 33), originOf(0, 1)].map((one) => former.admits([one], 9)),
      [true, true, false, false],
    );
    user.ended = true;
    Array.from(former.sweep());
    assert.ok(former.admits([originOf(1, 33)], 9));
  });
});
