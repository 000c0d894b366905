/**
 * Tells the shards whether this node hears a majority of the voters: the nodes that have a data directory and
 * have not left. Only then do they call a task unknown, or grant a quota. A new mailbox needs the answers of such a
 * majority, see voting/founding.ts. From then on the members of its placement vote.
 *
 * A lost voter counts until a new node replaces it, or for an hour. Only a majority forgets it, and a file keeps
 * the voters. So a node that is cut off gains no majority by waiting or by restarting.
 */

import { join } from 'node:path';
import type { NodeState, NodeStatus } from '../../lib/mesh.js';
import type { Logger } from '../../lib/telemetry/log.js';
import { encodeControlMessage } from '../control/messages.js';
import { nodeOf } from '../control/placement.js';
import type { Exchange } from '../routing/exchange.js';
import type { Peer } from '../routing/peer.js';
import { NameFile } from './name-file.js';

const FILE = 'voters';
const FORGET_AFTER = 3_600_000;
/** A partition heals connection by connection. So a new majority waits this long (ms) for the other voters. */
const SETTLING = 5000;

export class Majority {
  readonly #exchange: Exchange;
  readonly #log: Pick<Logger, 'warn'>;
  readonly #hasListed: (node: string) => boolean;
  readonly #file: NameFile | null;
  /** The other voters, each with the time from which `FORGET_AFTER` runs (monotonic ms). */
  readonly #voters = new Map<string, number>();
  /** The nodes that are alive or suspect. */
  readonly #present = new Map<string, NodeState>();
  /** The file may be missing or outdated, so a node that has met no voter is no majority by itself. */
  #hasMetVoter = false;
  /** Since when the node has had its majority, or lacked it (monotonic ms). */
  #since: number;
  #hasMajority = false;
  /** See the control message `majority`. */
  #isHeard = false;
  #hasWarned = false;

  /** `hasListed` says whether a node has listed its mailboxes on its present connection. */
  constructor(
    exchange: Exchange,
    dataDir: string | undefined,
    log: Pick<Logger, 'warn'>,
    hasListed: (node: string) => boolean,
  ) {
    this.#exchange = exchange;
    this.#log = log;
    this.#hasListed = hasListed;
    this.#file = dataDir === undefined ? null : new NameFile(join(dataDir, FILE));
    this.#since = exchange.clock;
    for (const node of this.#file?.read() ?? []) this.#voters.set(node, exchange.clock);
  }

  onNode(node: string, state: NodeState): void {
    if (state === 'alive' || state === 'suspect') this.#present.set(node, state);
    else this.#present.delete(node);
    if (state === 'left') this.forget(node);
    this.#update();
  }

  /** A node has reported its status. */
  onStatus(node: string, status: NodeStatus | null): void {
    const hasRetired = status?.retiring && status.mailboxes + status.copies === 0;
    const isVoter = status?.journal === true && !hasRetired;
    this.#hasMetVoter ||= isVoter;
    // A node without a data directory has no `Membership` that would do this.
    if (this.#file === null)
      for (const lost of status?.lost?.map(nodeOf) ?? []) if (!this.#hasListed(lost)) this.forget(lost);
    if (!isVoter) this.forget(node);
    else if (!this.#voters.has(node)) {
      this.#voters.set(node, this.#exchange.clock);
      this.#save();
      // A new voter replaces a lost one.
      const lost = this.#voters.keys().find((voter) => !this.#present.has(voter));
      if (lost !== undefined && this.#hearsMajority()) this.forget(lost);
    }
    this.#update();
  }

  /** Called periodically. `copies` is the number of copies on this node. */
  check(copies: number): void {
    const { clock } = this.#exchange;
    this.#update();
    if (this.#file?.isOutdated) this.#save();
    if (this.#hasMajority || this.#hasWarned || copies === 0 || clock - this.#since < SETTLING) return;
    this.#hasWarned = true;
    this.#log.warn(
      { unheard: this.#unheard() },
      'this node hears no majority of the nodes with a data directory, so mailboxes may wait: ' +
        'bring those nodes back, or see "flowbus cluster" if they are gone for good',
    );
  }

  #save(): void {
    void this.#file?.save([...this.#voters.keys()]);
  }

  /** Whether every voter has listed its mailboxes on its present connection. */
  get hearsAll(): boolean {
    return this.#voters.keys().every(this.#hasListed);
  }

  get hasMajority(): boolean {
    return this.#hasMajority;
  }

  /** The number of voters. This node is one if it has a data directory. */
  get size(): number {
    return this.#voters.size + Number(this.#file !== null);
  }

  /** Whether this node and these others are more than half of the voters. */
  isMajorityWith(others: Iterable<string>): boolean {
    const voters = new Set(others).intersection(this.#voters);
    return 2 * (voters.size + Number(this.#file !== null)) > this.size;
  }

  sync(peer: Peer): void {
    peer.tell(encodeControlMessage({ t: 'majority', isHeard: this.#isHeard }));
  }

  #unheard(): string[] {
    return [...this.#voters.keys()].filter((node) => this.#present.get(node) !== 'alive');
  }

  /** `#hasMajority` is the answer at the last update. */
  #hearsMajority(): boolean {
    const heard = this.#voters.keys().filter((node) => this.#present.get(node) === 'alive');
    return this.#hasMetVoter && this.isMajorityWith(heard);
  }

  /** Forgets the voters that are lost for long, and tells the shards what has changed. */
  #update(): void {
    const { clock, peers } = this.#exchange;
    for (const [node, since] of this.#voters)
      if (!this.#hasMajority || this.#present.has(node)) this.#voters.set(node, clock);
      else if (clock - since >= FORGET_AFTER) this.forget(node);
    if (this.#hasMajority !== this.#hearsMajority()) {
      this.#hasMajority = !this.#hasMajority;
      this.#since = clock;
      this.#hasWarned = false;
    }
    const isSettled = this.#isHeard || clock - this.#since >= SETTLING || this.#unheard().length === 0;
    if ((this.#hasMajority && isSettled) === this.#isHeard) return;
    this.#isHeard = !this.#isHeard;
    for (const peer of peers) if (peer !== null) this.sync(peer);
    this.#exchange.tick();
  }

  forget(node: string): void {
    if (this.#voters.delete(node)) this.#save();
  }
}
