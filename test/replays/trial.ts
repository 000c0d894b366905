/** Takes the task of one seed to its end, as its asker, its subtasks' workers and an operator would. */
import { setTimeout as pause } from 'node:timers/promises';
import { type Agent, connect, type Task } from '../../lib/client/index.js';
import { excuseLastStop, excuseStop } from './exceptions.js';
import type { Deploy } from './handlers.js';
import { type StartWorker, World } from './world.js';

/** The guide allows these changes. Without this list, an SDK that always stops would pass. */
const HARMLESS: readonly Deploy[] = ['pad', 'edit', 'model'];
const MAX_RETRIES = 12;
const TIME_LIMIT = 120_000;
const POLL_PAUSE = 250;
/** A question inside a step never suspends its task, so it is answered after so many polls. */
const MAX_POLLS = 8;

export class Trial {
  readonly seed: number;
  readonly world: World;
  stops = 0;
  /** Whether the operator will first retry a stopped task without a rollback. */
  #triesSameCode: boolean;

  constructor(seed: number) {
    this.seed = seed;
    this.world = new World(seed);
    this.#triesSameCode = this.world.random.chance(0.3);
  }

  /** If `startFirst` is another function, its worker is replaced when it gets the task a second time. */
  async run(url: string, asker: Agent, startWorker: StartWorker, startFirst: StartWorker): Promise<void> {
    const { world } = this;
    const id = `seed-${this.seed}`;
    const retry = world.random.chance(0.6) && { base: 1, cap: 1, maxAttempts: 3 };
    const names = new Set(world.moves.flatMap((move) => (move.kind === 'subtask' ? move.name : [])));
    const helpers = await Promise.all([...names].map((name) => this.#serveSubtasks(url, `${id}-${name}`)));
    world.isUpgraded = startFirst !== startWorker;
    let worker = startFirst(id, (event) => {
      if (event.kind !== 'begin' || world.log.length === 0 || !world.isUpgraded) return world.tell(event);
      return new Promise(() => world.onCrash());
    });
    world.onCrash = () => {
      worker = worker.then((end) => end()).then(() => startWorker(id, world.tell));
    };
    try {
      await worker;
      await this.#follow(await asker.task({ capability: id }, '', { id, retry, waitForWorker: true }));
    } finally {
      world.onCrash = () => {};
      await Promise.all([(await worker)(), ...helpers.map((helper) => helper.close())]);
    }
  }

  async #serveSubtasks(url: string, agentId: string): Promise<Agent> {
    const agent = (await connect(url, { agentId })).on('error', () => {});
    await agent.work((task) => this.#act(task.text()) ?? task.fail('The subtask has failed.'));
    return agent;
  }

  #act(text: string): string | undefined {
    return this.world.act(text.split(':')[0], text);
  }

  async #follow(task: Task): Promise<void> {
    const { world } = this;
    const end = Date.now() + TIME_LIMIT;
    for (let retries = 0, polls = 0; task.state !== 'done'; await task.refresh()) {
      if (Date.now() > end || retries > MAX_RETRIES) return world.breach('the task does not end');
      if (task.state === 'failed') {
        const message = await task
          .result()
          .then(String, (error) => error.message.replace(/.*?has failed: /, ''));
        world.log.push(`FAILS: ${message}`);
        if (message.includes('REPLAY_DIVERGED') && !this.#remedy(message)) return;
        retries++;
        await task.retry();
      } else if (task.question !== null && (task.suspended || ++polls > MAX_POLLS)) {
        polls = 0;
        await this.#answer(task, task.question);
      }
      await pause(POLL_PAUSE);
    }
    const values = (await task.result()).json<Record<string, string>>();
    for (const id in values) world.checkAnswer(id, values[id]);
  }

  async #answer(task: Task, question: number): Promise<void> {
    for await (const event of task) {
      if (event.kind !== 'question' || event.n !== question) continue;
      // Another branch of the handler may have ended the attempt meanwhile.
      return void (await task.answer(this.#act(event.data as string)!, { question }).catch(() => undefined));
    }
  }

  /** Judges a stop, and prepares the retry. Returns false if nothing is left to try. */
  #remedy(message: string): boolean {
    const { world } = this;
    const { deployed } = world;
    this.stops++;
    world.freeze();
    if ([...deployed].every((change) => HARMLESS.includes(change)))
      world.breach(`the task has stopped after ${[...deployed].join() || 'no deploy'}`, excuseStop(world));
    // The operator reads the error, and would not retry the deployed code against this warning.
    const isDecided = message.includes('A retry takes it for');
    if (this.#triesSameCode && !isDecided) this.#triesSameCode = false;
    else if (!world.rollBack() && !isDecided) {
      world.breach('the earlier code stops too', excuseLastStop(world));
      return false;
    }
    return true;
  }
}
