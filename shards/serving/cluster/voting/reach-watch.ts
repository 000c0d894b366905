/**
 * Works out which nodes this one reaches, and whether it can serve agents.
 *
 * A suspect node counts as away, so its mailboxes fail over. Its connection still keeps live messages for it.
 *
 * A sick node that gives up is present, but its mailboxes fail over too: see ../health.ts.
 *
 * Gossip takes detours, but messages do not. So two nodes can both be alive and have no connection. One of them then
 * steps down: it hands its mailboxes over, and sends its agents to other nodes.
 */
import { brokenAfter, type NodeState } from '../../../../lib/mesh.js';
import { isAmong, type Member, type Reach } from '../../../live/control/placement.js';
import type { ForeignMailboxes } from '../foreign-mailboxes.js';
import type { Health } from '../health.js';
import type { Majority } from '../majority.js';
import type { RemoteNode } from '../remote-node.js';

/** A node that steps down leaves the other end this long (ms) to replace its copies here. Then these take over. */
const YIELDING = 15_000;
/** A start or a healing partition brings the connections one by one, within this time (ms). */
const SETTLING = 5000;
/** A node that does not vote may return unchanged. It holds the first placements back for this long (ms) after it left. */
const UPGRADE_WAIT = 600_000;

export interface Surroundings {
  readonly connected: ReadonlyMap<string, RemoteNode>;
  readonly foreign: Pick<ForeignMailboxes, 'hosts'>;
  readonly majority: Pick<Majority, 'hearsAll'>;
  readonly health: Pick<Health, 'sickness' | 'givesUp'>;
}

export class ReachWatch {
  /** The other ends of the broken connections, as of the last `look`. */
  unreachable: string[] = [];
  /** The cluster is known, or the wait for it has ended. */
  hasJoined = false;
  readonly #node: string;
  readonly #self: Member;
  readonly #around: Surroundings;
  /** The nodes that are neither dead nor have left. Times are monotonic ms. */
  readonly #living = new Map<string, { readonly state: NodeState; disconnectedAt: number | null }>();
  /** The nodes that do not vote, each with the last time that it had a connection. */
  readonly #nonVoters = new Map<string, number>();
  /** The connection to a live node counts as broken after it has been missing this long (ms). */
  readonly #brokenAfter: number;
  readonly #startedAt: number;
  /** When the node will have had company for long enough. Null while it is alone. */
  #settlesAt: number | null = null;

  constructor(node: string, self: Member, around: Surroundings, failoverAfter: number, now: number) {
    this.#node = node;
    this.#self = self;
    this.#around = around;
    this.#brokenAfter = brokenAfter(failoverAfter);
    this.#startedAt = now;
  }

  onNode(node: string, state: NodeState): void {
    if (state === 'alive' || state === 'suspect') this.#living.set(node, { state, disconnectedAt: null });
    else this.#living.delete(node);
  }

  isAlive(node: string): boolean {
    return node === this.#node || this.#living.has(node);
  }

  look(now: number, lost: readonly Member[]): Reach {
    const { connected, foreign, majority, health } = this.#around;
    const others = [...connected.values()].filter(
      ({ status }) => status?.journal && !isAmong(status.member ?? '', lost),
    );
    const isLost = isAmong(this.#self, lost);
    const heard = others.filter(({ isSuspect }) => !isSuspect);
    const voters = heard.filter(({ status }) => status?.member !== undefined && !isLost);
    const hosts = voters.filter(({ name }) => foreign.hosts(name));
    const { hearsAll } = majority;
    if (heard.length === 0) this.#settlesAt = null;
    else if (hearsAll && heard.length === others.length) this.#settlesAt = now;
    else this.#settlesAt ??= now + SETTLING;

    for (const [node, one] of this.#living)
      one.disconnectedAt = one.state === 'alive' && !connected.has(node) ? (one.disconnectedAt ?? now) : null;
    const disconnectedFor = (node: string): number => now - (this.#living.get(node)!.disconnectedAt ?? now);
    const unheard = [...this.#living.keys()].filter(
      (node) => connected.get(node)?.status == null && !this.#isSuspect(node),
    );
    this.unreachable = unheard.filter((node) => disconnectedFor(node) >= this.#brokenAfter).sort();
    const stepsDownFor = this.unreachable.find((node) => this.#stepsDownFor(node));
    const patience = this.#brokenAfter + (stepsDownFor === undefined ? 0 : YIELDING);
    const isSettled = this.#settlesAt !== null && now >= this.#settlesAt;
    // Suspect nodes still count here. Agents that left now would miss the live messages that wait on the connections.
    const isAlone = others.length === 0 && (this.hasJoined || now - this.#startedAt >= SETTLING);
    return {
      present: isLost ? [] : [this.#self, ...voters.map(memberOfNode)],
      suspects: others.filter(({ isSuspect }) => isSuspect).flatMap(({ status }) => status!.member ?? []),
      sick: [
        ...(health.givesUp ? [this.#self] : []),
        ...voters.filter(({ status }) => status!.givesUp).map(memberOfNode),
      ],
      hosts: hosts.map(memberOfNode),
      listsAll: hosts.filter(({ status }) => status!.sick === undefined).map(memberOfNode),
      awaited: isSettled ? unheard.filter((node) => disconnectedFor(node) < patience) : null,
      lost,
      allVote: this.#allVote(others, now),
      hearsAll,
      stepsDown: stepsDownFor !== undefined,
      trouble: troubleOf(isLost, isAlone, stepsDownFor) ?? troubleOfHealth(health),
    };
  }

  /** A new connection is a sign of life that the mesh may not have reported yet. */
  #isSuspect(node: string): boolean {
    return this.#around.connected.get(node)?.isSuspect ?? this.#living.get(node)!.state === 'suspect';
  }

  #allVote(others: readonly RemoteNode[], now: number): boolean {
    for (const { name, status } of others)
      if (status?.member === undefined) this.#nonVoters.set(name, now);
      else this.#nonVoters.delete(name);
    for (const [node, seenAt] of this.#nonVoters)
      if (now - seenAt > UPGRADE_WAIT) this.#nonVoters.delete(node);
    return this.#nonVoters.size === 0;
  }

  /**
   * The end with more broken connections steps down, or else the one with the later name. Each end knows all of its own and
   * perhaps not all of the other's, so at least one steps down.
   */
  #stepsDownFor(node: string): boolean {
    let theirs = 1;
    for (const { status } of this.#around.connected.values())
      if (status?.unreachable?.includes(node)) theirs++;
    const own = this.unreachable.length;
    return own === theirs ? this.#node > node : own > theirs;
  }
}

function memberOfNode({ status }: RemoteNode): Member {
  return status!.member!;
}

function troubleOfHealth({ sickness, givesUp }: Surroundings['health']): string | null {
  return givesUp ? `this node leaves its work to the others, because ${sickness}` : null;
}

function troubleOf(isLost: boolean, isAlone: boolean, unreachable: string | undefined): string | null {
  if (isLost) return 'this node was declared lost: stop it, erase its data directory, and start it again';
  if (isAlone)
    return 'this node reaches no other node with a data directory, and replicas 2 needs one: start it, or check the network';
  if (unreachable === undefined) return null;
  return `this node has no link with node ${unreachable}, which is alive: check the network between the two`;
}
