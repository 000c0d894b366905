/** Refuses a data directory that lacks journal files, before any shard opens its journal. */
import { FlowbusError } from '../../../lib/errors.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { DamageLog } from '../../stored/journal/damage-log.js';
import {
  doubtfulSlots,
  missingFiles,
  noteMissingFiles,
  removeInventory,
  writeInventory,
} from '../../stored/journal/inventory.js';
import { finishResharding } from '../../stored/resharding/resharding.js';

/** The caller holds the lock of `dataDir`. Throws JOURNAL_MISSING, unless it `acceptsMissing`. */
export function checkJournals(dataDir: string, shards: number, acceptsMissing: boolean, log: NodeLog): void {
  finishResharding(dataDir);
  for (const path of doubtfulSlots(dataDir))
    log.warn({ path }, `${path} has no journal files: if it ever stored messages, restore a backup`);
  const missing = missingFiles(dataDir);
  if (missing.length === 0) return;
  const problem = `${dataDir} lacks ${missing.join(', ')}`;
  if (!acceptsMissing) throw new FlowbusError('JOURNAL_MISSING', problem);
  noteMissingFiles(dataDir, new DamageLog(dataDir, log), shards);
}

/** A node must be able to start on a full disk, so a failure is only logged. */
export async function renewInventory(dataDir: string, shards: number, log: NodeLog): Promise<void> {
  try {
    await writeInventory(dataDir, shards);
  } catch (err) {
    removeInventory(dataDir);
    log.warn({ err }, 'cannot write the inventory: the next start may not notice missing journal files');
  }
}
