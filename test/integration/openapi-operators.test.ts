/** Holds the operators' routes in docs/openapi.yaml against the responses of real nodes. */

import assert from 'node:assert/strict';
import type { Agent, Message } from '../../lib/client/index.js';
import { ACTION_NAMES } from '../../lib/telemetry/recovery.js';
import { FIRST_SHARD } from '../../ops/programs.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { closeAgents, join, startBroker } from './broker/node.js';
import { hold } from './broker/quota-users.js';
import {
  API,
  ApiClient,
  assertValid,
  FOR_OPERATORS,
  type Json,
  OPERATIONS,
  queryOf,
  wordsOf,
} from './openapi-client.js';
import { ChangingFile, joinWith, jsonWith, startSecured, tokenFor } from './security/secured.js';

/** The files of shards/serving/connections/http/ that name the parameters of these routes. */
const PARSERS = 'query tap jobs recovery revocations stats whoami'.split(' ');
/** These succeed only in a cluster, with tokens, or after seconds of trouble. */
const LONG = [
  ...FOR_OPERATORS.filter((id) => OPERATIONS.get(id)!.tag === 'cluster'),
  'revokeAgent',
  'approvePlan',
];
const WAIT = 30_000;

/** A handler that holds its job until the broker takes it away. */
function hang({ signal }: Message): Promise<unknown> {
  return new Promise((resolve) => signal.addEventListener('abort', resolve));
}

function quiet(agent: Agent): Agent {
  return agent.on('error', () => {}).on('warning', () => {});
}

describe("the operators' routes in docs/openapi.yaml", function () {
  this.timeout(60_000);
  let node: RunningNode;
  let agent: Agent;
  const client = new ApiClient(() => node);
  const { call, find } = client;

  before(async () => {
    node = await startBroker({ dataDir: tempDir('operators'), shards: 1 }, { routes: OPS_ROUTES });
    agent = quiet(await join(node.url, { agentId: 'member', agentType: 'clerk', capabilities: ['ocr'] }));
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('have exactly the query parameters that the router accepts', async () => {
    const words = wordsOf(PARSERS, FOR_OPERATORS);
    for (const id of FOR_OPERATORS.filter((one) => OPERATIONS.get(one)!.path.startsWith('/v1/'))) {
      // Each action accepts only its own parameters.
      const rests = id === 'beginAction' ? ACTION_NAMES : ['x'];
      const accepted = await Promise.all(rests.map((rest) => client.accepted(id, words, rest)));
      assert.deepEqual([...new Set(accepted.flat())].sort(), queryOf(id).sort(), id);
    }
  });

  it('describe agents and their activity', async () => {
    const offers = { ocr: { description: 'Reads a page.', input: { type: 'object' } } };
    await agent.update({ busy: true, offers });
    const filter = { id: 'member', type: 'clerk', capability: ['ocr'], online: true, busy: true };
    const { records } = await call('listAgents', 200, { ...filter, slow: true, limit: 5 });
    assert.deepEqual(records[0].offers, offers);
    await agent.update({ busy: false });
    await find('listActivity', { search: 'CLERK', limit: 5 }, ({ agents }) => agents[0].handlers);
  });

  it('describe the receivers of a topic, and near misses', async () => {
    await agent.subscribe('orders.*', () => {});
    await agent.subscribe('orders.*', () => {}, { group: 'shop' });
    const { counts } = await call('getRoute', 200, { topic: 'orders.new' });
    assert.deepEqual(counts, { agents: 1, groups: 1, mailboxes: 1 });
    assert.equal((await call('getRoute', 200, { topic: 'Orders.new' })).nearMisses[0].reason, 'case');
  });

  it('describe rights on a node without tokens', async () => {
    assert.equal((await call('whoami', 200)).name, 'http');
    assert.deepEqual((await call('listFindings', 200)).findings, []);
    await call('whoami', 400, { explain: true });
    const question = { agent: 'member', action: 'group', subject: 'shop', pattern: 'orders.*' };
    assert.equal((await call('explainDecision', 200, question)).token, 'not-required');
    await call('listRevocations', 200, { limit: 5 });
    await call('revokeAgent', 409, { agentId: 'member' });
  });

  it('describe dead letters', async () => {
    const reject = (message: Message) => message.nack(new Error('out of paper'), { retry: false });
    await agent.subscribe('print.*', reject, { group: 'printers' });
    const options = { assured: true, headers: { tray: '2' } } as const;
    await agent.publish('print.a', new Uint8Array([255]), { ...options, messageId: 'first', key: 'k' });
    await agent.publish('print.b', 'x'.repeat(2_000_000), options);
    const mailbox = 'group:printers:print.*';
    const filter = { mailbox, kind: 'poison-message', topic: 'print.*', since: 1 };
    const both = (): Promise<Json[]> =>
      find('listDeadLetters', filter, ({ letters }) => letters[1] && letters);
    await call('replayDeadLetters', 200, { id: (await both())[0].id });
    await both();
    assert.ok((await call('replayDeadLetters', 200, filter)).done > 0);

    const letters = await Promise.all((await both()).map(({ id }) => call('getDeadLetter', 200, { id })));
    for (const field of ['payload', 'encoding', 'stack', 'key'])
      assert.ok(
        letters.some((one) => one[field]),
        field,
      );
    assert.ok(letters.some(({ lives }) => lives.length > 0));
    const { cursor } = await call('listDeadLetters', 200, { limit: 1 });
    const [{ id }] = (await call('listDeadLetters', 200, { cursor })).letters;
    assert.equal((await call('purgeDeadLetter', 200, { id })).done, 1);
    await call('getDeadLetter', 404, { id });
    await call('purgeDeadLetters', 404, { id });
    await call('purgeDeadLetters', 400);
    assert.equal((await call('purgeDeadLetters', 200, filter)).done, 1);
    await call('purgeDeadLetters', 200, { all: true });
  });

  it('describe mailboxes and their jobs', async () => {
    const name = 'capability:nobody';
    for (const delay of [0, 60_000])
      await call('submitTask', 202, { capability: 'nobody', waitForWorker: true, tenant: 'acme', delay }, {});
    const { mailboxes } = await call('listMailboxes', 200, { kind: 'capability', limit: 5 });
    assert.equal(mailboxes.find((one: Json) => one.name === name).delayed, 1);
    const { backlog, cursor } = await call('listJobs', 200, { name, limit: 1 });
    assert.equal(backlog.largest[0].tenant, 'acme');
    const [{ offset }] = (await call('listJobs', 200, { name, state: 'delayed', cursor })).jobs;
    await call('removeJob', 200, { name, offset });
    await call('removeJob', 404, { name, offset });
    await call('removeMailbox', 409, { name });
    assert.equal((await call('removeMailbox', 200, { name, force: true })).purged, 1);
    await call('listJobs', 404, { name });
  });

  it('describe a running job and its release', async () => {
    const name = 'group:slow:scan';
    await agent.subscribe('scan', hang, { group: 'slow' });
    await agent.publish('scan', 'page', { assured: true, messageId: 'one', key: 'k' });
    await find('listJobs', { name }, ({ jobs }) => jobs[0].consumer);
    await call('releaseJobs', 404, { name, agent: 'absent' });
    assert.equal((await call('releaseJobs', 200, { name, agent: 'member' })).released, 1);
    await call('removeJob', 200, { name, offset: (await call('listJobs', 200, { name })).jobs[0].offset });
  });

  it('describe work', async () => {
    await agent.work('print', (task) => (task.text() === 'good' ? 'done' : Promise.reject(new Error('jam'))));
    for (const input of ['good', 'bad', 'bad', 'bad'])
      await call('submitTask', 200, { capability: 'print', wait: WAIT }, input);
    await call('submitTask', 202, { capability: 'unserved', waitForWorker: true });
    await find('getWork', {}, ({ rows }) => {
      const has = (field: string) => rows.some((row: Json) => [row[field] ?? []].flat().length > 0);
      return ['recent', 'causes', 'failing', 'lastError', 'errors'].every(has);
    });
  });

  it('describe quotas', async () => {
    const quota = { name: 'gpu', concurrency: 1 };
    const release = await hold(agent, quota);
    const waiter = agent.withQuota(quota, () => {});
    await find('listQuotas', {}, ({ quotas }) => quotas[0].waiters[0]);
    release();
    await waiter;
  });

  it('describe the report of a supervisor, and the patterns of its crashes', async () => {
    const crash = { slot: 1, kind: 'died', how: 'ended with exit code 1', wait: 100 };
    const workers = { capability: 'render', min: 1, max: 4, slots: [1], leaving: [] };
    const report = {
      ...workers,
      key: 'secret',
      host: 'here',
      isFailing: false,
      crashes: [crash, crash, crash],
    };
    assertValid(API.components.schemas.SupervisorReport, report);
    assert.deepEqual((await call('reportSupervisor', 200, {}, report)).states, ['offline']);
    await call('reportSupervisor', 400, {}, workers);

    const { agentId } = await find('listRecoveryEntries', {}, ({ patterns }) => patterns[0]);
    await call('beginAction', 200, { id: 'restart', agent: agentId });
    const { restarts } = await call('reportSupervisor', 200, {}, { ...report, crashes: [] });
    assert.equal(restarts.length, 1);
    await call('beginAction', 200, { id: 'scale', capability: 'render', workers: 2 });
  });

  it('describe actions of recovery', async () => {
    const pause = { id: 'route-around', mailbox: 'group:shop:orders.*', for: '5m', why: 'A test.' };
    const { id } = await call('beginAction', 200, pause);
    await find('listMailboxes', {}, ({ mailboxes }) => mailboxes.some((one: Json) => one.paused));
    assert.equal((await call('getRecoveryEntry', 200, { id })).why, 'A test.');
    const { node: name, cursor } = await call('listRecoveryEntries', 200, { open: true, limit: 1 });
    await call('listRecoveryEntries', 200, { agent: 'member', cursor });
    await call('approvePlan', 409, { id });
    assert.equal((await call('undoRecoveryEntry', 200, { id })).state, 'undone');

    const emergency = await call('beginAction', 200, { id: 'emergency', keep: 'critical,high', node: name });
    await call('undoRecoveryEntry', 200, { id: emergency.id });
    await call('beginAction', 409, { id: 'scale', shards: 2 });
    await call('beginAction', 404, { id: 'reset', agent: 'absent' });
    await call('getRecoveryEntry', 404, { id: 'absent' });
  });

  it('describe the errors of a node outside a cluster', async () => {
    for (const id of ['listNodes', 'retireNode', 'getRetirement', 'cancelRetirement', 'rebalanceCluster'])
      await call(id, 501);
    await call('declareNodesLost', 501, { node: ['b'] });
  });

  it('describe statistics, health and the dashboard', async () => {
    const { node: name } = await find(
      'getStats',
      { window: '1h' },
      ({ nodes }) => nodes[0].stored && nodes[0],
    );
    const { series } = await call('getStatsHistory', 200, { window: '5m', node: name });
    const { Latency, Figures, StatsHistory } = API.components.schemas;
    const groups = ['throughput', 'reliability', 'resource'].map((group) => Figures.properties[group]);
    const fields = [Latency, ...groups].flatMap(({ properties }) => Object.keys(properties));
    for (const field of fields) assert.ok(field in series, field);
    for (const other of Object.keys(series).filter((one) => !fields.includes(one)))
      assert.ok(StatsHistory.properties.series.description.includes(`\`${other}\``), other);
    for (const id of ['getMetrics', 'getHealth', 'getReadiness', 'getDashboard']) await call(id, 200);
  });

  it('describe the tap', async () => {
    const trace = '0af7651916cd43dd8448eb211c80319c';
    const filter = { pattern: 'news.*', agent: 'member', lane: 'normal', conversation: trace };
    const samples = await call('tapMessages', 200, filter);
    await agent.publish('news.a', 'hello', { traceparent: `00-${trace}-b7ad6b7169203331-01` });
    for await (const { data } of samples) if (data.messages.length > 0) return;
    assert.fail('The tap has ended without a message.');
  });

  it('have no operation that the tests above and the long tests leave out', () => {
    assert.deepEqual(client.untested(FOR_OPERATORS).sort(), LONG.toSorted());
  });
});

describe("the operators' routes in docs/openapi.yaml, on three nodes with tokens (long)", function () {
  this.timeout(120_000);
  const nodes: RunningNode[] = [];
  const client = new ApiClient(() => nodes[0]);
  const { call, find } = client;
  let root: string;
  let rightsFile: string;

  async function addNode(node: string): Promise<void> {
    const cluster = { node, meshPort: 0, join: nodes[0]?.meshAddresses ?? [], replicas: 2 };
    const config = { ...cluster, shards: 1, dataDir: tempDir(node), rightsFile };
    nodes.push(await startSecured(config, { mesh: FIRST_SHARD, timing: { roundInterval: 400 } }));
  }

  before(async () => {
    const everything = { publish: ['**'], subscribe: ['**'], groups: ['*'], admin: true };
    rightsFile = new ChangingFile({ agents: { '*': everything } }).path;
    root = await tokenFor('root', everything);
    await addNode('a');
  });
  beforeEach(() => {
    client.token = root;
  });
  afterEach(closeAgents);
  after(() => Promise.all(nodes.map((node) => node.kill())));

  it('describe a node that is alone', async () => {
    await call('getReadiness', 503);
    await find('listNodes', {}, (cluster) => cluster.nodes[0].trouble);
    await find('listFindings', {}, ({ findings }) => findings[0]?.refuses);
    await call('declareNodesLost', 409, { node: ['a'] });
  });

  it('describe nodes, rebalancing and retiring', async () => {
    const agent = await joinWith(nodes[0], 'member', { subscribe: ['**'], groups: ['*'] });
    for (const node of ['b', 'c']) await addNode(node);
    await find(
      'listNodes',
      {},
      (cluster) => cluster.nodes.filter((one: Json) => one.hasRevocations).length === 2,
    );
    await find('listNodes', {}, (cluster) => cluster.nodes.every((one: Json) => one.journal && !one.trouble));
    for (const group of 'uvwxyz') await agent.subscribe('spread', () => {}, { group });
    await find('rebalanceCluster', { dryRun: true }, ({ moves }) => moves[0]);
    await find('rebalanceCluster', {}, ({ left }) => left === 0);
    assert.equal((await call('retireNode', 200)).retiring, true);
    await call('getRetirement', 200);
    await call('rebalanceCluster', 409);
    assert.equal((await call('cancelRetirement', 200)).retiring, false);
  });

  it('describe rights, and what they hide', async () => {
    const grant = { publish: ['secret'], subscribe: ['secret'], groups: ['spies'] };
    const agent = quiet(await joinWith(nodes[0], 'spy', grant));
    await agent.subscribe('secret', (message) => message.nack('no', { retry: false }), { group: 'spies' });
    await agent.publish('secret', 'now', { assured: true });
    await agent.publish('secret', 'later', { assured: true, delay: 600_000 });
    const { findings } = await call('explainDecision', 200, {
      agent: 'spy',
      action: 'publish',
      subject: 'a',
    });
    assert.equal(findings.length, 2);
    assert.equal((await call('whoami', 200, { explain: true, agent: 'root' })).token.entries.length, 1);

    client.token = await tokenFor('auditor', { admin: 'read' });
    const { id } = await find('listDeadLetters', {}, ({ letters }) => letters[0]);
    assert.equal((await call('getDeadLetter', 200, { id })).hidden, true);
    assert.equal((await call('listJobs', 200, { name: 'group:spies:secret' })).jobs[0].hidden, true);
    await call('purgeDeadLetter', 403, { id });
    client.token = await tokenFor('spy', grant);
    assert.equal((await call('getRoute', 200, { topic: 'secret' })).limited, true);
    client.token = undefined;
    await call('whoami', 401);
  });

  it('describe a revocation, which ends a tap', async () => {
    const watcher = new ApiClient(() => nodes[0]);
    watcher.token = await tokenFor('watcher', { admin: 'read' });
    const samples = await watcher.call('tapMessages', 200);
    const { issuedBefore } = await call('revokeAgent', 200, { agentId: 'watcher' });
    assert.deepEqual((await call('listRevocations', 200)).revocations, [
      { agentId: 'watcher', issuedBefore },
    ]);
    const { revokedBefore } = await call('explainDecision', 200, { agent: 'watcher', action: 'admin' });
    assert.equal(revokedBefore, issuedBefore);
    const names: string[] = [];
    for await (const { event } of samples) names.push(event);
    assert.equal(names.at(-1), 'goaway');
    await watcher.call('whoami', 401);
  });

  it('describe a slow agent, and the publisher that it holds back', async () => {
    const reader = await jsonWith(nodes[0], 'reader', { subscribe: ['flood'] });
    const writer = await jsonWith(nodes[0], 'writer', { publish: ['flood'] });
    try {
      reader.send({ op: 'subscribe', pattern: 'flood' });
      await reader.settle();
      reader.socket.pause();
      const publish = { op: 'publish', topic: 'flood', data: 'x'.repeat(50_000) };
      await find('listAgents', { slow: true }, ({ slow }) => {
        if (writer.socket.bufferedAmount === 0) for (let i = 0; i < 40; i++) writer.send(publish);
        return slow[0]?.holds[0];
      });
    } finally {
      for (const { socket } of [reader, writer]) socket.terminate();
    }
  });

  it('describe a stuck agent, and the plan for it', async () => {
    const grant = { publish: ['scan'], subscribe: ['scan'], groups: ['slow'] };
    const agent = quiet(await joinWith(nodes[0], 'stuck', grant, { warnAfter: 1000, maxInFlight: 1 }));
    let isOver = false;
    await agent.subscribe('scan', () => until('the end of the test', () => isOver, { limit: 120_000 }), {
      group: 'slow',
      prefetch: 1,
    });
    try {
      await agent.publish('scan', 'page', { assured: true });
      await find('listActivity', { search: 'stuck' }, ({ agents }) => agents[0].tasks[0]);
      const { id } = await find('listRecoveryEntries', { agent: 'stuck' }, ({ entries }) =>
        entries.find(({ state }: Json) => state === 'proposed'),
      );
      assert.equal((await call('approvePlan', 200, { id })).by, 'root');
    } finally {
      isOver = true;
    }
  });

  it('describe nodes that are lost', async () => {
    await Promise.all(nodes.splice(1).map((node) => node.kill()));
    const isAwaited = ({ state, waiting }: Json) => state === 'dead' && waiting > 0;
    await find('listNodes', {}, (cluster) => cluster.nodes.filter(isAwaited).length === 2);
    const { resumed, emptied } = await call('declareNodesLost', 200, { node: ['b', 'c'], dryRun: true });
    assert.ok(resumed.names.length + emptied.names.length > 0);
  });

  it('have no operation that the tests above leave out', () => {
    assert.deepEqual(client.untested(LONG), []);
  });
});
