/** Asks the gateway for copies, a few at a time, and acts on its answers. */

import type { Strides } from '../../../base/queues/chores.js';
import { nameOfStandby } from '../../../live/control/consume-spec.js';
import { PendingRequests } from '../../../live/control/pending-requests.js';
import { nodeOf } from '../../../live/control/placement.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import { CopyStage } from '../../mailboxes/copy-stage.js';
import type { MailboxRef } from '../../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../../mailboxes/mailbox-table.js';
import type { Claim, MailboxReplica } from '../../mailboxes/replica.js';
import type { ArchiveHooks } from '../../mailboxes/task-hooks.js';
import type { Placements } from '../placements.js';
import { KEEPS_ALL, type Request, type Update } from '../requests.js';
import { prepareClaim } from '../standby/claim.js';
import type { AskStandby } from '../standby/comparing.js';
import type { Ending } from './ending.js';
import type { Handovers } from './handovers.js';
import type { Messenger } from './messenger.js';
import type { Replicas } from './replicas.js';
import type { Sending } from './sending.js';

/** Copies being requested, filled or voted on at a time. A mailbox with a waiting agent skips the queue. */
const AT_A_TIME = 64;
/** The time between two requests for a copy (ms). */
const RETRY = 500;
/** After this many failed requests, the home tries the nodes in turn. */
const TRIES_PER_NODE = 2;
/** Requests for copies use references from this number on. Consume requests use lower ones. */
export const FIRST_COPY_REF = 0x8000_0000;

export interface AskingHost {
  readonly archive: Pick<ArchiveHooks, 'positionOf'>;
}

interface Parts {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly placements: Placements;
  readonly replicas: Replicas;
  readonly messenger: Messenger;
  readonly sending: Sending;
  readonly handovers: Handovers;
  readonly ending: Ending;
  readonly askStandby: AskStandby;
  readonly host: AskingHost;
}

export class Asking {
  readonly #parts: Parts;
  readonly #questions: PendingRequests<MailboxReplica>;
  /** The last request for a copy was refused. */
  #wasRefused = false;
  #lastCopyId = 0;

  constructor(parts: Parts) {
    this.#parts = parts;
    this.#questions = new PendingRequests((replica) => {
      replica.endRequest();
      if (replica.home.role.hasSuccessor) parts.handovers.unanswered(replica);
    }, FIRST_COPY_REF);
  }

  /** Sends a request at once, if it can succeed. The answer to an earlier one no longer counts. */
  ask(replica: MailboxReplica): void {
    const { exchange, placements, replicas, messenger } = this.#parts;
    const { gateway, clock } = exchange;
    const { home } = replica;
    replica.askedAt = clock;
    replica.isWanted = false;
    replicas.watched.add(replica);
    // The end of the claim asks again.
    if (replica.stage === CopyStage.claiming) return;
    if (!gateway?.up || (placements.cannotPropose(home) && !home.role.hasSuccessor)) {
      replica.become(replica.isWhole ? CopyStage.whole : CopyStage.lacking);
      return;
    }
    const ref = this.#questions.add(gateway.slot, replica);
    replica.beginRequest(ref);
    replica.unanswered++;
    // `keeps` already leaves out the finished messages.
    if (!replica.isWhole) replica.gone.length = 0;
    messenger.tell(ref, this.#requestOf(replica));
  }

  askOrQueue(replica: MailboxReplica): void {
    if (replica.isAwaited || (this.#mayAsk && !this.#parts.replicas.nextQueued)) this.ask(replica);
    else if (replica.stage.needsRequest) replica.become(CopyStage.queued);
  }

  /**
   * Each copy that becomes whole lets one more replica ask. A refusal does not, which keeps requests rare
   * while no node takes copies.
   */
  askNext(): void {
    const first = this.#parts.replicas.nextQueued;
    if (first !== undefined && this.#mayAsk) this.ask(first);
  }

  /** Part of the periodic check. One request is enough to learn whether a node takes copies again. */
  *askQueued(): Strides {
    for (let i = 0; i < (this.#wasRefused ? 1 : AT_A_TIME) && this.#parts.replicas.nextQueued; i++) {
      this.askNext();
      yield;
    }
  }

  /** Call this periodically while the copy is not whole. A request may stay unanswered for `silence` ms. */
  retry(replica: MailboxReplica, clock: number, silence: number): void {
    const { placements, replicas } = this.#parts;
    const waited = clock - replica.askedAt;
    if (replica.stage === CopyStage.asking && waited > silence) {
      this.#questions.take(replica.request);
      replica.endRequest();
      replicas.avoid(replica);
    }
    if (!replica.stage.needsRequest || waited <= RETRY) return;
    if (replica.isAwaited) this.ask(replica);
    else if (!placements.cannotPropose(replica.home)) replica.become(CopyStage.queued);
    else replica.become(CopyStage.lacking);
  }

  /** Fails the requests that the lost gateway had not answered. */
  gatewayLost(): void {
    this.#questions.lost(this.#parts.exchange.settings.shards);
  }

  /** Handles the gateway's answer to a request. */
  answered(ref: number, handle: number, code: string | null): void {
    const { table, placements, handovers, ending } = this.#parts;
    const replica = this.#questions.take(ref);
    if (replica?.request !== ref) return;
    const { home, claim } = replica;
    if (home.role.hasSuccessor) {
      replica.endRequest();
      handovers.answered(replica, code);
      return;
    }
    replica.claim = null;
    this.#wasRefused = code !== null;
    const place = code === null ? table.find(handle) : undefined;
    if (place === undefined) {
      replica.endRequest();
      // The node may have refused because it knows a later placement.
      placements.resolveDoubt(replica);
      return;
    }
    replica.unanswered--;
    if (home.replica !== replica) {
      replica.endRequest();
      ending.end(home);
    } else if (place.notice.name === nameOfStandby(home.notice.name, place.notice.node))
      void this.#claimStandby(replica, place.notice.node);
    else this.#accept(replica, place, claim);
  }

  /** Makes `place` the copy of the home, and begins to fill it. */
  #accept(replica: MailboxReplica, place: MailboxRef, claim: Claim | null): void {
    const { placements, sending } = this.#parts;
    const { home, place: before } = replica;
    const isSame =
      before?.notice.node === place.notice.node &&
      before.notice.epoch === place.notice.epoch &&
      before.notice.store === place.notice.store;
    replica.place = place;
    if (home.role.isOutranked) {
      // A new copy would raise the epoch, and this home must not rank highest again.
      replica.endRequest();
      return;
    }
    const { placement } = home.notice;
    // Even with the same copy, a new epoch ends those that unanswered requests have made.
    const isOtherCopy =
      placement !== undefined && (place.notice.store !== placement.copyStore || replica.unanswered > 0);
    replica.awaitsVote ||= isOtherCopy || placements.needsNew(home.notice);
    // A copy without a `store` cannot vote.
    if (placement === undefined && place.notice.store === undefined) replica.awaitsVote = false;
    if (!isSame) {
      replica.copyId = ++this.#lastCopyId;
      replica.claimed = [];
      // The old copy may take over behind a partition, and get these messages again from their publishers.
      if (before !== null) for (const entry of replica.held.keys()) entry.repeated = true;
      if (before !== null && placement === undefined) {
        // The copy must learn the new epoch before any other node does.
        replica.rise++;
        this.ask(replica);
        return;
      }
    }
    sending.begin(replica, claim);
  }

  async #claimStandby(replica: MailboxReplica, node: string): Promise<void> {
    const { exchange, replicas, askStandby } = this.#parts;
    replica.become(CopyStage.claiming);
    replica.claim = await prepareClaim(askStandby, exchange.chores, replica.home, node);
    replica.become(CopyStage.lacking);
    if (replicas.has(replica)) this.ask(replica);
  }

  get #mayAsk(): boolean {
    const { exchange, replicas } = this.#parts;
    return (
      exchange.gateway?.up === true && this.#questions.size + replicas.filling + replicas.proposed < AT_A_TIME
    );
  }

  #requestOf(replica: MailboxReplica): Request {
    const { messenger, placements, host } = this.#parts;
    const { home, avoid, place } = replica;
    const common = {
      record: { ...messenger.recordOf(home), archived: host.archive.positionOf(home) },
      keeps: placements.sharesDamage(home) ? KEEPS_ALL : replica.keeps(),
      avoid,
      prefer: this.#preferredNode(replica),
      whole: place?.notice.epoch,
      ...(replica.hasUncopied && { isRestarted: true }),
    };
    if (!home.role.hasSuccessor) return { kind: 'sync', ...common, ...standbyFields(replica) };
    return { kind: 'takeOver', ...common, isFresh: !home.mailbox.hasHandedOut && !replica.lacksRepeatFlags };
  }

  #preferredNode({ home, place, prefer, unanswered }: MailboxReplica): string | undefined {
    const { placement } = home.notice;
    const { hosts } = this.#parts.placements.reach;
    // For a moment the gateway may still know the copy that this one has replaced.
    if (home.role.hasSuccessor) return place?.notice.node;
    if (placement === undefined) return prefer ?? undefined;
    // The gateway would choose the same node again, although it refuses or stays silent.
    if (unanswered > TRIES_PER_NODE && hosts.length > 0) return nodeOf(hosts[unanswered % hosts.length]);
    return prefer ?? nodeOf(placement.copy);
  }
}

function standbyFields({ home, claim }: MailboxReplica): Partial<Update> {
  if (claim?.state === 'sealed') return { seal: claim.seal, prefer: claim.node };
  return claim === null && home.notice.placement && home.mailbox.messages > 0 ? { asksForStandby: true } : {};
}
