/**
 * The private directory for the Unix sockets of one run of the primary. Its name is short, because a socket's
 * path is limited to 107 bytes. A file in it names the owner, so the next start can clean up after a killed
 * primary.
 */
import { randomUUID } from 'node:crypto';
import {
  existsSync,
  lstatSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  type Stats,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { FlowbusError } from '../../../lib/errors.js';
import { SHARED_MEMORY_DIR } from '../../base/memory/folder.js';
import { hasEnded, hold, letGo } from '../../base/memory/hold.js';
import { type Owner, thisProcess } from '../../base/memory/owner.js';

const PREFIX = 'flowbus-run-';
const NAME = /^flowbus-run-[A-Za-z0-9]{6}$/;
export const OWNER_FILE = 'owner.json';
/** The 107 bytes of a socket's path, minus room for the names of the directory and the socket. */
const MAX_BASE = 107 - 64;
/** A directory without an owner file counts as being created until it is this old (ms). */
const MAKING_GRACE = 60_000;

/** Reads the owner file. `isHeld` says that the owner holds that file while it runs (shards/base/memory/hold.ts). */
function readOwner(directory: string): { owner: Owner; isHeld: boolean } | null {
  try {
    const { pid, start, namespace, isHeld } = JSON.parse(
      readFileSync(join(directory, OWNER_FILE), 'utf8'),
    ) as Partial<Owner & { isHeld: boolean }>;
    if (pid === undefined || !Number.isInteger(pid) || pid <= 0) return null;
    return { owner: { pid, start: Number(start), namespace: Number(namespace) }, isHeld: isHeld === true };
  } catch {
    return null;
  }
}

function isStale(directory: string, stat: Stats): boolean {
  const found = readOwner(directory);
  if (found === null) return Date.now() - stat.mtimeMs > MAKING_GRACE;
  return hasEnded(found.owner, join(directory, OWNER_FILE), found.isHeld);
}

/** Writes a real file, because a full file system passes a check of permissions. */
function isWritable(directory: string): boolean {
  const path = join(directory, `.${PREFIX}probe-${randomUUID()}`);
  try {
    writeFileSync(path, 'probe', { flag: 'wx' });
    return true;
  } catch {
    return false;
  } finally {
    if (existsSync(path)) rmSync(path);
  }
}

/** A container with a read-only root file system can still write to its shared memory. Throws BAD_CONFIG. */
function baseDirectory(): string {
  const places = [...new Set([tmpdir(), '/tmp', SHARED_MEMORY_DIR])];
  const base = places.find((place) => Buffer.byteLength(place) <= MAX_BASE && isWritable(place));
  if (base !== undefined) return base;
  throw new FlowbusError(
    'BAD_CONFIG',
    `the workers need a directory for their sockets, and ${places.join(', ')} cannot be written; set TMPDIR to one that can, with a path of at most ${MAX_BASE} bytes`,
  );
}

/** Creates the directory with mode 0700, and records this process as its owner. */
export function createSocketsDir(base = baseDirectory()): string {
  const directory = mkdtempSync(join(base, PREFIX));
  recordOwner(directory);
  return directory;
}

export function recordOwner(directory: string): void {
  const path = join(directory, OWNER_FILE);
  letGo(path);
  writeFileSync(path, '', { mode: 0o600 });
  const isHeld = hold(path) === true;
  writeFileSync(path, JSON.stringify({ ...thisProcess(), isHeld }));
}

export function removeSocketsDir(directory: string): void {
  letGo(join(directory, OWNER_FILE));
  rmSync(directory, { recursive: true, force: true });
}

/** Removes the directories of this user's dead primaries from `base`, and returns their paths. */
export function removeStaleSocketsDirs(base = baseDirectory()): string[] {
  const removed: string[] = [];
  for (const name of readdirSync(base)) {
    if (!NAME.test(name)) continue;
    const directory = join(base, name);
    try {
      const stat = lstatSync(directory);
      if (!stat.isDirectory() || stat.uid !== process.getuid?.() || !isStale(directory, stat)) continue;
      removeSocketsDir(directory);
      removed.push(directory);
    } catch {
      // Another starting primary has removed it first.
    }
  }
  return removed;
}
