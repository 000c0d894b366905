/** A shard's side of cluster/health.ts. It reports its disk to the gateway, and each of the two notices the other's silence. */

import { encodeControlMessage } from '../control/messages.js';
import { type DiskFault, hungAfter } from '../journal/disk-state.js';
import type { MailboxWriter } from '../mailboxes/mailbox-writer.js';
import type { Exchange } from '../routing/exchange.js';
import { RunningTime } from '../runtime/running-time.js';

/** The time between two reports without news (ms). */
const INTERVAL = 1000;

export class Pulse {
  readonly #exchange: Exchange;
  readonly #writer: MailboxWriter;
  readonly #time = new RunningTime();
  #fault: DiskFault | null = null;
  #dueAt = 0;
  /** The time of the oldest report without an answer. */
  #askedAt: number | null = null;

  constructor(exchange: Exchange, writer: MailboxWriter) {
    this.#exchange = exchange;
    this.#writer = writer;
  }

  /** A hung disk may have stopped the gateway before it could say so. */
  get isGatewaySilent(): boolean {
    const { now } = this.#time;
    return now - (this.#askedAt ?? now) >= hungAfter(this.#exchange.settings.failoverAfter);
  }

  answered(canGiveUp: boolean): void {
    this.#askedAt = null;
    this.#writer.canGiveUp = canGiveUp;
  }

  /** Called periodically. */
  check(): void {
    const { gateway, clock } = this.#exchange;
    const disk = gateway && this.#writer.diskState;
    const now = this.#time.advance(clock);
    if (disk === null || (now < this.#dueAt && disk.fault === this.#fault)) return;
    this.#fault = disk.fault;
    this.#dueAt = now + INTERVAL;
    this.#askedAt ??= now;
    gateway!.tell(encodeControlMessage({ t: 'pulse', disk }));
  }
}
