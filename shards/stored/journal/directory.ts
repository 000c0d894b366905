/** The layout of a node's data directory: one directory of journal files for each slot. */
import { randomUUID } from 'node:crypto';
import { constants, existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { flushSync } from '../../../lib/flush.js';
import { FLUSHED_FILE } from './flushed-sizes.js';

const DISK = 'disk';
const PROBE = 'probe';

export function journalDir(dataDir: string, slot: number): string {
  return join(dataDir, `slot-${slot}`);
}

/** Where releases up to 0.4.0 kept the dead letters of a slot, see dead-letters/older-letters.ts. */
export function lettersDir(dir: string): string {
  return join(dir, 'dead-letters');
}

/** The two journals of each slot, relative to the data directory. */
export function journalsOf(slots: readonly number[]): string[] {
  return slots.map((slot) => journalDir('', slot)).flatMap((dir) => [dir, lettersDir(dir)]);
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

/** Whether a slot has ever stored a mailbox or a dead letter that its files may still hold. */
export function hasRecords(dataDir: string, slot: number): boolean {
  const dir = journalDir(dataDir, slot);
  // A file that the disk has emptied needs its shard, which finds the damage.
  if (existsSync(join(dir, FLUSHED_FILE))) return true;
  // The compaction of a running shard may just have replaced a file.
  return [dir, lettersDir(dir)].some((journal) =>
    segmentsIn(journal).some(
      (number) => statSync(segmentPath(journal, number), { throwIfNoEntry: false })?.size !== 0,
    ),
  );
}

function numbersIn(dir: string, pattern: RegExp): number[] {
  // Only a missing directory is empty. One that cannot be read throws.
  if (statSync(dir, { throwIfNoEntry: false }) === undefined) return [];
  return readdirSync(dir)
    .flatMap((name) => pattern.exec(name)?.[1] ?? [])
    .map(Number)
    .sort((a, b) => a - b);
}

/** Resolves when the disk has taken a byte. A thread does the waiting, so a hung disk does not stop the process. */
export function probeDisk(dataDir: string): Promise<void> {
  const flag = constants.O_WRONLY | constants.O_CREAT | constants.O_DSYNC;
  return writeFile(join(dataDir, PROBE), '\n', { flag, mode: 0o600 });
}

/**
 * Returns the id of the data directory. Other nodes use it to notice that a node came back without its
 * journals. The first call creates the id. The primary makes that call, because its shards start all at once.
 */
export function diskOf(dataDir: string): string {
  const path = join(dataDir, DISK);
  const id = randomUUID();
  try {
    // A full disk may have left the file empty.
    const known = existsSync(path) ? readFileSync(path, 'utf8') : '';
    if (known !== '') return known;
    writeFileSync(path, id, { mode: 0o600, flush: true });
    flushSync(dataDir);
  } catch {
    // While the disk is full, each start gets a new id. Copies then take over and merge with the mailboxes
    // here.
  }
  return id;
}
