/** `flowbus attach --a2a`, in front of agents that are made with the official libraries. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { Agent } from '../../../lib/client/index.js';
import type { Payload } from '../../../lib/client/payload.js';
import type { TaskOptions } from '../../../lib/client/tasks/asker.js';
import type { Task } from '../../../lib/client/tasks/task.js';
import { reach } from '../../../ops/doors/attach/a2a-client.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join } from '../broker/node.js';
import { Command, endAll, Run } from '../cli/run.js';
import { startSecured, tokenFor } from '../security/secured.js';
import { A2aAgents, type Turn } from './a2a-agents.js';

const KINDS = [
  { name: 'new-streams', version: '1.0', streams: true },
  { name: 'new-plain', version: '1.0', streams: false },
  { name: 'old-streams', version: '0.3', streams: true },
  { name: 'old-plain', version: '0.3', streams: false },
] as const;

describe('flowbus attach --a2a', () => {
  let node: RunningNode;
  let remote: A2aAgents;
  let asker: Agent;
  let token: string;
  let tokenFile: string;
  const runs: Run[] = [];

  const ask = (capability: string, payload: Payload = 'work', options: TaskOptions = {}): Promise<Task> =>
    asker.task({ capability }, payload, options);
  const textOf = async (task: Promise<Task> | Task): Promise<string> => (await (await task).result()).text();
  const calls = (): A2aAgents['requests'] => remote.requests.filter(({ body }) => body !== '');

  /** The agent works until the test goes on with the turn. */
  function holding(): Promise<Turn> {
    return new Promise((resolve) => {
      remote.script = (turn) => {
        turn.status('working');
        resolve(turn);
        return new Promise(() => {});
      };
    });
  }

  before(async () => {
    tokenFile = `${tempDir('a2a-token')}/token`;
    writeFileSync(tokenFile, 'first\n');
    [node, remote, token] = await Promise.all([
      startSecured({ manyAgents: true, shards: 1, dataDir: tempDir('attach-a2a') }),
      A2aAgents.open(),
      tokenFor('anybody@example.com'),
    ]);
    const env = { FLOWBUS_URL: node.url, FLOWBUS_TOKEN: token, XDG_STATE_HOME: tempDir('a2a-state') };
    for (const { name, version, streams } of KINDS) {
      remote.start(name, version, streams);
      const args = ['attach', name, '--a2a', remote.urlOf(name), '--concurrency', '2'];
      if (name === 'new-plain') args.push('--a2a-token-file', tokenFile, '--a2a-header', 'X-Key');
      runs.push(new Run(args, name === 'new-streams' ? { ...env, A2A_TOKEN: 'secret' } : env));
    }
    asker = await join(node.url, { token });
    await Promise.all(runs.map((run) => run.until('the start', () => run.err.includes('working on'))));
  });
  afterEach(() => {
    remote.contexts = null;
  });
  after(async () => {
    await closeAgents();
    await endAll(runs);
    remote.close();
    await node.stop();
  });

  for (const { name, version, streams } of KINDS) {
    describe(`with version ${version}, ${streams ? 'with' : 'without'} streaming`, () => {
      it('streams text while the agent works, and joins it into the result', async () => {
        const held = holding();
        const task = await ask(name);
        const turn = await held;
        turn.artifact('One, ');
        const texts: string[] = [];
        for await (const step of task) {
          if (step.kind !== 'text' || texts.push(step.text) > 1) continue;
          turn.artifact('two.', true);
          turn.status('completed');
        }
        const result = await task.result();
        assert.deepEqual([texts, result.encoding, result.text()], [['One, ', 'two.'], 'text', 'One, two.']);
      });

      it("makes the agent's questions the task's", async () => {
        const turns: Turn[] = [];
        remote.script = (turn) => {
          if (turns.push(turn) < 3) turn.status('input-required', `Question ${turns.length}?`);
          else turn.status('completed', turns.map(({ text }) => text).join(' '));
        };
        const task = ask(name, 'Go.', { onQuestion: (question) => `${question.text()} Yes.` });
        assert.equal(await textOf(task), 'Go. Question 1? Yes. Question 2? Yes.');
        assert.equal(new Set(turns.map(({ taskId }) => taskId)).size, 1);
      });

      it('takes the last status as the result of an agent that ends without a word', async () => {
        remote.script = (turn) => {
          turn.status('working', 'Thinking.');
          turn.status('working', 'It is 42.');
          turn.status('completed');
        };
        assert.equal(await textOf(ask(name)), 'It is 42.');
      });

      it('keeps a conversation with an agent that accepts only its own contexts, until it forgets them', async () => {
        const known = new Set<string>();
        remote.contexts = known;
        remote.script = (turn) => {
          known.add(turn.contextId);
          turn.reply(turn.contextId);
        };
        const contextOf = (conversation: string): Promise<string> =>
          textOf(ask(name, 'Hello.', { conversation }));
        const [first, other, second] = [
          await contextOf('own'),
          await contextOf('other'),
          await contextOf('own'),
        ];
        known.clear();
        const [anew, next] = [await contextOf('own'), await contextOf('own')];
        assert.deepEqual([second, next, new Set([first, other, anew]).size], [first, anew, 3]);
      });

      it('passes a cancel on', async () => {
        const held = holding();
        const task = await ask(name);
        const { taskId } = await held;
        await task.cancel();
        await until('the cancel', () => remote.cancelled.includes(taskId));
      });

      it('passes data and files both ways', async () => {
        const seen: Turn['parts'][] = [];
        remote.script = (turn) => {
          seen.push(turn.parts);
          turn.status('working');
          turn.artifact(turn.parts);
          turn.status('completed');
        };
        const file = { raw: 'AP8=', filename: 'a.png', mediaType: 'image/png' };
        for (const payload of [
          { change: 17 },
          { parts: [{ text: 'Look.' }, file, { url: 'https://files.test/b' }] },
        ])
          assert.deepEqual((await (await ask(name, payload)).result()).json(), payload);
        const oldFile = { kind: 'file', file: { bytes: 'AP8=', name: 'a.png', mimeType: 'image/png' } };
        assert.deepEqual([seen[0][0].data, seen[1][1]], [{ change: 17 }, version === '1.0' ? file : oldFile]);
      });
    });
  }

  it('gives each asker, tenant and conversation a context of its own', async () => {
    remote.script = (turn) => turn.reply(turn.contextId);
    const other = await join(node.url, { token: await tokenFor('other') });
    const contexts = await Promise.all(
      [
        ask('new-streams', '', { conversation: 'a' }),
        ask('new-streams', '', { conversation: 'a' }),
        ask('new-streams', '', { conversation: 'b' }),
        ask('new-streams', '', { conversation: 'a', tenant: 'acme' }),
        other.task({ capability: 'new-streams' }, '', { conversation: 'a' }),
        ask('new-streams'),
        ask('new-streams'),
      ].map(textOf),
    );
    assert.equal(contexts[0], contexts[1]);
    assert.equal(new Set(contexts).size, 6);
  });

  it('fails with the reason of the agent, and gives a new attempt a new messageId', async () => {
    const ids = new Set<string>();
    remote.script = (turn) =>
      turn.status(ids.add(turn.messageId).size === 1 ? 'failed' : 'completed', 'No disk.');
    const task = await ask('old-streams');
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /The A2A agent failed: No disk/ });
    await task.retry();
    assert.equal(await textOf(task), 'No disk.');
  });

  it('puts a task off while the agent is busy, and sends the same message again', async () => {
    remote.script = (turn) => turn.reply('Back.');
    remote.requests.length = 0;
    remote.refusals.push(429, 503);
    const results = await Promise.all(
      [ask('new-streams'), ask('old-plain')].map(async (task) => (await task).result()),
    );
    assert.deepEqual(
      results.map((result) => `${result.attempt} ${result.text()}`),
      ['1 Back.', '1 Back.'],
    );
    const ids = calls().map(({ body }) => JSON.parse(body).params.message.messageId);
    assert.deepEqual([ids.length, new Set(ids).size], [4, 2]);
  });

  it('follows its task after a broken stream, and fails if the agent has forgotten it', async () => {
    for (const isLost of [false, true]) {
      const held = holding();
      const task = await ask('new-streams');
      const turn = await held;
      turn.artifact('One, ');
      for await (const step of task) if (step.kind === 'text') break;
      if (isLost) remote.start('new-streams', '1.0', true);
      remote.cut();
      turn.artifact('two.', true);
      turn.status('completed');
      if (isLost) await assert.rejects(task.result(), /has forgotten the task\. It may have done the work/);
      else assert.equal(await textOf(task), 'One, two.');
    }
  });

  it('polls on after a poll has failed', async () => {
    const held = holding();
    const task = await ask('new-plain');
    const turn = await held;
    remote.refusals.push(500, 404);
    await until('two polls', () => remote.refusals.length === 0);
    turn.status('completed', 'Done.');
    assert.deepEqual([await textOf(task), remote.cancelled.includes(turn.taskId)], ['Done.', false]);
  });

  it('runs as many tasks at once as --concurrency says', async () => {
    const turns: Turn[] = [];
    remote.script = async (turn) => {
      turns.push(turn);
      await until('both tasks', () => turns.length === 2);
      turn.reply('Both.');
    };
    assert.deepEqual(await Promise.all([ask('old-plain'), ask('old-plain')].map(textOf)), ['Both.', 'Both.']);
  });

  it('sends the credential of the agent, and never the token of the bus', async () => {
    remote.script = (turn) => turn.reply('Hello.');
    remote.requests.length = 0;
    writeFileSync(tokenFile, 'second\n');
    for (const name of ['new-streams', 'new-plain', 'old-plain']) await textOf(ask(name));
    assert.deepEqual(
      calls().map(({ headers }) => [headers.authorization, headers['x-key']]),
      [
        ['Bearer secret', undefined],
        [undefined, 'second'],
        [undefined, undefined],
      ],
    );
    assert.ok(!JSON.stringify(remote.requests).includes(token));
  });

  it('keeps the credential from another host that the card names', async () => {
    const other = await A2aAgents.open();
    remote.start('moved', '1.0', false, other.urlOf('moved'));
    const { client } = await reach(new URL(remote.urlOf('moved')), { a2aTokenFile: tokenFile });
    await client.getTask({ tenant: '', id: 'any' }).catch(() => other.close());
    assert.match(remote.requests.at(-1)!.headers.authorization!, /^Bearer /);
    assert.deepEqual(
      other.requests.map(({ headers }) => headers.authorization),
      [undefined],
    );
  });

  it('reaches an agent through the proxy, and loopback without it', async () => {
    const hosts: string[] = [];
    const proxy = createServer((asked, response) => {
      const { host, pathname } = new URL(asked.url!);
      const { method, headers } = asked;
      hosts.push(host);
      const passed = request(remote.urlOf(pathname.slice(1)), { method, headers, agent: false }, (answer) =>
        answer.pipe(response.writeHead(answer.statusCode!, answer.headers)),
      );
      asked.pipe(passed);
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    // The card is on loopback, and names a host that only the proxy knows.
    remote.start('far', '1.0', true, 'http://agent.test/far');
    remote.script = (turn) => turn.reply('From afar.');
    const at = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
    const env = { FLOWBUS_URL: node.url, FLOWBUS_TOKEN: token, XDG_STATE_HOME: tempDir('a2a-state') };
    const proxies = { https_proxy: at, no_proxy: 'other.test' };
    const run = new Run(['attach', 'far', '--a2a', remote.urlOf('far')], { ...env, ...proxies });
    try {
      await run.until('the start', () => run.err.includes('working on'));
      assert.deepEqual([await textOf(ask('far')), hosts], ['From afar.', ['agent.test']]);
    } finally {
      await endAll([run]);
      proxy.close().closeAllConnections();
    }
  });

  it("shows the card's description in the directory", async () => {
    const [{ offers }] = await asker.agents({ capability: 'old-plain' });
    assert.equal(offers?.['old-plain'].description, 'Is old-plain.');
  });

  it('says what is wrong with its arguments, or with the card', async () => {
    const url = remote.urlOf('nobody');
    const cases: [string[], RegExp][] = [
      [['--a2a', url], /nobody\/\.well-known\/agent-card\.json gave no usable card.*404/],
      [['--a2a', 'localhost:1'], /must be an http/],
      [['--a2a', url, '--', 'gemini'], /either/],
      [['--a2a', url, '--allow', 'edit'], /cannot be used with/],
      [[], /either/],
    ];
    for (const [args, told] of cases) {
      const command = new Command(['--token', token, 'attach', 'any', ...args], node.url);
      assert.notEqual(await command.exit(), 0);
      assert.match(command.err, told);
    }
  });
});
