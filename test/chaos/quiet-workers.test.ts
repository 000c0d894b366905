/** The verdicts on workers that are quiet, blocked, or busy with another capability. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { Agent } from '../../lib/client/index.js';
import type { ActivityPage } from '../../lib/telemetry/activity.js';
import { type SupervisorAnswer, supervisorId } from '../../lib/telemetry/supervision.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, startBroker } from '../integration/broker/node.js';
import { endAll, Run } from '../integration/cli/run.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const WORKER = fileURLToPath(new URL('./supervised-program.js', import.meta.url));

describe('quiet workers', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  let node: RunningNode;
  let asker: Agent;

  before(async () => {
    node = await startBroker({ dataDir: tempDir('quiet-workers'), stuckAfter: 1000 });
    asker = await join(node.url);
  });
  afterEach(async () => {
    await closeSockets();
    await endAll(runs.splice(0));
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  async function jsonWorker(agentId: string, capability: string, options: object = {}): Promise<JsonClient> {
    const client = await JsonClient.joinAs(node.url, agentId, [capability]);
    await client.ask({ op: 'subscribe', capability, prefetch: 1, ...options }, 'consuming');
    return client;
  }

  async function beginTask(worker: JsonClient, capability: string): Promise<string> {
    const { address: task } = await asker.task({ capability }, 'work');
    await worker.next('message');
    await worker.ask({ op: 'step', task, kind: 'begin', run: 'r1' }, 'step');
    return task;
  }

  async function troubleOf(agentId: string): Promise<string | null> {
    const { body } = await fetchPage(node, `/v1/activity?search=${agentId}`);
    return (JSON.parse(body) as ActivityPage).agents[0].trouble;
  }

  async function report(capability: string, key: string, changes: object): Promise<SupervisorAnswer> {
    const plain = { host: 'here', min: 0, max: 1, slots: [], leaving: [], isFailing: false, crashes: [] };
    const body = JSON.stringify({ capability, key, ...plain, ...changes });
    const answer = await fetch(`${node.url.replace('ws', 'http')}/v1/supervisors`, { method: 'POST', body });
    return answer.json() as never;
  }

  it('are stuck with a plain job after stuckAfter, but with a task only after half its lease', async () => {
    await beginTask(await jsonWorker('thinker', 'think'), 'think');
    await beginTask(await jsonWorker('sleeper', 'sleep', { lease: 10_000 }), 'sleep');
    const printer = await JsonClient.joinAs(node.url, 'printer');
    await printer.ask({ op: 'subscribe', mailbox: true }, 'consuming');
    await asker.send('printer', 'page', { assured: true });
    for (const agentId of ['printer', 'sleeper'])
      await until(`a stuck ${agentId}`, async () => (await troubleOf(agentId)) === 'task');
    assert.equal(await troubleOf('thinker'), null);
  });

  it('are not idle during a task of another capability, and are stuck only once they hold no job', async () => {
    const worker = await jsonWorker(`${supervisorId({ capability: 'write', key: 'k' })}-1`, 'review');
    const stateNow = async () => (await report('write', 'k', { slots: [1], leaving: [1] })).states[0];
    const hang = (ms: number) => worker.ask({ op: 'ping', hung: { topic: '_capability.write', ms } }, 'pong');
    const task = await beginTask(worker, 'review');
    await hang(5000);
    await until('a working worker', async () => (await stateNow()) === 'working');
    await worker.ask({ op: 'step', task, kind: 'done', run: 'r1' }, 'step');
    await until('a stuck worker', async () => (await stateNow()) === 'stuck');
    await hang(0);
    await until('an idle worker', async () => (await stateNow()) === 'idle');
  });

  it('hold their job while they block, and the supervisor is told so', async () => {
    const env = { FLOWBUS_URL: node.url, FLOWBUS_SUPERVISED: '1' };
    const agentId = `${supervisorId({ capability: 'scan', key: 'k' })}-1`;
    const run = new Run([WORKER, 'scan'], { ...env, FLOWBUS_AGENT_ID: agentId }, undefined, process.execPath);
    runs.push(run);
    await asker.task({ capability: 'scan' }, { blocks: true }, { waitForWorker: true });
    await until('a blocked worker with a job', async () => {
      const { states, holdsJobs } = await report('scan', 'k', { slots: [1] });
      return states[0] === 'stuck' && holdsJobs?.[0] === true;
    });
    run.child.kill('SIGKILL');
  });

  it('get the children of their tasks, and nothing else, while their supervisor waits to stop them', async () => {
    const to = { capability: 'split' };
    const agentId = `${supervisorId({ ...to, key: 'k' })}-1`;
    const env = { FLOWBUS_URL: node.url, FLOWBUS_SUPERVISED: '1', FLOWBUS_AGENT_ID: agentId };
    runs.push(new Run([WORKER, 'split'], env, undefined, process.execPath));
    const task = await asker.task(to, { depth: 3 }, { id: 'root', waitForWorker: true });
    await until('its question', async () => (await task.refresh()).state === 'asking');
    const stateNow = async () => (await report('split', 'k', { slots: [1], leaving: [1] })).states[0];
    assert.equal(await stateNow(), 'working');
    const foreign = await asker.task(to, {});
    await task.answer('yes');
    await until('an idle worker', async () => (await stateNow()) === 'idle');
    assert.deepEqual([(await task.refresh()).state, (await foreign.refresh()).attempts], ['done', 0]);
  });

  it('are started by another supervisor as soon as theirs has stopped', async () => {
    const flags = ['--capability', 'ocr', '--min', '0', '--url', node.url];
    const run = new Run(['supervise', ...flags, '--', process.execPath, WORKER, 'ocr']);
    runs.push(run);
    await run.until('its name', () => / as \S+\n/.test(run.err));
    run.child.kill('SIGTERM');
    assert.equal(await run.exit(), 0);
    // Of two supervisors without workers, the one with the lower id starts the first.
    const stopped = / as (\S+)/.exec(run.err)![1];
    let key = 0;
    while (supervisorId({ capability: 'ocr', key: `${key}` }) < stopped) key++;
    await asker.task({ capability: 'ocr' }, {});
    assert.equal((await report('ocr', `${key}`, {})).wanted, 1);
  });
});
