/** Tokens of a provider get their names at every door, on two nodes. Node a has manyAgents, and b agentNameClaim. */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import type { Agent } from '../../lib/client/index.js';
import { suffixOf } from '../../lib/security/names.js';
import { join as joinAsDoor } from '../../ops/doors/join.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { ADMIN, ChangingFile, call, outcomeOf, SECRET, tokenFor } from '../integration/security/secured.js';
import { JsonClient } from '../support/json-client.js';
import { AUDIENCE, Provider } from '../support/provider.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const WORKER = fileURLToPath(new URL('./supervised-program.js', import.meta.url));
const ANN = 'ann@example.com';
const ANNS_NAME = `ann@example-com${suffixOf(ANN)}`;

describe('the names of subjects', () => {
  const runs: Run[] = [];
  let provider: Provider;
  let many: Member;
  let byPod: Member;
  let admin: string;

  before(async () => {
    provider = await Provider.start();
    const dir = tempDir('names');
    const flags = ['--mesh-port', '0', '--auth-secret', SECRET, '--mesh-secret', SECRET];
    flags.push('--jwks-file', new ChangingFile(provider.keySet).path, '--token-audience', AUDIENCE);
    flags.push('--rights-file', new ChangingFile({ subjects: { '*': ADMIN } }).path);
    many = new Member(
      dir,
      runs,
      'a',
      ...flags,
      '--shards',
      '4',
      '--min-shards',
      '4',
      '--many-agents',
      '--data-dir',
      'a',
    );
    await many.start();
    flags.push(
      '--shards',
      '1',
      '--join',
      many.address,
      '--agent-name-claim',
      'nickname,kubernetes.io.pod.name',
    );
    byPod = new Member(dir, runs, 'b', ...flags, '--data-dir', 'b');
    await byPod.start();
    admin = await tokenFor('admin', { admin: true, send: { capabilities: ['scan'] } });
    await join(byPod.url, { token: await tokenFor('witness') });
    await until('a link', async () =>
      JSON.stringify(await call(many, admin, 'GET /v1/agents')).includes('witness'),
    );
  });
  afterEach(closeAgents);
  after(async () => {
    provider.stop();
    await endAll(runs);
  });

  it('are the same in the SDK, over JSON and over HTTP', async () => {
    const token = await provider.sign({ sub: ANN, flowbus: { publish: ['a'], subscribe: ['a'] } });
    const agent = await join(byPod.url, { token, mailbox: true });
    assert.equal(agent.agentId, ANNS_NAME);
    assert.equal((await call(byPod, token, 'GET /v1/whoami')).body.name, ANNS_NAME);
    const senders: string[] = [];
    await agent.subscribe('a', ({ from }) => void senders.push(from));
    await call(byPod, token, 'POST /v1/publish/a', 'x');
    await until('the message', () => senders.length > 0);
    assert.deepEqual(senders, [ANNS_NAME]);
    await agent.close();
    await (
      await JsonClient.join(`${byPod.url}/?agentId=${ANNS_NAME}`, { agentId: ANNS_NAME, token })
    ).leave();
    assert.equal(await outcomeOf(join(byPod.url, { agentId: 'bob', token })), 'UNAUTHORIZED');
  });

  it("stay as they are for the operator's tokens", async () => {
    const token = await tokenFor('planner');
    for (const { url } of [many, byPod])
      for (const source of [token, () => token]) {
        const agent = await join(url, { token: source });
        assert.equal(agent.agentId, 'planner');
        await agent.close();
      }
  });

  it('lead to the same mailbox at each start, which a random name cannot', async () => {
    const token = await provider.sign({ sub: 'ocr' });
    const start = () => join(many.url, { agentId: 'ocr-1', token, mailbox: true });
    await (await start()).close();
    await (await join(many.url, { token })).send(`ocr-1${suffixOf('ocr')}`, 'page', { assured: true });
    const agent = await start();
    assert.equal(await new Promise((resolve) => agent.on('message', (msg) => resolve(msg.text()))), 'page');
    assert.equal(await outcomeOf(join(many.url, { token, mailbox: true })), 'BAD_OPTION');
  });

  it('last through a renewal, which another subject cannot make', async () => {
    const agentId = `renews${suffixOf(ANN)}`;
    const hello = { agentId, token: await provider.sign({ sub: ANN }) };
    const client = await JsonClient.join(`${many.url}/?agentId=${agentId}`, hello);
    for (const token of [await provider.sign({ sub: 'bob@example.com' }), await tokenFor('bob')])
      assert.equal((await client.ask({ op: 'renew', token })).code, 'RENEWAL_REFUSED');
    await client.ask({ op: 'renew', token: await provider.sign({ sub: ANN, jti: '2' }) }, 'ack');
    await client.leave();
  });

  it('are found by the command line and the doors', async () => {
    const token = await provider.sign({ sub: ANN });
    const door = async ({ url }: Member): Promise<Agent> =>
      joinAsDoor({ url: [url], token }, 'shop', { mailbox: true });
    const doors = [await door(many), await door(many), await door(byPod)];
    try {
      const names = doors.map(({ agentId }) => agentId);
      assert.deepEqual(names, [`shop${suffixOf(ANN)}`, `shop-2${suffixOf(ANN)}`, ANNS_NAME]);
      await assert.rejects(door(byPod), /connected already/);
      const sub = new Command(['sub', 'b', '--count', '1', '--token', token], byPod.url);
      await sub.until('the subscription', () => sub.err !== '');
      assert.equal(await new Command(['pub', 'b', 'x', '--token', token], many.url).exit(), 0);
      assert.equal(await sub.exit(), 0);
      assert.ok(doors[2].connected, 'sub has left the agent of its token running');
    } finally {
      await Promise.all(doors.map((agent) => agent.close()));
    }
  });

  it('last through the renewal of a command, which reads its token file anew', async () => {
    const exp = Math.ceil(Date.now() / 1000) + 45;
    const file = new ChangingFile(await provider.sign({ sub: 'a@b.c', exp, flowbus: { subscribe: ['c'] } }));
    const sub = new Run(['sub', 'c', '--token-file', file.path, '--url', byPod.url]);
    runs.push(sub);
    await sub.until('the subscription', () => sub.err !== '');
    file.write(`${await provider.sign({ sub: 'a@b.c', flowbus: {} })}\r\n`);
    await sub.until('the new rights', () => sub.err.includes('may not subscribe to c'));
  });

  it('are known to a supervisor whose workers share its subject', async () => {
    const token = await provider.sign({ sub: 'spiffe://example.org/scan' });
    const flags = [
      '--capability',
      'scan',
      '--min',
      '0',
      '--idle',
      '300ms',
      '--token-command',
      `echo ${token}`,
    ];
    const run = new Run(['supervise', ...flags, '--', process.execPath, WORKER, 'scan'], {
      FLOWBUS_URL: many.url,
    });
    runs.push(run);
    await run.until('the start', () => run.err.includes('supervising'));
    const task = await (await join(many.url, { token: admin })).task({ capability: 'scan' }, {});
    assert.match((await task.result()).text(), /scan-\w+-1~/);
    await run.until('the idle worker to end', () => run.err.includes('no longer needed'));
    assert.doesNotMatch(run.err, /has not connected/);
    await endAll([run]);
  });

  it('all end with one revocation, even if the clock of the provider is ahead', async () => {
    const sub = 'system:serviceaccount:shop:worker';
    const iat = Math.floor(Date.now() / 1000) + 55;
    const token = await provider.sign({ sub, iat, 'kubernetes.io': { pod: { name: 'pod-1' } } });
    const replicas = await Promise.all([many, many, byPod].map(({ url }) => join(url, { token })));
    assert.equal(new Set(replicas.map(({ agentId }) => agentId)).size, 3);
    assert.equal(replicas[2].agentId, `pod-1${suffixOf(sub)}`);
    await until('the record on the other node', async () =>
      JSON.stringify(await call(many, admin, 'GET /v1/agents')).includes(replicas[2].agentId),
    );
    const can = new Command(['can', replicas[2].agentId, 'publish', 'a', '--token', admin], many.url);
    await can.exit();
    assert.match(can.out, new RegExp(`sub +${sub}\n`), 'an admin sees which subject to revoke');
    const ends = replicas.map(
      (agent) => new Promise((resolve) => agent.on('disconnect', ({ code }) => resolve(code))),
    );
    assert.equal(await new Command(['revoke', sub, '--token', admin], many.url).exit(), 0);
    assert.deepEqual(await Promise.all(ends), Array(3).fill('TOKEN_REVOKED'));
    for (const { url } of [many, byPod]) assert.equal(await outcomeOf(join(url, { token })), 'TOKEN_REVOKED');
    assert.equal(await outcomeOf(join(many.url, { token: await tokenFor(sub) })), 'ok');
  });
});
