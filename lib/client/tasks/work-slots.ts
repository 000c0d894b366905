/** The `atOnce` slots of one `work()`. A parent gives up its slot while it waits for a child. */
import type { TaskRecord } from '../../wire/task.js';

export interface SlotUser {
  readonly lane: number;
  /** Null for a job that is no task. */
  readonly record: Pick<TaskRecord, 'address' | 'parent'> | null;
}

/** A parent that goes on comes before new tasks of any lane. */
const BACK = -1;

export class WorkSlots {
  readonly #atOnce: number;
  readonly #onWanted: () => void;
  readonly #holders = new Set<SlotUser>();
  readonly #parents = new Set<SlotUser>();
  /** Sorted by rank. The mailbox's prefetch bounds it. */
  readonly #queue: { user: SlotUser; rank: number; proceed: () => void }[] = [];

  /** `onWanted` is called when `wanted` has changed. */
  constructor(atOnce: number, onWanted: () => void) {
    this.#atOnce = atOnce;
    this.#onWanted = onWanted;
  }

  /** How many unfinished tasks keep all slots busy. */
  get wanted(): number {
    return this.#atOnce + this.#parents.size;
  }

  /** Resolves when `user` has a slot, or no longer waits for one. */
  take(user: SlotUser): Promise<void> {
    const rank = this.#parents.delete(user) ? BACK : user.lane;
    if (rank === BACK) this.#onWanted();
    return new Promise((proceed) => {
      const at = this.#queue.findLastIndex((other) => other.rank <= rank) + 1;
      this.#queue.splice(at, 0, { user, rank, proceed });
      this.#hand();
    });
  }

  /** `user` begins to wait for a child. */
  lend(user: SlotUser): void {
    this.leave(user);
    this.#parents.add(user);
    this.#onWanted();
  }

  leave(user: SlotUser): void {
    if (this.#parents.delete(user)) this.#onWanted();
    if (!this.#holders.delete(user)) {
      const at = this.#queue.findIndex((waiting) => waiting.user === user);
      if (at >= 0) this.#queue.splice(at, 1)[0].proceed();
    }
    this.#hand();
  }

  /** A parent has gone on without a slot. It counts again, even if that exceeds `atOnce`. */
  count(user: SlotUser): void {
    if (!this.#parents.delete(user)) return;
    this.#holders.add(user);
    this.#onWanted();
  }

  #hand(): void {
    for (let i = 0; i < this.#queue.length; ) {
      const { user, rank, proceed } = this.#queue[i];
      if (this.#holders.size < this.#atOnce || (rank === BACK && this.#hasChildInSlot(user))) {
        this.#queue.splice(i, 1);
        this.#holders.add(user);
        proceed();
      } else if (rank === BACK) i++;
      else return;
    }
  }

  /** A parent never waits for the slot of its own child, which may need its answer, its note or its cancel. */
  #hasChildInSlot({ record }: SlotUser): boolean {
    for (const holder of this.#holders) if (record && holder.record?.parent === record.address) return true;
    return false;
  }
}
