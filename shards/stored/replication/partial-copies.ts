/**
 * A new copy gets the archived tasks of its mailbox in the background, which can take minutes. If it takes over meanwhile,
 * its home has a *gap*, and refuses the ids that may lie in it. archive/recall.ts closes the gap.
 */

import type { Strides } from '../../base/queues/chores.js';
import type { HomeRecord } from '../../live/control/consume-spec.js';
import { memberOf } from '../../live/control/placement.js';
import type { Copy } from '../mailboxes/copy.js';
import type { ArchiveHooks } from '../mailboxes/task-hooks.js';

export interface PartialCopiesHost {
  readonly archive: ArchiveHooks;
}

export class PartialCopies {
  readonly #host: PartialCopiesHost;
  readonly #copies = new Set<Copy>();

  constructor(host: PartialCopiesHost) {
    this.#host = host;
  }

  get size(): number {
    return this.#copies.size;
  }

  get records(): HomeRecord[] {
    return [...this.#copies].flatMap((copy) => (copy.isEnded || this.#isComplete(copy) ? [] : copy.record));
  }

  /** Call this for each new or restored copy, and when its home is heard. */
  watch(copy: Copy): void {
    if (copy.record.archived !== undefined) this.#copies.add(copy);
  }

  /** Call this before a copy becomes the home. */
  noteGap(copy: Copy): void {
    if (this.#isComplete(copy)) return;
    const { gaps = [], copyOf, disk, archived } = copy.record;
    const gap = { home: memberOf(copyOf!, disk!), holders: archived?.holders };
    copy.record = { ...copy.record, gaps: [...gaps, gap] };
  }

  /** A copy notes that it is complete, because the archive forgets that when the tasks expire. */
  *check(): Strides {
    for (const copy of this.#copies) {
      if (copy.isEnded) this.#copies.delete(copy);
      else if (this.#isComplete(copy)) {
        this.#copies.delete(copy);
        copy.record = { ...copy.record, archived: undefined };
        copy.write();
      }
      yield;
    }
  }

  #isComplete({ record: { name, archived } }: Copy): boolean {
    const { archive } = this.#host;
    return (archived === undefined || archive.hasReached(name, archived)) && !archive.lacks(name);
  }
}
