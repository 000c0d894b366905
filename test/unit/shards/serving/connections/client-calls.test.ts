import assert from 'node:assert/strict';
import { setImmediate as cycle } from 'node:timers/promises';
import type { TaskCall } from '../../../../../lib/wire/calls/tasks.js';
import type { TaskAnswer, TaskRecord } from '../../../../../lib/wire/task.js';
import type { Reply } from '../../../../../shards/live/control/task-query.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { ClientCalls } from '../../../../../shards/serving/connections/client-calls.js';
import type { ConnectionContext } from '../../../../../shards/serving/connections/context.js';

const addressOf = (n: number): string => `${n.toString(16).padStart(20, '0')}@agent:worker`;
const readOf = (n: number): TaskCall => ({ call: 'read', task: addressOf(n), after: 0, wait: 10_000 });
const CANCEL: TaskCall = { call: 'step', task: addressOf(0), kind: 'cancelled', token: 't' };
const LIMIT = { code: 'LIMIT_REACHED' };

/** A connection whose homes answer only when the test says so. */
class Bench {
  unsent = 0;
  readonly session = { agent: { agentId: 'asker' }, unfinished: 0 };
  /** The reference of each answer, or the code of each error. */
  readonly heard: (number | string)[] = [];
  readonly calls: ClientCalls;
  readonly #homes: (() => void)[] = [];
  #reference = 0;

  constructor() {
    const call = (_query: unknown, reply: Reply) =>
      this.#homes.push(() => reply.answer({ task: {} as TaskRecord, steps: [], after: 0 }));
    const context = {
      maxPayload: 65_536,
      exchange: { cycle: { open() {} } },
      taskRouter: { call },
    };
    this.calls = new ClientCalls(
      context as unknown as ConnectionContext,
      this.session as unknown as Session,
      {
        isOpen: () => true,
        unsent: () => this.unsent,
        fail: (code) => this.heard.push(code),
      },
    );
  }

  start(call: TaskCall, size = 100): void {
    const reference = ++this.#reference;
    const asInput = () => ({ data: Buffer.from(`${reference}`), binary: false });
    const answer = (given: TaskAnswer) => {
      this.heard.push(reference);
      return given;
    };
    this.calls.start({ call, reference, size, asInput, answer, page() {}, result() {}, pieces() {} });
  }

  async answerAll(): Promise<void> {
    await cycle();
    for (const answer of this.#homes.splice(0)) answer();
    await cycle();
  }
}

describe('the task calls of a connection', () => {
  it('bounds reads by count, and still takes steps', async () => {
    const bench = new Bench();
    for (let n = 0; n < 16_384; n++) bench.start(readOf(n));
    assert.throws(() => bench.start(readOf(0)), LIMIT);
    bench.start(CANCEL);
    await bench.answerAll();
    assert.equal(bench.heard.length, 16_385);
    bench.start(readOf(0));
  });

  it('bounds the reads of one task', async () => {
    const bench = new Bench();
    for (let i = 0; i < 64; i++) bench.start(readOf(1));
    assert.throws(() => bench.start(readOf(1)), LIMIT);
    bench.start(readOf(2));
    await bench.answerAll();
    bench.start(readOf(1));
  });

  it('bounds steps by bytes, and still takes reads', async () => {
    const bench = new Bench();
    for (let i = 0; i < 256; i++) bench.start(CANCEL, 63 * 1024);
    assert.throws(() => bench.start(CANCEL), LIMIT);
    bench.start(readOf(0));
    await bench.answerAll();
    bench.start(CANCEL);
  });

  it('refuses reads while answers pile up, and still answers steps', async () => {
    const bench = new Bench();
    bench.start(readOf(0));
    bench.start(CANCEL);
    bench.unsent = 9 * 1024 * 1024;
    await bench.answerAll();
    assert.deepEqual(bench.heard, ['OVERLOADED', 2]);
  });

  it('gives open calls to the new shard in order, and no longer answers them', async () => {
    const bench = new Bench();
    bench.start(readOf(0));
    await bench.answerAll();
    bench.start(readOf(0));
    bench.start(CANCEL);
    assert.equal(`${bench.calls.takeAsInput().map(({ data }) => data)}`, '2,3');
    await bench.answerAll();
    assert.deepEqual([bench.heard, bench.session.unfinished], [[1], 0]);
  });

  it('keeps the session here for a step that is not safe to repeat', () => {
    const bench = new Bench();
    bench.start({ ...CANCEL, kind: 'retry', token: undefined });
    assert.equal(bench.session.unfinished, 1);
  });
});
