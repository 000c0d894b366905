/**
 * The gateway's choice of a shard for a new mailbox or copy. That choice follows the load, so it could change between
 * two requests for one name, and two shards would each create it. So the gateway keeps its first choice.
 *
 * - Only the gateway asks for copies, and a shard keeps any copy that it is asked for.
 * - A shard creates a mailbox that the gateway asks for if only shard 0 outranks it. Shard 0 cannot create the same one
 *   for another engine: they ask it only while the gateway is down, and it creates nothing before its gateway has joined.
 * - A shard may have just removed what it has listed, and a request then creates that again. So a listed shard counts as
 *   a choice too.
 * - A restarted gateway has forgotten its choices. It chooses again once all shards have listed what they have.
 */
import { LargeMap } from '../../../lib/large-map.js';
import { type ConsumeSpec, nameOf } from '../../live/control/consume-spec.js';
import type { Sleepers } from '../../live/routing/sleepers.js';
import { HomeChoice } from '../../stored/mailboxes/home-choice.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';

/** By the time that this many further names were asked for, a shard has listed the first. */
const KEPT_CHOICES = 16_384;

export class NewHomes {
  /** Shard 0 leaves its core to the mesh engine. */
  sparesFirst = false;
  readonly #shards: number;
  readonly #table: Pick<MailboxTable, 'countIn' | 'hasHeard'>;
  readonly #sleepers: Sleepers;
  readonly #choice: HomeChoice;
  /** The latest choices, and the KEPT_CHOICES before them. */
  #chosen = new LargeMap<string, number>();
  #chosenBefore = new LargeMap<string, number>();

  constructor(shards: number, sleepers: Sleepers, table: Pick<MailboxTable, 'countIn' | 'hasHeard'>) {
    this.#shards = shards;
    this.#table = table;
    this.#sleepers = sleepers;
    this.#choice = new HomeChoice(shards, sleepers, table);
  }

  /** `listed` is the shard that has listed the name. Returns -1 if a copy must wait. A shard itself refuses a mailbox that must. */
  slotFor(spec: ConsumeSpec, listed?: number): number {
    const name = nameOf(spec);
    if (listed !== undefined) return this.#keep(name, listed);
    if (spec.of !== undefined)
      for (let slot = 0; slot < this.#shards; slot++) if (!this.#table.hasHeard(slot)) return -1;
    const slot =
      this.#chosen.get(name) ?? this.#chosenBefore.get(name) ?? this.#choice.slotFor(name, this.sparesFirst);
    return this.#sleepers.hostFor(this.#keep(name, slot));
  }

  #keep(name: string, slot: number): number {
    if (this.#chosen.size === KEPT_CHOICES)
      [this.#chosenBefore, this.#chosen] = [this.#chosen, new LargeMap()];
    this.#chosen.set(name, slot);
    return slot;
  }
}
