/** With `replicas: 2`, a mailbox is unavailable only while its copy takes over. So its assured publishes are sent again. */
import type { FlowbusError } from '../../errors.js';
import { crowdPause, FAILOVER_PATIENCE } from '../connection/outage.js';
import type { Outbox } from '../sending/outbox.js';
import type { AckKey, Requests } from './requests.js';
import type { Rewriting } from './rewriting.js';

export class Failover {
  /** The broker's mailboxes have copies. */
  hasCopies = false;
  readonly #requests: Requests;
  readonly #outbox: Outbox;
  readonly #rewriting: Rewriting;
  /** The publishes that were refused since the last try. The limit of pending ones bounds them. */
  readonly #due = new Set<AckKey>();

  constructor(requests: Requests, outbox: Outbox, rewriting: Rewriting) {
    this.#requests = requests;
    this.#outbox = outbox;
    this.#rewriting = rewriting;
  }

  /** Replaces the default time limit of a call (ms). Without copies, no failover is worth the wait. */
  get patience(): number | undefined {
    return this.hasCopies ? FAILOVER_PATIENCE : undefined;
  }

  /** Returns whether the publish stays pending after this error. Its caller must repeat it. */
  keepsPending(key: AckKey, error: FlowbusError): boolean {
    return this.hasCopies && error.code === 'MAILBOX_UNAVAILABLE' && this.#requests.keepPending(key, error);
  }

  /** Like `keepsPending`, for a frame that the broker has refused. */
  willRepeat(id: Uint8Array, error: FlowbusError): boolean {
    const key = this.#requests.ackKey(id, 0, id.length);
    if (!this.keepsPending(key, error)) return false;
    if (this.#due.size === 0) setTimeout(() => this.#repeat(), crowdPause(this.#requests.size));
    this.#due.add(key);
    return true;
  }

  #repeat(): void {
    const requests = this.#requests;
    const { queues, sender } = this.#outbox;
    queues.repeat(
      this.#rewriting.rewriter(null, null, false),
      (b, start, end) => this.#due.has(requests.ackKey(b, start, end)) && requests.awaitsAck(b, start, end),
    );
    this.#due.clear();
    sender.flush();
  }
}
