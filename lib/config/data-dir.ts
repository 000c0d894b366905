import {
  accessSync,
  constants,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { FlowbusError } from '../errors.js';
import { flushSync } from '../flush.js';
import { nodeName } from './kinds.js';

function reasonOf(error: unknown): string {
  switch ((error as NodeJS.ErrnoException).code) {
    case 'EACCES':
    case 'EPERM':
      return 'this user may not write there';
    case 'EROFS':
      return 'the file system is read-only';
    case 'ENOTDIR':
    case 'EEXIST':
      return 'a part of the path is a file';
    case 'ENOENT':
      return 'no directory can be made there';
    case 'ENOSPC':
      return 'the disk is full';
    default:
      return error instanceof Error ? error.message : String(error);
  }
}

/** Creates one level at a time, because each new name needs a flush of its parent. */
function makeDirectory(path: string): void {
  const missing: string[] = [];
  for (let at = path; !existsSync(at); at = dirname(at)) missing.push(at);
  for (const at of missing.reverse()) {
    mkdirSync(at, { mode: 0o700 });
    flushSync(dirname(at));
  }
}

/** The deepest path that flowbus creates has three levels: slot-0/dead-letters/0000000001.journal. */
const DEPTH = 3;
const { R_OK, W_OK } = constants;

/**
 * The access that the broker needs to an entry of the data directory, and to everything below it. Returns
 * null for foreign entries such as lost+found, which may belong to anybody.
 */
function rightsFor(name: string): number | null {
  if (/^(?:format|lock|resharding|revocations\.json(?:\.new)?|slot-\d+)$/.test(name)) return R_OK | W_OK;
  // An operator may have made the key and the name read-only.
  return /^(?:disk|node|mesh|mailboxes)$/.test(name) ? R_OK : null;
}

/** Returns the first file in or below `directory` that this process may not use, or null. */
function deniedFile(directory: string, depth = 1, inherited: number | null = null): string | null {
  for (const entry of readdirSync(directory, { withFileTypes: true })) {
    const rights = inherited ?? rightsFor(entry.name);
    if (rights === null) continue;
    const path = join(directory, entry.name);
    try {
      accessSync(path, rights);
    } catch (error) {
      // Another broker that runs here may just have removed it.
      if ((error as NodeJS.ErrnoException).code === 'EACCES') return path;
    }
    const below = entry.isDirectory() && depth < DEPTH ? deniedFile(path, depth + 1, rights) : null;
    if (below !== null) return below;
  }
  return null;
}

/** Explains how to regain access. A single start with sudo leaves files that belong to root. */
function ownerProblem(dataDir: string, file: string): string {
  const { uid } = statSync(file);
  const user = process.getuid?.();
  if (uid === user) return `this user may not use ${file}; run: chmod -R u+rwX ${JSON.stringify(dataDir)}`;
  const owner = uid === 0 ? 'root' : `user ${uid}`;
  return `${file} belongs to ${owner}; run: sudo chown -R ${user}:${process.getgid?.()} ${JSON.stringify(dataDir)}`;
}

/**
 * Creates the data directory if it is missing, readable by its owner only, and makes sure that this process can
 * write in it. Returns its absolute path.
 * @throws FlowbusError DATA_DIR_UNWRITABLE
 */
export function prepareDataDir(dataDir: string): string {
  const path = resolve(dataDir);
  try {
    makeDirectory(path);
    if (!statSync(path).isDirectory()) throw Object.assign(new Error('not a directory'), { code: 'ENOTDIR' });
    accessSync(path, R_OK | W_OK | constants.X_OK);
    const denied = deniedFile(path);
    if (denied !== null) throw new Error(ownerProblem(path, denied));
  } catch (cause) {
    const isDenied = (cause as NodeJS.ErrnoException).code === 'EACCES' && existsSync(path);
    const reason = isDenied ? ownerProblem(path, path) : reasonOf(cause);
    throw new FlowbusError('DATA_DIR_UNWRITABLE', `data directory ${JSON.stringify(path)}: ${reason}`, {
      cause,
    });
  }
  return path;
}

const NAME_FILE = 'node';

/**
 * Returns the node name stored in the data directory. On the first start it stores `name`, so that other
 * nodes see the same name after every restart.
 * @throws FlowbusError BAD_CONFIG when the file holds no valid name
 */
export function keepNodeName(dataDir: string, name: string): string {
  const path = join(dataDir, NAME_FILE);
  try {
    writeFileSync(path, `${name}\n`, { flag: 'wx', mode: 0o600 });
    return name;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
  }
  const { schema, allowed } = nodeName();
  const kept = schema.safeParse(readFileSync(path, 'utf8').trim());
  if (kept.success) return kept.data;
  throw new FlowbusError(
    'BAD_CONFIG',
    `${path}: must be ${allowed}; or remove it, and name the node (--node)`,
  );
}
