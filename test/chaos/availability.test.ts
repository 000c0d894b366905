/** With default options, no task call and no assured publish fails when a fault hits the home of their mailbox. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { Cluster, FAULTS } from '../../bench/failover/cluster.js';
import { canMount } from '../../bench/failover/disks.js';
import { flowbus, urlsOf } from '../../bench/failover/flowbus.js';
import { type Agent, connect } from '../../lib/client/index.js';
import { until } from '../support/until.js';
import { PATIENT } from './proxied-cluster.js';

const TO = { capability: 'review' };
const LARGE = randomBytes(100_000);
/** Keeps the load light (ms). */
const PACE = 100;

function work(agent: Agent): Promise<unknown> {
  return agent.work(
    TO.capability,
    async (task) => {
      if (task.address === null) return null;
      const draft = await task.step('draft', () => task.text());
      return `${draft} ${await task.ask('good?')}`;
    },
    { durable: true, concurrency: 20 },
  );
}

/** Each kind has a loop of its own, so that the fault meets them all. */
async function callsOf(agent: Agent): Promise<Record<string, () => Promise<unknown>>> {
  const later = () => agent.task(TO, 'later', { delay: 3_600_000 });
  const open = await later();
  return {
    publish: () => agent.sendTo(TO, 'job', { assured: true }),
    large: () => agent.sendTo(TO, LARGE, { assured: true }),
    result: async () => {
      const task = await agent.task(TO, 'draft', { onQuestion: () => 'yes' });
      assert.equal((await task.result()).text(), 'draft yes');
    },
    cancel: async () => (await later()).cancel(),
    read: () => open.refresh(),
    note: () => open.send('note'),
    list: async () => assert.equal((await agent.tasks({ id: open.id })).tasks.length, 1),
    schedules: () => agent.schedules(),
  };
}

describe('Agents with default options on each of three nodes', function () {
  this.timeout(240_000);
  const agents: Agent[] = [];
  let cluster: Cluster;
  let isOver: boolean;

  async function join(url: string): Promise<Agent> {
    const agent = await connect(url);
    agents.push(agent);
    return agent.on('disconnect', () => {});
  }

  afterEach(async function () {
    isOver = true;
    if (this.currentTest?.isFailed()) console.log(cluster.logs);
    await Promise.all([...agents.splice(0).map((agent) => agent.close()), cluster.stop()]);
  });

  for (const fault of FAULTS)
    it(`fail no call through the fault ${fault}`, async function () {
      if (fault === 'full-disk' && !canMount()) this.skip();
      isOver = false;
      cluster = new Cluster(flowbus(['--shards=1', '--announce=auto']), fault);
      await cluster.start();
      const urls = await urlsOf(cluster);
      const founder = await join(urls[0]);
      await work(founder);
      await founder.close();
      const home = await cluster.leader();
      // The only worker must leave the faulty node too.
      await work(await join(urls[home]));

      const failures = new Set<string>();
      const rounds = new Map<string, number>();
      const repeat = async (name: string, call: () => Promise<unknown>): Promise<void> => {
        for (rounds.set(name, 0); !isOver; await sleep(PACE)) {
          await call().catch(({ code, message }) => failures.add(`${name}: ${code} ${message}`));
          rounds.set(name, rounds.get(name)! + 1);
        }
      };
      const twoMoreRounds = (): Promise<unknown> => {
        for (const name of rounds.keys()) rounds.set(name, 0);
        const behind = () => [...rounds].flatMap(([name, count]) => (count < 2 ? name : []));
        return until(
          () => `the calls ${behind()}`,
          () => behind().length === 0,
          PATIENT,
        );
      };
      const loops: Promise<void>[] = [];
      for (const [node, url] of urls.entries())
        for (const [name, call] of Object.entries(await callsOf(await join(url))))
          loops.push(repeat(`${name} at ${node === home ? 'the home' : node}`, call));

      await twoMoreRounds();
      await cluster.hit(await cluster.leader());
      await twoMoreRounds();
      isOver = true;
      await Promise.all(loops);
      assert.deepEqual([...failures], []);
    });
});
