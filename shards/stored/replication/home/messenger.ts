/** Writes what a home tells its copy, apart from the messages themselves: requests, and which messages to forget. */

import { ACK_SIZE, nackPayload, writeAck } from '../../../../lib/wire/delivery.js';
import { writeU32 } from '../../../../lib/wire/frame.js';
import { RecordKind } from '../../../base/links/links.js';
import { type HomeRecord, sourceOf } from '../../../live/control/consume-spec.js';
import { encodeControlMessage } from '../../../live/control/messages.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import { BUS_NAME, type SenderId } from '../../../live/routing/sender-ids.js';
import type { MailboxEntry } from '../../mailbox-queue/mailbox-entry.js';
import { CopyStage } from '../../mailboxes/copy-stage.js';
import type { Home } from '../../mailboxes/home.js';
import { NO_SETTINGS } from '../../mailboxes/home-record.js';
import { SESSION_PREFIX } from '../../mailboxes/mailbox-records.js';
import type { MailboxRef } from '../../mailboxes/mailbox-ref.js';
import type { MailboxReplica } from '../../mailboxes/replica.js';
import { encodeRequest, type Request } from '../requests.js';

/** The most runs of finished offsets in one record. */
const MAX_GONE = 1024;

export class Messenger {
  readonly #exchange: Exchange;
  /** The sender id by which other nodes know this shard. */
  #self: SenderId | null = null;
  readonly #record = new Uint8Array(SESSION_PREFIX + MAX_GONE * ACK_SIZE);

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
  }

  /** The mailbox's record, with the epoch that it will have once the copy is whole. */
  recordOf(home: Home): HomeRecord {
    const { record, replica } = home;
    const { disk } = home.notice;
    return {
      ...record,
      epoch: record.epoch + (replica?.rise ?? 0),
      copyOf: this.#exchange.settings.node,
      disk,
    };
  }

  /** A request with the reference 0 gets no answer. */
  tell(ref: number, request: Request): void {
    const of = encodeRequest(request);
    const spec = {
      kind: 'copy' as const,
      name: sourceOf(this.#exchange.settings.node, of.record.store),
      pattern: of.record.name,
      consumer: BUS_NAME,
      prefetch: 0,
      ...NO_SETTINGS,
      of,
    };
    const { gateway } = this.#exchange;
    gateway?.tell(encodeControlMessage({ t: 'consume', ref, session: this.#number, tag: 0, spec }));
    this.#exchange.tick();
  }

  /** Tells copies about finished messages. If the link is full, the rest stays in `withGone`. */
  tellGone(withGone: Set<MailboxReplica>): void {
    for (const replica of withGone) {
      const { gone, place, stage, home } = replica;
      // The start of a fill adds the replica again.
      if (place === null || stage === CopyStage.asking || home.role.isOutranked || home.replica !== replica) {
        withGone.delete(replica);
        continue;
      }
      let told = 0;
      while (told < gone.length && this.#tellRuns(place, gone, told)) told += 2 * MAX_GONE;
      gone.splice(0, told);
      // All copies are behind the same link.
      if (gone.length > 0) return;
      withGone.delete(replica);
    }
  }

  /** Sends one record of runs, from `gone[from]` on. Returns false if the link is full. */
  #tellRuns({ slot, notice: { handle } }: MailboxRef, gone: readonly number[], from: number): boolean {
    const to = Math.min(gone.length, from + 2 * MAX_GONE);
    let size = SESSION_PREFIX;
    for (let i = from; i < to; i += 2, size += ACK_SIZE)
      writeAck(this.#record, size, handle, gone[i], gone[i + 1]);
    writeU32(this.#record, 0, this.#number);
    return this.#exchange.peers[slot]?.send(RecordKind.acks, true, this.#record, 0, size) ?? false;
  }

  /**
   * Tells the copy to forget a refused message and its id. The publisher may retry after the copy has taken
   * over.
   */
  tellRefused({ slot, notice: { handle } }: MailboxRef, { offset }: MailboxEntry): void {
    const nack = nackPayload(handle, offset, '');
    writeU32(this.#record, 0, this.#number);
    this.#record.set(nack, SESSION_PREFIX);
    const size = SESSION_PREFIX + nack.length;
    this.#exchange.peers[slot]?.send(RecordKind.nack, true, this.#record, 0, size);
    this.#exchange.tick();
  }

  get #number(): number {
    this.#self ??= this.#exchange.senders.allot(BUS_NAME, this.#exchange.now);
    return this.#self?.number ?? 0;
  }
}
