/** Every right at every door, from a token and from the rights file. */
import assert from 'node:assert/strict';
import type { Agent, Message, Subscription } from '../../../lib/client/index.js';
import type { FlowbusError } from '../../../lib/errors.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, nameOn, startBroker } from '../broker/node.js';
import { Command } from '../cli/run.js';
import { type Attempt, DOORS } from './doors.js';
import { ChangingFile, call, joinWith, jsonWith, outcomeOf, startSecured, tokenFor } from './secured.js';

const GRANT: Grant = {
  publish: ['open.**', '!open.secret.**', `own.\${agentId}`],
  subscribe: ['open.**', '!open.secret.**', 'jobs.*'],
  groups: ['crew-*', '!crew-elite'],
  send: { agents: ['friend'], capabilities: ['translate'] },
  capabilities: ['count'],
  type: 'worker',
};

/** `ME` stands for the name of the client. */
const CASES: readonly (readonly [Attempt, outcome: string])[] = [
  [{ publish: 'open.a' }, 'ok'],
  [{ publish: 'own.ME' }, 'ok'],
  [{ publish: 'open.a', assured: true }, 'ok'],
  [{ publish: 'open.value', retain: true }, 'ok'],
  [{ publish: 'closed.a' }, 'FORBIDDEN_TOPIC'],
  [{ publish: 'own.another' }, 'FORBIDDEN_TOPIC'],
  [{ publish: 'open.secret.a' }, 'FORBIDDEN_TOPIC'],
  [{ publish: 'closed.a', assured: true }, 'FORBIDDEN_TOPIC'],
  [{ publish: 'closed.value', retain: true }, 'FORBIDDEN_TOPIC'],
  [{ publish: 'jobs.a' }, 'FORBIDDEN_TOPIC'],
  [{ publish: '_agent.friend' }, 'ok'],
  [{ publish: '_agent.translator' }, 'ok'],
  [{ publish: '_agent.friend', assured: true }, 'ok'],
  [{ publish: '_capability.translate', assured: true }, 'ok'],
  [{ publish: '_agent.stranger' }, 'FORBIDDEN_TOPIC'],
  [{ publish: '_agent.stranger', assured: true }, 'FORBIDDEN_TOPIC'],
  [{ publish: '_capability.pay', assured: true }, 'FORBIDDEN_TOPIC'],
  [{ subscribe: 'open.a.*' }, 'ok'],
  [{ subscribe: 'open.a', replay: true }, 'ok'],
  [{ subscribe: 'closed.value' }, 'FORBIDDEN_TOPIC'],
  [{ subscribe: 'open.**' }, 'FORBIDDEN_TOPIC'],
  [{ subscribe: 'jobs.**' }, 'FORBIDDEN_TOPIC'],
  [{ subscribe: '**' }, 'FORBIDDEN_TOPIC'],
  [{ subscribe: 'closed.a', replay: true }, 'FORBIDDEN_TOPIC'],
  [{ subscribe: 'jobs.*', group: 'crew-1' }, 'ok'],
  [{ subscribe: 'jobs.*', group: 'others' }, 'FORBIDDEN'],
  [{ subscribe: 'jobs.*', group: 'crew-elite' }, 'FORBIDDEN'],
  [{ subscribe: 'closed.*', group: 'crew-1' }, 'FORBIDDEN_TOPIC'],
  [{ hello: { agentType: 'worker', capabilities: ['count'] } }, 'ok'],
  [{ hello: { agentType: 'boss' } }, 'FORBIDDEN'],
  [{ hello: { capabilities: ['count', 'pay'] } }, 'FORBIDDEN'],
];

const FILE = {
  agents: { 'filed-*': GRANT, 'both-*': { publish: ['a', 'b'] } },
  types: { worker: GRANT },
};

describe('rights', () => {
  let node: RunningNode;
  let file: ChangingFile;
  let clients: JsonClient[];

  before(async () => {
    file = new ChangingFile(FILE);
    node = await startSecured({
      dataDir: tempDir('rights'),
      history: ['**'],
      rightsFile: file.path,
      // One test needs a paused subscriber to count as slow, however long its flood takes.
      stallLimit: 60_000,
    });
  });
  beforeEach(() => {
    clients = [];
  });
  afterEach(async () => {
    for (const client of clients) client.end();
    await closeAgents();
  });
  after(() => node.stop());

  async function json(agentId: string, grant?: Grant, hello?: object): Promise<JsonClient> {
    clients.push(await jsonWith(node, agentId, grant, hello));
    return clients.at(-1)!;
  }

  function errorsOf(agent: Agent): FlowbusError[] {
    const errors: FlowbusError[] = [];
    agent.on('error', (error) => errors.push(error));
    return errors;
  }

  /** Agents without limits, which receive all that the cases may send. */
  async function beginReceiving(): Promise<Message[]> {
    const heard: Message[] = [];
    const hear = (message: Message): void => void heard.push(message);
    for (const [name, capability] of [['friend'], ['translator', 'translate'], ['stranger', 'pay']]) {
      const agent = await joinWith(node, name, undefined, {
        mailbox: true,
        capabilities: capability ? [capability] : [],
      });
      agent.on('message', hear);
      if (capability) await agent.subscribe({ capability }, hear);
    }
    const watcher = await joinWith(node, 'watcher');
    await watcher.subscribe('*.*', hear, { group: 'all' });
    await watcher.subscribe('open.secret.**', hear);
    return heard;
  }

  const SOURCES: Record<string, readonly [prefix: string, grant: Grant | undefined]> = {
    'a token': ['claimed', { ...GRANT, type: 'worker' }],
    'the file, by name': ['filed', undefined],
    'the file, by the type that a token fixes': ['typed', { type: 'worker' }],
  };
  for (const [source, [prefix, grant]] of Object.entries(SOURCES))
    it(`from ${source} hold at every door`, async () => {
      const heard = await beginReceiving();
      const delivered = new Set<string>();
      let count = 0;
      for (const [door, enter] of Object.entries(DOORS))
        await Promise.all(
          CASES.map(async ([attempt, expected]) => {
            const agentId = `${prefix}-${++count}`;
            const own: Attempt = JSON.parse(JSON.stringify(attempt).replace('ME', agentId));
            const outcome = await enter({ bus: node, agentId, token: await tokenFor(agentId, grant) }, own);
            if (outcome !== null) assert.equal(outcome, expected, `${door}: ${JSON.stringify(own)}`);
            if (outcome === 'ok' && 'publish' in own) delivered.add(agentId);
          }),
        );
      const senders = (): Set<string> =>
        new Set(heard.map((one) => one.text()).filter((id) => id.startsWith(prefix)));
      await until('the allowed messages', () => senders().size >= delivered.size);
      assert.deepEqual(senders(), delivered);
    });

  it('must come from both the token and the file, where both speak', async () => {
    const client = await json('both-1', { publish: ['b', 'c'] });
    const answers = await Promise.all(
      ['a', 'b', 'c'].map((topic) => client.ask({ op: 'publish', topic, data: 1 })),
    );
    assert.deepEqual(
      answers.map(({ message }) => message),
      [
        'both-1 may not publish on a. Its token permits b, c. The missing right is publish.',
        undefined,
        'both-1 may not publish on c. The rights file permits a, b. The missing right is publish.',
      ],
    );
  });

  it('are none with an empty claim, except to receive, to answer and to read the directory', async () => {
    const agent = await joinWith(node, 'bare', {}, { mailbox: true, metadata: { mood: 'fine' } });
    agent.on('message', (message) => (message.replyTo === null ? undefined : message.text().toUpperCase()));
    const boss = await joinWith(node, 'boss');
    assert.equal((await boss.request('bare', 'hi')).text(), 'HI');
    assert.deepEqual(await boss.send('bare', 'x', { assured: true }), { stored: 1 });
    assert.deepEqual((await agent.agents({ id: 'bare' }))[0].metadata, { mood: 'fine' });
    assert.equal(await outcomeOf(agent.request('boss', 'x')), 'FORBIDDEN_TOPIC');
    await assert.rejects(
      agent.subscribe('a', () => {}),
      { message: 'bare may not subscribe to a. Its token permits none. The missing right is subscribe.' },
    );
  });

  it('give an agent its fixed type when it names none', async () => {
    const agent = await joinWith(node, 'typed', { type: 'planner' });
    assert.equal((await agent.agents({ id: 'typed' }))[0].agentType, 'planner');
  });

  it('do not open a topic whose id the agent has learned as a subscriber', async () => {
    const spy = await joinWith(node, nameOn(0, 'spy', 4), { subscribe: ['ids.*'], publish: ['ids.mine'] });
    const errors = errorsOf(spy);
    const got: string[] = [];
    await spy.subscribe('ids.*', ({ from, topic }) => void got.push(`${from} ${topic}`));
    const owner = await joinWith(node, nameOn(0, 'owner', 4));
    for (let round = 1; round <= 4; round++) {
      owner.publish('ids.theirs', round);
      spy.publish('ids.mine', round);
      await until('both messages', () => got.length === 2 * round);
    }
    // Both topics have ids and the same route by now, so these frames could form one run.
    for (const topic of ['ids.mine', 'ids.theirs', 'ids.mine', 'ids.theirs', 'ids.mine'])
      spy.publish(topic, 0);
    await until('the allowed messages', () => got.length >= 11 && errors.length === 2);
    assert.deepEqual(got.slice(8), Array(3).fill(`${spy.agentId} ids.mine`));
  });

  it('to send by capability cover only the agents that have it now', async () => {
    const asker = await joinWith(node, 'asker', { send: { capabilities: ['sum'] } });
    const serve = async (capabilities: string[]): Promise<Agent> => {
      const agent = await joinWith(node, 'adder', undefined, { capabilities });
      agent.on('message', () => 'done');
      return agent;
    };
    const able = await serve(['sum']);
    for (let i = 0; i < 3; i++) assert.equal((await asker.request({ capability: 'sum' }, i)).text(), 'done');
    await able.close();
    await serve(['pay']);
    assert.equal(await outcomeOf(asker.request('adder', 1)), 'FORBIDDEN_TOPIC');
    assert.equal(await outcomeOf(asker.request({ capability: 'pay' }, 1)), 'FORBIDDEN_TOPIC');
  });

  it('name the true sender over HTTP: the subject of the token, or http if it has none', async () => {
    const from: string[] = [];
    await (await joinWith(node, 'reader')).subscribe('open.who', (message) => void from.push(message.from));
    const tokens = [tokenFor('cron', GRANT), tokenFor('cron'), tokenFor('filed-cron', null)];
    for (const [index, token] of tokens.entries()) {
      assert.equal((await call(node, await token, 'POST /v1/publish/open.who', 'x')).status, 202);
      await until('the message', () => from.length > index);
    }
    assert.deepEqual(from, ['cron', 'cron', 'filed-cron']);
    for (const [index, sub] of ['flowbus', 'ann@example.com'].entries()) {
      await call(node, await tokenFor(sub, GRANT), 'POST /v1/publish/open.who', 'x');
      await until('the message', () => from.length > tokens.length + index);
      assert.match(from.at(-1)!, /^(flowbus|ann@example-com)~[\da-f]{16}$/);
    }
  });

  it('from the file hold over HTTP for a sub that is no agentId', async () => {
    for (const sub of ['filed-ann@example.com', `filed-${'x'.repeat(64)}`]) {
      const token = await tokenFor(sub);
      const statuses = [
        'POST /v1/publish/open.a',
        'POST /v1/publish/closed.a',
        'GET /v1/subscribe?pattern=closed.a',
        'DELETE /v1/dead-letters?all=true',
      ].map(async (request) => (await call(node, token, request)).status);
      assert.deepEqual(await Promise.all(statuses), [202, 403, 403, 403]);
    }
  });

  it('to send by capability pass over an agent that may not be sent to', async () => {
    const got: string[] = [];
    for (const name of ['ours', 'theirs'])
      (await joinWith(node, name, undefined, { capabilities: ['sum'] })).on('message', () => got.push(name));
    const grant = { send: { agents: ['!theirs'], capabilities: ['sum'] } };
    const asker = await joinWith(node, 'choosy', grant);
    for (let i = 0; i < 4; i++) assert.equal((await asker.request({ capability: 'sum' }, i)).from, 'ours');
    for (let i = 0; i < 4; i++) asker.sendTo({ capability: 'sum' }, i);
    await until('all messages', () => got.length === 8);
    const mute = await joinWith(node, 'mute', {});
    assert.equal(await outcomeOf(mute.request({ capability: 'sum' }, 1)), 'FORBIDDEN_TOPIC');
  });

  it('from the file keep the slow subscriber of one HTTP client from holding another (long)', async () => {
    const slow = await json('slow', undefined, { subscriptions: ['open.flood.*'] });
    slow.socket.pause();
    const [flooder, other] = [await tokenFor('filed-flooder'), await tokenFor('both-other')];
    const body = 'x'.repeat(60_000);
    // Each topic is new, so a refusal means that the whole sender is held.
    let topic = 0;
    while ((await call(node, flooder, `POST /v1/publish/open.flood.${topic++}`, body)).status === 202)
      assert.ok(topic < 2000, 'the flood was never held');
    for (let i = 0; i < 8; i++)
      assert.equal((await call(node, other, 'POST /v1/publish/a', 'x')).status, 202);
  });

  it('let commands read with the token of a running agent, which stays connected', async () => {
    const grant = { admin: 'read', subscribe: ['seen.*'], publish: ['seen.*'] } as const;
    const agent = await joinWith(node, 'lead', grant);
    const ends: string[] = [];
    agent.on('disconnect', ({ code }) => ends.push(code));
    const token = await tokenFor('lead', grant);
    const flowbus = (words: string) => new Command([...words.split(' '), '--token', token], node.url);
    const list = flowbus('agents --id lead --online');
    const others = [
      'agents --slow',
      'route _agent.lead',
      'can lead publish seen.a',
      'mailbox ls',
      'dlq ls',
      'revoke --list',
    ];
    for (const command of [list, ...others.map(flowbus)])
      assert.equal(await command.exit(), 0, command.out + command.err);
    assert.match(list.out, /\nlead +agent +online/);

    const [text, lines] = [flowbus('sub seen.* -n 3'), flowbus('sub seen.* -n 1 --json')];
    for (const sub of [text, lines])
      await sub.until('the subscription', () => sub.err.includes('subscribed'));
    const large = '{"n":12345678901234567890,"timestamp":1}';
    const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
    await fetch(`${node.url.replace('ws', 'http')}/v1/publish/seen.a`, {
      method: 'POST',
      headers,
      body: large,
    });
    assert.equal(await lines.exit(), 0, lines.err);
    assert.ok(lines.out.startsWith(`{"topic":"seen.a","from":"lead","data":${large},`), lines.out);
    for (const payload of ['two\nlines', Uint8Array.of(255)]) agent.publish('seen.a', payload);
    assert.equal(await text.exit(), 0, text.err);
    assert.deepEqual(
      text.lines,
      [large, 'two\\nlines', 'base64:/w=='].map((shown) => `seen.a  lead  ${shown}`),
    );
    const replayed = flowbus('sub seen.* --replay 1 -n 2 --timeout 300ms');
    assert.equal(await replayed.exit(), 4, replayed.err);
    const refused = flowbus('sub closed');
    assert.match(`${await refused.exit()} ${refused.err}`, /^2 .*FORBIDDEN_TOPIC/);
    assert.deepEqual(ends, []);
  });

  it('refuse a token whose claim is invalid, and say where', async () => {
    const token = await tokenFor('sloppy', { publsh: ['a'] } as Grant);
    const { status, body } = await call(node, token, 'GET /v1/agents');
    assert.deepEqual([status, body.code], [401, 'UNAUTHORIZED']);
    assert.match(String(body.message), /flowbus has the unknown field "publsh"/);
    assert.equal(await outcomeOf(joinWith(node, 'sloppy', { publish: ['a..b'] })), 'UNAUTHORIZED');
  });

  it('refuse a token whose exp is in milliseconds, which would never end', async () => {
    const token = await tokenFor('sloppy', {}, Date.now() * 1000);
    assert.match(String((await call(node, token, 'GET /v1/agents')).body.message), /exp .* in seconds/);
  });

  describe('to answer', () => {
    const answer = (client: JsonClient, { replyTo, correlation }: Record<string, unknown>, data: string) =>
      client.ask({ op: 'reply', replyTo, correlation, data }).then(({ code }) => code ?? 'ok');

    it('belong only to an agent that has received the request', async () => {
      const asker = await joinWith(node, 'asker', { send: { agents: ['*'] } });
      const [right, wrong] = [await json('right', {}), await json('wrong', {})];
      const replies = [asker.request('right', 1), asker.request('wrong', 2)];
      const [theirs, own] = [await right.next('message'), await wrong.next('message')];
      // Both requests have the same reply address, and their correlations count up.
      assert.equal(await answer(wrong, theirs, 'forged'), 'FORBIDDEN_TOPIC');
      const token = await tokenFor('wrong', {});
      assert.equal((await call(node, token, `POST /v1/publish/${theirs.replyTo}`, 'forged')).status, 403);
      assert.deepEqual([await answer(wrong, own, 'two'), await answer(right, theirs, 'one')], ['ok', 'ok']);
      assert.deepEqual(
        (await Promise.all(replies)).map((reply) => reply.text()),
        ['one', 'two'],
      );
    });

    it('hold for many requests at once, with slow handlers', async () => {
      const asker = await joinWith(node, nameOn(0, 'asker', 4), { send: { agents: ['*'] } });
      const worker = await joinWith(node, nameOn(1, 'worker', 4), {}, { maxInFlight: 5000 });
      const held: Message[] = [];
      worker.on('message', (message) => void held.push(message));
      const replies = Promise.all(
        Array.from({ length: 3000 }, (_, i) => asker.request(worker.agentId, i, { timeout: 30_000 })),
      );
      await until('all requests', () => held.length === 3000);
      for (const message of held) message.reply(message.json());
      assert.deepEqual(
        (await replies).map((reply) => reply.json()),
        [...held.keys()],
      );
    });

    it('hold for a job from a mailbox', async () => {
      const asker = await json('asker', { publish: ['ask.task'] });
      const worker = await joinWith(node, 'worker', { subscribe: ['ask.task'], groups: ['answerers'] });
      await worker.subscribe('ask.task', (message) => void message.reply('done'), { group: 'answerers' });
      const { node: name, sender } = await asker.next('welcome');
      const replyTo = `_reply.${name}.${Number(sender).toString(36)}.mine`;
      await asker.ask({ op: 'publish', topic: 'ask.task', data: 1, assured: true, replyTo }, 'stored');
      assert.equal((await asker.next('message')).data, 'done');
    });

    it('at another address need the right to publish there, on both sides', async () => {
      const asker = await json('asker', { publish: ['ask.*', 'inbox.*'] });
      const worker = await json(
        'worker',
        { subscribe: ['ask.*'], publish: ['inbox.a'] },
        { subscriptions: ['ask.*'] },
      );
      const { node: name, sender } = await worker.next('welcome');
      const ask = (replyTo: string) =>
        asker.ask({ op: 'publish', topic: 'ask.x', data: 1, replyTo }).then(({ code }) => code ?? 'ok');
      for (const foreign of ['orders.new', '_agent.boss', `_reply.${name}.${Number(sender).toString(36)}.x`])
        assert.equal(await ask(foreign), 'FORBIDDEN_TOPIC', foreign);
      assert.deepEqual([await ask('inbox.a'), await ask('inbox.b')], ['ok', 'ok']);
      await until('both requests', () => worker.messages.length === 2);
      const outcomes = await Promise.all(worker.messages.map((request) => answer(worker, request, 'x')));
      assert.deepEqual(outcomes, ['ok', 'FORBIDDEN_TOPIC']);
    });

    it('do not let an agent read replies that were meant for an earlier holder of its number', async () => {
      // Only a node without tokens has agents that may reply to any address.
      const rightsFile = new ChangingFile({ agents: { heir: { publish: ['ask.*'] } } }).path;
      const open = await startBroker({ shards: 1, rightsFile });
      try {
        const heir = await JsonClient.join(open.url, { agentId: 'heir' });
        const { node: name, sender } = await heir.next('welcome');
        const address = (nonce: string): string => `_reply.${name}.${Number(sender).toString(36)}.${nonce}`;
        await heir.ask({ op: 'publish', topic: 'ask.nobody', data: 1, replyTo: address('own') });
        const late = await JsonClient.join(open.url, { agentId: 'late' });
        for (const nonce of ['earlier', 'own'])
          await late.ask({ op: 'reply', replyTo: address(nonce), data: nonce });
        assert.equal((await heir.next('message')).data, 'own');
        await Promise.all([heir.leave(), late.leave()]);
      } finally {
        await open.stop();
      }
    });
  });

  describe('that the file changes', () => {
    const change = (entry: Grant): void =>
      file.write({ ...FILE, agents: { ...FILE.agents, 'moody-*': entry } });

    it('end the subscriptions, groups and publishing that they no longer allow, and nothing else', async () => {
      const agent = await joinWith(node, 'moody-sdk');
      const errors = errorsOf(agent);
      agent.on('disconnect', () => assert.fail('disconnected'));
      const got: string[] = [];
      for (const pattern of ['mood.kept', 'mood.lost'])
        await agent.subscribe(pattern, ({ topic }) => void got.push(topic));
      await agent.subscribe('mood.task', ({ topic }) => void got.push(topic), { group: 'g' });
      for (let i = 0; i < 3; i++) await agent.publish('mood.task', i, { assured: true });
      await until('the tasks', () => got.length === 3);
      const client = await json('moody-json', undefined, { subscriptions: ['mood.kept', 'mood.lost'] });
      const able = await joinWith(node, 'moody-able', undefined, { capabilities: ['pay'] });
      const ended = new Promise<string>((resolve) =>
        able.on('disconnect', ({ code, reconnecting }) => reconnecting || resolve(code)),
      );
      const stream = await fetch(
        `${node.url.replace('ws', 'http')}/v1/subscribe?pattern=mood.lost&access_token=${await tokenFor('moody-sse')}`,
      );

      change({ subscribe: ['mood.kept', 'mood.task'] });
      await until('two notices', () => errors.length === 2);
      assert.deepEqual(
        errors.map(({ code }) => code),
        ['RIGHT_WITHDRAWN', 'RIGHT_WITHDRAWN'],
      );
      assert.match(errors[1].message, /may not work for the group g\./);
      const { code, pattern } = await client.next('error');
      assert.deepEqual([code, pattern], ['RIGHT_WITHDRAWN', 'mood.lost']);
      assert.match(await stream.text(), /"goaway".*RIGHT_WITHDRAWN/);
      assert.equal(await ended, 'FORBIDDEN');

      const boss = await joinWith(node, 'boss');
      await boss.publish('mood.task', 'waits', { assured: true });
      for (const topic of ['mood.lost', 'mood.kept']) boss.publish(topic, 1);
      await until('the kept topic', () => got.length > 3 && client.messages.length > 0);
      assert.deepEqual(
        [got.slice(3), client.messages.map(({ topic }) => topic)],
        [['mood.kept'], ['mood.kept']],
      );
      assert.equal(await outcomeOf(agent.publish('mood.task', 1, { assured: true })), 'FORBIDDEN_TOPIC');
      assert.equal(await outcomeOf(agent.subscribe('mood.lost', () => {})), 'FORBIDDEN_TOPIC');

      change({ subscribe: ['mood.*'], groups: ['g'] });
      await until(
        'the right to return',
        async () => (await outcomeOf(agent.subscribe('mood.lost', () => {}))) === 'ok',
      );
      await agent.subscribe('mood.task', (message) => void got.push(message.text()), { group: 'g' });
      await until('the task that waited', () => got.includes('waits'));
    });

    it('hold on a restarted shard, where an agent returns without the subscriptions that it has lost', async () => {
      const agentId = nameOn(2, 'back', 4);
      let grant: Grant = { subscribe: ['back.*'], groups: ['g'] };
      const agent = await joinWith(node, agentId, undefined, { token: () => tokenFor(agentId, grant) });
      const errors = errorsOf(agent);
      const got: string[] = [];
      for (const pattern of ['back.kept', 'back.lost'])
        await agent.subscribe(pattern, ({ topic }) => void got.push(topic));
      const others = {
        replay: { replay: 5 },
        latest: { whenSlow: 'latest' },
        group: { group: 'g' },
      } as const;
      const lost: Subscription[] = [];
      for (const [name, options] of Object.entries(others))
        lost.push(await agent.subscribe(`back.${name}`, () => {}, options));
      const meanwhile = new Promise((resolve) =>
        agent.once('disconnect', () => resolve(outcomeOf(agent.subscribe('closed', () => {})))),
      );
      grant = { subscribe: ['back.kept'] };
      const { pid } = node.processes().find(({ slot }) => slot === 2)!;
      process.kill(pid!, 'SIGKILL');
      await until('the notices', () => errors.length === 4);
      assert.deepEqual(new Set(errors.map(({ code }) => code)), new Set(['RIGHT_WITHDRAWN']));
      for (const ended of lost.slice(0, 2)) assert.equal(await outcomeOf(ended.everywhere()), 'CLOSED');
      await until(
        'the new shard',
        () => node.liveShards === 4 && node.processes().every((one) => one.pid !== pid),
      );
      const filed = await json(nameOn(2, 'filed', 4));
      assert.equal((await filed.next('welcome')).shard, 2);
      assert.equal((await filed.ask({ op: 'publish', topic: 'closed', data: 1 })).code, 'FORBIDDEN_TOPIC');
      const boss = await joinWith(node, 'boss');
      for (const topic of ['back.lost', 'back.kept']) boss.publish(topic, 1);
      await until('the kept topic', () => got.length > 0);
      assert.deepEqual(got, ['back.kept']);
      assert.equal(await meanwhile, 'FORBIDDEN_TOPIC');
    });
  });
});
