/** Work goes to agents that are free, on four shards. */
import assert from 'node:assert/strict';
import type { Agent, ConnectOptions, Message } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { SHORT_LEASE } from '../../support/short-times.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, nameOn, startBroker } from './node.js';

const SHARDS = 4;
const SLOTS = [0, 1, 2, 3];

describe('jobs on four shards', () => {
  let dataDir: string;
  let node: RunningNode;
  /** Jobs in the order in which their handlers began. */
  let begun: { by: string; task: string; message: Message }[];
  /** Ends the handlers of jobs. */
  let finish: Map<string, () => void>;
  /** Most jobs that one agent had at a time. */
  let most: number;

  before(async () => {
    dataDir = tempDir('sharing');
    node = await startBroker({ shards: SHARDS, dataDir });
  });
  after(() => node.stop());
  beforeEach(() => {
    begun = [];
    finish = new Map();
    most = 0;
  });
  afterEach(closeAgents);

  async function worker(slot: number, options: ConnectOptions = {}) {
    const agent = await join(node.url, {
      agentId: nameOn(slot, 'worker', SHARDS),
      maxInFlight: 1,
      ...options,
    });
    let busy = 0;
    const work = async (message: Message): Promise<void> => {
      const task = message.text();
      begun.push({ by: agent.agentId, task, message });
      most = Math.max(most, ++busy);
      await new Promise<void>((resolve) => finish.set(task, resolve));
      busy--;
    };
    return { agent, work };
  }

  const tasks = (): string[] => begun.map(({ task }) => task);

  async function done(task: string): Promise<void> {
    await until(task, () => finish.has(task));
    finish.get(task)!();
  }

  it('go to an agent that is free, though all have several skills and do one job at a time', async () => {
    const capabilities = ['ts', 'py', 'go'];
    const agents: Agent[] = [];
    for (const slot of SLOTS) {
      const { agent, work } = await worker(slot, { capabilities, mailbox: true });
      for (const capability of capabilities) await agent.subscribe({ capability }, work);
      await agent.subscribe('review.*', work, { group: 'reviewers' });
      agent.on('message', work);
      agents.push(agent);
    }
    const planner = await join(node.url, 'planner');
    const assured = { assured: true } as const;
    for (const long of ['long1', 'long2', 'long3']) await planner.sendTo({ capability: 'ts' }, long, assured);
    await until('the long ones', () => begun.length === 3);
    for (let i = 0; i < 3; i++) {
      for (const capability of capabilities) {
        await planner.sendTo({ capability }, `${capability}${i}`, assured);
        await done(`${capability}${i}`);
      }
      await planner.publish('review.new', `review${i}`, assured);
      await done(`review${i}`);
    }
    // A busy agent gets its direct message when it has a free slot.
    const { by } = begun[0];
    await planner.send(by, 'letter', assured);
    await planner.sendTo({ capability: 'py' }, 'last', assured);
    await done('last');
    assert.ok(!tasks().includes('letter'));
    await done('long1');
    await done('letter');
    assert.equal(begun.find(({ task }) => task === 'letter')?.by, by);
    for (const long of ['long2', 'long3']) await done(long);
    assert.equal(most, 1);
    assert.ok(begun.every(({ message }) => message.redelivered === 0));
  });

  it('that wait in one agent go to agents that join later', async () => {
    const planner = await join(node.url, 'planner');
    const options = { group: 'crew', prefetch: 50 };
    const first = await worker(0);
    await first.agent.subscribe('job.*', first.work, options);
    const all = Array.from({ length: 20 }, (_, i) => `job${i}`);
    for (const job of all) await planner.publish('job.new', job, { assured: true });
    await until('the first', () => begun.length === 1);
    for (const slot of [1, 2, 3]) {
      const { agent, work } = await worker(slot);
      await agent.subscribe('job.*', work, options);
    }
    await until('one for each', () => begun.length === 4);
    assert.equal(new Set(begun.map(({ by }) => by)).size, 4);
    await until('all', () => {
      for (const end of finish.values()) end();
      return begun.length === all.length;
    });
    assert.deepEqual(tasks().sort(), all.sort());
    assert.equal(most, 1);
    assert.ok(begun.every(({ message }) => message.redelivered === 0));
  });

  it('signal their worker to stop when it has lost them (long)', async () => {
    const planner = await join(node.url, 'planner');
    const { agent, work } = await worker(1);
    await agent.subscribe('slow.*', work, { group: 'slow', lease: SHORT_LEASE, retryBase: 1, retryCap: 1 });
    await planner.publish('slow.new', 'slow', { assured: true });
    await until('it', () => begun.length === 1);
    const { signal } = begun[0].message;
    assert.equal(signal.aborted, false);
    await until('the end of the lease', () => signal.aborted);
  });
});
