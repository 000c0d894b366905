/** Bytes that one node passes to another: large payloads, an archived task, dead letters and a schedule's payload. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent } from '../../lib/client/index.js';
import type { LetterCount, LetterDetail, LetterPage } from '../../lib/dead-letter.js';
import type { Member } from '../integration/member.js';
import { until } from '../support/until.js';
import { call } from './upgrading.js';

/** Random bytes are no valid text and do not compress, so the archived task needs several pieces too. */
const LARGE = randomBytes(300_000);
const SMALL = randomBytes(1000);
const LETTERS = '/v1/dead-letters';

const reversed = (bytes: Uint8Array): Buffer => Buffer.from(bytes).reverse();

function assertSame(actual: Uint8Array, expected: Buffer, what: string): void {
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

  /** A large request and its large reply must arrive unchanged. */
  async assertRequestCrosses(asker: Agent, answerer: Agent): Promise<void> {
    answerer.on('message', (message) => reversed(message.payload));
    await until('the answerer', async () =>
      (await asker.agents({ online: true })).some(({ agentId }) => agentId === answerer.agentId),
    );
    assertSame((await asker.request(answerer.agentId, LARGE)).payload, reversed(LARGE), 'the reply');
  }

  /** Leaves a finished large task, a schedule, and a small and a large dead letter. The agent serves all of them. */
  async store(agent: Agent): Promise<void> {
    await agent.update({ capabilities: [this.#jobs.capability] });
    for (const { capability } of [this.#tasks, this.#runs])
      await agent.work(capability, (task) => reversed(task.payload));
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

  /** The agent that has stored them reads the task and runs the schedule, and the node shows the dead letters. */
  async assertReadable(node: Member, agent: Agent): Promise<void> {
    const task = await agent.task(this.#tasks, LARGE, { id: 'large' });
    assertSame((await task.input()).payload, LARGE, 'the input');
    assertSame((await task.result()).payload, reversed(LARGE), 'the result');

    const [schedule] = await agent.schedules();
    assertSame((await (await schedule.run()).result()).payload, reversed(SMALL), "the schedule's payload");

    const list = async () => (await call<LetterPage>(node, LETTERS)).letters;
    await until('two dead letters', async () => (await list()).length === 2);
    for (const { id, size } of await list()) {
      const { data, payload } = await call<LetterDetail>(node, `${LETTERS}/${id}`);
      if (size < LARGE.length)
        assertSame(Buffer.from(data as string, 'base64'), SMALL, 'the small dead letter');
      else {
        const response = await fetch(new URL(payload!.url, httpOf(node)));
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

const httpOf = ({ url }: Member): string => url.replace('ws', 'http');
