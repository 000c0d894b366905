/** Turns backups into the data directories of a new cluster. shards/serving/cluster/voting/cluster-id.ts says why it is new. */
import { randomUUID } from 'node:crypto';
import { closeSync, existsSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { z } from 'zod';
import { FlowbusError } from '../../lib/errors.js';
import { MANIFEST_FILE, storeClusterId } from '../../shards/serving/cluster/voting/cluster-id.js';
import { FORMAT_FILE, readFormat } from '../../shards/stored/journal/lock.js';
import { openFile } from './cut.js';
import { Draft, type Progress } from './draft.js';

const CONTENTS = z.object({
  shards: z.number().int().positive(),
  files: z.record(
    z.string().refine((name) => !name.split(/[/\\]/).includes('..')),
    z.number(),
  ),
});

/** Returns the id of the cluster. Leaves all `dataDirs` as they were, or empty, if it throws. */
export async function restore(
  backups: readonly string[],
  dataDirs: readonly string[],
  progress: Progress,
  clusterId: string = randomUUID(),
): Promise<string> {
  const sources = backups.map((dir) => ({ dir, format: readFormat(dir), ...contentsOf(dir) }));
  const disks = sources
    .filter(({ files }) => files.disk > 0)
    .map(({ dir }) => readFileSync(join(dir, 'disk'), 'utf8'));
  if (new Set(disks).size < disks.length)
    throw new FlowbusError('BACKUP_FAILED', 'two backups are of the same node: name one for each node');
  progress.total = sources.flatMap(({ files }) => Object.values(files)).reduce((sum, size) => sum + size, 0);
  const drafts: Draft[] = [];
  try {
    for (const dir of dataDirs) drafts.push(new Draft(dir));
    for (const [i, { dir, files }] of sources.entries()) {
      for (const name of Object.keys(files)) {
        const file = openFile(dir, name);
        await drafts[i].copy(file, progress).finally(() => closeSync(file.fd));
      }
      await storeClusterId(drafts[i].dir, clusterId);
    }
    for (const [i, { shards, format }] of sources.entries()) await drafts[i].finish(shards, format);
    return clusterId;
  } catch (error) {
    for (const draft of drafts) draft.discard();
    throw error;
  }
}

/** Throws BACKUP_INCOMPLETE unless the backup has all files of its manifest. */
export function contentsOf(backup: string): z.infer<typeof CONTENTS> {
  const path = join(backup, MANIFEST_FILE);
  if (!existsSync(path))
    throw new FlowbusError(
      'BACKUP_INCOMPLETE',
      `${backup} has no ${MANIFEST_FILE}: it is no backup, or a node has run in it`,
    );
  const text = readFileSync(path, 'utf8');
  let contents: z.infer<typeof CONTENTS>;
  try {
    contents = CONTENTS.parse(JSON.parse(text));
  } catch (cause) {
    throw new FlowbusError('BACKUP_INCOMPLETE', `${path} is damaged`, { cause });
  }
  const wrong = Object.keys(contents.files).filter(
    (name) => statSync(join(backup, name), { throwIfNoEntry: false })?.size !== contents.files[name],
  );
  if (!existsSync(join(backup, FORMAT_FILE))) wrong.push(FORMAT_FILE);
  if (wrong.length === 0) return contents;
  throw new FlowbusError(
    'BACKUP_INCOMPLETE',
    `files of ${backup} are missing or have changed: ${wrong.join(', ')}`,
  );
}
