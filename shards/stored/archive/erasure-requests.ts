/** Asks the archive and all journals of a node to erase what they have had of deleted tasks. See journal/erasure.ts. */
import { flushSync } from '../../../lib/flush.js';
import { hasRecords, journalDir, slotsIn } from '../journal/directory.js';
import { Erasure } from '../journal/erasure.js';
import { archiveDir } from './files.js';

function foldersOf(dataDir: string): string[] {
  // A shard without records may never start.
  const slots = slotsIn(dataDir).filter((slot) => hasRecords(dataDir, slot));
  return [archiveDir(dataDir), ...slots.map((slot) => journalDir(dataDir, slot))];
}

/** With `flushes`, the request outlasts a power cut. Throws errors of the file system. */
export function requestErasure(dataDir: string, flushes: boolean): void {
  for (const dir of foldersOf(dataDir)) {
    new Erasure(dir).request();
    if (flushes) flushSync(dir);
  }
}

export function isErasing(dataDir: string): boolean {
  return foldersOf(dataDir).some((dir) => new Erasure(dir).isOpen);
}
