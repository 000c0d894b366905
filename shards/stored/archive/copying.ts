/**
 * Decides which nodes need which archived tasks. Of two rows of one task, the one with more events wins, and storing
 * a row twice is harmless. So the archive needs no vote, and three rules make it follow its mailbox:
 *
 * 1. A home sends its rows to the node of its copy. A new row goes there before the task's messages leave the copy.
 * 2. Any other node that has rows of the mailbox sends them to its home. It keeps them until it needs their space.
 * 3. Every node sends its tombstones to every other.
 *
 * The first shard takes care of 2 and 3. A node that doubts its archive asks for all three again, see recall.ts.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode } from '../../../lib/mesh.js';
import { Semaphore } from '../../../lib/queues/semaphore.js';
import type { Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { nodeOf } from '../../live/control/placement.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import type { Archive } from './archive.js';
import { type ArchivedMailbox, mailboxNamed } from './lookups.js';
import { type JournaledRow, TOMBSTONES } from './rows.js';
import type { NewRow, Shipping } from './shipping.js';

export interface CopyingParts {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly archive: Archive;
  readonly cluster: {
    nodes(): Promise<readonly ClusterNode[]>;
  };
}

/** See `References`. */
interface ReferenceSender {
  send(node: string, rows: readonly NewRow<JournaledRow>[]): Promise<readonly NewRow[]>;
}

/** A node that needs the rows of a mailbox. `role` changes whenever it may have missed some. */
interface Receiver {
  readonly node: string;
  readonly role: string;
}

/** How a node has taken new rows. */
export type Receipt = 'stored' | 'refused' | 'silent';

/** What a receiver has got. */
interface Progress {
  /** Null until it has caught up once. */
  upTo: number | null;
  /** When the last offer ended (monotonic ms). Infinity while one runs. */
  offeredAt: number;
  readonly node: string;
  /** The value of `#recalls` when the last offer that succeeded began. */
  recall: number;
}

/** The pauses between two offers (ms): while the receiver lacks rows, after new ones, and in case it has lost its archive. */
const PAUSE = { lacking: 1000, grown: 20_000, idle: 600_000 };
const OFFERS_AT_ONCE = 4;
/** Each shard of each node has one round at a time. */
const MAX_ROUNDS = 4096;

/** The copy that has all messages of this home. Null if the home needs none, or waits for one. */
export function copyOf({ replica }: Home): Receiver | null {
  return replica?.isWhole ? { node: replica.place!.notice.node, role: `copy ${replica.copyId}` } : null;
}

export function awaitsCopy({ replica }: Home): boolean {
  return replica?.isWhole === false;
}

export class Copying {
  readonly #parts: CopyingParts;
  readonly #shipping: Shipping;
  readonly #references: ReferenceSender;
  /** By `progressKey`. The archive's mailboxes and the nodes bound it. */
  readonly #progress = new Map<string, Progress>();
  readonly #offers = new Semaphore(OFFERS_AT_ONCE);
  #otherNodes: readonly string[] = [];
  #areAllCopied = true;
  /** Numbers the rounds of other nodes. */
  #recalls = 0;
  readonly #rounds = new Set<string>();
  /** By node: the number of its latest round. */
  readonly #recalled = new Map<string, number>();
  /** The value of `#recalls` when the last `check` that has ended began. */
  #checked = 0;

  constructor(parts: CopyingParts, shipping: Shipping, references: ReferenceSender) {
    this.#parts = parts;
    this.#shipping = shipping;
    this.#references = references;
  }

  /** Whether a takeover would find all archived tasks of the mailbox. */
  isCopied(home: Home): boolean {
    const copy = copyOf(home);
    const { name } = home.notice;
    if (home.replica === null) return true;
    if (this.#parts.archive.lacks(name)) return false;
    if (!this.#parts.archive.has(name)) return true;
    return copy !== null && this.#progress.get(progressKey(name, copy))?.upTo != null;
  }

  /** Whether `isCopied` held for all homes of this shard at the last `check`, and no node has refused rows since. */
  get areAllCopied(): boolean {
    return this.#areAllCopied;
  }

  /** Whether this shard has offered the node all its rows since it first heard of that round. */
  hasOffered(node: string, round: string): boolean {
    const { archive, table } = this.#parts;
    if (!this.#rounds.has(round)) {
      if (this.#rounds.size === MAX_ROUNDS) for (const all of [this.#rounds, this.#recalled]) all.clear();
      this.#rounds.add(round);
      this.#recalled.set(node, ++this.#recalls);
      if (!this.#otherNodes.includes(node)) this.#otherNodes = [...this.#otherNodes, node];
    }
    if (!archive.exists) return true;
    const recall = this.#recalled.get(node) ?? 0;
    if (this.#checked < recall || !table.isComplete || archive.isSalvaging) return false;
    for (const one of this.#progress.values())
      if (one.node === node && (one.recall < recall || one.upTo === null)) return false;
    return true;
  }

  /** Sends new rows of these homes to their copies on `node`. */
  async sendNew(
    node: string,
    homes: Iterable<Home>,
    rows: readonly NewRow<JournaledRow>[],
  ): Promise<Receipt> {
    try {
      const rest = await this.#references.send(node, rows);
      await this.#shipping.sendNew(node, rest, this.#parts.exchange.chores);
      return 'stored';
    } catch (error) {
      if (!this.#logRefusal(node, error)) return 'silent';
      this.#areAllCopied = false;
      for (const home of homes) {
        const copy = copyOf(home);
        if (copy !== null) this.#progress.delete(progressKey(home.notice.name, copy));
      }
      return 'refused';
    }
  }

  /** Returns false if the node has not answered at all. */
  #logRefusal(node: string, error: unknown): boolean {
    if (!(error instanceof FlowbusError)) throw error;
    const isRefusal = error.code === 'JOURNAL_FULL';
    if (isRefusal)
      this.#parts.archive.warn(`finished tasks cannot be copied to node ${node}: ${error.message}`);
    return isRefusal;
  }

  /** Run this periodically in a cluster. */
  *check(): Strides {
    const { archive, exchange, table } = this.#parts;
    const outdated = new Set(this.#progress.keys());
    const recalls = table.isComplete ? this.#recalls : 0;
    let uncopied = 0;
    yield* archive.forEachMailbox((mailbox) => {
      const home = table.named(mailbox.name)?.home;
      if (home && !this.isCopied(home)) uncopied++;
      else if (home?.notice.placement) home.archiveHolders = [home.notice.placement.copy];
      if (mailbox.name === TOMBSTONES && exchange.settings.slot === 0) void this.#refreshOtherNodes();
      const receivers = this.#receiversOf(mailbox.name);
      for (const receiver of receivers) outdated.delete(progressKey(mailbox.name, receiver));
      const [first] = receivers.map((receiver) => this.#offerIfDue(mailbox, receiver));
      if (exchange.settings.slot === 0) this.#markSpare(mailbox, first?.upTo === mailbox.last);
    });
    for (const key of outdated) this.#progress.delete(key);
    exchange.counters[C.archiveUncopied] = uncopied;
    this.#areAllCopied = uncopied === 0;
    this.#checked = recalls;
  }

  async #refreshOtherNodes(): Promise<void> {
    const [, ...others] = (await this.#parts.cluster.nodes().catch(ignoreRefusal)) ?? [];
    this.#otherNodes = others
      .filter(({ state, journal }) => state === 'alive' && journal)
      .map(({ node }) => node);
  }

  #receiversOf(name: string): Receiver[] {
    const { exchange, table, archive } = this.#parts;
    const { home, notice } = table.named(name) ?? {};
    // A new copy would count as whole after the offer of a home with a gap.
    if (home) return archive.lacks(name) ? [] : [copyOf(home) ?? []].flat();
    if (exchange.settings.slot !== 0) return [];
    if (name === TOMBSTONES) return this.#otherNodes.map((node) => ({ node, role: 'peer' }));
    const isElsewhere = notice !== undefined && notice.node !== exchange.settings.node;
    return isElsewhere ? [{ node: notice.node, role: `home ${notice.disk} ${notice.epoch}` }] : [];
  }

  #offerIfDue({ name, last }: ArchivedMailbox, receiver: Receiver): Progress {
    const key = progressKey(name, receiver);
    const { node } = receiver;
    const progress = this.#progress.getOrInsert(key, {
      upTo: null,
      offeredAt: Number.NEGATIVE_INFINITY,
      node,
      recall: 0,
    });
    const isUrgent = progress.upTo === null || name === TOMBSTONES;
    const usual = progress.upTo === last ? PAUSE.idle : isUrgent ? PAUSE.lacking : PAUSE.grown;
    const isRecalled = progress.upTo !== null && progress.recall < (this.#recalled.get(node) ?? 0);
    const pause = isRecalled ? 0 : usual;
    if (performance.now() - progress.offeredAt < pause) return progress;
    progress.offeredAt = Number.POSITIVE_INFINITY;
    void this.#offers.run(async () => {
      const isWanted = (): boolean => this.#progress.get(key) === progress;
      const mailbox = this.#parts.archive.read(mailboxNamed, name);
      try {
        if (mailbox === null || !isWanted()) return;
        const recall = this.#recalls;
        // A receiver that has lost rows is no whole copy until it has them again.
        const onKnown = (known: number): void => {
          if (known < (progress.upTo ?? 0)) progress.upTo = null;
        };
        await this.#shipping.catchUp(node, mailbox, isWanted, onKnown, progress.upTo === null);
        progress.recall = recall;
        progress.upTo = mailbox.last;
      } catch (error) {
        this.#logRefusal(receiver.node, error);
        progress.upTo = null;
      } finally {
        progress.offeredAt = performance.now();
      }
    });
    return progress;
  }

  #markSpare({ name, isSpare: was }: ArchivedMailbox, hasHomeAll: boolean): void {
    const { exchange, table, archive } = this.#parts;
    const notice = table.named(name)?.notice;
    const holders = [notice?.node, notice?.placement && nodeOf(notice.placement.copy)];
    const isSpare = notice !== undefined && hasHomeAll && !holders.includes(exchange.settings.node);
    if (isSpare !== was && this.#offers.count < OFFERS_AT_ONCE)
      this.#offers.run(() => archive.run('setSpare', name, isSpare)).catch(ignoreRefusal);
  }
}

function progressKey(mailbox: string, { node, role }: Receiver): string {
  return `${mailbox} ${node} ${role}`;
}
