/**
 * A flush takes twice as long if its file has grown, because the file system must commit the new size too. So while
 * flushes are small, the current segment is filled ahead with padding, which the next blocks overwrite.
 *
 * A power cut may keep any of the overwritten sectors. The padding is not zeros, so that a sector which never
 * reached the disk differs from one that the disk has lost.
 */

const PAD = 0xfb;
const SECTOR = 512;

export const PADDING = Buffer.alloc(256 * 1024, PAD);
/** In a flush of more bytes than this, writing each byte twice would cost more than it saves. */
export const SMALL_FLUSH = 32 * 1024;

export function isPadding(bytes: Buffer): boolean {
  return bytes.every((byte) => byte === PAD);
}

/**
 * Whether a sector of the unreadable `file[start, end)` still has its padding. Then no flush has covered it, and so
 * nothing behind it was confirmed.
 */
export function hasUnwrittenSector(file: Buffer, start: number, end: number): boolean {
  for (let at = start; at < end;) {
    const next = at + SECTOR - (at % SECTOR);
    if (isPadding(file.subarray(at, next))) return true;
    at = next;
  }
  return false;
}
