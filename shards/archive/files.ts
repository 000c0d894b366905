/** The files of a node's archive. Shards cannot replace a file that others have open, so a damaged one gets a successor. */
import { closeSync, existsSync, mkdirSync, openSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { flushDirectory } from '../journal/directory.js';

const FOLDER = 'archive';
/** This empty file outlasts the loss of the folder. */
const MARKER = 'has-archive';
const NAME = /(?:^|[\\/])tasks-(\d+)\.db$/;

function numberOf(path: string): number {
  return Number(NAME.exec(path)?.[1] ?? 0);
}

function pathOf(dataDir: string, number: number): string {
  return join(dataDir, FOLDER, `tasks-${number}.db`);
}

/** The path of the database. Null until the node has archived a task. */
export function currentArchive(dataDir: string): string | null {
  const folder = join(dataDir, FOLDER);
  const highest = existsSync(folder) ? Math.max(0, ...readdirSync(folder).map(numberOf)) : 0;
  return highest === 0 ? null : pathOf(dataDir, highest);
}

export function hasHadArchive(dataDir: string): boolean {
  return existsSync(join(dataDir, MARKER));
}

/** Creates the first file, or the successor of `damaged`. Only the latest damaged file stays. Shards may race here. */
export function createArchive(dataDir: string, damaged = ''): string {
  const number = numberOf(damaged) + 1;
  const path = pathOf(dataDir, number);
  mkdirSync(join(dataDir, FOLDER), { recursive: true, mode: 0o700 });
  try {
    // Closing a file that SQLite has open would release its locks.
    closeSync(openSync(path, 'wx', 0o600));
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
  }
  for (const suffix of ['', '-wal', '-shm']) rmSync(pathOf(dataDir, number - 2) + suffix, { force: true });
  flushDirectory(join(dataDir, FOLDER));
  closeSync(openSync(join(dataDir, MARKER), 'a', 0o600));
  flushDirectory(dataDir);
  return path;
}
