/**
 * The real Codex and Claude Code as workers, behind their adapters and `flowbus attach`. Each starts in a mode that
 * edits without asking.
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Agent, Task } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join as joinBus, startBroker } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { resultOf } from '../integration/doors/attached.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { labelled, Model, type Script, type Turn } from './model.js';
import { claude, codex, configOf, FLOWBUS, type Host, program, run } from './programs.js';

const ADAPTERS = [
  {
    name: 'codex',
    make: codex,
    program: 'codex-acp',
    write: (turn: Turn, path: string) =>
      turn.call('exec_command', {
        cmd: `apply_patch <<'END'\n*** Begin Patch\n*** Add File: ${path}\n+new\n*** End Patch\nEND`,
      }),
    // Without this wish, Codex runs the command in a sandbox where it can only read.
    execute: (turn: Turn, cmd: string) =>
      turn.call('exec_command', { cmd, sandbox_permissions: 'require_escalated', justification: 'Needed.' }),
  },
  {
    name: 'claude',
    make: (model: Model) => claude(model, { permissions: { defaultMode: 'acceptEdits' } }),
    program: 'claude-agent-acp',
    write: (turn: Turn, file_path: string) => turn.call('Write', { file_path, content: 'new\n' }),
    execute: (turn: Turn, command: string) => turn.call('Bash', { command }),
  },
] as const;

for (const adapter of ADAPTERS)
  describe(`${adapter.name}, attached through its adapter`, () => {
    const runs: Run[] = [];
    let command: string[];
    let node: RunningNode | undefined;
    let model: Model | undefined;
    let host: Host;
    let attached: Run;
    let planner: Agent;

    async function attach(...options: string[]): Promise<void> {
      await endAll(runs.splice(0));
      const args = ['attach', 'code', '--url', node!.url, '--agent-id', 'worker', ...options];
      attached = run([FLOWBUS, ...args, '--', ...command], host);
      runs.push(attached);
      await attached.until('worker', () => attached.err.includes('working on'));
    }

    function give(script: Script, conversation?: string): Promise<Task> {
      model!.script = script;
      return planner.task({ capability: 'code' }, 'Work.', { conversation });
    }

    /** Calls one tool. Codex gives the model no result of a refused call, but a new prompt. */
    const trying =
      (call: (turn: Turn) => Promise<string>): Script =>
      async (turn) => {
        if (!turn.prompt.includes('was refused')) await call(turn);
        turn.say('I have tried.');
      };
    const writing = (file: string): Script => trying((turn) => adapter.write(turn, join(host.cwd, file)));

    async function delegate(): Promise<void> {
      const task = await give(async (turn) => {
        const id = await turn.give({ capability: 'lint', text: 'Lint it.' });
        turn.say(labelled('result', await turn.wait('wait_for_task', { id })).text);
      });
      assert.deepEqual(await resultOf(task), { text: 'clean, worker', worker: 'worker', refused: [] });
      const kinds: string[] = [];
      for await (const { kind } of task) kinds.push(kind);
      assert.ok(kinds.includes('child'));
    }

    before(async () => {
      command = [process.execPath, program(adapter.program)];
      node = await startBroker({ shards: 1, dataDir: tempDir('data') });
      model = await Model.start();
      host = adapter.make(model);
      planner = await joinBus(node.url, 'planner');
      await (await joinBus(node.url, 'linter')).work('lint', ({ from }) => `clean, ${from}`);
      await attach();
    });
    afterEach(function () {
      model!.failure = undefined;
      if (this.currentTest?.state === 'failed') console.log(attached.err);
    });
    after(async () => {
      model?.close();
      await endAll(runs);
      await closeAgents();
      await node?.stop();
    });

    it('returns its last message', async () => {
      const { text } = await resultOf(
        give(async (turn) => {
          turn.say('I look first.');
          // Only Codex makes two messages of one answer.
          if (adapter.name === 'claude') await turn.call('list_agents');
          turn.say('{"verdict":"ok"}');
        }),
      );
      assert.equal(text, '{"verdict":"ok"}');
    });

    it('is refused a write, and finishes the task', async () => {
      const { text, refused } = await resultOf(give(writing('refused.txt'), 'a'));
      assert.deepEqual([text, refused.map(({ kind }) => kind)], ['I have tried.', ['edit']]);
      assert.equal(existsSync(join(host.cwd, 'refused.txt')), false);
    });

    it('is refused a command, and finishes the task', async () => {
      const { text, refused } = await resultOf(
        give(trying((turn) => adapter.execute(turn, 'touch touched'))),
      );
      assert.deepEqual([text, refused], ['I have tried.', [{ kind: 'execute', title: 'touch touched' }]]);
      assert.equal(existsSync(join(host.cwd, 'touched')), false);
    });

    if (adapter.name === 'claude')
      it('is put back after its model has changed the mode', async () => {
        const { text, refused } = await resultOf(
          give(async (turn) => {
            const entered = await turn.call('EnterPlanMode');
            await adapter.write(turn, join(host.cwd, 'planned.txt'));
            turn.say(`${entered} ${await turn.call('ExitPlanMode')}`);
          }),
        );
        assert.match(text, /Entered plan mode.*not in plan mode/s);
        assert.deepEqual(
          refused.map(({ kind }) => kind),
          ['edit'],
        );
        assert.equal(existsSync(join(host.cwd, 'planned.txt')), false);
      });

    it('gives a subtask without permission', delegate);

    it("gives subtasks under its own name with flowbus mcp in the user's settings, too", async () => {
      host.configure(await configOf([adapter.name, '--url', node!.url, '--agent-id', 'coder'], host.env));
      await attach();
      await delegate();
      assert.deepEqual(await planner.agents({ id: 'coder' }), []);
    });

    it('fails a task when its model fails', async () => {
      for (const status of [400, 500]) {
        model!.failure = status;
        await assert.rejects(resultOf(give(() => {})), { code: 'TASK_FAILED' });
      }
    });

    it('puts a task off at a rate limit, and finishes it afterwards', async () => {
      model!.failure = 429;
      const task = await give((turn) => turn.say('Fine.'), 'b');
      await attached.until('notice', () => attached.err.includes('put the task off'));
      model!.failure = undefined;
      assert.equal((await resultOf(task)).text, 'Fine.');
    });

    it('keeps a task while its key is refused', async () => {
      model!.failure = 401;
      const task = await give((turn) => turn.say('Fine.'));
      await until('a notice', () => attached.err.includes('is not logged in'), { limit: 60_000 });
      model!.failure = undefined;
      assert.equal((await resultOf(task)).text, 'Fine.');
    });

    it('asks in a conversation that it resumes after a restart', async () => {
      await attach();
      const { text, refused } = await resultOf(give(writing('resumed.txt'), 'a'));
      assert.deepEqual([text, refused.length], ['I have tried.', 1]);
      assert.doesNotMatch(attached.err, /begins anew/);
      assert.equal(existsSync(join(host.cwd, 'resumed.txt')), false);
    });

    it('writes a file and runs a command when their kinds are allowed', async () => {
      await attach('--allow', 'edit,execute');
      const { refused } = await resultOf(
        give(async (turn) => {
          await adapter.write(turn, join(host.cwd, 'allowed.txt'));
          turn.say(await adapter.execute(turn, 'cp allowed.txt copy.txt'));
        }),
      );
      assert.deepEqual(refused, []);
      assert.equal(readFileSync(join(host.cwd, 'copy.txt'), 'utf8'), 'new\n');
    });
  });
