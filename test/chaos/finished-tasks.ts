/** Runs tasks to their end, and later checks that the bus still has them. Call `closeAgents` after each test. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import type { Member } from '../integration/member.js';

const MIB = 1024 * 1024;

export class FinishedTasks {
  /** By id. */
  readonly tasks = new Map<string, { capability: string; result: string }>();
  readonly #capabilities: readonly string[];
  #submitted = 0;
  #runs = 0;

  constructor(capabilities: readonly string[]) {
    this.#capabilities = capabilities;
  }

  /** Runs `count` tasks for each capability. The first has a result of 1 MiB. */
  async add(member: Member, count: number): Promise<void> {
    for (const capability of this.#capabilities)
      for (let n = 0; n < count; n++) {
        const result = randomBytes(n === 0 ? MIB / 2 : 100).toString('hex');
        this.tasks.set(`task-${this.#submitted++}`, { capability, result });
      }
    await this.check(member);
  }

  /** Submits each id again. It must give its text and result, and must have run only once. */
  async check({ url }: Member): Promise<void> {
    await this.#serve(await join(url));
    const asker = await join(url, 'asker');
    await Promise.all(
      Array.from(this.tasks, async ([id, { capability, result }]) => {
        const task = await asker.task({ capability }, id, { id, waitForWorker: true });
        let text = '';
        for await (const step of task) if (step.kind === 'text') text += step.text;
        assert.equal(text, `working on ${id}`);
        assert.ok((await task.result()).text() === result, `${id} has another result`);
      }),
    );
    assert.equal(this.#runs, this.#submitted, 'the runs of all tasks');
    await closeAgents();
  }

  async #serve(worker: Agent): Promise<void> {
    for (const capability of this.#capabilities)
      await worker.work(
        capability,
        (task) => {
          this.#runs++;
          void task.write(`working on ${task.text()}`);
          return this.tasks.get(task.id)!.result;
        },
        { concurrency: 32 },
      );
  }
}
