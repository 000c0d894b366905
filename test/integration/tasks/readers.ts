/** A follower and a worker that a test moves by hand. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task, TaskStep } from '../../../lib/client/index.js';
import { until } from '../../support/until.js';

/** Loops over a task as a program does that shows its text. */
export class Reader {
  readonly steps: TaskStep[] = [];
  /** The text of the latest attempt. */
  text = '';
  /** Resolves with the text when the task has ended. */
  readonly end: Promise<string>;

  constructor(task: Task) {
    this.end = this.#read(task);
    // A test may end before its task.
    this.end.catch(() => {});
  }

  get kinds(): string[] {
    return this.steps.map(({ kind }) => kind);
  }

  untilText(text: string): Promise<void> {
    return until(
      () => `the text "${text}", after "${this.text}"`,
      () => this.text === text,
    );
  }

  untilKinds(...kinds: string[]): Promise<void> {
    return until(
      () => `the steps ${kinds}, after ${this.kinds}`,
      () => `${this.kinds}` === `${kinds}`,
    );
  }

  async #read(task: Task): Promise<string> {
    for await (const step of task) {
      this.steps.push(step);
      if (step.kind === 'begin') this.text = '';
      if (step.kind === 'text') this.text += step.text;
    }
    return this.text;
  }
}

/** Serves the capability with a handler that returns at `end()`. `task` resolves with the first that it gets. */
export async function workOnce(
  worker: Agent,
  capability: string,
): Promise<{ task: Promise<RunningTask>; end(): void }> {
  let end = (): void => {};
  let begin = (_task: RunningTask): void => {};
  const ended = new Promise<void>((resolve) => (end = resolve));
  const task = new Promise<RunningTask>((resolve) => (begin = resolve));
  await worker.work(capability, (running) => {
    begin(running);
    return ended;
  });
  return { task, end };
}

/** Text that was written since `began` has been stored at most every 400 ms. So most of it has come live. */
export async function assertFewSteps(task: Task, began: number): Promise<void> {
  const { steps } = await task.refresh();
  assert.ok(steps <= 3 + (performance.now() - began) / 400, `${steps} steps`);
}
