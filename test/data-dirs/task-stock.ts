/** Tasks in every state. One release stores them, and another must show them unchanged and bring them to their ends. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task, TaskOptions } from '../../lib/client/index.js';
import { hasEnded, type TaskEvent, type TaskRecord } from '../../lib/wire/task.js';
import { assertEcho, echoOf, listOf, type Target } from '../chaos/task-load.js';
import { call } from '../integration/any-release.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';

/** Nobody serves `idle` until the tasks go on. */
export interface StockTarget extends Target {
  readonly idle: string;
}

/** What the HTTP API tells of a task. */
interface Story {
  readonly task: TaskRecord;
  readonly steps: readonly TaskEvent<unknown>[];
}

/** The state of a stock as JSON, from which another process can go on. */
export interface StockNotes {
  readonly submitted: [string, { capability: string; input: string }][];
  readonly stories: [string, Story][];
  readonly calls: string[];
  readonly drafts: string[];
}

const LARGE = 'large '.repeat(40_000);
const LABELS = { user: 'ü-17' };
/** These tasks have a handler that runs while the release changes. */
const RUNNING = ['running', 'asking'];

export class TaskStock {
  readonly #target: StockTarget;
  /** False for the first release with tasks, which has no durable handlers, labels or tenants. */
  readonly #isDurable: boolean;
  readonly #submitted: Map<string, { capability: string; input: string }>;
  /** The tasks as they were stored, with subtasks, by id. */
  #stories: Map<string, Story>;
  /** The ids of the tasks for each call of a handler, and for each call of a durable step. */
  readonly #calls: string[];
  readonly #drafts: string[];
  #release = (): void => {};
  readonly #released = new Promise<void>((resolve) => {
    this.#release = resolve;
  });
  #isMended = false;

  constructor(target: StockTarget, isDurable = true, notes?: StockNotes) {
    this.#target = target;
    this.#isDurable = isDurable;
    this.#submitted = new Map(notes?.submitted);
    this.#stories = new Map(notes?.stories);
    this.#calls = notes?.calls ?? [];
    this.#drafts = notes?.drafts ?? [];
  }

  get notes(): StockNotes {
    return {
      submitted: [...this.#submitted],
      stories: [...this.#stories],
      calls: this.#calls,
      drafts: this.#drafts,
    };
  }

  /** The number of remembered tasks that have ended. */
  get ended(): number {
    return [...this.#stories.values()].filter(({ task }) => hasEnded(task.state)).length;
  }

  /** The first release with tasks has another name for `concurrency`, which `slots` can give. */
  async serve(worker: Agent, slots: object = { concurrency: 16 }): Promise<void> {
    const handle = (task: RunningTask) => this.#handle(task);
    await worker.work(this.#target.plain, handle, slots);
    if (this.#isDurable)
      await worker.work(this.#target.durable, handle, { ...slots, durable: true, suspendAfter: 0 });
  }

  /** Adds tasks that are done, failed and cancelled. Their ids end with `round`. Resolves with their number, subtasks included. */
  async addFinished(asker: Agent, round: string): Promise<number> {
    const { plain, durable, idle } = this.#target;
    const options = this.#options;
    const tasks = await Promise.all([
      this.#submit(asker, plain, `bare ${round}`),
      this.#submit(asker, plain, `large ${round}`, {}, LARGE),
      this.#submit(asker, plain, `parent ${round}`, options),
      this.#submit(asker, plain, `retried ${round}`, { ...options, retry: { base: 10 } }),
      this.#submit(asker, plain, `failed ${round}`, options),
      ...(this.#isDurable
        ? [
            this.#submit(asker, durable, `drafted ${round}`, options),
            this.#submit(asker, durable, `spoiled ${round}`, options),
          ]
        : []),
    ]);
    await Promise.allSettled(tasks.map((task) => task.result()));
    await (await this.#submit(asker, idle, `cancelled ${round}`, options)).cancel();
    return tasks.length + ['child', 'cancelled'].length;
  }

  /** Adds tasks that wait, run, ask and are suspended. */
  async addOpen(asker: Agent): Promise<void> {
    const { plain, durable, idle } = this.#target;
    const options = this.#options;
    const add = async (to: string, id: string, more: TaskOptions, isThere: (task: Task) => boolean) => {
      const task = await this.#submit(asker, to, id, { ...options, ...more });
      await until(`the task "${id}" to settle`, async () => isThere(await task.refresh()));
    };
    await this.#submit(asker, idle, 'bare open');
    await this.#submit(asker, idle, 'large open', options, LARGE);
    await add(plain, 'running', { key: 'k' }, ({ steps }) => steps === ['begin', 'progress'].length);
    await add(plain, 'queued', { key: 'k' }, () => true);
    await add(plain, 'asking', {}, ({ state }) => state === 'asking');
    if (!this.#isDurable) return;
    for (const id of ['reviewed', 'delegating'])
      await add(durable, id, { retry: true }, ({ suspended }) => suspended !== undefined);
  }

  /** Notes what the node says about all tasks now. */
  async remember(node: Member): Promise<void> {
    this.#stories = await this.#read(node);
    const ids = [...this.#stories.keys()];
    assert.deepEqual(ids.filter((id) => !id.startsWith('child')).sort(), [...this.#submitted.keys()].sort());
  }

  /**
   * The node must tell the same records and steps, and list them. Without their worker, the running tasks may have
   * further steps.
   */
  async assertUnchanged(node: Member, asker: Agent, worker: 'kept' | 'lost' = 'kept'): Promise<void> {
    const [stories, listed] = [await this.#read(node), await listOf(asker)];
    assert.deepEqual([...stories.keys()].sort(), [...this.#stories.keys()].sort());
    assert.deepEqual([...listed.keys()].sort(), [...this.#submitted.keys()].sort());
    for (const [id, story] of this.#stories) {
      if (worker === 'lost' && RUNNING.includes(id)) continue;
      assert.deepEqual(stories.get(id), story);
      if (this.#submitted.has(id)) assert.deepEqual(listed.get(id), story.task);
    }
    if (!this.#isDurable) return;
    const labelled = [...listed.values()].filter(({ labels }) => labels !== undefined).map(({ id }) => id);
    for (const filter of [{ labels: LABELS }, { tenant: 'acme' }])
      assert.deepEqual([...(await listOf(asker, filter)).keys()].sort(), labelled.sort());
  }

  /** Lets the open tasks go on, and retries the failed and cancelled ones. Each must end as done, and keep its past. */
  async finish(
    node: Member,
    asker: Agent,
    idleWorker: Agent,
    worker: 'kept' | 'lost' = 'kept',
  ): Promise<void> {
    const callsBefore = this.#calls.length;
    this.#isMended = true;
    this.#release();
    await idleWorker.work(this.#target.idle, (task) => this.#handle(task), { concurrency: 16 });
    await Promise.all(
      Array.from(this.#submitted, async ([id, { capability, input }]) => {
        const before = this.#stories.get(id)!.task;
        // The first release with tasks dropped the input of a cancelled task.
        if (before.state === 'cancelled' && !this.#isDurable) return;
        const task = await asker.task({ capability }, input, { id, onQuestion: () => 'yes' });
        if (before.state === 'failed' || before.state === 'cancelled') await task.retry();
        assertEcho((await task.result()).json(), before, input);
      }),
    );

    const stories = await this.#read(node);
    const ran = this.#calls.slice(callsBefore);
    for (const [id, { task, steps }] of this.#stories) {
      const now = stories.get(id)!;
      assert.deepEqual(lastingOf(now.task), lastingOf(task));
      if (task.state === 'done') assert.deepEqual([now, ran.includes(id)], [{ task, steps }, false]);
      // A retry takes the place of the step that had ended the task.
      const past = hasEnded(task.state) ? steps.slice(0, -1) : steps;
      assert.deepEqual(now.steps.slice(0, past.length), past, id);
    }
    const attempts = worker === 'kept' ? 1 : 2;
    for (const id of RUNNING) {
      const calls = this.#calls.filter((one) => one === id).length;
      assert.deepEqual([id, stories.get(id)!.task.attempts, calls], [id, attempts, attempts]);
    }
    assert.deepEqual(this.#drafts, [...new Set(this.#drafts)], 'a durable step has run twice');
    await this.remember(node);
  }

  get #options(): TaskOptions {
    const first = { conversation: 'chat', headers: { trace: 'ü' }, deadline: 3_600_000 };
    return this.#isDurable ? { ...first, labels: LABELS, tenant: 'acme', budget: { tasks: 10 } } : first;
  }

  #submit(
    asker: Agent,
    capability: string,
    id: string,
    options: TaskOptions = {},
    input = id,
  ): Promise<Task> {
    this.#submitted.set(id, { capability, input });
    return asker.task({ capability }, input, { ...options, id, waitForWorker: true });
  }

  /** The first word of the id says what to do. */
  async #handle(task: RunningTask): Promise<object> {
    this.#calls.push(task.id);
    const draft = async (): Promise<void> => {
      const stored = await task.step('draft', () => (this.#drafts.push(task.id) ? { of: task.id } : null));
      assert.deepEqual(stored, { of: task.id });
    };
    const delegate = async (capability: string): Promise<void> => {
      const id = `child of ${task.id}`;
      const child = await task.subtask({ capability }, id, { id, waitForWorker: true });
      assertEcho((await child.result()).json(), child, id);
    };
    switch (task.id.split(' ')[0]) {
      case 'parent':
        await task.write('Delegating.');
        await delegate(this.#target.plain);
        break;
      case 'retried':
        if (task.attempt === 1) throw new Error('Try again.');
        break;
      case 'failed':
        if (!this.#isMended) throw new Error('No paper.');
        break;
      case 'drafted':
        await draft();
        break;
      case 'spoiled':
        await draft();
        if (!this.#isMended) throw new Error('No ink.');
        break;
      case 'running':
        task.progress({ page: 1 });
        await this.#released;
        break;
      case 'asking':
        assert.equal(await task.ask('Go on?'), 'yes');
        break;
      case 'reviewed':
        await draft();
        assert.equal(await task.ask('Publish it?'), 'yes');
        break;
      case 'delegating':
        await draft();
        await delegate(this.#target.idle);
        break;
    }
    return echoOf(task);
  }

  async #read(node: Member): Promise<Map<string, Story>> {
    const stories = new Map<string, Story>();
    for (const capability of Object.values(this.#target)) {
      const { tasks } = await call<{ tasks: TaskRecord[] }>(
        node,
        `/v1/tasks?capability=${capability}&limit=100`,
      );
      for (const listed of tasks) {
        const story = await storyOf(node, listed.address);
        if (hasEnded(listed.state)) assert.deepEqual(listed, story.task);
        stories.set(listed.id, story);
      }
    }
    return stories;
  }
}

/** The fields that a task has from its submission on. */
function lastingOf(record: TaskRecord): unknown[] {
  const { address, id, to, asker, parent, depth, conversation, labels, tenant, budget, createdAt } = record;
  return [address, id, to, asker, parent, depth, conversation, labels, tenant, budget, createdAt];
}

async function storyOf(node: Member, address: string): Promise<Story> {
  const steps: TaskEvent<unknown>[] = [];
  for (let after = 0; ;) {
    const path = `/v1/tasks/${encodeURIComponent(address)}/steps?after=${after}`;
    const page = await call<Story & { after: number }>(node, path);
    steps.push(...page.steps);
    after = page.after;
    // The reason to wait is not stored.
    const { waiting: _, ...task } = page.task;
    if (after === task.steps) return { task, steps };
  }
}
