/**
 * The program of the thread that copies the archive. Unlike SQLite's backup of pages, `VACUUM INTO` takes only the rows.
 * So the copy has no traces of removed tasks, and damage shows.
 */
import { DatabaseSync } from 'node:sqlite';
import { workerData } from 'node:worker_threads';

/** Milliseconds. */
const BUSY_TIMEOUT = 10_000;

const { uri, target }: { uri: string; target: string } = workerData;
const database = new DatabaseSync(uri, { timeout: BUSY_TIMEOUT });
try {
  database.exec('PRAGMA temp_store = MEMORY');
  database.prepare('VACUUM INTO ?').run(target);
} finally {
  database.close();
}
