/**
 * Records the files that simulated nodes hold open, and passes their flushes to the simulated disks. Only Linux could
 * tell the path of a descriptor afterwards.
 */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';

/** The name of each run's data folder begins with this. */
export const DATA_PREFIX = 'flowbus-simulation-';

const paths = new Map<number, string>();
const { openSync, closeSync, close } = fs;

fs.openSync = (path, ...options) => {
  const fd = openSync(path, ...options);
  if (typeof path === 'string' && path.includes(DATA_PREFIX)) paths.set(fd, path);
  return fd;
};
fs.closeSync = (fd) => {
  paths.delete(fd);
  closeSync(fd);
};
fs.close = ((fd, done) => {
  paths.delete(fd);
  close(fd, done);
}) as typeof close;

type Flush = (fd: number, done?: (error: Error | null) => void) => void;

/** By data directory. */
const disks = new Map<string, Flush>();

for (const name of ['fsync', 'fdatasync', 'fsyncSync', 'fdatasyncSync'] as const) {
  const real = fs[name] as Flush;
  const flush: Flush = (fd, done) => {
    const path = `${paths.get(fd)}/`;
    ([...disks].find(([dir]) => path.startsWith(`${dir}/`))?.[1] ?? real)(fd, done);
  };
  Object.assign(fs, { [name]: flush });
}

/** By data directory: its free bytes. Those of the real disk would make a run depend on other programs. */
const freeBytes = new Map<string, () => number>();
const { statfsSync } = fs;

fs.statfsSync = ((path: string) => {
  const stats = statfsSync(path);
  const free = [...freeBytes].find(([dir]) => `${path}/`.startsWith(`${dir}/`))?.[1];
  return free === undefined ? stats : Object.assign(stats, { bavail: Math.floor(free() / stats.frsize) });
}) as typeof statfsSync;
syncBuiltinESMExports();

export function setFreeBytesIn(dataDir: string, free: () => number): void {
  freeBytes.set(dataDir, free);
}

export function onFlushesIn(dataDir: string, flush: Flush): void {
  disks.set(dataDir, flush);
}

export function pathOf(fd: number): string {
  const path = paths.get(fd);
  if (path === undefined) throw new Error(`No simulated node has opened descriptor ${fd} with openSync.`);
  return path;
}

/** The system would close the files of a killed process. A simulated process leaves them open. */
export function closeFiles(dataDir: string): void {
  for (const [fd, path] of paths) if (path.startsWith(dataDir)) fs.closeSync(fd);
  for (const byDir of [disks, freeBytes])
    for (const dir of byDir.keys()) if (dir.startsWith(dataDir)) byDir.delete(dir);
}
