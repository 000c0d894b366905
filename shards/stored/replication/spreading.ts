/**
 * Moves a copy out of its home's zone or machine once a node elsewhere can take it, as when a lost zone has returned.
 * A mailbox acks nothing while its new copy fills. So few copies move at a time, and only in a calm cluster.
 */
import { backoff } from '../../../lib/repeating.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Home } from '../mailboxes/home.js';
import type { Homes } from '../mailboxes/homes.js';
import { Role } from '../mailboxes/role.js';
import type { Placements } from './placements.js';
import type { Replication } from './replication.js';
import type { Feeds } from './standby/feeds.js';
import type { Transfers } from './transfers.js';

/** A review begins this long (ms) after the last review, or the last change of the members. A rolling restart is quicker. */
const CALM = 30_000;
/** A node may refuse a copy, and each try holds up the mailbox. So the pause between tries doubles up to this (ms). */
const LONGEST_PAUSE = 3_600_000;
const AT_A_TIME = 16;

interface Parts {
  readonly exchange: Pick<Exchange, 'clock' | 'chores'>;
  readonly homes: Pick<Homes, 'all'>;
  readonly placements: Pick<Placements, 'hasChoiceOfSites' | 'betterCopyNode'>;
  readonly replication: Pick<Replication, 'replace'>;
  readonly transfers: Pick<Transfers, 'has'>;
  readonly feeds: Pick<Feeds, 'isFilling'>;
}

/** Times are monotonic milliseconds. */
export class Spreading {
  readonly #parts: Parts;
  readonly #tries = new WeakMap<Home, { count: number; nextAt: number }>();
  /** The homes whose new copies are not whole yet. */
  #moving: Home[] = [];
  /** The homes that the review has not reached. Null between reviews. */
  #rest: Iterator<Home> | null = null;
  #reviewAt = 0;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Call this when the members have changed. */
  postpone(): void {
    this.#rest = null;
    this.#moving = [];
    this.#reviewAt = this.#parts.exchange.clock + CALM;
  }

  /** Called periodically. */
  check(): void {
    const { exchange, placements, homes } = this.#parts;
    if (exchange.clock < this.#reviewAt) return;
    if (placements.hasChoiceOfSites) {
      this.#rest ??= homes.all();
      exchange.chores.background('spreading copies over zones', this.#review());
    } else this.postpone();
  }

  *#review(): Strides {
    this.#moving = this.#moving.filter(({ role, replica }) => role === Role.serving && !replica?.isWhole);
    while (this.#rest !== null && this.#moving.length < AT_A_TIME) {
      const next = this.#rest.next();
      if (next.done) this.postpone();
      else this.#spread(next.value);
      yield;
    }
  }

  #spread(home: Home): void {
    const { exchange, placements, replication, transfers, feeds } = this.#parts;
    const { role, replica, notice } = home;
    // A planned move has put the copy on the mailbox's next node, whatever its zone.
    if (role !== Role.serving || !replica?.isWhole || transfers.has(home)) return;
    const node = placements.betterCopyNode(notice);
    const { count = 0, nextAt = 0 } = this.#tries.get(home) ?? {};
    if (node === null) this.#tries.delete(home);
    if (node === null || exchange.clock < nextAt || feeds.isFilling(home)) return;
    const pause = backoff(count + 1, CALM, LONGEST_PAUSE);
    this.#tries.set(home, { count: count + 1, nextAt: exchange.clock + pause });
    this.#moving.push(home);
    replication.replace(replica, node);
  }
}
