/**
 * Runs a job alone if it is suspected of crashing its workers. A mailbox knows only its own jobs, so the agent holds
 * back those of other mailboxes. If the process then crashes, the broker knows which job caused it.
 */
import { sleep } from '../../repeating.js';
import type { AssuredMessage } from './assured-message.js';
import type { ClientConsumer, ClientConsumers } from './consumers.js';

/** How often to check whether the other jobs have ended (ms). The broker gets as long to learn of the start. */
const ISOLATION_POLL = 50;

export class Isolation {
  private readonly consumers: ClientConsumers;
  private readonly onLost: () => void;
  private suspect: AssuredMessage | null = null;

  /** `onLost` is called when other jobs may start again, although the suspect's handler has not ended. */
  constructor(consumers: ClientConsumers, onLost: () => void) {
    this.consumers = consumers;
    this.onLost = onLost;
  }

  /** No other job may start. */
  get isOn(): boolean {
    return this.suspect?.isOwed ?? false;
  }

  /** Calls `handle` once all other jobs have ended, and resolves with its result. */
  async run(consumer: ClientConsumer, message: AssuredMessage, handle: () => unknown): Promise<unknown> {
    this.suspect = message;
    message.signal.addEventListener('abort', this.onLost);
    for (let isAlone = false; !isAlone;) {
      // A handler that has outlived its lease may hang, so it does not count.
      isAlone = this.consumers.owed <= 1;
      message.working();
      if (isAlone) message.beginAlone();
      await sleep(ISOLATION_POLL);
      if (message.isLost || message.isOutdated || consumer.most === 0) return message.release();
    }
    return handle();
  }
}
