/**
 * This node as a member of mailboxes with `replicas: 2`. It connects the parts of this folder:
 *
 *   ballots.ts      has the rules of a vote; voter.ts carries its messages, and vote-file.ts stores it
 *   reach-watch.ts  says which members are there, and whether this node can serve
 *   stamps.ts       finds out whether the data directory comes from an older snapshot
 *   waiting.ts      says which mailboxes lack a majority
 *
 * It also keeps the members that were declared lost. Each node stores that list, and passes it on in its status.
 */
import { randomUUID } from 'node:crypto';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import type { ClusterNode, NodeLoss, NodeStatus } from '../../../../lib/mesh.js';
import type { Logger } from '../../../../lib/telemetry/log.js';
import { inPieces, type Strides } from '../../../base/queues/chores.js';
import { nameOfCopy } from '../../../live/control/consume-spec.js';
import { encodeControlMessage } from '../../../live/control/messages.js';
import {
  diskIn,
  isAmong,
  isDamaged,
  type Member,
  memberOf,
  NO_REACH,
  nodeOf,
  type Reach,
  supersedes,
  yields,
} from '../../../live/control/placement.js';
import { type Site, siteOf } from '../../../live/control/sites.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import type { Peer } from '../../../live/routing/peer.js';
import type { DamageLog } from '../../../stored/journal/damage-log.js';
import { diskOf } from '../../../stored/journal/directory.js';
import type { MailboxTable } from '../../../stored/mailboxes/mailbox-table.js';
import type { ForeignMailboxes } from '../foreign-mailboxes.js';
import { JsonFile } from '../json-file.js';
import type { Majority } from '../majority.js';
import { type NodeMessage, nodeNames } from '../node-messages.js';
import type { RemoteNode } from '../remote-node.js';
import { ReachWatch, type Surroundings } from './reach-watch.js';
import { type ReplaceFile, Stamps, type StampsByDisk } from './stamps.js';
import { Voter } from './voter.js';
import { countByMember, lossOf, outlookOf, placementOf, waitingIn, withWaiting } from './waiting.js';

const LOST_FILE = 'lost';
/** A status names at most this many lost members, the latest ones, and as many broken connections. It must fit into a frame. */
export const MAX_LISTED = 16;
const MAX_SEEN = 4096;
/** A review reads all mailboxes, so it gathers their changes for this long (ms). */
const REVIEW_DELAY = 1000;

export interface MembershipParts extends Surroundings {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly foreign: ForeignMailboxes;
  readonly majority: Majority;
  readonly site: Site;
  readonly damage: DamageLog | null;
  readonly replaceFile: ReplaceFile | undefined;
  readonly log: Pick<Logger, 'info' | 'warn'>;
  tell(node: RemoteNode, message: NodeMessage): void;
  /** Takes forgotten mailboxes out of all tables. */
  remove(handles: (number | null)[]): void;
}

export class Membership {
  readonly voter: Voter;
  readonly watch: ReachWatch;
  readonly stamps: Stamps;
  reach: Reach = NO_REACH;
  /** The node shuts down, so the end of its connections is no trouble. */
  isLeaving = false;
  /** Resolves when the disk has the list of lost members. */
  saving = Promise.resolve();
  /** How many mailboxes wait for each absent member, as of the last review. */
  #waiting: ReadonlyMap<Member, number> = new Map();
  /** By node: the member that it was on its latest connection. */
  readonly #lastSeen = new Map<string, Member>();
  readonly #self: Member;
  readonly #parts: MembershipParts;
  readonly #lostFile: JsonFile<readonly Member[]>;
  #lost: readonly Member[];
  /** When the placements must be reviewed (monotonic ms). Null if nothing has changed. */
  #reviewAt: number | null = null;

  constructor(parts: MembershipParts, dataDir: string) {
    const { exchange, connected } = parts;
    const { node } = exchange.settings;
    this.#parts = parts;
    this.#self = memberOf(node, diskOf(dataDir));
    this.stamps = new Stamps(dataDir, this.#self, parts.replaceFile);
    this.#lostFile = new JsonFile(join(dataDir, LOST_FILE), nodeNames);
    this.#lost = this.#lostFile.read() ?? [];
    this.watch = new ReachWatch(node, this.#self, parts, exchange.settings.failoverAfter, exchange.clock);
    this.voter = new Voter(exchange, this.#self, dataDir, (to, message) => {
      for (const other of connected.values())
        if (isAmong(to, [other.status?.member ?? ''])) parts.tell(other, message);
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
    const present =
      node === nodeOf(this.#self) ? this.#self : this.#parts.connected.get(node)?.status?.member;
    return present !== undefined && present !== member;
  }

  /** The mailboxes of such a node have gone on without it, so nothing that it says about them counts. */
  isDeclaredLost(node: string): boolean {
    if (this.#lost.length === 0) return false;
    const member = this.#lastSeen.get(node);
    return member === undefined
      ? !this.#parts.connected.has(node) && this.#lost.map(nodeOf).includes(node)
      : isAmong(member, this.#lost);
  }

  onStatus(node: string, status: NodeStatus | null): void {
    if (status?.member === undefined) this.#lastSeen.delete(node);
    else this.#lastSeen.set(node, status.member);
    if (this.#lastSeen.size > MAX_SEEN) this.#lastSeen.delete(this.#lastSeen.keys().next().value!);
    if (!this.isDeclaredLost(node)) this.#addLost(status?.lost ?? []);
  }

  /** The nodes as queries and `flowbus cluster` see them. One that was declared lost is no part of the cluster. */
  listed([own, ...others]: ClusterNode[]): ClusterNode[] {
    if (isAmong(this.#self, this.#lost)) return [own];
    return withWaiting([own, ...others.filter(({ node }) => !this.isDeclaredLost(node))], this.#waiting);
  }

  #addLost(members: readonly Member[]): void {
    for (const member of members) {
      if (isAmong(member, this.#lost)) continue;
      this.#lost = [...this.#lost, member];
      this.#lostFile.isOutdated = true;
      this.#parts.log.warn({ peer: nodeOf(member) }, `node ${nodeOf(member)} was declared lost`);
      if (!this.isReplaced(member)) this.#parts.majority.forget(nodeOf(member));
    }
  }

  /** Tells the shards what has changed. Call this when a connection or a node has changed. */
  update(): void {
    const { exchange, log } = this.#parts;
    if (this.#lostFile.isOutdated) this.saving = this.#lostFile.save(this.#lost);
    if (this.isLeaving) return;
    const reach = {
      ...this.watch.look(exchange.clock, this.#lost),
      sites: this.#sites(),
      damagedAt: this.#damagedAt(),
    };
    if (isDeepStrictEqual(reach, this.reach)) return;
    if (reach.trouble !== this.reach.trouble)
      log[reach.trouble === null ? 'info' : 'warn']({}, reach.trouble ?? 'this node can serve its agents');
    this.reach = reach;
    for (const peer of exchange.peers) if (peer !== null) this.sync(peer);
    exchange.tick();
    this.#reviewAt = exchange.clock;
  }

  #sites(): Record<Member, Site> {
    const sites = { [this.#self]: this.#parts.site };
    for (const { status } of this.#parts.connected.values())
      if (status?.member !== undefined && (status.zone ?? status.machine) !== undefined)
        sites[status.member] = siteOf(status);
    return sites;
  }

  #damagedAt(): Record<string, number> {
    const foundAt = this.#parts.damage?.foundAt;
    const times = foundAt ? { [diskIn(this.#self)]: foundAt } : {};
    for (const { status } of this.#parts.connected.values())
      if (status?.member !== undefined && status.damage) times[diskIn(status.member)] = status.damage.at;
    return times;
  }

  /** By how many ms the data directory is behind the `stamps` that another node remembers. Each gap counts once. */
  lagBehind(stamps: StampsByDisk): number {
    return this.stamps.compare(stamps[diskIn(this.#self)] ?? 0);
  }

  joined(): void {
    this.watch.hasJoined = true;
    this.update();
  }

  sync(peer: Peer): void {
    peer.tell(encodeControlMessage({ t: 'reach', reach: this.reach }));
  }

  mailboxesChanged(): void {
    this.#reviewAt ??= this.#parts.exchange.clock + REVIEW_DELAY;
  }

  /** Called periodically. */
  check(knowsAllMailboxes: boolean): void {
    this.update();
    this.#parts.exchange.chores.background('the review of placements', this.#review(knowsAllMailboxes));
  }

  /** Whether the mailbox of a long absent node must stay known: it waits, or its copy still tries to take over. */
  isAwaited(handle: number): boolean {
    const { table } = this.#parts;
    const notice = table.find(handle)?.notice;
    const placement = notice && placementOf(notice, table, this.reach);
    if (notice === undefined || placement === undefined) return false;
    const { name, store } = notice;
    const copy = table.named(nameOfCopy({ name, copyOf: nodeOf(placement.home), store }));
    return copy !== undefined || outlookOf(placement, this.reach) === 'waiting';
  }

  *#review(knowsAllMailboxes: boolean): Strides {
    const { exchange, table, foreign, remove } = this.#parts;
    const { reach } = this;
    if (this.#reviewAt === null || exchange.clock < this.#reviewAt) return;
    this.#reviewAt = null;
    yield* inPieces(foreign.absent(), (some) => remove(some.map((handle) => this.#forgetIfOver(handle))));
    this.#waiting = yield* countByMember(yield* waitingIn(table, reach), reach);
    if (knowsAllMailboxes && reach.hearsAll)
      yield* this.voter.file.compact(({ name, id }) => table.named(name)?.notice.placement?.id === id);
  }

  /** Forgets a home on an absent node if it can never serve again, and then returns its handle. */
  #forgetIfOver(handle: number): number | null {
    const { table, foreign } = this.#parts;
    const notice = table.find(handle)?.notice;
    const location = foreign.location(handle);
    const placement = notice && placementOf(notice, table, this.reach);
    if (placement === undefined || location === undefined) return null;
    const first = table.named(placement.name)!.notice;
    const isOutdated =
      notice!.placement === undefined
        ? first !== notice && isAmong(placement.home, this.reach.lost)
        : supersedes(first.placement, placement);
    // A damaged node has lost this home, see lost-mailboxes.ts. Now its copy is damaged or lost too.
    const isGivenUp =
      isAmong(location.node, this.reach.present) &&
      isDamaged(placement, 'home', this.reach) &&
      !yields(placement, 'home', this.reach);
    if (!isOutdated && !isGivenUp && outlookOf(placement, this.reach) !== 'emptied') return null;
    return foreign.forget(location.node, location.handle) ?? null;
  }

  /** Returns what follows from the loss, or the reason for a refusal. */
  *declareLost(
    nodes: readonly string[],
    isDryRun: boolean,
    awaited: readonly Member[] = [],
  ): Strides<NodeLoss | string> {
    const { reach } = this;
    const waiting = yield* waitingIn(this.#parts.table, reach);
    const known = [
      ...(yield* countByMember(waiting, reach)).keys(),
      ...awaited,
      ...this.#lastSeen.values(),
      ...reach.lost,
    ];
    // Of a voter that this process has never met, only the name is known.
    for (const node of this.#parts.majority.unheard)
      if (!known.some((member) => nodeOf(member) === node)) known.push(memberOf(node, randomUUID()));
    const members = known.filter(
      (member) =>
        nodes.includes(nodeOf(member)) &&
        !isAmong(member, reach.present) &&
        (this.isReplaced(member) || !this.watch.isAlive(nodeOf(member))),
    );
    for (const node of nodes) {
      if (members.some((member) => nodeOf(member) === node)) continue;
      return this.watch.isAlive(node)
        ? `The node ${node} is alive, or was a few seconds ago.`
        : `No node named ${node} is known, and no mailbox waits for one.`;
    }
    const loss = yield* lossOf(members, waiting, reach);
    if (isDryRun) return loss;
    this.#parts.log.warn({ ...loss }, 'an operator has declared nodes lost');
    this.#addLost(members);
    this.update();
    return loss;
  }
}
