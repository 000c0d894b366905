/** Lists the replicas of a shard. It hears each change of a stage, so its queue and its counts follow from the stages. */

import { LargeMap } from '../../../../lib/large-map.js';
import { nameOfCopy } from '../../../live/control/consume-spec.js';
import { isCandidate } from '../../../live/control/mailbox-notice.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import { CopyStage, type StageChange } from '../../mailboxes/copy-stage.js';
import type { Home } from '../../mailboxes/home.js';
import type { MailboxReplica, ReplicaListener } from '../../mailboxes/replica.js';

export function copyNameOf({ notice: { name, node, store } }: Home): string {
  return nameOfCopy({ name, copyOf: node, store });
}

/** The number of mailboxes bounds all collections. */
export class Replicas implements ReplicaListener {
  /** The periodic check looks only at these replicas. They wait for an answer, or an agent waits for them. */
  readonly watched = new Set<MailboxReplica>();
  readonly withGone = new Set<MailboxReplica>();
  readonly #exchange: Pick<Exchange, 'clock'>;
  readonly #onImpossible: (change: StageChange) => void;
  /** By name of the copy. The replica of an outranked or closed home is not listed. */
  readonly #listed = new LargeMap<string, MailboxReplica>();
  /** The replicas in the stage `queued`, oldest first: those of candidates, and all others. */
  readonly #candidates = new Set<MailboxReplica>();
  readonly #others = new Set<MailboxReplica>();
  #filling = 0;
  #proposed = 0;
  #notWhole = 0;

  constructor(exchange: Pick<Exchange, 'clock'>, onImpossible: (change: StageChange) => void) {
    this.#exchange = exchange;
    this.#onImpossible = onImpossible;
  }

  /** A home that an agent waits for skips the queue. No agent can reach a candidate, so candidates come first. */
  get nextQueued(): MailboxReplica | undefined {
    const [first] = this.#candidates.size > 0 ? this.#candidates : this.#others;
    return first;
  }

  /** The number of replicas in the stage `filling`. */
  get filling(): number {
    return this.#filling;
  }

  /** The number of replicas in the stage `proposed`. */
  get proposed(): number {
    return this.#proposed;
  }

  /** The number of listed replicas without a whole copy. */
  get notWhole(): number {
    return this.#notWhole;
  }

  all(): IterableIterator<MailboxReplica> {
    return this.#listed.values();
  }

  named(copyName: string): MailboxReplica | undefined {
    return this.#listed.get(copyName);
  }

  has(replica: MailboxReplica): boolean {
    return this.#listed.get(copyNameOf(replica.home)) === replica;
  }

  /** Lists a new replica, in place of any other with its name. */
  add(replica: MailboxReplica): void {
    const name = copyNameOf(replica.home);
    if (this.#listed.get(name)?.isWhole !== false) this.#notWhole++;
    this.#listed.set(name, replica);
  }

  /** Unlists a replica, and stops the work that would make its copy whole. */
  delete(replica: MailboxReplica): void {
    if (replica.stage.needsRequest) replica.become(CopyStage.lacking);
    else if (replica.stage === CopyStage.filling) replica.become(CopyStage.halfFilled);
    if (!this.has(replica)) return;
    this.#listed.delete(copyNameOf(replica.home));
    if (!replica.isWhole) this.#notWhole--;
  }

  changed(replica: MailboxReplica, from: CopyStage): void {
    const { stage: to, home } = replica;
    if (from === CopyStage.queued && !this.#candidates.delete(replica)) this.#others.delete(replica);
    if (to === CopyStage.queued) (isCandidate(home.notice) ? this.#candidates : this.#others).add(replica);
    if (from === CopyStage.filling) this.#filling--;
    if (to === CopyStage.filling) this.#filling++;
    if (from === CopyStage.proposed) this.#proposed--;
    if (to === CopyStage.proposed) this.#proposed++;
    if (from.isWhole !== to.isWhole && this.has(replica)) this.#notWhole += to.isWhole ? -1 : 1;
    if (!from.next.includes(to.name))
      this.#onImpossible({
        mailbox: home.notice.name,
        epoch: home.notice.epoch,
        from: from.name,
        to: to.name,
      });
  }

  /** The copy may lack a message from now on. An open request or claim goes on. */
  broken(replica: MailboxReplica): void {
    const { stage, home } = replica;
    replica.isInDoubt ||= home.notice.placement?.witness != null;
    this.watched.add(replica);
    if (stage.isWhole) replica.brokenSince = this.#exchange.clock;
    if (stage.hasStream) replica.become(stage.hasRequest ? CopyStage.asking : CopyStage.lacking);
  }

  /** As `broken`, and the next request asks for another node. */
  avoid(replica: MailboxReplica): void {
    replica.avoid = replica.place?.notice.node ?? null;
    replica.avoided++;
    this.broken(replica);
  }
}
