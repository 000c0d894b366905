/**
 * Fixes what the journals of a running node hold at one moment. A file changes only at its end, and an open file
 * outlasts its deletion. So a descriptor and the last bytes of each file are enough, however long the copying takes.
 */
import { closeSync, existsSync, fstatSync, openSync, readSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { FlowbusError } from '../../lib/errors.js';
import { journalsOf, segmentPath, segmentsIn, slotsIn } from '../../shards/stored/journal/directory.js';
import { missingFiles } from '../../shards/stored/journal/inventory.js';
import { isInventoryCurrent } from '../../shards/stored/journal/lock.js';
import { PADDING } from '../../shards/stored/journal/padding.js';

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

type End = Required<Pick<OpenFile, 'size' | 'tail'>>;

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
 * never pause together. Then their moments are some microseconds apart.
 */
function readEnds(files: readonly OpenFile[]): void {
  const newest = [...new Map(files.map((file) => [dirname(file.name), file])).values()];
  // Nothing but the reads lies between the moments of the shards.
  const memory = [0, 1].map(() => newest.map(() => Buffer.alloc(PADDING.length, 1)));
  let before: End[] = [];
  for (let reading = 0; reading < READINGS; reading++) {
    const ends = newest.map(({ fd }, i) => readEnd(fd, memory[reading % 2][i]));
    for (const [i, end] of ends.entries()) Object.assign(newest[i], end);
    if (isDeepStrictEqual(ends, before)) return;
    before = ends;
  }
}

function readEnd(fd: number, memory: Buffer): End {
  const { size } = fstatSync(fd);
  const start = Math.max(0, size - memory.length);
  const tail = memory.subarray(0, readSync(fd, memory, 0, size - start, start));
  return { size: start + tail.length, tail };
}
