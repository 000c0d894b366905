/** The disk of a data directory, which the default limits of mailboxes follow. */
import { existsSync, statfsSync } from 'node:fs';
import { dirname, resolve } from 'node:path';
import { linuxCall } from '../libc.js';

/** The files of tmpfs and ramfs take memory. */
const IN_MEMORY = [0x0102_1994, 0x8584_58f6];

/**
 * The size of the disk in bytes, if a journal in `dataDir` can leave its messages there. Null if they stay in memory.
 * The directory need not exist yet.
 */
export function pagingDiskOf(dataDir: string | undefined): number | null {
  if (dataDir === undefined || linuxCall('int getpagesize()') === null) return null;
  let path = resolve(dataDir);
  while (!existsSync(path)) path = dirname(path);
  try {
    const { type, blocks, bsize } = statfsSync(path);
    return IN_MEMORY.includes(type) ? null : blocks * bsize;
  } catch {
    return null;
  }
}
