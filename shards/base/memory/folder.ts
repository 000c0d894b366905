/** The folder of the files that the processes of a node map as shared memory. */
import { existsSync, lstatSync, mkdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const IS_LINUX = process.platform === 'linux';

/**
 * Only Linux has a file system in memory, so other systems map plain files. These need a folder of their own:
 * `removeStaleSegments` would take a user's flowbus-0.5.0.tgz for a segment.
 */
export const SHARED_MEMORY_DIR = IS_LINUX
  ? '/dev/shm'
  : join(tmpdir(), `flowbus-memory-${process.getuid?.()}`);

/** Creates the folder where the system has none. Returns whether it can be used. */
export function prepareSharedMemoryDir(): boolean {
  if (IS_LINUX) return existsSync(SHARED_MEMORY_DIR);
  try {
    mkdirSync(SHARED_MEMORY_DIR, { recursive: true, mode: 0o700 });
    // In /tmp, another user may have taken the name first.
    const stats = lstatSync(SHARED_MEMORY_DIR);
    return stats.isDirectory() && stats.uid === process.getuid?.();
  } catch {
    return false;
  }
}
