/**
 * Slows down the publishers on this shard when a mailbox is nearly full.
 *
 * The mailbox's home tells all shards about its pressure (see shards/base/queues/fullness.ts). Each shard then
 * handles its own agents as they publish. Live publishers get no credit while the mailbox holds them. Assured
 * publishers are told when the pressure begins and ends.
 */

import { slotOfHandle } from '../../live/control/mailbox-notice.js';
import type { PressureNotice } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { Holds } from '../../live/routing/holds.js';
import type { SenderId } from '../../live/routing/sender-ids.js';
import type { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import type { MailboxTable } from './mailbox-table.js';

/** The publishers on this shard that one mailbox under pressure affects. */
export class AffectedPublishers {
  readonly name: string;
  holds = false;
  /** Live publishers that get no credit. */
  readonly held: Holds;
  /** The connections of assured publishers that got a pressure notice, by sender number. */
  readonly notified = new Map<number, Sink>();

  constructor(name: string, exchange: Exchange) {
    this.name = name;
    this.held = new Holds(exchange);
  }
}

export class Backpressure {
  readonly #slot: number;
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #sessionOf: (number: number) => Session | null;
  /** All mailboxes under pressure. */
  readonly #byHandle = new Map<number, AffectedPublishers>();

  constructor(
    slot: number,
    exchange: Exchange,
    table: MailboxTable,
    sessionOf: (number: number) => Session | null,
  ) {
    this.#slot = slot;
    this.#exchange = exchange;
    this.#table = table;
    this.#sessionOf = sessionOf;
  }

  /** Handles a notice from the home of a mailbox. */
  heard({ handle, active, holds }: PressureNotice): void {
    if (!active) {
      this.#end(handle);
      return;
    }
    const ref = this.#table.find(handle);
    if (ref === undefined) return;
    ref.pressure ??= new AffectedPublishers(ref.notice.name, this.#exchange);
    ref.pressure.holds = holds;
    this.#byHandle.set(handle, ref.pressure);
    if (!holds) ref.pressure.held.releaseAll();
  }

  /** A live message of `from` on `topic` went to a mailbox under pressure. */
  live(pressure: AffectedPublishers, from: SenderId, topic: string | null): void {
    if (!pressure.holds || from.number === 0 || from.engine !== this.#slot || topic === null) return;
    if (!pressure.held.has(from, topic)) pressure.held.add(from, topic);
  }

  /** An assured message of `session` went to a mailbox under pressure. */
  assured(pressure: AffectedPublishers, { sender, sink }: Session): void {
    if (sink === null || pressure.notified.get(sender.number) === sink) return;
    pressure.notified.set(sender.number, sink);
    sink.pressure?.({ mailbox: pressure.name, active: true });
  }

  /**
   * Forgets a session that has lost its connection. A mailbox may stay full for days, and entries would pile
   * up.
   */
  left({ sender }: Session): void {
    for (const pressure of this.#byHandle.values()) {
      pressure.notified.delete(sender.number);
      pressure.held.release(sender);
    }
  }

  /** Ends the pressure for a session that is handed over. Its new shard reports the pressure again. */
  moved(session: Session): void {
    for (const { name, notified } of this.#byHandle.values())
      if (notified.has(session.sender.number)) session.sink?.pressure?.({ mailbox: name, active: false });
    this.left(session);
  }

  /** Releases the publishers that the mailboxes of a lost engine held. */
  peerLost(slot: number): void {
    for (const handle of this.#byHandle.keys()) if (slotOfHandle(handle) === slot) this.#end(handle);
  }

  #end(handle: number): void {
    const pressure = this.#byHandle.get(handle);
    if (pressure === undefined) return;
    this.#byHandle.delete(handle);
    const ref = this.#table.find(handle);
    if (ref !== undefined) ref.pressure = null;
    pressure.held.releaseAll();
    for (const [number, sink] of pressure.notified) {
      if (this.#sessionOf(number)?.sink === sink) sink.pressure?.({ mailbox: pressure.name, active: false });
    }
  }
}
