/** One event can concern a whole fleet. A worker must not serve all of it in one cycle. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { LANE_NORMAL } from '../../../../../lib/wire/frame.js';
import { Chores } from '../../../../../shards/base/queues/chores.js';
import { Holds } from '../../../../../shards/live/routing/holds.js';
import type { Peer } from '../../../../../shards/live/routing/peer.js';
import { Sleepers } from '../../../../../shards/live/routing/sleepers.js';
import type { Node } from '../../cluster.js';
import { FakeClient, unhurried } from '../../fake-client.js';
import { spec } from '../../two-shards.js';
import { answered, begin, cluster, eachWithCluster, groupOn, open } from './mailbox-cluster.js';

const MANY = 400;
const NAMES = Array.from({ length: MANY }, (_, i) => `agent-${i}`);

/** Runs the cluster until `count` has risen from 0 to MANY, and fails if one step does half of that. */
async function assertSpread(count: () => number): Promise<void> {
  const deadline = performance.now() + 20_000;
  for (let before = 0; before < MANY; await cluster.step()) {
    assert.ok(performance.now() < deadline, `stuck at ${before}`);
    assert.ok(count() - before < MANY / 2, `${count() - before} in one step`);
    before = count();
  }
  await cluster.run();
  assert.equal(count(), MANY);
}

describe('a burst of work takes several cycles', () => {
  let a: Node;
  let b: Node;

  eachWithCluster();
  beforeEach(async () => {
    [a, b] = await begin('a', 'b');
  });
  afterEach(() => mock.reset());

  const fleet = () => NAMES.map((name) => open(a, 0, name).session);
  const onlineAt = ({ gateway }: Node) =>
    NAMES.filter((name) => gateway.agents.directory.get(name)?.state === 'online').length;

  async function jsonClient() {
    const context = unhurried(a.shards[0]);
    const client = FakeClient.json(context);
    const send = (operation: object) => client.receive(Buffer.from(JSON.stringify(operation)), false);
    send({ op: 'hello', agentId: 'json' });
    await cluster.run();
    client.texts.length = 0;
    return { context, send, texts: client.texts };
  }

  it('when a node learns the agents of another, and is not ready before it knows all', async () => {
    cluster.cut('a', 'b');
    fleet();
    await cluster.run();
    cluster.link('a', 'b');
    await assertSpread(() => {
      assert.ok(onlineAt(b) === MANY || !b.gateway.knowsCluster);
      return onlineAt(b);
    });
    assert.ok(b.gateway.knowsCluster);
  });

  it('when a node is lost, and a fleet hears of each of its agents', async () => {
    for (const name of NAMES) a.agent(name, 0, ['system.agent.*.offline']);
    for (let i = 0; i < 20; i++) b.agent(`far-${i}`, 0);
    await cluster.run();
    const events = mock.method(a.shards[0].exchange, 'deliver').mock;
    a.shards[0].sessions.presence.nodeGone('b');
    assert.ok(events.callCount() <= 3);
    await cluster.run();
    assert.equal(events.callCount(), 20);
  });

  it('when a link or a worker is lost with messages on their way', async () => {
    const { session } = a.agent('publisher', 0);
    a.agent('near', 1, ['news']);
    b.agent('far', 0, ['news']);
    await cluster.run();
    a.wires.full.add(1);
    cluster.way('a', 'b').stuck = true;
    for (const name of NAMES) a.publish(0, session, 'news', LANE_NORMAL, [name]);
    await cluster.run();
    const drops = [a.shards[0], a.gateway].map(
      ({ exchange }) => mock.method(exchange.traffic, 'dropped').mock,
    );
    const counts = () => drops.map(({ calls }) => calls.reduce((sum, call) => sum + call.arguments[3], 0));
    a.killShard(1);
    cluster.cut('a', 'b');
    assert.ok(Math.max(...counts()) < MANY / 2);
    await cluster.run();
    assert.ok(Math.min(...counts()) >= MANY);
  });

  it('when the holds on a fleet end, and a new hold outlasts the old one', async () => {
    const sessions = fleet();
    const again = open(a, 0, 'again').session;
    const holds = new Holds(a.shards[0].exchange);
    for (const { sender } of [...sessions, again]) holds.add(sender, 'news');
    holds.releaseAll();
    holds.add(again.sender, 'news');
    await assertSpread(() => sessions.filter(({ credit }) => !credit.holds.has('news')).length);
    assert.ok(again.credit.holds.has('news'));
  });

  it("when a JSON client's hold ends, and its messages keep their order", async () => {
    const { sink } = a.agent('reader', 0, ['news']);
    const { context, send } = await jsonClient();
    const { credit } = [...context.sessions.all()].find(({ agent }) => agent.agentId === 'json')!;
    const publish = (data: string) => send({ op: 'publish', topic: 'news', data });
    credit.hold('news');
    NAMES.slice(0, -1).forEach(publish);
    let published = 0;
    context.scheduler.isSpent = () => ++published % 10 === 0;
    credit.unhold('news');
    await cluster.step();
    credit.hold('news');
    await cluster.run();
    assert.equal(sink.heard.length, 10);
    credit.unhold('news');
    publish(NAMES.at(-1)!);
    await assertSpread(() => sink.heard.length);
    assert.deepEqual(sink.heard.join().match(/agent-\d+/g), NAMES);
  });

  it("when a JSON client's requests time out", async () => {
    a.agent('mute', 0);
    const { send, texts } = await jsonClient();
    for (let ref = 1; ref <= MANY; ref++) send({ op: 'request', to: 'mute', data: 0, ref, timeout: 1 });
    await assertSpread(() => texts.filter((text) => text.includes('"TIMEOUT"')).length);
  });

  it('when a fleet follows its mailbox to a restarted shard', async () => {
    const { name, topic } = await groupOn('b', open(b, 0, 'founder'));
    const pattern = topic.replace('.x', '.*');
    await answered(
      Promise.all(fleet().map((one) => a.shards[0].consuming.consume(one, spec(one, 'g', pattern)))),
    );
    const { slot } = b.gateway.mailboxes.table.named(name)!;
    b.killShard(slot);
    await cluster.run();
    await b.restartShard(slot);
    const { mailbox } = b.shards[slot].table.named(name)!.home!;
    await assertSpread(() => mailbox.consumers.filter((one) => one.name !== 'founder').length);
  });

  it('when the requests of a fleet fail with the worker that they await', async () => {
    let refused = 0;
    for (const one of fleet())
      a.shards[0].consuming.consume(one, spec(one, 'g', 'job')).catch(() => refused++);
    a.killGateway();
    await assertSpread(() => refused);
  });

  it('when a shard wakes, and a later request stays behind those that waited', async () => {
    const sleepers = new Sleepers([0], [{ up: true } as Peer], new Chores());
    const served: string[] = [];
    const ask = (name: string) => sleepers.whenAwake(0, () => served.push(name));
    NAMES.slice(0, -1).forEach(ask);
    sleepers.greeted(0);
    sleepers.ready(0);
    ask(NAMES.at(-1)!);
    await assertSpread(() => served.length);
    assert.deepEqual(served, NAMES);
  });
});
