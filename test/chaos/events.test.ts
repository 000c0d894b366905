/** The events of the bus, on two nodes that require tokens. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import type { Agent, SubscribeOptions } from '../../lib/client/index.js';
import type { Grant } from '../../lib/security/grant.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, nameOn } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import {
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  outcomeOf,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { ROOT } from '../manual/project.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const READER: Grant = { admin: 'read' };
const FAILED = '_event.task-failed.**';
const PATIENT = { limit: 30_000 };

type Heard = { topic: string } & Record<string, unknown>;

describe('the events of the bus', function () {
  this.timeout(120_000);
  const file = new ChangingFile({ agents: { filed: READER } });
  const dataDir = tempDir('events');
  let a: RunningNode;
  let b: RunningNode;
  let early: Heard[];
  let names = 0;

  before(async () => {
    const both = { meshPort: 0, history: ['**'], mailboxMessages: 400 };
    const options = { mesh, timing: { roundInterval: 400, forecastInterval: 50 } };
    a = await startSecured({ ...both, node: 'a', minShards: 4, dataDir, rightsFile: file.path }, options);
    early = await listen(await client(a, READER), FAILED);
    b = await startSecured(
      { ...both, node: 'b', shards: 1, dataDir: tempDir('events'), join: a.meshAddresses },
      options,
    );
  });
  afterEach(closeAgents);
  after(() => Promise.all([a.kill(), b.kill()]));

  const client = (node: RunningNode, grant?: Grant) => joinWith(node, `client-${names++}`, grant);

  async function listen(agent: Agent, pattern: string, options?: SubscribeOptions): Promise<Heard[]> {
    const heard: Heard[] = [];
    await agent.subscribe(
      pattern,
      (event) => void heard.push({ topic: event.topic, ...event.json<object>() }),
      options,
    );
    return heard;
  }

  async function listenEverywhere(pattern: string): Promise<Heard[][]> {
    const agents = [0, 1, 2, 3].map((slot) => joinWith(a, nameOn(slot, `admin-${names++}`, 4), READER));
    return Promise.all([...agents, client(b, READER)].map(async (agent) => listen(await agent, pattern)));
  }

  async function fail(capability: string, node = a): Promise<string> {
    const agent = await client(node);
    agent.on('error', () => {}).on('warning', () => {});
    await agent.work(capability, () => Promise.reject(new Error('secret error')));
    const task = await agent.task({ capability }, 'secret payload');
    await assert.rejects(task.result());
    await agent.close();
    return task.address;
  }

  const untilAll = (lists: Heard[][], count: number) =>
    until(
      () => `${count} events in each of ${JSON.stringify(lists)}`,
      () => lists.every(({ length }) => length >= count),
      PATIENT,
    );

  async function stream(path: string, grant: Grant): Promise<{ status: number; text: string }> {
    const headers = { Authorization: `Bearer ${await tokenFor('stream', grant)}` };
    const { status, body } = await fetch(b.url.replace('ws', 'http') + path, { headers });
    const got = { status, text: '' };
    const write = (chunk: Uint8Array): void => {
      got.text += Buffer.from(chunk);
    };
    body!.pipeTo(new WritableStream({ write })).catch(() => {});
    return got;
  }

  it('report each failed task once on every shard and node, without its payload or error', async () => {
    const lists = [early, ...(await listenEverywhere(FAILED))];
    const addresses: string[] = [];
    for (const [i, name] of [...'stuvwxyz', 'with.dots', [...'abcdefghijklmn'].join('.')].entries())
      addresses.push(await fail(name, i % 2 ? a : b));
    await untilAll(lists, addresses.length);
    for (const heard of lists) assert.deepEqual(heard.map(({ address }) => address).sort(), addresses.sort());
    assert.equal(
      early.find(({ topic }) => topic === '_event.task-failed.capability.with.dots')?.cause,
      'error',
    );
    assert.doesNotMatch(JSON.stringify(lists), /secret/);
    for (const node of [a, b]) {
      const { body } = await call(node, await tokenFor('metrics', READER), 'GET /metrics');
      assert.doesNotMatch(body.text as string, /^flowbus_protocol_errors_total\S* [1-9]/m);
    }
  });

  it('report an entry of recovery once, when the disk has it', async () => {
    const lists = await listenEverywhere('_event.recovery.agent.patient');
    await joinWith(b, 'patient');
    const root = await tokenFor('root', { admin: true });
    const isKnown = async () => JSON.stringify(await call(a, root, 'GET /v1/agents')).includes('patient');
    await until('the acting node to know the agent', isKnown, PATIENT);
    const ids: unknown[] = [];
    for (const count of [1, 2]) {
      const { body } = await call(b, root, 'POST /v1/recovery/route-around?agent=patient&why=secret');
      assert.ok(body.id, JSON.stringify(body));
      ids.push(body.id);
      await untilAll(lists, count);
      assert.ok(readFileSync(`${dataDir}/recovery.json`, 'utf8').includes(`${body.id}`));
      await call(b, root, `POST /v1/recovery/${body.id}/undo`);
    }
    for (const heard of lists)
      assert.deepEqual(
        heard.map(({ id }) => id),
        ids,
      );
    assert.doesNotMatch(JSON.stringify(lists), /secret/);
  });

  it("report a forecast, also to the admin of the mailbox's capability", async () => {
    const lists = await listenEverywhere('_event.forecast.capability.scan');
    lists.push(await listen(await client(b, { admin: ['_capability.scan'] }), '_event.**'));
    const asker = await client(a);
    const submit = () => asker.task({ capability: 'scan' }, '', { waitForWorker: true }).catch(() => {});
    const timer = setInterval(submit, 50);
    await untilAll(lists, 1).finally(() => clearInterval(timer));
    for (const heard of lists)
      assert.match(heard.map(({ why }) => why).join('\n'), /^Mailbox capability:scan .*$/);
  });

  it('give a limited admin only its own targets', async () => {
    const admin = () => client(b, { admin: ['_capability.red-*', '!_capability.red-pay'] });
    const lists = [];
    for (const options of [undefined, { whenSlow: 'skip' }, { replay: { last: 10 } }] as const)
      lists.push(await listen(await admin(), '_event.**', options));
    for (const pattern of ['_event.*.capability.blue', '_event.recovery.node', '_event.*.capability'])
      assert.equal(await outcomeOf(listen(await admin(), pattern)), 'FORBIDDEN_TOPIC');
    for (const name of ['blue', 'red-pay', 'red-ocr']) await fail(name);
    await untilAll(lists, 1);
    for (const heard of lists)
      assert.deepEqual(
        heard.map(({ to }) => to),
        ['capability:red-ocr'],
      );
  });

  it('refuse other subscribers, groups and publishers', async () => {
    for (const grant of [undefined, { subscribe: ['**', '_capability.*'] }])
      for (const options of [undefined, { replay: { last: 1 } }])
        assert.equal(await outcomeOf(listen(await client(b, grant), FAILED, options)), 'FORBIDDEN_TOPIC');
    assert.equal((await stream(`/v1/subscribe?pattern=${FAILED}`, { subscribe: ['**'] })).status, 403);
    const root = await client(b, { admin: true, groups: ['*'] });
    assert.equal(await outcomeOf(listen(root, FAILED, { group: 'all' })), 'FORBIDDEN_TOPIC');
    assert.equal(
      (await call(b, await tokenFor('any'), 'POST /v1/publish/_event.recovery.node', '{}')).status,
      403,
    );
  });

  it('stay out of wildcards, groups, the history, last values and taps', async () => {
    const grant: Grant = { admin: true, subscribe: ['**'], publish: ['**'], groups: ['*'] };
    const root = await client(b, grant);
    const tap = await stream('/v1/tap?pattern=_event.**', grant);
    const heard = await listen(root, FAILED);
    const lists = [await listen(root, '**.quiet'), await listen(root, '**.quiet', { group: 'all' })];
    await fail('quiet');
    await untilAll([heard], 1);
    lists.push(await listen(await client(b, grant), '**.quiet', { replay: { last: 10 } }));
    const late = await listen(await client(b, grant), FAILED);
    await root.publish('last.quiet', {});
    await untilAll(lists, 1);
    for (const list of lists) assert.deepEqual(list, [{ topic: 'last.quiet' }]);
    assert.deepEqual(late, []);
    assert.equal(tap.status, 200);
    assert.doesNotMatch(tap.text, /task-failed/);
  });

  it('end when the rights file drops the admin', async () => {
    const errors: string[] = [];
    const filed = (await joinWith(a, 'filed', null)).on('error', ({ code }) => errors.push(code));
    const heard = await listen(filed, FAILED);
    const witness = await listen(await client(a, READER), FAILED);
    file.write({ agents: { filed: { subscribe: ['news'] } } });
    await until('the withdrawal', () => errors.includes('RIGHT_WITHDRAWN'), PATIENT);
    await fail('late');
    await untilAll([witness], 1);
    assert.deepEqual(heard, []);
  });

  it('reach the JSON protocol, the event stream, flowbus sub and the webhook of the recipe', async () => {
    const posts: string[] = [];
    const webhook = createServer(async (request, response) => {
      posts.push(await text(request));
      response.writeHead(posts.length === 1 ? 500 : 204).end();
    });
    await once(webhook.listen(0, '127.0.0.1'), 'listening');
    const WEBHOOK_URL = `http://127.0.0.1:${(webhook.address() as AddressInfo).port}`;
    const envOf = async (name: string) => ({
      FLOWBUS_URL: b.url,
      FLOWBUS_TOKEN: await tokenFor(name, READER),
      WEBHOOK_URL,
    });
    const recipe = new Run(['docs/examples/webhook.js'], await envOf('hook'), ROOT, process.execPath);
    const sub = new Run(['sub', FAILED, '--json'], await envOf('shell'));
    try {
      const json = await jsonWith(b, 'json', READER, { subscriptions: [FAILED] });
      const events = await stream(`/v1/subscribe?pattern=${FAILED}`, READER);
      const areListening = () => fail('probe').then(() => posts.length > 0 && sub.out !== '');
      await until(() => `both programs: ${recipe.err} ${sub.err}`, areListening, PATIENT);
      const address = await fail('hooked');
      await until('the event', () =>
        [posts.join(), sub.out, events.text].every((all) => all.includes(address)),
      );
      await recipe.until('the failed post', () => recipe.err.includes('answered 500'));
      await until('the JSON message', () => json.texts.join().includes(address));
      await json.leave();
    } finally {
      await endAll([recipe, sub]);
      webhook.close();
    }
  });
});
