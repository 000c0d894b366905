/** Damages the archive of a node that is down. The tests on real nodes use it too. */
import { closeSync, openSync, readFileSync, rmSync, statSync, truncateSync, writeSync } from 'node:fs';
import { Database } from '../../shards/stored/archive/database.js';
import { archiveDir, currentArchive } from '../../shards/stored/archive/files.js';
import type { Random } from './random.js';

export const ARCHIVE_DAMAGES = ['flippedBit', 'lostSector', 'shortened', 'missing'] as const;
export type ArchiveDamage = (typeof ARCHIVE_DAMAGES)[number];

const SECTOR = 512;

/** Returns what it has done, or null if the node has no archive. */
export function damageArchive(
  dataDir: string,
  chance: Random,
  kind = chance.pick(ARCHIVE_DAMAGES),
): string | null {
  const path = currentArchive(dataDir);
  if (path === null || statSync(path).size === 0) return null;
  if (kind === 'missing') {
    rmSync(archiveDir(dataDir), { recursive: true });
    return kind;
  }
  const bytes = detached(path);
  // Most of a small file is unused, and damage there would test nothing.
  let at = chance.below(bytes.length);
  for (let tries = 0; bytes[at] === 0 && tries < 1000; tries++) at = chance.below(bytes.length);
  if (kind === 'shortened') truncateSync(path, at);
  else if (kind === 'lostSector') overwrite(path, at - (at % SECTOR), Buffer.alloc(SECTOR));
  else overwrite(path, at, Uint8Array.of(bytes[at] ^ (1 << chance.below(8))));
  return `${kind} at ${at} of ${bytes.length}`;
}

/**
 * Moves the log into the file, and returns its bytes. The file gets a new inode, because the connections of a simulated
 * process outlive it, and would share their locks and their index of the log with the next ones.
 */
export function detached(path: string): Buffer {
  try {
    new Database(path).all('PRAGMA wal_checkpoint(PASSIVE)');
  } catch {
    // It is damaged already.
  }
  const bytes = readFileSync(path);
  for (const suffix of ['', '-wal', '-shm']) rmSync(path + suffix, { force: true });
  overwrite(path, 0, bytes, 'w');
  return bytes;
}

function overwrite(path: string, at: number, bytes: Uint8Array, flags = 'r+'): void {
  const fd = openSync(path, flags, 0o600);
  writeSync(fd, bytes, 0, bytes.length, at);
  closeSync(fd);
}
