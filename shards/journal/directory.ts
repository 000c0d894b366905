/** Where the journals of a node lie: one directory for each slot. */
import { randomUUID } from 'node:crypto';
import {
  closeSync,
  existsSync,
  fsyncSync,
  openSync,
  readdirSync,
  readFileSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';

const DISK = 'disk';

export function journalDir(dataDir: string, slot: number): string {
  return join(dataDir, `slot-${slot}`);
}

/** The journal of dead letters within the directory of a slot. */
export function lettersDir(dir: string): string {
  return join(dir, 'dead-letters');
}

export function segmentPath(dir: string, number: number): string {
  return join(dir, `${String(number).padStart(10, '0')}.journal`);
}

/** The slots that have a journal in `dataDir`, in rising order. */
export function slotsIn(dataDir: string): number[] {
  return numbersIn(dataDir, /^slot-(\d+)$/);
}

/** The numbers of a journal's files, oldest first. */
export function segmentsIn(dir: string): number[] {
  return numbersIn(dir, /^(\d+)\.journal$/);
}

function numbersIn(dir: string, pattern: RegExp): number[] {
  // Only a missing directory is empty. One that cannot be read throws.
  if (statSync(dir, { throwIfNoEntry: false }) === undefined) return [];
  return readdirSync(dir)
    .flatMap((name) => pattern.exec(name)?.[1] ?? [])
    .map(Number)
    .sort((a, b) => a - b);
}

/** Returns when the disk has the names in `dir`. Windows and some network file systems flush no directories. */
export function flushDirectory(dir: string): void {
  if (process.platform === 'win32') return;
  const fd = openSync(dir, 'r');
  try {
    fsyncSync(fd);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EINVAL') throw error;
  } finally {
    closeSync(fd);
  }
}

/**
 * Tells the journals in `dataDir` from those of a node that bore the same name and has lost them. Made at the first call, which is that of the primary: its
 * shards begin together.
 */
export function diskOf(dataDir: string): string {
  const path = join(dataDir, DISK);
  const id = randomUUID();
  try {
    // A full disk has room for an empty file.
    const known = existsSync(path) ? readFileSync(path, 'utf8') : '';
    if (known !== '') return known;
    writeFileSync(path, id, { mode: 0o600 });
  } catch {
    // While the disk is full it has another one at each start: copies take over, and become one with what is here.
  }
  return id;
}
