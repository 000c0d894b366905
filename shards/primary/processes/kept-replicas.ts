/**
 * A data directory remembers that its node runs with `replicas: 2`. A node without that setting needs this before it
 * has met its cluster, because a start with `replicas: 1` drops the placements of its mailboxes.
 */
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { flush, replaceFile } from '../../../lib/flush.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';

/** Only its presence counts. */
const FILE = 'replicated';

export function keptReplicas(dataDir: string): number {
  return existsSync(join(dataDir, FILE)) ? 2 : 1;
}

/** Never rejects, because a node with a full disk must still start. */
export async function keepReplicas(dataDir: string, replicas: number, log: NodeLog): Promise<void> {
  if (replicas === keptReplicas(dataDir)) return;
  try {
    if (replicas === 2) return await replaceFile(join(dataDir, FILE), '');
    rmSync(join(dataDir, FILE));
    await flush(dataDir);
  } catch (error) {
    log.warn(
      { err: error },
      `cannot save replicas ${replicas} in the data directory: set it for the next start`,
    );
  }
}
