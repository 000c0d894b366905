/** The faults that hit a node's data directory. */
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmdirSync, truncateSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { journalDir, segmentPath, segmentsIn, slotsIn } from '../../shards/stored/journal/directory.js';
import { PADDING } from '../../shards/stored/journal/padding.js';

const DISK_BYTES = 128 * 2 ** 20;

/** Needs root. */
export function mountDisk(dir: string): void {
  mkdirSync(dir, { recursive: true });
  execFileSync('mount', ['-t', 'tmpfs', '-o', `size=${DISK_BYTES},mode=700`, 'tmpfs', dir], {
    stdio: 'pipe',
  });
}

export function unmountDisk(dir: string): void {
  spawnSync('umount', ['--lazy', dir]);
}

export function canMount(): boolean {
  const dir = mkdtempSync(join(tmpdir(), 'flowbus-mount-'));
  try {
    mountDisk(dir);
    unmountDisk(dir);
    return true;
  } catch {
    return false;
  } finally {
    rmdirSync(dir);
  }
}

/** Fills a disk of `mountDisk`, as another program would. Returns the path of the file. */
export async function fillDisk(dir: string): Promise<string> {
  const path = join(dir, 'ballast');
  await writeFile(path, Buffer.alloc(DISK_BYTES)).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOSPC') throw error;
  });
  return path;
}

/** Cuts off the later half of the records in the last journal file of each shard. */
export function shortenJournals(dataDir: string): void {
  for (const dir of slotsIn(dataDir).map((slot) => journalDir(dataDir, slot)))
    for (const path of segmentsIn(dir)
      .slice(-1)
      .map((number) => segmentPath(dir, number)))
      truncateSync(path, (readFileSync(path).findLastIndex((byte) => byte !== PADDING[0]) + 1) >> 1);
}
