/** The load of an upgrade, from agents of the last release: tasks, jobs, a schedule, promises, a budget and live messages. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, RunningTask, Subscription } from '../../lib/client/index.js';
import { PATIENT } from '../chaos/proxied-cluster.js';
import { ALL_KINDS, TaskLoad } from '../chaos/task-load.js';
import { TODAY } from '../integration/any-release.js';
import type { Member } from '../integration/member.js';
import { CALL_TOKENS, PaidModel } from '../support/paid-model.js';
import { until } from '../support/until.js';
import { assertSame, LARGE, reversed } from './cargo.js';
import type { OldCluster } from './old-cluster.js';

const BURST = 500;
/** Milliseconds between jobs, and between orders. Without a pause they would take all processor time from the nodes. */
const PACE = 25;
const ORDER = { capability: 'order' };
const BUDGET = { name: 'acme/2027-01', tokens: 1_000_000_000 };

export class Traffic {
  readonly #cluster: OldCluster;
  readonly #targets: { plain: string; durable: string }[];
  readonly #tasks: TaskLoad;
  readonly #model = new PaidModel();
  readonly #talkers = new Map<Agent, Subscription>();
  readonly #away = new Set<Agent>();
  /** The live messages of the latest burst, by sender and receiver. */
  readonly #heard = new Map<string, number[]>();
  readonly #doneJobs = new Set<string>();
  readonly #counts = { jobs: 0, orders: 0, ticks: 0 };
  #asker!: Agent;
  #boss!: Agent;
  #running: Promise<unknown> = Promise.resolve();
  #isOver = false;

  constructor(cluster: OldCluster) {
    this.#cluster = cluster;
    this.#targets = cluster.nodes.map((home, i) => {
      const [plain, durable] = cluster.capabilitiesOn(home, cluster.nodes.at(i - 1)!);
      return { plain, durable };
    });
    this.#tasks = new TaskLoad(this.#targets);
  }

  async start(): Promise<void> {
    const { nodes } = this.#cluster;
    const worker = await this.#cluster.join('worker', nodes);
    this.#asker = await this.#cluster.join('asker', nodes.toReversed());
    this.#boss = await this.#cluster.join('boss', nodes);
    for (const node of nodes) await this.addTalker(node);

    await this.#tasks.serve(worker);
    const order = async (task: RunningTask): Promise<unknown> => {
      await this.#model.call(task);
      return task.promise(`paid/${task.id}`);
    };
    await worker.work(ORDER.capability, order, { durable: true, suspendAfter: 0, maxAttempts: 20 });
    await worker.work('tick', () => void this.#counts.ticks++);
    await this.#boss.schedule('ticks', { capability: 'tick' }, '', { every: 1000 });
    // The jobs of the group `night` wait until the end.
    await (await worker.subscribe('job.*', () => {}, { group: 'night' })).unsubscribe();
    await worker.subscribe('job.*', (job) => void this.#doneJobs.add(job.text()), { group: 'day' });
    const [, [far]] = this.#talkers;
    const { promise: isKept, resolve } = Promise.withResolvers();
    await (await far.subscribe('state.*', resolve)).everywhere();
    this.#boss.publish('state.door', 'open', { retain: true });
    await isKept;

    this.#running = Promise.all([
      this.#tasks.run(this.#asker, ALL_KINDS, 4, () => this.#isOver),
      this.#sendJobs(),
      this.#sendOrders(),
    ]);
    // `assertWorkGoesOn` and `finish` report a failure.
    this.#running.catch(() => {});
    await this.assertGoesOn();
  }

  /** Adds an agent that stays on this node, and exchanges live messages with all others. */
  async addTalker(node: Member, release?: typeof TODAY): Promise<void> {
    const agent = await this.#cluster.join('talker', [node], release);
    agent.on('disconnect', () => this.#away.add(agent)).on('reconnect', () => this.#away.delete(agent));
    agent.on('message', (request) => reversed(request.payload));
    const subscription = await agent.subscribe('talk.*', (message) => {
      this.#heard.getOrInsert(`${message.from} to ${agent.agentId}`, []).push(message.json<number>());
    });
    this.#talkers.set(agent, subscription);
  }

  /** Tasks that are open during `fault` may take further attempts. */
  during(fault: () => Promise<void>): Promise<void> {
    return this.#tasks.during(fault);
  }

  /** The stored work must advance, and live messages and large payloads must pass between all nodes. */
  async assertGoesOn(): Promise<void> {
    await Promise.all([this.assertWorkGoesOn(), this.#talk()]);
  }

  /** Each kind of stored work must advance. This holds also while a node is dead. */
  async assertWorkGoesOn(): Promise<void> {
    const progress = (): Record<string, number> => ({ ...this.#counts, tasks: this.#tasks.done });
    const before = progress();
    const least: Record<string, number> = { tasks: 50, jobs: 10, orders: 3, ticks: 1 };
    const further = until(
      () => `further work: ${JSON.stringify([before, progress()])}`,
      () => this.#isOver || Object.entries(progress()).every(([kind, n]) => n >= before[kind] + least[kind]),
      PATIENT,
    );
    await Promise.race([this.#running, further]);
  }

  /** Ends the load without a verdict. */
  abandon(): void {
    this.#isOver = true;
  }

  /** Ends the load. No task may run again, and all that was confirmed must be there for today's SDK. */
  async finish(): Promise<void> {
    this.#isOver = true;
    await this.#running;
    await this.#tasks.check(this.#asker);

    const { jobs, orders } = this.#counts;
    // A fault can repeat a call whose answer was not stored yet.
    const calls = (await this.#boss.budget(BUDGET.name))!.used / CALL_TOKENS;
    assert.ok(calls >= orders && calls <= this.#model.paid, `${calls} calls for ${orders} orders`);

    const newcomer = await this.#cluster.join('newcomer', this.#cluster.nodes, TODAY);
    const [late, doors] = [new Set<string>(), [] as string[]];
    await newcomer.subscribe('job.*', (job) => void late.add(job.text()), { group: 'night' });
    await newcomer.subscribe('state.*', (message) => void doors.push(message.text()));
    await until(
      () => `${jobs} jobs for both groups, not ${this.#doneJobs.size} and ${late.size}`,
      () => this.#doneJobs.size === jobs && late.size === jobs,
    );
    await until('the last value', () => doors.length > 0);
    assert.deepEqual(doors, ['open']);
  }

  async #sendJobs(): Promise<void> {
    for (; !this.#isOver; this.#counts.jobs++) {
      const id = `job-${this.#counts.jobs}`;
      await persist(() => this.#boss.publish('job.new', id, { assured: true, messageId: id }));
      await pause(PACE);
    }
  }

  /** Each order pays for an LLM call, and waits for a promise. Every second value comes before its task. */
  async #sendOrders(): Promise<void> {
    for (; !this.#isOver; this.#counts.orders++) {
      const id = `order-${this.#counts.orders}`;
      const pay = () => persist(() => this.#boss.resolve(ORDER, `paid/${id}`, id));
      const isEarly = this.#counts.orders % 2 === 0;
      if (isEarly) await pay();
      const task = await this.#boss.task(ORDER, '', { id, budget: BUDGET, retry: true, waitForWorker: true });
      if (!isEarly) {
        for await (const { kind } of task) if (kind === 'suspended') break;
        await pay();
      }
      assert.equal((await task.result()).text(), id);
      await pause(PACE);
    }
  }

  async #talk(): Promise<void> {
    const agents = [...this.#talkers.keys()];
    // The directory lists an agent before its subscription is back, and other nodes learn of that later still.
    await until('the reconnects', () => this.#away.size === 0);
    await Promise.all(this.#talkers.values().map((subscription) => subscription.everywhere()));
    this.#heard.clear();
    const numbers = Array.from({ length: BURST }, (_, n) => n);
    for (const agent of agents)
      for (const n of numbers) if (!agent.publish(`talk.${agent.agentId}`, n)) await agent.drained();
    for (const [i, agent] of agents.entries()) {
      for (const key of agents.map(({ agentId }) => `${agentId} to ${agent.agentId}`)) {
        await until(`the messages from ${key}`, () => (this.#heard.get(key)?.length ?? 0) >= BURST);
        assert.deepEqual(this.#heard.get(key), numbers, key);
      }
      const reply = await agent.request(agents.at(i - 1)!.agentId, LARGE);
      assertSame(reply.payload, reversed(LARGE), 'a large reply');
    }
    await Promise.all(agents.slice(0, this.#cluster.nodes.length).map((agent) => this.#askLarge(agent)));
  }

  /** Sends a large input to a mailbox of each node. The result repeats that input. */
  async #askLarge(asker: Agent): Promise<void> {
    for (const { plain } of this.#targets) {
      const input = { kind: 'plain', pad: randomBytes(100_000).toString('hex') };
      const task = await asker.task({ capability: plain }, input, { waitForWorker: true });
      const { echo } = (await task.result()).json<{ echo: { input: string } }>();
      assert.ok(echo.input === JSON.stringify(input), `a large task of ${asker.agentId} has changed`);
    }
  }
}

/** Repeats a call that is refused while a node is away. */
async function persist(store: () => Promise<unknown>): Promise<void> {
  const isStored = (): Promise<boolean> =>
    store().then(
      () => true,
      (error) => (error.retriable ? false : Promise.reject(error)),
    );
  await until('a confirmation', isStored, PATIENT);
}
