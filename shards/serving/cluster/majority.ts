/**
 * Tells the shards whether this node hears a majority of the voters, see voting/voters.ts. Only then do they call a
 * task unknown, or grant a quota. A new mailbox needs the answers of such a majority, see voting/founding.ts. From then
 * on the members of its placement vote.
 */

import { join } from 'node:path';
import type { NodeState, NodeStatus, VoterRoll } from '../../../lib/mesh.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import { nodeOf } from '../../live/control/placement.js';
import { type Check, either } from '../../live/control/shape.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import { JsonFile } from './json-file.js';
import { nodeNames, voterRoll } from './node-messages.js';
import { OldNodes } from './old-nodes.js';
import { SETTLING, Voters } from './voting/voters.js';

const FILE = 'voters';

/** Format 5 has only the names of the other voters. */
type Saved = (VoterRoll & { readonly oldNodes?: readonly string[] }) | readonly string[];
const saved: Check<Saved> = either(voterRoll, nodeNames);

function rollIn(file: Saved | undefined, self: string): VoterRoll | undefined {
  if (file === undefined) return undefined;
  if ('names' in file) return { foundedAt: file.foundedAt, version: file.version, names: file.names };
  return file.length === 0 ? undefined : { foundedAt: 0, version: 0, names: [...file, self].sort() };
}

export class Majority {
  readonly #exchange: Exchange;
  readonly #log: Pick<Logger, 'warn'>;
  readonly #hasListed: (node: string) => boolean;
  readonly #tellRoll: () => void;
  readonly #file: JsonFile<Saved> | null;
  readonly #voters: Voters;
  readonly #hasCopies: boolean;
  readonly #old = new OldNodes();
  /** The old nodes that the shards and the file know. */
  #oldNames: readonly string[];
  #roll: VoterRoll | undefined;
  /** Since when the node has had its majority, or lacked it (monotonic ms). */
  #since: number;
  #hasMajority = false;
  /** See the control message `majority`. */
  #isHeard = false;
  #hasWarned = false;

  /** `hasListed` says whether a node has listed its mailboxes on its present connection. */
  constructor(
    exchange: Exchange,
    { dataDir, replicas }: { readonly dataDir?: string | undefined; readonly replicas: number },
    log: Pick<Logger, 'warn'>,
    hasListed: (node: string) => boolean,
    tellRoll: () => void,
  ) {
    const { node } = exchange.settings;
    this.#exchange = exchange;
    this.#log = log;
    this.#hasListed = hasListed;
    this.#tellRoll = tellRoll;
    this.#file = dataDir === undefined ? null : new JsonFile(join(dataDir, FILE), saved);
    this.#since = exchange.clock;
    this.#hasCopies = replicas > 1;
    const file = this.#file?.read();
    this.#roll = rollIn(file, node);
    // An upgraded node takes all others for old until it has heard them.
    this.#oldNames = (file && ('names' in file ? file.oldNodes : file)) ?? [];
    this.#old.add(this.#oldNames, exchange.clock);
    this.#voters = new Voters(this.#file && node, this.#roll, exchange.clock);
  }

  onNode(node: string, state: NodeState): void {
    if (state !== 'joining') this.#voters.onNode(node, state, this.#exchange.clock);
    this.#update();
  }

  /** A node has reported its status. */
  onStatus(node: string, status: NodeStatus | null, protocol: number): void {
    const { clock, settings } = this.#exchange;
    if (this.#roll === undefined)
      this.#old.add(status?.oldNodes?.filter((old) => old !== settings.node) ?? [], clock);
    this.#old.heard(node, protocol, clock);
    const hasRetired = status?.retiring && status.mailboxes + status.copies === 0;
    if (status?.journal && !hasRetired) this.#voters.onVoter(node, status.roll);
    else this.forget(node);
    // A node without a data directory has no `Membership` that would do this.
    if (this.#file === null)
      for (const lost of status?.lost?.map(nodeOf) ?? []) if (!this.#hasListed(lost)) this.forget(lost);
    this.#update();
  }

  forget(node: string): void {
    this.#voters.forget(node);
    this.#old.forget(node);
  }

  /** Called periodically. `isMissed` says that work waits for a majority. */
  check(isMissed: boolean): void {
    const { clock } = this.#exchange;
    this.#update();
    if (this.#file?.isOutdated) this.#save();
    if (!isMissed || this.#hasWarned || clock - this.#since < SETTLING) return;
    this.#hasWarned = true;
    this.#log.warn(
      { unheard: this.unheard },
      'this node hears no majority of the nodes with a data directory, so mailboxes and quotas may wait: ' +
        'bring those nodes back, or see "flowbus cluster" if they are gone for good',
    );
  }

  /** See `NodeStatus.roll`. */
  get roll(): VoterRoll | undefined {
    return this.#file === null ? undefined : this.#roll;
  }

  /** Whether every voter that may return has listed its mailboxes on its present connection. */
  get hearsAll(): boolean {
    return this.#voters.awaited.every(this.#hasListed);
  }

  get oldNodes(): readonly string[] {
    return this.#oldNames;
  }

  get hasMajority(): boolean {
    return this.#hasMajority;
  }

  get unheard(): string[] {
    return this.#voters.unheard;
  }

  /** Whether this node and these others are more than half of the voters. */
  isMajorityWith(others: ReadonlySet<string>): boolean {
    return this.#voters.isMajority((node) => others.has(node));
  }

  sync(peer: Peer): void {
    peer.tell(
      encodeControlMessage({ t: 'majority', isHeard: this.#isHeard, oldNode: this.#oldNames[0] ?? null }),
    );
  }

  #save(): void {
    const oldNodes = this.#oldNames;
    if (this.#roll !== undefined)
      void this.#file?.save({ ...this.#roll, ...(oldNodes.length > 0 && { oldNodes }) });
  }

  /** Tells the other nodes and the shards what has changed. */
  #update(): void {
    const { clock, peers } = this.#exchange;
    const voters = this.#voters;
    voters.update(clock);
    this.#old.update(clock, this.#hasListed, (node) => this.#hasCopies && voters.unheard.includes(node));
    const { names } = this.#old;
    const hasOtherOld = `${names}` !== `${this.#oldNames}`;
    if (this.#roll !== voters.roll || hasOtherOld) {
      [this.#roll, this.#oldNames] = [voters.roll, names];
      this.#save();
      this.#tellRoll();
    }
    if (this.#hasMajority !== voters.hearsMajority) {
      this.#hasMajority = !this.#hasMajority;
      this.#since = clock;
      this.#hasWarned = false;
    }
    const isSettled = this.#isHeard || clock - this.#since >= SETTLING || voters.hearsAwaited;
    if ((this.#hasMajority && isSettled) === this.#isHeard && !hasOtherOld) return;
    this.#isHeard = this.#hasMajority && isSettled;
    for (const peer of peers) if (peer !== null) this.sync(peer);
    this.#exchange.tick();
  }
}
