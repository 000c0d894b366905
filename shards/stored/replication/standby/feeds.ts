/**
 * Keeps a standby of each large mailbox of this shard up to date. That goes in rounds: the home compares, and sends the
 * older messages that the standby lacks. So the path of a message knows nothing of standbys, and a failed round needs no repair.
 */
import { type ErrorCode, FlowbusError } from '../../../../lib/errors.js';
import { Semaphore } from '../../../../lib/queues/semaphore.js';
import type { Strides } from '../../../base/queues/chores.js';
import { nameOfStandby } from '../../../live/control/consume-spec.js';
import { isAmong, nodeOf } from '../../../live/control/placement.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import type { MailboxEntry } from '../../mailbox-queue/mailbox-entry.js';
import { gapsOf, type OffsetRange } from '../../mailbox-queue/offset-index.js';
import type { Assured } from '../../mailboxes/assured.js';
import { unavailable } from '../../mailboxes/errors.js';
import type { Home } from '../../mailboxes/home.js';
import type { MailboxRef } from '../../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../../mailboxes/mailbox-table.js';
import type { Placements } from '../placements.js';
import type { Refusal } from '../requests.js';
import { type AskStandby, compare } from './comparing.js';

/** A round sends for at most this long (ms). After one that has sent everything, the next waits as long. */
const ROUND = 1000;
const ROUNDS_AT_ONCE = 4;
/** A batch is small, because messages for the copy may wait behind it. */
const BATCH_BYTES = 512 * 1024;
/** Each message counts as at least this many bytes. */
const SMALLEST = 1024;
/** This many failed rounds in a row count as a refusal. */
const MAX_FAILURES = 10;
const AFTER_REFUSAL = 10_000;
/** A standby may never catch up with a busy mailbox. So a move waits this long (ms), plus 1 ms for so many bytes. */
const MOVE_WAIT = 15_000;
const SLOWEST_FEED = 2000;

export interface StandbyNodes {
  readonly ask: AskStandby;
}

/** `Relocation` describes each member. */
interface FeedsHost {
  readonly placements: Placements;
  readonly transfers: { has(home: Home): boolean; targetOf(home: Home): string | null } | null;
  onRefusal(refusal: Refusal): void;
}

interface Feed {
  readonly node: string;
  /** `warm`: the last round has left no older message unsent. Nothing waits for a standby that was `refused`. */
  state: 'cold' | 'warm' | 'refused';
  /** When a planned move began to wait for this filling (monotonic ms). */
  awaitedSince?: number | undefined;
  failures: number;
  /** Monotonic ms, and infinite during a round. */
  dueAt: number;
}

export class Feeds {
  /** A mailbox is large from `bytes` or `messages` on, until it is below half of both. Only messages older than `age` ms are sent. */
  limits = { bytes: 8 * 1024 * 1024, messages: 5000, age: 5000 };
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #assured: Assured;
  readonly #host: FeedsHost;
  readonly #nodes: StandbyNodes;
  /** The size of the journal bounds the number of large mailboxes. */
  readonly #feeds = new Map<Home, Feed>();
  readonly #rounds = new Semaphore(ROUNDS_AT_ONCE);

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    assured: Assured,
    host: FeedsHost,
    nodes: StandbyNodes,
  ) {
    this.#exchange = exchange;
    this.#table = table;
    this.#assured = assured;
    this.#host = host;
    this.#nodes = nodes;
  }

  count(state: Feed['state']): number {
    return [...this.#feeds.values()].filter((feed) => feed.state === state).length;
  }

  /** Whether a planned move should wait for the standby. */
  isFilling(home: Home): boolean {
    this.review(home);
    const feed = this.#feeds.get(home);
    if (feed?.state !== 'cold' || !this.#isHost(feed.node)) return false;
    const { clock } = this.#exchange;
    feed.awaitedSince ??= clock;
    return clock - feed.awaitedSince < MOVE_WAIT + home.mailbox.bytes / SLOWEST_FEED;
  }

  /** Begins, redirects or ends the feed of a home. A node drops a standby that is no longer fed. */
  review(home: Home): void {
    const feed = this.#feeds.get(home);
    const { bytes, messages } = home.mailbox;
    const size = Math.max(bytes / this.limits.bytes, messages / this.limits.messages);
    const node = size >= (feed ? 0.5 : 1) ? this.#nodeFor(home) : null;
    if (node === null) this.#feeds.delete(home);
    else if (node !== feed?.node) this.#feeds.set(home, { node, state: 'cold', failures: 0, dueAt: 0 });
  }

  /** The node that will get the next copy. */
  #nodeFor(home: Home): string | null {
    const { placements, transfers } = this.#host;
    const { placement } = home.notice;
    if (!placement?.witness || !home.role.takesWrites || home.role.isClosed) return null;
    const target = transfers!.has(home) ? transfers!.targetOf(home) : placements.betterCopyNode(home.notice);
    if (target !== null && target !== nodeOf(placement.copy)) return target;
    return isAmong(placement.witness, placements.reach.lost) ? null : nodeOf(placement.witness);
  }

  #isHost(node: string): boolean {
    return this.#host.placements.reach.hosts.map(nodeOf).includes(node);
  }

  /** Called periodically. */
  check(): void {
    if (this.#feeds.size > 0) this.#exchange.chores.background('the check of standbys', this.#checkAll());
  }

  *#checkAll(): Strides {
    for (const [home, feed] of this.#feeds) {
      this.review(home);
      if (!this.#isHost(feed.node)) feed.state = 'cold';
      else if (feed.dueAt <= this.#exchange.clock) {
        feed.dueAt = Number.POSITIVE_INFINITY;
        void this.#rounds.run(() => this.#tryRound(home, feed));
      }
      yield;
    }
  }

  async #tryRound(home: Home, feed: Feed): Promise<void> {
    let pause = ROUND;
    try {
      feed.state = (await this.#round(home, feed)) ? 'warm' : 'cold';
      feed.failures = 0;
      if (feed.state === 'cold') pause = 0;
      else feed.awaitedSince = undefined;
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      const { name: mailbox, epoch } = home.notice;
      const isRefused = error.code !== 'MAILBOX_UNAVAILABLE' || ++feed.failures >= MAX_FAILURES;
      if (isRefused && feed.state !== 'refused')
        this.#host.onRefusal({
          mailbox,
          epoch,
          peer: feed.node,
          request: 'standby',
          cause: error.message,
        });
      if (isRefused) pause = AFTER_REFUSAL;
      feed.state = isRefused ? 'refused' : 'cold';
    }
    feed.dueAt = this.#exchange.clock + pause;
  }

  /** Resolves with whether the standby has all older messages. */
  async #round(home: Home, feed: Feed): Promise<boolean> {
    // A home without a whole copy may be about to claim the standby, or may have been replaced.
    const mayFeed = (): boolean => this.#feeds.get(home) === feed && home.replica?.isWhole === true;
    const standby = (): MailboxRef | undefined =>
      this.#table.named(nameOfStandby(home.notice.name, feed.node));
    if (!mayFeed()) return false;
    if (standby() === undefined && this.#lacking(home, []).next().done) return true;
    const ask: AskStandby = (node, query) =>
      mayFeed()
        ? this.#nodes.ask(node, query)
        : Promise.reject(unavailable('The mailbox has lost its copy meanwhile.'));
    const lacking = this.#lacking(home, (await compare(ask, feed.node, 'feed', home)).has);
    const end = this.#exchange.clock + ROUND;
    for (let to = standby(); to !== undefined && mayFeed() && this.#exchange.clock < end; to = standby()) {
      const sent = await this.#exchange.chores.run('feeding a standby', this.#sendBatch(lacking, to));
      if (sent.length === 0) return true;
      const code = (await Promise.all(sent)).find((one) => one !== null);
      if (code !== undefined) throw new FlowbusError(code);
    }
    return false;
  }

  /** The older messages outside the ranges `has`. A null lets the chore pause. */
  *#lacking({ mailbox }: Home, has: readonly OffsetRange[]): Generator<MailboxEntry | null> {
    const { wall } = this.#exchange;
    const storedBy = wall.now() - this.limits.age;
    for (const [from, to] of gapsOf(has)) {
      for (const entry of mailbox.entries(from, to)) {
        if (entry.followClock(wall.shift).storedAt > storedBy) return;
        yield entry;
      }
      yield null;
    }
  }

  *#sendBatch(lacking: Iterator<MailboxEntry | null>, to: MailboxRef): Strides<Promise<ErrorCode | null>[]> {
    const sent: Promise<ErrorCode | null>[] = [];
    for (let room = BATCH_BYTES; room > 0; yield) {
      const { done, value: entry } = lacking.next();
      if (done) break;
      if (entry === null) continue;
      room -= Math.max(SMALLEST, entry.size);
      sent.push(
        new Promise((resolve) =>
          this.#assured.pass(entry, to, entry.offset, (_stored, code) => resolve(code), true),
        ),
      );
      this.#exchange.cycle.unsettle();
    }
    return sent;
  }
}
