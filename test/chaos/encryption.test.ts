/** Agents and commands with `encryptionKey`, on a broker that knows nothing of it. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, randomBytes } from 'node:crypto';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { inspect } from 'node:util';
import type { Agent, FlowbusError, Message, RunningTask, Task } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, startBroker } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { FLOWBUS, labelled, McpWindow } from '../integration/doors/mcp-window.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SECRET = 'glucose-of-patient-7';
const LARGE = SECRET.repeat(10_000);
const encryptionKey = randomBytes(32).toString('base64');
const CANNOT_DECRYPT = { code: 'CANNOT_DECRYPT' };

describe('encryption through a broker', () => {
  const runs: Run[] = [];
  let dir: string;
  let node: RunningNode;
  let url: string;
  let lab: Agent;
  let clinic: Agent;
  let outsider: Agent;

  before(async () => {
    dir = tempDir('crypt');
    writeFileSync(`${dir}/keys`, `${encryptionKey}\r\n${randomBytes(32).toString('base64')}\n`);
    node = await startBroker({ shards: 4, dataDir: `${dir}/data`, history: ['lab.*'] });
    url = `ws://127.0.0.1:${node.address.port}`;
    const { privateKey, publicKey } = generateKeyPairSync('ed25519');
    const keys = { signingKey: privateKey, trustedKeys: publicKey };
    lab = await join(url, { agentId: 'lab', encryptionKey, ...keys });
    clinic = await join(url, { agentId: 'clinic', encryptionKey: [encryptionKey, randomBytes(32)], ...keys });
    outsider = await join(url, 'outsider');
    for (const agent of [lab, clinic, outsider]) agent.on('error', () => {});
  });

  after(async () => {
    await endAll(runs);
    await closeAgents();
    await node.stop();
  });

  async function heard(agent: Agent, pattern: string, options = {}): Promise<Message[]> {
    const messages: Message[] = [];
    await agent.subscribe(pattern, (msg) => void messages.push(msg), options);
    return messages;
  }

  async function flowbus(...args: string[]): Promise<string> {
    const command = new Command(['--encryption-key-file', `${dir}/keys`, ...args], url);
    assert.equal(await command.exit(), 0, command.err);
    return command.out;
  }

  it('gives holders each payload in order and signed, and others an error', async () => {
    const [held, overheard] = [await heard(clinic, 'lab.live'), await heard(outsider, 'lab.live')];
    lab.publish('lab.live', { SECRET });
    lab.publish('lab.live', LARGE);
    lab.publish('lab.live', LARGE.slice(0, 2000), { compress: true });
    lab.publish('lab.live', Buffer.from(SECRET));
    lab.publish('lab.live', '');
    await until('all messages', () => held.length === 5 && overheard.length === 5);
    assert.deepEqual(
      held.map((msg) => msg.encoding),
      ['json', 'text', 'text', 'bytes', 'text'],
    );
    assert.deepEqual(
      held.map((msg) => msg.text()),
      [JSON.stringify({ SECRET }), LARGE, LARGE.slice(0, 2000), SECRET, ''],
    );
    assert.ok(held.every((msg) => msg.encrypted && msg.verified));
    for (const msg of overheard) {
      assert.ok(msg.encrypted && !Buffer.from(msg.frame).includes(SECRET));
      assert.throws(() => msg.json(), CANNOT_DECRYPT);
      assert.match(inspect(msg), /has no encryptionKey/);
    }
  });

  it('marks a plain payload, and refuses ciphertext that another agent repeats', async () => {
    const held = await heard(clinic, 'lab.mixed');
    await outsider.subscribe('lab.mixed', ({ from, frame, payloadSize }) => {
      if (from !== 'lab') return;
      outsider.publish('lab.mixed', frame.subarray(-payloadSize));
      outsider.publish('lab.mixed', 'plain');
    });
    lab.publish('lab.mixed', SECRET);
    await until('all messages', () => held.length === 3);
    const [repeated, plain] = held.filter(({ from }) => from === 'outsider');
    assert.throws(() => repeated.text(), CANNOT_DECRYPT);
    assert.deepEqual([plain.encrypted, plain.text()], [false, 'plain']);
  });

  it('covers the history and last values, which can still be cleared', async () => {
    lab.publish('lab.state', SECRET, { retain: true });
    await until('the value', async () => (await clinic.last('lab.state'))?.text() === SECRET);
    const replayed = await heard(clinic, 'lab.state', { replay: 1 });
    await until('the replay', () => replayed.length > 0);
    assert.deepEqual([replayed[0].encrypted, replayed[0].text()], [true, SECRET]);
    lab.publish('lab.state', '', { retain: true });
    await until('no value', async () => (await clinic.last('lab.state')) === null);
  });

  it('covers requests, replies and the errors of handlers', async () => {
    lab.on('message', (msg) => {
      if (msg.text() === 'fail') throw new Error(SECRET);
      return msg.encrypted && msg.text();
    });
    for (const payload of [SECRET, LARGE]) {
      const reply = await clinic.request('lab', payload);
      assert.deepEqual([reply.encrypted, reply.text()], [true, payload]);
    }
    await assert.rejects(clinic.request('lab', 'fail'), { message: `lab: ${SECRET}` });
    await assert.rejects(outsider.request('lab', 'fail'), /a key that this agent lacks/);
  });

  it('keeps a job that its consumer cannot read, for a replay to a holder', async () => {
    const options = { group: 'crew', maxAttempts: 1 };
    const letters = async () => (await fetchPage(node, '/v1/dead-letters')).body;
    const stranger = await join(url, { encryptionKey: randomBytes(32) });
    stranger.on('error', () => {});
    await stranger.subscribe('jobs.scan', (msg) => msg.text(), options);
    await lab.publish('jobs.scan', SECRET, { assured: true });
    await until('the dead letter', async () => (await letters()).includes('a key that this agent lacks'));
    await stranger.close();
    const read: string[] = [];
    await clinic.subscribe(
      'jobs.scan',
      (msg) => {
        read.push(msg.text());
        throw new Error(SECRET);
      },
      options,
    );
    await flowbus('dlq', 'replay', '--all');
    await until('the second dead letter', async () => (await letters()).includes('encrypted:'));
    assert.deepEqual(read, [SECRET]);
  });

  it('covers all contents of a task, its subtask, its error and its second run', async () => {
    await lab.work('echo', (task) => task.text(), { allowPlain: true, allowUnsigned: true });
    let hasFailed = false;
    await lab.work('assay', async (task) => {
      if (!hasFailed) {
        hasFailed = true;
        throw new Error(SECRET);
      }
      assert.ok(task.encrypted && task.verified);
      await task.progress(SECRET);
      await task.write(LARGE);
      const answer = await task.ask(SECRET);
      const [note] = await task.notes.take();
      const child = await task.subtask({ capability: 'echo' }, task.text());
      return [answer, note.text(), (await child.result()).text()];
    });
    const task = await clinic.task({ capability: 'assay' }, LARGE);
    await assert.rejects(task.result(), ({ cause }: FlowbusError) => {
      assert.equal((cause as Error).message, SECRET);
      return /encryption\.test/.test((cause as Error).stack!);
    });
    await task.retry();
    await task.send(SECRET);
    const texts: Record<string, string> = {};
    for await (const step of task) {
      if (step.kind === 'retry') assert.equal(step.json<Error>().message, SECRET);
      if (step.kind === 'question') await task.answer({ SECRET });
      if (step.encrypted && step.verified) texts[step.kind] = (texts[step.kind] ?? '') + step.text;
    }
    const answer = JSON.stringify({ SECRET });
    const done = JSON.stringify([{ SECRET }, SECRET, LARGE]);
    assert.deepEqual(texts, { progress: SECRET, text: LARGE, question: SECRET, answer, note: SECRET, done });
    const plain = await outsider.task({ capability: 'echo' }, 'plain');
    await assert.rejects(plain.result(), CANNOT_DECRYPT);
  });

  it('refuses a key that is undefined', async () => {
    await assert.rejects(join(url, { encryptionKey: undefined }), {
      code: 'BAD_OPTION',
      message: /^encryptionKey is undefined/,
    });
  });

  const post = (id: string, what: string, body: BodyInit): Promise<Response> =>
    fetch(`${url.replace('ws', 'http')}/v1/tasks/${id}/${what}`, { method: 'POST', body });

  async function asking(id: string, input: string, options = {}): Promise<Task> {
    const handler = (task: RunningTask) => task.ask('Pay?', options).catch(() => 'caught');
    await lab.work(id, handler, { durable: true, suspendAfter: 0 });
    const task = await clinic.task({ capability: id }, input, { id });
    await until('the suspension', () => task.refresh().then(() => Boolean(task.suspended)));
    return task;
  }

  it('refuses a plain answer or note to an encrypted task, and keeps its question open', async () => {
    for (const input of [SECRET, LARGE]) {
      const task = await asking(`pay-${input.length}`, input);
      for (const answer of ['yes', LARGE]) assert.equal((await post(task.id, 'answer', answer)).status, 403);
      if (input === SECRET)
        assert.match(await (await post(task.id, 'note', 'hurry')).text(), /takes no plain note/);
      await task.answer('no');
      assert.equal((await task.result()).data, 'no');
    }
  });

  it('takes a plain answer to a plain question', async () => {
    const task = await asking('pay-plain', SECRET, { plain: true });
    const shown = new Command(['task', 'show', task.id], url);
    assert.equal(await shown.exit(), 0);
    assert.match(shown.out, /Pay\?/);
    assert.equal((await post(task.id, 'answer', 'yes')).ok, true);
    assert.equal((await task.result()).data, 'yes');
  });

  it('keeps a plain answer on which an earlier run has acted', async () => {
    const handler = async (task: RunningTask) => [await task.ask('One?'), await task.ask('Two?')];
    const options = { durable: true, suspendAfter: 0 };
    const lenient = await join(url, { encryptionKey: ['plain', encryptionKey] });
    await lenient.work('twice', handler, options);
    const task = await clinic.task({ capability: 'twice' }, SECRET, { id: 'twice' });
    const waitsAfter = (n: number) =>
      until('a question', () => task.refresh().then(() => Boolean(task.suspended) && task.question! > n));
    await waitsAfter(0);
    await post(task.id, 'answer', 'plain');
    await waitsAfter(task.question!);
    await lenient.close();
    await lab.work('twice', handler, options);
    await task.answer('sealed');
    assert.deepEqual((await task.result()).data, ['plain', 'sealed']);
  });

  it('fails an encrypted task at its worker if the broker has let a plain answer pass', async () => {
    const task = await asking('pay-bytes', SECRET);
    // The broker cannot tell whether large bytes are encrypted.
    assert.equal((await post(task.id, 'answer', new Uint8Array(100_000))).ok, true);
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /the answer from http is not/ });
    await task.retry();
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /the answer from http is not/ });
  });

  it('fails a task with a clear error at a worker without the key', async () => {
    await outsider.work('blind', (task) => task.text());
    const task = await clinic.task({ capability: 'blind' }, SECRET);
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /has no encryptionKey/ });
  });

  it('serves the command line with a file of keys', async () => {
    await flowbus('pub', 'cli.state', SECRET, '--retain');
    const value = await outsider.last('cli.state');
    assert.equal(value?.encrypted, true);
    assert.match(await flowbus('sub', 'cli.state', '--count', '1'), new RegExp(SECRET));
    const env = { FLOWBUS_URL: url, FLOWBUS_ENCRYPTION_KEY_FILE: `${dir}/keys` };
    const worker = new Run(['work', 'copy', '--exec', 'cat'], env);
    runs.push(worker);
    await worker.until('its start', () => worker.err.includes('working on'));
    assert.equal(await flowbus('task', 'run', 'copy', SECRET, '--id', 'copied'), `${SECRET}\n`);
    assert.match(await flowbus('task', 'show', 'copied'), new RegExp(`result\n  ${SECRET}`));
    const keyless = new Command(['task', 'show', 'copied'], url);
    assert.equal(await keyless.exit(), 0);
    assert.match(keyless.out, /result\n {2}\(encrypted\)/);
  });

  it('refuses an empty variable for the file of keys, instead of sending plain text', async () => {
    const run = new Run(['pub', 'cli.lost', SECRET], { FLOWBUS_URL: url, FLOWBUS_ENCRYPTION_KEY_FILE: '' });
    runs.push(run);
    await run.until('the refusal', () => run.err.includes('--encryption-key-file must be a file'));
  });

  it('lets the command line answer a question, and read an error', async () => {
    await lab.work(
      'curious',
      async (task) => {
        throw new Error(await task.ask<string>('why?'));
      },
      { allowUnsigned: true },
    );
    const run = new Command(
      ['--encryption-key-file', `${dir}/keys`, 'task', 'run', 'curious', '{}', '--id', 'asked'],
      url,
    );
    await run.until('the question', () => run.err.includes('why?'));
    await flowbus('task', 'answer', 'asked', SECRET);
    assert.equal(await run.exit(), 1);
    assert.match(run.err, new RegExp(`error: ${SECRET}`));
    assert.match(await flowbus('task', 'show', 'asked'), /\ninput\n {2}\{\}\n/);
  });

  it('tells a model behind flowbus mcp why its task has failed', async () => {
    await lab.work('doomed', (task) => Promise.reject(new Error(task.text())), { allowUnsigned: true });
    const env = { FLOWBUS_URL: url, FLOWBUS_ENCRYPTION_KEY_FILE: `${dir}/keys` };
    const window = await new McpWindow({ args: [FLOWBUS, 'mcp'], env }).open();
    try {
      await window.call('give_task', { capability: 'doomed', text: SECRET, id: 'doomed' });
      assert.deepEqual(labelled(await window.call('wait_for_task', { id: 'doomed' })), [['lab', SECRET]]);
    } finally {
      await window.client.close();
    }
  });

  it('leaves no plain text in the data directory', async () => {
    await heard(outsider, 'jobs.kept', { group: 'keepers' });
    await lab.publish('jobs.kept', SECRET, { assured: true });
    await outsider.publish('jobs.kept', 'a-plain-job', { assured: true });
    await closeAgents();
    await node.stop();
    const files = readdirSync(`${dir}/data`, { recursive: true, withFileTypes: true }).filter((file) =>
      file.isFile(),
    );
    const stored = Buffer.concat(files.map((file) => readFileSync(`${file.parentPath}/${file.name}`)));
    assert.ok(stored.includes('a-plain-job'));
    assert.ok(!stored.includes(SECRET));
  });
});
