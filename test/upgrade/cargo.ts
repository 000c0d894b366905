/** What a node keeps beside ordinary tasks, and passes to another: large payloads, dead letters, a schedule and promises. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent } from '../../lib/client/index.js';
import type { LetterCount, LetterDetail, LetterPage } from '../../lib/dead-letter.js';
import { call } from '../integration/any-release.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';

/** Random bytes are no valid text and do not compress, so the archived task needs several pieces too. */
export const LARGE = randomBytes(300_000);
const SMALL = randomBytes(1000);
const LETTERS = '/v1/dead-letters';

export const reversed = (bytes: Uint8Array): Buffer => Buffer.from(bytes).reverse();

export function assertSame(actual: Uint8Array, expected: Buffer, what: string): void {
  assert.ok(
    expected.equals(actual),
    `${what} has changed, and has ${actual.length} of ${expected.length} bytes`,
  );
}

export class Cargo {
  readonly #tasks: { capability: string };
  readonly #runs: { capability: string };
  readonly #jobs: { capability: string };
  readonly #replayed: Buffer[] = [];
  #isMended = false;

  /** Uses the mailboxes of three capabilities. */
  constructor(capabilities: readonly string[]) {
    [this.#tasks, this.#runs, this.#jobs] = capabilities.map((capability) => ({ capability }));
  }

  /** Leaves a finished large task, a schedule, a promise's value, and two dead letters. The agent serves all of them. */
  async store(agent: Agent): Promise<void> {
    await agent.update({ capabilities: [this.#jobs.capability] });
    await agent.work(this.#runs.capability, (task) => reversed(task.payload));
    await agent.work(
      this.#tasks.capability,
      (task) => (task.id === 'large' ? reversed(task.payload) : task.promise('paid')),
      { durable: true },
    );
    await agent.resolve(this.#tasks, 'paid', 'first');
    await (await agent.task(this.#tasks, LARGE, { id: 'large' })).result();
    await agent.schedule('daily', this.#runs, SMALL, { every: 86_400_000 });
    await agent.subscribe(
      this.#jobs,
      (job) => {
        if (!this.#isMended) throw new Error('No paper.');
        this.#replayed.push(Buffer.from(job.payload));
      },
      { maxAttempts: 1, breaker: false },
    );
    for (const payload of [SMALL, LARGE]) await agent.sendTo(this.#jobs, payload, { assured: true });
  }

  /** The agent that has stored them reads the task and the promise, and runs the schedule, and the node shows the dead letters. */
  async assertReadable(node: Member, agent: Agent): Promise<void> {
    const task = await agent.task(this.#tasks, LARGE, { id: 'large' });
    assertSame((await task.input()).payload, LARGE, 'the input');
    assertSame((await task.result()).payload, reversed(LARGE), 'the result');

    assert.equal((await agent.resolve(this.#tasks, 'paid', 'first')).duplicate, true);
    assert.equal((await (await agent.task(this.#tasks, '')).result()).text(), 'first');

    const [schedule] = await agent.schedules();
    assertSame((await (await schedule.run()).result()).payload, reversed(SMALL), "the schedule's payload");

    const list = async () => (await call<LetterPage>(node, LETTERS)).letters;
    await until('two dead letters', async () => (await list()).length === 2);
    for (const { id, size } of await list()) {
      const { data, payload } = await call<LetterDetail>(node, `${LETTERS}/${id}`);
      if (size < LARGE.length)
        assertSame(Buffer.from(data as string, 'base64'), SMALL, 'the small dead letter');
      else {
        const response = await node.fetch(payload!.url);
        assertSame(Buffer.from(await response.arrayBuffer()), LARGE, 'the large dead letter');
      }
    }
  }

  /** Replays the dead letters. Their consumer must get them unchanged. */
  async assertReplayed(node: Member): Promise<void> {
    this.#isMended = true;
    const { done, refused } = await call<LetterCount>(node, `${LETTERS}/replay?all=true`, { method: 'POST' });
    assert.deepEqual([done, refused], [2, []]);
    await until('the replayed jobs', () => this.#replayed.length === 2);
    const [small, large] = this.#replayed.sort((a, b) => a.length - b.length);
    assertSame(small, SMALL, 'the small job');
    assertSame(large, LARGE, 'the large job');
  }
}
