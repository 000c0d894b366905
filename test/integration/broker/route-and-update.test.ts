/** Routes, messages to all of a kind and changing agents, on one broker with four shards and tokens. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import type { Agent, AgentRecord, ConnectOptions } from '../../../lib/client/index.js';
import type { MailboxSummary } from '../../../lib/mailbox.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { Command } from '../cli/run.js';
import { call, joinWith, jsonWith, startSecured, tokenFor } from '../security/secured.js';
import { closeAgents, nameOn } from './node.js';

const nothing = (): void => {};
const idsOf = (agents: readonly { agentId: string }[]): string[] => agents.map(({ agentId }) => agentId);

describe('a broker with four shards', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let root: string;

  before(async () => {
    node = await startSecured({ dataDir: tempDir('route'), node: 'n', resumeWindow: 60_000 });
    root = await tokenFor('root', { admin: true });
  });
  afterEach(closeAgents);
  after(() => node.stop());

  const on = (slot: number, name: string, options: ConnectOptions = {}, grant?: Grant): Promise<Agent> =>
    joinWith(node, nameOn(slot, name, 4), grant, options);

  async function flowbus(...args: string[]) {
    const command = new Command([...args, '--token', root], node.url);
    return { exit: await command.exit(), lines: command.lines, err: command.err };
  }

  describe('that is asked who gets a message', () => {
    it('lists agents, groups, mailboxes and nodes, the same at every door', async () => {
      const [audit, view, clerk] = await Promise.all([on(0, 'audit'), on(1, 'view'), on(2, 'clerk')]);
      await audit.subscribe('orders.**', nothing);
      await audit.subscribe('orders.new', nothing);
      await view.subscribe('*.new', nothing, { whenSlow: 'latest' });
      await clerk.subscribe('orders.paid', nothing);
      await clerk.subscribe('orders.*', nothing, { group: 'a:team' });
      const mailbox = 'group:a.team:orders.*';
      const expected = {
        topic: 'orders.new',
        agents: [
          { agentId: audit.agentId, node: 'n', pattern: 'orders.**' },
          { agentId: view.agentId, node: 'n', pattern: '*.new' },
        ],
        groups: [{ group: 'a:team', pattern: 'orders.*', mailbox }],
        mailboxes: [{ name: mailbox, node: 'n', consumers: 1 }],
        counts: { agents: 2, groups: 1, mailboxes: 1 },
        nodes: ['n'],
        nearMisses: [],
        missing: [],
      };
      assert.deepEqual(await clerk.route('orders.new'), { ...expected, limited: true });
      assert.deepEqual((await call(node, root, 'GET /v1/route/orders.new')).body, expected);
      const json = await jsonWith(node, 'script');
      assert.deepEqual(await json.ask({ op: 'route', topic: 'orders.new' }), {
        op: 'route',
        ref: 1,
        ...expected,
        limited: true,
      });
      await json.leave();
      const { exit, lines } = await flowbus('route', 'orders.new');
      assert.deepEqual([exit, lines.length], [0, 4]);
      assert.match(lines[3], /^group +a:team +n +orders\.\* +mailbox group:a\.team:orders\.\*; 1 consumer$/);
    });

    it('names near misses if nobody would get it', async () => {
      const [one, other] = await Promise.all([on(0, 'one'), on(3, 'other')]);
      for (const pattern of ['Parcel.eu.sent', 'parcel.*', 'weather.**'])
        await one.subscribe(pattern, nothing);
      for (const pattern of ['parcle.**', 'parcel.*']) await other.subscribe(pattern, nothing);
      const { nodes, nearMisses } = await one.route('parcel.eu.sent');
      assert.deepEqual(nodes, []);
      assert.deepEqual(
        nearMisses.map(({ pattern, reason }) => `${pattern} ${reason}`),
        ['Parcel.eu.sent case', 'parcel.* wildcard', 'parcle.** typo'],
      );
      const { exit, lines } = await flowbus('route', 'parcel.eu.sent');
      assert.deepEqual([exit, lines[0]], [1, 'No receiver found for parcel.eu.sent.']);
      assert.match(lines[4], /^parcle\.\*\* +other-\d+ +is spelled differently/);
    });

    it('follows the address of an agent', async () => {
      const printer = await joinWith(node, 'printer', undefined, { mailbox: true });
      const { agents, mailboxes } = await printer.route('_agent.printer');
      assert.deepEqual([idsOf(agents), mailboxes[0].name], [['printer'], 'agent:printer']);
      assert.equal((await printer.route('_agent.pirnter')).nearMisses[0].pattern, '_agent.printer');
    });

    it('lists the agents that have a capability, although it has no mailbox', async () => {
      const critic = await on(1, 'critic', { capabilities: ['read', 'review'] });
      await on(2, 'joker', { capabilities: ['*'] });
      const { exit, lines } = await flowbus('route', '_capability.review');
      assert.deepEqual([exit, lines.length], [0, 2]);
      assert.match(lines[1], /^agent +critic-\d+ +n +_capability\.review +takes turns/);
      assert.equal((await critic.route('_capability.reveiw')).nearMisses[0].pattern, '_capability.review');
    });

    it('shows a token nothing of another team, not even as a count or a near miss', async () => {
      const grantOf = (team: string): Grant => ({
        publish: ['shared.**', `${team}.**`],
        subscribe: ['shared.**', `${team}.**`],
        groups: [team],
        send: { agents: [`${team}-*`] },
      });
      const [red, mate, blue] = await Promise.all(
        ['red', 'red', 'blue'].map((team, slot) => on(slot, team, {}, grantOf(team))),
      );
      await mate.subscribe('shared.news', nothing);
      await mate.subscribe('shared.news', nothing, { group: 'red' });
      await blue.subscribe('shared.news', nothing, { group: 'blue' });
      for (const pattern of ['shared.news', 'shared.plans']) await blue.subscribe(pattern, nothing);
      await (await on(3, 'red-spy')).subscribe('*.news', nothing);

      const report = await red.route('shared.news');
      assert.deepEqual([idsOf(report.agents), report.groups[0].group], [[mate.agentId], 'red']);
      assert.deepEqual([report.counts, report.limited], [{ agents: 1, groups: 1, mailboxes: 1 }, true]);
      for (const topic of ['shared.plans', 'shared.plan']) {
        const { nodes, nearMisses } = await red.route(topic);
        assert.deepEqual([nodes, nearMisses], [[], []]);
      }
      const token = await tokenFor('red', grantOf('red'));
      const hidden = new Command(['route', 'shared.plans', '--token', token], node.url);
      assert.deepEqual(
        [await hidden.exit(), hidden.out],
        [1, 'This token sees no receiver for shared.plans.\n'],
      );
      await assert.rejects(red.route('blue.news'), { code: 'FORBIDDEN_TOPIC' });
      const ask = async (grant: Grant) => call(node, await tokenFor('x', grant), 'GET /v1/route/shared.news');
      assert.equal((await ask({})).status, 403);
      assert.deepEqual((await ask({ admin: ['shared.**'] })).body.counts, {
        agents: 2,
        groups: 2,
        mailboxes: 2,
      });
      assert.deepEqual((await ask({ admin: 'read' })).body.counts, { agents: 3, groups: 2, mailboxes: 2 });
    });

    it('refuses bad topics and too many open questions, and goes on', async () => {
      for (const [path, code] of [
        ['', 'BAD_TOPIC'],
        ['a.*', 'BAD_TOPIC'],
        ['_reply.n.1.x', 'FORBIDDEN_TOPIC'],
        ['%ff', 'BAD_OPTION'],
        ['a?limit=1', 'BAD_OPTION'],
      ])
        assert.equal((await call(node, root, `GET /v1/route/${path}`)).body.code, code, path);
      const agent = await on(0, 'curious');
      const outcomes = await Promise.allSettled(Array.from({ length: 200 }, () => agent.route('a')));
      for (const one of outcomes)
        if (one.status === 'rejected') assert.equal(one.reason.code, 'LIMIT_REACHED');
      assert.deepEqual((await agent.route('a')).missing, []);
    });
  });

  describe('that gets a message for all of a kind', () => {
    it('reaches each once on every shard, within the right to send', async () => {
      const got: string[] = [];
      const cooks = await Promise.all(
        [0, 1, 2, 3].map((slot) =>
          on(slot, 'cook', { agentType: 'cook', capabilities: slot < 2 ? ['soup'] : [] }),
        ),
      );
      for (const [slot, cook] of cooks.entries())
        cook.on('message', (msg) => void got.push(`${msg.text()} ${slot}`));
      await cooks[0].update({ busy: true });
      const all = { all: true } as const;
      const chef = await on(0, 'chef');
      assert.deepEqual(await chef.sendTo({ type: 'cook' }, 'a', all), { reached: 4, forbidden: 0 });
      assert.deepEqual(await chef.sendTo({ capability: 'soup' }, 'b', all), { reached: 2, forbidden: 0 });
      assert.deepEqual(await chef.sendTo({ type: 'nobody' }, 'c', all), { reached: 0, forbidden: 0 });
      const guest = await on(1, 'guest', {}, { send: { agents: [cooks[3].agentId] } });
      assert.deepEqual(await guest.sendTo({ type: 'cook' }, 'd', all), { reached: 1, forbidden: 3 });
      await assert.rejects(guest.sendTo({ capability: 'soup' }, 'e', all), { code: 'FORBIDDEN_TOPIC' });
      await until('the messages', () => got.length >= 7);
      assert.deepEqual(got.sort(), ['a 0', 'a 1', 'a 2', 'a 3', 'b 0', 'b 1', 'd 3']);

      await assert.rejects(chef.sendTo({ type: undefined }, 'f', all), { code: 'BAD_OPTION' });
      await assert.rejects(chef.sendTo({ type: 'cook' }, 'f', { ...all, assured: true } as never) as never, {
        code: 'BAD_OPTION',
      });
      assert.throws(() => chef.sendTo({ type: 'cook' } as never, 'f'), /all: true/);
      const soup = { capability: 'soup', note: 'other keys are ignored' };
      assert.throws(() => chef.sendTo({ ...soup, ...all }, 'f'), {
        code: 'BAD_OPTION',
        message: /all belongs in the options/,
      });
      chef.sendTo(soup, 'g');
      await until('the message for one', () => got.length === 8);
    });
  });

  describe('whose agents change', () => {
    const sockets: Socket[] = [];
    const proxy = { url: '' };
    const server = createServer((near) => {
      const far = connect(node.address.port, node.address.host);
      for (const socket of [near, far]) sockets.push(socket.on('error', nothing));
      near.pipe(far).pipe(near);
    });

    before(async () => {
      await once(server.listen(0, '127.0.0.1'), 'listening');
      proxy.url = `ws://127.0.0.1:${(server.address() as AddressInfo).port}`;
    });
    after(() => void server.close());

    /** Breaks the connection of an agent behind the proxy. Resolves when the agent is back. */
    function cutOff(agent: Agent): Promise<{ resumed: boolean }> {
      for (const socket of sockets.splice(0)) socket.destroy();
      return new Promise((resolve) => agent.once('reconnect', resolve));
    }

    it('lists the change on all shards and at every door, without a presence event', async () => {
      const askers = await Promise.all([0, 1, 2, 3].map((slot) => on(slot, 'asker')));
      const events: string[] = [];
      await askers[1].subscribe('system.agent.**', ({ topic }) => void events.push(topic));
      const sdk = await on(0, 'sdk', { capabilities: ['read'] });
      const json = await jsonWith(node, 'json');
      await sdk.update({ capabilities: ['read', 'write'], metadata: { step: 1 }, busy: true });
      await json.ask({ op: 'update', capabilities: ['write'], metadata: { step: 2 }, busy: true }, 'ack');
      await json.ask({ op: 'update', busy: false }, 'ack');

      for (const asker of askers) {
        const found = await asker.agents({ capability: 'write' });
        assert.deepEqual(
          found.map(({ agentId, metadata, busy }) => [agentId, metadata, busy]),
          [
            ['json', { step: 2 }, undefined],
            [sdk.agentId, { step: 1 }, true],
          ],
        );
      }
      const both = ['write', 'read'];
      const http = async (query: string) => (await call(node, root, `GET /v1/agents?${query}`)).body.records;
      for (const records of [
        await askers[0].agents({ capabilities: both }),
        (await json.ask({ op: 'agents', capabilities: both })).records,
        (await json.ask({ op: 'agents', capability: 'write', busy: true })).records,
        await http('capability=write&capability=read'),
        await http('capability=write&busy=true'),
      ])
        assert.deepEqual(idsOf(records as never), [sdk.agentId]);
      const { lines } = await flowbus('agents', '--capability', 'read', '--capability', 'write');
      assert.match(lines.slice(1).join('\n'), /^sdk-\d+ +agent +busy .* read,write$/);
      assert.match((await flowbus('agents', '--capability', 'write', '--free')).lines[1], /^json /);

      await json.leave();
      await sdk.close();
      const ofBoth = () => events.filter((topic) => /\.(json|sdk-\d+)\./.test(topic));
      await until('both to leave', () => ofBoth().filter((topic) => topic.endsWith('offline')).length === 2);
      assert.equal(ofBoth().length, 4);
      assert.deepEqual(await askers[1].agents({ capability: 'write', busy: true }), []);
    });

    it('keeps to the capabilities of the token, and refuses bad updates', async () => {
      const agent = await on(0, 'bound', { capabilities: ['red-1'] }, { capabilities: ['red-*'] });
      await assert.rejects(agent.update({ capabilities: ['blue-1'], busy: true }), { code: 'FORBIDDEN' });
      const [{ capabilities, busy }] = await agent.agents({ id: agent.agentId });
      assert.deepEqual([capabilities, busy], [['red-1'], undefined]);
      const json = await jsonWith(node, 'bound', { capabilities: ['red-*'] });
      assert.equal((await json.ask({ op: 'update', capabilities: ['blue-1'] })).code, 'FORBIDDEN');
      for (const wrong of [{ busy: 1 }, { capabilities: [''] }, { metadata: { a: 'x'.repeat(5000) } }])
        assert.equal((await json.ask({ op: 'update', ...wrong })).code, 'BAD_JSON');
      const foreign = { op: 'subscribe', capability: 'blue-1', prefetch: 0 };
      assert.equal((await json.ask(foreign)).code, 'FORBIDDEN_TOPIC');
      await json.ask({ op: 'update', capabilities: ['red-2'] }, 'ack');
      await json.leave();
    });

    it('lists offers on all shards and at every door, and leaves the metadata alone', async () => {
      const assess = { description: 'Assesses\na change.', input: { title: '"'.repeat(20_000) } };
      const own = { description: 'Answers questions.' };
      const sdk = await on(0, 'critic', { capabilities: ['assess', 'lint'], metadata: { room: 8 } });
      await Promise.all(
        [{ lint: {} }, { assess }, { '': own }, { lint: null }].map((offers) => sdk.update({ offers })),
      );
      const json = await jsonWith(node, 'judge', undefined, { capabilities: ['assess'], offers: { assess } });
      // The later updates of a burst wait, and are merged.
      for (let i = 0; i < 20; i++) json.send({ op: 'update', offers: { '': own } });
      await json.ask({ op: 'update', offers: {} }, 'ack');

      const offers = { assess, '': own };
      const firstPage = await json.ask({ op: 'agents', capability: 'assess' });
      const { lines } = await flowbus('agents', '--capability', 'assess', '--json');
      const askers = await Promise.all([0, 1, 2, 3].map((slot) => on(slot, 'reader')));
      for (const records of [
        ...(await Promise.all(askers.map((asker) => asker.agents({ capability: 'assess' })))),
        [firstPage, await json.ask({ op: 'agents', capability: 'assess', cursor: firstPage.cursor })].flatMap(
          (page) => page.records,
        ),
        (await call(node, root, 'GET /v1/agents?capability=assess')).body.records,
        lines.map((line) => JSON.parse(line)),
      ] as AgentRecord[][])
        assert.deepEqual(
          records.map((record) => [record.metadata, record.offers]),
          [
            [{ room: 8 }, offers],
            [{}, offers],
          ],
        );
      const table = (await flowbus('agents', '--id', 'judge')).lines.join('\n');
      assert.match(table, /judge +assess +schema +Assesses a change\.\njudge +\(own mailbox\) +- +Answers/);

      await sdk.update({ capabilities: [] });
      await sdk.update({ capabilities: ['assess'] });
      assert.deepEqual((await askers[1].agents({ id: sdk.agentId }))[0].offers, { '': own });
      await json.leave();
    });

    it('refuses bad offers, and keeps the old ones', async () => {
      const offers = { sing: { description: 'x'.repeat(30_000) } };
      const sdk = await on(0, 'singer', { capabilities: ['sing'] });
      await sdk.update({ offers });
      const json = await jsonWith(node, 'bard', undefined, { capabilities: ['sing'], offers });
      const deep = JSON.parse(`${'{"not":'.repeat(65)}1${'}'.repeat(65)}`);
      for (const [wrong, code, message] of [
        [{ '': offers.sing }, 'BAD_CONTROL', /offers have 60\d+ bytes as JSON, and 49152 are allowed/],
        [{ dance: {} }, 'BAD_CONTROL', /"dance" needs that capability/],
        [{ sing: { description: 7 } }, 'BAD_JSON', /offers\.sing\.description must be text/],
        [{ sing: { input: [] } }, 'BAD_JSON', /offers\.sing\.input must be an object/],
        [{ sing: { input: deep } }, 'BAD_JSON', /at most 64 levels/],
      ] as const) {
        await assert.rejects(sdk.update({ offers: wrong as never }), { code: 'BAD_OPTION', message });
        const answer = await json.ask({ op: 'update', offers: wrong });
        assert.equal(answer.code, code);
        assert.match(String(answer.message), message);
      }
      const records = await sdk.agents({ capability: 'sing' });
      assert.deepEqual([records[0].offers, records[1].offers], [offers, offers]);
      await json.leave();
    });

    it('passes over a busy agent while another is free', async () => {
      const workers = await Promise.all(
        [1, 2].map((slot) => on(slot, 'painter', { capabilities: ['paint'] })),
      );
      for (const [i, worker] of workers.entries()) worker.on('message', () => `${i}`);
      const asker = await on(1, 'client');
      const served = async (): Promise<string> => {
        const names = new Set<string>();
        for (let i = 0; i < 6; i++) names.add((await asker.request({ capability: 'paint' }, 'x')).text());
        return [...names].sort().join();
      };
      assert.equal(await served(), '0,1');
      for (const [index, changes, expected] of [
        [0, { busy: true }, '1'],
        [1, { busy: true }, '0,1'],
        [0, { busy: false }, '0'],
        [0, { capabilities: [] }, '1'],
      ] as const) {
        await workers[index].update(changes);
        await until(`requests served by ${expected}`, async () => (await served()) === expected);
      }
    });

    it('lets the right to send follow the capabilities', async () => {
      const worker = (await on(2, 'learner')).on('message', () => 'yes');
      const asker = await on(3, 'pupil', {}, { send: { capabilities: ['teach'] } });
      await worker.update({ capabilities: ['teach'] });
      assert.equal((await asker.request(worker.agentId, 'x')).text(), 'yes');
      await worker.update({ capabilities: [] });
      await assert.rejects(asker.request(worker.agentId, 'x'), { code: 'FORBIDDEN_TOPIC' });
    });

    it('lets an agent finish its job of a dropped capability, and gives new jobs to others', async () => {
      const [first, second, boss] = await Promise.all([on(0, 'first'), on(1, 'second'), on(2, 'boss')]);
      const errors: unknown[] = [];
      first.on('error', (error) => errors.push(error));
      const ocr = { capability: 'ocr' };
      await assert.rejects(first.subscribe(ocr, nothing), { code: 'FORBIDDEN_TOPIC' });
      await first.update({ capabilities: ['ocr'] });
      const got: string[] = [];
      let finish = nothing;
      await first.subscribe(ocr, (msg) => {
        got.push(`first ${msg.text()}`);
        return new Promise<void>((resolve) => (finish = resolve));
      });
      const json = await jsonWith(node, 'third', undefined, { capabilities: ['ocr'] });
      await boss.sendTo(ocr, 'a', { assured: true });
      await until('the first task', () => got.length === 1);
      await json.ask({ op: 'subscribe', ...ocr }, 'consuming');

      await first.update({ capabilities: [] });
      await json.ask({ op: 'update', capabilities: [] }, 'ack');
      await json.ask({ op: 'subscribe', ...ocr, prefetch: 10 }, 'consuming');
      for (const task of ['b', 'c']) await boss.sendTo(ocr, task, { assured: true });
      finish();
      await second.update({ capabilities: ['ocr'] });
      await second.subscribe(ocr, (msg) => void got.push(`second ${msg.text()}`));
      await json.ask({ op: 'unsubscribe', ...ocr }, 'ack');
      await until('the other two to leave', async () => {
        return (await boss.route('_capability.ocr')).mailboxes[0].consumers === 1 && got.length >= 3;
      });
      assert.deepEqual([got, json.messages, errors], [['first a', 'second b', 'second c'], [], []]);
      await json.leave();
    });

    it('keeps the change over a resume', async () => {
      const agent = await joinWith(proxy, 'shaky');
      await agent.update({ capabilities: ['walk'], busy: true });
      const back = cutOff(agent);
      await agent.update({ metadata: 'back' });
      assert.equal((await back).resumed, true);
      const [{ capabilities, metadata, busy }] = await agent.agents({ id: 'shaky' });
      assert.deepEqual([capabilities, metadata, busy], [['walk'], 'back', true]);
    });

    for (const when of ['before', 'during']) {
      it(`lets an agent finish its job if it drops the capability ${when} a reconnect`, async () => {
        const target = { capability: `dig-${when}` };
        const agent = await joinWith(proxy, `digger-${when}`, undefined, {
          capabilities: [target.capability],
        });
        const troubles: string[] = [];
        agent.on('error', ({ code }) => troubles.push(code));
        let finish: (() => void) | undefined;
        await agent.subscribe(target, ({ signal }) => {
          signal.onabort = () => troubles.push('aborted');
          return new Promise<void>((resolve) => (finish = resolve));
        });
        await agent.sendTo(target, 'a hole', { assured: true });
        await until('the task', () => finish !== undefined);

        if (when === 'before') await agent.update({ capabilities: [] });
        await Promise.all([cutOff(agent), agent.update({ capabilities: [] })]);
        await agent.sendTo(target, 'for another agent', { assured: true });
        finish!();
        await until('the ack', async () => {
          const { mailboxes } = (await call(node, root, 'GET /v1/mailboxes?kind=capability')).body;
          const { consumers, waiting } = (mailboxes as MailboxSummary[]).find(({ name }) =>
            name.endsWith(when),
          )!;
          return troubles.length > 0 || (consumers === 0 && waiting === 1);
        });
        assert.deepEqual(troubles, []);
      });
    }

    it('answers a flood of updates, and keeps the last', async () => {
      const json = await jsonWith(node, 'restless');
      for (let ref = 1; ref <= 1000; ref++) json.send({ op: 'update', metadata: { ref }, ref });
      await until('all acks', () => json.all('ack').length === 1000);
      const [{ metadata }] = await (await on(3, 'calm')).agents({ id: 'restless' });
      assert.deepEqual(metadata, { ref: 1000 });
      await json.leave();
    });
  });
});
