/** Holds what a task's home has pushed to one loop, until the loop takes it. */
import { MAX_READ_WAIT, type Piece, type ReadCall, type TaskAnswer } from '../../wire/task.js';
import type { TaskLine } from './task-line.js';

export type Push = TaskAnswer | Piece[];

/** With this much waiting (bytes), the read ends. It begins again when the loop has caught up. */
const MAX_WAITING = 256 * 1024;
/** About the memory of a step or a piece besides its payload. */
const OVERHEAD = 256;

export class Subscription {
  readonly #line: Pick<TaskLine, 'call'>;
  readonly #task: Pick<ReadCall, 'task' | 'parent'>;
  readonly #signal: AbortSignal;
  readonly #onAnswer: (answer: TaskAnswer) => void;
  #waiting: Push[] = [];
  #bytes = 0;
  #after = 0;
  #isOpen = false;
  #failure: unknown;
  #wake: (() => void) | null = null;

  /** `signal` ends it. `onAnswer` gets each answer as it arrives. */
  constructor(
    line: Pick<TaskLine, 'call'>,
    task: Pick<ReadCall, 'task' | 'parent'>,
    signal: AbortSignal,
    onAnswer: (answer: TaskAnswer) => void,
  ) {
    this.#line = line;
    this.#task = task;
    this.#signal = signal;
    this.#onAnswer = onAnswer;
  }

  /** Resolves with all that has come since the last call. Do not call it after the answer that completes the task. */
  async next(): Promise<Push[]> {
    while (this.#waiting.length === 0) {
      if (this.#failure !== undefined) throw this.#failure;
      if (!this.#isOpen) void this.#open();
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    const pushes = this.#waiting;
    this.#waiting = [];
    this.#bytes = 0;
    return pushes;
  }

  async #open(): Promise<void> {
    const after = this.#after;
    const call: ReadCall = {
      call: 'read',
      ...this.#task,
      after,
      wait: MAX_READ_WAIT,
      follow: true,
      live: true,
    };
    this.#isOpen = true;
    try {
      await this.#line.call(call, { signal: this.#signal, onPush: (push) => this.#take(push) });
    } catch (error) {
      this.#failure = error;
    }
    this.#isOpen = false;
    this.#wakeLoop();
  }

  /** Returns whether the read should stay open. */
  #take(push: Push): boolean {
    const isAwaited = this.#wake !== null;
    this.#waiting.push(push);
    this.#wakeLoop();
    if ('steps' in push) {
      this.#after = push.after;
      this.#onAnswer(push);
      // If nobody waits at a heartbeat, the loop may be abandoned. `next` opens the read again.
      if (push.steps.length === 0 && !isAwaited) return false;
    }
    for (const { data } of 'steps' in push ? push.steps : push) this.#bytes += data.length + OVERHEAD;
    return this.#bytes < MAX_WAITING;
  }

  #wakeLoop(): void {
    this.#wake?.();
    this.#wake = null;
  }
}
