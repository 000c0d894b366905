/** The size and the free space of disks. The default limits of mailboxes follow the disk of the data directory. */
import { existsSync, statfsSync } from 'node:fs';
import { dirname, resolve } from 'node:path';
import { linuxCall } from '../libc.js';

/** The files of tmpfs and ramfs take memory. */
const IN_MEMORY = [0x0102_1994, 0x8584_58f6];

/** Blocks count in units of `frsize`. `bsize` is 256 times larger on the bind mounts of Docker Desktop. */
export function freeBytesIn(dir: string): number {
  const stats = statfsSync(dir);
  return stats.bavail * stats.frsize;
}

/**
 * The size of the disk in bytes, if a journal in `dataDir` can leave its messages there. Null if they stay in memory.
 * The directory need not exist yet.
 */
export function pagingDiskOf(dataDir: string | undefined): number | null {
  if (dataDir === undefined || linuxCall('int getpagesize()') === null) return null;
  let path = resolve(dataDir);
  while (!existsSync(path)) path = dirname(path);
  try {
    const stats = statfsSync(path);
    return IN_MEMORY.includes(stats.type) ? null : stats.blocks * stats.frsize;
  } catch {
    return null;
  }
}
