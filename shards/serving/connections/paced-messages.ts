/** The messages of a JSON connection that wait for its agent's rate. */
import { Fifo } from '../../../lib/queues/fifo.js';
import type { Reason } from '../../base/telemetry/ledger.js';
import type { Rate } from '../../live/routing/rate.js';
import type { Session } from '../../live/routing/session.js';
import type { ConnectionContext } from './context.js';
import { MAX_WAITING_BYTES, MESSAGE_OVERHEAD } from './held-publishes.js';
import { MESSAGES_PER_STRIDE, messageTimeLeft, type Publish, WaitingPublishes } from './waiting-publishes.js';

/** Takes a message that has paid or expired. It does not throw. */
type OnDue = (session: Session, publish: Publish) => void;

export class PacedMessages extends WaitingPublishes {
  readonly #onDue: OnDue;
  /** `bytes` is the size of the operation. */
  readonly #queue = new Fifo<{ readonly publish: Publish; readonly bytes: number }>();

  constructor(context: ConnectionContext, session: Session, onDue: OnDue) {
    super(context, session, MAX_WAITING_BYTES);
    this.#onDue = onDue;
  }

  keep(publish: Publish, bytes: number): void {
    this.#queue.push({ publish, bytes });
    this.added(bytes + MESSAGE_OVERHEAD);
    this.session.credit.charge(bytes + MESSAGE_OVERHEAD);
  }

  protected publishOldest(rate: Rate): number {
    let released = 0;
    for (let count = 0; count < MESSAGES_PER_STRIDE && this.#queue.length > 0; count++) {
      const { publish, bytes } = this.#queue.first()!;
      const { topic, retain } = publish.message;
      const left = messageTimeLeft(publish, this.context.exchange.clock);
      if (!this.mayLeave(rate, bytes, left, retain ? topic : null)) break;
      this.#queue.shift();
      released += bytes + MESSAGE_OVERHEAD;
      this.#onDue(this.session, publish);
    }
    return released;
  }

  protected drop(reason: Reason): void {
    for (const { publish } of this.#queue.takeAll())
      this.context.exchange.traffic.droppedOn(publish.message.topic, reason, 1);
  }
}
