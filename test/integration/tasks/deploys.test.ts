/**
 * Changes the code of durable tasks while they wait. The scenes of support/deploys.json also serve the Python client.
 *
 * A scene has one program for each deploy. Each ends with a question, or else the scene lists it under `stops` or `fails`,
 * and the next one gets a retry. The error of a stop must match `says`, and `paid` counts the calls of all deploys.
 *
 * A `text` is one call and a step, a `loop` is three calls and three tools, and the name that follows these words must get
 * an answer of its own, the same in every run. A `flaky` step fails once. A `slow` tool outlasts the patience of a stop.
 * `name` names a conversation, and `fields` go into its requests.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, RunningTask, Task, TaskContent, TaskHandler } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { type Account, ModelServer } from '../../support/model-server.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Run } from '../cli/run.js';

// biome-ignore lint/suspicious/noExplicitAny: the scenes and the answers of the model are JSON
type Json = any;

const { prompts, scenes } = JSON.parse(
  readFileSync(new URL('../../../../test/support/deploys.json', import.meta.url), 'utf8'),
);

/** The model of one task, and what its handler has done. */
class Stage {
  readonly model: Account;
  readonly tools: string[] = [];
  /** Each name with each answer that it has had. */
  readonly saved = new Set<string>();
  /** It answers its first request with 503. */
  readonly #unreliable: Account;
  readonly #failed = new Set<string>();

  constructor(server: ModelServer) {
    this.model = server.account();
    this.#unreliable = Object.assign(server.account(), { faults: [{ status: 503 }] });
  }

  async play(task: RunningTask, moves: Json[]): Promise<void> {
    for (const move of moves) {
      if (move.all) await Promise.all(move.all.map((branch: Json[]) => this.play(task, branch)));
      else if (move.step) await task.step(move.step, () => this.play(task, move.do));
      else if (move.try) await this.play(task, move.try).catch(() => this.play(task, move.else));
      else if (move.flaky) await task.step(move.flaky, () => this.#failOnce(move.flaky));
      else if (move.ask) await task.ask(move.ask, { timeout: move.timeout });
      else if (move.slow) await task.tool('slow', '', () => pause(3000, this.tools.push(move.slow)));
      else if (move.send) await task.tool('send', move.send, () => this.tools.push(move.send));
      else if (move.embed) await this.embed(task, move);
      else {
        const name = move.text ?? move.loop;
        const answer = await this.talk(task, move);
        if (move.tool) await task.tool('send', answer, () => this.tools.push(name));
        if (move.subtask)
          await (await task.subtask({ capability: 'check' }, `${move.subtask} ${answer}`)).result();
        await task.step(`save ${name}`, () => {});
        this.saved.add(`${name}=${answer}`);
      }
    }
  }

  #failOnce(step: string): void {
    if (this.#failed.has(step)) return;
    this.#failed.add(step);
    throw new Error('503');
  }

  async embed(task: RunningTask, { embed, name }: Json): Promise<void> {
    const init = { method: 'POST', body: JSON.stringify({ ...embed, input: 'Otters.' }) };
    await (await task.fetchWith({ name })(`${this.model.url}/embeddings`, init)).json();
  }

  async talk(task: RunningTask, move: Json): Promise<string> {
    const { loop, system, more = '', user = 'My parcel is broken.', path = 'chat/completions' } = move;
    const fetch = task.fetchWith({ name: move.name, byPosition: move.byPosition });
    const tools = loop && (move.tools ?? ['refund']).map((name: string) => ({ name }));
    const messages: Json[] = [{ role: 'user', content: user }];
    if (system) messages.unshift({ role: 'system', content: prompts[system] + more });
    for (;;) {
      const body = JSON.stringify({
        model: move.model ?? 'm',
        messages,
        tools,
        stream: move.stream,
        ...move.fields,
      });
      const { url } = move.down ? this.#unreliable : this.model;
      const response = await fetch(`${url}/${path}`, { method: 'POST', body });
      const text = await response.text();
      if (!response.ok) throw new Error(text);
      if (move.stream) return /^data: .*(final answer \w+)/m.exec(text)![1];
      const { choices, output } = JSON.parse(text);
      const calls = output?.filter((item: Json) => item.call_id) ?? choices[0].message.tool_calls ?? [];
      if (calls.length === 0) return /final answer \w+/.exec(text)![0];
      messages.push(...(output ?? [choices[0].message]));
      for (const call of calls) {
        const input = JSON.parse((call.function ?? call).arguments);
        const run = () => this.tools.push(`${loop} ${input.what}`);
        const id = move.noId ? undefined : call.id;
        await (move.byId
          ? task.step(id, run)
          : task.tool('refund', { ...move.input, ...input }, run, { id }));
        messages.push({ role: 'tool', content: 'Paid.' });
      }
    }
  }
}

describe('After a deploy', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let server: ModelServer;
  let agent: Agent;
  const handlers = new Map<string, TaskHandler>();
  const ends = new Map<string, Promise<Task>>();

  const submit = (id: string): Promise<Task> => agent.task({ capability: 'desk' }, '', { id });
  const rests = (task: Task): Promise<void> =>
    until(
      () => `a question or the end, while ${task.id} is ${task.state}`,
      async () => (await task.refresh()).endedAt !== null || Boolean(task.question && task.suspended),
    );

  async function run({ title, deploys, paid, stops = [], fails = [], says }: Json): Promise<Task> {
    const failures = [...stops, ...fails];
    const stage = new Stage(server);
    let task: Task | undefined;
    for (const [at, moves] of deploys.entries()) {
      handlers.set(title, async (task) => {
        await stage.play(task, moves);
        for (let n = 0; n <= at; n++) if (!failures.includes(n)) await task.ask(`Round ${n}?`);
      });
      await (task?.state === 'failed' ? task.retry() : task?.answer('yes'));
      task ??= await submit(title);
      if (fails.includes(at)) await assert.rejects(task.result());
      await rests(task);
      assert.equal(
        task.state,
        failures.includes(at) ? 'failed' : 'asking',
        `deploy ${at}: ${task.error?.message}`,
      );
      if (!task.error || fails.includes(at)) continue;
      await assert.rejects(task.result(), new RegExp(`REPLAY_DIVERGED: .*${says}`, 'i'));
    }
    assert.deepEqual(stage.tools, [...new Set(stage.tools)]);
    for (const part of [0, 1])
      assert.equal(new Set([...stage.saved].map((one) => one.split('=')[part])).size, stage.saved.size);
    assert.equal(stage.model.paid, paid);
    return task!;
  }

  before(async () => {
    [node, server] = await Promise.all([
      startBroker({ shards: 1, dataDir: tempDir('deploys') }),
      ModelServer.start(),
    ]);
    agent = (await join(node.url)).on('error', () => {}).on('warning', () => {});
    const options = { durable: true, suspendAfter: 0, concurrency: 50 };
    await agent.work('desk', (task) => handlers.get(task.id)!(task), options);
    await agent.work('check', (task) => assert.match(task.text(), /^ok/));
    // A stop takes two seconds, so the scenes run together.
    for (const scene of scenes) ends.set(scene.title, run(scene));
    await Promise.allSettled(ends.values());
  });
  after(async () => {
    await closeAgents();
    await Promise.all([server.close(), node.stop()]);
  });

  for (const { title } of scenes) it(title, () => ends.get(title));

  it('the timeline shows the answers that went by position, and each tool by its name', async () => {
    const { address } = await ends.get(
      scenes.find(({ title }: Json) => title.endsWith('by position')).title,
    )!;
    const show = new Run(['task', 'show', address, '--url', node.url]);
    assert.equal(await show.exit(), 0, show.err);
    assert.equal(show.out.match(/a changed request reused the answer of LLM call \d\n/g)?.length, 3);
    assert.equal(show.out.match(/ refund, /g)?.length, 3, show.out);
  });

  it('a mended prompt replaces the answer that has made the handler throw', async () => {
    const stage = new Stage(server);
    const answers: string[] = [];
    handlers.set('bad', async (task) => {
      answers.push(
        await stage.talk(task, { name: 'a', system: task.attempt === 1 ? 'digest' : 'longer digest' }),
      );
      if (task.attempt === 1) throw new Error('This is no JSON.');
    });
    const task = await submit('bad');
    await assert.rejects(task.result(), /no JSON/);
    await task.retry();
    await task.result();
    assert.notEqual(answers[0], answers[1]);
  });

  it('an edited call keeps its answer while the task waits for notes', async () => {
    const stage = new Stage(server);
    let system = 'digest';
    handlers.set('chat', async (task) => {
      for await (const note of task.notes) {
        if (note.text() === 'Bye.') return task.step('close', () => {});
        await stage.talk(task, { name: `reply to ${note.n}`, system, user: note.text() });
      }
    });
    const task = await submit('chat');
    for (const [paid, note] of ['Hello.', 'Where is it?'].entries()) {
      await task.send(note);
      await until(
        'the answer',
        async () => stage.model.paid > paid && (await task.refresh()).suspended?.for[0] === 'note',
      );
      system = 'longer digest';
    }
    await task.send('Bye.');
    await task.result();
    assert.equal(stage.model.paid, 2);
  });

  it('an edited call keeps its answer while a step behind it waits for a person', async () => {
    const stage = new Stage(server);
    handlers.set('inside', async (task) => {
      const isFirst = task.attempt === 1;
      await stage.talk(task, { name: 'a', system: isFirst ? 'digest' : 'longer digest' });
      return task.step('approve', async () => {
        const verdict = await task.ask('Send it?');
        return isFirst ? task.fail('As good as a crash.') : verdict;
      });
    });
    const task = await submit('inside');
    await until('the question', async () => (await task.refresh()).question !== null);
    await task.answer('yes');
    await assert.rejects(task.result(), /As good as a crash/);
    await task.retry();
    assert.deepEqual([(await task.result()).text(), stage.model.paid], ['yes', 1]);
  });

  it('a call that a crash has interrupted does not get the answer of its parallel look-alike', async () => {
    const stage = new Stage(server);
    const answers: string[] = [];
    handlers.set('swap', async (task) => {
      const model = `model ${task.attempt}`;
      const systems = task.attempt === 1 ? ['contra'] : ['pro', 'contra'];
      answers.push(
        ...(await Promise.all(systems.map((system) => stage.talk(task, { name: system, system, model })))),
      );
      await task.step('log', () => {});
      assert.ok(task.attempt > 1);
    });
    const task = await submit('swap');
    await assert.rejects(task.result());
    await task.retry();
    await task.result();
    assert.equal(answers.indexOf(answers[0], 1), 2);
  });

  it('the next attempt does not run a failed tool again whose error the model has acted on', async () => {
    const stage = new Stage(server);
    handlers.set('busy', async (task) => {
      const refund = () => task.tool('refund', 17, () => assert.ok(stage.tools.push('refund') > 1));
      await refund().catch(() => stage.talk(task, { user: 'It has failed.' }).then(refund));
      assert.ok(task.attempt > 1);
    });
    const task = await agent.task({ capability: 'desk' }, '', { id: 'busy', retry: { base: 1 } });
    await task.result();
    assert.deepEqual([stage.tools.length, task.attempts], [2, 2]);
  });

  it('unchanged code does not stop at the answers that its onQuestion has had', async () => {
    const stage = new Stage(server);
    handlers.set('child', async (task) => {
      await task.ask('One?');
      await task.sleep('pause', 500);
      await task.ask('Two?');
    });
    handlers.set('parent', async (task) => {
      const onQuestion = (question: TaskContent) =>
        stage.talk(task, { system: 'digest', user: question.text() });
      await (await task.subtask({ capability: 'desk' }, '', { id: 'child', onQuestion })).result();
    });
    await (await submit('parent')).result();
    assert.equal(stage.model.paid, 2);
  });

  it('unchanged code does not stop while a branch waits for a long timer of its own (long)', async () => {
    const stage = new Stage(server);
    handlers.set('timer', async (task) => {
      const late = pause(3000).then(() => stage.play(task, [{ loop: 'a', system: 'desk' }]));
      await task.sleep('start', 5000);
      await Promise.all([late, stage.play(task, [{ loop: 'b', system: 'desk', user: 'Order 19.' }])]);
    });
    const worker = await join(node.url);
    await worker.work('slow', handlers.get('timer')!, { durable: true, suspendAfter: 60_000 });
    const task = await agent.task({ capability: 'slow' }, '');
    await until('the first loop', () => stage.saved.size === 1);
    await worker.drain();
    await until('the end of the sleep', () => Date.now() > task.createdAt + 5000);
    await agent.work('slow', handlers.get('timer')!, { durable: true });
    await task.result();
    assert.equal(stage.model.paid, 6);
  });
});
