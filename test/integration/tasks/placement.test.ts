/** The agents of a busy capability gather on the shard of its mailbox, and that load starts no further shard. */
import assert from 'node:assert/strict';
import type { Agent } from '../../../lib/client/index.js';
import type { BrokerConfig } from '../../../lib/config/index.js';
import type { TaskEventKind } from '../../../lib/wire/task.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { MAILBOXES_PER_SHARD } from '../../../shards/stored/mailboxes/home-choice.js';
import { HomeSlots } from '../../../shards/stored/mailboxes/home-slots.js';
import { JsonClient } from '../../support/json-client.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, fetchPage, join, metric, nameOn, startBroker } from '../broker/node.js';
import { type JsonTaskAnswer, succeed } from './raw-callers.js';

const SHARDS = 4;
const IN_FLIGHT = 64;

describe('agents of a busy capability (long)', () => {
  let node: RunningNode;
  let isOn: boolean;
  let loops: Promise<void>[];
  let jsonClients: JsonClient[];
  /** The number of tasks that were asked for, and the input of each run of a handler. */
  let asked: number;
  let runs: number[];
  /** Events that no agent should see. */
  let troubles: string[];

  async function start(config: Partial<BrokerConfig>): Promise<void> {
    node = await startBroker({ shards: SHARDS, dataDir: tempDir('placement'), ...config }, { cores: SHARDS });
  }

  beforeEach(() => {
    [isOn, loops, jsonClients, asked, runs, troubles] = [true, [], [], 0, [], []];
  });
  afterEach(async () => {
    isOn = false;
    await Promise.allSettled(loops);
    for (const client of jsonClients) client.end();
    await closeAgents();
    await node.stop();
  });

  async function joinOn(slot: number, name: string): Promise<Agent> {
    const agent = await join(node.url, nameOn(slot, name, SHARDS));
    for (const event of ['error', 'disconnect'] as const)
      agent.on(event, (what: object) => troubles.push(`${agent.agentId}: ${event} ${JSON.stringify(what)}`));
    return agent;
  }

  async function joinJsonOn(slot: number, name: string, capabilities: string[] = []): Promise<JsonClient> {
    const client = await JsonClient.joinAs(node.url, nameOn(slot, name, SHARDS), capabilities);
    jsonClients.push(client);
    return client;
  }

  async function work(worker: Agent, capability: string): Promise<void> {
    await worker.work(capability, (task) => ({ n: runs[runs.push(task.json()) - 1] }), {
      concurrency: IN_FLIGHT,
    });
  }

  function keepAsking(inFlight: number, ask: (n: number) => Promise<unknown>): void {
    const loop = async (): Promise<void> => {
      while (isOn) {
        const n = asked++;
        assert.deepEqual(await ask(n), { n });
      }
    };
    loops.push(...Array.from({ length: inFlight }, loop));
  }

  function keepAskingAs(asker: Agent, capability: string): void {
    keepAsking(IN_FLIGHT, async (n) => (await (await asker.task({ capability }, n)).result()).json());
  }

  /** Lets the load run for this many more tasks, and checks that each task has run exactly once. */
  async function finish(more: number): Promise<void> {
    const end = asked + more;
    await Promise.race([until('further tasks', () => asked >= end), ...loops]);
    isOn = false;
    await Promise.all(loops);
    assert.deepEqual([runs.length, new Set(runs).size, troubles], [asked, asked, []]);
  }

  async function shardsByAgent(): Promise<string> {
    const { records } = JSON.parse((await fetchPage(node, '/v1/agents')).body);
    const found: { agentId: string; shard: number }[] = records;
    return found
      .map(({ agentId, shard }) => `${agentId.split('-')[0]} ${shard}`)
      .sort()
      .join(', ');
  }

  async function untilPlaced(expected: string): Promise<void> {
    let seen = '';
    const isPlaced = async (): Promise<boolean> => {
      seen = await shardsByAgent();
      return seen === expected;
    };
    await Promise.race([until(() => `${expected} (seen: ${seen})`, isPlaced), ...loops]);
  }

  function capabilityOn(slot: number): string {
    const homes = new HomeSlots(SHARDS);
    for (let number = 0; ; number++) if (homes.ofName(`capability:c${number}`) === slot) return `c${number}`;
  }

  it('move to its shard once, in both protocols, and no task is lost or repeated', async () => {
    await start({ minShards: SHARDS });
    const capability = capabilityOn(3);
    await joinOn(1, 'idle');
    await work(await joinOn(0, 'worker'), capability);
    const jsonWorker = await joinJsonOn(1, 'jsonWorker', [capability]);
    jsonWorker.onMessage = (job) => {
      const n = job.data as number;
      const task = (job as JsonTaskAnswer).task.address;
      runs.push(n);
      jsonWorker.send({ op: 'step', task, run: `${n}`, kind: 'begin', ref: 1 });
    };
    // A handover repeats each call that has no answer yet, and a `begin` that is repeated after `done` is refused.
    jsonWorker.socket.on('message', () => {
      const { kind, task, run } = jsonWorker.received.at(-1) as JsonTaskAnswer & { kind?: TaskEventKind };
      if (kind === 'begin')
        jsonWorker.send({
          op: 'step',
          task: task.address,
          run,
          seq: 1,
          kind: 'done',
          data: { n: Number(run) },
        });
    });
    await jsonWorker.ask({ op: 'subscribe', capability, prefetch: IN_FLIGHT }, 'consuming');
    const jsonAsker = await joinJsonOn(2, 'jsonAsker');
    keepAskingAs(await joinOn(1, 'asker'), capability);
    keepAsking(8, async (n) => {
      let answer = await succeed(jsonAsker, { op: 'task', to: { capability }, id: `json-${n}`, data: n });
      while (answer.steps?.at(-1)?.kind !== 'done')
        answer = await succeed(jsonAsker, {
          op: 'read',
          task: answer.task.address,
          after: answer.steps ? answer.after : 0,
          wait: 10_000,
        });
      return answer.steps.at(-1)!.data;
    });
    await untilPlaced('asker 3, idle 1, jsonAsker 3, jsonWorker 3, worker 3');
    await finish(500);
    assert.deepEqual([jsonAsker.errors, jsonWorker.errors], [[], []]);
    assert.equal(await metric(node, 'flowbus_handovers_total'), 4);
  });

  it('move to its shard if that is not active, and stay there when the others are spread', async () => {
    await start({ minShards: 1 });
    const worker = await joinOn(0, 'worker');
    await joinOn(1, 'idle');
    for (let number = 0; number < MAILBOXES_PER_SHARD; number++) await work(worker, `unused${number}`);
    const capability = capabilityOn(1);
    await work(worker, capability);
    keepAskingAs(await joinOn(0, 'asker'), capability);
    await untilPlaced('asker 1, idle 0, worker 1');
    assert.equal(node.activeShards, 1);
    const response = await fetch(`${node.url.replace('ws', 'http')}/v1/recovery/scale?shards=2`, {
      method: 'POST',
    });
    assert.ok(response.ok, await response.text());
    await untilPlaced('asker 1, idle 1, worker 1');
    await finish(500);
    assert.equal(await metric(node, 'flowbus_handovers_total'), 3);
  });

  it('start no second shard, but those of two capabilities do', async () => {
    await start({ minShards: 1 });
    const [asker, worker] = [await joinOn(1, 'asker'), await joinOn(2, 'worker')];
    await work(worker, 'first');
    await work(worker, 'second');
    keepAskingAs(asker, 'first');
    // A shard with two connections is slow to ask for help. The third comes late, because hellos are a load too.
    await until('the first results', () => asked > 2 * IN_FLIGHT);
    await joinOn(3, 'idle');
    // Any other load has its second shard after a fraction of this work.
    const used = (): Promise<number> => metric(node, 'flowbus_cpu_seconds_total');
    const before = await used();
    await until('three seconds of work', async () => (await used()) > before + 3);
    assert.deepEqual([node.processes().length, node.activeShards], [1, 1]);
    keepAskingAs(asker, 'second');
    await until('a second shard', () => node.activeShards > 1);
    await finish(200);
  });
});
