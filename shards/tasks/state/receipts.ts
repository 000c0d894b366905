/**
 * A *receipt* is a write of a durable task that a replay may still repeat. The journal does not record when a receipt is
 * forgotten. Each write lists its task's other receipts instead, so that a restart can tell which ones are left.
 */
import type { Write } from './write.js';

/** A write lists none if its task has more. */
const MAX_LISTED = 16;

export class Receipts {
  /** By the address of the task. */
  readonly #byTask = new Map<string, Set<Write>>();

  add(write: Write): void {
    const { task } = write.state;
    if (task !== undefined) this.#byTask.getOrInsertComputed(task, () => new Set()).add(write);
  }

  delete(write: Write): void {
    const { task = '' } = write.state;
    const writes = this.#byTask.get(task);
    if (writes?.delete(write) && writes.size === 0) this.#byTask.delete(task);
  }

  /** The `receipts` for the next write of this task. */
  versionsOf(task: string): number[] | undefined {
    const writes = this.#byTask.get(task) ?? new Set();
    return writes.size > MAX_LISTED ? undefined : Array.from(writes, ({ state }) => state.version);
  }

  /** The receipts that had been forgotten before this write. */
  forgottenBefore({ state: { task, version, receipts } }: Write): Write[] {
    if (receipts === undefined) return [];
    const isForgotten = ({ state }: Write): boolean =>
      state.version < version && !receipts.includes(state.version);
    return [...(this.#byTask.get(task!) ?? [])].filter(isForgotten);
  }
}
