/**
 * Checks once at startup whether shared memory works on this machine. Two processes map one file, and each
 * does a compare-and-swap on the other's value. The child goes first, so a crash in the library or the kernel
 * spares this process.
 */
import { spawn } from 'node:child_process';
import { closeSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { SHARED_MEMORY_DIR } from './folder.js';

/** The values that the two processes write into the first word, in this order. */
export const PROBE_START = 0x46420001;
export const PROBE_CHILD = 0x46420002;
const PROBE_PARENT = 0x46420003;
/** One page. */
export const PROBE_BYTES = 4096;

export interface ProbeOptions {
  /** Default: `SHARED_MEMORY_DIR`. */
  dir?: string;
  /**
   * Milliseconds for the child to start, map and swap. Default: 20,000. A starved machine can need over 5 s, and
   * a failed probe leaves the node without history and last values until its next start.
   */
  timeLimit?: number;
  /** The program that the child runs. Default: probe-child. */
  program?: string;
}

/** Whether segments can be used. If not, links use Unix sockets. Never rejects. */
export async function probeSharedMemory(options: ProbeOptions = {}): Promise<boolean> {
  const { dir = SHARED_MEMORY_DIR, timeLimit = 20_000 } = options;
  const program = options.program ?? fileURLToPath(new URL('./probe-child.js', import.meta.url));
  const path = join(dir, `flowbus-probe-${process.pid}-${Date.now().toString(36)}`);
  try {
    const first = new Int32Array(PROBE_BYTES >> 2);
    first[0] = PROBE_START;
    writeFileSync(path, new Uint8Array(first.buffer), { flag: 'wx', mode: 0o600 });
    if (!(await childSwaps(program, path, timeLimit))) return false;
    const words = await mapProbe(path);
    if (Atomics.compareExchange(words, 0, PROBE_CHILD, PROBE_PARENT) !== PROBE_CHILD) return false;
    return readFileSync(path).readInt32LE(0) === PROBE_PARENT;
  } catch {
    return false;
  } finally {
    rmSync(path, { force: true });
  }
}

async function mapProbe(path: string): Promise<Int32Array> {
  const { mapFile } = await import('./mmap.js');
  const fd = openSync(path, 'r+');
  try {
    return new Int32Array(mapFile(fd, PROBE_BYTES));
  } finally {
    closeSync(fd);
  }
}

function childSwaps(program: string, path: string, timeLimit: number): Promise<boolean> {
  return new Promise((resolve) => {
    const child = spawn(process.execPath, [program, path], {
      stdio: 'ignore',
      timeout: timeLimit,
      killSignal: 'SIGKILL',
    });
    child.on('error', () => resolve(false));
    child.on('exit', (code) => resolve(code === 0));
  });
}
