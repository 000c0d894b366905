/** A cluster of the last release is upgraded node by node while agents with its SDK and with today's are at work. */
import assert from 'node:assert/strict';
import { type Agent, connect, type Subscription } from '../../lib/client/index.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { LAST_VERSION, lastRelease } from './last-release.js';

const NAMES = ['node-a', 'node-b', 'node-c'];
const BURST = 2000;

describe(`a cluster of ${LAST_VERSION} with agents of that release`, function () {
  this.timeout(300_000);

  const runs: Run[] = [];
  const agents: Agent[] = [];
  let dir: string;
  const old = lastRelease();
  beforeEach(() => {
    dir = tempDir('upgrade');
  });
  afterEach(async () => {
    await Promise.all(agents.splice(0).map((agent) => agent.close()));
    await endAll(runs.splice(0));
  });

  it('is upgraded node by node with `replicas: 1`, and its agents miss nothing', () =>
    upgradeAll(['--replicas=1'], 1));

  it('is upgraded node by node with default settings, and then keeps copies', () => upgradeAll([], 2));

  /** The nodes have `replicas` once all are upgraded. */
  async function upgradeAll(flags: readonly string[], replicas: number): Promise<void> {
    const ports = await Promise.all(NAMES.map(freePort));
    const members = NAMES.map((name, i) => {
      const seeds = ports
        .filter((port) => port !== ports[i])
        .flatMap((port) => ['--join', `127.0.0.1:${port}`]);
      const member = new Member(
        dir,
        runs,
        name,
        '--shards',
        '2',
        '--mesh-port',
        `${ports[i]}`,
        ...seeds,
        ...flags,
        '--data-dir',
        name,
      );
      member.program = old.program;
      return member;
    });
    await Promise.all(members.map((member) => member.start()));
    await untilComplete(members);

    // Each node has one agent per SDK, and all agents hear each other.
    const last = await import(old.sdk);
    const heard = new Map<string, number[]>();
    const subscriptions: Subscription[] = [];
    const away = new Set<Agent>();
    for (const [i, { url }] of members.entries()) {
      for (const [sdk, open] of [
        ['last', last.connect],
        ['today', connect],
      ] as const) {
        const agent: Agent = await open(url, {
          agentId: `${sdk}-${i}`,
          reconnect: { minDelay: 50, maxDelay: 200 },
        });
        agents.push(agent);
        agent.on('disconnect', () => away.add(agent)).on('reconnect', () => away.delete(agent));
        const subscription = await agent.subscribe('talk.*', (message) => {
          const key = `${message.from} to ${agent.agentId}`;
          heard.set(key, [...(heard.get(key) ?? []), message.json<number>()]);
        });
        subscriptions.push(subscription);
      }
    }
    const talk = async (): Promise<void> => {
      // The directory lists an agent before its subscription is back, and other nodes learn of that later still.
      await until('the reconnects', () => away.size === 0);
      await Promise.all(subscriptions.map((subscription) => subscription.everywhere()));
      heard.clear();
      await Promise.all(
        agents.map(async (agent) => {
          for (let i = 0; i < BURST; i++)
            if (!agent.publish(`talk.${agent.agentId}`, i)) await agent.drained();
        }),
      );
      const wanted = agents.flatMap(({ agentId }) => agents.map((other) => `${other.agentId} to ${agentId}`));
      const lacking = () => wanted.filter((key) => (heard.get(key)?.length ?? 0) < BURST);
      await until(
        () => `all that was said: ${lacking()}`,
        () => lacking().length === 0,
      );
      const expected = Array.from({ length: BURST }, (_, i) => i);
      for (const key of wanted) assert.deepEqual(heard.get(key), expected, key);
    };
    await talk();

    // Work that nobody takes until the end, and work that goes on all the time.
    const [boss, , worker] = agents;
    const done: string[] = [];
    await worker
      .subscribe('later.*', () => {}, { group: 'night' })
      .then((subscription) => subscription.unsubscribe());
    await worker.subscribe('task.*', (message) => void done.push(message.text()), { group: 'day' });
    let isKept = false;
    const watching = await agents[5].subscribe('state.*', () => {
      isKept = true;
    });
    await watching.everywhere();
    boss.publish('state.door', 'open', { retain: true });
    await until('the last value on another node', () => isKept);
    const stored: string[] = [];
    let isOver = false;
    const working = (async () => {
      for (let i = 0; !isOver; i++) {
        const id = `task-${i}`;
        await persist(() => boss.publish('task.new', id, { assured: true, messageId: id }));
        stored.push(id);
        await persist(() => boss.publish('later.new', id, { assured: true, messageId: `later-${i}` }));
      }
    })();

    for (const member of members) {
      const { child } = member.run!;
      child.kill('SIGTERM');
      assert.equal(await member.run!.ended, 0, member.run!.err);
      member.program = undefined;
      await member.start();
      if (member === members.at(-1)) await untilReplicas(members, replicas);
      await untilComplete(members);
      const upgraded = members.slice(0, members.indexOf(member) + 1).map(({ name }) => name);
      await until('the versions of the upgraded nodes alone', async () =>
        (await member.nodes()).every(
          ({ node, version }) => upgraded.includes(node) === (version !== LAST_VERSION),
        ),
      );
      await until('all agents', async () => {
        const here = await agents[0].agents({ online: true });
        return here.length === agents.length;
      });
      await talk();
    }
    isOver = true;
    await working;
    await until('all tasks', () => new Set(done).size === stored.length);

    const late: string[] = [];
    const newcomer = await connect(members[0].url, { agentId: 'newcomer' });
    agents.push(newcomer);
    await newcomer.subscribe('later.*', (message) => void late.push(message.text()), { group: 'night' });
    await until('all that waited', () => new Set(late).size === stored.length);
    const doors: string[] = [];
    await newcomer.subscribe('state.*', (message) => void doors.push(message.text()));
    await until('the last value', () => doors.length > 0);
    assert.deepEqual(doors, ['open']);
  }
});

/** A node that changes its `replicas` restarts its workers, and breaks its connections. */
async function untilReplicas(members: readonly Member[], count: number): Promise<void> {
  await until(`replicas: ${count} on all nodes`, async () => {
    const views = await Promise.all(members.map((member) => member.nodes().catch(() => [])));
    return views.every(
      (nodes) => nodes.filter(({ replicas }) => replicas === count).length === members.length,
    );
  });
}

/** Repeats publishes that are refused while a node is away. */
async function persist(store: () => Promise<unknown>): Promise<void> {
  await until('the message to be stored', () =>
    store().then(
      () => true,
      ({ retriable }) => {
        assert.ok(retriable);
        return false;
      },
    ),
  );
}
