/** How the programs of team.ts wait, and repeat a call that was refused. */
import type { FlowbusError } from '../../lib/client/index.js';

/** The time until a program repeats a refused call (ms). */
export const REPEAT = 300;
/** The SDK leaves these errors to the program. */
export const REFUSALS = new Set([
  'CONNECT_FAILED',
  'JOURNAL_FULL',
  'MAILBOX_UNAVAILABLE',
  'NO_MAILBOX',
  'TIMEOUT',
]);

/** Resumes the caller in its own process. */
export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

export async function repeat<T>(call: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  for (; ; await sleep(REPEAT)) {
    try {
      return await call();
    } catch (error) {
      if (!REFUSALS.has((error as FlowbusError).code) || signal?.aborted) throw error;
    }
  }
}
