/** Suspended tasks with stored LLM answers, a sleep, a link and a clean-up, and schedules. They came with 0.2.0. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import { call } from '../integration/any-release.js';
import type { Member } from '../integration/member.js';
import type { Account } from '../support/model-server.js';
import { until } from '../support/until.js';
import { isAtLeast, type ReleaseName } from './releases.js';

/** The origin is part of a stored request, so it cannot be that of the mock, whose port changes. */
export const MODEL_URL = 'http://model.invalid/v1/chat/completions';
const STORED = 'You work at the support desk of a shop. Refund broken goods, and be brief.';
const EDITED = STORED.replace('brief', 'polite');
const REPORT = { capability: 'report' };
/** Later releases refuse this pattern and this time zone in a new schedule. */
const AMBIGUOUS = { cron: '0 12 * * ? *', timeZone: 'BST', waitForWorker: true };

interface Code {
  system: string;
  byPosition?: true;
}

export class Desk {
  readonly #release: ReleaseName;
  readonly #model: Account;
  readonly #agent: Agent;
  #refunds = 0;

  /** The agent needs the same name when it stores and when it finishes. */
  constructor(release: ReleaseName, model: Account, agent: Agent) {
    this.#release = release;
    this.#model = model;
    this.#agent = agent;
  }

  /** Resolves with the path of a link that can answer a task. */
  async store(): Promise<string> {
    for (const name of ['unchanged', 'edited', 'abandoned']) {
      await this.#deploy(name, { system: STORED });
      await untilSuspended(await this.#task(name));
    }
    await this.#serveNaps();
    await untilSuspended(await this.#task('nap'));
    await this.#agent.schedule('daily', REPORT, 'figures', { every: 86_400_000, waitForWorker: true });
    if (this.#release === '0.2.0') await this.#agent.schedule('ambiguous', REPORT, 'x', AMBIGUOUS);
    return new URL(await (await this.#task('unchanged')).share({ answer: true })).pathname;
  }

  async finish(node: Member, link: string): Promise<void> {
    const agent = this.#agent;
    await this.#deploy('unchanged', { system: STORED });
    const unchanged = await this.#task('unchanged');
    let question = 0;
    for await (const { kind, n } of unchanged) {
      question = n;
      if (kind === 'question') break;
    }
    await call(node, `${link}/answer?question=${question}`, { method: 'POST', body: 'yes' });
    assert.equal((await unchanged.result()).text(), 'yes');

    const work = await this.#deploy('edited', { system: EDITED });
    const edited = await this.#task('edited');
    await edited.answer('yes');
    await assert.rejects(edited.result(), /REPLAY_DIVERGED/);
    await work.stop();
    // The answers of 0.2.0 do not name their step, so none goes by its position.
    await this.#deploy(
      'edited',
      this.#release === '0.2.0' ? { system: STORED } : { system: EDITED, byPosition: true },
    );
    await edited.retry();
    await edited.result();
    // Only the last loop of each task is new. It takes three answers and three tools.
    assert.deepEqual([this.#model.paid, this.#refunds], [6, 6]);

    await this.#serveNaps();
    assert.equal((await (await this.#task('nap')).result()).text(), 'awake');

    const reports: string[] = [];
    await agent.work('report', (task) => void reports.push(task.text()));
    await (await agent.schedules()).find(({ name }) => name === 'daily')!.run();
    await (await this.#task('abandoned')).cancel();
    const expected = isAtLeast(this.#release, '0.3.0') ? ['clean-up', 'figures'] : ['figures'];
    await until('the reports', () => reports.length >= expected.length);
    assert.deepEqual(reports.sort(), expected);
    if (this.#release === '0.2.0') await agent.schedule('ambiguous', REPORT, 'x', AMBIGUOUS);
  }

  /** Submits the task, or finds it by its id. */
  #task(name: string): Promise<Task> {
    return this.#agent.task({ capability: name }, '', { id: name, waitForWorker: true });
  }

  #serveNaps() {
    const nap = (task: RunningTask) => task.sleep('nap', 300_000).then(() => 'awake');
    return this.#agent.work('nap', nap, { durable: true, suspendAfter: 0 });
  }

  #deploy(capability: string, code: Code) {
    const handler = async (task: RunningTask): Promise<unknown> => {
      if (isAtLeast(this.#release, '0.3.0')) await task.onCancel(REPORT, 'clean-up');
      await task.step('inner', () => this.#loop(task, { system: 'Look it up.' }));
      await this.#loop(task, code);
      const answer = await task.ask('Go on?');
      await this.#loop(task, { system: 'Close the case.' });
      return answer;
    };
    return this.#agent.work(capability, handler, { durable: true, suspendAfter: 0 });
  }

  async #loop(task: RunningTask, { system, ...options }: Code): Promise<void> {
    const ask = task.fetchWith({
      ...options,
      fetch: (_, init) => fetch(`${this.#model.url}/chat/completions`, init),
    });
    const refund = (): number => ++this.#refunds;
    const messages: object[] = [{ role: 'system', content: system }];
    for (;;) {
      const body = JSON.stringify({ model: 'm', messages, tools: [{ name: 'refund' }] });
      const { message } = (await (await ask(MODEL_URL, { method: 'POST', body })).json()).choices[0];
      if (!message.tool_calls) return;
      messages.push(message);
      for (const { id, function: input } of message.tool_calls) {
        const result = isAtLeast(this.#release, '0.3.0')
          ? task.tool('refund', input, refund, { id })
          : task.step(id, refund);
        messages.push({ role: 'tool', content: await result });
      }
    }
  }
}

export const untilSuspended = (task: Task): Promise<void> =>
  until(`the suspension of ${task.id}`, async () => (await task.refresh()).suspended !== undefined);
