/** The files of a node's archive. Shards cannot replace a file that others have open, so a damaged one gets a successor. */
import { closeSync, existsSync, mkdirSync, openSync, readdirSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { flushSync } from '../../../lib/flush.js';

const FOLDER = 'archive';
/** This file outlasts the loss of the folder. It is empty until it gets the ledger. */
const MARKER = 'has-archive';
const NAME = /(?:^|[\\/])tasks-(\d+)\.db$/;

function numberOf(path: string): number {
  return Number(NAME.exec(path)?.[1] ?? 0);
}

export function archiveDir(dataDir: string): string {
  return join(dataDir, FOLDER);
}

function pathOf(dataDir: string, number: number): string {
  return join(archiveDir(dataDir), `tasks-${number}.db`);
}

export function ledgerPath(dataDir: string): string {
  return join(dataDir, MARKER);
}

/** The damaged file that the one at `path` has replaced, if it is still there. */
export function predecessorOf(dataDir: string, path: string): string | null {
  const damaged = pathOf(dataDir, numberOf(path) - 1);
  return existsSync(damaged) ? damaged : null;
}

export function removePredecessor(dataDir: string, path: string): void {
  for (const suffix of ['', '-wal', '-shm'])
    rmSync(pathOf(dataDir, numberOf(path) - 1) + suffix, { force: true });
}

/** The path of the database. Null until the node has archived a task. */
export function currentArchive(dataDir: string): string | null {
  const folder = archiveDir(dataDir);
  const highest = existsSync(folder) ? Math.max(0, ...readdirSync(folder).map(numberOf)) : 0;
  return highest === 0 ? null : pathOf(dataDir, highest);
}

/** Whether the node has had an archive, whose file is gone or empty now. */
export function isArchiveLost(dataDir: string): boolean {
  const path = currentArchive(dataDir);
  return existsSync(ledgerPath(dataDir)) && (path === null || statSync(path).size === 0);
}

/** Creates the first file, or the successor of `damaged`. Only the latest damaged file stays. Shards may race here. */
export function createArchive(dataDir: string, damaged = ''): string {
  const number = numberOf(damaged) + 1;
  const path = pathOf(dataDir, number);
  mkdirSync(archiveDir(dataDir), { recursive: true, mode: 0o700 });
  try {
    // Closing a file that SQLite has open would release its locks.
    closeSync(openSync(path, 'wx', 0o600));
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
  }
  removePredecessor(dataDir, damaged);
  flushSync(archiveDir(dataDir));
  closeSync(openSync(ledgerPath(dataDir), 'a', 0o600));
  flushSync(dataDir);
  return path;
}
