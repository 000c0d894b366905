/**
 * Copies a data directory while its node may run. The journals are cut first. Votes, archived tasks and the format all
 * reach the disk before a journal relies on them, so their copies may be newer than the cut, but never older.
 */
import { once } from 'node:events';
import { closeSync, existsSync, readdirSync, rmSync, statSync, truncateSync } from 'node:fs';
import { join, relative } from 'node:path';
import { pathToFileURL } from 'node:url';
import { Worker } from 'node:worker_threads';
import { FlowbusError } from '../../lib/errors.js';
import { replaceFile } from '../../lib/flush.js';
import { sleep } from '../../lib/repeating.js';
import { MANIFEST_FILE } from '../../shards/serving/cluster/voting/cluster-id.js';
import { isDamage } from '../../shards/stored/archive/database.js';
import { isErasing } from '../../shards/stored/archive/erasure-requests.js';
import { currentArchive } from '../../shards/stored/archive/files.js';
import { slotsIn } from '../../shards/stored/journal/directory.js';
import { isInUse, readFormat } from '../../shards/stored/journal/lock.js';
import { cutJournals, openFile } from './cut.js';
import { Draft, type Progress } from './draft.js';

/**
 * A backup writes most of these anew. With the contacts, a restored node would dial the original cluster. With the
 * stamps, the nodes that were backed up first would count as damaged.
 */
const LEFT_OUT = /^(format|lock|inventory|probe|stamps|cluster-id|backup\.json)$|\.(contacts|new)$/;
/** Milliseconds. */
const PROGRESS_INTERVAL = 100;
const ERASURE_WAIT = 60_000;

export interface Manifest {
  /** The backup has all that was acked before this time. */
  readonly begunAt: string;
  readonly shards: number;
  /** The size of each file, by its path within the backup. */
  readonly files: Record<string, number>;
  /** Why the archive was left out. */
  archiveDamage?: string;
  /** The node had not erased the tasks that an admin has deleted. */
  hasDeletedTasks?: true;
}

/** Lets the backups of several nodes take their cuts at one moment. The cut lies between the two calls. */
export interface Moment {
  begin(): Promise<void>;
  end(): Promise<void>;
}

/** Leaves `target` empty if it throws. */
export async function backUp(
  dataDir: string,
  target: string,
  progress: Progress,
  moment?: Moment,
): Promise<Manifest> {
  readFormat(dataDir);
  if (slotsIn(dataDir).length === 0)
    throw new FlowbusError('BACKUP_FAILED', `${dataDir} has no journals: name the --data-dir of a node`);
  progress.awaitsErasure = isErasing(dataDir);
  const isErased = !progress.awaitsErasure || (await untilErased(dataDir));
  progress.awaitsErasure = false;
  if (moment) await moment.begin();
  const begunAt = new Date().toISOString();
  const { shards, files } = cutJournals(dataDir);
  let draft: Draft | undefined;
  try {
    for (const name of otherFiles(dataDir)) files.push(openFile(dataDir, name));
    if (moment) await moment.end();
    const archive = currentArchive(dataDir);
    progress.total = files.reduce(
      (sum, { size }) => sum + size,
      archive === null ? 0 : statSync(archive).size,
    );
    draft = new Draft(target);
    const manifest: Manifest = { begunAt, shards, files: {}, ...(!isErased && { hasDeletedTasks: true }) };
    while (files.length > 0) {
      manifest.files[files[0].name] = await draft.copy(files[0], progress);
      // The node gets the space of a deleted file back only now.
      closeSync(files.shift()!.fd);
    }
    if (archive !== null) {
      const name = relative(dataDir, archive);
      try {
        manifest.files[name] = await draft.add(name, (path) => copyArchive(archive, path, progress));
      } catch (error) {
        if (!isDamage(error)) throw error;
        rmSync(join(target, name));
        manifest.archiveDamage = `${archive}: ${(error as Error).message}`;
      }
    }
    await replaceFile(join(target, MANIFEST_FILE), `${JSON.stringify(manifest, null, 2)}\n`);
    await draft.finish(shards, readFormat(dataDir));
    return manifest;
  } catch (error) {
    draft?.discard();
    throw error;
  } finally {
    for (const { fd } of files) closeSync(fd);
  }
}

/** False if the node does not run, or takes too long. */
async function untilErased(dataDir: string): Promise<boolean> {
  for (const end = Date.now() + ERASURE_WAIT; isErasing(dataDir); await sleep(PROGRESS_INTERVAL))
    if (Date.now() > end || !isInUse(dataDir)) return false;
  return true;
}

function otherFiles(dataDir: string): string[] {
  return ['.', 'mesh']
    .filter((dir) => existsSync(join(dataDir, dir)))
    .flatMap((dir) => readdirSync(join(dataDir, dir)).map((name) => join(dir, name)))
    .filter((name) => !LEFT_OUT.test(name) && statSync(join(dataDir, name)).isFile());
}

async function copyArchive(source: string, target: string, progress: Progress): Promise<void> {
  const { mtimeMs } = statSync(source);
  // Without `immutable`, SQLite would create files beside a database that nobody has open.
  const isClosed = !existsSync(`${source}-wal`);
  const uri = `${pathToFileURL(source)}?mode=ro&immutable=${Number(isClosed)}`;
  const thread = new Worker(new URL('./vacuum-thread.js', import.meta.url), {
    workerData: { uri, target },
    execArgv: [],
  });
  const { done } = progress;
  const timer = setInterval(() => {
    progress.done = done + statSync(target).size;
  }, PROGRESS_INTERVAL);
  const [outcome] = await Promise.allSettled([once(thread, 'exit')]);
  clearInterval(timer);
  if (isClosed && statSync(source).mtimeMs !== mtimeMs) {
    // A node has opened it meanwhile, so the copy may be torn.
    truncateSync(target);
    progress.done = done;
    await copyArchive(source, target, progress);
  } else if (outcome.status === 'rejected') throw outcome.reason;
}
