/** Sums up the finished tasks that are lost early, so that the log names them all in few lines. */
import type { Archive } from './archive.js';

/** Tasks by their result, or only the inputs of done tasks. */
type Loss = 'read' | 'unread' | 'inputs';

/** Further mailboxes count as `others`. */
const MAX_NAMED = 20;

export class LossLog {
  readonly #archive: Archive;
  readonly #message: string;
  readonly #lost = new Map<string, Partial<Record<Loss, number>>>();

  constructor(archive: Archive, message: string) {
    this.#archive = archive;
    this.#message = message;
  }

  add(mailbox: string, loss: Loss, count = 1): void {
    const name = this.#lost.size < MAX_NAMED || this.#lost.has(mailbox) ? mailbox : 'others';
    const counts = this.#lost.getOrInsert(name, {});
    counts[loss] = (counts[loss] ?? 0) + count;
  }

  /** Call this periodically. */
  flush(): void {
    if (this.#lost.size > 0 && this.#archive.warn(this.#message, { lost: Object.fromEntries(this.#lost) }))
      this.#lost.clear();
  }
}
