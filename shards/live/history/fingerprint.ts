/**
 * A fingerprint sums up a topic in 32 bits. Each level sets a few bits, which depend on its text and position.
 * A topic can only match a pattern if it has all bits of the pattern's fingerprint.
 */

const DOT = 0x2e;
const STAR = 0x2a;
/** More bits would fill the fingerprint of a deep topic, and fewer would tell too few levels apart. */
const BITS_PER_LEVEL = 4;

/** The fingerprint of the topic or pattern `bytes[start, end)`. */
export function fingerprintOf(bytes: Uint8Array, start: number, end: number): number {
  let fingerprint = 0;
  for (let at = start, level = 1; at < end; at++, level++) {
    const isWildcard = bytes[at] === STAR;
    // The levels after `**` have no fixed position.
    if (isWildcard && bytes[at + 1] === STAR) break;
    let hash = mix(level);
    for (; at < end && bytes[at] !== DOT; at++) hash = mix(hash + bytes[at]);
    if (isWildcard) continue;
    for (let i = 0; i < BITS_PER_LEVEL; i++) fingerprint |= 1 << ((hash >>> (5 * i)) & 31);
  }
  return fingerprint;
}

/** Lets each bit of `value` change about half of the bits of the result. */
function mix(value: number): number {
  const product = Math.imul(value ^ (value >>> 16), 0x9e37_79b1);
  return product ^ (product >>> 15);
}
