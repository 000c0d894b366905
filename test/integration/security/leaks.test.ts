/** What a key, a denial or a revocation is meant to keep out stays out. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, type KeyObject, randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { parseGrant } from '../../../lib/security/grant.js';
import { issueToken } from '../../../lib/security/token.js';
import { escapeControl } from '../../../lib/telemetry/format.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Command } from '../cli/run.js';
import { FLOWBUS, labelled, McpWindow } from '../doors/mcp-window.js';
import { ADMIN, call, joinWith, SECRET, startSecured, tokenFor } from './secured.js';

describe('a broker with manyAgents', () => {
  let node: RunningNode;

  before(async () => {
    node = await startSecured({ shards: 2, dataDir: tempDir('leaks'), manyAgents: true });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  const { publicKey, privateKey } = generateKeyPairSync('ed25519');
  const encryptionKey = randomBytes(32);
  for (const [option, ofWorker, ofAsker] of [
    ['allowPlain', { encryptionKey }, { encryptionKey }],
    ['allowUnsigned', { trustedKeys: { friend: publicKey } }, { signingKey: privateKey }],
  ] as const)
    it(`has a worker with ${Object.keys(ofWorker)} run a stranger's task only with ${option}`, async () => {
      const ran: string[] = [];
      const worker = (await joinWith(node, 'worker', ADMIN, ofWorker)).on('error', () => {});
      await worker.work(`strict-${option}`, (task) => void ran.push(`strict for ${task.from}`));
      await worker.work(`open-${option}`, (task) => void ran.push(`open for ${task.from}`), {
        [option]: true,
      });
      const [friend, stranger] = [
        await joinWith(node, 'friend', ADMIN, ofAsker),
        await joinWith(node, 'stranger', ADMIN),
      ];
      const refused = await stranger.task({ capability: `strict-${option}` }, 'pay');
      await assert.rejects(refused.result(), { code: 'TASK_FAILED', message: new RegExp(option) });
      await (await friend.task({ capability: `strict-${option}` }, 'pay')).result();
      await stranger.task({ capability: `open-${option}` }, 'pay');
      await until('the second task', () => ran.length === 2);
      assert.deepEqual(ran, ['strict for friend', 'open for stranger']);
    });

  it('gives a model with a key a plain task only with mcp --allow-plain', async () => {
    const keyFile = `${tempDir('key')}/key`;
    writeFileSync(keyFile, encryptionKey.toString('base64'));
    const stranger = await joinWith(node, 'stranger');
    async function open(name: string, ...flags: string[]): Promise<McpWindow> {
      const env = { FLOWBUS_URL: node.url, FLOWBUS_TOKEN: await tokenFor(name) };
      const args = [FLOWBUS, 'mcp', '--capability', name, '--encryption-key-file', keyFile, ...flags];
      return new McpWindow({ args, env }).open();
    }
    const [strict, lenient] = await Promise.all([open('strict'), open('lenient', '--allow-plain')]);
    try {
      const submit = (capability: string) => stranger.task({ capability }, 'pay', { waitForWorker: true });
      const refused = await submit('strict');
      strict.call('take_task').catch(() => {});
      await assert.rejects(refused.result(), { code: 'TASK_FAILED', message: /not encrypted/ });
      await submit('lenient');
      assert.deepEqual(labelled(await lenient.call('take_task')), [['stranger', 'pay']]);
    } finally {
      await Promise.all([strict.client.close(), lenient.client.close()]);
    }
  });

  for (const whose of ['own', 'subtask'])
    it(`refuses to store a step's result that has a link: ${whose}`, async () => {
      const agent = (await joinWith(node, 'mailer')).on('error', () => {});
      let mails = 0;
      await agent.work(
        `mail-${whose}`,
        async (task) => {
          const shared =
            whose === 'own' ? task : await task.subtask({ capability: 'part' }, 1, { waitForWorker: true });
          const mail = async () => ({ n: ++mails, sent: `Open ${await shared.share()}` });
          await task.step('mail', mail, { retry: true });
        },
        { durable: true },
      );
      const task = await agent.task({ capability: `mail-${whose}` }, 1);
      await assert.rejects(task.result(), { message: /step mail cannot be stored: it has a link/ });
      assert.equal(mails, 1);
    });

  it('denies each name of a subject with one of them', async () => {
    const vault = await joinWith(node, 'vault', ADMIN, { agentId: 'innocent' });
    const clerk = await joinWith(node, 'clerk', ADMIN, { agentId: 'clerk-0' });
    for (const one of [vault, clerk]) one.on('message', () => 'open');
    const scraper = await joinWith(node, 'scraper', { send: { agents: ['*', '!vault'] } });
    await assert.rejects(scraper.request(vault.agentId, ''), { code: 'FORBIDDEN_TOPIC' });
    assert.equal((await scraper.request(clerk.agentId, '')).text(), 'open');
  });

  it('revokes each name of a subject with one of them', async () => {
    const token = await tokenFor('thief', ADMIN);
    const { agentId } = (await join(node.url, { token, agentId: 'thief-0' })).on('disconnect', () => {});
    const revoke = new Command(['revoke', agentId, '--token', await tokenFor('operator', ADMIN)], node.url);
    assert.equal(await revoke.exit(), 0, revoke.err);
    for (const name of ['thief', 'thief-1'])
      await assert.rejects(join(node.url, { token, agentId: name }), { code: 'TOKEN_REVOKED' });
  });

  it('names a JSON client that brings only its token', async () => {
    const client = await JsonClient.join(node.url, { token: await tokenFor('script', ADMIN) });
    assert.match(client.all('welcome')[0].agentId as string, /^guest-.*~[0-9a-f]{16}$/);
    await client.leave();
  });
});

describe('a secret that is removed', () => {
  const [first, second, third] = ['1', '2', '3'].map((digit) => digit.repeat(32));
  const to = { capability: 'mail' };
  let node: RunningNode;
  const useSecrets = (authSecret: string, oldAuthSecret?: string) =>
    node.replaceSecrets({ authSecret, oldAuthSecret, meshSecret: SECRET, oldMeshSecret: undefined });

  afterEach(async () => {
    await closeAgents();
    await node.stop();
  });

  it('lets an agent of the old secret renew its token on the same connection', async () => {
    node = await startSecured({ shards: 1, authSecret: first });
    let secret = first;
    let tokens = 0;
    const token = () => {
      tokens++;
      return issueToken(secret, 'steady', { grant: ADMIN });
    };
    const losses: unknown[] = [];
    const agent = (await join(node.url, { token })).on('disconnect', (loss) => losses.push(loss));
    const before = tokens;
    secret = second;
    useSecrets(second, first);
    await until('the second secret', () => isAccepted(second));
    useSecrets(second);
    await until('the renewal', () => tokens > before);
    await agent.agents();
    assert.deepEqual(losses, []);
  });

  it("ends the dashboard's tap", async () => {
    node = await startSecured({ shards: 1, authSecret: first });
    const headers = { authorization: `Bearer ${await issueToken(first, 'thief', { grant: ADMIN })}` };
    const tap = await fetch(`${node.url.replace('ws', 'http')}/v1/tap`, { headers });
    assert.equal(tap.status, 200);
    useSecrets(second);
    await tap.text();
  });

  const tokenOf = (key: string | KeyObject, name: string) =>
    issueToken(key, name, { grant: ADMIN, audience: typeof key === 'string' ? undefined : 'bus' });

  async function open(secret: string, name: string) {
    const agent = await join(node.url, { token: await tokenOf(secret, name), reconnect: false });
    await agent
      .on('disconnect', () => {})
      .schedule(name, to, '', { every: 86_400_000, overlap: true, waitForWorker: true });
    const link = new URL(await (await agent.task(to, '', { waitForWorker: true })).share()).pathname;
    return { agent, name, link };
  }

  /** Whether its schedule runs, and whether its link opens. `key` signs the operator's token. */
  async function worksFor({ name, link }: { name: string; link: string }, key: string | KeyObject = third) {
    const token = await tokenOf(key, 'operator');
    const run = await call(node, token, `POST /v1/schedules/${name}/run?capability=mail&owner=${name}`);
    return [run.status < 300, (await call(node, token, `GET ${link}/events?poll=true`)).status === 200];
  }

  const isAccepted = async (secret: string) =>
    (await call(node, await tokenOf(secret, 'probe'), 'GET /v1/whoami')).status === 200;

  it('ends all that it has opened once it is revoked, although it is the old secret', async () => {
    const dataDir = tempDir('secrets');
    const secretFile = `${dataDir}/stolen`;
    writeFileSync(secretFile, `${first}\n`);
    const revokeWith = async (secret: string) =>
      new Command(
        ['revoke', '--secret-file', secretFile, '--token', await tokenOf(secret, 'operator')],
        node.url,
      );
    node = await startSecured({ shards: 2, dataDir, authSecret: first });
    const thief = await open(first, 'thief');
    const early = await revokeWith(first);
    assert.equal(await early.exit(), 1);
    assert.match(early.err, /a new one first/);

    useSecrets(third, first);
    await until('the new secret', () => isAccepted(third));
    const honest = await open(third, 'honest');
    const revoke = await revokeWith(third);
    assert.equal(await revoke.exit(), 0, revoke.err);
    await until('the end of the connection', () => !thief.agent.connected);
    assert.ok(honest.agent.connected);
    assert.equal(await isAccepted(first), false);
    // A start with the old secret retires it again.
    await node.stop();
    node = await startSecured({ shards: 2, dataDir, authSecret: third, oldAuthSecret: first });
    assert.deepEqual(await worksFor(honest), [true, true]);
    assert.deepEqual(await worksFor(thief), [false, false]);
  });

  it('leaves its schedules and links, if it has served as the old secret beside public keys', async () => {
    const dataDir = tempDir('secrets');
    const { privateKey, publicKey } = generateKeyPairSync('ed25519');
    const jwksFile = `${dataDir}/keys.pem`;
    writeFileSync(jwksFile, publicKey.export({ type: 'spki', format: 'pem' }));
    const restart = async (oldAuthSecret?: string) => {
      await node.stop();
      node = await startBroker({ shards: 1, dataDir, jwksFile, tokenAudience: 'bus', oldAuthSecret });
    };
    node = await startSecured({ shards: 1, dataDir, authSecret: first });
    const honest = await open(first, 'honest');
    await restart();
    assert.deepEqual(await worksFor(honest, privateKey), [false, false]);
    await restart(first);
    assert.ok(await isAccepted(first));
    await restart();
    assert.equal(await isAccepted(first), false);
    assert.deepEqual(await worksFor(honest, privateKey), [true, true]);
  });

  it('ends its connections, and its schedules and links unless it has served as the old secret', async () => {
    const dataDir = tempDir('secrets');
    node = await startSecured({ shards: 1, dataDir, authSecret: first, expiryGrace: 0 });
    const honest = await open(first, 'honest');
    useSecrets(second, first);
    await until('the second secret', () => isAccepted(second));
    const thief = await open(second, 'thief');
    assert.ok(honest.agent.connected);

    useSecrets(third);
    await until('the end of both connections', () => !honest.agent.connected && !thief.agent.connected);
    await node.stop();
    node = await startSecured({ shards: 2, dataDir, authSecret: third });
    assert.deepEqual(
      [await worksFor(honest), await worksFor(thief)],
      [
        [true, true],
        [false, false],
      ],
    );
    assert.deepEqual(
      (await call(node, await tokenOf(third, 'operator'), 'GET /v1/revocations')).body.revocations,
      [],
    );
  });
});

describe('text that only looks right', () => {
  it('is refused as a pattern, if the braces of the own name are missing', () => {
    assert.throws(() => parseGrant({ publish: ['!private.$agentId'] }, 'flowbus'), /is replaced/);
  });

  it('is escaped on a terminal, if it reorders its line', () => {
    assert.equal(escapeControl('pay\u202e09'), 'pay\\u202e09');
  });
});
