import assert from 'node:assert/strict';
import type { Grant } from '../../../lib/security/grant.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { Command, Run } from '../cli/run.js';
import {
  ADMIN,
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  outcomeOf,
  SECRET,
  startSecured,
  tokenFor,
} from '../security/secured.js';
import { closeAgents, join, nameOn } from './node.js';
import { hold, untilQuota } from './quota-users.js';

describe('quotas on a node with four shards', () => {
  let node: RunningNode;
  before(async () => {
    const agents = {
      filed: { quotas: ['red-1'] },
      'half-admin': { admin: 'read' },
      'half-*': { admin: ['!_agent.*'] },
    };
    node = await startSecured({ dataDir: tempDir('quotas'), rightsFile: new ChangingFile({ agents }).path });
  });
  afterEach(closeAgents);
  after(() => node.kill());

  const agentOn = (slot: number) => joinWith(node, nameOn(slot, 'worker', 4));
  const nothing = (): void => {};
  async function run(...words: string[]): Promise<Command | Run> {
    const command = words[0] === 'quota' ? new Command(words, node.url) : new Run(words);
    assert.equal(await command.exit(), 0, command.err);
    return command;
  }

  it('limit the calls of all shards together, also those that throw', async () => {
    const quota = { name: 'shared', concurrency: 2 };
    const agents = await Promise.all([0, 1, 2, 3].map(agentOn));
    const releases = [await hold(agents[0], quota), await hold(agents[1], quota)];
    const calls = agents.map((agent) =>
      outcomeOf(
        agent.withQuota(
          quota,
          (ticket) => {
            ticket.used(7);
            throw new Error('failed');
          },
          { tokens: 99.5 },
        ),
      ),
    );
    await untilQuota(node, quota, 2, 4);
    for (const release of releases) release();
    assert.deepEqual(await Promise.all(calls), Array(4).fill('Error: failed'));
    assert.deepEqual((await untilQuota(node, quota, 0, 0)).used, { requests: 6, tokens: 28 });
  });

  it('serve an urgent call first, and admins too, while thousands wait', async () => {
    const quota = { name: 'crowd', concurrency: 1 };
    const agent = await agentOn(1);
    const release = await hold(agent, quota);
    for (let i = 0; i < 2000; i++) hold(agent, quota).catch(nothing);
    const urgent = agent.withQuota(quota, () => 'ran', { priority: 'high' });
    await untilQuota(node, quota, 1, 2001);
    assert.deepEqual((await agent.route('news')).missing, []);
    release();
    assert.equal(await urgent, 'ran');
  });

  it('are given back by a signal, and by close() with what the ticket has reported', async () => {
    const quota = { name: 'closing', concurrency: 1 };
    const agent = await agentOn(2);
    void agent.withQuota(quota, (ticket) => new Promise(() => ticket.pause(60_000)));
    const stop = new AbortController();
    const waits = [stop.signal, undefined].map((signal) =>
      outcomeOf(agent.withQuota(quota, nothing, { signal })),
    );
    await untilQuota(node, quota, 1, 2);
    stop.abort();
    await untilQuota(node, quota, 1, 1);
    await agent.close();
    assert.deepEqual(await Promise.all(waits), ['ABORTED', 'CLOSED']);
    assert.ok((await untilQuota(node, quota, 0, 0)).pausedFor > 0);
  });

  it('need the right in the token and in the rights file', async () => {
    const secret = new ChangingFile(SECRET).path;
    const [token] = (
      await run('token', 'red', '--auth-secret-file', secret, '--quota', 'red-*', '--quota', '!red-2')
    ).lines;
    const agents = [
      await join(node.url, { token }),
      await joinWith(node, 'filed', { quotas: ['*'] }),
      await joinWith(node, 'other', { admin: true, capabilities: ['*'], send: { capabilities: ['*'] } }),
    ];
    const outcomes = agents.flatMap((agent) =>
      ['red-1', 'red-2'].map((name) => outcomeOf(agent.withQuota({ name }, nothing))),
    );
    assert.equal(`${await Promise.all(outcomes)}`, 'ok,FORBIDDEN,ok,FORBIDDEN,FORBIDDEN,FORBIDDEN');
    assert.match((await run('can', 'red', 'quota', 'red-1', '--agent-token', token)).out, /quotas: red-\*/);
    const script = await jsonWith(node, 'script', {});
    for (const action of ['renew', 'settle'])
      assert.equal(
        (await script.ask({ op: 'quota', action, quota: { name: 'red-1' }, ticket: 't', pause: 9 })).code,
        'FORBIDDEN',
      );
    await script.leave();
    for (const grant of [{ quotas: ['*'] }, { admin: ['**'] }] satisfies Grant[])
      assert.equal((await call(node, await tokenFor('user', grant), 'GET /v1/quotas')).status, 403);
    await assert.rejects(joinWith(node, 'typo', { quotas: ['*', '!red, blue'] }), /no quota can have/);
  });

  it('refuse bad input, and keep the connection', async () => {
    const [agent, script] = [await agentOn(0), await jsonWith(node, 'script')];
    const good = { op: 'quota', action: 'take', quota: { name: 'q' }, ticket: 't' };
    const limits = [{ requests: 0 }, { tokens: 1.5 }, { concurrency: '2' }, { atOnce: 2 }, { name: 'a b' }];
    for (const quota of [null, 'q', {}, ...limits.map((limit) => ({ name: 'q', ...limit }))]) {
      await assert.rejects(agent.withQuota(quota as never, nothing), { code: 'BAD_OPTION' });
      assert.equal((await script.ask({ ...good, quota })).code, 'BAD_JSON');
    }
    for (const options of [{ tokens: -1 }, { priority: 'now' }, { action: 'steal' }, { ticket: '' }]) {
      await assert.rejects(agent.withQuota(good.quota, nothing, options as never), { code: 'BAD_OPTION' });
      assert.equal((await script.ask({ ...good, ...options })).code, 'BAD_JSON');
    }
    await script.leave();
  });

  it('work over JSON, and show in flowbus quota ls', async () => {
    const quota = { name: 'json', requests: 500, tokens: 20_000, concurrency: 1 };
    const script = await jsonWith(node, 'script');
    const { address: task } = await (await agentOn(0)).task('w', '', { waitForWorker: true });
    const ask = (action: string, ticket: string) =>
      script.ask({ op: 'quota', action, quota, ticket, tokens: 1200, priority: 'high', task });
    const first = await ask('take', 'a');
    assert.deepEqual(first, { op: 'quota', ref: 1, granted: true, epoch: String(first.epoch) });
    const second = ask('take', 'b');
    await untilQuota(node, quota, 1, 1);
    const { out } = await run('quota', 'ls', '--token', await tokenFor('admin', ADMIN));
    assert.match(out, /^json .* 1 of 500 +1,200 of 20,000 +1 of 1 +1 .*s +-$/m);
    assert.match(out, /^json +script +high +1,200 .*agent:w/m);
    const { lines } = await run('quota', 'ls', '--json', '--token', await tokenFor('half-admin', null));
    const [waiter] = JSON.parse(lines[0]).waiters;
    assert.deepEqual([waiter.agentId, waiter.task], ['script', null]);
    await ask('settle', 'a');
    assert.equal((await second).granted, true);
    await script.leave();
  });
});
