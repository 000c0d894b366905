/**
 * Lets only one broker at a time use a data directory, and only if it can read the format. The kernel's lock
 * on the file `format` decides.
 *
 * Some file systems have no such lock. So every broker also names its process in the file `lock`, and respects a
 * broker that it finds there. The file stays when the broker ends, because a full disk would have no room for a new one.
 */
import {
  closeSync,
  constants,
  existsSync,
  fsyncSync,
  openSync,
  readFileSync,
  statSync,
  writeSync,
} from 'node:fs';
import { join } from 'node:path';
import { FlowbusError } from '../../../lib/errors.js';
import { hold, letGo } from '../../base/memory/hold.js';
import { isDead, type Owner, thisProcess } from '../../base/memory/owner.js';
import { removeInventory } from './inventory.js';

export const FORMAT_FILE = 'format';
/** Stands in place of the format while a backup or a restore writes the directory. */
export const UNFINISHED = 'unfinished';
/** This release reads all formats up to its own. Each start marks the directory with it, so older releases refuse to open it. */
const FORMAT = 6;
const LOCK_FILE = 'lock';
const NOBODY = 'nobody';
/** Every text is padded to this size, so that it overwrites a longer one. JSON allows the white space. */
const TEXT_BYTES = 256;
/** Release 0.1.0 keeps no inventory, and writes no tab. So `lock` shows whether that release ran last. */
const TEXT_END = '\t\n';
/** A lock file without a name may be in the middle of a write, unless it is older than this (ms). */
const WRITE_GRACE = 10_000;

/** The contents of the file `lock`. */
export interface LockOwner extends Owner {
  /** The process holds the kernel's lock on `format` for as long as it lives. */
  holds?: boolean;
}

export class DataDirLock {
  readonly #dataDir: string;
  /** The text written to the file `lock`. Null if the disk was full. */
  readonly #name: string | null;

  /** Throws DATA_DIR_IN_USE, DATA_DIR_TOO_NEW, DATA_DIR_UNWRITABLE, BACKUP_INCOMPLETE. */
  constructor(dataDir: string) {
    this.#dataDir = dataDir;
    const format = join(dataDir, FORMAT_FILE);
    const holds = write(format, '') ? hold(format) : null;
    if (holds === false) throw inUse(dataDir, ownerIn(dataDir));
    try {
      const stored = readFormat(dataDir);
      checkOwner(dataDir, holds === true);
      if (!isInventoryCurrent(dataDir)) removeInventory(dataDir);
      if (Number(stored) !== FORMAT && !write(format, String(FORMAT), true))
        throw new FlowbusError('DATA_DIR_UNWRITABLE', `The disk of ${dataDir} is full. Free some space.`);
      const name = JSON.stringify({ ...thisProcess(), holds: holds === true } satisfies LockOwner);
      this.#name = write(join(dataDir, LOCK_FILE), name) ? name : null;
    } catch (error) {
      letGo(format);
      throw error;
    }
  }

  /**
   * Call this a moment later. Throws DATA_DIR_IN_USE if a broker without the kernel's lock started at the
   * same time.
   */
  check(): void {
    if (this.#name === null || textOf(join(this.#dataDir, LOCK_FILE)) === this.#name) return;
    throw inUse(this.#dataDir, ownerIn(this.#dataDir));
  }

  release(): void {
    const path = join(this.#dataDir, LOCK_FILE);
    if (this.#name !== null && textOf(path) === this.#name) write(path, NOBODY);
    letGo(join(this.#dataDir, FORMAT_FILE));
  }
}

/** False if release 0.1.0, which opens the formats 1 and 2, may have changed the journals behind the inventory. */
export function isInventoryCurrent(dataDir: string): boolean {
  if (Number(textOf(join(dataDir, FORMAT_FILE))) > 2) return true;
  const path = join(dataDir, LOCK_FILE);
  return existsSync(path) && readFileSync(path, 'utf8').endsWith(TEXT_END);
}

/** Whether a broker may be running in the directory. One in another container counts as running. */
export function isInUse(dataDir: string): boolean {
  const owner = ownerIn(dataDir);
  return owner?.pid !== undefined && !isDead(owner);
}

/** Leaves a new directory as this release leaves one when it stops. */
export function markUnlocked(dataDir: string): void {
  write(join(dataDir, LOCK_FILE), NOBODY, true);
}

/** Empty if the directory has no format yet. Throws DATA_DIR_TOO_NEW, BACKUP_INCOMPLETE. */
export function readFormat(dataDir: string): string {
  const path = join(dataDir, FORMAT_FILE);
  // A loss of power can leave a new file full of zeros.
  const text = textOf(path)?.replaceAll('\0', '') ?? '';
  if (text === UNFINISHED)
    throw new FlowbusError(
      'BACKUP_INCOMPLETE',
      `the backup or restore that wrote ${dataDir} has not finished`,
    );
  if (!/^\d*$/.test(text) || Number(text) > FORMAT)
    throw new FlowbusError(
      'DATA_DIR_TOO_NEW',
      `${dataDir} has format ${text.slice(0, 20)}, and this release of flowbus reads the formats 1 to ${FORMAT}. Start the release that wrote it, or a later one.`,
    );
  return text;
}

/**
 * Throws if the process named in the file `lock` may be alive. `holds`: this process has the kernel's lock.
 */
function checkOwner(dataDir: string, holds: boolean): void {
  const path = join(dataDir, LOCK_FILE);
  const text = textOf(path);
  if (text === null || text === NOBODY) return;
  const owner = ownerIn(dataDir);
  if (holds && owner?.holds === true) return;
  const isStale = owner === null ? Date.now() - statSync(path).mtimeMs > WRITE_GRACE : isDead(owner);
  if (isStale) return;
  const isElsewhere = owner !== null && owner.namespace !== thisProcess().namespace;
  // Only the kernel's lock could tell whether a broker still runs there.
  const advice = isElsewhere
    ? ` It runs in another container, or was killed there: if you are sure that it has ended, remove ${path}.`
    : '';
  throw inUse(dataDir, owner, advice);
}

function inUse(dataDir: string, owner: LockOwner | null, advice = ''): FlowbusError {
  const who = owner === null ? 'Another broker' : `Another broker (process ${owner.pid})`;
  return new FlowbusError('DATA_DIR_IN_USE', `${who} keeps its journals in ${dataDir}.${advice}`);
}

/** Returns null if the file is missing or holds no readable name. */
export function ownerIn(dataDir: string): LockOwner | null {
  try {
    return JSON.parse(textOf(join(dataDir, LOCK_FILE)) ?? '') as LockOwner;
  } catch {
    return null;
  }
}

/** Returns null if the file is missing. */
function textOf(path: string): string | null {
  try {
    return readFileSync(path, 'utf8').trim();
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return null;
    throw error;
  }
}

/**
 * Overwrites the file in place, which works on a full disk, or creates it. Returns false if there is no room.
 */
function write(path: string, text: string, flushes = false): boolean {
  let fd = -1;
  try {
    fd = openSync(path, constants.O_RDWR | constants.O_CREAT, 0o600);
    if (text !== '') writeSync(fd, text.padEnd(TEXT_BYTES - TEXT_END.length).concat(TEXT_END), 0);
    if (flushes) fsyncSync(fd);
    return true;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error;
    return false;
  } finally {
    if (fd >= 0) closeSync(fd);
  }
}
