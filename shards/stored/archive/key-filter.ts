/**
 * Tells a busy mailbox that an address is not in the archive, without a look-up for each new task. A Bloom filter has
 * the keys of the mailbox's rows. In a cluster, rows come from other nodes too, so there the filter reads the latest ones
 * before it answers. Otherwise it learns of each task that leaves the mailbox.
 */
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Archive } from './archive.js';
import type { Database } from './database.js';
import { keysAfter, keysFrom, mailboxNamed } from './lookups.js';
import { keyOf } from './rows.js';

/** A Bloom filter in which each key sets three bits of one word. It has the rows up to the `seq` `upTo`. */
export interface Bloom {
  readonly words: Int32Array;
  count: number;
  upTo: number;
}

/** With this many keys in a word, about one new address in a hundred is looked up in vain. */
const KEYS_PER_WORD = 2;
/** A new filter has room for this multiple of its keys. Beyond 16 MiB it gets less exact instead. */
const GROWTH = 4;
const LEAST_WORDS = 2 ** 12;
const MOST_WORDS = 2 ** 22;
/** A filter is made once the mailbox has had one look-up for this many rows, and at least `LEAST_LOOKUPS`. */
const ROWS_PER_LOOKUP = 32;
const LEAST_LOOKUPS = 256;
/** The keys that one statement reads, in the archive's thread and in a shard's cycle. */
const KEYS_IN_THREAD = 65_536;
const KEYS_IN_CYCLE = 1024;

export class KeyFilter {
  readonly #archive: Archive;
  readonly #mailbox: string;
  readonly #isClustered: boolean;
  #bloom: Bloom | null = null;
  /** The file that the filter describes. */
  #file: Database | null = null;
  #generation = -1;
  /** The calls since the last look at the filter's size. It is minus infinity while the thread makes a new one. */
  #calls = 0;
  /** Whether the filter has all rows. Null makes the next call check. In a cluster, it expires with the next microtask. */
  #isCurrent: boolean | null = null;
  readonly #expire = (): void => {
    this.#isCurrent = null;
  };

  constructor(archive: Archive, mailbox: string, isClustered: boolean) {
    this.#isClustered = isClustered;
    this.#archive = archive;
    this.#mailbox = mailbox;
  }

  mayHave(address: string): boolean {
    if (!this.#archive.exists) return false;
    // The filter of a single node would miss the rows that come from a damaged file.
    if (this.#archive.isSalvaging || this.#generation !== this.#archive.generation) {
      this.#generation = this.#archive.generation;
      this.#bloom = null;
      return true;
    }
    if (++this.#calls % LEAST_LOOKUPS === 0) void this.#renewIfDue();
    if (this.#bloom === null) return true;
    if (this.#isCurrent === null) {
      this.#isCurrent = this.#archive.read((db) => this.#catchUp(db)) ?? false;
      if (this.#isClustered || !this.#isCurrent) void Promise.resolve().then(this.#expire);
    }
    return !this.#isCurrent || mayHave(this.#bloom, keyOf(address));
  }

  /** The task has left the mailbox, perhaps for the archive. */
  left(address: string): void {
    if (this.#bloom !== null && !this.#isClustered) add(this.#bloom, keyOf(address));
  }

  #catchUp(db: Database): boolean {
    const bloom = this.#bloom!;
    if (db !== this.#file) return false;
    const { keys, last } = keysAfter(db, this.#mailbox, bloom.upTo, KEYS_IN_CYCLE);
    for (const key of keys) add(bloom, key);
    bloom.upTo = last;
    return keys.length < KEYS_IN_CYCLE;
  }

  async #renewIfDue(): Promise<void> {
    const archive = this.#archive;
    const file = archive.read((db) => db);
    if (this.#bloom !== null && file === this.#file && !isFull(this.#bloom)) return;
    if (this.#calls < (archive.read(mailboxNamed, this.#mailbox)?.tasks ?? 0) / ROWS_PER_LOOKUP) return;
    this.#calls = Number.NEGATIVE_INFINITY;
    this.#bloom = (await archive.run('bloom', this.#mailbox).catch(ignoreRefusal)) ?? null;
    this.#file = file;
    this.#calls = 0;
    this.#isCurrent = null;
  }
}

/** Reads only an index, but all of the mailbox's part. Call it in the archive's thread, within a transaction. */
export function bloomOf(db: Database, mailbox: string): Bloom {
  const { id = 0, tasks = 0, last = 0 } = mailboxNamed(db, mailbox) ?? {};
  const wanted = 2 ** Math.ceil(Math.log2((GROWTH * tasks) / KEYS_PER_WORD));
  const words = new Int32Array(Math.min(MOST_WORDS, Math.max(LEAST_WORDS, wanted)));
  const bloom = { words, count: 0, upTo: last };
  for (let least = 0, keys = keysFrom(db, id, least, KEYS_IN_THREAD); keys.length > 0;) {
    for (const key of keys) {
      add(bloom, key);
      least = Math.max(least, key + 1);
    }
    keys = keysFrom(db, id, least, KEYS_IN_THREAD);
  }
  return bloom;
}

/** The keys of removed rows stay in a filter, so even the largest is made anew in the end. */
function isFull({ words, count }: Bloom): boolean {
  return count > KEYS_PER_WORD * words.length * (words.length === MOST_WORDS ? GROWTH : 1);
}

function add(bloom: Bloom, key: number): void {
  bloom.words[key & (bloom.words.length - 1)] |= bitsOf(key);
  bloom.count++;
}

function mayHave({ words }: Bloom, key: number): boolean {
  const bits = bitsOf(key);
  return (words[key & (words.length - 1)] & bits) === bits;
}

/** A key is a part of a hash. Its low bits choose the word, and a shift uses only five bits of each of the others. */
function bitsOf(key: number): number {
  const high = Math.floor(key / MOST_WORDS);
  return (1 << high) | (1 << (high >> 5)) | (1 << (high >> 10));
}
