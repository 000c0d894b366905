/** A shard's side of cluster/health.ts. It reports its disk to the gateway, and each of the two notices the other's silence. */

import type { ArchiveLoss } from '../../../lib/mesh.js';
import { RunningTime } from '../../base/runtime/running-time.js';
import { type DiskFault, hungAfter } from '../../live/control/disk-state.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { MailboxWriter } from '../../stored/mailboxes/mailbox-writer.js';

/** The time between two reports without news (ms). */
const INTERVAL = 1000;

export class Pulse {
  readonly #exchange: Exchange;
  readonly #writer: MailboxWriter;
  readonly #archiveLosses: () => readonly ArchiveLoss[];
  readonly #time = new RunningTime();
  #fault: DiskFault | null = null;
  #dueAt = 0;
  /** The time of the oldest report without an answer. */
  #askedAt: number | null = null;
  /** When the gateway was last seen running. Null if it never was. */
  #gatewayUpAt: number | null = null;

  constructor(exchange: Exchange, writer: MailboxWriter, archiveLosses: () => readonly ArchiveLoss[]) {
    this.#archiveLosses = archiveLosses;
    this.#exchange = exchange;
    this.#writer = writer;
  }

  /** A hung disk may have stopped the gateway before it could say so. */
  get isGatewaySilent(): boolean {
    const { now } = this.#time;
    return now - (this.#askedAt ?? now) >= hungAfter(this.#exchange.settings.failoverAfter);
  }

  /**
   * The gateway has died with shard 0, whose successor reads its journal first. By now the other nodes go on without
   * this one.
   */
  get isGatewayGone(): boolean {
    return (
      this.#gatewayUpAt !== null &&
      this.#time.now - this.#gatewayUpAt >= this.#exchange.settings.failoverAfter
    );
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
    if (gateway?.up) this.#gatewayUpAt = now;
    if (disk === null || (now < this.#dueAt && disk.fault === this.#fault)) return;
    this.#fault = disk.fault;
    if (gateway!.up) this.#dueAt = now + INTERVAL;
    this.#askedAt ??= now;
    gateway!.tell(encodeControlMessage({ t: 'pulse', disk, archiveLosses: this.#archiveLosses() }));
  }
}
