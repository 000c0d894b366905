/** Clients that call tasks without the SDK. They repeat nothing, so a test sees every error. */
import assert from 'node:assert/strict';
import { avroControl } from '../../../lib/wire/avro.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import type { TaskCall } from '../../../lib/wire/calls/tasks.js';
import { FrameType } from '../../../lib/wire/frame.js';
import type { ListCall, TaskAnswer, TaskEventKind, TaskPage, TaskRecord } from '../../../lib/wire/task.js';
import { readTaskAnswer, taskCallFrame } from '../../../lib/wire/task-frames.js';
import type { JsonAnswer, JsonClient } from '../../support/json-client.js';
import { Changes, until } from '../../support/until.js';
import { RawAgent } from '../broker/raw-agent.js';

export interface JsonTaskAnswer extends JsonAnswer {
  task: TaskRecord;
  steps: {
    n: number;
    kind: TaskEventKind;
    from: string;
    data: unknown;
    encoding?: string;
    signature?: string;
  }[];
  after: number;
  run: string;
}

/** Sends an operation on tasks, and fails if the answer is an error. */
export async function succeed(
  client: JsonClient,
  operation: Record<string, unknown>,
): Promise<JsonTaskAnswer> {
  const answer = await client.ask(operation);
  assert.equal(answer.op, operation.op, JSON.stringify(answer));
  return answer as JsonTaskAnswer;
}

/** Waits for the job of a task, and begins it. Returns the fields that each further step needs. */
export async function begin(
  worker: JsonClient,
  task: string,
): Promise<{ op: 'step'; task: string; run: string }> {
  await jobOf(worker, task);
  const { run } = await succeed(worker, { op: 'step', task, kind: 'begin' });
  return { op: 'step', task, run };
}

export async function jobOf(worker: JsonClient, task: string): Promise<JsonTaskAnswer> {
  const find = () => (worker.messages as JsonTaskAnswer[]).findLast((job) => job.task?.address === task);
  await until(`the job of ${task}`, () => find() !== undefined);
  return find()!;
}

/** A client of the binary protocol. */
export class BinaryCaller {
  readonly agent: RawAgent;
  /** By reference: the answer, or the code of the error. */
  readonly answers = new Map<number, TaskAnswer | TaskPage | string>();
  /** How many answers and errors have come, also for the same reference. */
  count = 0;
  readonly #changes = new Changes();
  #reference = 0;

  private constructor(agent: RawAgent) {
    this.agent = agent;
    agent.socket.on('message', (data: Buffer) => this.#read(data));
  }

  static async join(url: string, agentId: string, token: string | null = null): Promise<BinaryCaller> {
    return new BinaryCaller(await RawAgent.join(`${url}/?agentId=${agentId}`, { agentId, token }));
  }

  /** Returns the reference. */
  send(call: TaskCall | ListCall): number {
    this.agent.socket.send(taskCallFrame(++this.#reference, call));
    return this.#reference;
  }

  async answerTo(reference: number): Promise<TaskAnswer | TaskPage | string> {
    await until('an answer', () => this.answers.has(reference), { changes: this.#changes });
    return this.answers.get(reference)!;
  }

  call(call: TaskCall | ListCall): Promise<TaskAnswer | TaskPage | string> {
    return this.answerTo(this.send(call));
  }

  async succeed(call: TaskCall): Promise<TaskAnswer> {
    const answer = await this.call(call);
    if (typeof answer === 'string') assert.fail(answer);
    return answer as TaskAnswer;
  }

  #read(data: Buffer): void {
    const reader = new BatchReader();
    reader.open(data, 0, data.length, data.length);
    while (reader.next() === Found.frame) {
      const { type, sequence, payloadStart, end } = reader;
      if (type === FrameType.task)
        this.answers.set(sequence, readTaskAnswer(data, payloadStart, end) as TaskAnswer | TaskPage);
      else if (type === FrameType.error)
        this.answers.set(sequence, avroControl.decode('error', data, payloadStart, end).code);
      else continue;
      this.count++;
    }
    this.#changes.happened();
  }
}
