/** Records the files that simulated nodes hold open. Only Linux could tell the path of a descriptor afterwards. */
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
syncBuiltinESMExports();

export function pathOf(fd: number): string {
  const path = paths.get(fd);
  if (path === undefined) throw new Error(`No simulated node has opened descriptor ${fd} with openSync.`);
  return path;
}

/** The system would close the files of a killed process. A simulated process leaves them open. */
export function closeFiles(dataDir: string): void {
  for (const [fd, path] of paths) if (path.startsWith(dataDir)) fs.closeSync(fd);
}
