/** Tests many stored topics against the patterns of a subscription. */
import { PatternTrie } from '../../../lib/topics/trie.js';
import { utf8 } from '../../../lib/wire/text.js';
import { fingerprintOf } from './fingerprint.js';

/** More prefixes or fingerprints than this are merged into their common part, to keep the filters quick. */
const MAX_FILTERS = 16;

export class PatternMatcher<T extends NonNullable<unknown>> {
  /** The fingerprint of every matching topic has these bits. */
  commonBits: number = ~0;
  /** Every matching topic begins with one of these. */
  #prefixes: Uint8Array[] = [];
  /** Every matching topic has all bits of one of these. */
  #fingerprints: number[] = [];
  readonly #trie: PatternTrie<T> = new PatternTrie();

  add(pattern: string, value: T): void {
    // The dot before `**` is left out, because `a.**` matches `a`.
    this.#prefixes.push(utf8(pattern.split(/\.?\*\*|\*/, 1)[0]));
    const bytes = utf8(pattern);
    const fingerprint = fingerprintOf(bytes, 0, bytes.length);
    this.#fingerprints.push(fingerprint);
    this.commonBits &= fingerprint;
    if (this.#prefixes.length > MAX_FILTERS) {
      this.#prefixes = [this.#prefixes.reduce(commonPrefix)];
      this.#fingerprints = [this.commonBits];
    }
    this.#trie.add(pattern, value);
  }

  /** False if no pattern matches a topic with this fingerprint. */
  mayMatchFingerprint(fingerprint: number): boolean {
    const fingerprints = this.#fingerprints;
    for (let i = 0; i < fingerprints.length; i++) if ((fingerprints[i] & ~fingerprint) === 0) return true;
    return false;
  }

  /**
   * False if no pattern matches a topic that begins with `bytes[start, end)`. It allocates nothing, while
   * decoding and matching a topic leaves half a KiB of garbage.
   */
  mayMatchPrefix(bytes: Uint8Array, start: number, end: number): boolean {
    for (const prefix of this.#prefixes) {
      const length = Math.min(prefix.length, end - start);
      let same = 0;
      while (same < length && bytes[start + same] === prefix[same]) same++;
      if (same === length) return true;
    }
    return false;
  }

  /** The value of each pattern that matches. */
  match(topic: string | null): T[] {
    const found: T[] = [];
    if (topic !== null) this.#trie.collect(topic, found);
    return found;
  }
}

function commonPrefix(a: Uint8Array, b: Uint8Array): Uint8Array {
  const differs = a.findIndex((byte, i) => byte !== b[i]);
  return differs < 0 ? a : a.subarray(0, differs);
}
