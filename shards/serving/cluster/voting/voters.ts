/**
 * Keeps the *roll*: the nodes that count for a majority. Each node reports its roll in its status, and takes over any
 * roll that outranks its own. So a new node learns of the voters that it cannot hear, and an outdated roll gives way.
 *
 * Only a majority changes the roll, by one name at a time. The majorities of two rolls in a row then share a node. So
 * the smaller side of a partition gains no majority by waiting, by restarting, or from new nodes.
 */

import type { VoterRoll } from '../../../../lib/mesh.js';

/** A lost voter counts this long (ms), unless a new node replaces it. */
const FORGET_AFTER = 3_600_000;
/** A partition begins and heals connection by connection, within this time (ms). */
export const SETTLING = 5000;
/** A majority of two voters needs both. So a third stays on the roll while it is away, and counts when it returns. */
const FEWEST = 3;

/** The older cluster wins, because new nodes may meet each other first. */
function outranks(one: VoterRoll, other: VoterRoll): boolean {
  if (one.foundedAt !== other.foundedAt) return one.foundedAt < other.foundedAt;
  return one.version === other.version ? `${one.names}` < `${other.names}` : one.version > other.version;
}

export class Voters {
  /** Undefined until the node has met a voter. */
  roll: VoterRoll | undefined;
  /** Null if this node has no data directory, and so no vote. */
  readonly #self: string | null;
  /** The other nodes that are alive (true) or suspect (false). */
  readonly #present = new Map<string, boolean>();
  /** The other nodes that may vote, each with the roll that it has reported. */
  readonly #reports = new Map<string, VoterRoll | undefined>();
  /** The voters that have retired or were declared lost. They stop counting at once, also without a majority. */
  readonly #gone = new Set<string>();
  /** The absent voters, each with the time until which it is awaited (monotonic ms). */
  readonly #awaitedUntil = new Map<string, number>();
  #clock: number;
  #changedAt: number;

  constructor(self: string | null, roll: VoterRoll | undefined, clock: number) {
    this.#self = self;
    this.roll = roll;
    this.#clock = this.#changedAt = clock;
  }

  onNode(node: string, state: 'alive' | 'suspect' | 'dead' | 'left', clock: number): void {
    if (this.#names.includes(node)) this.#changedAt = clock;
    if (state === 'left') this.#awaitedUntil.set(node, 0);
    if (state === 'alive' || state === 'suspect') this.#present.set(node, state === 'alive');
    else for (const map of [this.#present, this.#reports]) map.delete(node);
  }

  /** A node that may vote has reported its status. */
  onVoter(node: string, roll: VoterRoll | undefined): void {
    this.#reports.set(node, roll);
    this.#gone.delete(node);
    if (roll !== undefined && (this.roll === undefined || outranks(roll, this.roll))) this.roll = roll;
  }

  forget(node: string): void {
    this.#reports.delete(node);
    this.#gone.add(node);
  }

  /** The other voters that may still return, and the nodes that wait to be admitted. */
  get awaited(): string[] {
    const isAwaited = (node: string): boolean => node !== this.#self && !this.#isOverdue(node);
    return [...new Set([...this.#names.filter(isAwaited), ...this.#reports.keys()])];
  }

  get unheard(): string[] {
    return this.#names.filter((node) => !this.#hears(node));
  }

  get hearsAwaited(): boolean {
    return this.unheard.every((node) => this.#isOverdue(node));
  }

  get hearsMajority(): boolean {
    return this.isMajority((node) => this.#hears(node));
  }

  /** Whether this node and those that `agree` are more than half of the voters. */
  isMajority(agree: (node: string) => boolean): boolean {
    const names = this.#names;
    return 2 * names.filter((node) => node === this.#self || agree(node)).length > names.length;
  }

  /** Founds the roll or changes it, if that is due and up to this node. */
  update(clock: number): void {
    this.#clock = clock;
    if (this.roll === undefined && this.#reports.size > 0) {
      const names = [...this.#reports.keys(), ...(this.#self === null ? [] : [this.#self])].sort();
      // A node without a vote tells nobody its roll, so any other must outrank it.
      this.roll = {
        foundedAt: this.#self === null ? Number.POSITIVE_INFINITY : Date.now(),
        version: 1,
        names,
      };
    }
    this.#watchAbsent(this.roll?.names ?? []);
    if (this.roll === undefined) return;
    const names = this.#mayChange(this.roll) ? this.#nextNames(this.roll) : null;
    if (names !== null) this.roll = { ...this.roll, version: this.roll.version + 1, names };
  }

  get #names(): string[] {
    return this.roll?.names.filter((node) => !this.#gone.has(node)) ?? [];
  }

  #hears(node: string): boolean {
    return node === this.#self || this.#present.get(node) === true;
  }

  #isAbsent(node: string): boolean {
    return node !== this.#self && !this.#present.has(node);
  }

  #isOverdue(node: string): boolean {
    return (this.#awaitedUntil.get(node) ?? Number.POSITIVE_INFINITY) <= this.#clock;
  }

  /** The wait for an absent voter runs only while this node has a majority. */
  #watchAbsent(names: readonly string[]): void {
    for (const node of this.#gone) if (!names.includes(node)) this.#gone.delete(node);
    const absent = names.filter((node) => this.#isAbsent(node));
    for (const node of this.#awaitedUntil.keys()) if (!absent.includes(node)) this.#awaitedUntil.delete(node);
    const { hearsMajority } = this;
    for (const node of absent)
      if (!this.#awaitedUntil.has(node) || (!hearsMajority && this.#awaitedUntil.get(node) !== 0))
        this.#awaitedUntil.set(node, this.#clock + FORGET_AFTER);
  }

  /**
   * The first voter makes the change, once a majority has the present roll. It may not have noticed a partition yet, but
   * then its one change finds no majority. A voter that has reported no roll can neither lead nor hold another one.
   */
  #mayChange(roll: VoterRoll): boolean {
    const leads = (node: string): boolean =>
      node === this.#self || (this.#hears(node) && this.#reports.get(node) !== undefined);
    const hasRoll = (node: string): boolean =>
      this.#hears(node) && this.#reports.has(node) && !outranks(roll, this.#reports.get(node) ?? roll);
    return (
      (this.#names.find(leads) ?? this.#self) === this.#self &&
      (this.hearsAwaited || this.#clock - this.#changedAt >= SETTLING) &&
      this.isMajority(hasRoll)
    );
  }

  #nextNames(roll: VoterRoll): string[] | null {
    const names = this.#names;
    if (names.length < roll.names.length) return names;
    const newcomer = this.#reports.keys().find((node) => this.#hears(node) && !names.includes(node));
    const dropped = names.find((node) =>
      newcomer === undefined ? this.#isOverdue(node) && names.length > FEWEST : this.#isAbsent(node),
    );
    if (dropped !== undefined) return names.filter((node) => node !== dropped);
    return newcomer === undefined ? null : [...names, newcomer].sort();
  }
}
