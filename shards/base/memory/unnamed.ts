/**
 * Files and pipes without a name. The kernel frees each with the last process that has it open, however that
 * process ends. A child gets one only if its `stdio` lists the descriptor.
 */
import { randomUUID } from 'node:crypto';
import { openSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { getSystemErrorMessage } from 'node:util';
import { usableMemory } from '../../../lib/config/cgroup.js';
import { freeBytesIn } from '../../../lib/config/disk.js';
import { FlowbusError } from '../../../lib/errors.js';
import { loadKoffi } from '../../../lib/libc.js';

/** Other systems have no files in memory, and use the temporary folder. */
const IS_LINUX = process.platform === 'linux';

const MFD_CLOEXEC = 1;
const F_SETFD = 2;
const FD_CLOEXEC = 1;
const PROT_READ_WRITE = 3;
const MAP_SHARED = 1;

export type Pipe = readonly [read: number, write: number];

/** Calls a C function that fails with -1. */
function call(signature: string, ...args: unknown[]): number {
  const koffi = loadKoffi();
  const func = koffi.load(null).func(signature);
  const result: number = func(...args);
  if (result !== -1) return result;
  const reason = getSystemErrorMessage(-koffi.errno());
  throw new FlowbusError(
    'UNSUPPORTED_SYSTEM',
    `The system has refused the call ${func.info.name} (${reason}). Allow it, or raise the limit that it has met.`,
  );
}

/** Opens an empty file. Linux shows `label` in /proc. */
export function openUnnamedFile(label: string): number {
  const name = `flowbus-${label}`;
  if (IS_LINUX) return call('int memfd_create(const char *name, unsigned int flags)', name, MFD_CLOEXEC);
  const path = join(tmpdir(), `${name}-${randomUUID()}`);
  const fd = openSync(path, 'wx+', 0o600);
  rmSync(path);
  return fd;
}

/** The bytes that such files can still take. They count towards a container's memory limit. */
export function roomForUnnamedFiles(): number {
  return IS_LINUX ? usableMemory() : Math.min(usableMemory(), freeBytesIn(tmpdir()));
}

export function openPipe(): Pipe {
  const ends = new Int32Array(2);
  // macOS has no pipe2, which would set the flag itself.
  call('int pipe(int *ends)', ends);
  for (const fd of ends) call('int fcntl(int fd, int command, ...)', fd, F_SETFD, 'int', FD_CLOEXEC);
  return [ends[0], ends[1]];
}

/**
 * Maps the first `length` bytes of a file, shared and writable. A mapping is never undone: an ArrayBuffer over
 * unmapped memory kills the process at the next access, and there is no way to find all its users.
 */
export function mapFile(fd: number, length: number): ArrayBuffer {
  const signature = 'intptr_t mmap(void *at, size_t length, int access, int flags, int fd, int64_t offset)';
  const address = call(signature, null, length, PROT_READ_WRITE, MAP_SHARED, fd, 0);
  return loadKoffi().view(BigInt(address), length);
}
