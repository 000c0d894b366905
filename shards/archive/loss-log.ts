/** Sums up the finished tasks that are lost early, so that the log names them all in few lines. */
import type { Archive } from './archive.js';

/** Further mailboxes count as `others`. */
const MAX_NAMED = 20;

export class LossLog {
  readonly #archive: Archive;
  readonly #message: string;
  readonly #lost = new Map<string, { read: number; unread: number }>();

  constructor(archive: Archive, message: string) {
    this.#archive = archive;
    this.#message = message;
  }

  add(mailbox: string, isRead: boolean): void {
    const name = this.#lost.size < MAX_NAMED || this.#lost.has(mailbox) ? mailbox : 'others';
    const counts = this.#lost.get(name) ?? { read: 0, unread: 0 };
    this.#lost.set(name, counts);
    counts[isRead ? 'read' : 'unread']++;
  }

  /** Call this periodically. */
  flush(): void {
    if (this.#lost.size > 0 && this.#archive.warn(this.#message, { lost: Object.fromEntries(this.#lost) }))
      this.#lost.clear();
  }
}
