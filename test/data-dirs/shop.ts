/** Promises, named budgets, limits of tenants, edited and deleted turns, and their checkpoints. They came with 0.5.0. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task, TaskOptions } from '../../lib/client/index.js';
import { call } from '../integration/any-release.js';
import type { Member } from '../integration/member.js';
import type { Account } from '../support/model-server.js';
import { until } from '../support/until.js';
import { MODEL_URL, untilSuspended } from './desk.js';

const ORDER = { capability: 'order' };
const CHAT = { capability: 'chat' };
const PACK = { capability: 'pack' };
const TENANT = 'initech';
const BUDGET = { name: 'initech/2020-01', tokens: 1_000_000 };

/** The state that the old broker and its worker reported. */
export interface ShopNotes {
  readonly budget: unknown;
  readonly turns: unknown;
  /** The values that the open order's handler had stored before it waited. */
  readonly past: unknown;
}

export class Shop {
  readonly #model: Account;
  readonly #agent: Agent;
  #past: unknown;
  #charges = 0;

  /** The agent needs the same name when it stores and when it finishes. */
  constructor(model: Account, agent: Agent) {
    this.#model = model;
    this.#agent = agent;
  }

  async store(node: Member): Promise<ShopNotes> {
    const agent = this.#agent;
    await this.#serveOrders('Greet the customer.');
    await agent.resolve(ORDER, 'shipped', 'by rail', { tenant: TENANT });
    await agent.resolve(ORDER, 'paid', 'by another tenant', { tenant: 'hooli' });
    await untilSuspended(await this.#order());

    await this.#serveChat();
    await (await this.#turn('hello')).result();
    const regretted = await this.#turn('regretted');
    await regretted.result();
    await (await this.#turn('mistyped')).result();
    await (await this.#turn('edited', { after: 'regretted' })).result();
    await call(node, `/v1/tasks/${encodeURIComponent(regretted.address)}`, { method: 'DELETE' });
    await untilSuspended(await this.#turn('open'));

    for (const id of ['box 1', 'box 2']) await this.#submit(PACK, id, { tenantConcurrency: 1 });
    await this.#label(2);
    return { ...(await this.#read()), past: this.#past };
  }

  async assertUnchanged({ budget, turns }: ShopNotes): Promise<void> {
    assert.deepEqual(await this.#read(), { budget, turns });
  }

  async finish({ past }: ShopNotes): Promise<void> {
    const agent = this.#agent;
    const usedBefore = (await agent.budget(BUDGET.name))!.used;
    await this.#serveOrders('Greet the customer warmly.');
    await agent.resolve(ORDER, 'paid', 'by card', { tenant: TENANT });
    assert.deepEqual((await (await this.#order()).result()).json(), [past, 'by card', 'by rail']);
    // Only the call after the wait is new.
    assert.deepEqual([this.#model.paid, this.#charges], [1, 0]);
    assert.ok((await agent.budget(BUDGET.name))!.used > usedBefore);

    await this.#serveChat();
    await agent.resolve(CHAT, 'typed', 'yes', { allTenants: true });
    assert.deepEqual((await (await this.#turn('open')).result()).json(), [['hello', 'edited'], ['deleted']]);

    await assert.rejects((await this.#label(1)).result(), { code: 'TASK_CANCELLED' });
    const packed: string[] = [];
    const { promise: isFree, resolve: free } = Promise.withResolvers<void>();
    const pack = async (task: RunningTask): Promise<void> => {
      packed.push(task.id);
      await isFree;
    };
    await agent.work(PACK.capability, pack, { concurrency: 4 });
    await until('the tasks that may run', () => packed.length >= 2);
    const second = await this.#submit(PACK, 'box 2', { tenantConcurrency: 1 });
    assert.deepEqual([packed.sort(), (await second.refresh()).state], [['box 1', 'label 2'], 'waiting']);
    free();
    await second.result();
  }

  async #read(): Promise<Omit<ShopNotes, 'past'>> {
    const turns = await this.#agent.turns(CHAT, 'help', { tenant: TENANT });
    const texts = turns.map(({ id, input, result }) => [id, input, result]);
    const budget = await this.#agent.budget(BUDGET.name);
    return JSON.parse(JSON.stringify({ budget, turns: { texts, gaps: turns.gaps } }));
  }

  /** Submits the task, or finds it by its id. */
  #submit(to: { capability: string }, id: string, more: TaskOptions): Promise<Task> {
    return this.#agent.task(to, id, { id, tenant: TENANT, waitForWorker: true, ...more });
  }

  #order(): Promise<Task> {
    return this.#submit(ORDER, 'order', { budget: BUDGET });
  }

  #turn(id: string, more: TaskOptions = {}): Promise<Task> {
    return this.#submit(CHAT, id, { conversation: 'help', ...more });
  }

  #label(order: number): Promise<Task> {
    return this.#submit(PACK, `label ${order}`, { key: 'label', replace: { order } });
  }

  #serveChat() {
    const reply = async (task: RunningTask): Promise<unknown> => {
      const turns = await task.turns();
      if (task.id === 'open') await task.promise('typed');
      return [turns.map(({ id }) => id), turns.gaps ?? []];
    };
    return this.#agent.work(CHAT.capability, reply, { durable: true, suspendAfter: 0 });
  }

  #serveOrders(prompt: string) {
    const charge = (): never => {
      this.#charges++;
      throw new RangeError('No credit.');
    };
    const handler = async (task: RunningTask): Promise<unknown> => {
      const now = await task.now();
      const refusal = await task
        .step('charge', charge)
        .catch(({ name, message }: Error) => `${name}: ${message}`);
      const late = await task.promise('coupon', { timeout: 1 }).catch(({ code }) => code);
      const past = [now, refusal, late, await this.#ask(task, 'greeting', prompt)];
      this.#past = past;
      const values = [await task.promise('paid'), await task.promise('shipped')];
      await this.#ask(task, 'farewell', 'Say goodbye.');
      return [past, ...values];
    };
    return this.#agent.work(ORDER.capability, handler, { durable: true, suspendAfter: 0 });
  }

  async #ask(task: RunningTask, name: string, content: string): Promise<unknown> {
    const ask = task.fetchWith({
      name,
      fetch: (_, init) => fetch(`${this.#model.url}/chat/completions`, init),
    });
    const body = JSON.stringify({ model: 'm', messages: [{ role: 'user', content }] });
    return (await (await ask(MODEL_URL, { method: 'POST', body })).json()).choices[0].message;
  }
}
