/** The interface that the bench needs from a task queue. Each queue keeps a finished task for a day. */
import type { Access, BusName } from './bus.js';

export const NAME = 'bench';
export const DAY_IN_SECONDS = 86_400;

export interface QueueOptions {
  bus: BusName;
  url: string;
  /** Only for flowbus: another built checkout, whose SDK is used. Null means this one. */
  checkout: string | null;
  /**
   * Only for flowbus and BullMQ: each task may be retried, and stores a checkpoint for each step. On flowbus it also has
   * labels and a tenant.
   */
  durable: boolean;
  /** Only for flowbus and JetStream. */
  access: Access;
}

export interface TaskQueue {
  /** Serves this many tasks at a time. Call it before any process calls `asker`. */
  work<T extends object>(concurrency: number, resultOf: (input: T) => T): Promise<unknown>;
  /** Resolves with a function that asks for a task, and resolves with its result. */
  asker(): Promise<(id: string, input: object) => Promise<unknown>>;
}
