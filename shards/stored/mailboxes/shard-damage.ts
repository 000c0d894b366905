/** Reports the damage of a shard's journal, and the mailboxes that go on without a whole copy. */
import { relative } from 'node:path';
import { C } from '../../base/telemetry/counters.js';
import type { LostBytes } from '../../live/control/damage.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import type { DamageLog } from '../journal/damage-log.js';

export class ShardDamage {
  /** On the first shard: some of the node's mailboxes that went on without a whole copy. */
  lostNames: readonly string[] = [];
  readonly #exchange: Exchange;
  readonly #dataDir: string;
  readonly #damage: DamageLog;
  /** The mailboxes for the next report. A vote that is repeated must not count one twice. */
  readonly #unreported = new Set<string>();
  /** How many entries `#damage` had when the other engines were last told. */
  #told = 0;

  constructor(exchange: Exchange, dataDir: string, damage: DamageLog) {
    this.#exchange = exchange;
    this.#dataDir = dataDir;
    this.#damage = damage;
  }

  get report(): DamageLog['report'] {
    return this.#damage.report;
  }

  get #slot(): number {
    return this.#exchange.settings.slot;
  }

  found(path: string, lost: LostBytes): void {
    this.#damage.found({ ...lost, file: relative(this.#dataDir, path), slot: this.#slot });
  }

  /** Call this after a restore, with the mailboxes that have no copy. */
  restored(uncopied: readonly string[]): void {
    const slot = this.#slot;
    if (this.#damage.hasFoundSince(slot, this.#damage.reportedAt(slot))) this.#damage.lost(slot, uncopied);
    this.check();
  }

  /** A mailbox goes on with the messages of this shard. They were last known to be whole at the time `wholeAt`. */
  goesOn(mailbox: string, wholeAt: number): void {
    if (this.#damage.hasFoundSince(this.#slot, wholeAt)) this.#unreported.add(mailbox);
  }

  heard(message: ControlMessage): void {
    if (message.t === 'damage') this.#damage.learn([message.entry]);
  }

  sync(peer: Peer): void {
    for (const entry of this.#damage.entries) peer.tell(encodeControlMessage({ t: 'damage', entry }));
  }

  /** Called periodically. */
  check(): void {
    if (this.#unreported.size > 0) this.#damage.lost(this.#slot, [...this.#unreported]);
    this.#unreported.clear();
    if (this.#told === this.#damage.entries.length) return;
    this.#told = this.#damage.entries.length;
    for (const peer of this.#exchange.peers) if (peer !== null) this.sync(peer);
    this.#showMetrics();
  }

  #showMetrics(): void {
    const { report } = this.#damage;
    // These figures are the node's, so only one engine shows them. Shard 0 always runs.
    if (this.#slot !== 0 || report === undefined) return;
    const { counters } = this.#exchange;
    this.lostNames = report.lost.names;
    counters[C.damageFoundAt] = report.at / 1000;
    counters[C.damagedBytes] = report.bytes;
    counters[C.damagedMailboxes] = report.lost.count;
  }
}
