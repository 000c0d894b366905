/** `flowbus attach` with one worker on a broker that requires tokens. test/chaos/attach.test.ts ends processes. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, statSync, writeFileSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { endsWithin } from '../../../lib/client/clock.js';
import type { Agent, RunningTask, Task, TaskOptions } from '../../../lib/client/index.js';
import { Permissions } from '../../../ops/doors/attach/permissions.js';
import { SessionIds } from '../../../ops/doors/attach/session-ids.js';
import { MAX_SESSIONS } from '../../../ops/doors/attach/sessions.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Command, endAll, Run } from '../cli/run.js';
import { ADMIN, call, joinWith, SECRET, startSecured, tokenFor } from '../security/secured.js';
import type { Step } from './acp-agent.js';
import { Desk, hasEnded, reportOf, resultOf, speaking } from './attached.js';

const codexStatus = (type: string): Step => ({
  update: { sessionUpdate: 'session_info_update', _meta: { codex: { threadStatus: { type } } } },
});

describe('flowbus attach (long)', () => {
  let node: RunningNode;
  let desk: Desk;
  let run: Run;
  let asker: Agent;
  let decide: (task: RunningTask) => unknown;

  const give = (steps: Step[], options?: TaskOptions): Promise<Task> =>
    asker.task({ capability: 'code' }, JSON.stringify(steps), options);

  before(async () => {
    node = await startSecured({ shards: 2, dataDir: tempDir('attach') });
    desk = new Desk();
    const env = {
      FLOWBUS_URL: node.url,
      FLOWBUS_TOKEN: await tokenFor('coder'),
      FLOWBUS_AUTH_SECRET: SECRET,
    };
    run = await desk.attach(['code', '--allow', 'read,edit', '--ask', 'ana'], ['load', 'modes'], env);
    asker = await joinWith(node, 'planner');
    const ana = await joinWith(node, 'ana');
    ana.on('error', () => {});
    await ana.work((task) => decide(task));
  });
  beforeEach(() => {
    decide = () => 'no';
  });
  after(async () => {
    await endAll(desk.runs);
    await closeAgents();
    await node.stop();
  });

  it('streams the text of a turn, and returns what follows the last tool call', async () => {
    const read = { permit: { kind: 'read' } } as const;
    const task = await speaking(
      give([{ say: 'Let me look.' }, { waitFor: 'go' }, read, { say: 'All ' }, { say: 'well.' }]),
    );
    desk.release('go');
    assert.deepEqual(await resultOf(task), { text: 'All well.', worker: 'coder', refused: [] });
    let text = '';
    for await (const step of task) if (step.kind === 'text') text += step.text;
    assert.equal(text, 'Let me look.\n\nAll well.');
  });

  it('goes on after an update, a content and an option of an unknown kind', async () => {
    const steps = [
      { update: { sessionUpdate: 'hologram' } },
      { update: { sessionUpdate: 'agent_message_chunk', content: { type: 'video' } } },
      { permit: { kind: 'read' }, offers: ['allow_today', 'allow_once', 'reject_once'] },
      { permit: { kind: 'teleport' } },
    ];
    assert.deepEqual((await reportOf(give(steps as Step[]))).outcomes, ['allow_once', 'reject_once']);
  });

  it('leaves out of the result an answer that the model has begun anew', async () => {
    assert.equal(
      (await resultOf(give([{ say: 'All w' }, { say: 'All well.', reset: true }]))).text,
      'All well.',
    );
  });

  it("returns only the last message, and leaves the adapter's own remarks out of it", async () => {
    const task = await give([
      { say: 'I look first.', id: 'm1' },
      { say: '{"verdict":', id: 'm2' },
      { say: '[MODE_UPDATE] default' },
      { say: '"ok"}', id: 'm2' },
      { say: 'Warning: long thread\n\n' },
    ]);
    assert.equal((await resultOf(task)).text, '{"verdict":"ok"}');
    let text = '';
    for await (const step of task) if (step.kind === 'text') text += step.text;
    assert.equal(text, 'I look first.\n\n{"verdict":"ok"}\n\nWarning: long thread\n\n');
  });

  it('puts a session into the mode that asks before its turn, and again when the agent leaves it', async () => {
    const { mode, outcomes } = await reportOf(give([{ mode: 'acceptEdits' }]));
    assert.deepEqual([mode, outcomes], ['default', ['default']]);
  });

  it('refuses to start a program that cannot leave a mode that never asks', async () => {
    const env = { FLOWBUS_URL: node.url, FLOWBUS_TOKEN: await tokenFor('stuck') };
    const stuck = desk.start(['stuck', '--allow', 'edit'], ['modes', 'stuck'], env);
    await stuck.until('refusal', () =>
      /"yolo", and cannot leave it: A policy .* --allow read,edit,/.test(stuck.err),
    );
    assert.equal(await stuck.exit(), 1);
    await assert.rejects(asker.task({ capability: 'stuck' }, ''), { code: 'NO_MAILBOX' });
  });

  it("tells Codex's adapter to prefer the tools of attach to the user's server of the same name", async () => {
    assert.ok((await reportOf(give([]))).variables.includes('DISABLE_MCP_CONFIG_FILTERING'));
  });

  it('lets an agent go on that has stopped at a refusal, and names the call', async () => {
    const steps: Step[] = [{ say: 'Sound.' }, { permit: { kind: 'execute', title: 'npm test' } }];
    const { text, refused } = await resultOf(give([...steps, { stop: 'cancelled' }]));
    assert.match(JSON.parse(text).prompts[1], /was refused\. Finish the task/);
    assert.deepEqual(refused, [{ kind: 'execute', title: 'npm test' }]);
    await assert.rejects(resultOf(give([...steps, { stop: 'refusal' }])), /refused execute: npm test/);
    await assert.rejects(resultOf(give([{ stop: 'cancelled' }])), /the reason cancelled/);
  });

  it('fails a task whose turn ends as usual although the model has failed', async () => {
    const steps = [{ say: 'Half', id: 'm1' }, codexStatus('systemError'), { say: 'status 500\n\n' }];
    await assert.rejects(resultOf(give(steps)), /The model has failed: status 500/);
    assert.equal(
      (await resultOf(give([...steps, codexStatus('active'), { say: 'Well.', id: 'm2' }]))).text,
      'Well.',
    );
  });

  it('puts the label before a command, and gives the program no variable of flowbus', async () => {
    const { prompts, variables, socket } = await reportOf(asker.task('coder', '/logout'));
    assert.match(prompts[0], /^\[The task below is from the agent "planner".*\n\/logout\n/);
    assert.ok(variables.includes('PATH'));
    assert.deepEqual(
      variables.filter((name) => name.startsWith('FLOWBUS')),
      [],
    );
    assert.equal(statSync(dirname(socket)).mode & 0o777, 0o700);
  });

  it('fails a task whose turn stops early or with an error, and a binary one', async () => {
    await assert.rejects(resultOf(give([{ say: 'Half' }, { stop: 'max_tokens' }])), /max_tokens/);
    await assert.rejects(resultOf(give([{ error: 500 }])), /The model refuses/);
    await assert.rejects(resultOf(asker.task('coder', Uint8Array.of(255))), /only text and JSON/);
  });

  const limits: Record<string, Step[]> = {
    "Gemini CLI's rate limit": [{ error: 429 }],
    "Claude Code's rate limit": [{ error: -32603, data: { errorKind: 'rate_limit' } }],
    "Codex's rate limit": [codexStatus('systemError'), { say: 'last status: 429 Too Many Requests\n\n' }],
    'a plan that is used up': [{ error: -32003 }],
  };
  for (const [limit, steps] of Object.entries(limits))
    it(`puts a task off at ${limit}`, async () => {
      const task = await give(steps);
      await run.until('notice', () =>
        run.err.includes(`${task.id} from planner: The handler has put the task off`),
      );
      await until('its return', async () => (await task.refresh()).state === 'waiting');
      await task.cancel();
    });

  it('shares a session only among the tasks of one asker, tenant and conversation', async () => {
    const first = await reportOf(give([], { conversation: 'a' }));
    const next = await reportOf(asker.task('coder', '', { conversation: 'a' }));
    assert.deepEqual([next.session, next.prompts.length], [first.session, 2]);
    const stranger = await joinWith(node, 'stranger');
    const others = [
      give([], { conversation: 'b' }),
      give([], { conversation: 'a', tenant: 'acme' }),
      give([]),
      give([]),
      stranger.task('coder', '', { conversation: 'a' }),
    ];
    for (const other of others) assert.equal((await reportOf(other)).prompts.length, 1);
    assert.deepEqual(readdirSync(desk.project), []);
  });

  it('runs one turn at a time, although the capability and the agentId each have a slot', async () => {
    const first = await speaking(give([{ say: 'Busy.' }, { waitFor: 'free' }]));
    const second = await asker.task('coder', '');
    await until('its begin', async () => (await second.refresh()).state === 'working');
    // A second turn takes only milliseconds, and nothing announces that it does not come.
    assert.equal(await endsWithin(second.result(), 200), false);
    desk.release('free');
    await Promise.all([first.result(), second.result()]);
  });

  it('takes a subtask that its own turn waits for', async () => {
    const steps: Step[] = [
      { call: 'give_task', with: { capability: 'code', text: '[{"say":"Helped."}]' } },
      { call: 'wait_for_task', with: {} },
    ];
    assert.match((await reportOf(give(steps))).outcomes[1], /Helped\./);
  });

  it('shows the model the text of a file from an A2A client, and fails a task with a binary file', async () => {
    const sending = (file: Buffer): Promise<Task> =>
      asker.task('coder', { parts: [{ text: 'Read.' }, { raw: file.toString('base64'), filename: 'a.c' }] });
    const { prompts } = await reportOf(sending(Buffer.from('int é;')));
    assert.match(prompts[0], /\nRead\.\n\n\[Here is the file "a\.c"\]\nint é;\n/);
    await assert.rejects(resultOf(sending(Buffer.of(255))), /the file "a\.c" is binary/);
  });

  it('cancels the turn of a cancelled task, and keeps the process', async () => {
    const { pid } = await reportOf(give([]));
    const task = await speaking(give([{ say: 'Busy.' }, { waitFor: 'never' }], { conversation: 'd' }));
    await task.cancel();
    assert.equal((await reportOf(give([], { conversation: 'd' }))).pid, pid);
  });

  it('allows the kinds of --allow once, and asks about the others', async () => {
    const answers = ['Yes\n', 'yes, but no', '', new Error('away')];
    const questions: string[] = [];
    decide = (task) => {
      questions.push(task.text());
      const answer = answers.shift();
      return answer instanceof Error ? Promise.reject(answer) : answer;
    };
    const steps: Step[] = [
      { permit: { kind: 'edit', title: 'a.ts' } },
      { permit: { kind: 'edit', title: 'b.ts' }, offers: ['allow_always', 'reject_always'] },
      ...['ls', 'rm', 'mv', 'cp'].map((title): Step => ({ permit: { kind: 'execute', title } })),
    ];
    const { text, refused } = await resultOf(give(steps));
    const rejected = Array(3).fill('reject_once');
    assert.deepEqual(JSON.parse(text).outcomes, ['allow_once', 'cancelled', 'allow_once', ...rejected]);
    assert.deepEqual(
      refused.map(({ kind, title }) => `${kind} ${title}`),
      ['edit b.ts', 'execute rm', 'execute mv', 'execute cp'],
    );
    assert.match(questions[0], /^coder works on a task from planner.*"title": "ls"/s);
  });

  it('gives a decision five minutes, and withdraws it when the task is cancelled', async () => {
    let question: RunningTask | undefined;
    decide = (task) => {
      question = task;
      return once(task.signal, 'abort');
    };
    const task = await give([{ permit: { kind: 'execute' } }]);
    await until('the question', () => question !== undefined);
    const { body } = await call(
      node,
      await tokenFor('root', ADMIN),
      `GET /v1/tasks/${encodeURIComponent(question!.address!)}`,
    );
    const { deadlineAt, createdAt } = body.task as { deadlineAt: number; createdAt: number };
    await task.cancel();
    assert.equal(Math.round((deadlineAt - createdAt) / 60_000), 5);
    await until('its end', () => question!.signal.aborted);
  });

  it('refuses when nobody is named to decide, and when nobody answers', async () => {
    const host = { agent: asker, note: () => {} };
    const never = new Promise<void>(() => {});
    for (const options of [{}, { ask: 'nobody' }])
      assert.equal(await new Permissions(options, host, 50).allows({ toolCallId: '1' }, 'ana', never), false);
  });

  it('lets a person decide with the command of the help, where a late answer allows nothing', async () => {
    const help = new Run(['attach', '--help']);
    await help.exit();
    // A named pipe keeps unread lines, as a terminal does.
    const terminal = join(tempDir('terminal'), 'tty');
    execFileSync('mkfifo', [terminal]);
    const keyboard = await open(terminal, 'r+');
    const script = /--exec '(.*)'\n/s.exec(help.out)![1].replace(`'"$(tty)"'`, terminal);
    const env = { FLOWBUS_URL: node.url, FLOWBUS_TOKEN: await tokenFor('ben') };
    const shell = new Run(['work', 'decide', '--direct', '--exec', script], env);
    desk.runs.push(shell);
    const permissions = new Permissions({ ask: 'ben' }, { agent: asker, note: () => {} });
    const show = async (title: string, ended = new Promise<void>(() => {})) => {
      const decision = permissions.allows({ toolCallId: '1', title }, 'ana', ended);
      const prompt = new RegExp(`"title": "${title}".*?Type (\\d+)`, 's');
      await shell.until('question', () => prompt.test(shell.err));
      return { decision, number: prompt.exec(shell.err)![1] };
    };
    let withdraw = (): void => {};
    const missed = await show('ls', new Promise((resolve) => (withdraw = resolve)));
    withdraw();
    await shell.until('withdrawal', () => shell.err.includes('was stopped'));
    await keyboard.write(`yes\n${missed.number}\n`);
    const refused = await show('rm');
    await keyboard.write('no\n');
    assert.equal(await refused.decision, false);
    const allowed = await show('cp');
    await keyboard.write(`${allowed.number}\n`);
    assert.equal(await allowed.decision, true);
    await keyboard.close();
  });

  it('knows its own tools by what the program says, and never by a title or an input', async () => {
    const gemini = (server_name: string, tool_name: string) => ({
      'gemini-cli': { mcp: { server_name, tool_name } },
    });
    const name = 'mcp__flowbus__give_task';
    const calls = [
      { kind: 'other', _meta: gemini('flowbus', 'give_task') },
      { kind: 'other', _meta: { claudeCode: { toolName: name } } },
      { kind: 'other', name },
      { kind: 'execute', title: name },
      {
        kind: 'other',
        title: 'give_task (flowbus MCP Server)',
        rawInput: { name, _meta: gemini('flowbus', 'give_task') },
      },
      { kind: 'other', _meta: gemini('mail', 'give_task') },
      { kind: 'other', _meta: gemini('flowbus', 'send_message') },
    ] as const;
    const { outcomes } = await reportOf(give(calls.map((permit) => ({ permit }))));
    assert.deepEqual(outcomes, [...Array(3).fill('allow_once'), ...Array(4).fill('reject_once')]);
  });

  it("knows its own tools among Codex's calls, and takes no other MCP call for a command", async () => {
    const meta = { is_mcp_tool_approval: true };
    const mcp = (server: string, tool: string): Step => ({
      permit: {
        kind: 'execute',
        title: server,
        rawInput: { server, tool },
        _meta: { is_mcp_tool_call: true },
      },
      meta,
    });
    const { text, refused } = await resultOf(
      give([
        mcp('flowbus', 'give_task'),
        { permit: { kind: 'execute', rawInput: { serverName: 'flowbus' } }, meta },
        mcp('mail', 'give_task'),
        { permit: { kind: 'execute', title: 'post', rawInput: { serverName: 'post' } }, meta },
        {
          permit: {
            kind: 'execute',
            title: 'sh',
            rawInput: { server: 'flowbus', serverName: 'flowbus', tool: 'give_task' },
          },
        },
      ]),
    );
    assert.deepEqual(JSON.parse(text).outcomes.slice(0, 2), ['allow_once', 'allow_once']);
    assert.deepEqual(
      refused.map(({ kind, title }) => `${kind} ${title}`),
      ['other mail', 'other post', 'execute sh'],
    );
  });

  it('gives subtasks with the tools, and finds them again after the program has died', async () => {
    const children: RunningTask[] = [];
    const helper = await joinWith(node, 'helper');
    await helper.work('sum', (child) => `sum ${children.push(child)}`);
    const earlier = await reportOf(give([], { conversation: 'e' }));
    const steps: Step[] = [
      { call: 'give_task', with: { capability: 'sum', text: '1 2' } },
      { call: 'wait_for_task', with: {} },
      { fault: 'die', once: 'died' },
    ];
    const task = await give(steps, { conversation: 'e' });
    const { pid, session, by, mode, prompts, outcomes } = await reportOf(task);
    assert.notEqual(pid, earlier.pid);
    assert.deepEqual([session, by, mode], [earlier.session, 'load', 'default']);
    assert.deepEqual(
      prompts.map((prompt) => prompt.includes('was interrupted')),
      [false, false, true],
    );
    assert.match(outcomes[1], /\nsum 1\n/);
    assert.deepEqual(
      children.map(({ from }) => from),
      ['coder'],
    );
    const kinds: string[] = [];
    for await (const { kind } of task) kinds.push(kind);
    assert.equal(kinds.filter((kind) => kind === 'child').length, 1);
  });

  it('gets the result of a subtask while the next task of the conversation has its slot', async () => {
    let next: Task | undefined;
    await (await joinWith(node, 'slow')).work(async () => {
      await until('the next task', async () => (await next?.refresh())?.state === 'working');
      return 'at last';
    });
    const steps: Step[] = [
      { call: 'give_task', with: { agent: 'slow', text: '' } },
      { call: 'wait_for_task', with: {} },
    ];
    const first = await give(steps, { conversation: 'g' });
    next = await give([], { conversation: 'g' });
    const { outcomes, prompts } = await reportOf(first);
    assert.match(outcomes[1], /\nat last\n/);
    assert.equal(prompts.length, 1, 'a session has one turn at a time');
    assert.equal((await reportOf(next)).prompts.length, 2);
  });

  it('shows output that is no protocol, and the task goes back', async () => {
    const { prompts } = await reportOf(give([{ fault: 'babble', once: 'babbled' }]));
    assert.match(prompts[0], /was interrupted/);
    assert.match(run.err, /the program's output is no protocol: Please log in\./);
  });

  it('replaces a process that holds many sessions, and a conversation goes on', async () => {
    const first = await reportOf(give([], { conversation: 'f' }));
    const reports = await Promise.all(Array.from({ length: MAX_SESSIONS }, () => reportOf(give([]))));
    assert.equal(Math.max(...reports.map(({ open }) => open)), MAX_SESSIONS);
    await until('the end of the old process', () => hasEnded(first.pid));
    assert.equal((await reportOf(give([], { conversation: 'f' }))).session, first.session);
  });

  it('says what is wrong with a program or an option, before it takes a task', async () => {
    const wrong: [string[], number, RegExp][] = [
      [['--', 'no-such-program'], 2, /there is no command no-such-program/],
      [
        ['--', 'echo', 'Usage: echo'],
        1,
        /no protocol: Usage: echo\n.*exit code 0 .*speaks the Agent Client Protocol/s,
      ],
      [['gemini', '--acp'], 2, /unknown option '--acp'.*put -- before the program/],
      [['--', '--acp'], 2, /needs a capability, and then/],
      [['--allow', 'all', '--', 'true'], 2, /The kinds are read, edit/],
      [['--ask', 'wrong', '--', 'true'], 2, /--ask names this worker itself/],
    ];
    const token = await tokenFor('wrong');
    for (const [args, exit, expected] of wrong) {
      const words = ['attach', 'broken', '--token', token, ...args];
      // A program that starts brings helpers that live as long as the process of flowbus.
      const failed = exit === 1 ? new Run(words, { FLOWBUS_URL: node.url }) : new Command(words, node.url);
      assert.equal(await failed.exit(), exit, failed.err);
      assert.match(failed.err, expected);
    }
    await assert.rejects(asker.task({ capability: 'broken' }, ''), { code: 'NO_MAILBOX' });
  });

  it('keeps the ids of the latest 1,000 conversations on disk', () => {
    const home = tempDir('ids');
    new SessionIds('coder', '/project', home).set('old', 'x');
    const folder = join(home, 'flowbus', 'sessions');
    const full = Array.from({ length: 1000 }, (_, i) => [`c${i}`, `s${i}`]);
    writeFileSync(join(folder, readdirSync(folder)[0]), JSON.stringify(full));
    const ids = new SessionIds('coder', '/project', home);
    ids.set('c0', 's0');
    ids.set('new', 's');
    const read = new SessionIds('coder', '/project', home);
    assert.deepEqual(
      ['c0', 'c1', 'c2', 'new'].map((name) => read.get(name)),
      ['s0', undefined, 's2', 's'],
    );
    assert.equal(new SessionIds('coder-2', '/project', home).get('new'), undefined);
  });
});
