/** Carries out the orders of recovery on one shard. Each part keeps its own orders, and applies them to newcomers too. */
import type { Sessions } from '../../live/agents/sessions.js';
import { NO_ORDERS, type Orders } from '../../live/control/orders.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import type { Emergency } from './emergency.js';

interface OrderedParts {
  readonly exchange: Exchange;
  readonly sessions: Sessions;
  readonly mailboxes: Mailboxes;
  readonly emergency: Emergency;
}

export class RecoveryOrders {
  readonly #parts: OrderedParts;
  #resets = NO_ORDERS.resets;

  constructor(parts: OrderedParts) {
    this.#parts = parts;
  }

  obey({ avoided, paused, resets, keep }: Orders): void {
    const { exchange, sessions, mailboxes, emergency } = this.#parts;
    exchange.tick('obeying orders');
    emergency.keepOnly(keep);
    sessions.avoid(avoided);
    mailboxes.withholding.set(avoided, paused);
    this.#resets = resets;
    this.check();
  }

  /** Called periodically, because a session that moves between shards can end only after its move. */
  check(): void {
    const { sessions } = this.#parts;
    for (const { agentId, epoch } of this.#resets) {
      const session = sessions.settled(agentId);
      if (session?.agent.epoch === epoch)
        sessions.end(
          session,
          'CONNECTION_RESET',
          'The bus has reset this connection: "flowbus recovery ls" says why.',
        );
    }
  }
}
