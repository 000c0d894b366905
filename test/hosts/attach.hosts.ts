/** The real Gemini CLI as a worker, behind `flowbus attach`. It starts in a mode that never asks. The broker requires tokens. */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Agent, Task } from '../../lib/client/index.js';
import { ASKING_TOOLS } from '../../ops/doors/asking-tools.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { hasEnded, resultOf, speaking } from '../integration/doors/attached.js';
import { artifactsOf, BridgeRun, send, statusOf } from '../integration/doors/bridge-callers.js';
import { joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { labelled, Model, type Script } from './model.js';
import { configOf, FLOWBUS, gemini, type Host, run } from './programs.js';

/** Gemini CLI starts itself a second time, as its own child. */
function geminisBelow(pid: number): number[] {
  const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? [];
  return children
    .map(Number)
    .filter((child) => readFileSync(`/proc/${child}/cmdline`, 'utf8').includes('--acp'))
    .flatMap((child) => [child, ...geminisBelow(child)]);
}

const never = (): Promise<never> => new Promise(() => {});

/** Says every task of the session that the model has got. */
const recite: Script = (turn) => turn.say(turn.prompts.map((one) => labelled('task', one).text).join());

describe('Gemini CLI, attached', () => {
  const runs: Run[] = [];
  let node: RunningNode;
  let model: Model;
  let host: Host;
  let attached: Run;
  let planner: Agent;

  async function attach(...options: string[]): Promise<void> {
    const env = { ...host.env, FLOWBUS_URL: node.url, FLOWBUS_TOKEN: await tokenFor('gemini') };
    const command = [...host.command, '--acp', '--approval-mode', 'yolo'];
    attached = run([FLOWBUS, 'attach', 'code', ...options, '--', ...command], { ...host, env });
    runs.push(attached);
    await attached.until('worker', () => attached.err.includes('working on'));
  }

  function give(text: string, script: Script, conversation?: string): Promise<Task> {
    model.script = script;
    return planner.task({ capability: 'code' }, text, { conversation });
  }

  const writeFile: Script = async (turn) =>
    turn.say(
      await turn.call('write_file', { file_path: labelled('task', turn.prompt).text, content: 'new' }),
    );

  before(async () => {
    node = await startSecured({ shards: 1, dataDir: tempDir('data') });
    model = await Model.start();
    host = gemini(model);
    planner = await joinWith(node, 'planner');
    await attach();
  });
  afterEach(function () {
    if (this.currentTest?.state === 'failed') console.log(attached.err);
  });
  after(async () => {
    model.close();
    await endAll(runs);
    await closeAgents();
    await node.stop();
  });

  it('streams its text while the model still writes', async () => {
    let streamed = '';
    const task = await give('Say this again.', async (turn) => {
      const { from, text } = labelled('task', turn.prompt);
      turn.say(`${from}: `);
      await until('the first text at the asker', () => streamed !== '');
      turn.say(text);
    });
    for await (const step of task) if (step.kind === 'text') streamed += step.text;
    assert.equal(streamed, 'planner: Say this again.');
    assert.deepEqual(await resultOf(task), { text: streamed, worker: 'gemini', refused: [] });
  });

  it('remembers a conversation, and keeps others out of it', async () => {
    assert.equal((await resultOf(give('one', recite, 'a'))).text, 'one');
    assert.equal((await resultOf(give('other', recite, 'b'))).text, 'other');
    assert.equal((await resultOf(give('two', recite, 'a'))).text, 'one,two');
  });

  it('passes a payload that begins with a slash to the model, and runs no command', async () => {
    assert.equal((await resultOf(give('/init', recite))).text, '/init');
    assert.equal(existsSync(join(host.cwd, 'GEMINI.md')), false);
  });

  it('reads its folder without permission', async () => {
    const secret = randomUUID();
    writeFileSync(join(host.cwd, 'notes.txt'), secret);
    const read: Script = async (turn) => turn.say(await turn.call('read_file', { file_path: 'notes.txt' }));
    const { text, refused } = await resultOf(give('Read the notes.', read));
    assert.ok(text.includes(secret), text);
    assert.deepEqual(refused, []);
  });

  it('has no token in its environment', () => {
    const [first] = geminisBelow(attached.child.pid!);
    const variables = readFileSync(`/proc/${first}/environ`, 'utf8');
    assert.match(variables, /GEMINI_API_KEY=/);
    assert.doesNotMatch(variables, /FLOWBUS_/);
  });

  it('is refused a write, and the result says so', async () => {
    const { refused } = await resultOf(give('refused.txt', writeFile));
    assert.deepEqual(
      refused.map(({ kind }) => kind),
      ['edit'],
    );
    assert.match(refused[0].title, /refused\.txt/);
    assert.equal(existsSync(join(host.cwd, 'refused.txt')), false);
  });

  it('fails a task to which the model gives no answer', async () => {
    await assert.rejects(resultOf(give('Say nothing.', () => {})), /The model has given no answer/);
  });

  it('ends a cancelled turn, and takes the next task in the same process', async () => {
    const pids = geminisBelow(attached.child.pid!);
    const task = await speaking(
      give('Think for ever.', (turn) => {
        turn.say('Thinking.');
        return never();
      }),
    );
    await task.cancel();
    assert.equal((await resultOf(give('next', recite))).text, 'next');
    assert.deepEqual(geminisBelow(attached.child.pid!), pids);
  });

  it("is killed while its subtask asks back, and an A2A client's task still gets the right result", async () => {
    const price = Math.ceil(Math.random() * 1000);
    let subtasks = 0;
    const pricer = await joinWith(node, 'pricer');
    await pricer.work('price', async (task) => {
      subtasks++;
      return `${Number(await task.ask(`How many ${task.text()}?`)) * price} EUR`;
    });
    let killed: number[] = [];
    model.script = async (turn) => {
      const order = labelled('task', turn.prompt);
      const [count, article] = order.text.split(' ');
      turn.say('I ask for the price.');
      const id = await turn.give({ capability: 'price', text: article });
      const question = labelled('question', await turn.wait('wait_for_task', { id }));
      assert.deepEqual(question, { from: 'pricer', text: `How many ${article}?` });
      if (killed.length === 0) {
        killed = geminisBelow(attached.child.pid!);
        for (const pid of killed) process.kill(pid, 'SIGKILL');
        await never();
      }
      await turn.call('answer_question', { id, text: count });
      const result = labelled('result', await turn.wait('wait_for_task', { id }));
      turn.say(`${order.from} pays ${result.text}.`);
    };
    const bridge = await BridgeRun.start(node.url);
    runs.push(bridge);
    const task = await send(await bridge.a2a('code', await tokenFor('ann')), '7 bolts');

    const text = `ann pays ${7 * price} EUR.`;
    assert.deepEqual(statusOf(task), ['COMPLETED']);
    assert.deepEqual(artifactsOf(task), [
      ['text', `I ask for the price.\n\n${text}`],
      ['result', { text, worker: 'gemini', refused: [] }],
    ]);
    assert.equal(subtasks, 1);
    assert.ok(killed.length > 0 && killed.every(hasEnded));
  });

  describe("anew, with --allow and --ask, and with flowbus mcp in the user's settings", () => {
    before(async () => {
      await resultOf(give('before', recite, 'c'));
      const pids = geminisBelow(attached.child.pid!);
      await endAll([attached]);
      await until('the end of Gemini CLI', () => pids.every(hasEnded));
      const token = await tokenFor('window');
      host.configure(await configOf(['gemini', '--url', node.url, '--token', token], host.env));
      await attach('--allow', 'edit', '--ask', 'ana');
    });

    it('still remembers a conversation, and does not stream its history', async () => {
      const task = await give('after', recite, 'c');
      let streamed = '';
      for await (const step of task) if (step.kind === 'text') streamed += step.text;
      assert.equal(streamed, 'before,after');
    });

    it('writes a file, because its kind is allowed', async () => {
      assert.deepEqual((await resultOf(give('allowed.txt', writeFile))).refused, []);
      assert.equal(readFileSync(join(host.cwd, 'allowed.txt'), 'utf8'), 'new');
    });

    it('runs only the command that the decider allows', async () => {
      const ana = await joinWith(node, 'ana');
      await ana.work((task) => (task.text().includes('touch made') ? 'yes' : 'no'));
      const { refused } = await resultOf(
        give('Run two commands.', async (turn) => {
          await turn.call('run_shell_command', { command: 'touch touched' });
          turn.say(await turn.call('run_shell_command', { command: 'touch made' }));
        }),
      );
      assert.deepEqual(refused, [{ kind: 'execute', title: 'touch touched' }]);
      assert.equal(existsSync(join(host.cwd, 'touched')), false);
      assert.ok(existsSync(join(host.cwd, 'made')));
    });

    it("has only the tools of attach, and leaves the name of the user's window free", async () => {
      const { text } = await resultOf(give('List your tools.', (turn) => turn.say(turn.tools.join())));
      assert.deepEqual(text.match(/(?<=mcp_flowbus_)\w+/g), ASKING_TOOLS);
      assert.deepEqual(await planner.agents({ id: 'window' }), []);
    });
  });
});
