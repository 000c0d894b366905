/** Holds messages and their publishers until the copy has them. Without a copy, publishes wait for `COPY_WAIT`, and are then refused. */

import type { ErrorCode } from '../../../../lib/errors.js';
import { atOnce, type Strides } from '../../../base/queues/chores.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import { EntryState, type MailboxEntry } from '../../mailbox-queue/mailbox-entry.js';
import type { Home } from '../../mailboxes/home.js';
import type { PendingWrite } from '../../mailboxes/pending-write.js';
import type { MailboxReplica } from '../../mailboxes/replica.js';
import type { Replicas } from './replicas.js';

/** How long publishes wait for a copy (ms), and how many may wait. */
const COPY_WAIT = 3000;
const MAX_HELD = 65_536;

export interface HoldingHost {
  hasCopy(home: Home, entry: MailboxEntry): void;
  release(pendingWrite: PendingWrite, code: ErrorCode | null): void;
}

export class Holding {
  readonly #exchange: Exchange;
  readonly #replicas: Replicas;
  readonly #host: HoldingHost;

  constructor(exchange: Exchange, replicas: Replicas, host: HoldingHost) {
    this.#exchange = exchange;
    this.#replicas = replicas;
    this.#host = host;
  }

  /** Whether one more publish may wait for a copy that is not whole. */
  mayWait({ brokenSince, held }: MailboxReplica): boolean {
    return this.#exchange.clock - brokenSince < COPY_WAIT && held.size < MAX_HELD;
  }

  hold(replica: MailboxReplica, entry: MailboxEntry, pendingWrite: PendingWrite): void {
    pendingWrite.awaits++;
    if (replica.held.size === 0) {
      replica.heardAt = this.#exchange.clock;
      this.#replicas.watched.add(replica);
    }
    replica.held.set(entry, pendingWrite);
  }

  /** Makes a duplicate publish wait, because its original may not be copied yet. */
  holdRepeat(replica: MailboxReplica, pendingWrite: PendingWrite): void {
    if (replica.held.size === 0 && !replica.hasUncopied) return;
    pendingWrite.awaits++;
    replica.waiting.push({ pendingWrite, below: replica.home.mailbox.nextOffset });
  }

  /** Lets a message that the copy has stored enter the mailbox. Returns false if it was not held. */
  admit({ home, held, copyId }: MailboxReplica, entry: MailboxEntry): boolean {
    const pendingWrite = held.get(entry);
    if (pendingWrite === undefined) return false;
    held.delete(entry);
    entry.copiedTo = copyId;
    this.#host.hasCopy(home, entry);
    if (pendingWrite !== null) this.#host.release(pendingWrite, null);
    return true;
  }

  /** Answers the duplicate publishes whose originals are no longer held. */
  answerRepeats({ held, waiting, hasUncopied }: MailboxReplica): void {
    if (waiting.length === 0 || hasUncopied) return;
    const oldest = held.keys().next().value?.offset ?? Number.POSITIVE_INFINITY;
    const done = waiting.findIndex(({ below }) => below > oldest);
    for (const { pendingWrite } of waiting.splice(0, done < 0 ? waiting.length : done))
      this.#host.release(pendingWrite, null);
  }

  /** Fails the waiting publishes, and lets their messages enter the mailbox without a copy. */
  release(replica: MailboxReplica): void {
    atOnce(this.#giveUp(replica));
    const held = [...replica.held.keys()];
    replica.held.clear();
    for (const entry of held) if (entry.state !== EntryState.gone) this.#host.hasCopy(replica.home, entry);
  }

  /** Call this periodically while the copy is not whole. */
  refuseOverdue(replica: MailboxReplica): void {
    if (!this.mayWait(replica) && !replica.isRefusing)
      this.#exchange.chores.start('refusing publishes without a copy', this.#refuseWaiting(replica));
  }

  /** Chores take turns. So if each check added one of these, they would crowd out the fill that ends the wait. */
  *#refuseWaiting(replica: MailboxReplica): Strides {
    replica.isRefusing = true;
    yield* this.#giveUp(replica);
    replica.isRefusing = false;
  }

  /** Fails all publishes that wait for the copy. The messages stay held, and their publishers may retry. */
  *#giveUp({ home, ready, waiting, held }: MailboxReplica): Strides {
    const end = home.mailbox.nextOffset;
    this.#exchange.bursts.addEach(ready.splice(0), (resolve) => resolve());
    for (const { pendingWrite } of waiting.splice(0)) {
      this.#host.release(pendingWrite, 'MAILBOX_UNAVAILABLE');
      yield;
    }
    for (const [entry, pendingWrite] of held) {
      // Messages stored since these strides began may still get a copy.
      if (entry.offset >= end) return;
      if (pendingWrite !== null) {
        // A retry may reach another home behind a partition, so this message may be a repeat.
        entry.repeated = true;
        held.set(entry, null);
        this.#host.release(pendingWrite, 'MAILBOX_UNAVAILABLE');
      }
      yield;
    }
  }
}
