/**
 * Remembers the ids of recent messages, to detect duplicates. There are two generations, and the older is
 * dropped when the younger is full. So it knows at least the last `capacity` ids, and at most twice as many.
 *
 * Each id is a 64-bit hash in a flat table. A set of strings would take ten times the memory, and most of the
 * time of storing a message. The seed is random, so a client cannot craft collisions. With 131,072 known ids,
 * one new id in 10^14 collides by chance.
 *
 * All mailboxes of a shard share one allowance. When it runs out, the mailbox that grew least recently forgets
 * its ids.
 */

/** A duplicate is recognised within at least this many messages. */
export const KNOWN_IDS = 65_536;
/** Bytes for all mailboxes of a shard: enough for the full window of 64 busy ones. */
const KNOWN_IDS_BYTES = 128 * 1024 * 1024;
const EMPTY = 0;
/** The low word of a deleted slot. No hash has this value, and a search continues past it. */
const DELETED = 1;
/**
 * Most mailboxes of a node with many hold few messages or none: their tables begin small. V8 keeps up to 64
 * bytes in its heap. A larger table has a buffer outside, which each full collection must sweep.
 */
const MIN_SLOTS = 8;
/** Each mailbox grows its tables at a load factor between these two. */
const LOW_LOAD = 0.5;
const HIGH_LOAD = 0.625;
const GOLDEN_RATIO = (1 + Math.sqrt(5)) / 2;

export const NO_DIGEST = 0;

/** The id is `bytes[start, end)`. */
export interface MessageId {
  readonly owner: string;
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
  /** What the id stands for, if a user has chosen it. */
  readonly digest: number;
}

class Generation {
  /** High and low word of each slot. */
  words: Uint32Array;
  /** By slot. Null until an id has one. */
  digests: Uint32Array | null = null;
  count = 0;

  constructor() {
    this.words = new Uint32Array(2 * MIN_SLOTS);
  }

  /** The slot of the hash. If it is absent, returns -1 minus the free slot. */
  find(high: number, low: number): number {
    const { words } = this;
    const mask = words.length / 2 - 1;
    for (let slot = high & mask; ; slot = (slot + 1) & mask) {
      const found = words[2 * slot + 1];
      if (found === EMPTY) return -1 - slot;
      if (found === low && words[2 * slot] === high) return slot;
    }
  }

  /** Grows first if more than the fraction `maxLoad` of the slots would be taken. */
  add(high: number, low: number, digest: number, maxLoad: number): void {
    if (2 * (this.count + 1) > maxLoad * this.words.length) this.#grow();
    const slot = this.find(high, low);
    if (slot >= 0) return;
    this.words[2 * (-1 - slot)] = high;
    this.words[2 * (-1 - slot) + 1] = low;
    this.count++;
    if (digest === NO_DIGEST) return;
    this.digests ??= new Uint32Array(this.words.length / 2);
    this.digests[-1 - slot] = digest;
  }

  /** Undefined if the hash is absent. */
  digestOf(high: number, low: number): number | undefined {
    const slot = this.find(high, low);
    return slot < 0 ? undefined : (this.digests?.[slot] ?? NO_DIGEST);
  }

  get bytes(): number {
    return this.words.byteLength + (this.digests?.byteLength ?? 0);
  }

  delete(high: number, low: number): void {
    const slot = this.find(high, low);
    if (slot >= 0) this.words[2 * slot + 1] = DELETED;
  }

  #grow(): void {
    const { words: old, digests } = this;
    this.digests = null;
    this.words = new Uint32Array(2 * old.length);
    this.count = 0;
    for (let i = 0; i < old.length; i += 2)
      if (old[i + 1] > DELETED) this.add(old[i], old[i + 1], digests?.[i / 2] ?? NO_DIGEST, 1);
  }
}

/** The memory that many `RecentIds` share. Their smallest tables do not count. */
export class IdAllowance {
  readonly seed: Uint32Array;
  readonly #most: number;
  bytes = 0;
  /** The users of the allowance, with the one that grew most recently last. */
  readonly #holders = new Set<RecentIds>();
  #mailboxCount = 0;

  constructor(most = KNOWN_IDS_BYTES) {
    this.seed = crypto.getRandomValues(new Uint32Array(2));
    this.#most = most;
  }

  /**
   * Returns the load factor at which the tables of a new mailbox grow. Growing takes up to 5 ms, so the groups of a
   * topic must not all do it at the same message. Multiples of the golden ratio spread them evenly.
   */
  nextMaxLoad(): number {
    return LOW_LOAD + (HIGH_LOAD - LOW_LOAD) * ((this.#mailboxCount++ * GOLDEN_RATIO) % 1);
  }

  /** Charges `bytes` more to `ids`. Clears other holders if that exceeds the allowance. */
  take(ids: RecentIds, bytes: number): void {
    this.bytes += bytes;
    this.#holders.delete(ids);
    this.#holders.add(ids);
    for (const holder of this.#holders) {
      if (this.bytes <= this.#most || holder === ids) return;
      holder.clear();
    }
  }

  /** Releases all `bytes` of `ids`. */
  give(ids: RecentIds, bytes: number): void {
    this.bytes -= bytes;
    this.#holders.delete(ids);
  }
}

/**
 * A shared placeholder for empty generations, so that an unused mailbox has no tables. It must stay empty.
 */
const NO_IDS = new Generation();
const MIN_BYTES = NO_IDS.words.byteLength;

export class RecentIds {
  readonly #capacity: number;
  readonly #maxLoad: number;
  readonly #allowance: IdAllowance;
  /** Bytes charged to the allowance. */
  #bytes = 0;
  readonly #seed: Uint32Array;
  #young: Generation = NO_IDS;
  #old: Generation = NO_IDS;
  #high = 0;
  #low = 0;
  #digest = NO_DIGEST;

  constructor(allowance = new IdAllowance(), capacity = KNOWN_IDS) {
    this.#capacity = capacity;
    this.#maxLoad = allowance.nextMaxLoad();
    this.#allowance = allowance;
    this.#seed = allowance.seed;
  }

  /** The number of ids, including deleted ones that still take a slot. */
  get size(): number {
    return this.#young.count + this.#old.count;
  }

  /** Whether the id is new, or is known and stands for this content or for another. */
  lookUp(id: MessageId): 'new' | 'same' | 'other' {
    this.#hash(id);
    const known = this.#young.digestOf(this.#high, this.#low) ?? this.#old.digestOf(this.#high, this.#low);
    if (known === undefined) return 'new';
    return known === id.digest || known === NO_DIGEST || id.digest === NO_DIGEST ? 'same' : 'other';
  }

  /** Adds the id from the last call of `lookUp`, without hashing it again. */
  addAsked(): void {
    if (this.#young === NO_IDS || this.#young.count >= this.#capacity) {
      this.#old = this.#young;
      this.#young = new Generation();
    }
    const young = this.#young;
    const { words, digests } = young;
    young.add(this.#high, this.#low, this.#digest, this.#maxLoad);
    if (young.words !== words || young.digests !== digests || young.count === 1) this.#weigh();
  }

  clear(): void {
    this.#young = NO_IDS;
    this.#old = NO_IDS;
    this.#allowance.give(this, this.#bytes);
    this.#bytes = 0;
  }

  add(id: MessageId): void {
    this.#hash(id);
    this.addAsked();
  }

  /** Like `add`, for an id that must not push a newer one out. The caller limits the number of such ids. */
  addOlder(id: MessageId): void {
    if (this.lookUp(id) !== 'new') return;
    if (this.#old === NO_IDS) this.addAsked();
    else this.#old.add(this.#high, this.#low, this.#digest, this.#maxLoad);
    this.#weigh();
  }

  delete(id: MessageId): void {
    this.#hash(id);
    this.#young.delete(this.#high, this.#low);
    this.#old.delete(this.#high, this.#low);
  }

  /** Updates the allowance after a table was created or has grown. */
  #weigh(): void {
    const bytes = this.#young.bytes + this.#old.bytes - 2 * MIN_BYTES;
    if (bytes === this.#bytes) return;
    const more = bytes - this.#bytes;
    this.#bytes = bytes;
    this.#allowance.take(this, more);
  }

  /** Two rounds of FNV-1a with different seeds, each mixed as in MurmurHash3. */
  #hash({ owner, bytes, start, end, digest }: MessageId): void {
    this.#digest = digest;
    let a = this.#seed[0];
    let b = this.#seed[1];
    for (let i = 0; i < owner.length; i++) {
      const code = owner.charCodeAt(i);
      a = Math.imul(a ^ code, 0x01000193);
      b = Math.imul(b ^ code, 0x85ebca6b);
    }
    // Mark the boundary between the owner and the id. No name contains a zero byte.
    b = Math.imul(b ^ (b >>> 15), 0xc2b2ae35);
    for (let i = start; i < end; i++) {
      const code = bytes[i];
      a = Math.imul(a ^ code, 0x01000193);
      b = Math.imul(b ^ (b >>> 13) ^ code, 0x85ebca6b);
    }
    a = Math.imul(a ^ (a >>> 16), 0x85ebca6b);
    a = Math.imul(a ^ (a >>> 13) ^ b, 0xc2b2ae35);
    b = Math.imul(b ^ (b >>> 16), 0xc2b2ae35);
    this.#high = (a ^ (a >>> 16)) >>> 0;
    // Bit 1 keeps the low word apart from EMPTY and DELETED.
    this.#low = ((b ^ (b >>> 13)) | 2) >>> 0;
  }
}
