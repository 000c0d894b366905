/**
 * Keeps a copy of each mailbox of this slot on another node. This class connects the parts in home/, and decides what an
 * event means for a copy. mailboxes/copy-stage.ts has the stages that a copy goes through.
 *
 * An assured message is acked and delivered only when the copy has it, so it survives the loss of either
 * node. A message that leaves the mailbox also leaves the copy.
 *
 * Once a mailbox has a placement, a new copy counts only after a vote: see placements.ts.
 */

import { backoff } from '../../../lib/repeating.js';
import type { Strides } from '../../base/queues/chores.js';
import { isCandidate, type MailboxNotice } from '../../live/control/mailbox-notice.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Assured } from '../mailboxes/assured.js';
import { CopyStage, type StageChange } from '../mailboxes/copy-stage.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import { MAX_LEASE_REQUESTS } from '../mailboxes/passed-leases.js';
import type { PendingWrite } from '../mailboxes/pending-write.js';
import { MailboxReplica } from '../mailboxes/replica.js';
import { Role } from '../mailboxes/role.js';
import { Asking, type AskingHost } from './home/asking.js';
import { Ending } from './home/ending.js';
import { Handovers } from './home/handovers.js';
import { Holding, type HoldingHost } from './home/holding.js';
import { Messenger } from './home/messenger.js';
import { Replicas } from './home/replicas.js';
import { Sending } from './home/sending.js';
import type { Placements } from './placements.js';
import type { AskStandby } from './standby/comparing.js';

/** A proposal that has not won is repeated after this time (ms), plus up to as much at random. */
const VOTE_WAIT = 1000;
/** A node gets at most this many times `failoverAfter` to answer, see `MailboxReplica.avoided`. */
const MAX_PATIENCE = 6;
/** A longer time (ms) between two checks was a stall of this process. */
const STALL = 1000;

/** `Relocation` describes each member. */
interface ReplicationHost extends AskingHost, HoldingHost {
  readonly placements: Placements;
  readonly succession: {
    propose(home: Home, copy: MailboxNotice, rise: number): void;
    drop(home: Home, cause: string): void;
  };
  raise(home: Home, by?: number, copyOn?: string): void;
  onImpossibleStage(change: StageChange): void;
}

export class Replication {
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #host: ReplicationHost;
  readonly #placements: Placements;
  readonly #replicas: Replicas;
  readonly #messenger: Messenger;
  readonly #holding: Holding;
  readonly #sending: Sending;
  readonly #handovers: Handovers;
  readonly #ending: Ending;
  readonly #asking: Asking;
  #checkedAt: number;

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    assured: Assured,
    host: ReplicationHost,
    askStandby: AskStandby,
  ) {
    const { placements } = host;
    const replicas = new Replicas(exchange, (change) => host.onImpossibleStage(change));
    const messenger = new Messenger(exchange);
    const parts = { exchange, table, placements, replicas, messenger };
    const holding = new Holding(exchange, replicas, host);
    const sending = new Sending({ ...parts, assured, holding, onFilled: (replica) => this.#filled(replica) });
    const handovers = new Handovers(parts);
    const ending = new Ending(parts);
    this.#exchange = exchange;
    this.#table = table;
    this.#host = host;
    this.#placements = placements;
    this.#replicas = replicas;
    this.#messenger = messenger;
    this.#holding = holding;
    this.#sending = sending;
    this.#handovers = handovers;
    this.#ending = ending;
    this.#asking = new Asking({ ...parts, sending, handovers, ending, askStandby, host });
    this.#checkedAt = exchange.clock;
    table.onRemoved = ({ name }) => {
      const replica = replicas.named(name);
      if (replica !== undefined) replicas.watched.add(replica);
    };
  }

  /** The number of mailboxes that need a copy and have no whole one. */
  get lacking(): number {
    return this.#replicas.notWhole;
  }

  /**
   * Starts to replicate a mailbox, if possible on the node `prefer`. `wasThere`: an unknown copy from earlier may
   * exist.
   */
  begin(home: Home, wasThere = false, prefer: string | null = null): void {
    const ended = this.#ending.forget(home);
    if (ended !== undefined && home.notice.placement === undefined && home.notice.epoch <= ended.epoch) {
      // A copy of the previous mailbox of this name may be unreachable. The higher epoch will end it.
      home.notice = { ...home.notice, epoch: ended.epoch };
      this.#host.raise(home);
    }
    const replica = new MailboxReplica(home, this.#exchange.clock, wasThere, this.#replicas);
    replica.prefer = prefer;
    replica.isInDoubt ||= this.#placements.yields(home);
    home.replica = replica;
    this.#replicas.add(replica);
    this.#asking.askOrQueue(replica);
  }

  /** Asks for a new copy on the node `prefer`. The old copy ends once the new one is whole. */
  replace(replica: MailboxReplica, prefer: string | null): void {
    replica.prefer = prefer;
    replica.avoid = null;
    this.#replicas.broken(replica);
    this.#asking.ask(replica);
  }

  /** Handles the gateway's answer to a request for a copy. */
  answered(ref: number, handle: number, code: string | null): void {
    this.#asking.answered(ref, handle, code);
  }

  #filled(replica: MailboxReplica): void {
    const { home } = replica;
    const { notice: copy } = replica.place!;
    if (replica.awaitsVote) {
      replica.become(CopyStage.proposed);
      replica.askedAt = this.#exchange.clock + VOTE_WAIT * (1 + Math.random());
      if (this.#placements.sharesDamage(home) && copy.store === home.notice.placement!.copyStore)
        this.#handovers.leaveToCopy(replica);
      else this.#host.succession.propose(home, copy, 1 + replica.rise);
      return;
    }
    replica.become(CopyStage.whole);
    replica.hasUncopied = false;
    replica.endDoubt();
    this.#holding.answerRepeats(replica);
    replica.isWanted = false;
    replica.prefer = null;
    // Even with the same epoch, the announcement ends stray copies.
    if (replica.rise > 0 || replica.unanswered > 0) this.#host.raise(home, replica.rise, copy.node);
    replica.rise = 0;
    replica.unanswered = 0;
    this.#exchange.bursts.addEach(replica.ready.splice(0), (resolve) => resolve());
    this.#asking.askNext();
    // The members may have changed while the copy was filled.
    if (copy.store !== undefined && this.#placements.needsNew(home.notice)) this.#replicas.broken(replica);
  }

  /** The home has a new placement. It acks again once the copy that this names has answered. */
  placed(replica: MailboxReplica): void {
    this.#replicas.broken(replica);
    // The copy is filled already, so publishes wait for its answer, however long the vote has taken.
    replica.brokenSince = this.#exchange.clock;
    replica.awaitsVote = isCandidate(replica.home.notice);
    replica.rise = 0;
    replica.unanswered = 0;
    replica.prefer = null;
    replica.avoid = null;
    this.#asking.ask(replica);
  }

  /** Stops waiting for the copy of an outranked or closing home. Held messages enter the mailbox. */
  release({ replica }: Home): void {
    if (replica === null) return;
    this.#holding.release(replica);
    this.#replicas.delete(replica);
    this.#handovers.forget(replica);
  }

  /** The copy is not needed any more: the home is closed, or its transfer is dropped. */
  end(home: Home): void {
    const { replica } = home;
    if (replica === null) return;
    // After a restart it may have a copy that it has not asked for yet.
    const mayHaveCopy =
      replica.place !== null ||
      replica.awaitsVote ||
      (replica.rise > 0 && replica.stage === CopyStage.queued);
    this.release(home);
    home.replica = null;
    if (mayHaveCopy) this.#ending.end(home);
  }

  /** Asks a whole copy to become the mailbox. This home closes when the new one is announced. */
  handOver(replica: MailboxReplica): void {
    if (replica.stage !== CopyStage.whole || replica.held.size !== 0) return;
    replica.home.become(Role.handingOver, `node ${replica.place!.notice.node} has a whole copy`);
    this.#handovers.passLeases(replica, MAX_LEASE_REQUESTS);
    this.#asking.ask(replica);
  }

  /** Call this when the node stops. See passed-leases.ts. */
  passLeases(): void {
    let left = MAX_LEASE_REQUESTS;
    for (const replica of this.#replicas.all()) left -= this.#handovers.passLeases(replica, left);
  }

  /** Resolves when the copy is whole, or when the wait for it has timed out. */
  async ready({ replica }: Home): Promise<void> {
    if (replica === null) return;
    const { bursts } = this.#exchange;
    if (!replica.isWhole && this.takes(replica))
      await new Promise<void>((resolve) => replica.ready.push(resolve));
    // This answer must not overtake the consumer's earlier one, which may still wait in `bursts`.
    else if (!bursts.isEmpty) await bursts.cycle();
  }

  /** Whether the mailbox accepts messages. An incomplete copy is requested at once. */
  takes(replica: MailboxReplica): boolean {
    if (replica.isWhole) return true;
    replica.isWanted = true;
    if (replica.stage === CopyStage.queued) {
      // The wait for its first question does not count against a publisher.
      if (replica.askedAt < replica.brokenSince) replica.brokenSince = this.#exchange.clock;
      this.#asking.ask(replica);
    }
    this.#replicas.watched.add(replica);
    return this.#holding.mayWait(replica);
  }

  /** Whether `takes` would say no. A replica that has not asked for a copy yet begins its wait only then. */
  refuses(replica: MailboxReplica): boolean {
    const hasNotAsked = replica.stage === CopyStage.queued && replica.askedAt < replica.brokenSince;
    return !replica.isWhole && !hasNotAsked && !this.#holding.mayWait(replica);
  }

  /** Copies a journaled message. If `pendingWrite` is given, the message is held until the copy has it. */
  take(replica: MailboxReplica, entry: MailboxEntry, pendingWrite: PendingWrite | null): void {
    if (pendingWrite === null) this.#host.hasCopy(replica.home, entry);
    else this.#holding.hold(replica, entry, pendingWrite);
    this.#sending.sendNew(replica, entry, pendingWrite !== null);
  }

  /** Makes a duplicate publish wait, because its original may not be copied yet. */
  repeated(replica: MailboxReplica, pendingWrite: PendingWrite): void {
    this.#holding.holdRepeat(replica, pendingWrite);
  }

  /** Tells copies about finished messages at the end of a cycle. */
  flush(): void {
    this.#messenger.tellGone(this.#replicas.withGone);
  }

  /** Handles the announcement of a copy. After a repeated announcement, messages in transit may be lost. */
  announced(ref: MailboxRef): void {
    const { kind, name, node } = ref.notice;
    if (kind !== 'copy') return;
    this.#ending.announced(name);
    const replica = this.#replicas.named(name);
    if (replica === undefined || replica.stage.hasRequest || replica.place?.notice.node !== node) return;
    if (this.#handovers.isUnsettled(replica)) return;
    this.#replicas.broken(replica);
    this.#asking.askOrQueue(replica);
  }

  gatewayLost(): void {
    this.#asking.gatewayLost();
  }

  /** Replaces the copies on a lost node, even for idle mailboxes. */
  nodeGone(node: string): void {
    this.#exchange.chores.start('copies on a lost node', this.#breakAll(node));
  }

  *#breakAll(node: string): Strides {
    for (const replica of this.#replicas.all()) {
      if (replica.place?.notice.node === node) this.#replicas.broken(replica);
      yield;
    }
  }

  /** Other members are present than before. So a home may need a vote, or have the majority for one. */
  reachChanged(): void {
    this.#exchange.chores.start('the members of mailboxes', this.#reviewAll());
  }

  *#reviewAll(): Strides {
    const placements = this.#placements;
    for (const replica of this.#replicas.all()) {
      const { home, stage } = replica;
      const { placement } = home.notice;
      const hasLostCopy = placement !== undefined && placements.isGone(placement.copy);
      const isAffected = stage.isWhole ? hasLostCopy || placements.needsNew(home.notice) : !stage.hasStream;
      if (isAffected && !home.role.hasSuccessor) {
        this.#replicas.broken(replica);
        replica.isInDoubt ||= placements.yields(home);
        if (!stage.hasRequest) this.#asking.askOrQueue(replica);
      }
      yield;
    }
  }

  /** Called periodically. */
  check(): void {
    const { clock, chores } = this.#exchange;
    // If this process was stalled, answers may be waiting unread.
    const heldUp = clock - this.#checkedAt > STALL;
    this.#checkedAt = clock;
    this.#handovers.check(clock);
    chores.background('the check of copies', this.#checkAll(clock, heldUp));
  }

  *#checkAll(clock: number, heldUp: boolean): Strides {
    const { watched } = this.#replicas;
    let left = watched.size;
    for (const replica of watched) {
      if (left-- === 0) break;
      if (this.#replicas.has(replica) && this.#placements.wasRemoved(replica.home))
        this.#host.succession.drop(replica.home, 'its whole keeper lacks the mailbox, so that was removed');
      const isListed = this.#replicas.has(replica);
      if (isListed) this.#look(replica, clock, heldUp);
      if (!isListed || this.#isIdle(replica)) watched.delete(replica);
      yield;
    }
    yield* this.#asking.askQueued();
  }

  #isIdle(replica: MailboxReplica): boolean {
    if (replica.isWhole) return replica.held.size === 0;
    if (this.#placements.yields(replica.home)) return false;
    return (
      replica.stage === CopyStage.queued ||
      (this.#placements.cannotPropose(replica.home) && !replica.isAwaited)
    );
  }

  #look(replica: MailboxReplica, clock: number, heldUp: boolean): void {
    const { place, isWhole, held, heardAt } = replica;
    if (isWhole && held.size === 0) replica.avoided = 0;
    const patience = this.#exchange.settings.failoverAfter * backoff(replica.avoided, 1, MAX_PATIENCE);
    const silence = heldUp ? Number.POSITIVE_INFINITY : patience;
    // The copy's node has removed it.
    if (isWhole && this.#table.find(place!.notice.handle) === undefined) this.#replicas.broken(replica);
    if (replica.stage.hasStream && held.size !== 0 && clock - heardAt > silence)
      this.#replicas.avoid(replica);
    this.#holding.answerRepeats(replica);
    if (replica.isWhole || this.#handovers.isUnsettled(replica)) return;
    if (replica.isInDoubt && replica.isAwaited) this.#placements.resolveDoubt(replica);
    this.#asking.retry(replica, clock, silence);
    this.#holding.refuseOverdue(replica);
  }
}
