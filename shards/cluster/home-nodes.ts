/** Chooses the node on which a mailbox or a copy is created, and tracks whether this node can take one. */

import type { NodeRights, NodeStatus } from '../../lib/mesh.js';
import type { CopyRequest } from '../control/consume-spec.js';
import { isRetiringIn, type MailboxCounts } from '../control/messages.js';
import { nodeOf } from '../control/placement.js';
import { heaviest } from '../control/rendezvous.js';
import { farthest, type Site } from '../control/sites.js';
import type { DamageLog } from '../journal/damage-log.js';
import type { ForeignMailboxes } from './foreign-mailboxes.js';
import type { Health } from './health.js';
import type { RemoteNode } from './remote-node.js';
import type { Membership } from './voting/membership.js';
import type { ReplaceFile } from './voting/stamps.js';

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

export interface StatusSettings {
  readonly version: string;
  readonly announce?: string | undefined;
  readonly site: Site;
  readonly replicas: number;
  /** See `NodeStatus.adopts`. */
  readonly adopts?: boolean;
  /** Undefined if the node keeps no journal. */
  readonly dataDir: string | undefined;
  /** See `HealthParts`. */
  readonly probe?: (() => Promise<void>) | undefined;
  readonly replaceFile?: ReplaceFile | undefined;
  readonly awake: () => number[];
  /** A function, because the rights file may change. */
  readonly rights: () => NodeRights;
}

/** The status that the gateway reports to other nodes, and whether this node takes new mailboxes. */
export class OwnStatus {
  /** The retirement round. See the control message `retire`. */
  round = 0;
  /** The number of other nodes that can take mailboxes. */
  otherHosts = 0;
  /** The latest counts of each shard, by slot. */
  readonly counts = new Map<number, MailboxCounts>();
  readonly #settings: StatusSettings;
  readonly #damage: Pick<DamageLog, 'report'> | null;
  readonly #membership: Pick<Membership, 'status' | 'reach'> | null;
  readonly #health: Pick<Health, 'status' | 'givesUp'>;

  constructor(
    settings: StatusSettings,
    membership: Pick<Membership, 'status' | 'reach'> | null,
    health: Pick<Health, 'status' | 'givesUp'>,
    damage: Pick<DamageLog, 'report'> | null,
  ) {
    this.#health = health;
    this.#damage = damage;
    this.#membership = membership;
    this.#settings = settings;
  }

  get status(): NodeStatus {
    const { version, replicas, dataDir, rights, announce } = this.#settings;
    const sum = { mailboxes: 0, copies: 0, uncopied: 0, archiveUncopied: 0, cold: 0 };
    for (const { mailboxes, copies, uncopied, archiveUncopied, cold } of this.counts.values()) {
      sum.mailboxes += mailboxes;
      sum.copies += copies;
      sum.uncopied += uncopied;
      sum.archiveUncopied += archiveUncopied;
      sum.cold += cold;
    }
    const journal = dataDir !== undefined;
    const damage = this.#damage?.report;
    return {
      version,
      replicas,
      ...(this.#settings.adopts && { adopts: true }),
      journal,
      retiring: isRetiringIn(this.round),
      ...sum,
      rights: rights(),
      ...this.#settings.site,
      ...(announce !== undefined && { announce }),
      ...this.#membership?.status,
      ...this.#health.status,
      ...(damage && { damage }),
    };
  }

  /**
   * A node whose retirement is paused takes mailboxes and copies again, since they may have no other place.
   */
  get hosts(): boolean {
    const { replicas, dataDir } = this.#settings;
    if (dataDir === undefined || this.#membership?.reach.stepsDown || this.#health.givesUp) return false;
    if (!isRetiringIn(this.round)) return true;
    const { mailboxes, copies } = this.status;
    return this.otherHosts < replicas && mailboxes + copies > 0;
  }
}
