/**
 * Keeps a home from trusting an archive that may lack rows. A node doubts its archive after damage, after a partial copy
 * has taken over, and after each start, because it cannot tell an older snapshot from its own data.
 *
 * Each doubt begins a *round*, in which the shard asks the other nodes to offer their rows again. Until they have, and the
 * file is scrubbed, the shard asks them about the task of each call. Only calls whose task is really on its way are refused.
 *
 * If a mailbox has a gap and a node is away, any unknown task may be there. Calls for those are refused until that node
 * returns or is declared lost. Tasks that are sure to be new go on.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode } from '../../../lib/mesh.js';
import { mailboxOfTask } from '../../../lib/wire/task.js';
import type { Strides } from '../../base/queues/chores.js';
import type { ArchiveGap } from '../../live/control/consume-spec.js';
import { isAmong, type Member, nodeOf, type Reach } from '../../live/control/placement.js';
import type { Answer, Query } from '../../live/control/query.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Home } from '../mailboxes/home.js';
import { onItsWay } from './archive.js';
import type { CopyingParts } from './copying.js';
import { contradicts, type Holdings, holdingsOf } from './lookups.js';

export interface RecallParts extends CopyingParts {
  members(): Pick<Reach, 'present' | 'lost'>;
  /** `node` may be this one. Rejects if it does not answer. */
  askToOffer(node: string, query: Query<'archive-recall'>): Promise<RecallAnswer>;
  askAboutTasks(node: string, query: Query<'archive-find'>): Promise<Answer<'archive-find'>>;
}

/** The pause between two questions to the nodes (ms). */
const PAUSE = 500;
/** Without a known gap, a round waits this long (ms) for a node that is away. */
const AWAY_WAIT = 300_000;
/** A node that has not answered about some tasks is left alone for this long (ms). */
const SILENCE = 10_000;
/** The addresses in one query, whose answer must fit into a frame. */
const ADDRESSES_PER_QUERY = 64;
const QUERIES_AT_ONCE = 8;

const MAY_LACK =
  'a mailbox lacks finished tasks that may be on a node that is away, so it refuses unknown ids: start that node, or declare it lost';

type RecallAnswer = Answer<'archive-recall'>;

/** A task that a call names. It cannot have been created before the time `notBefore`. */
export interface NamedTask {
  readonly address: string;
  readonly notBefore: number;
}

interface HeldCall extends NamedTask {
  readonly resume: (refusal: FlowbusError | null) => void;
}

export class ArchiveRecall {
  readonly #parts: RecallParts;
  /** In the order of their calls. The limits on open calls bound them. */
  readonly #held: HeldCall[] = [];
  /** The last answer of each node, this one included, or undefined if it is away. Null until the round's first answers. */
  #answers: Map<string, RecallAnswer | undefined> | null = null;
  #isOffering = false;
  #isAnyAway = false;
  /** The copies and witnesses of this shard's homes. A node that has just started may not list them yet. */
  readonly #keepers = new Set<Member>();
  /** When each silent node may be asked about tasks again (monotonic ms). */
  readonly #silentUntil = new Map<string, number>();
  readonly #withGaps = new Set<Home>();
  #round = '';
  /** The `generation` of the archive when the round began. */
  #generation = -1;
  /** Monotonic ms. */
  #beganAt = 0;
  #askAt = 0;
  /** No task that was created after this time (ms since the epoch) can be missing. */
  #missingUpTo = 0;
  #isAsking = false;

  constructor(parts: RecallParts) {
    this.#parts = parts;
  }

  begin(): void {
    const { exchange, archive } = this.#parts;
    this.#round = Math.random().toString(36).slice(2);
    this.#generation = archive.generation;
    this.#answers = null;
    this.#silentUntil.clear();
    exchange.chores.start('finding the copies of the archive', this.#findKeepers());
    this.#beganAt = exchange.clock;
    this.#missingUpTo = exchange.wall.now();
    // The nodes must first hear where the mailboxes are.
    this.#askAt = exchange.clock + PAUSE;
  }

  /** Call this when a home with gaps is about to serve. */
  addGaps(home: Home): void {
    this.#withGaps.add(home);
    this.begin();
  }

  get homesWithGaps(): Home[] {
    return [...this.#withGaps];
  }

  #closeGaps(): void {
    const here = this.#parts.exchange.settings.node;
    const hasOffered = (member: Member): boolean =>
      isAmong(member, this.#parts.members().present) &&
      (nodeOf(member) === here || this.doneBy(nodeOf(member)) !== undefined);
    const isClosed = ({ home, holders = [] }: ArchiveGap): boolean =>
      hasOffered(home) || (holders.some((one) => nodeOf(one) !== here) && holders.every(hasOffered));
    for (const home of this.#withGaps) {
      if (home.role.isClosed) this.#withGaps.delete(home);
      else if (home.isCurrent && (this.isOver || home.gaps!.every(isClosed))) {
        this.#withGaps.delete(home);
        home.gaps = undefined;
        home.write();
      }
    }
  }

  *#findKeepers(): Strides {
    const { exchange, table } = this.#parts;
    for (const { home } of table.inSlot(exchange.settings.slot)) {
      const { copy, witness } = home?.notice.placement ?? {};
      // A copy that is away becomes the witness, and still has its rows.
      for (const member of [copy, witness]) if (member) this.#keepers.add(member);
      yield;
    }
  }

  #lacksKeeper(nodes: readonly ClusterNode[]): boolean {
    const { lost } = this.#parts.members();
    return [...this.#keepers, ...this.homesWithGaps.flatMap(membersOfGaps)].some(
      (one) => !isAmong(one, lost) && !nodes.some(({ node }) => node === nodeOf(one)),
    );
  }

  get #isClustered(): boolean {
    const { engines, shards } = this.#parts.exchange.settings;
    return engines > shards;
  }

  /** Whether a node that answers may have rows that this one lacks. */
  get #awaitsOffers(): boolean {
    const isCurrent = this.#answers !== null && this.#generation === this.#parts.archive.generation;
    return this.#isClustered && (!isCurrent || this.#isOffering);
  }

  get #waitsForAway(): boolean {
    const { exchange, archive } = this.#parts;
    return archive.hasGaps || this.#withGaps.size > 0 || exchange.clock < this.#beganAt + AWAY_WAIT;
  }

  /** Whether calls must go through `hold`. */
  get isInDoubt(): boolean {
    return !this.isOver || this.#held.length > 0 || this.#parts.archive.isSalvaging;
  }

  /** Whether no more rows are to be expected. */
  get isOver(): boolean {
    return !this.#awaitsOffers && !(this.#isAnyAway && this.#waitsForAway);
  }

  /** The last answer of another node, if it has offered all that this one needs. */
  doneBy(node: string): RecallAnswer | undefined {
    const { archive, exchange } = this.#parts;
    const answer = this.#answers?.get(node);
    const isCurrent = this.#generation === archive.generation && node !== exchange.settings.node;
    return isCurrent && answer?.isDone ? answer : undefined;
  }

  /** Call this periodically. */
  check(): void {
    const { exchange, archive, table } = this.#parts;
    if (this.#generation !== archive.generation) this.begin();
    this.#closeGaps();
    if (!this.#isClustered || !table.isComplete || this.#isAsking || exchange.clock < this.#askAt) return;
    if (!this.#awaitsOffers && !this.#isAnyAway && !archive.hasGaps) return;
    this.#isAsking = true;
    void this.#askAll().then(() => {
      this.#isAsking = false;
      this.#askAt = exchange.clock + PAUSE;
    });
  }

  /** Undefined while the mesh engine is down. */
  async #nodes(): Promise<ClusterNode[] | undefined> {
    const nodes = await this.#parts.cluster.nodes().catch(ignoreRefusal);
    return nodes?.filter(({ journal, leftEmpty }) => journal !== false && !leftEmpty);
  }

  async #askAll(): Promise<void> {
    const query = {
      op: 'archive-recall',
      node: this.#parts.exchange.settings.node,
      round: this.#round,
    } as const;
    const ask = async (one: ClusterNode): Promise<[string, RecallAnswer | undefined]> => [
      one.node,
      canAnswer(one) ? await this.#parts.askToOffer(one.node, query).catch(ignoreRefusal) : undefined,
    ];
    const nodes = await this.#nodes();
    const answers = nodes && new Map(await Promise.all(nodes.map(ask)));
    if (answers === undefined || query.round !== this.#round) return;
    this.#answers = answers;
    this.#isOffering = answers.values().some((answer) => answer?.isDone === false);
    this.#isAnyAway = answers.values().some((answer) => !answer) || this.#lacksKeeper(nodes!);
    // Otherwise the next round needs them too, because a vote may leave out the one that is away.
    if (!this.#isAnyAway) this.#keepers.clear();
  }

  /** Resumes a call about a task that is not in memory, with a refusal if this archive does not know the truth. */
  hold(task: NamedTask, resume: HeldCall['resume']): void {
    if (this.#held.length === 0 && this.isOver) {
      resume(this.#refusalOf(task, [], false));
      return;
    }
    this.#held.push({ ...task, resume });
    if (this.#held.length === 1) void this.#resumeAll();
  }

  async #resumeAll(): Promise<void> {
    while (this.#held.length > 0) {
      const nodes = await this.#nodes();
      const some = this.#held.slice(0, ADDRESSES_PER_QUERY * QUERIES_AT_ONCE);
      const addresses = some.map(({ address }) => address);
      // Damage that the scrub has yet to find may hide a row that was offered long ago.
      const others = nodes?.slice(1).filter(({ node }) => this.#awaitsOffers || !this.doneBy(node)) ?? [];
      // A node that has stopped answering would delay every call.
      const asked = others.filter((one) => canAnswer(one) && !this.#isSilent(one));
      const found = await Promise.all(asked.map(({ node }) => this.#find(node, addresses)));
      const hasAll =
        nodes && !this.#lacksKeeper(nodes) && asked.length === others.length && !found.includes(undefined);
      const isAnyAway = !hasAll && this.#waitsForAway;
      const holdings = found.flatMap((one) => one ?? []);
      for (const call of some) call.resume(this.#refusalOf(call, holdings, isAnyAway));
      this.#held.splice(0, some.length);
    }
  }

  #isSilent({ node }: ClusterNode): boolean {
    return performance.now() < (this.#silentUntil.get(node) ?? 0);
  }

  async #find(node: string, all: readonly string[]): Promise<Holdings[] | undefined> {
    const queries: Promise<Holdings>[] = [];
    for (let at = 0; at < all.length; at += ADDRESSES_PER_QUERY)
      queries.push(
        this.#parts.askAboutTasks(node, {
          op: 'archive-find',
          addresses: all.slice(at, at + ADDRESSES_PER_QUERY),
        }),
      );
    const found = await Promise.all(queries).catch(ignoreRefusal);
    if (found === undefined) this.#silentUntil.set(node, performance.now() + SILENCE);
    else this.#silentUntil.delete(node);
    return found;
  }

  /** Whether the task may lie in a gap of its mailbox. */
  #mayLack({ address, notBefore }: NamedTask): boolean {
    const { archive, table } = this.#parts;
    const mailbox = mailboxOfTask(address)!;
    if (notBefore > this.#missingUpTo || !(archive.lacks(mailbox) || table.named(mailbox)?.home?.gaps))
      return false;
    return !archive.read(holdingsOf, [address])?.versions.length;
  }

  #refusalOf(task: NamedTask, others: readonly Holdings[], isAnyAway: boolean): FlowbusError | null {
    const { archive } = this.#parts;
    const { address } = task;
    if (isAnyAway && this.#mayLack(task)) {
      archive.warn(MAY_LACK, { mailbox: mailboxOfTask(address) });
      return new FlowbusError(
        'MAILBOX_UNAVAILABLE',
        'The task may be on a node that is away. Start the nodes that "flowbus cluster check" names, or declare them lost.',
      );
    }
    const damaged = archive.damagedFile?.read((db) => holdingsOf(db, [address]));
    if (archive.damagedFile !== null && damaged === undefined) return onItsWay();
    for (const holdings of others.concat(damaged ?? [])) {
      // An archive that cannot be read lacks any task that another one has.
      const has = holdings.versions.some((version) => version.address === address);
      if (archive.read(contradicts, address, holdings) ?? has) return onItsWay();
    }
    return null;
  }
}

export function membersOfGaps({ gaps = [] }: Home): Member[] {
  return gaps.flatMap(({ home, holders = [] }) => [home, ...holders]);
}

/** A node has a protocol number once its link has carried a batch. */
export function canAnswer({ state, protocol = 0 }: ClusterNode): boolean {
  return state === 'alive' && protocol !== 0;
}
