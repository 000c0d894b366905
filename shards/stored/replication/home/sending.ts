/** Sends messages to copies: first those that a copy lacks, and then each new one. */

import { LONG_STRIDE, type Strides } from '../../../base/queues/chores.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import type { MailboxEntry } from '../../mailbox-queue/mailbox-entry.js';
import { gapsOf, type OffsetRange } from '../../mailbox-queue/offset-index.js';
import type { Assured } from '../../mailboxes/assured.js';
import { CopyStage } from '../../mailboxes/copy-stage.js';
import type { Claim, CopyStream, MailboxReplica } from '../../mailboxes/replica.js';
import type { Holding } from './holding.js';
import type { Messenger } from './messenger.js';
import type { Replicas } from './replicas.js';

/** Messages in transit to copies that are not whole yet. All these copies share the window. */
const WINDOW = 1024;
/**
 * One stride of a fill skips 512 messages, or sends 64 small ones, or 256 KiB. The refused publishers of the mailbox keep
 * the shard busy with their repeats. With a stride for each message, the fill would get only a few messages into each cycle.
 */
const FILL_COST = { step: 256 * 1024, skip: 512, send: 4096 };

interface Parts {
  readonly exchange: Exchange;
  readonly assured: Assured;
  readonly replicas: Replicas;
  readonly messenger: Messenger;
  readonly holding: Holding;
  /** The copy has confirmed all that it lacked. The listener ends the stage `filling`. */
  readonly onFilled: (replica: MailboxReplica) => void;
}

export class Sending {
  readonly #parts: Parts;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Begins to fill the copy at `replica.place`. `claim` is the one that the request has named. */
  begin(replica: MailboxReplica, claim: Claim | null): void {
    const { exchange, replicas, messenger } = this.#parts;
    const place = replica.place!;
    replica.heardAt = exchange.clock;
    // The copy may have stored these, and its answers may be lost.
    for (const entry of replica.refused) messenger.tellRefused(place, entry);
    replica.refused.clear();
    if (claim?.state === 'sealed' && claim.seal === place.notice.store) {
      replica.lacksRepeatFlags = claim.hasRepeats;
      adoptClaimed(replica, claim.has);
    }
    replica.become(CopyStage.filling);
    replicas.withGone.add(replica);
    this.#fill(replica, replica.stream!);
  }

  /** Sends a message that was just journaled, unless a fill reaches it later. That keeps the order. */
  sendNew(replica: MailboxReplica, entry: MailboxEntry, isHeld: boolean): void {
    const { stream, home } = replica;
    // A candidate takes nothing from its old home. Live messages follow when it has won, see moving.ts.
    if (stream === null || (home.role.hasSuccessor && home.notice.placement)) return;
    if (stream.part === 'over' || (stream.part === 'held' && !isHeld))
      this.#send(replica, stream, entry, false);
  }

  /** Sends the messages that the copy lacks, oldest first. */
  #fill(replica: MailboxReplica, stream: CopyStream): void {
    if (!stream.isSending)
      this.#parts.exchange.chores.start('filling a copy', this.#sendLacking(replica, stream));
  }

  *#sendLacking(replica: MailboxReplica, stream: CopyStream): Strides {
    const { exchange, replicas, onFilled } = this.#parts;
    const isCurrent = (): boolean => replica.stream === stream && replica.stage === CopyStage.filling;
    stream.isSending = true;
    for (let cost = 0; isCurrent() && stream.inTransit < WINDOW / replicas.filling;) {
      const { done, value: entry } = stream.entries.next();
      if (done) break;
      const isLacked = entry.copiedTo !== replica.copyId;
      cost += isLacked ? Math.max(FILL_COST.send, entry.end - entry.start) : FILL_COST.skip;
      if (isLacked) this.#send(replica, stream, entry, true);
      // The copy is not silent while it has nothing to answer.
      else if (stream.inTransit === 0) replica.heardAt = exchange.clock;
      if (cost < FILL_COST.step) continue;
      cost = 0;
      yield LONG_STRIDE;
    }
    stream.isSending = false;
    if (isCurrent() && stream.inTransit === 0) onFilled(replica);
  }

  /** `lacked`: the message is part of filling the copy, and counts towards `WINDOW`. */
  #send(replica: MailboxReplica, stream: CopyStream, entry: MailboxEntry, lacked: boolean): void {
    if (lacked) stream.inTransit++;
    const { offset } = entry;
    replica.home.pager.verify(entry);
    this.#parts.assured.pass(entry, replica.place!, offset, (_stored, code) => {
      if (lacked) stream.inTransit--;
      // Ignore answers to an old stream. The current one sends the message again.
      if (replica.home.replica !== replica || replica.stream !== stream) return;
      if (code === null) this.#copied(replica, entry, offset);
      else if (code === 'MAILBOX_UNAVAILABLE' || code === 'NO_MAILBOX') this.#parts.replicas.broken(replica);
      // The node would refuse the message again.
      else this.#parts.replicas.avoid(replica);
      if (lacked) queueMicrotask(() => this.#fill(replica, stream));
    });
  }

  /** The copy has stored the message that `entry` held when it was sent, at `offset`. */
  #copied(replica: MailboxReplica, entry: MailboxEntry, offset: number): void {
    const { exchange, messenger, holding } = this.#parts;
    replica.heardAt = exchange.clock;
    // The mailbox reuses the object of a packed or acked message, perhaps for one that is held now.
    const isSame = entry.offset === offset;
    const wasHeld = isSame && holding.admit(replica, entry);
    if (!wasHeld) {
      if (isSame && replica.refused.delete(entry)) messenger.tellRefused(replica.place!, entry);
      else if (!replica.home.mailbox.markCopied(offset, replica.copyId)) replica.remove(offset);
    }
    holding.answerRepeats(replica);
  }
}

/** Counts the messages of the former standby as copied. Some may have left the mailbox since the claim. */
function adoptClaimed(replica: MailboxReplica, has: readonly OffsetRange[]): void {
  replica.claimed = has;
  for (const [from, to] of has) {
    const { ranges } = replica.home.mailbox.window(from, to, Number.POSITIVE_INFINITY);
    for (const [first, end] of gapsOf(ranges, from, to))
      for (let offset = first; offset < end; offset++) replica.remove(offset);
  }
}
