/** Two teams have dead letters and mailboxes on one bus. Their admins must not reach each other's. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import type { LetterDetail, LetterPage, LetterSummary } from '../../lib/dead-letter.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { Grant } from '../../lib/security/grant.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { ROUTES } from '../../shards/serving/connections/http/routes.js';
import { closeAgents, nameOn } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { ChangingFile, call, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

/** With this many groups, each team has mailboxes on several shards and on both nodes. */
const JOBS = [0, 1, 2, 3, 4, 5, 6, 7];
const FILE = {
  agents: {
    'filed-reader': { admin: 'read' },
    'filed-red': { admin: ['red.**'] },
    'both-*': { admin: 'read' },
    'both-red': { admin: ['red.**'] },
    'worker-*': { publish: ['orders.**', '!orders.secret'] },
  },
};
const RED: Grant = { admin: ['red.**', '_agent.red-*'], subscribe: ['red.0'] };

const READS_TOPICS = [
  'GET /v1/dead-letters',
  'GET /v1/dead-letters/0-1',
  'GET /v1/findings',
  'GET /v1/mailboxes',
  'GET /v1/mailboxes/agent:none/jobs',
  'GET /v1/tap?lane=none',
];
const CHANGES_TOPICS = [
  'POST /v1/dead-letters/replay?topic=none',
  'DELETE /v1/dead-letters?topic=none',
  'DELETE /v1/dead-letters/0-1',
  'DELETE /v1/mailboxes/agent:none',
  'DELETE /v1/mailboxes/agent:none/jobs?offset=1',
  'POST /v1/mailboxes/agent:none/release?agent=none',
];
const READS_BUS = [
  'GET /v1/agents?slow=true',
  'GET /v1/activity',
  'GET /v1/can?agent=a&action=admin',
  'GET /v1/cluster',
  'GET /v1/cluster/retire',
  'GET /v1/recovery',
  'GET /v1/recovery/none',
  'GET /v1/revocations',
  'GET /v1/stats',
  'GET /v1/stats/history',
  'GET /metrics',
];
const CHANGES_BUS = [
  'POST /v1/cluster/rebalance?dryRun=true',
  'POST /v1/cluster/lost?node=nobody',
  'POST /v1/cluster/retire',
  'DELETE /v1/cluster/retire',
  'POST /v1/recovery/reset?agent=nobody',
  'POST /v1/recovery/none/approve',
  'POST /v1/recovery/none/undo',
  'POST /v1/revocations/nobody',
];
const EVERYTHING = [...READS_TOPICS, ...CHANGES_TOPICS, ...READS_BUS, ...CHANGES_BUS];

for (const isCluster of [false, true])
  describe(isCluster ? 'admin rights on two nodes' : 'admin rights on four shards', function () {
    this.timeout(120_000);
    const nodes: RunningNode[] = [];
    const files: ChangingFile[] = [];
    /** The admins ask the first node. In a cluster, the agents are on the other one. */
    let bus: RunningNode;
    let publisher: Agent;
    let root: string;
    let red: string;
    /** The payloads that the consumers have got. They fail at each. */
    const got: string[] = [];

    async function start(config: Partial<BrokerConfig>): Promise<RunningNode> {
      files.push(new ChangingFile(FILE));
      const settings = {
        dataDir: tempDir('admin'),
        maxAttempts: 1,
        rightsFile: files.at(-1)!.path,
        ...config,
      };
      // The breakers would open after a few failures.
      nodes.push(await startSecured({ breakerFailures: 0, ...settings }, isCluster ? { mesh } : {}));
      return nodes.at(-1)!;
    }

    before(async () => {
      [root, red] = await Promise.all([tokenFor('root', { admin: true }), tokenFor('red-ops', RED)]);
      if (isCluster) {
        const settings = { shards: 1, meshPort: 0 };
        bus = await start({ ...settings, node: 'node-a' });
        await start({ ...settings, node: 'node-b', shards: 2, join: bus.meshAddresses });
        await until('both nodes', async () => (await flowbus(root, 'cluster')).err.includes('rights count'));
      } else bus = await start({});
      const there = nodes.at(-1)!;
      const consumer = await joinWith(there, 'consumer');
      for (const topic of ['red', 'blue'].flatMap((team) => JOBS.map((job) => `${team}.${job}`)))
        await consumer.subscribe(topic, fail, { group: 'crew' });
      await (await consumer.subscribe('*.shared', fail, { group: 'crew' })).unsubscribe();
      consumer.on('error', () => {});
      publisher = await joinWith(there, 'publisher');
    });
    after(async () => {
      await closeAgents();
      await Promise.all(nodes.map((node) => node.stop()));
    });

    function fail(message: { text(): string }): never {
      got.push(message.text());
      throw new Error(`cannot do ${message.text()}`, { cause: new Error('the port is closed') });
    }

    async function ask<T>(token: string, request: string): Promise<T> {
      const { status, body } = await call(bus, token, request);
      assert.equal(status, 200, JSON.stringify(body));
      return body as T;
    }

    async function flowbus(
      token: string,
      ...args: string[]
    ): Promise<{ exit: number; out: string; err: string }> {
      const command = new Command([...args, '--token', token], bus.url);
      return { exit: await command.exit(), out: command.out, err: command.err };
    }

    async function letters(token: string, query = ''): Promise<readonly LetterSummary[]> {
      return (await ask<LetterPage>(token, `GET /v1/dead-letters?${query}`)).letters;
    }

    const topicsOf = (list: readonly LetterSummary[]): string[] => list.map(({ topic }) => topic).sort();
    const jobsOf = (team: string): string[] => JOBS.map((job) => `${team}.${job}`);
    const idOf = async (topic: string): Promise<string> => (await letters(root, `topic=${topic}`))[0].id;
    const untilAllDied = () =>
      until('dead letters', async () => (await letters(root)).length === 2 * JOBS.length);

    /** Leaves exactly one dead letter for each job of each team. */
    async function bury(): Promise<void> {
      await ask(root, 'DELETE /v1/dead-letters?all=true');
      const options = { assured: true, key: 'secret-key', headers: { h: 'secret-header' } } as const;
      const topics = JOBS.flatMap((job) => [`red.${job}`, `blue.${job}`]);
      await Promise.all(
        topics.map((topic) =>
          publisher.publish(topic, `secret of ${topic}`, {
            ...options,
            messageId: `secret-${topic}-${performance.now()}`,
          }),
        ),
      );
      await untilAllDied();
      got.length = 0;
    }

    it('lists only the letters of a team, and no cursor follows its last one', async () => {
      await bury();
      const all = await letters(root, 'topic=red.*');
      assert.ok(new Set(all.map(({ id }) => id.replace(/-\d+/, ''))).size >= 3, 'the letters are spread');
      const pages: LetterPage[] = [];
      for (let cursor: string | null = ''; cursor !== null; cursor = pages.at(-1)!.cursor)
        pages.push(await ask(red, `GET /v1/dead-letters?limit=1&cursor=${cursor}`));
      assert.deepEqual(
        pages.map((page) => page.letters.map(({ id }) => id)),
        all.map(({ id }) => [id]),
      );
      for (const query of ['topic=blue.*', 'mailbox=group:crew:blue.0'])
        assert.deepEqual(await ask(red, `GET /v1/dead-letters?${query}`), {
          letters: [],
          cursor: null,
          missing: [],
        });
    });

    it("answers for another team's letter exactly as for a missing one", async () => {
      await bury();
      for (const topic of jobsOf('blue')) {
        const id = await idOf(topic);
        const requests = [`GET /${id}`, `POST /replay?id=${id}`, `DELETE /${id}`, `DELETE ?id=${id}`];
        const answers = () =>
          Promise.all(requests.map((request) => call(bus, red, request.replace(' ', ' /v1/dead-letters'))));
        const hidden = await answers();
        assert.equal((await ask<{ done: number }>(root, `DELETE /v1/dead-letters/${id}`)).done, 1);
        assert.deepEqual(hidden, await answers());
        assert.equal(hidden[0].status, 404);
      }
      assert.deepEqual(got, []);
    });

    it("replays and purges a team's letters, and counts no others", async () => {
      await bury();
      const count = { done: JOBS.length, refused: [], cursor: null, missing: [] };
      assert.deepEqual(await ask(red, 'POST /v1/dead-letters/replay?all=true'), count);
      await until('the replayed messages', () => got.length >= JOBS.length);
      await untilAllDied();
      assert.deepEqual(got.sort(), jobsOf('secret of red'));
      assert.deepEqual(await ask(red, `DELETE /v1/dead-letters/${await idOf('red.0')}`), {
        ...count,
        done: 1,
      });
      assert.deepEqual(await ask(red, 'DELETE /v1/dead-letters?topic=**'), {
        ...count,
        done: JOBS.length - 1,
      });
      assert.deepEqual(topicsOf(await letters(root)), jobsOf('blue'));
    });

    it("releases tasks only in a team's own mailboxes", async () => {
      const release = async (token: string, topic: string): Promise<number> =>
        (await call(bus, token, `POST /v1/mailboxes/group:crew:${topic}/release?agent=consumer`)).status;
      const mayReadAll = await tokenFor('both-red', null);
      assert.deepEqual(
        [await release(red, 'red.0'), await release(red, 'blue.0'), await release(mayReadAll, 'blue.0')],
        [200, 404, 403],
      );
    });

    it('refuses to change a letter or a mailbox that the client may only see', async () => {
      await bury();
      const token = await tokenFor('both-red', null);
      assert.equal((await letters(token)).length, 2 * JOBS.length);
      for (const path of [`dead-letters/${await idOf('blue.0')}`, 'mailboxes/group:crew:blue.0']) {
        const { status, body } = await call(bus, token, `DELETE /v1/${path}`);
        assert.equal(status, 403);
        assert.match(
          String(body.message),
          /of blue\.0\. The rights file grants admin: "read" and admin for red\.\*\*/,
        );
      }
      await ask(token, 'DELETE /v1/dead-letters?all=true');
      assert.deepEqual(topicsOf(await letters(root)), jobsOf('blue'));
    });

    it('shows content only for topics that the token may subscribe to', async () => {
      await bury();
      const open = JSON.stringify(await ask(red, `GET /v1/dead-letters/${await idOf('red.0')}`));
      for (const text of [
        '"secret of red.0',
        'cannot do secret',
        'secret-key',
        'secret-header',
        'secret-red.0',
      ])
        assert.ok(open.includes(text), text);
      // A replay gives the letter an earlier life, which has reasons too.
      await ask(root, 'POST /v1/dead-letters/replay?topic=red.1');
      await until('the replayed message', () => got.length > 0);
      await untilAllDied();
      const id = await idOf('red.1');
      for (const token of [red, root, await tokenFor('reader', { admin: 'read' })]) {
        const shown = await ask<LetterSummary>(token, `GET /v1/dead-letters/${id}`);
        assert.ok(shown.hidden && shown.size > 0);
        assert.doesNotMatch(JSON.stringify([shown, await letters(token, 'topic=red.1')]), /secret/);
      }
      const { out, err } = await flowbus(red, 'dlq', 'ls');
      assert.match(out, / red\.0 .* cannot do secret of red\.0\n/);
      assert.match(out, / red\.1 .* \(hidden\)\n/);
      assert.match(err, /a reason is hidden unless your token may subscribe/);
      assert.match((await flowbus(red, 'dlq', 'show', id)).out, /\npayload +hidden .* may not read red\.1\n/);
    });

    it('shows the stack of a thrown error only to those who may read the payload', async () => {
      await bury();
      const reader = await tokenFor('reader', { admin: 'read', subscribe: ['red.*'] });
      for (const topic of jobsOf('red')) {
        const letter = await ask<LetterDetail>(reader, `GET /v1/dead-letters/${await idOf(topic)}`);
        const reason = `cannot do secret of ${topic}`;
        assert.deepEqual(
          [letter.kind, letter.reason, letter.attempts[0].reason],
          ['unknown-error', reason, reason],
        );
        assert.match(letter.stack!, /^Error: cannot do .*\n {4}at .*fail.*admin-rights\.test/);
        assert.match(letter.stack!, /\ncaused by: the port is closed$/);
      }
      const id = await idOf('red.1');
      assert.match((await flowbus(reader, 'dlq', 'show', id)).out, /\n +at .*fail.*admin-rights\.test/);
      assert.equal((await ask<LetterDetail>(red, `GET /v1/dead-letters/${id}`)).stack, undefined);
    });

    it('lists and removes only mailboxes that lie wholly inside the topics', async () => {
      for (const name of ['red-1', 'blue-1'])
        await (await joinWith(bus, name, undefined, { mailbox: true })).close();
      const names = ['agent:red-1', ...jobsOf('group:crew:red')];
      const pages: MailboxPage[] = [];
      for (let cursor: string | null = ''; cursor !== null; cursor = pages.at(-1)!.cursor)
        pages.push(await ask(red, `GET /v1/mailboxes?limit=1&cursor=${cursor}`));
      assert.deepEqual(
        pages.map(({ mailboxes, cursor }) => [mailboxes[0].name, cursor]),
        names.map((name) => [name, name === names.at(-1) ? null : name]),
      );
      for (const name of ['agent:blue-1', 'group:crew:*.shared']) {
        const request = `DELETE /v1/mailboxes/${name}?force=true`;
        const hidden = await call(bus, red, request);
        await ask(root, request);
        await until('the removal', async () => (await call(bus, root, request)).status === 404);
        assert.deepEqual(hidden, await call(bus, root, request));
      }
      assert.equal((await flowbus(red, 'mailbox', 'rm', 'agent:red-1')).out, 'agent:red-1 removed\n');
    });

    it('explains a decision with the token of a session on any shard', async () => {
      const names = [0, 1, 2, 3].map((slot) => nameOn(slot, 'worker', 4));
      for (const name of names) await joinWith(nodes.at(-1)!, name, { publish: ['orders.*'] });
      for (const name of names) {
        const can = (topic: string) => flowbus(root, 'can', name, 'publish', topic);
        await until('the agent in the directory', async () => !(await can('a')).out.includes('unknown'));
        const yes = `yes: ${name} may publish on orders.new.
  token        allows (publish: orders.*)
  rights file  allows (publish: orders.**)\n`;
        assert.deepEqual(await can('orders.new'), { exit: 0, out: yes, err: '' });
        const no = await can('orders.new.eu');
        assert.equal(no.exit, 1);
        assert.match(
          no.out,
          /^no: .* Its token permits orders\.\*\. The missing right is publish\.\n {2}token +refuses/,
        );
      }
      const { exit, out } = await flowbus(root, 'can', 'worker-away', 'publish', 'orders.secret');
      assert.equal(exit, 1);
      assert.match(out, /token +unknown, .*\n.*refuses \(publish: orders\.\*\*, publish: !orders\.secret\)/);
    });

    it('prints a refusal as one line, and still lists the agents', async () => {
      const token = await tokenFor('plain', { type: 'plain' });
      for (const command of [
        'dlq ls',
        'dlq purge --all',
        'mailbox ls',
        'mailbox rm x',
        'cluster',
        'can a admin',
      ]) {
        const { exit, out, err } = await flowbus(token, ...command.split(' '));
        assert.deepEqual([exit, out], [1, '']);
        assert.match(err, /^flowbus: plain may not .* Its token grants no admin right \(FORBIDDEN\): .*\n$/);
      }
      const { exit, out, err } = await flowbus(token, 'agents');
      assert.equal(exit, 0, err);
      assert.match(out, /\npublisher /);
      assert.match(err, /^flowbus: slow agents are not shown: plain may not see .* admin: "read"/);
    });

    if (isCluster)
      it('says that rights do not count while a node has another rights file', async () => {
        const shown = () => flowbus(root, 'cluster', '--json');
        const verdicts = async () => (await shown()).out.match(/(?<="rightsEnforced":)\w+/g)?.join();
        assert.equal(await verdicts(), 'true,true');
        files[1].write({ agents: {} });
        await until('the other file', async () => (await verdicts()) === 'false,false');
        const rights = { enforced: false, problems: [{ node: 'node-b', problem: 'other-file' }] };
        assert.deepEqual(JSON.parse((await shown()).err), { event: 'rights', ...rights });
        assert.deepEqual((await ask<{ rights: object }>(root, 'GET /v1/cluster')).rights, rights);
        const { err } = await flowbus(root, 'cluster');
        assert.equal(err, 'flowbus: rights do not count: node-b (not the same rights file as node-a)\n');
        files[1].write(`# The layout does not matter.\r\n${JSON.stringify(FILE, null, 2)}`);
        await until('the same file', async () => (await verdicts()) === 'true,true');
      });

    it('refuses every route but a few to a token without an admin right', async () => {
      const token = await tokenFor('plain', {});
      const open = new Set<string>();
      for (const route of ROUTES)
        for (const method of ['GET', 'POST', 'DELETE'] as const) {
          if (route[method] === undefined) continue;
          const { body } = await call(bus, token, `${method} ${route.path.replace(/[:*][^/]*/, 'x')}`);
          if (body.code !== 'FORBIDDEN') open.add(route.path);
        }
      assert.deepEqual(
        // These handlers check the rights, see test/integration/tasks/http.test.ts, payloads-web.test.ts,
        // sharing.test.ts, schedules-http.test.ts, supervise.test.ts, promises.test.ts and named-budgets.test.ts.
        [...open].filter(
          (path) => !/^\/v1\/(tasks|links|schedules|payloads|supervisors|promises|budgets)/.test(path),
        ),
        [
          '/v1/publish/*',
          '/v1/request/*',
          '/v1/subscribe',
          '/v1/agents',
          '/v1/whoami',
          '/v1/route/*',
          '/healthz',
          '/readyz',
        ],
      );
    });

    // These come last, because they begin a retirement.
    const ofTopics = [...READS_TOPICS, ...CHANGES_TOPICS];
    const reading = [...READS_TOPICS, ...READS_BUS];
    for (const [title, agentId, grant, expected] of [
      ['a claim without admin', 'a', { publish: ['**'], subscribe: ['**'] }, []],
      ['admin: false', 'a', { admin: false }, []],
      ['a list that only denies', 'a', { admin: ['!red.**'] }, []],
      ['admin: "read"', 'a', { admin: 'read' }, reading],
      ['a list of topics', 'a', RED, ofTopics],
      ['read from the file', 'filed-reader', undefined, reading],
      ['topics from the file', 'filed-red', undefined, ofTopics],
      ['read and topics from the file', 'both-red', undefined, [...ofTopics, ...READS_BUS]],
      ['a file entry without admin', 'worker-1', { admin: true }, []],
      ['true in the token and read in the file', 'filed-reader', { admin: true }, reading],
      ['read in the token and topics in the file', 'filed-red', { admin: 'read' }, READS_TOPICS],
      ['admin: true', 'a', { admin: true }, EVERYTHING],
    ] as const)
      it(`opens exactly the routes of ${title}`, async () => {
        const token = await tokenFor(agentId, grant ?? null);
        const open: string[] = [];
        for (const request of EVERYTHING) {
          const { status, body } = await call(bus, token, request);
          assert.ok(status !== 401 && status !== 500, `${request}: ${status}`);
          if (status === 403) assert.equal(body.code, 'FORBIDDEN');
          else open.push(request);
        }
        assert.deepEqual(open, expected);
      });
  });
