/** Bulk cancels and retries over HTTP and the command line. chaos/task-runs.test.ts has trees of tasks. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import type { ClientRequest } from 'node:http';
import type { Agent } from '../../../lib/client/index.js';
import type { MailboxPage } from '../../../lib/mailbox.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { SelectionPage } from '../../../lib/wire/bulk.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Command } from '../cli/run.js';
import { ADMIN, call, joinWith, startSecured, tokenFor, USUAL } from '../security/secured.js';
import { stop } from './stopped-trip.js';

describe('a bulk change', function () {
  this.timeout(120_000);
  let node: RunningNode;
  let asker: Agent;

  before(async () => {
    node = await startSecured({ dataDir: tempDir('bulk'), shards: 1 });
  });
  beforeEach(async () => {
    asker = (await joinWith(node, 'asker')).on('error', () => {});
  });
  afterEach(closeAgents);
  after(() => node.stop());

  const submit = (capability: string, tenant: string, options = {}) =>
    asker.task({ capability }, '', { tenant, waitForWorker: true, ...options });

  async function http(request: string, body?: object, name = 'root', grant: Grant = ADMIN) {
    const answer = await call(node, await tokenFor(name, grant), request, body && JSON.stringify(body));
    return answer.body as unknown as SelectionPage & { code?: string };
  }

  async function cli(line: string, grant = ADMIN): Promise<string> {
    const command = new Command(
      ['task', ...line.split(' '), '--token', await tokenFor('root', grant)],
      node.url,
    );
    assert.equal(await command.exit(), 0, command.err);
    return command.out;
  }

  it('takes a few requests on one connection for many tasks, and leaves other tenants alone', async () => {
    await Promise.all(Array.from({ length: 600 }, () => submit('many', 'acme')));
    const other = await submit('many', 'beta');
    const sockets: unknown[] = [];
    const note = (message: unknown) => sockets.push((message as { request: ClientRequest }).request.socket);
    subscribe('http.client.response.finish', note);
    try {
      assert.match(await cli('cancel --tenant acme --yes'), /^600 tasks match.*\nCancelled 600 tasks\.\n$/);
    } finally {
      unsubscribe('http.client.response.finish', note);
    }
    assert.ok(sockets.length >= 4 && sockets.length < 20, `${sockets.length} requests`);
    assert.ok(new Set(sockets).size < sockets.length);
    assert.match(await cli('retry --tenant acme --state cancelled --yes'), /Retried 600 tasks\.\n$/);
    assert.match(await cli('cancel --tenant acme --yes'), /Cancelled 600 tasks\.\n$/);
    assert.match(await cli('rm --tenant acme --yes'), /^600 tasks/);
    assert.equal((await other.refresh()).state, 'waiting');
  });

  it('cancels stopped tasks but no other failed ones, also for an admin who may not read errors', async () => {
    await asker.work('stops', (task) =>
      task.id === 'stop' ? stop(task) : task.fail(new Error('HOST_GONE?')),
    );
    for (const id of ['stop', 'failure'])
      await assert.rejects((await submit('stops', 'stops', { id, key: id })).result());
    const behind = await submit('stops', 'later', { key: 'stop' });
    for (const filters of ['', '&state=failed', '&error=request'])
      assert.equal((await http(`GET /v1/bulk/cancel?tenant=stops${filters}`)).matched, 1, filters);
    assert.equal((await http('GET /v1/bulk/cancel?tenant=stops&state=waiting')).matched, 0);
    assert.match(
      await cli('cancel --tenant stops --yes', { admin: true }),
      /^1 task matches.*\nCancelled 1 task\./,
    );
    await until('the next task of the key', async () => (await behind.refresh()).state === 'failed');
  });

  it('counts and changes only the tasks that its client may change', async () => {
    const [red, blue] = [await submit('red', 'rights'), await submit('blue', 'rights')];
    const all = await http('GET /v1/bulk/cancel?tenant=rights');
    const clients: [string, Grant, string[]][] = [
      ['stranger', USUAL, []],
      ['reader', { admin: 'read' }, []],
      ['red', { admin: ['_capability.red'] }, [red.address]],
      ['asker', { admin: 'read' }, [red.address, blue.address]],
    ];
    for (const [name, grant, addresses] of clients) {
      const { tasks } = await http('GET /v1/bulk/cancel?tenant=rights', undefined, name, grant);
      assert.deepEqual(tasks.map(({ address }) => address).sort(), addresses.toSorted(), name);
    }
    for (const [name, grant, { length: changed }] of clients) {
      assert.deepEqual(await http('POST /v1/bulk/cancel', all, name, grant), {
        changed,
        skipped: 2 - changed,
        errors: [],
      });
    }
  });

  it('skips a task that has run again since the count, and another task with its id', async () => {
    const task = await submit('stale', 'stale', { id: 'one' });
    const open = await http('GET /v1/bulk/cancel?tenant=stale');
    await task.cancel();
    const cancelled = await http('GET /v1/bulk/retry?tenant=stale&state=cancelled');
    await task.retry();
    await task.cancel();
    const skipped = { changed: 0, skipped: 1, errors: [] };
    assert.deepEqual(await http('POST /v1/bulk/retry', cancelled), skipped);
    await cli('rm one');
    const next = await submit('stale', 'stale', { id: 'one' });
    assert.deepEqual(await http('POST /v1/bulk/cancel', open), skipped);
    assert.equal((await next.refresh()).state, 'waiting');
  });

  it('retries a task with a large input from the archive', async () => {
    const input = randomBytes(100_000).toString('hex');
    const task = await asker.task({ capability: 'large' }, input, { tenant: 'large', waitForWorker: true });
    await task.cancel();
    await until('the archive', async () => {
      const { body } = await call(node, await tokenFor('root', ADMIN), 'GET /v1/mailboxes');
      return (body as unknown as MailboxPage).mailboxes.some(
        ({ name, bytes }) => name === 'capability:large' && bytes === 0,
      );
    });
    assert.match(await cli('retry --tenant large --state cancelled --yes'), /Retried 1 task\./);
    await asker.work('large', (running) => running.text() === input);
    assert.equal((await (await asker.tasks({ tenant: 'large' })).tasks[0].result()).json(), true);
  });

  it('refuses an empty filter, a state that it cannot change, a foreign cursor and a bad body', async () => {
    for (const query of ['tenant=', 'state=done', 'cursor=x', 'limit=1'])
      assert.equal((await http(`GET /v1/bulk/cancel?${query}`)).code, 'BAD_OPTION', query);
    for (const body of [undefined, [], { tasks: [{ address: 'x' }] }, { tasks: Array(501).fill({}) }])
      assert.equal((await http('POST /v1/bulk/cancel', body)).code, 'BAD_OPTION');
  });
});
