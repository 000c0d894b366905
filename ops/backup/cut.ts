/**
 * Fixes what the journals of a running node hold at one moment. A file changes only at its end, and an open file
 * outlasts its deletion. So a descriptor and the last bytes of each file are enough, however long the copying takes.
 */
import { closeSync, existsSync, fstatSync, openSync, readSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { FlowbusError } from '../../lib/errors.js';
import { journalsOf, segmentPath, segmentsIn, slotsIn } from '../../shards/journal/directory.js';
import { missingFiles } from '../../shards/journal/inventory.js';
import { isInventoryCurrent } from '../../shards/journal/lock.js';
import { PADDING } from '../../shards/journal/padding.js';

const ATTEMPTS = 100;
const READINGS = 100;

export interface OpenFile {
  /** The path within the data directory. */
  readonly name: string;
  readonly fd: number;
  size: number;
  /** The last bytes within `size`, as they were at the cut. The node may have overwritten their padding since. */
  tail?: Buffer;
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
      readEnds(files);
      if (!isDeepStrictEqual(list(dataDir), listing)) continue;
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
 * Reads the ends of the growing files until two readings agree, which makes them those of one moment. Busy shards may
 * never pause together. Then each has its own moment, within a millisecond or so.
 */
function readEnds(files: readonly OpenFile[]): void {
  const newest = [...new Map(files.map((file) => [dirname(file.name), file])).values()];
  for (let reading = 0; reading < READINGS; reading++) if (!newest.map(readEnd).includes(true)) return;
}

/** Returns whether the file has changed since the last reading. */
function readEnd(file: OpenFile): boolean {
  const { size } = fstatSync(file.fd);
  const start = Math.max(0, size - PADDING.length);
  const bytes = Buffer.allocUnsafe(size - start);
  const tail = bytes.subarray(0, readSync(file.fd, bytes, 0, bytes.length, start));
  const hasChanged = file.size !== start + tail.length || !file.tail?.equals(tail);
  file.size = start + tail.length;
  file.tail = tail;
  return hasChanged;
}
