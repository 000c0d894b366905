/** A set of small integers in a growing bitmap. It takes about n / 8 bytes, where n is the largest member. */
export class Bits {
  #words: Int32Array = EMPTY;

  has(n: number): boolean {
    const word = n >>> 5;
    return word < this.#words.length && (this.#words[word] & (1 << (n & 31))) !== 0;
  }

  add(n: number): void {
    const word = n >>> 5;
    if (word >= this.#words.length) {
      const grown = new Int32Array(Math.max(4, 1 << (32 - Math.clz32(word))));
      grown.set(this.#words);
      this.#words = grown;
    }
    this.#words[word] |= 1 << (n & 31);
  }

  /** Replaces the members with those of `other`. */
  copy(other: Bits): void {
    this.#words = other.#words.slice();
  }

  clear(): void {
    this.#words = EMPTY;
  }
}

const EMPTY = new Int32Array(0);
