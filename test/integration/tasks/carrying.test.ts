/** Payloads of up to 1 MiB, which travel with their calls. The asker, the worker and the home are on different shards. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent } from '../../../lib/client/index.js';
import { MAX_CARRIED } from '../../../lib/wire/payload-calls.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { slowLine } from '../../chaos/slow-line.js';
import { PartGate } from '../../support/part-gate.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, metric, nameOn, startBroker } from '../broker/node.js';
import { TcpProxy } from '../broker/proxy.js';

const SHARDS = 3;
/** Characters of one to four bytes, so that parts end inside them. */
const CONTEXT = 'aé€😀'.repeat(10_000);

describe('a payload that travels with its call', function () {
  this.timeout(30_000);
  let node: RunningNode;
  let serial = 0;
  let to: { capability: string };
  let worker: Agent;
  const lines: { close(): void }[] = [];

  const joinAsker = (url = node.url): Promise<Agent> => join(url, nameOn(0, `asker-${serial}`, SHARDS));
  const closedLater = <Line extends { close(): void }>(line: Line): Line =>
    lines[lines.push(line) - 1] as Line;

  before(async () => {
    node = await startBroker({ shards: SHARDS, dataDir: tempDir('carrying') });
  });
  beforeEach(async () => {
    to = { capability: `summarize-${++serial}` };
    worker = await join(node.url, nameOn(1, `worker-${serial}`, SHARDS));
  });
  afterEach(async () => {
    for (const line of lines.splice(0)) line.close();
    await closeAgents();
  });
  after(() => node.stop());

  it('reaches the worker although its asker hears nothing from the broker', async () => {
    const inputs: string[] = [];
    await worker.work(to.capability, (task) => void inputs.push(task.text()));
    const proxy = closedLater(await TcpProxy.open(node.address.port));
    const asker = await joinAsker(proxy.url);
    proxy.swallow();
    const asking = asker.task(to, CONTEXT);
    await until('the input', () => inputs.length === 1);
    assert.ok(inputs[0] === CONTEXT);
    proxy.cut();
    proxy.release();
    await (await asking).result();
    assert.equal(inputs.length, 1);
  });

  it('is an input, a checkpoint, a question, an answer, a subtask and a result, and leaves the pool', async () => {
    const gate = closedLater(await PartGate.open(node.url));
    const gated = await join(gate.url);
    await worker.work(`${to.capability}-inner`, (task) => `${task.text()}!`);
    await gated.work(
      to.capability,
      async (task) => {
        const saved = await task.step('save', () => `${task.text()}1`);
        const answer = await task.ask(`${saved}2`);
        return (
          await (await task.subtask({ capability: `${to.capability}-inner` }, answer as string)).result()
        ).text();
      },
      { durable: true },
    );
    const task = await (await joinAsker()).task(to, CONTEXT, {
      onQuestion: (question) => `${question.text()}3`,
    });
    assert.ok((await task.result()).text() === `${CONTEXT}123!`);
    const opens = gate.calls.filter((one) => one.call === 'open');
    assert.deepEqual(
      opens.map(({ alias }) => alias !== undefined),
      [true, true, true, true],
    );
    assert.deepEqual([gate.count('stream'), gate.count('read'), gate.count('done')], [3, 0, 0]);
    await until('an empty pool', async () => (await metric(node, 'flowbus_payload_pool_bytes')) === 0);
  });

  it('keeps its place among smaller and larger ones, and each of its bytes', async () => {
    const sizes = [100_000, 1, MAX_CARRIED, 64_512, 2, MAX_CARRIED + 1, 2 * 64_512, 3, 70_000];
    const payloads = [...sizes, ...sizes].map((size) => randomBytes(size));
    const order: number[] = [];
    await worker.work(to.capability, ({ payload }) => {
      order.push(payloads.findIndex((one) => one.equals(payload)));
      return payload;
    });
    const asker = await joinAsker();
    const tasks = await Promise.all(payloads.map((payload) => asker.task(to, payload)));
    for (const [i, task] of tasks.entries()) assert.ok(payloads[i].equals((await task.result()).payload));
    assert.deepEqual(
      order.map((i) => payloads[i].length),
      [...sizes, ...sizes],
    );
  });

  it('goes into the pool first if the broker has lost its parts', async () => {
    const gate = closedLater(await PartGate.open(node.url));
    gate.change = (call) => (call.call === 'open' ? { ...call, alias: undefined } : call);
    await worker.work(to.capability, (task) => task.text() === CONTEXT);
    const task = await (await joinAsker(gate.url)).task(to, CONTEXT);
    assert.deepEqual([(await task.result()).data, gate.count('open')], [true, 2]);
  });

  it('is compared with the first input when its id is known', async () => {
    await worker.work(to.capability, () => {});
    const asker = await joinAsker();
    const { address } = await asker.task(to, CONTEXT, { id: 'once' });
    assert.equal((await asker.task(to, CONTEXT, { id: 'once' })).address, address);
    await assert.rejects(asker.task(to, `${CONTEXT}?`, { id: 'once' }), { code: 'TASK_ID_TAKEN' });
    await until('an empty pool', async () => (await metric(node, 'flowbus_payload_pool_bytes')) === 0);
  });

  it('lets an urgent task pass on a slow line', async () => {
    const sizes: number[] = [];
    await worker.work(to.capability, ({ payload }) => void sizes.push(payload.length));
    const line = closedLater(await slowLine(node.address.port, MAX_CARRIED));
    const asker = await joinAsker(line.url);
    const large = asker.task(to, randomBytes(MAX_CARRIED));
    await until('the upload', () => line.longestQueue > 60_000);
    await (await asker.task(to, 'now', { priority: 'critical' })).result();
    await (await large).result();
    assert.deepEqual(sizes, [3, MAX_CARRIED]);
    assert.ok(line.longestQueue < MAX_CARRIED / 3, `${line.longestQueue} bytes have waited on the line`);
  });
});
