/**
 * The directory that `flowbus deploy backup` writes:
 *
 *   NODE/          the backup of each node, as `flowbus backup` writes it
 *   cluster.json   lists the nodes. It comes last, so it says that all are there
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { Writable } from 'node:stream';
import { text } from 'node:stream/consumers';
import { pipeline } from 'node:stream/promises';
import { z } from 'zod';
import { nodeName } from '../../lib/config/kinds.js';
import { describe, FlowbusError } from '../../lib/errors.js';
import { flushSync, replaceFile } from '../../lib/flush.js';
import { readFormat } from '../../shards/stored/journal/lock.js';
import { contentsOf } from '../backup/restore.js';

const LIST_FILE = 'cluster.json';
const LIST = z.object({ begunAt: z.string(), nodes: z.array(nodeName().schema).min(1) });

export interface ClusterBackup {
  /** It has all that was confirmed before this time. */
  readonly begunAt: string;
  /** The size of each node's backup, by the name of the node. */
  readonly bytes: ReadonlyMap<string, number>;
}

/** Throws BACKUP_FAILED unless `dir` is new or empty. */
export function beginBackup(dir: string): void {
  try {
    mkdirSync(dir, { recursive: true, mode: 0o700 });
    if (readdirSync(dir).some((name) => name !== 'lost+found')) throw new Error('it is not empty');
  } catch (error) {
    throw new FlowbusError(
      'BACKUP_FAILED',
      `name a new directory, because ${dir} cannot be used: ${describe(error)}`,
    );
  }
}

/** Throws BACKUP_INCOMPLETE and DATA_DIR_TOO_NEW. */
function sizesOf(dir: string, nodes: readonly string[]): Map<string, number> {
  const sizeOf = (backup: string): number => {
    readFormat(backup);
    return Object.values(contentsOf(backup).files).reduce((sum, size) => sum + size, 0);
  };
  return new Map(nodes.map((node) => [node, sizeOf(join(dir, node))]));
}

export async function finishBackup(
  dir: string,
  begunAt: string,
  nodes: readonly string[],
): Promise<ClusterBackup> {
  const bytes = sizesOf(dir, nodes);
  for (const node of nodes)
    for (const name of ['.', ...readdirSync(join(dir, node), { recursive: true, encoding: 'utf8' })])
      flushSync(join(dir, node, name));
  await replaceFile(join(dir, LIST_FILE), `${JSON.stringify({ begunAt, nodes }, null, 2)}\n`);
  flushSync(dirname(dir));
  return { begunAt, bytes };
}

/** Throws BACKUP_INCOMPLETE and DATA_DIR_TOO_NEW. */
export function readBackup(dir: string): ClusterBackup {
  let list: z.infer<typeof LIST>;
  try {
    list = LIST.parse(JSON.parse(readFileSync(join(dir, LIST_FILE), 'utf8')));
  } catch (cause) {
    const message = `${dir} has no readable ${LIST_FILE}: "flowbus deploy backup" has not written it, or was interrupted`;
    throw new FlowbusError('BACKUP_INCOMPLETE', message, { cause });
  }
  return { begunAt: list.begunAt, bytes: sizesOf(dir, list.nodes) };
}

/** Rejects with BACKUP_FAILED. */
async function tar(
  dir: string,
  words: string[],
  from: AsyncIterable<Buffer> | null,
  to: Writable | null,
): Promise<void> {
  // Without the variable, a Mac's tar adds a ._ file beside each file.
  const child = spawn('tar', words, { cwd: dir, env: { ...process.env, COPYFILE_DISABLE: '1' } });
  // The exit codes of tar and ssh say why a pipe has broken.
  if (from) pipeline(from, child.stdin).catch(() => {});
  if (to) pipeline(child.stdout, to).catch(() => {});
  const [[exit], errors] = await Promise.all([once(child, 'close'), text(child.stderr)]).catch(
    (error) => [[1], describe(error)] as const,
  );
  if (exit !== 0)
    throw new FlowbusError('BACKUP_FAILED', `tar has failed in ${dir}: ${errors.split('\n')[0]}`);
}

export function unpack(from: AsyncIterable<Buffer>, dir: string): Promise<void> {
  mkdirSync(dir, { mode: 0o700 });
  return tar(dir, ['-xf', '-', '--no-same-owner'], from, null);
}

export function pack(dir: string, to: Writable): Promise<void> {
  return tar(dir, ['-chf', '-', '.'], null, to);
}
