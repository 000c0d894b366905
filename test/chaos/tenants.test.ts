/** The limits of tenants, promises and a named budget at once on three nodes, while the node that keeps them all is killed. */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import { BUDGETS_MAILBOX } from '../../shards/live/control/queries/budgets.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { until } from '../support/until.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const NODES = ['a', 'b', 'c'];
const VICTIM = heaviest(BUDGETS_MAILBOX, NODES);
const LIMITS: Record<string, number> = { free: 1, team: 2, large: 4 };
const ORDERS = Object.keys(LIMITS).flatMap((tenant) => Array.from({ length: 24 }, (_, n) => ({ tenant, n })));

const BURST = 40;
const BUDGET = { name: 'large/2027-01', tokens: 12_500 };
/** A call is estimated at a little over its `max_tokens`, and uses `ERROR` more than those. */
const MAX_TOKENS = 1000;
const ERROR = 200;

/** Holds up the handlers that pass it while it is closed, so that the kill finds them at work. */
class Gate {
  waiting = 0;
  #closed: PromiseWithResolvers<void> | undefined;

  close(): void {
    this.#closed = Promise.withResolvers();
  }

  open(): void {
    this.#closed?.resolve();
  }

  async pass(): Promise<void> {
    this.waiting++;
    await this.#closed?.promise;
    this.waiting--;
  }
}

/** Each order works, waits for its payment, and works again. */
class Orders {
  readonly gate = new Gate();
  readonly peaks: Record<string, number> = {};
  readonly #running: Record<string, number> = {};

  readonly handle = async (task: RunningTask): Promise<unknown> => {
    if (task.tenant === 'probe') return;
    await task.step('reserve', () => this.#work(task.tenant!));
    const payment = await task.promise(`paid/${task.data}`);
    await task.step('ship', () => this.#work(task.tenant!));
    return payment;
  };

  async #work(tenant: string): Promise<void> {
    this.#running[tenant] = (this.#running[tenant] ?? 0) + 1;
    this.peaks[tenant] = Math.max(this.peaks[tenant] ?? 0, this.#running[tenant]);
    await Promise.all([this.gate.pass(), sleep(20)]);
    this.#running[tenant]--;
  }
}

class Model {
  readonly gate = new Gate();
  paid = 0;

  readonly handle = async (task: RunningTask): Promise<void> => {
    const fetch = async (): Promise<Response> => {
      // The first calls are counted before the kill, and the next hold their reservations through it.
      if (++this.paid > 3) await this.gate.pass();
      const usage = { input_tokens: 0, output_tokens: MAX_TOKENS + ERROR };
      return Response.json({ type: 'message', role: 'assistant', model: 'm', content: [], usage });
    };
    const body = JSON.stringify({ model: 'm', max_tokens: MAX_TOKENS, messages: [] });
    const response = await task.fetchWith({ fetch })('http://127.0.0.1/v1/messages', {
      method: 'POST',
      body,
    });
    const text = await response.text();
    if (!response.ok) throw new Error(text);
  };
}

describe('Tenants on three nodes', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(NODES);
  before(() => cluster.start(['--shards=1']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('keep their limits, their promises and their budget when the home of all three is killed', async () => {
    const [order, reply] = cluster
      .capabilities()
      .filter((capability) => heaviest(`capability:${capability}`, NODES) === VICTIM)
      .map((capability) => ({ capability }));
    const survivors = cluster.members.filter(({ name }) => name !== VICTIM);
    const connect = async (url: string, agentId: string): Promise<Agent> =>
      (await join(url, { agentId })).on('error', () => {});
    const [orders, model] = [new Orders(), new Model()];
    // Together the workers have many more slots than the tenants may use.
    for (const { name, url } of survivors) {
      const worker = await connect(url, `worker-${name}`);
      await worker.work(order.capability, orders.handle, { durable: true, concurrency: 20, suspendAfter: 0 });
      await worker.work(reply.capability, model.handle, { durable: true, concurrency: 20 });
    }
    const web = await connect(survivors[0].url, 'web');
    // All tenants have the same numbers, so a value that reached another tenant would give a wrong result.
    const pay = (group: number): Promise<unknown> =>
      Promise.all(
        ORDERS.filter(({ n }) => n % 4 === group).map(({ tenant, n }) =>
          web.resolve(order, `paid/${n}`, `${tenant}/${n}`, { tenant }),
        ),
      );
    const submit = (isWanted: (n: number) => boolean): Promise<Task[]> =>
      Promise.all(
        ORDERS.filter(({ n }) => isWanted(n)).map(({ tenant, n }) =>
          web.task(order, n, { id: `${tenant}/${n}`, tenant, tenantConcurrency: LIMITS[tenant] }),
        ),
      );

    // Payments come before their tasks, while those wait, during the takeover, and after it.
    await pay(0);
    const first = await submit((n) => n < 12);
    await until('the first orders', async () => (await web.tasks({ to: order })).counts.done === 9, PATIENT);
    orders.gate.close();
    model.gate.close();
    const second = await submit((n) => n >= 12);
    const burst = await Promise.all(
      Array.from({ length: BURST }, () => web.task(reply, '', { tenant: 'large', budget: BUDGET })),
    );
    await cluster.untilWhole(3);
    await until('work at each limit', () => orders.gate.waiting >= 7 && model.gate.waiting > 0, PATIENT);
    await pay(1);

    await cluster.member(VICTIM).kill();
    await pay(2);
    // The new home has taken these too, and must begin none while the gate holds the places.
    const late = await Promise.all(
      Object.keys(LIMITS).map((tenant) =>
        web.task(order, 0, { id: `${tenant}/0/late`, tenant, tenantConcurrency: LIMITS[tenant] }),
      ),
    );
    // These take turns with the tenants' tasks, so one of those would begin before the last ends.
    for (let i = 0; i < 3; i++) await (await web.task(order, 0, { tenant: 'probe' })).result();
    orders.gate.open();
    model.gate.open();
    await pay(3);

    for (const task of [...first, ...second, ...late])
      assert.equal((await task.result()).data, task.id.replace('/late', ''));
    assert.deepEqual(orders.peaks, LIMITS);

    await Promise.allSettled(burst.map((task) => task.result()));
    const outcomes = burst.map(({ state, error }) => error?.cause ?? state).toSorted();
    assert.deepEqual(outcomes, [
      ...Array(BURST - model.paid).fill('budget'),
      ...Array(model.paid).fill('done'),
    ]);
    const used = model.paid * (MAX_TOKENS + ERROR);
    await until(`${used} used tokens`, async () => (await web.budget(BUDGET.name))!.used === used);
    assert.ok(used > BUDGET.tokens && used - BUDGET.tokens <= model.paid * ERROR, `${used} tokens`);
  });
});
