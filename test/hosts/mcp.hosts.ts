/** Gemini CLI, Codex and Claude Code as hosts of `flowbus mcp`. Each has just the settings that `--config` prints. */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { startBroker } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { startSecured, tokenFor } from '../integration/security/secured.js';
import { read } from '../manual/project.js';
import { tempDir } from '../support/temp-dir.js';
import { labelled, Model, type Script, type Turn } from './model.js';
import { claude, codex, configOf, gemini, run } from './programs.js';

const HOSTS = {
  // Nobody sits at the terminal to allow each call.
  gemini: { make: gemini, headless: ['--approval-mode', 'yolo', '--prompt'] },
  codex: { make: codex, headless: ['exec', '--skip-git-repo-check'] },
  claude: { make: claude, headless: ['--allowedTools', 'mcp__flowbus', '--print'] },
};

async function untilOnline(turn: Turn, name: string): Promise<void> {
  // A model has no other way to pause than a tool that waits.
  while (!(await turn.call('list_agents', { name })).includes(`agent "${name}"`))
    await turn.call('read_messages', { seconds: 1 });
}

describe('Gemini CLI, Codex and Claude Code, as hosts of flowbus mcp', () => {
  const runs: Run[] = [];
  const models: Model[] = [];
  let node: RunningNode;

  /** Configures a host, lets it play one turn, and resolves with what it prints. */
  async function play(
    name: keyof typeof HOSTS,
    flags: string[],
    script: Script,
    { token, args = [] }: { token?: string; args?: string[] } = {},
  ): Promise<string> {
    const model = await Model.start();
    models.push(model);
    model.script = async (turn) => {
      // On a busy machine, Claude Code begins the turn before the server is up.
      while (
        turn.tools.includes('WaitForMcpServers') &&
        !turn.tools.some((tool) => tool.endsWith('list_agents'))
      )
        await turn.call('WaitForMcpServers');
      await script(turn);
    };
    const { make, headless } = HOSTS[name];
    const host = make(model);
    const env = { ...host.env, FLOWBUS_TOKEN: token };
    host.configure(await configOf([name, ...flags], { ...env, FLOWBUS_URL: node.url }));
    const window = run([...host.command, ...args, ...headless, 'Work with the other agent.'], {
      ...host,
      env,
    });
    runs.push(window);
    assert.equal(await window.exit(), 0, window.err);
    return window.out.trim();
  }

  afterEach(async () => {
    await endAll(runs.splice(0));
    for (const model of models.splice(0)) model.close();
    await node.stop();
  });

  it('give each other a task, a question and a message, each under the name of its token', async () => {
    node = await startSecured({ shards: 1, dataDir: tempDir('data') });
    const [word, ending] = [randomUUID(), randomUUID()];
    const ann: Script = async (turn) => {
      const id = await turn.give({ capability: 'shout', text: word, wait_for_worker: true });
      const question = labelled('question', await turn.wait('wait_for_task', { id }));
      await turn.call('answer_question', { id, text: ending });
      const result = labelled('result', await turn.wait('wait_for_task', { id }));
      const task = labelled('task', await turn.wait('take_task'));
      await turn.call('finish_task', { text: `${task.text.length} characters` });
      const message = labelled('message', await turn.wait('read_messages'));
      turn.say(JSON.stringify({ question, result, message }));
    };
    const bob: Script = async (turn) => {
      const task = labelled('task', await turn.wait('take_task'));
      const answer = labelled('answer', await turn.wait('ask_back', { text: 'Which ending?' }));
      await turn.call('finish_task', { text: task.text.toUpperCase() + answer.text });
      const id = await turn.give({ agent: task.from, text: task.text });
      const result = labelled('result', await turn.wait('wait_for_task', { id }));
      await turn.call('send_message', { agent: result.from, text: `Thanks for ${result.text}.` });
      turn.say(JSON.stringify(result));
    };
    const [ofAnn, ofBob] = await Promise.all([
      play('gemini', [], ann, { token: await tokenFor('ann') }),
      play('codex', ['--capability', 'shout'], bob, { token: await tokenFor('bob') }),
    ]);
    assert.equal(ofBob, JSON.stringify({ from: 'ann', text: '36 characters' }));
    assert.deepEqual(JSON.parse(ofAnn), {
      question: { from: 'bob', text: 'Which ending?' },
      result: { from: 'bob', text: word.toUpperCase() + ending },
      message: { from: 'bob', text: 'Thanks for 36 characters.' },
    });
  });

  it('keeps Claude Code on a revision of MCP that has channels', async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('data') });
    const log = `${tempDir('log')}/debug`;
    const args = ['--debug-file', log];
    const script: Script = async (turn) => turn.say(await turn.call('list_agents'));
    assert.match(await play('claude', [], script, { args }), /You are "/);
    // Waking itself cannot be tested: without its vendor's servers, Claude Code turns channels off.
    assert.match(readFileSync(log, 'utf8'), /"negotiatedProtocolVersion":"2025-/);
  });

  for (const coder of ['codex', 'claude'] as const)
    it(`are connected by the commands of the manual's first section, with ${coder} as the coder`, async () => {
      node = await startBroker({ shards: 1, dataDir: tempDir('data') });
      const flagsOf = (name: string): string[] =>
        new RegExp(`^npx flowbus mcp --config ${name} (.+?) +[>#]`, 'm')
          .exec(read('docs/guides/agents.md'))?.[1]
          .split(' ') ?? assert.fail(`The manual has no command for ${name}.`);
      const change = randomUUID();
      const [ofCoder] = await Promise.all([
        play(coder, flagsOf(coder), async (turn) => {
          await untilOnline(turn, 'reviewer');
          const id = await turn.give({ agent: 'reviewer', text: change, wait_for_worker: true });
          const { from, text } = labelled('result', await turn.wait('wait_for_task', { id }));
          turn.say(`${from}: ${text}`);
        }),
        play('gemini', flagsOf('gemini'), async (turn) => {
          const { from, text } = labelled('task', await turn.wait('take_task'));
          turn.say(await turn.call('finish_task', { text: `${text} of ${from} is fine.` }));
        }),
      ]);
      assert.equal(ofCoder, `reviewer: ${change} of coder is fine.`);
    });
});
