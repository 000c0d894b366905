/**
 * Makes files outlast a power cut. A new file needs two flushes: its own for the bytes, and its directory's for the name.
 * A process that serves agents must not wait for the disk, so `flushSync` is for starts, stops and threads.
 */
import { closeSync, fsync, fsyncSync, openSync, renameSync, writeFileSync } from 'node:fs';
import { rename, writeFile } from 'node:fs/promises';
import { dirname } from 'node:path';

/** Some network file systems cannot flush a directory. */
const isUnsupported = (error: unknown): boolean => (error as NodeJS.ErrnoException).code === 'EINVAL';

/** Flushes a file, or the names in a directory. */
export function flush(path: string): Promise<void> {
  return new Promise((resolve, reject) => {
    const fd = openSync(path, 'r');
    fsync(fd, (error) => {
      closeSync(fd);
      if (error === null || isUnsupported(error)) resolve();
      else reject(error);
    });
  });
}

export function flushSync(path: string): void {
  const fd = openSync(path, 'r');
  try {
    fsyncSync(fd);
  } catch (error) {
    if (!isUnsupported(error)) throw error;
  } finally {
    closeSync(fd);
  }
}

export function draftOf(path: string): string {
  return `${path}.new`;
}

/** After a power cut, the file has either its old bytes or those of its draft. */
export async function replaceByDraft(path: string): Promise<void> {
  await flush(draftOf(path));
  renameSync(draftOf(path), path);
  await flush(dirname(path));
}

/** Two calls for one path must not overlap. */
export async function replaceFile(path: string, data: string | Uint8Array): Promise<void> {
  writeFileSync(draftOf(path), data, { mode: 0o600 });
  await replaceByDraft(path);
}

/** Like `replaceFile`, but threads make all calls. So a disk that hangs does not stop the process. */
export async function replaceFileInThread(path: string, data: string): Promise<void> {
  await writeFile(draftOf(path), data, { mode: 0o600, flush: true });
  await rename(draftOf(path), path);
  await flush(dirname(path));
}

/** Like `replaceFile` for one path, but calls may overlap. Of the calls that wait, only the last is written. */
export function replacerOf(path: string): (data: string | Uint8Array) => Promise<void> {
  let latest: string | Uint8Array;
  let last = Promise.resolve();
  let isQueued = false;
  const write = (): Promise<void> => {
    isQueued = false;
    return replaceFile(path, latest);
  };
  return (data) => {
    latest = data;
    if (!isQueued) last = last.then(write, write);
    isQueued = true;
    return last;
  };
}
