/**
 * Fits a data directory to the number of shards, before any shard opens its journal. The old journals stay
 * untouched until the disk has all new ones:
 *
 *   1. write the new journals to `resharding/writing-…/`
 *   2. move the old journals to `resharding/old/`
 *   3. rename `writing-…` to `new`
 *   4. move the new journals into the data directory, and remove `resharding/`
 *
 * After a crash before step 3, the next start puts the old journals back and begins again. After a later
 * crash it finishes step 4.
 */
import { once } from 'node:events';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { join, relative } from 'node:path';
import { Worker } from 'node:worker_threads';
import { FlowbusError } from '../../../lib/errors.js';
import { flushSync } from '../../../lib/flush.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import type { LostBytes } from '../../live/control/damage.js';
import { DamageLog } from '../journal/damage-log.js';
import { journalDir, slotsIn } from '../journal/directory.js';
import { removeInventory } from '../journal/inventory.js';
import type { Rewrite } from './rewrite.js';

const WORK = 'resharding';

/**
 * The caller holds the lock of `dataDir`. `rewrite` writes the new journals.
 * @throws FlowbusError DATA_DIR_UNWRITABLE, or the FlowbusError of `rewrite`
 */
export async function reshard(
  dataDir: string,
  shards: number,
  log: Pick<NodeLog, 'info' | 'warn'>,
  rewrite: (job: Rewrite) => void | Promise<void>,
): Promise<void> {
  finishResharding(dataDir);
  const before = Math.max(-1, ...slotsIn(dataDir)) + 1;
  if (before === 0 || before === shards) return;
  const what = `the journals in ${dataDir} from ${before} to ${shards} shards`;
  log.info({ before, shards }, `moving ${what}`);
  const work = join(dataDir, WORK);
  try {
    mkdirSync(join(work, 'old'), { recursive: true, mode: 0o700 });
    const to = mkdtempSync(join(work, 'writing-'));
    await rewrite({ from: dataDir, to, shards });
    flushSync(work);
    flushSync(dataDir);
    removeInventory(dataDir);
    moveJournals(dataDir, join(work, 'old'));
    renameSync(to, join(work, 'new'));
  } catch (error) {
    // A node that was stopped has given up the lock, and must not touch the directory.
    if (error instanceof FlowbusError) throw error;
    finishResharding(dataDir);
    const problem = `cannot move ${what} (${(error as Error).message})`;
    if (before > shards)
      throw new FlowbusError(
        'DATA_DIR_UNWRITABLE',
        `${problem}. Nothing is lost. Free enough disk space for a copy of the journals, or start with --shards ${before}.`,
        { cause: error },
      );
    log.warn({ before, shards }, `${problem}: the mailboxes stay on their shards`);
  }
  finishResharding(dataDir);
}

/**
 * Rewrites in a thread, whose memory is free again before the shards start. Rejects with SHUTTING_DOWN once
 * `closed` resolves.
 */
export async function rewriteInThread(
  job: Rewrite,
  log: Pick<NodeLog, 'error'>,
  closed: Promise<unknown>,
): Promise<void> {
  const thread = new Worker(new URL('./thread.js', import.meta.url), { workerData: job, execArgv: [] });
  const damage = new DamageLog(job.from, log);
  thread.on('message', ([path, lost]: [string, LostBytes]) =>
    damage.found({ ...lost, file: relative(job.from, path) }),
  );
  if (await Promise.race([closed.then(() => false), once(thread, 'exit')])) return;
  await thread.terminate();
  throw new FlowbusError('SHUTTING_DOWN', 'stopped before it accepted agents');
}

/** Completes a move that has passed step 3, and undoes any other. */
export function finishResharding(dataDir: string): void {
  const work = join(dataDir, WORK);
  if (!existsSync(work)) return;
  const [old, fresh] = [join(work, 'old'), join(work, 'new')];
  flushSync(work);
  moveJournals(existsSync(fresh) ? fresh : old, dataDir);
  // `new` must outlast `old`, or the next start would bring old journals back.
  rmSync(old, { recursive: true, force: true });
  flushSync(work);
  rmSync(work, { recursive: true });
}

/** Throws if `to` already has the journal of such a slot. */
function moveJournals(from: string, to: string): void {
  if (!existsSync(from)) return;
  for (const slot of slotsIn(from)) renameSync(journalDir(from, slot), journalDir(to, slot));
  flushSync(to);
  flushSync(from);
}
