/**
 * This node as a member of mailboxes with `replicas: 2`. It connects the parts of this folder:
 *
 *   ballots.ts      has the rules of a vote; voter.ts carries its messages, and vote-file.ts stores it
 *   reach-watch.ts  says which members are there, and whether this node can serve
 *   waiting.ts      says which mailboxes lack a majority
 *
 * It also keeps the members that were declared lost. Each node stores that list, and passes it on in its status.
 */
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import type { NodeLoss, NodeStatus } from '../../../lib/mesh.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import { encodeControlMessage } from '../../control/messages.js';
import { type Member, memberOf, NO_REACH, nodeOf, type Reach } from '../../control/placement.js';
import { diskOf } from '../../journal/directory.js';
import type { MailboxTable } from '../../mailboxes/mailbox-table.js';
import type { Steps } from '../../queues/chores.js';
import type { Exchange } from '../../routing/exchange.js';
import type { Peer } from '../../routing/peer.js';
import type { LinkedNode } from '../linked-node.js';
import { readNames, saveNames } from '../name-file.js';
import type { NodeMessage } from '../node-messages.js';
import { ReachWatch, type Surroundings } from './reach-watch.js';
import { Voter } from './voter.js';
import { countByMember, lossOf, waitingIn } from './waiting.js';

const LOST_FILE = 'lost';
/** A status names at most this many lost members, the latest ones, and as many broken links. It must fit into a frame. */
const MAX_LISTED = 16;

interface Parts extends Surroundings {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly log: Pick<Logger, 'info' | 'warn'>;
  tell(node: LinkedNode, message: NodeMessage): void;
  onLost(node: string): void;
  onReach(): void;
}

export class Membership {
  readonly voter: Voter;
  readonly watch: ReachWatch;
  reach: Reach = NO_REACH;
  /** How many mailboxes wait for each absent member, as of the last `countWaiting`. */
  waiting: ReadonlyMap<Member, number> = new Map();
  readonly #self: Member;
  readonly #parts: Parts;
  readonly #lostPath: string;
  #lost: readonly Member[];
  #isLostSaved = true;

  constructor(parts: Parts, dataDir: string) {
    const { exchange, linked } = parts;
    const { node } = exchange.settings;
    this.#parts = parts;
    this.#self = memberOf(node, diskOf(dataDir));
    this.#lostPath = join(dataDir, LOST_FILE);
    this.#lost = readNames(this.#lostPath);
    this.watch = new ReachWatch(node, this.#self, parts, exchange.clock);
    this.voter = new Voter(exchange, this.#self, dataDir, (to, message) => {
      const other = linked.get(nodeOf(to));
      if (other?.status?.member === to) parts.tell(other, message);
    });
  }

  get status(): Pick<NodeStatus, 'member' | 'lost' | 'unreachable' | 'trouble'> {
    const { unreachable } = this.watch;
    const { trouble } = this.reach;
    return {
      member: this.#self,
      ...(this.#lost.length > 0 && { lost: this.#lost.slice(-MAX_LISTED) }),
      ...(unreachable.length > 0 && { unreachable: unreachable.slice(0, MAX_LISTED) }),
      ...(trouble !== null && { trouble }),
    };
  }

  /** Whether the member's node now runs with another data directory. */
  isReplaced(member: Member): boolean {
    const node = nodeOf(member);
    const present = node === nodeOf(this.#self) ? this.#self : this.#parts.linked.get(node)?.status?.member;
    return present !== undefined && present !== member;
  }

  /** The mailboxes of a lost node have gone on without it, so nothing that it says about them counts. */
  isLost(status: NodeStatus | null): boolean {
    return status?.member !== undefined && this.#lost.includes(status.member);
  }

  addLost(members: readonly Member[]): void {
    for (const member of members) {
      if (this.#lost.includes(member)) continue;
      this.#lost = [...this.#lost, member];
      this.#isLostSaved = false;
      this.#parts.log.warn({ peer: nodeOf(member) }, `node ${nodeOf(member)} was declared lost`);
      if (!this.isReplaced(member)) this.#parts.onLost(nodeOf(member));
    }
  }

  /** Tells the shards what has changed. Call this periodically, and when a link or a node has changed. */
  update(): void {
    const { exchange, log } = this.#parts;
    this.#isLostSaved ||= saveNames(this.#lostPath, this.#lost);
    const reach = this.watch.look(exchange.clock, this.#lost);
    if (isDeepStrictEqual(reach, this.reach)) return;
    if (reach.trouble !== this.reach.trouble)
      log[reach.trouble === null ? 'info' : 'warn']({}, reach.trouble ?? 'this node can serve its agents');
    this.reach = reach;
    for (const peer of exchange.peers) if (peer !== null) this.sync(peer);
    exchange.tick();
    this.#parts.onReach();
  }

  joined(): void {
    this.watch.hasJoined = true;
    this.update();
  }

  sync(peer: Peer): void {
    peer.tell(encodeControlMessage({ t: 'reach', reach: this.reach }));
  }

  *countWaiting(): Steps {
    const { reach } = this;
    this.waiting = yield* countByMember(yield* waitingIn(this.#parts.table, reach), reach);
  }

  /** Returns what follows from the loss, or the reason for a refusal. */
  *declareLost(nodes: readonly string[], isDryRun: boolean): Steps<NodeLoss | string> {
    const { reach } = this;
    const waiting = yield* waitingIn(this.#parts.table, reach);
    const absent = [...(yield* countByMember(waiting, reach)).keys(), ...reach.lost];
    const members = absent.filter(
      (member) =>
        nodes.includes(nodeOf(member)) && (this.isReplaced(member) || !this.watch.isAlive(nodeOf(member))),
    );
    for (const node of nodes) {
      if (members.some((member) => nodeOf(member) === node)) continue;
      return this.watch.isAlive(node)
        ? `The node ${node} is alive, or was a few seconds ago.`
        : `No mailbox waits for a node named ${node}.`;
    }
    const loss = yield* lossOf(members, waiting, reach);
    if (!isDryRun) this.addLost(members);
    this.update();
    return loss;
  }
}
