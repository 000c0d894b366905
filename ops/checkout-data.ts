/** The data directories of `npm start` and `npm run cluster`, when no setting names one. */
import { randomBytes } from 'node:crypto';
import { rmSync } from 'node:fs';
import { resolve } from 'node:path';

/** npm runs its scripts in the root of the checkout. Git, the package and the image leave this folder out. */
const FOLDER = '.flowbus';

/**
 * Returns the directory for the broker on `port`, or for a cluster of `nodes` that begins at `port`. A cluster
 * of another size gets another directory, because it would wait for the mailboxes of the nodes that it lacks.
 *
 * Port 0 means another port at each start, so no later start could claim the data. That directory is removed
 * when this process exits.
 */
export function checkoutDataDir(port: number, nodes = 1): string {
  if (port !== 0) return resolve(FOLDER, nodes === 1 ? `port-${port}` : `port-${port}-${nodes}-nodes`);
  const path = resolve(FOLDER, `temporary-${randomBytes(4).toString('hex')}`);
  process.once('exit', () => rmSync(path, { recursive: true, force: true, maxRetries: 3 }));
  return path;
}
