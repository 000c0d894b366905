/** Keeps the catalogs of large copies and standbys up to date. See mailboxes/task-catalog.ts. */

import type { Strides } from '../../base/queues/chores.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Copy } from '../mailboxes/copy.js';
import { TaskCatalog } from '../mailboxes/task-catalog.js';

export class Cataloging {
  /** A copy with fewer `messages` loads within moments. Most messages leave before they are `age` ms old. */
  limits = { messages: 256, age: 3000 };
  readonly #exchange: Exchange;
  /** The copies with messages that their catalogs lack. */
  readonly #behind = new Set<Copy>();
  #isRunning = false;

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
  }

  /** Call this when a copy has got a message. Groups get no catalog, because they have no tasks. */
  readonly grown = (copy: Copy): void => {
    if (copy.byOffset.size >= this.limits.messages && copy.record.kind !== 'group') this.#behind.add(copy);
  };

  /** Called periodically. */
  check(): void {
    if (this.#behind.size > 0 && !this.#isRunning)
      this.#exchange.chores.paced('cataloging the tasks of copies', this.#catchUp());
  }

  *#catchUp(): Strides {
    this.#isRunning = true;
    for (const copy of this.#behind) {
      if (!copy.isEnded) copy.catalog ??= new TaskCatalog(copy.record.name);
      if (copy.isEnded || (yield* copy.catalog!.extend(copy.byOffset, this.#exchange.wall, this.limits.age)))
        this.#behind.delete(copy);
      yield;
    }
    this.#isRunning = false;
  }
}
