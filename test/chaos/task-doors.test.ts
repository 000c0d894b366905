/** What becomes of open task calls when their answers pile up, at a handover and at a shutdown. */
import assert from 'node:assert/strict';
import type { WebSocket } from 'ws';
import type { AskCall, ReadCall } from '../../lib/wire/calls/tasks.js';
import { Encoding } from '../../lib/wire/frame.js';
import type { TaskAnswer, TaskRecord } from '../../lib/wire/task.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { fetchPage, metric, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { wakeAll } from '../integration/security/secured.js';
import { BinaryCaller, begin, succeed } from '../integration/tasks/raw-callers.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const LARGE = 'x'.repeat(50_000);
const range = (length: number): number[] => Array.from({ length }, (_, i) => i);
const waitingRead = (task: string): ReadCall => ({ call: 'read', task, after: 0, only: [], wait: 10_000 });

function askOf(agentId: string, id: string): AskCall {
  const body = { encoding: Encoding.bytes, data: new Uint8Array(1) };
  return { call: 'ask', to: `agent:${agentId}`, id, lane: 2, body };
}

describe('the open task calls of a connection', () => {
  let node: RunningNode;
  let worker: JsonClient;
  const [WORKER, BINARY, SCRIPT] = ['worker', 'binary', 'script'].map((name, i) => nameOn(i + 1, name, 4));

  async function start(...[config, options]: Parameters<typeof startBroker>): Promise<void> {
    node = await startBroker({ shards: 4, dataDir: tempDir('task-doors'), ...config }, options);
    worker = await JsonClient.joinAs(node.url, WORKER);
    await worker.ask({ op: 'subscribe', mailbox: true }, 'consuming');
  }

  afterEach(async () => {
    await closeSockets();
    await node.stop();
  });

  /** Asks for twenty tasks, and begins them. Fifty reads of each stand for a thousand tasks. */
  async function beginTwenty(ask: (id: string) => Promise<{ task: TaskRecord }>) {
    const asked = await Promise.all(range(20).map((i) => ask(`large-${i}`)));
    const steps = await Promise.all(asked.map(({ task }) => begin(worker, task.address)));
    const finish = () =>
      Promise.all(steps.map((step) => succeed(worker, { ...step, kind: 'done', data: LARGE })));
    return { tasks: range(1000).map((i) => steps[i % 20].task), finish };
  }

  /** The client reads nothing until the broker has refused an answer. */
  async function pileUp(socket: WebSocket, finish: () => Promise<unknown>): Promise<void> {
    const refused = () => metric(node, 'flowbus_errors_total', 'code="OVERLOADED"');
    const before = await refused();
    socket.pause();
    await finish();
    await until('a refusal', async () => (await refused()) > before);
    socket.resume();
  }

  it('get a retriable error, and no cut-off, when a thousand large results come at once', async () => {
    await start();
    const caller = await BinaryCaller.join(node.url, BINARY);
    const binary = await beginTwenty((id) => caller.succeed(askOf(WORKER, id)));
    for (const task of binary.tasks) caller.send(waitingRead(task));
    await caller.succeed({ ...waitingRead(binary.tasks[0]), wait: 0 });
    await pileUp(caller.agent.socket, binary.finish);
    await until('all binary answers', () => caller.count === 1021);
    assert.deepEqual(new Set(caller.agent.errors), new Set(['OVERLOADED']));
    assert.equal((await caller.succeed(waitingRead(binary.tasks[0]))).steps[0].data.length, LARGE.length);

    const script = await JsonClient.joinAs(node.url, SCRIPT);
    const json = await beginTwenty((id) => succeed(script, { op: 'task', to: WORKER, id, data: 1 }));
    for (const task of json.tasks) script.send(jsonRead(task));
    await succeed(script, { ...jsonRead(json.tasks[0]), wait: 0 });
    await pileUp(script.socket, json.finish);
    await until('all JSON answers', () => script.received.length === 1022);
    assert.deepEqual(new Set(script.errors.flat()), new Set(['OVERLOADED', false]));
    assert.equal((await succeed(script, jsonRead(json.tasks[0]))).steps[0].data, LARGE);
  });

  it('get a retriable error when their answers pile up in front of a stalled shard', async () => {
    await start();
    const script = await JsonClient.joinAs(node.url, SCRIPT);
    const { tasks, finish } = await beginTwenty((id) =>
      succeed(script, { op: 'task', to: WORKER, id, data: 1 }),
    );
    for (const task of tasks) script.send(jsonRead(task));
    await succeed(script, { ...jsonRead(tasks[0]), wait: 0 });
    const pid = pidOf(node, 3);
    process.kill(pid, 'SIGSTOP');
    await finish().finally(() => process.kill(pid, 'SIGCONT'));
    await until('all answers', () => script.received.length === 1022);
    assert.ok(
      script.all('error').some(({ code, message }) => code === 'OVERLOADED' && /shard/.test(message!)),
    );
  });

  it('move to another shard with their connection, and each gets one answer', async () => {
    await start({ minShards: 1 }, { cores: 4 });
    const caller = await BinaryCaller.join(node.url, BINARY);
    const script = await JsonClient.joinAs(node.url, SCRIPT);
    const first = (await caller.succeed(askOf(WORKER, 'moving'))).task.address;
    const second = (await succeed(script, { op: 'task', to: WORKER, data: 1 })).task.address;
    const steps = [await begin(worker, first), await begin(worker, second)];

    // Each client has two reads open, so that there is no moment without one.
    const follow = async (read: () => Promise<{ steps: readonly unknown[] }>): Promise<void> => {
      while ((await read()).steps.length === 0);
    };
    let calls = 1;
    const followers = [10_000, 9000].flatMap((wait) => [
      follow(() => {
        calls++;
        return caller.succeed({ ...waitingRead(first), wait });
      }),
      follow(() => succeed(script, { ...jsonRead(second), wait })),
    ]);
    // The worker has steps in flight all the time. Without its publishes, it would stay with its mailbox.
    let isMoving = true;
    let seq = 0;
    const writing = (async () => {
      while (isMoving) {
        for (const data of range(4)) worker.send({ op: 'publish', topic: 'unheard', data });
        await succeed(worker, { ...steps[0], kind: 'text', seq: ++seq, data: `${seq}` });
      }
    })();
    await wakeAll(node);
    await until('the handovers', async () => {
      const { records } = JSON.parse((await fetchPage(node, '/v1/agents')).body);
      const shardOf = (id: string) =>
        records.find(({ agentId }: { agentId: string }) => agentId === id).shard;
      return `${[WORKER, BINARY, SCRIPT].map(shardOf)}` === '1,2,3';
    });
    isMoving = false;
    await writing;
    for (const step of steps) await succeed(worker, { ...step, kind: 'done' });
    await Promise.all(followers);

    const { task } = (await caller.call(waitingRead(first))) as TaskAnswer;
    assert.deepEqual([task.steps, task.attempts, caller.count], [seq + 2, 1, calls + 1]);
    const references = script.all('read').map(({ ref }) => ref);
    assert.equal(new Set(references).size, references.length);
  });

  it('do not delay a node that stops', async () => {
    await start({ drainTimeout: 60_000 });
    const script = await JsonClient.joinAs(node.url, SCRIPT);
    const { address } = (await succeed(script, { op: 'task', to: WORKER, data: 1 })).task;
    script.send(jsonRead(address));
    await succeed(script, { ...jsonRead(address), wait: 0 });
    await node.stop();
    await script.ended();
    // A node that had waited for the read would have answered it.
    assert.deepEqual([script.all('read').length, script.received.at(-1)?.code], [1, 'SHUTTING_DOWN']);
  });
});

function jsonRead(task: string): Record<string, unknown> {
  return { op: 'read', task, only: [], wait: 10_000 };
}
