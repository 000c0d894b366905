/** The limits of a container. A limit may come from any ancestor of its cgroup, and the page cache counts as free memory. */
import { existsSync, readFileSync } from 'node:fs';
import { availableParallelism, freemem, totalmem } from 'node:os';
import { dirname, join } from 'node:path';

/** The text of a file; '' when there is none, as outside Linux. */
export type ReadFile = (path: string) => string;

const ROOT = '/sys/fs/cgroup';

/** A missing file is usual here, and its exception would cost more than reading a file. */
function readOrEmpty(path: string): string {
  try {
    return existsSync(path) ? readFileSync(path, 'utf8') : '';
  } catch {
    return '';
  }
}

/** Reads a file of one cgroup. `older` is the file's name in version 1. */
type ReadGroup = (name: string, older?: string) => string;

/**
 * A reader for each of this process's cgroups and their ancestors, in version 2 and for `controller` in version 1.
 * Any of them may set the limit.
 */
function groupsOf(controller: string, read: ReadFile): ReadGroup[] {
  const groups: ReadGroup[] = [];
  for (const [, controllers, path] of read('/proc/self/cgroup').matchAll(/^\d+:([^:]*):(\/.*)$/gm)) {
    const isOlder = controllers !== '';
    if (isOlder && !controllers.split(',').includes(controller)) continue;
    for (let at = path; ; at = dirname(at)) {
      const folder = join(ROOT, isOlder ? controller : '', at);
      groups.push((name, older = name) => read(join(folder, isOlder ? older : name)).trim());
      if (at === '/') break;
    }
  }
  return groups;
}

/** The CPU quota of each group that has one, in cores and rounded up. */
function quotasOf(read: ReadFile): number[] {
  const quotas = groupsOf('cpu', read).map((readGroup) => {
    // Version 2 has both numbers in one file.
    const limit = readGroup('cpu.max', 'cpu.cfs_quota_us');
    const [quota, period = readGroup('cpu.cfs_period_us')] = limit.split(' ');
    return Math.ceil(Number(quota) / Number(period));
  });
  // "max" and -1 stand for no limit.
  return quotas.filter((quota) => quota > 0);
}

export function hasCpuQuota(read: ReadFile = readOrEmpty): boolean {
  return quotasOf(read).length > 0;
}

/** The cores that this process can keep busy, rounded up. */
export function usableCores(read: ReadFile = readOrEmpty, cores: number = availableParallelism()): number {
  return Math.min(cores, ...quotasOf(read));
}

/**
 * A group's memory limit (bytes). Above `memory.high` the kernel kills nothing, but slows the processes almost to a halt.
 * Without a limit, version 2 says "max", and version 1 has a number near 2 ** 63.
 */
function memoryLimitOf(readGroup: ReadGroup): number {
  const texts = [readGroup('memory.max', 'memory.limit_in_bytes'), readGroup('memory.high')];
  return Math.min(...texts.map(Number).filter((limit) => Number.isSafeInteger(limit) && limit > 0));
}

/** macOS counts its caches as used, so a Mac with gigabytes to spare may report 100 MiB. */
function freeMemory(): number {
  return process.platform === 'darwin' ? totalmem() : freemem();
}

/**
 * Bytes that this process can still take. The page cache counts as free: the kernel drops it before it kills.
 * The primary calls this every second, so it reads the use only of groups that have a limit.
 */
export function usableMemory(read: ReadFile = readOrEmpty, free: number = freeMemory()): number {
  const rooms = groupsOf('memory', read).flatMap((readGroup) => {
    const limit = memoryLimitOf(readGroup);
    if (limit === Number.POSITIVE_INFINITY) return [];
    const room = limit - Number.parseInt(readGroup('memory.current', 'memory.usage_in_bytes'), 10);
    if (Number.isNaN(room)) return [];
    const stat = readGroup('memory.stat');
    // Version 1 has each figure twice. The later one includes the groups below.
    const cached = (name: string): number =>
      Number([...stat.matchAll(new RegExp(`^(?:total_)?${name} (\\d+)`, 'gm'))].at(-1)?.[1] ?? 0);
    return Math.max(0, room + cached('active_file') + cached('inactive_file'));
  });
  return Math.min(free, ...rooms);
}

export interface MemoryLimit {
  readonly bytes: number;
  readonly source: 'setting' | 'container' | 'machine';
}

/** The least of the `setting`, the limit of the container and the memory of the machine. */
export function memoryLimit(
  setting: number = Number.POSITIVE_INFINITY,
  read: ReadFile = readOrEmpty,
  machine: number = totalmem(),
): MemoryLimit {
  const container = Math.min(...groupsOf('memory', read).map(memoryLimitOf));
  const bytes = Math.min(setting, container, machine);
  return { bytes, source: bytes === machine ? 'machine' : bytes === container ? 'container' : 'setting' };
}
