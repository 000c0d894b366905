/**
 * When a shard of this node dies, other nodes drop the consumers whose sender numbers name that shard. After
 * handovers that is wrong in two ways, which the gateway corrects here:
 *
 * - An agent that had left the shard lives on. Its new shard must consume again.
 * - An agent that had come to the shard has ended with it. The gateway leaves its mailboxes for it.
 */

import type { Strides } from '../../base/queues/chores.js';
import { ADRIFT } from '../../live/control/leaving.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { firstEngineOf } from '../../live/routing/sender-ids.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';

type Leave = (message: ControlMessage & { t: 'leave' }) => void;

export class LocalConsumers {
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #leave: Leave;
  /** By sender number: the mailboxes on other nodes that an agent has asked for and not left. */
  readonly #asked = new Map<number, Set<string>>();

  /** `leave` tells the node of a mailbox that a consumer has left. */
  constructor(exchange: Exchange, table: MailboxTable, leave: Leave) {
    this.#exchange = exchange;
    this.#table = table;
    this.#leave = leave;
  }

  asked(session: number, mailbox: string): void {
    this.#asked.getOrInsert(session, new Set()).add(mailbox);
  }

  left(session: number, handle: number): void {
    this.#asked.get(session)?.delete(this.#table.find(handle)?.notice.name ?? '');
  }

  ended(session: number): void {
    this.#asked.delete(session);
  }

  /** Call this after the other nodes were told of the loss. */
  shardLost(slot: number): void {
    const { peers, chores, whereabouts } = this.#exchange;
    const dropped = encodeControlMessage({ t: 'consumers-dropped', slot });
    for (const peer of peers) peer?.tell(dropped);
    const wasThere = whereabouts.servedBy(slot);
    const gone = [...this.#asked].filter(([session]) => wasThere(session));
    for (const [session] of gone) this.ended(session);
    const arrived = gone.filter(([session]) => firstEngineOf(session) !== slot);
    chores.start('consumers of a lost shard', this.#leaveAll(arrived));
  }

  *#leaveAll(consumers: readonly [session: number, mailboxes: Set<string>][]): Strides {
    for (const [session, mailboxes] of consumers)
      for (const name of mailboxes) {
        const handle = this.#table.named(name)?.notice.handle;
        if (handle !== undefined) this.#leave({ t: 'leave', session, handle, ...ADRIFT });
        yield;
      }
  }
}
