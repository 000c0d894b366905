/** A load of plain and durable tasks with options. It remembers what each asker saw, and later compares the bus with that. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task, TaskOptions } from '../../lib/client/index.js';
import type { TaskRecord } from '../../lib/wire/task.js';

/** A capability with plain workers, and one with durable workers. */
export interface Target {
  readonly plain: string;
  readonly durable: string;
}

const LABELLED = {
  labels: { user: 'ü-5', plan: 'free' },
  tenant: 'acme',
  conversation: 'chat',
  headers: { trace: 'ü' },
  deadline: 3_600_000,
} satisfies TaskOptions;
const RETRY = { retry: { maxAttempts: 20, base: 10, cap: 50 } } satisfies TaskOptions;
const ANSWERING = { onQuestion: () => 'yes' } satisfies TaskOptions;

interface Recipe {
  readonly to: keyof Target;
  readonly options: TaskOptions;
  /** The kinds of its steps, if no fault disturbs it. */
  readonly steps: RegExp;
}

const RECIPES = {
  plain: { to: 'plain', options: {}, steps: /^begin done$/ },
  retried: { to: 'plain', options: RETRY, steps: /^begin interrupted begin done$/ },
  writing: { to: 'plain', options: { priority: 'high', compress: true }, steps: /^begin text done$/ },
  asking: { to: 'plain', options: ANSWERING, steps: /^begin question answer done$/ },
  parent: { to: 'plain', options: {}, steps: /^begin child done$/ },
  labelled: { to: 'plain', options: LABELLED, steps: /^begin done$/ },
  durable: { to: 'durable', options: { ...LABELLED, ...RETRY }, steps: /^begin checkpoint done$/ },
  // On a busy machine, the sleep may be over before the task is suspended.
  sleeping: {
    to: 'durable',
    options: LABELLED,
    steps: /^begin( checkpoint)+( suspended resumed)*( checkpoint)* done$/,
  },
} satisfies Record<string, Recipe>;

export type Kind = keyof typeof RECIPES;
export const ALL_KINDS = Object.keys(RECIPES) as Kind[];

interface Input {
  readonly kind: Kind;
  readonly pad: string;
}

function inputOf(kind: Kind, id: string): Input {
  return { kind, pad: id.repeat(20) };
}

interface Finished {
  readonly kind: Kind;
  readonly capability: string;
  readonly record: TaskRecord;
  readonly result: string;
  /** A fault came between its submission and its result. */
  readonly isDisturbed: boolean;
}

/** The fields of a handle, without its methods. */
export const recordOf = (task: Task): TaskRecord => JSON.parse(JSON.stringify(task));

/** What a handler knows of its task. Handlers return it, which shows that the job has come with its whole record. */
export function echoOf(task: RunningTask): object {
  const { id, address, from, conversation, labels, tenant, headers } = task;
  return { id, address, from, conversation, labels, tenant, headers: { ...headers }, input: task.text() };
}

/** Checks that the handler has seen the same task as the asker. */
export function assertEcho(echo: Record<string, unknown>, record: TaskRecord, input: string): void {
  const { id, address, asker, conversation, labels = {}, tenant = null } = record;
  assert.deepEqual(
    [echo.id, echo.address, echo.from, echo.conversation, echo.input],
    [id, address, asker, conversation, input],
  );
  // A worker of the first release with tasks knows neither.
  if ('labels' in echo) assert.deepEqual([echo.labels, echo.tenant], [labels, tenant], id);
}

/** All tasks of the asker that match, by id. */
export async function listOf(
  asker: Agent,
  filter: Parameters<Agent['tasks']>[0] = {},
): Promise<Map<string, TaskRecord>> {
  const records = new Map<string, TaskRecord>();
  for (let page = await asker.tasks(filter); ; page = await asker.tasks({ ...filter, cursor: page.cursor })) {
    for (const task of page.tasks) {
      assert.ok(!records.has(task.id), `${task.id} is listed twice`);
      records.set(task.id, recordOf(task));
    }
    if (page.cursor === null) return records;
  }
}

export class TaskLoad {
  readonly #targets: readonly Target[];
  /** By id. */
  readonly #finished = new Map<string, Finished>();
  /** The calls of the handlers, by the task's address. */
  readonly #calls = new Map<string, number>();
  #submitted = 0;
  /** Counts the beginnings and ends of faults, so it is odd during a fault. */
  #faultEdges = 0;

  constructor(targets: readonly Target[]) {
    this.#targets = targets;
  }

  /** The number of tasks whose askers have their results. */
  get done(): number {
    return this.#finished.size;
  }

  /** The number of finished tasks in the bus, with subtasks. */
  get stored(): number {
    return this.done + [...this.#finished.values()].filter(({ kind }) => kind === 'parent').length;
  }

  /** The ids of the tasks whose handlers have run more often than their kind needs. A sleep replays its handler. */
  get repeated(): string[] {
    return [...this.#finished.values()]
      .filter(({ kind }) => kind !== 'sleeping')
      .filter(({ kind, record }) => this.#calls.get(record.address)! > (kind === 'retried' ? 2 : 1))
      .map(({ record }) => record.id);
  }

  async serve(worker: Agent, kinds: readonly Kind[] = ALL_KINDS): Promise<void> {
    // One task may be in flight at many faults. The planned failures would open a breaker.
    const options = { concurrency: 256, maxAttempts: 20, breaker: false } as const;
    for (const { plain, durable } of this.#targets) {
      await worker.work(plain, (task) => this.#handle(task, plain), options);
      if (kinds.some((kind) => RECIPES[kind].to === 'durable'))
        await worker.work(durable, (task) => this.#handle(task, plain), {
          ...options,
          durable: true,
          suspendAfter: 0,
        });
    }
  }

  /** Keeps `inFlight` tasks open until `isOver`, and checks each result. The kinds take turns. */
  async run(asker: Agent, kinds: readonly Kind[], inFlight: number, isOver: () => boolean): Promise<void> {
    let turn = 0;
    await inParallel(inFlight, async () => {
      while (!isOver()) {
        const target = this.#targets[Math.floor(turn / kinds.length) % this.#targets.length];
        await this.#runOne(asker, kinds[turn++ % kinds.length], target);
      }
    });
  }

  /** Runs `count` tasks. */
  runSome(asker: Agent, kinds: readonly Kind[], count: number): Promise<void> {
    let left = count;
    return this.run(asker, kinds, 64, () => left-- <= 0);
  }

  /** Tasks that are open during `fault` may take further attempts. */
  async during(fault: () => Promise<void>): Promise<void> {
    this.#faultEdges++;
    await fault();
    this.#faultEdges++;
  }

  /** Submits each id of this asker again. No handler may run, and each task has its record, result, steps and listing. */
  async check(asker: Agent): Promise<void> {
    const own = new Map([...this.#finished].filter(([, { record }]) => record.asker === asker.agentId));
    assert.ok(own.size > 0, `${asker.agentId} has no tasks`);
    const calls = new Map(this.#calls);
    const unchecked = own.values();
    await inParallel(64, async () => {
      for (const finished of unchecked) await this.#checkOne(asker, finished);
    });
    for (const { record } of own.values())
      assert.equal(this.#calls.get(record.address), calls.get(record.address), `${record.id} ran again`);

    const listed = await listOf(asker);
    for (const [id, { record }] of own) assert.deepEqual(listed.get(id), record, `${id} in the list`);
    assert.deepEqual([listed.size, (await asker.tasks()).counts.done], [own.size, own.size]);
    const labelled = [...own].filter(([, { record }]) => record.labels !== undefined).map(([id]) => id);
    if (labelled.length > 0)
      for (const filter of [{ labels: LABELLED.labels }, { tenant: LABELLED.tenant }])
        assert.deepEqual([...(await listOf(asker, filter)).keys()].sort(), labelled.sort());
  }

  async #runOne(asker: Agent, kind: Kind, target: Target): Promise<void> {
    const { to, options }: Recipe = RECIPES[kind];
    const [id, capability, edges] = [`${kind}-${this.#submitted++}`, target[to], this.#faultEdges];
    const input = inputOf(kind, id);
    const task = await asker.task({ capability }, input, { ...options, id, waitForWorker: true });
    const result = await task.result();
    const record = recordOf(task);
    const { echo, extra } = result.json<{ echo: Record<string, unknown>; extra?: string }>();
    assertEcho(echo, record, JSON.stringify(input));
    assert.deepEqual(
      [record.id, record.state, record.steps, record.labels, record.tenant, echo.headers],
      [id, 'done', result.n, options.labels, options.tenant, options.headers ?? {}],
    );
    const extras = { asking: 'yes', parent: `child of ${id}`, durable: id, sleeping: id };
    assert.equal(extra, (extras as Partial<Record<Kind, string>>)[kind], id);
    const isDisturbed = edges % 2 === 1 || edges !== this.#faultEdges;
    this.#finished.set(id, { kind, capability, record, result: result.text(), isDisturbed });
  }

  async #checkOne(asker: Agent, { kind, capability, record, result, isDisturbed }: Finished): Promise<void> {
    const { id } = record;
    const task = await asker.task({ capability }, inputOf(kind, id), { id });
    assert.deepEqual(recordOf(task), record, `the record of ${id}`);
    assert.equal((await task.result()).text(), result, `the result of ${id}`);
    const kinds: string[] = [];
    for await (const step of task) {
      assert.equal(step.n, kinds.push(step.kind), `a step of ${id} is missing: ${kinds}`);
      if (step.kind === 'text') assert.equal(step.text, `working on ${id}`);
    }
    const story = `${id} had ${this.#calls.get(record.address)} calls, and the steps ${kinds}`;
    assert.equal(kinds.length, record.steps, story);
    assert.match(kinds.join(' '), isDisturbed ? /^begin (?!.*done ).*done$/ : RECIPES[kind].steps, story);
    const starts = kinds.filter((one) => one === 'begin' || one === 'resumed').length;
    // A fault may come between a `begin` and its handler, but no handler runs without one.
    const calls = this.#calls.get(record.address)!;
    assert.ok(isDisturbed ? calls <= starts : calls === starts, story);
  }

  async #handle(task: RunningTask, plain: string): Promise<object> {
    const calls = (this.#calls.get(task.address!) ?? 0) + 1;
    this.#calls.set(task.address!, calls);
    const echo = echoOf(task);
    switch (task.json<Input>().kind) {
      case 'retried':
        if (calls === 1) throw new Error('Try again.');
        return { echo };
      case 'writing':
        await task.write(`working on ${task.id}`);
        return { echo };
      case 'asking':
        return { echo, extra: await task.ask('Go on?') };
      case 'parent': {
        const child = await task.subtask(
          { capability: plain },
          { kind: 'plain' },
          { id: `child of ${task.id}` },
        );
        return { echo, extra: (await child.result()).json<{ echo: { id: string } }>().echo.id };
      }
      case 'durable':
        return { echo, extra: await task.step('name', () => task.id) };
      case 'sleeping': {
        const extra = await task.step('name', () => task.id);
        await task.sleep('nap', 300);
        return { echo, extra };
      }
      default:
        return { echo };
    }
  }
}

async function inParallel(count: number, loop: () => Promise<void>): Promise<void> {
  await Promise.all(Array.from({ length: count }, loop));
}
