/**
 * Works out which nodes this one reaches, and whether it can serve agents.
 *
 * Gossip takes detours, but messages do not. So two nodes can both be alive and have no link. One of them then gives
 * way: it hands its mailboxes over, and sends its agents to other nodes.
 */
import type { NodeState } from '../../../lib/mesh.js';
import type { Member, Reach } from '../../control/placement.js';
import type { LinkedNode } from '../linked-node.js';

/** The link with a live node counts as broken after it has been missing this long (ms). */
const BROKEN_AFTER = 5000;
/** A node that gives way leaves the other end this long (ms) to replace its copies here. Then these take over. */
const YIELDING = 20_000;
/** A start or a healing partition brings the links one by one, within this time (ms). */
const SETTLING = 5000;

export interface Surroundings {
  readonly linked: ReadonlyMap<string, LinkedNode>;
  /** Whether mailboxes may be created on that node. */
  hosts(node: string): boolean;
  hearsAll(): boolean;
}

export class ReachWatch {
  /** The other ends of the broken links, as of the last `look`. */
  unreachable: string[] = [];
  /** The cluster is known, or the wait for it has ended. */
  hasJoined = false;
  readonly #node: string;
  readonly #self: Member;
  readonly #around: Surroundings;
  /** The nodes that are neither dead nor have left. Times are monotonic ms. */
  readonly #living = new Map<string, { readonly state: NodeState; unlinkedAt: number | null }>();
  readonly #startedAt: number;
  /** When the node will have had company for long enough. Null while it is alone. */
  #settlesAt: number | null = null;

  constructor(node: string, self: Member, around: Surroundings, now: number) {
    this.#node = node;
    this.#self = self;
    this.#around = around;
    this.#startedAt = now;
  }

  onNode(node: string, state: NodeState): void {
    if (state === 'alive' || state === 'suspect') this.#living.set(node, { state, unlinkedAt: null });
    else this.#living.delete(node);
  }

  isAlive(node: string): boolean {
    return node === this.#node || this.#living.has(node);
  }

  look(now: number, lost: readonly Member[]): Reach {
    const { linked, hosts } = this.#around;
    const others = [...linked.values()].filter(
      ({ name, status }) => (status?.journal ?? hosts(name)) && !lost.includes(status?.member ?? ''),
    );
    const isLost = lost.includes(this.#self);
    const voters = others.filter(({ status }) => status?.member !== undefined && !isLost);
    const hearsAll = this.#around.hearsAll();
    if (others.length === 0) this.#settlesAt = null;
    else this.#settlesAt = hearsAll ? now : (this.#settlesAt ?? now + SETTLING);

    for (const [node, one] of this.#living)
      one.unlinkedAt = one.state === 'alive' && !linked.has(node) ? (one.unlinkedAt ?? now) : null;
    const unlinkedFor = (node: string): number => now - (this.#living.get(node)!.unlinkedAt ?? now);
    const unheard = [...this.#living.keys()].filter((node) => linked.get(node)?.status == null);
    this.unreachable = unheard.filter((node) => unlinkedFor(node) >= BROKEN_AFTER).sort();
    const better = this.unreachable.find((node) => this.#givesWayTo(node));
    const patience = better === undefined ? BROKEN_AFTER : YIELDING;
    const isSettled = this.#settlesAt !== null && now >= this.#settlesAt;
    const isAlone = others.length === 0 && (this.hasJoined || now - this.#startedAt >= SETTLING);
    return {
      present: isLost ? [] : [this.#self, ...voters.map(memberOfNode)],
      hosts: voters.filter(({ name, isSuspect }) => hosts(name) && !isSuspect).map(memberOfNode),
      awaited: isSettled ? unheard.filter((node) => unlinkedFor(node) < patience) : null,
      lost,
      allVote: this.hasJoined && voters.length === others.length,
      hearsAll,
      givesWay: better !== undefined,
      trouble: troubleOf(isLost, isAlone, better),
    };
  }

  /**
   * The end with more broken links gives way, or else the one with the later name. Each end knows all of its own and
   * perhaps not all of the other's, so at least one gives way.
   */
  #givesWayTo(node: string): boolean {
    let theirs = 1;
    for (const { status } of this.#around.linked.values()) if (status?.unreachable?.includes(node)) theirs++;
    const own = this.unreachable.length;
    return own === theirs ? this.#node > node : own > theirs;
  }
}

function memberOfNode({ status }: LinkedNode): Member {
  return status!.member!;
}

function troubleOf(isLost: boolean, isAlone: boolean, unreachable: string | undefined): string | null {
  if (isLost) return 'this node was declared lost: stop it, erase its data directory, and start it again';
  if (isAlone)
    return 'this node reaches no other node with a data directory, and replicas 2 needs one: start it, or check the network';
  if (unreachable === undefined) return null;
  return `this node has no link with node ${unreachable}, which is alive: check the network between the two`;
}
