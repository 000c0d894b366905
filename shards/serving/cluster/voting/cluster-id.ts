/**
 * Keeps restored nodes away from the cluster that went on without them. They have forgotten their votes, and their
 * mailboxes hold work that is done.
 *
 * Each restore draws a random cluster id, which its data directories keep for good. The id is part of the mesh secret.
 * So these nodes connect neither to the original cluster, nor to another restore of the same backups.
 */
import { randomUUID } from 'node:crypto';
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { FlowbusError } from '../../../../lib/errors.js';
import { replaceFile } from '../../../../lib/flush.js';
import { hasRecords, slotsIn } from '../../../stored/journal/directory.js';

/** Only a backup has this file. */
export const MANIFEST_FILE = 'backup.json';
const ID_FILE = 'cluster-id';

export function storeClusterId(dataDir: string, id: string): Promise<void> {
  return replaceFile(join(dataDir, ID_FILE), `${id}\n`);
}

/**
 * Returns the cluster id of a node that starts. Only an unused directory takes the `configured` one.
 * A lone node that starts in a backup restores it in place.
 * @throws FlowbusError RESTORE_NEEDED, WRONG_CLUSTER
 */
export async function settleClusterId(
  dataDir: string,
  configured: string | undefined,
  isInMesh: boolean,
): Promise<string | undefined> {
  const manifest = join(dataDir, MANIFEST_FILE);
  if (existsSync(manifest)) {
    if (isInMesh)
      throw new FlowbusError('RESTORE_NEEDED', `${dataDir} is a backup, and cannot join a cluster`);
    await storeClusterId(dataDir, randomUUID());
    rmSync(manifest);
  }
  if (!isInMesh) return undefined;
  const path = join(dataDir, ID_FILE);
  const stored = existsSync(path) ? readFileSync(path, 'utf8').trim() : undefined;
  const id = configured ?? stored;
  if (id === undefined) return undefined;
  if (id !== stored) {
    const isUsed =
      existsSync(join(dataDir, 'mesh')) || slotsIn(dataDir).some((slot) => hasRecords(dataDir, slot));
    if (stored !== undefined || isUsed)
      throw new FlowbusError('WRONG_CLUSTER', `${dataDir} was not restored with the cluster ${id}`);
    await storeClusterId(dataDir, id);
  }
  return id;
}

/** The secrets with which a node of this cluster connects. */
export function withClusterId(secrets: readonly string[], id: string | undefined): readonly string[] {
  if (id === undefined) return secrets;
  return secrets.length === 0 ? [id] : secrets.map((secret) => `${id} ${secret}`);
}
