/** Tokens expire, are renewed and are revoked, at every door of a real node. */
import assert from 'node:assert/strict';
import { type JWTPayload, SignJWT } from 'jose';
import type { Agent, ConnectOptions } from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join } from '../broker/node.js';
import { TcpProxy } from '../broker/proxy.js';
import { RawAgent } from '../broker/raw-agent.js';
import { Command } from '../cli/run.js';
import { call, joinWith, jsonWith, outcomeOf, SECRET, startSecured, tokenFor } from './secured.js';

const READER: Grant = { subscribe: ['news.**'] };
const HOUR = 3_600_000;
const QUICK = { minDelay: 1, maxDelay: 20 };

/** Signs exactly these claims. */
function sign(claims: JWTPayload): Promise<string> {
  return new SignJWT(claims).setProtectedHeader({ alg: 'HS256' }).sign(new TextEncoder().encode(SECRET));
}

/** A token without `iat` that lives for `life` milliseconds. */
function lasting(life: number, sub: string, flowbus: Grant = READER): Promise<string> {
  return sign({ sub, exp: (Date.now() + life) / 1000, flowbus });
}

/** Lists the agent's events as `event code`. A last `disconnect` is listed as `end`. */
function eventsOf(agent: Agent): string[] {
  const events: string[] = [];
  agent.on('disconnect', ({ code, reconnecting }) =>
    events.push(`${reconnecting ? 'disconnect' : 'end'} ${code}`),
  );
  agent.on('reconnect', ({ resumed }) => events.push(resumed ? 'resumed' : 'reconnected'));
  agent.on('warning', ({ code }) => events.push(`warning ${code}`));
  agent.on('error', ({ code }) => events.push(`error ${code}`));
  agent.on('gap', ({ reason }) => events.push(`gap ${reason}`));
  return events;
}

const untilHas = (events: string[], event: string): Promise<void> =>
  until(
    () => `${event} among ${events}`,
    () => events.includes(event),
  );

describe('tokens that end', () => {
  let node: RunningNode;
  let admin: string;

  before(async () => {
    node = await startSecured({ expiryGrace: 100, dataDir: tempDir('tokens') });
    admin = await tokenFor('operator', { admin: true });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  async function watched(agentId: string, token: ConnectOptions['token'], url = node.url) {
    const agent = await join(url, { agentId, token, reconnect: QUICK });
    return { agent, events: eventsOf(agent) };
  }

  /** Opens an event stream. `events` resolves at its end, with the `op` and `code` of each event. */
  async function stream(token: string): Promise<{ events: Promise<string[]> }> {
    const url = `${node.url.replace('ws', 'http')}/v1/subscribe?pattern=news.a&access_token=${token}`;
    const response = await fetch(url);
    assert.equal(response.status, 200);
    const parse = (text: string): string[] =>
      [...text.matchAll(/^data: (.+)$/gm)]
        .map(([, data]) => JSON.parse(data))
        .map(({ op, code }) => `${op} ${code}`);
    return { events: response.text().then(parse) };
  }

  it('warns and then closes every kind of client (long)', async () => {
    const life = 3000;
    const token = await lasting(life, 'caller');
    const [sdk, json, events, old] = await Promise.all([
      lasting(life, 'sdk').then((token) => watched('sdk', token)),
      lasting(life, 'json').then((token) => JsonClient.join(node.url, { agentId: 'json', token })),
      lasting(life, 'page').then(stream),
      lasting(life, 'old').then((token) => RawAgent.join(node.url, { agentId: 'old', token })),
    ]);

    assert.deepEqual(await json.ended(), { code: 1008, reason: 'TOKEN_EXPIRED' });
    const [, warning, goaway] = json.received;
    assert.equal(warning.code, 'TOKEN_EXPIRING');
    assert.ok((warning.expiresIn as number) < life);
    assert.deepEqual([goaway.op, goaway.code, goaway.reconnect], ['goaway', 'TOKEN_EXPIRED', true]);
    assert.deepEqual(await events.events, ['warning TOKEN_EXPIRING', 'goaway TOKEN_EXPIRED']);
    await untilHas(sdk.events, 'end TOKEN_EXPIRED');
    assert.deepEqual(sdk.events, ['warning TOKEN_EXPIRING', 'end TOKEN_EXPIRED']);
    await until('the close', () => old.closed !== null);
    assert.deepEqual([old.goaway?.code, old.goaway?.reconnect], ['TOKEN_EXPIRED', true]);

    assert.equal((await call(node, token, 'GET /v1/agents')).status, 401);
  });

  it('renews short tokens on one connection without a loop or a loss, despite failures (long)', async () => {
    let calls = 0;
    const { agent, events } = await watched('renewer', async () => {
      if (++calls === 2) throw new Error('the token service is down');
      return lasting(calls === 1 ? 10_000 : 3000, calls === 3 ? 'somebody-else' : 'renewer');
    });
    const got: number[] = [];
    await agent.subscribe('news.count', (message) => void got.push(message.json()));
    const publisher = await joinWith(node, 'publisher');
    let sent = 0;
    const timer = setInterval(() => publisher.publish('news.count', sent++), 1);
    const began = performance.now();
    await until('two renewals', () => calls >= 5).finally(() => clearInterval(timer));
    assert.ok(performance.now() - began > 1500, 'the second renewal waits for half of the token');
    await until('all messages', () => got.length === sent);
    assert.deepEqual(got, [...Array(sent).keys()]);
    assert.deepEqual(events, ['warning TOKEN_EXPIRING', 'warning TOKEN_EXPIRING']);
  });

  it('resumes an expired session only for a token that may read the messages that wait (long)', async () => {
    const publisher = await jsonWith(node, 'publisher');
    const comeBack = async (name: string, grant: Grant): Promise<[string[], number]> => {
      const first = await lasting(3000, name);
      let hasExpired = false;
      const { agent, events } = await watched(name, async () => {
        if (!hasExpired) return first;
        await publisher.ask({ op: 'publish', topic: `news.${name}`, data: 'after the expiry' }, 'ack');
        return lasting(HOUR, name, grant);
      });
      agent.on('disconnect', () => (hasExpired = true));
      await agent.subscribe(`news.${name}`, () => {});
      await until('the return', () => events.includes('resumed') || events.includes('reconnected'));
      const last = new Promise((resolve) => agent.once('message', resolve));
      publisher.send({ op: 'send', to: name, data: 'the end' });
      await last;
      return [events.toSorted(), agent.counts.received];
    };
    const [same, narrower] = await Promise.all([comeBack('same', READER), comeBack('narrower', {})]);
    await publisher.leave();
    assert.deepEqual(same, [['disconnect TOKEN_EXPIRED', 'resumed'], 2]);
    const lost = ['disconnect TOKEN_EXPIRED', 'error RIGHT_WITHDRAWN', 'gap session-lost', 'reconnected'];
    assert.deepEqual(narrower, [lost, 1]);
  });

  it('replaces the rights at a renewal, and keeps the old ones after a refusal', async () => {
    const grant = { ...READER, capabilities: ['ocr'] };
    const client = await jsonWith(node, 'changer', grant, {
      subscriptions: ['news.a'],
      capabilities: ['ocr'],
    });
    const wider = { publish: ['other'], capabilities: ['ocr'] };
    const refused = [
      'no token',
      await lasting(HOUR, 'somebody-else', wider),
      await lasting(-1000, 'changer', wider),
      await lasting(HOUR, 'changer', { publish: ['other'] }),
    ];
    for (const token of refused) {
      const { code, fatal, message } = await client.ask({ op: 'renew', token });
      assert.deepEqual([code, fatal], ['RENEWAL_REFUSED', false]);
      assert.ok(!message!.includes(token));
    }
    const publish = { op: 'publish', topic: 'other', data: 1 };
    assert.equal((await client.ask(publish)).code, 'FORBIDDEN_TOPIC');
    await client.ask({ op: 'renew', token: await lasting(HOUR, 'changer', wider) }, 'ack');
    await client.ask(publish, 'ack');
    const { code, pattern } = client.all('error').at(-1)!;
    assert.deepEqual([code, pattern], ['RIGHT_WITHDRAWN', 'news.a']);
    await client.leave();
  });

  it('verifies only a few of a flood of renewals', async () => {
    const client = await jsonWith(node, 'flooder', READER);
    const token = await lasting(HOUR, 'flooder');
    const began = performance.now();
    for (let ref = 1001; ref <= 2000; ref++) client.send({ op: 'renew', ref, token });
    await until('all answers', () => client.received.length === 1001);
    for (let i = 0; i < 30; i++) await client.ask({ op: 'renew', token });
    const accepted = client.all('ack').length;
    assert.ok(accepted >= 1 && accepted <= 10 * Math.ceil((performance.now() - began) / 1000), `${accepted}`);
    assert.deepEqual(new Set(client.all('error').map(({ code }) => code)), new Set(['LIMIT_REACHED']));
    await client.leave();
  });

  it('ends every kind of session of a revoked name, and refuses only its older tokens', async () => {
    const names = ['sdk-7', 'json-7', 'page-7', 'away-7', 'minting-7', 'stubborn-7'];
    const ofSdk = await lasting(HOUR, 'sdk-7');
    const sdk = await watched('sdk-7', ofSdk);
    const bystander = await watched('bystander', await lasting(HOUR, 'bystander'));
    const json = await jsonWith(node, 'json-7');
    const page = await stream(await tokenFor('page-7', READER));
    let revoking: Promise<unknown> = Promise.resolve();
    const minting = await watched('minting-7', async () => {
      // This token service does not hand out a token that is revoked from birth.
      await revoking;
      return tokenFor('minting-7');
    });
    const kept = await tokenFor('stubborn-7');
    const stubborn = await watched('stubborn-7', () => kept);
    const proxy = await TcpProxy.open(node.address.port);
    const away = await watched('away-7', () => tokenFor('away-7'), proxy.url);
    proxy.cut();
    await untilHas(away.events, 'disconnect DISCONNECTED');

    const justBefore = await tokenFor('json-7');
    const commands = names.map((name) => new Command(['revoke', name, '--token', admin], node.url));
    revoking = Promise.all(commands.map((command) => command.exit()));
    assert.deepEqual(await revoking, [0, 0, 0, 0, 0, 0]);
    const justAfter = await tokenFor('json-7');
    assert.match(commands[0].out, /^revoked the tokens of sdk-7 from before [\d-]+ [\d:]+ UTC\n$/);
    assert.equal(commands[0].err, '');
    assert.match(commands[names.indexOf('page-7')].err, /the directory has no such agent; check the name/);

    await untilHas(sdk.events, 'end TOKEN_REVOKED');
    assert.deepEqual(await json.ended(), { code: 1008, reason: 'TOKEN_REVOKED' });
    assert.equal(json.all('goaway')[0].reconnect, false);
    assert.deepEqual(await page.events, ['goaway TOKEN_REVOKED']);
    await untilHas(minting.events, 'reconnected');
    await untilHas(stubborn.events, 'end TOKEN_REVOKED');
    proxy.release();
    await untilHas(away.events, 'reconnected');
    assert.deepEqual([sdk.events, bystander.events], [['end TOKEN_REVOKED'], []]);
    await away.agent.close();
    proxy.close();

    const inMilliseconds = await sign({
      sub: 'json-7',
      iat: Date.now(),
      exp: Date.now() / 1000 + 3600,
      flowbus: {},
    });
    for (const token of [justBefore, await lasting(HOUR, 'json-7'), inMilliseconds]) {
      assert.equal(await outcomeOf(join(node.url, { agentId: 'json-7', token })), 'TOKEN_REVOKED');
      const client = await JsonClient.open(node.url);
      assert.equal((await client.ask({ op: 'hello', agentId: 'json-7', token })).code, 'TOKEN_REVOKED');
      for (const request of ['POST /v1/publish/news.a', 'GET /v1/subscribe?pattern=news.a', 'GET /metrics']) {
        const { status, body } = await call(node, token, request);
        assert.deepEqual([status, body.code], [401, 'TOKEN_REVOKED']);
      }
    }
    assert.equal(await outcomeOf(join(node.url, { agentId: 'sdk-7', token: ofSdk })), 'TOKEN_REVOKED');
    const back = await JsonClient.join(node.url, { agentId: 'json-7', token: justAfter });
    assert.equal((await back.ask({ op: 'renew', token: justBefore })).code, 'RENEWAL_REFUSED');
    await back.leave();

    const list = new Command(['revoke', '--list', '--json', '--token', admin], node.url);
    assert.equal(await list.exit(), 0, list.err);
    assert.deepEqual(list.lines.map((line) => JSON.parse(line).agentId).sort(), names.toSorted());
    const first = await call(node, admin, 'GET /v1/revocations?limit=4');
    const { body } = await call(node, admin, `GET /v1/revocations?limit=4&cursor=${first.body.cursor}`);
    assert.deepEqual(body, {
      revocations: list.lines.slice(4).map((line) => JSON.parse(line)),
      cursor: null,
    });
    const can = new Command(['can', 'sdk-7', 'publish', 'a', '--token', admin], node.url);
    await can.exit();
    const [, when] = /from before (.+) UTC/.exec(commands[0].out) ?? [];
    assert.match(can.out, new RegExp(`note +its tokens from before ${when} UTC are revoked`));
  });

  it('revokes a sub that is no agentId, and no other sub', async () => {
    const [ann, other] = await Promise.all(
      ['ann@example.com', 'ann@example-com.'].map((sub) => tokenFor(sub)),
    );
    const page = await stream(ann);
    assert.equal((await call(node, admin, 'POST /v1/revocations/ann%40example.com')).status, 200);
    assert.deepEqual(await page.events, ['goaway TOKEN_REVOKED']);
    assert.equal((await call(node, ann, 'GET /v1/agents')).body.code, 'TOKEN_REVOKED');
    assert.equal((await call(node, other, 'GET /v1/agents')).status, 200);
    const { body } = await call(node, admin, 'GET /v1/revocations');
    assert.match(JSON.stringify(body), /"ann@example-com~[0-9a-f]{16}"/);
  });

  it('refuses a revocation without full admin rights, or without a valid name', async () => {
    for (const grant of [READER, { admin: 'read' }, { admin: ['**'] }] as const) {
      const token = await tokenFor('curious', grant);
      assert.equal((await call(node, token, 'POST /v1/revocations/victim')).body.code, 'FORBIDDEN');
      const mayList = 'admin' in grant && grant.admin === 'read';
      assert.equal((await call(node, token, 'GET /v1/revocations')).status, mayList ? 200 : 403);
    }
    assert.equal(
      await outcomeOf(join(node.url, { agentId: 'victim', token: await lasting(HOUR, 'victim') })),
      'ok',
    );
    for (const request of [
      'POST /v1/revocations/worker-*',
      'POST /v1/revocations/%ff',
      'GET /v1/revocations?cursor=x',
    ])
      assert.equal((await call(node, admin, request)).body.code, 'BAD_OPTION', request);
    for (const args of [[], ['a', '--list'], ['worker-*']])
      assert.equal(await new Command(['revoke', ...args, '--token', admin], node.url).exit(), 2);
  });
});
