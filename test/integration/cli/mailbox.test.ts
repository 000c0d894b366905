import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { MailboxPage, MailboxSummary } from '../../../lib/mailbox.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, metric, nameOn, startBroker } from '../broker/node.js';
import { Command } from './run.js';

describe('flowbus mailbox, and /v1/mailboxes', function () {
  this.timeout(60_000);
  let dataDir: string;
  let node: RunningNode;
  before(async () => {
    dataDir = tempDir('mailbox');
    node = await startBroker({ dataDir });
  });
  after(() => node.stop());
  afterEach(closeAgents);

  async function flowbus(...args: string[]): Promise<{ exit: number; out: string; err: string }> {
    const command = new Command(['mailbox', ...args], node.url);
    const exit = await command.exit();
    return { exit, out: command.out, err: command.err };
  }

  async function http<T>(method: string, path = ''): Promise<[number, T]> {
    const { host, port } = node.address;
    const response = await fetch(`http://${host}:${port}/v1/mailboxes${path}`, { method });
    return [response.status, (await response.json()) as T];
  }

  const listed = async (): Promise<readonly MailboxSummary[]> =>
    (await http<MailboxPage>('GET'))[1].mailboxes;

  it('removes abandoned groups, so that they store no more messages', async () => {
    const publisher = await join(node.url, nameOn(0, 'publisher'));
    // Both shards have some.
    const groups = Array.from({ length: 8 }, (_, i) => `old-${i}`);
    for (const [i, group] of groups.entries()) {
      const member = await join(node.url, nameOn(i % 2, group));
      await member.subscribe('page.*', () => {}, { group });
      await member.close();
    }
    for (const text of ['a', 'b', 'c'])
      assert.equal((await publisher.publish('page.new', text, { assured: true })).stored, 8);
    const names = groups.map((group) => `group:${group}:page.*`);
    const all = await listed();
    assert.deepEqual(
      all.map(({ name, waiting, consumers }) => [name, waiting, consumers]),
      names.map((name) => [name, 3, 0]),
    );
    assert.deepEqual([...new Set(all.map(({ shard }) => shard))].sort(), [0, 1]);

    const table = await flowbus('ls', '--kind', 'group', '--limit', '1');
    assert.equal(table.exit, 0, table.err);
    const [head, line, end] = table.out.split('\n');
    assert.match(
      head,
      /^MAILBOX +NODE +SHARD +WAITING +UNACKED +BYTES +CONSUMERS +OLDEST \(UTC\) +UNUSED SINCE/,
    );
    assert.match(line, /^group:old-0:page\.\* +\S+ +[01] +3 +0 +\d+ +0 +20\d\d-.* 20\d\d-/);
    assert.deepEqual([end, table.err], ['', 'flowbus: there are more: --limit 10, or a filter\n']);
    const json = await flowbus('ls', '--json');
    assert.deepEqual(
      json.out
        .split('\n')
        .slice(0, -1)
        .map((one) => JSON.parse(one)),
      all,
    );

    const refused = await flowbus('rm', names[0]);
    assert.equal(refused.exit, 1);
    assert.match(refused.err, /holds messages \(3\).*MAILBOX_IN_USE/);
    assert.deepEqual(await flowbus('rm', names[0], '--force'), {
      exit: 0,
      out: `${names[0]} removed, and 3 messages with it\n`,
      err: '',
    });
    const removed = await flowbus('rm', names[1], '--force', '--json');
    assert.deepEqual(JSON.parse(removed.out), { event: 'removed', name: names[1], purged: 3 });
    for (const name of names.slice(2)) {
      const path = `/${encodeURIComponent(name)}`;
      assert.equal((await http<{ code: string }>('DELETE', path))[1].code, 'MAILBOX_IN_USE');
      assert.deepEqual(await http('DELETE', `${path}?force=true`), [200, { name, purged: 3 }]);
      assert.equal((await http('DELETE', path))[0], 404);
    }
    assert.equal((await flowbus('rm', names[0])).exit, 1);
    await assert.rejects(publisher.publish('page.new', 'd', { assured: true }), { code: 'NO_MAILBOX' });
    assert.equal(await metric(node, 'flowbus_mailbox_purged_total'), 24);

    await closeAgents();
    await node.stop();
    node = await startBroker({ dataDir });
    assert.deepEqual(await flowbus('ls', '--json'), { exit: 0, out: '', err: '' });
  });

  it('refuses to remove a mailbox that has a consumer', async () => {
    const worker = await join(node.url, { agentId: 'worker', mailbox: true });
    const busy = await flowbus('rm', 'agent:worker', '--force');
    assert.equal(busy.exit, 1);
    assert.match(busy.err, /worker consumes from .*MAILBOX_IN_USE/);
    await worker.close();
    await until('nobody to consume', async () => (await listed())[0].consumers === 0);
    assert.equal((await flowbus('rm', 'agent:worker')).out, 'agent:worker removed\n');
  });

  it("shows the jobs of a mailbox with users' text as text, and removes one", async () => {
    const name = 'agent:reader';
    const reader = await join(node.url, { agentId: 'reader', mailbox: { prefetch: 1 } });
    const signals: AbortSignal[] = [];
    reader.on('message', ({ signal }) => signals.push(signal) && once(signal, 'abort'));
    const writer = await join(node.url, 'writer');
    await writer.send('reader', 'red\x1b[31m\nline', { assured: true, key: 'k\x07', messageId: 'id\r' });
    await writer.send('reader', 'x'.repeat(100), { assured: true, delay: 3_600_000, messageId: 'long' });
    await until('the first job', () => signals.length === 1);

    const [head, ...rows] = (await flowbus('show', name)).out.split('\n');
    assert.match(
      head,
      /^OFFSET +STATE +FROM +TOPIC +ID +KEY +PRIORITY +AGE +DUE IN +ATTEMPTS +CONSUMER +TASK +SIZE +PAYLOAD$/,
    );
    assert.deepEqual(
      rows.map((row) => row.split(/ {2,}/).toSpliced(7, 1).join('|')),
      [
        String.raw`1|running|writer|_agent.reader|id\r|k\u0007|normal|-|1|reader|-|13 B|red\u001b[31m\nline`,
        `2|delayed|writer|_agent.reader|long|-|normal|60 min|0|-|-|100 B|${'x'.repeat(60)}…`,
        '',
      ],
    );
    assert.match((await flowbus('show', name, '--limit', '1')).err, /there are more/);
    for (const filter of ['--after=1', '--state=delayed'])
      assert.equal(
        JSON.parse((await flowbus('show', name, filter, '--json')).out).payload.data,
        'x'.repeat(100),
      );

    const removed = await flowbus('rm', name, '--job', '1');
    assert.equal(removed.out, 'job 1 of agent:reader removed, and taken from reader\n');
    await until('the recall', () => signals[0].aborted);
    const again = await flowbus('rm', name, '--job', '1');
    assert.equal(again.exit, 1);
    assert.match(again.err, /no job at offset 1.*NOT_FOUND\): "flowbus mailbox show agent:reader" shows/);
    const { event, job } = JSON.parse((await flowbus('rm', name, '--job', '2', '--json')).out);
    assert.deepEqual([event, job.messageId], ['job-removed', 'long']);
    assert.deepEqual(await flowbus('show', name), { exit: 0, out: '', err: 'flowbus: no such jobs\n' });
    assert.equal(await metric(node, 'flowbus_mailbox_purged_total'), 2);

    const { address } = await writer.task('reader', 'later', { id: 'report', delay: 3_600_000 });
    assert.match((await flowbus('show', name)).out, new RegExp(` report .* ${address} +5 B +later\n$`));
  });

  it('explains invalid arguments', async () => {
    for (const [args, exit, message] of [
      [['rm', 'group:none:x'], 1, /NOT_FOUND\): "flowbus mailbox ls" shows/],
      [['show', 'group:none:x'], 1, /NOT_FOUND\): "flowbus mailbox ls" shows/],
      [['rm', 'agent:a', '--job', ''], 2, /must be an offset/],
      [['rm', 'agent:a', '--job', '1', '--force'], 2, /cannot be used with/],
      [['rm'], 2, /missing required argument/],
      [['ls', '--kind', 'large'], 2, /Allowed choices/],
      [['ls', '--agent-id', 'x'], 2, /--agent-id has no meaning for flowbus mailbox ls/],
    ] as const) {
      const run = await flowbus(...args);
      assert.equal(run.exit, exit, `${args}: ${run.err}`);
      assert.match(run.err, message);
    }
  });
});
