/** The agents of the scenarios with tasks: askers and workers with the SDK. They report to the model in tasks.ts. */
import {
  type Agent,
  connect,
  type FlowbusError,
  type OnQuestion,
  type RunningTask,
  type Task,
  type TaskOptions,
} from '../../lib/client/index.js';
import { Budgets } from './budgets.js';
import { REFUSALS, REPEAT, repeat, sleep } from './calls.js';
import { Counters } from './counters.js';
import { answerer, DurableRun, resolvePromises, sendNotes } from './durable.js';
import { Hosts } from './hosts.js';
import type { Stage } from './member.js';
import type { AgentAction, AgentPlan, Plan } from './plan.js';
import { Replays } from './replays.js';
import { SCENARIOS } from './scenarios.js';
import { CAPABILITIES, type Script, type Wish, withoutStalls } from './scripts.js';
import { type Attempt, type Life, type Output, Tasks } from './tasks.js';
import { Tenants } from './tenants.js';
import { Process } from './world.js';

/** The time until a dead program is restarted (ms). */
const RESTART = 1000;
/** A worker whose drain takes longer (ms) is killed. */
const DRAIN = 15_000;
/** Each durable worker has one of these. */
const SUSPEND_AFTER = [0, 0, 300, 5000];
const ENDS = new Set(['TASK_FAILED', 'TASK_CANCELLED']);
const RETRY = { retryBase: 10, retryCap: 100 };
/**
 * When no task ends for this long (ms), the open ones never will. A script of 36 s can have five attempts, and
 * then five more.
 */
const PATIENCE = 600_000;
/** The time for cancels to reach all children, and for old homes to close (ms). */
const REST = 15_000;

/** Makes a payload three parts long. A part in the wrong place changes it. */
const BALLAST = Array.from({ length: 25_000 }, (_, i) => i).join();

interface Payload {
  readonly name: string;
  readonly script: Script;
}

export class Team {
  readonly #tasks: Tasks;
  readonly #stage: Stage;
  readonly #programs: Program[];
  #asked = 0;

  constructor(stage: Stage, { agents, config, scenario }: Plan) {
    this.#stage = stage;
    this.#tasks = new Tasks(
      stage,
      SCENARIOS[scenario].isDurable ? new Replays(stage) : null,
      ['partitions', 'damage', 'second-faults'].includes(scenario),
    );
    if (scenario === 'budgets') this.#tasks.budgets = new Budgets(stage);
    if (scenario === 'state') this.#tasks.counters = new Counters(stage, this.#tasks.replays!);
    const workers = agents.filter(({ work }) => work > 0).map(({ name }) => name);
    const ballast = scenario === 'payloads' ? BALLAST : undefined;
    const tenants = scenario === 'tenants' ? new Tenants(stage) : null;
    if (scenario === 'sticky') this.#tasks.hosts = new Hosts(stage, workers);
    this.#programs = agents.map(
      (plan) => new Program(stage, this.#tasks, plan, workers, config.lease!, ballast, tenants),
    );
  }

  /** Resolves when all mailboxes exist. */
  async start(): Promise<void> {
    for (const program of this.#programs) await program.start();
  }

  async act(agent: number, action: AgentAction): Promise<void> {
    const program = this.#programs[agent];
    if (action.do === 'task') program.ask(`task-${this.#asked++}`, action.wish);
    else if (action.do === 'die') program.die(action.isUnplugged);
    else if (action.do === 'drain') program.drain();
    else if (action.do === 'cut') program.cut();
  }

  onArchiveInDoubt(): void {
    this.#tasks.mayLackArchived = true;
  }

  /** Waits for all results, checks the cluster at rest, and lets the agents leave. */
  async finish(): Promise<void> {
    const { world, model } = this.#stage;
    const open = (): string[] => this.#programs.flatMap((program) => [...program.wishes.keys()]);
    for (let left = open().length, since = world.now; left > 0 && world.now < since + PATIENCE;) {
      await world.sleep(RESTART);
      if (open().length < left) since = world.now;
      left = open().length;
    }
    await world.sleep(REST);
    for (const name of open()) model.found('task-never-ends', `the asker of ${name} still waits`);
    await this.#tasks.checkAtRest();
    for (const program of this.#programs) await program.leave();
  }
}

/** A program with a fixed agentId. After a restart it asks again for the tasks whose result it lacks. */
class Program {
  readonly wishes = new Map<string, Wish>();
  readonly #stage: Stage;
  readonly #model: Tasks;
  readonly #plan: AgentPlan;
  readonly #workers: readonly string[];
  readonly #lease: number;
  readonly #ballast: string | undefined;
  readonly #tenants: Tenants | null;
  #life!: Life;
  /** Null while it starts. */
  #agent: Agent | null = null;
  /** It has begun all its work, and does not drain. */
  #isWorking = false;

  constructor(
    stage: Stage,
    model: Tasks,
    plan: AgentPlan,
    workers: readonly string[],
    lease: number,
    ballast: string | undefined,
    tenants: Tenants | null,
  ) {
    this.#stage = stage;
    this.#model = model;
    this.#plan = plan;
    this.#workers = workers;
    this.#lease = lease;
    this.#ballast = ballast;
    this.#tenants = tenants;
  }

  async start(): Promise<void> {
    const { name } = this.#plan;
    this.#life = { process: new Process(name), awaySince: null, troubledUntil: 0 };
    await this.#run(`${name} starts`, async () => {
      const agent = await this.#connect(this.#life);
      this.#agent = agent;
      for (const [id, wish] of this.wishes) this.#begin(agent, id, wish);
      if (this.#plan.work === 0) return;
      const suspendAfter = SUSPEND_AFTER[Math.floor(this.#plan.work) % SUSPEND_AFTER.length];
      const durable = this.#model.replays && { durable: true, suspendAfter };
      const options = { ...RETRY, concurrency: this.#plan.maxInFlight, ...durable };
      const sticky = this.#model.hosts !== null;
      const handler = (task: RunningTask): Promise<unknown> => this.#handle(task);
      for (const capability of CAPABILITIES)
        await repeat(() => agent.work(capability, handler, { ...options, sticky }));
      await repeat(() => agent.work(handler, options));
      this.#model.onWorking(name);
      this.#isWorking = true;
    });
  }

  ask(id: string, drawn: Wish): void {
    const agent = this.#agent;
    // A subtask that stalls would keep the place that its parent needs in order to fail.
    const mayStall = this.#tenants === null && this.#model.hosts === null;
    const wish = mayStall ? drawn : { ...drawn, script: withoutStalls(drawn.script) };
    this.wishes.set(id, wish);
    if (agent !== null) this.#begin(agent, id, wish);
  }

  die(isUnplugged: boolean): void {
    const { world, network } = this.#stage;
    const { process } = this.#life;
    if (process.isDead) return;
    this.#agent = null;
    this.#isWorking = false;
    this.#model.onDeath(process.name);
    // An unplugged machine does not close its connections.
    if (isUnplugged) process.isDead = true;
    else network.kill(process);
    world.after(RESTART, () => this.start(), world.test);
  }

  /** A deploy: the worker drains, leaves and starts again. */
  drain(): void {
    const { world } = this.#stage;
    const agent = this.#agent!;
    if (!this.#isWorking) return;
    this.#isWorking = false;
    void this.#run(`${this.#plan.name} drains`, async () => {
      const kill = setTimeout(() => this.die(false), DRAIN);
      await agent.drain();
      await agent.close();
      clearTimeout(kill);
      const { process } = this.#life;
      world.after(RESTART, () => process.isDead || this.start(), world.test);
    });
  }

  cut(): void {
    this.#stage.network.cut(this.#life.process);
  }

  async leave(): Promise<void> {
    await this.#run(`${this.#plan.name} leaves`, async () => this.#agent?.close());
  }

  /** Runs `work` in the program's process. A rejection is a finding. */
  #run(what: string, work: () => Promise<void>): Promise<void> {
    const { world, model } = this.#stage;
    const fail = ({ code, message }: FlowbusError): void => {
      if (code !== 'CLOSED') model.found('unexpected-error', `${what}: ${code} ${message}`);
    };
    return new Promise((resolve) =>
      world.after(0, () => work().catch(fail).then(resolve), this.#life.process),
    );
  }

  async #connect(life: Life): Promise<Agent> {
    const { model, nodes } = this.#stage;
    const { name, node } = this.#plan;
    const urls = nodes.map((_, i) => `ws://127.0.0.1:${nodes[(node + i) % nodes.length].port}`);
    const agent = await repeat(() => connect(urls, { agentId: name, host: this.#model.hosts?.of(name) }));
    agent.on('disconnect', () => this.#model.onDisconnect(life));
    agent.on('reconnect', () => this.#model.onReconnect(life));
    agent.on('warning', () => {});
    agent.on('error', ({ code, message }) => {
      if (code !== 'HANDLER_FAILED' && !REFUSALS.has(code))
        model.found('unexpected-error', `${name}: ${code} ${message}`);
    });
    return agent;
  }

  #loaded<T extends object>(value: T): T {
    return { ...value, ballast: this.#ballast };
  }

  #unloaded<T>({ ballast, ...value }: { ballast?: string }): T {
    if (ballast !== this.#ballast) this.#stage.model.found('unexpected-error', 'a payload has changed');
    return value as T;
  }

  // The asker.

  #begin(agent: Agent, id: string, wish: Wish): void {
    void this.#run(id, () => this.#pursue(agent, id, wish)).then(() => this.wishes.delete(id));
  }

  async #pursue(agent: Agent, id: string, wish: Wish): Promise<void> {
    const { script, priority, key, deadline, cancelAfter, followAfter } = wish;
    const model = this.#model;
    model.onAsk(id, script, wish);
    const options = {
      ...this.#optionsOf(id, script),
      ...this.#tenants?.optionsOf(this.#plan.name, id, script),
      priority,
      key,
      deadline,
      budget: model.budgets?.of(id),
      ...(model.hosts && { conversation: `chat-${script.pause % 3}` }),
    };
    const task = await repeat(() =>
      agent.task(this.#targetOf(script), this.#loaded({ name: id, script }), options),
    ).catch((error: FlowbusError) => (error.code === 'BUDGET_SPENT' ? null : Promise.reject(error)));
    if (task === null) return;
    model.onConfirmed(id, task);
    const follow = async (delay: number, isLive: boolean): Promise<void> => {
      await sleep(delay);
      const follower = model.follower(id, isLive);
      for await (const step of task) follower.onStep(step);
      follower.onEnd();
    };
    const cancel = async (delay: number): Promise<void> => {
      await sleep(delay);
      model.onCancel(id);
      await task.cancel();
      model.onEnd(id, task);
    };
    const notes = (): Promise<void> => sendNotes(task, script, followAfter);
    const result = async (): Promise<void> => {
      await this.#result(id, task);
      if (task.state !== 'failed' || !wish.runsAgain || !model.mayRunAgain(id)) return;
      model.replays?.retried.add(id);
      if (wish.isFresh) model.replays!.forget(id);
      await repeat(() => task.retry({ fresh: wish.isFresh }));
      await Promise.all([this.#result(id, task), notes()]);
    };
    const followers = [0, followAfter].flatMap((delay) => [follow(delay, false), follow(delay, true)]);
    const values = model.replays && resolvePromises(agent, task, script, followAfter, model.replays);
    await Promise.all([result(), ...followers, notes(), values, cancelAfter && cancel(cancelAfter)]);
  }

  async #result(name: string, task: Task): Promise<void> {
    try {
      this.#model.onResult(name, this.#unloaded((await task.result({ allowUnread: true })).json()));
    } catch (error) {
      if (!ENDS.has((error as FlowbusError).code)) throw error;
    }
    this.#model.onEnd(name, task);
  }

  /** Each answer to a plain handler repeats its question. */
  #optionsOf(id: string, { retries }: Script): TaskOptions {
    const { replays } = this.#model;
    const echo: OnQuestion = (question) => sleep(REPEAT).then(() => question.json());
    return { id, retry: retries, onQuestion: replays === null ? echo : answerer(replays) };
  }

  #targetOf({ to }: Script): string | { capability: string } {
    return typeof to === 'string' ? { capability: to } : this.#workers[to % this.#workers.length];
  }

  // The worker.

  async #handle(task: RunningTask): Promise<Output> {
    const { name, script } = this.#unloaded<Payload>(task.json());
    const attempt = this.#model.onBegin(name, this.#life);
    this.#model.hosts?.onBegin(name, task, script, this.#plan.name);
    task.signal.addEventListener('abort', () => this.#model.onSignal(attempt, task.signal.reason));
    try {
      const result = await this.#perform(task, attempt, script);
      attempt.end ??= 'returned';
      return this.#loaded(result);
    } catch (error) {
      attempt.end ??= 'threw';
      throw error;
    }
  }

  /** The handler ignores its signal where it can, so it goes on writing to a task that it has lost. */
  async #perform(task: RunningTask, attempt: Attempt, script: Script): Promise<Output> {
    const { moves, pause } = script;
    const model = this.#model;
    const output = (): Output => ({ attempt: attempt.id, index: attempt.outputs++ });
    const children = new Map<string, Task>();
    const durable = model.replays && new DurableRun(task, attempt, model, model.replays, pause);
    const additions = moves.map((_, i) => model.counters?.nameOf(attempt.task, i));
    for (const [i, move] of moves.entries()) {
      if (model.counters !== null) await model.counters.add(task, additions[i]!, () => this.die(false));
      const began = this.#stage.world.now;
      if (durable !== null && typeof move === 'string' && (await durable.make(move, i))) {
        if (children.size === 0) this.#tenants?.onMove(attempt.task, task.tenant, script, move, began);
        continue;
      }
      if (model.budgets !== null) await model.budgets.callModel(task, attempt, pause);
      const name = `${attempt.task}.${i}`;
      if (typeof move !== 'string') {
        model.onAsk(name, move);
        this.#tenants?.onSubtask(attempt.task, name, move);
        const ask = (): Promise<Task> =>
          task.subtask(
            this.#targetOf(move),
            this.#loaded({ name, script: move }),
            this.#optionsOf(name, move),
          );
        const child = await repeat(ask, task.signal);
        model.onConfirmed(name, child);
        children.set(name, child);
      } else if (move === 'write') void task.write(`${JSON.stringify(output())}\n`);
      else if (move === 'progress') void task.progress(output());
      else if (move === 'ask') {
        const question = output();
        model.onAnswer(attempt, question, await task.ask<Output>(question));
      } else if (move === 'stall') await new Promise((end) => task.signal.addEventListener('abort', end));
      else if (move === 'throw') throw new Error('This handler always throws.');
      else if (model.isFirstAt(name)) await this.#misbehave(task, attempt, move, pause);
      if (durable === null) await sleep(pause);
    }
    for (const [name, child] of children) await this.#result(name, child);
    return output();
  }

  async #misbehave(task: RunningTask, attempt: Attempt, move: string, pause: number): Promise<void> {
    if (move === 'stumble') throw new Error('This handler throws once.');
    if (move === 'later') {
      attempt.end ??= 'put it off';
      await task.later(pause);
    }
    const { life } = attempt;
    life.process.stillUntil = this.#stage.world.now + 1.2 * this.#lease;
    // A job that has waited through the block begins a round trip later, and its lease may be nearly over.
    life.troubledUntil = life.process.stillUntil + 100;
  }
}
