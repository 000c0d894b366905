/** Durable tasks that store checkpoints and then wait for an approval, as agents do. */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import type { Agent, RunningTask, Task } from '../../lib/client/index.js';
import type { TaskRecord } from '../../lib/wire/task.js';
import { fetchPage } from '../integration/broker/node.js';
import { range } from '../integration/security/arrivals.js';
import type { Broker } from './broker.js';

export const MIB = 1024 * 1024;
export const DURABLE = { durable: true, concurrency: 16, suspendAfter: 0 } as const;

/** Each task and step has its own text, which begins with their names. */
export function documentOf(id: string, step: number, size: number): string {
  const name = `<${id} ${step}>`;
  return name.padEnd(size, createHash('sha256').update(name).digest('hex'));
}

/** The task fails if a replay gets a wrong checkpoint. `runs` counts the steps that were carried out. */
export function drafting(steps: number, size: number, runs = { count: 0 }) {
  return async (task: RunningTask): Promise<string> => {
    for (let step = 0; step < steps; step++) {
      const document = documentOf(task.id, step, size);
      const stored = await task.step(`call ${step}`, () => {
        runs.count++;
        return document;
      });
      if (stored !== document) throw new Error(`The checkpoint ${step} is wrong.`);
    }
    return String(await task.ask('Send it?'));
  };
}

export function submit(asker: Agent, count: number, capability = 'draft'): Promise<Task[]> {
  return Promise.all(
    range(count).map((n) =>
      asker.task({ capability }, 'x', { id: `${capability}-${n}`, waitForWorker: true }),
    ),
  );
}

/** Answers the question of each task when it comes, and resolves with the results. */
export function approve(tasks: readonly Task[]): Promise<string[]> {
  return Promise.all(
    tasks.map(async (task) => {
      // An attempt that is interrupted asks again.
      for await (const event of task)
        if (event.kind === 'question')
          await task.answer('yes').catch((error) => assert.equal(error.code, 'NO_QUESTION'));
      return (await task.result()).text();
    }),
  );
}

/** Why the task waits, if it does. */
export async function reasonOf(
  broker: Broker,
  { address }: Pick<Task, 'address'>,
): Promise<string | undefined> {
  const { body } = await fetchPage(broker, `/v1/tasks/${encodeURIComponent(address)}`);
  const page = JSON.parse(body);
  return ((page.task ?? page) as TaskRecord).waiting?.reason;
}

/** The bytes of a process that the system cannot take back. */
export function privateMemoryOf(pid: number): number {
  return 1024 * Number(/^RssAnon:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))![1]);
}
