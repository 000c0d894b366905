/** A tree of tasks for the tests of stops: a trip awaits a room and a letter. The letter stops while `isBad`. */
import assert from 'node:assert/strict';
import {
  type Agent,
  FlowbusError,
  type RunningTask,
  type Task,
  type TaskOptions,
} from '../../../lib/client/index.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { until } from '../../support/until.js';

export const DURABLE = { durable: true, suspendAfter: 0, concurrency: 8 };
export const stop = (task: RunningTask): Promise<never> =>
  task.fail(new FlowbusError('REPLAY_DIVERGED', 'REPLAY_DIVERGED: A request has changed.'));

type Handler = (task: RunningTask) => unknown;
let serial = 0;

export class Trip {
  isBad = true;
  booked = 0;
  readonly undone: string[] = [];
  readonly addresses: Record<string, string> = {};
  readonly #prefix = `trip${++serial}`;
  readonly #agent: Agent;
  readonly #url: string;

  constructor(agent: Agent, url: string) {
    this.#agent = agent.on('error', () => {}).on('disconnect', () => {});
    this.#url = url.replace('ws', 'http');
  }

  to(name: string): { capability: string } {
    return { capability: `${this.#prefix}-${name}` };
  }

  /** Each task has a clean-up, which adds its id to `undone`. */
  async serve(name: string, handler: Handler, options: object = DURABLE): Promise<void> {
    const withCleanUp: Handler = async (task) => {
      await task.onCancel(this.to('undo'), task.id);
      this.addresses[task.id] = task.address!;
      return handler(task);
    };
    await this.#agent.work(this.to(name).capability, withCleanUp, options);
  }

  async resultOf(parent: RunningTask, name: string, id = name): Promise<unknown> {
    return (await parent.subtask(this.to(name), '', { id })).result();
  }

  /** The letter is two levels below the trip. */
  readonly both: Handler = async (task) => {
    await Promise.all([this.resultOf(task, 'room'), this.resultOf(task, 'post')]);
  };

  /** Resolves when the trip has stopped. Its room then waits for an answer. */
  async start(handler = this.both, options: TaskOptions = {}, workOptions: object = DURABLE): Promise<Task> {
    await this.#agent.work(this.to('undo').capability, (task) => void this.undone.push(task.text()));
    await this.#agent.work(this.to('key').capability, () => {});
    await this.serve('room', async (task) => {
      await task.step('book', () => ++this.booked);
      await task.ask('Keep it?');
      await this.resultOf(task, 'key');
    });
    await this.serve('letter', async (task) => {
      if (!this.isBad) return;
      await this.reaches('room', 'asking');
      await stop(task);
    });
    await this.serve('post', async (task) => void (await this.resultOf(task, 'letter')));
    await this.serve('trip', handler, workOptions);
    const task = await this.#agent.task(this.to('trip'), '', { id: 'trip', ...options });
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /REPLAY_DIVERGED/ });
    return task;
  }

  http(method: string, id: string, route = ''): Promise<Response> {
    return fetch(`${this.#url}/v1/tasks/${this.addresses[id]}${route}`, { method });
  }

  async recordOf(id: string): Promise<TaskRecord | undefined> {
    return ((await (await this.http('GET', id)).json()) as { task?: TaskRecord }).task;
  }

  reaches(id: string, state: string): Promise<void> {
    return until(`${id} is ${state}`, async () => (await this.recordOf(id))?.state === state);
  }

  /** Answers the room, and expects that the trip ends with nothing undone or repeated. */
  async finish(): Promise<void> {
    await this.http('POST', 'room', '/answer');
    await this.reaches('trip', 'done');
    assert.deepEqual([this.booked, this.undone], [1, []]);
  }

  async untilGivenUp(ids = ['letter', 'post', 'room', 'trip']): Promise<void> {
    await until('the clean-ups', () => this.undone.length >= ids.length);
    assert.deepEqual(this.undone.sort(), ids);
  }
}
