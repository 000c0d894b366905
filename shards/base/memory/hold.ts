/**
 * File locks that the kernel frees when their process ends in any way (flock(2), on Linux and macOS). They
 * also tell apart processes in different containers, which may have the same id.
 */
import { closeSync, openSync } from 'node:fs';
import { loadKoffi } from '../../../lib/libc.js';

const LOCK_EXCLUSIVE = 2;
const LOCK_AT_ONCE = 4;

/** The descriptors of the files that this process has locked, by path. */
const held = new Map<string, number>();
let flock: ((fd: number) => boolean | null) | undefined;

/** Loads flock. The result returns whether `fd` got the lock, or null where such locks are not supported. */
function load(): (fd: number) => boolean | null {
  if (process.platform === 'win32') return () => null;
  try {
    const koffi = loadKoffi();
    const call = koffi.load(null).func('int flock(int fd, int operation)');
    return (fd) => {
      if (call(fd, LOCK_EXCLUSIVE | LOCK_AT_ONCE) === 0) return true;
      return koffi.errno() === koffi.os.errno.EAGAIN ? false : null;
    };
  } catch {
    return () => null;
  }
}

/**
 * Locks a file until `letGo` or the end of this process. False: another process has it. Null: not supported.
 */
export function hold(path: string): boolean | null {
  flock ??= load();
  const fd = openSync(path, 'r+');
  const isLocked = flock(fd);
  if (isLocked) held.set(path, fd);
  else closeSync(fd);
  return isLocked;
}

export function letGo(path: string): void {
  const fd = held.get(path);
  if (fd === undefined) return;
  held.delete(path);
  closeSync(fd);
}
