/** Reads the CPU time, memory and limits of processes from /proc. Returns null outside Linux. */
import { readdirSync, readFileSync, readlinkSync, statSync } from 'node:fs';

/** Milliseconds per tick in /proc. The kernel keeps USER_HZ at 100, whatever its own tick is. */
const TICK = 10;

/**
 * Fields 14 to 17 of /proc/<pid>/stat in proc(5), counted from the field after the name. They hold the user and
 * system time of the process, and of its children that have ended.
 */
const TIMES = [11, 12, 13, 14];

const PAGE = 4096;
/** The unit of `blocks` in stat(2). */
const BLOCK = 512;

/** A process may end, or close a file, at any moment. */
function orNull<T>(look: () => T): T | null {
  try {
    return look();
  } catch {
    return null;
  }
}

function read(path: string): string | null {
  return orNull(() => readFileSync(path, 'utf8'));
}

export function childrenOf(pid: number): number[] | null {
  const children = read(`/proc/${pid}/task/${pid}/children`);
  return children === null ? null : (children.match(/\d+/g) ?? []).map(Number);
}

/** Sums a value over these processes and their descendants. A broker may start further shards at any time. */
function sum(pids: readonly number[], value: (pid: number) => number | null): number | null {
  let total = 0;
  for (const pid of pids) {
    const own = value(pid);
    const children = childrenOf(pid);
    if (own === null || children === null) return null;
    total += own;
    // A child may end between the two readings.
    for (const child of children) total += sum([child], value) ?? 0;
  }
  return total;
}

function cpuOfOne(pid: number): number | null {
  const stat = read(`/proc/${pid}/stat`);
  if (stat === null) return null;
  // The name may contain spaces and brackets.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return TIMES.reduce((ticks, field) => ticks + Number(fields[field]), 0) * TICK;
}

/** User and system time of these processes and their descendants so far (ms). It grows in steps of 10. */
export function cpuOf(pids: readonly number[]): number | null {
  return sum(pids, cpuOfOne);
}

function sizeIn(path: string, field: string): number | null {
  const line = new RegExp(`^${field}:\\s+(\\d+) kB$`, 'm').exec(read(path) ?? '');
  return line === null ? null : Number(line[1]) * 1024;
}

function rollupOf(pid: number, field: 'Pss' | 'Pss_Shmem'): number | null {
  return sizeIn(`/proc/${pid}/smaps_rollup`, field);
}

const IN_MEMORY = /^\/(memfd:|dev\/shm\/)/;

/** The memory behind the files without a disk that these processes have open, deleted files included. */
function sharedFilesOf(pids: readonly number[]): number {
  const bytesByInode = new Map<number, number>();
  for (const pid of pids) {
    for (const fd of orNull(() => readdirSync(`/proc/${pid}/fd`)) ?? []) {
      const path = `/proc/${pid}/fd/${fd}`;
      const stats = orNull(() => (IN_MEMORY.test(readlinkSync(path)) ? statSync(path) : null));
      if (stats !== null) bytesByInode.set(stats.ino, stats.blocks * BLOCK);
    }
  }
  return [...bytesByInode.values()].reduce((total, bytes) => total + bytes, 0);
}

function rssOfOne(pid: number): number | null {
  const pages = read(`/proc/${pid}/statm`)?.split(' ')[1];
  return pages === undefined ? null : Number(pages) * PAGE;
}

export interface Memory {
  bytes: number;
  /** `Pss` counts a shared page once. `RSS` counts it once for each process. */
  measure: 'Pss' | 'RSS';
}

/**
 * The memory of these processes and their descendants, without socket buffers. It includes all pages of their
 * shared memory. Both measures alone would miss the pages that no process has touched.
 */
export function memoryOf(pids: readonly number[]): Memory | null {
  const shared = sharedFilesOf(pids);
  const pss = sum(pids, (pid) => rollupOf(pid, 'Pss'));
  if (pss !== null) {
    const touched = sum(pids, (pid) => rollupOf(pid, 'Pss_Shmem')) ?? 0;
    return { bytes: pss + Math.max(0, shared - touched), measure: 'Pss' };
  }
  const rss = sum(pids, rssOfOne);
  return rss === null ? null : { bytes: rss + shared, measure: 'RSS' };
}

/** The memory of a process and its descendants that the system cannot take back: no mapped file, and no shared memory. */
export function privateMemoryOf(pid: number): number | null {
  // `smaps_rollup` would walk all pages of the mapped journal, and stall the process meanwhile.
  return sum([pid], (one) => sizeIn(`/proc/${one}/status`, 'RssAnon'));
}

/** How many files and sockets a child process may have open. */
export function openFilesLimit(): number | null {
  const soft = /^Max open files\s+(\d+|unlimited)/m.exec(read('/proc/self/limits') ?? '')?.[1];
  if (soft === undefined) return null;
  return soft === 'unlimited' ? Number.POSITIVE_INFINITY : Number(soft);
}
