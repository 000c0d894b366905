/** `flowbus mcp` when the window or the broker goes away, and beside a busy worker. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, type HttpAnswer, join, startBroker } from '../integration/broker/node.js';
import { FLOWBUS, labelled, McpWindow } from '../integration/doors/mcp-window.js';
import { freePort } from '../support/ports.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('flowbus mcp beside failures and load', () => {
  let node: RunningNode | undefined;
  const windows: McpWindow[] = [];

  function open(url: string, ...args: string[]): Promise<McpWindow> {
    windows.push(new McpWindow({ args: [FLOWBUS, 'mcp', '--url', url, '--agent-id', 'coder', ...args] }));
    return windows.at(-1)!.open();
  }

  afterEach(async () => {
    await Promise.all(windows.splice(0).map(({ client }) => client.close()));
    await closeAgents();
    await node?.stop();
  });

  it('finds its tasks and unread messages again after a close and after a kill', async () => {
    node = await startBroker({ dataDir: tempDir('mcp'), shards: 4 });
    const peer = await join(node.url, 'peer');
    const isOnline = async (): Promise<boolean> =>
      (await peer.agents({ id: 'coder', online: true })).length > 0;
    let window = await open(node.url);
    await until('the idle window', isOnline);
    await window.call('give_task', { capability: 'slow', text: 'Later.', wait_for_worker: true });
    const task = await peer.task('coder', 'Fix it.');
    const [, id] = /You hold task (\w+)/.exec(await window.call('take_task'))!;
    await peer.send('coder', 'Read.', { assured: true });
    await window.call('read_messages');
    await peer.send('coder', 'Unread.', { assured: true });
    await window.client.close();
    assert.deepEqual([(await task.refresh()).state, task.attempts], ['waiting', 0]);
    await peer.send('coder', 'While away.', { assured: true });

    window = await open(node.url);
    assert.deepEqual(labelled(await window.call('take_task')), [['peer', 'Fix it.']]);
    process.kill(window.transport.pid!, 'SIGKILL');
    await until('the end of the window', async () => !(await isOnline()));

    window = await open(node.url);
    await until('all that waits', async () =>
      /"coder".*1 task, 2 messages/.test(await window.call('list_agents')),
    );
    assert.deepEqual(labelled(await window.call('read_messages')).sort(), [
      ['peer', 'Unread.'],
      ['peer', 'While away.'],
    ]);
    await window.call('finish_task', { id, text: 'Fixed.' });
    assert.equal((await task.result()).text(), 'Fixed.');
    const onprogress = (): void => void peer.work('slow', () => 'At last.').catch(() => {});
    assert.deepEqual(labelled(await window.call('wait_for_task', {}, { onprogress })), [
      ['peer', 'At last.'],
    ]);
    const jobs = (): Promise<HttpAnswer> => fetchPage(node!, '/v1/mailboxes/agent:coder/jobs');
    await until('the acks of the messages', async () => JSON.parse((await jobs()).body).jobs.length === 0);
  });

  it('serves a call of 12 MB, and tells the model of one that the broker cannot take', async () => {
    node = await startBroker({ dataDir: tempDir('mcp'), shards: 1 });
    await (await join(node.url, 'peer')).work('count', ({ payload }) => `${payload.length}`);
    const window = await open(node.url);
    await window.call('give_task', { capability: 'count', text: 'x'.repeat(12e6), id: 'large' });
    assert.deepEqual(labelled(await window.call('wait_for_task', { id: 'large' })), [['peer', '12000000']]);
    const refusal = await window.fail('give_task', { capability: 'count', text: 'x'.repeat(17e6) });
    assert.match(refusal, /PAYLOAD_TOO_LARGE/);
  });

  it("keeps a held task through the broker's restart, and has stored a result when it says done", async () => {
    const settings = { port: await freePort(), dataDir: tempDir('mcp'), shards: 1 };
    node = await startBroker(settings);
    const window = await open(node.url);
    await window.call('list_agents');
    await window.call('give_task', { agent: 'coder', text: 'Fix it.' });
    await window.call('send_message', { agent: 'coder', text: 'It comes again behind the task.' });
    await window.call('take_task');
    await node.stop();
    node = await startBroker(settings);
    const peer = await join(node.url, 'peer');
    await until('the window', async () => (await peer.agents({ id: 'coder', online: true })).length > 0);
    await peer.send('coder', 'So does this.', { assured: true });
    await until('both messages', async () => /2 messages/.test(await window.call('list_agents')));
    assert.match(await window.call('finish_task', { text: 'Fixed.' }), /Waiting for you: 0 tasks/);

    const task = await peer.task('coder', 'Write much.');
    const text = randomBytes(2 ** 21).toString('hex');
    await window.call('take_task');
    await window.call('finish_task', { text });
    process.kill(window.transport.pid!, 'SIGKILL');
    assert.equal((await task.refresh()).state, 'done');
    assert.ok((await task.result()).text() === text);
  });

  it('does not slow down a busy worker of its capability', async () => {
    node = await startBroker({ dataDir: tempDir('mcp'), shards: 1 });
    await (await open(node.url, '--capability', 'count')).call('list_agents');
    const peer = await join(node.url, 'peer');
    let done = 0;
    await peer.work('count', () => ++done);
    await Promise.all(Array.from({ length: 100 }, (_, n) => peer.task({ capability: 'count' }, n)));
    // A window that returns each task at once leaves the worker one task a second.
    await until('all tasks', () => done === 100);
  });

  it('says what to type while the broker is away or has no data directory, and then joins', async () => {
    const port = await freePort();
    const window = await open(`ws://127.0.0.1:${port}`);
    assert.match(await window.fail('list_agents'), /Start one with "flowbus start --data-dir/);
    node = await startBroker({ port, shards: 1 });
    assert.match(await window.fail('take_task'), /no data directory.*"flowbus start --data-dir/);
    await node.stop();
    node = await startBroker({ port, shards: 1, dataDir: tempDir('mcp') });
    assert.match(await window.call('list_agents'), /You are "coder"/);
  });
});
