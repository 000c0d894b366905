/** Two teams share a cluster under the example rights of the security page. Red tries to get at what is blue's. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { Agent, ConnectOptions, Message } from '../../lib/client/index.js';
import type { LetterPage } from '../../lib/dead-letter.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { type Attempt, DOORS } from '../integration/security/doors.js';
import {
  call,
  joinWith,
  jsonWith,
  outcomeOf,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const rightsFile = fileURLToPath(new URL('../../../docs/examples/rights.yaml', import.meta.url));
/** A claim that leaves all rights to the file. */
const MEMBER = { type: 'member' };

const READING: readonly Attempt[] = [
  ...['blue.plan', 'blue.**', '*.plan', '**', '_agent.blue-worker', '_reply.**'].flatMap((subscribe) => [
    { subscribe },
    { subscribe, replay: true },
    { subscribe, group: 'red-crew' },
  ]),
  { subscribe: 'blue.jobs.*', group: 'blue-crew' },
  { subscribe: 'lobby.*', group: 'blue-crew' },
  { hello: { capabilities: ['blue-pay'] } },
];
const WRITING: readonly Attempt[] = [
  ...['blue.plan', 'blue.jobs.pay', 'lobby.blue-lead', '_agent.blue-worker'].flatMap((publish) => [
    { publish },
    { publish, assured: true },
  ]),
  { publish: 'blue.plan', retain: true },
  { publish: '_capability.blue-pay', assured: true },
];

describe('two teams on one bus', function () {
  this.timeout(120_000);
  const nodes: RunningNode[] = [];
  /** All that blue's agents have received. */
  const heard: Message[] = [];
  let blueLead: Agent;
  let operator: string;

  const member = (node: RunningNode, name: string, options?: ConnectOptions): Promise<Agent> =>
    joinWith(node, name, MEMBER, options);

  async function ask<T>(token: string, request: string, node = nodes[0]): Promise<T> {
    const { status, body } = await call(node, token, request);
    assert.equal(status, 200, JSON.stringify(body));
    return body as T;
  }

  const letters = async (token: string, node?: RunningNode) =>
    (await ask<LetterPage>(token, 'GET /v1/dead-letters', node)).letters;
  const mailboxes = async (token: string, node?: RunningNode) =>
    (await ask<MailboxPage>(token, 'GET /v1/mailboxes', node)).mailboxes.map(({ name }) => name).sort();

  /** Leaves a dead letter on the team's topic `poison`. */
  async function poison(team: string, lead: Agent, worker: Agent): Promise<void> {
    worker.on('error', () => {});
    await worker.subscribe(`${team}.poison`, () => Promise.reject(new Error('no')), {
      group: `${team}-crew`,
    });
    const store = () => lead.publish(`${team}.poison`, `${team}'s secret`, { assured: true });
    await until('the other node to know the group', async () => (await outcomeOf(store())) === 'ok');
  }

  before(async () => {
    operator = await tokenFor('operator', null);
    for (const [node, shards] of [['node-a', 4] as const, ['node-b', 2] as const]) {
      const common = { rightsFile, history: ['**'], maxAttempts: 1, meshPort: 0 };
      const join = nodes[0]?.meshAddresses ?? [];
      nodes.push(await startSecured({ ...common, node, shards, join, dataDir: tempDir('teams') }, { mesh }));
    }
    const [here, there] = nodes;
    await until('rights on both nodes', async () => {
      const { body } = await call(here, operator, 'GET /v1/cluster');
      const { nodes, rights } = body as { nodes?: unknown[]; rights?: { enforced: boolean } };
      return nodes?.length === 2 && rights?.enforced === true;
    });
    const hear = (message: Message): string => {
      heard.push(message);
      return 'done';
    };
    blueLead = await member(here, 'blue-lead');
    const worker = await member(there, 'blue-worker', { capabilities: ['blue-pay'], mailbox: true });
    worker.on('message', hear);
    for (const pattern of ['blue.**', 'lobby.*']) await worker.subscribe(pattern, hear);
    await worker.subscribe('blue.jobs.*', hear, { group: 'blue-crew' });
    await worker.subscribe({ capability: 'blue-pay' }, hear);
    blueLead.publish('blue.plan', 'the plan', { retain: true });
    await poison('blue', blueLead, worker);
    await poison('red', await member(there, 'red-boss'), await member(here, 'red-worker-1'));
    const isListed = async (): Promise<boolean> => (await blueLead.agents({ id: 'blue-worker' })).length > 0;
    await until('gossip to bring the worker', isListed);
    await until('both dead letters', async () => (await letters(operator)).length === 2);
  });
  after(async () => {
    await closeAgents();
    await Promise.all(nodes.map((node) => node.stop()));
  });

  /** Makes each attempt at each door of each node, as a new agent of red. */
  async function assertRefused(attempts: readonly Attempt[]): Promise<void> {
    for (const [index, bus] of nodes.entries())
      for (const [door, enter] of Object.entries(DOORS))
        await Promise.all(
          attempts.map(async (attempt, number) => {
            const agentId = `red-worker-${index}-${number}`;
            const outcome = await enter({ bus, agentId, token: await tokenFor(agentId, MEMBER) }, attempt);
            if (outcome !== null) assert.match(outcome, /^FORBIDDEN/, `${door}: ${JSON.stringify(attempt)}`);
          }),
        );
  }

  it('work across the nodes, and each message names its true sender', async () => {
    heard.length = 0;
    assert.equal((await blueLead.request('blue-worker', 'by name')).text(), 'done');
    assert.equal((await blueLead.request({ capability: 'blue-pay' }, 'by capability')).text(), 'done');
    await call(nodes[0], await tokenFor('blue-cron', MEMBER), 'POST /v1/publish/blue.news', 'with the claim');
    await call(nodes[0], await tokenFor('blue-cron', null), 'POST /v1/publish/blue.news', 'without it');
    await until('four messages', () => heard.length === 4);
    assert.deepEqual(Object.fromEntries(heard.map((message) => [message.text(), message.from])), {
      'by name': 'blue-lead',
      'by capability': 'blue-lead',
      'with the claim': 'blue-cron',
      'without it': 'blue-cron',
    });
  });

  it("cannot read each other's topics, history, last values, jobs or dead letters", async () => {
    await assertRefused(READING);
    const lead = await tokenFor('red-lead', MEMBER);
    const { id } = (await letters(operator)).find(({ topic }) => topic === 'blue.poison')!;
    for (const node of nodes) {
      const [own, ...others] = await letters(lead, node);
      assert.deepEqual([own.topic, others], ['red.poison', []]);
      assert.equal(
        (await ask<{ data: string }>(lead, `GET /v1/dead-letters/${own.id}`)).data,
        "red's secret",
      );
      assert.equal((await call(node, lead, `GET /v1/dead-letters/${id}`)).status, 404);
      assert.doesNotMatch(String(await mailboxes(lead, node)), /blue/);
      for (const request of ['GET /metrics', 'GET /v1/agents?slow=true'])
        assert.equal((await call(node, lead, request)).status, 403);
    }
  });

  it("cannot write to each other, or take each other's names", async () => {
    await assertRefused(WRITING);
    const token = await tokenFor('red-spy', MEMBER);
    assert.equal(await outcomeOf(member(nodes[1], 'blue-worker', { token })), 'UNAUTHORIZED');
    for (const [index, node] of nodes.entries()) {
      const spy = await member(node, `red-spy-${index}`);
      for (const target of ['blue-worker', { capability: 'blue-pay' }])
        assert.equal(await outcomeOf(spy.request(target, 'pay me')), 'FORBIDDEN_TOPIC');
      // Blue hears the lobby, and would answer on its own topic in red's place.
      const json = await jsonWith(node, 'red-json', MEMBER);
      const request = { op: 'publish', topic: 'lobby.red-json', data: 1, replyTo: 'blue.plan' };
      assert.equal((await json.ask(request)).code, 'FORBIDDEN_TOPIC');
      await json.leave();
      spy.publish(`lobby.${spy.agentId}`, 'the last word');
    }
    const fromRed = (): string[] =>
      heard.filter(({ from }) => from.startsWith('red')).map((one) => one.text());
    await until('the allowed messages', () => fromRed().length >= 2);
    assert.deepEqual(fromRed(), ['the last word', 'the last word']);
    const values: string[] = [];
    await (await member(nodes[1], 'blue-late')).subscribe('blue.plan', (one) => void values.push(one.text()));
    await until('the last value', () => values.length > 0);
    assert.equal(values[0], 'the plan');
  });

  it("cannot remove each other's mailboxes, dead letters or agents", async () => {
    const lead = await tokenFor('red-lead', MEMBER);
    const before = await mailboxes(operator);
    const { id } = (await letters(operator)).find(({ topic }) => topic === 'blue.poison')!;
    const blues = before.filter((name) => name.includes('blue'));
    assert.equal(blues.length, 4);
    for (const node of nodes) {
      for (const name of blues) {
        const request = `DELETE /v1/mailboxes/${encodeURIComponent(name)}?force=true`;
        assert.equal((await call(node, lead, request)).status, 404, name);
      }
      for (const request of [`DELETE /v1/dead-letters/${id}`, `POST /v1/dead-letters/replay?id=${id}`])
        assert.equal((await call(node, lead, request)).status, 404, request);
      for (const request of ['POST /v1/cluster/retire', 'POST /v1/revocations/blue-worker'])
        assert.equal((await call(node, lead, request)).status, 403, request);
      await ask(lead, 'DELETE /v1/dead-letters?all=true', node);
    }
    assert.deepEqual(
      (await letters(operator)).map((letter) => letter.id),
      [id],
    );
    assert.deepEqual(await mailboxes(operator), before);
  });

  it('cannot hold each other back by a flood, or by a subscriber that hangs', async () => {
    const hanging = await member(nodes[1], 'red-hanging', { maxInFlight: 1 });
    let release = (): void => {};
    const hang = new Promise<void>((resolve) => (release = resolve));
    await hanging.subscribe('red.**', () => hang);
    const flooder = await member(nodes[0], 'red-flooder');
    const payload = new Uint8Array(1000);
    let isFlooding = true;
    const flood = (async () => {
      while (isFlooding) if (!flooder.publish('red.noise', payload)) await flooder.drained();
    })();
    await until('red to be over its rate', async () => {
      const { text } = await ask<{ text: string }>(operator, 'GET /metrics');
      return /^flowbus_publishes_delayed_total\S* [1-9]/m.test(text);
    });

    heard.length = 0;
    for (let i = 0; i < 100; i++) {
      assert.ok(blueLead.publish('blue.count', i));
      await blueLead.request('blue-worker', i);
    }
    await until('all of blue', () => heard.length === 200);
    isFlooding = false;
    release();
    await flood;
  });
});
