/**
 * Fixes what the journals of a running node hold at one moment. Their files only grow, and an open file outlasts its
 * deletion. So a descriptor and a size for each file are enough, however long the copying takes.
 */
import { closeSync, existsSync, fstatSync, openSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { FlowbusError } from '../../lib/errors.js';
import { journalsOf, lettersDir, segmentPath, segmentsIn, slotsIn } from '../../shards/journal/directory.js';
import { missingFiles } from '../../shards/journal/inventory.js';
import { isInventoryCurrent } from '../../shards/journal/lock.js';

const ATTEMPTS = 100;
const READINGS = 1000;

export interface OpenFile {
  /** The path within the data directory. */
  readonly name: string;
  readonly fd: number;
  size: number;
}

export function openFile(dir: string, name: string): OpenFile {
  const fd = openSync(join(dir, name), 'r');
  return { name, fd, size: fstatSync(fd).size };
}

/** The caller closes the files. Throws JOURNAL_MISSING, BACKUP_FAILED, and errors of the file system. */
export function cutJournals(dataDir: string): { shards: number; files: OpenFile[] } {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const files: OpenFile[] = [];
    try {
      const listing = list(dataDir);
      for (const name of listing.names) files.push(openFile(dataDir, name));
      const missing = missingFiles(dataDir, isInventoryCurrent(dataDir));
      if (!readStableSizes(files) || !isDeepStrictEqual(list(dataDir), listing)) continue;
      if (missing.length > 0)
        throw new FlowbusError('JOURNAL_MISSING', `${dataDir} lacks ${missing.join(', ')}`);
      return { shards: listing.shards, files: files.splice(0) };
    } catch (error) {
      // Compaction may delete a file between the listing and its opening.
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
    } finally {
      for (const { fd } of files) closeSync(fd);
    }
  }
  throw new FlowbusError('BACKUP_FAILED', `the journals in ${dataDir} change too fast: lower the load`);
}

function list(dataDir: string): { shards: number; names: string[] } {
  if (existsSync(join(dataDir, 'resharding')))
    throw new FlowbusError('BACKUP_FAILED', `${dataDir} is being resharded: let its node finish starting`);
  const slots = slotsIn(dataDir);
  const names = journalsOf(slots).flatMap((journal) =>
    segmentsIn(join(dataDir, journal)).map((number) => segmentPath(journal, number)),
  );
  return { shards: (slots.at(-1) ?? -1) + 1, names };
}

/**
 * Reads the sizes of the growing files until two readings agree, which makes them those of one moment.
 *
 * Many busy shards may never pause together. Then only the dead letters must stand still: a message that moves to or
 * from them could otherwise be in neither journal.
 */
function readStableSizes(files: readonly OpenFile[]): boolean {
  const newest = [...new Map(files.map((file) => [dirname(file.name), file])).values()];
  const letters = newest.filter(({ name }) => dirname(name).endsWith(lettersDir('')));
  const lettersFirst = new Set([...letters, ...newest]);
  for (const still of [newest, letters])
    for (let reading = 0; reading < READINGS; reading++) {
      for (const file of lettersFirst) file.size = fstatSync(file.fd).size;
      if (still.every(({ fd, size }) => fstatSync(fd).size === size)) return true;
    }
  return false;
}
