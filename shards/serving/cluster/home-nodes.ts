/** Chooses the node on which a mailbox or a copy is created, and tracks whether this node can take one. */

import type { NodeStatus } from '../../../lib/mesh.js';
import type { CopyRequest } from '../../live/control/consume-spec.js';
import { nodeOf } from '../../live/control/placement.js';
import { heaviest } from '../../live/control/rendezvous.js';
import { farthest, type Site } from '../../live/control/sites.js';
import type { ForeignMailboxes } from './foreign-mailboxes.js';
import type { RemoteNode } from './remote-node.js';

export class HomeNodes {
  readonly #node: string;
  readonly #site: Site;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #foreign: ForeignMailboxes;
  /** Whether mailboxes may be created on this node. */
  hostsHere: boolean;

  constructor(
    node: string,
    site: Site,
    connected: ReadonlyMap<string, RemoteNode>,
    foreign: ForeignMailboxes,
    hostsHere: boolean,
  ) {
    this.#node = node;
    this.#site = site;
    this.#connected = connected;
    this.#foreign = foreign;
    this.hostsHere = hostsHere;
  }

  place(name: string): string {
    const others = this.#others();
    return heaviest(name, this.hostsHere || others.length === 0 ? [this.#node, ...others] : others);
  }

  /**
   * Chooses the node for the copy of a local mailbox, or returns null if no node can take it. `known` is the
   * node that already has a copy. `avoid` is chosen only if there is no other node.
   *
   * A new copy goes as far from this node as zones and machines allow. Among equals the witness comes first.
   */
  placeCopy(name: string, known: string | undefined, { avoid, prefer, record }: CopyRequest): string | null {
    const all = record.placement === undefined ? this.#others() : this.#voters();
    const others = all.length > 1 ? all.filter((node) => node !== avoid) : all;
    if (prefer !== undefined && others.includes(prefer)) return prefer;
    if (known !== undefined && others.includes(known)) return known;
    const best = farthest(others, [this.#site], (node) => this.#connected.get(node)!.status);
    const witness = record.placement?.witness;
    if (witness != null && best.includes(nodeOf(witness))) return nodeOf(witness);
    return best.length === 0 ? null : heaviest(name, best);
  }

  /** Counts the other nodes that can take this node's mailboxes permanently. */
  countHosts(): number {
    let count = 0;
    for (const { name, status, isSuspect } of this.#connected.values())
      if (this.#foreign.hosts(name) && !isSuspect && !status?.retiring) count++;
    return count;
  }

  /** The statuses of the other nodes that could become the home or the copy of a mailbox with a placement. */
  heirs(): NodeStatus[] {
    return [...this.#connected.values()].flatMap(({ name, status, isSuspect }) =>
      status?.member !== undefined && !isSuspect && this.#foreign.hosts(name) ? status : [],
    );
  }

  /** A node that steps down keeps copies only if no other node can. */
  #voters(): string[] {
    const voters = this.#candidates().filter(({ status }) => status?.member !== undefined);
    const hosts = voters.filter(({ name }) => this.#foreign.hosts(name));
    return (hosts.length > 0 ? hosts : voters.filter(({ status }) => status!.unreachable)).map(
      ({ name }) => name,
    );
  }

  #others(): string[] {
    return this.#candidates()
      .map(({ name }) => name)
      .filter((node) => this.#foreign.hosts(node));
  }

  /** A suspect voter is losing its mailboxes, and gets no new ones. If all nodes are suspect, this one is cut off, and waits. */
  #candidates(): RemoteNode[] {
    const all = [...this.#connected.values()];
    const heard = all.filter(({ isSuspect, status }) => !isSuspect || status?.member === undefined);
    return heard.length > 0 ? heard : all;
  }
}
