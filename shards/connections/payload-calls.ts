/** Carries out the calls of one WebSocket about large payloads, and bounds those that have no answer yet. */

import { FlowbusError } from '../../lib/errors.js';
import type { PayloadAnswer, PayloadCall } from '../../lib/wire/payload-calls.js';
import type { Session } from '../routing/session.js';
import { clientOfSession } from './client-of.js';
import type { ConnectionContext } from './context.js';

/** The answer to a read may fill a frame, so this bounds the answers on their way too. */
const MAX_OPEN = 128;
/** With this many bytes of answers unsent, reads fail. The client would soon count as a slow reader. */
const MAX_UNSENT = 4 * 1024 * 1024;

export class PayloadCalls {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #isOpen: () => boolean;
  #open = 0;

  /** `isOpen`: the connection still serves the session. */
  constructor(context: ConnectionContext, session: Session, isOpen: () => boolean) {
    this.#context = context;
    this.#session = session;
    this.#isOpen = isOpen;
  }

  /** Returns the answer, or a promise of it. Copies the bytes of a `put` before it returns. */
  call(call: PayloadCall): PayloadAnswer | Promise<PayloadAnswer> {
    const { payloads, limiter } = this.#context;
    const client = clientOfSession(this.#session);
    switch (call.call) {
      case 'open':
        payloads.check(call.size);
        return { address: payloads.pool.open(client.name, call, this.#isOpen, call.isUrgent) };
      case 'put':
        if (client.rights !== undefined) limiter.charge(client.rights, 'bytes', call.data.length);
        payloads.pool.put(client.name, call.address, call.offset, call.data);
        return {};
      case 'share':
        return this.#counted(() => payloads.share(client, call.address, call).then(() => ({})));
      case 'read':
        if (this.#session.lanes.control.bytes > MAX_UNSENT)
          throw new FlowbusError('OVERLOADED', 'Too many answers wait for you. Repeat this call.');
        return this.#counted(async () => {
          const { data } = await payloads.read(client, call.address, call.offset, call.length);
          return { data };
        });
      case 'done':
        payloads.done(client, call.address);
        return {};
    }
  }

  #counted(work: () => Promise<PayloadAnswer>): Promise<PayloadAnswer> {
    if (this.#open === MAX_OPEN)
      throw new FlowbusError('LIMIT_REACHED', `A connection may have ${MAX_OPEN} calls about payloads open.`);
    this.#open++;
    return work().finally(() => this.#open--);
  }
}
