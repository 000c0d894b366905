/**
 * Returns the memory of a buffer to the system. An idle process collects no garbage, and `malloc` would keep
 * the freed pages anyway.
 */
import { linuxCall } from '../../../lib/libc.js';

const MADV_DONTNEED = 4;

const madvise = linuxCall('int madvise(uintptr_t address, size_t length, int advice)');
/** `memset` returns its first argument, which reveals the address of a buffer. */
const memset = linuxCall('uintptr_t memset(void *bytes, int value, size_t length)');
const pageSize: number = linuxCall('int getpagesize()')?.() ?? 0;

/** The pages that lie wholly within `bytes` read as zeros afterwards. Outside Linux nothing happens. */
export function releasePages(bytes: Buffer): void {
  if (madvise === null || memset === null || bytes.length < pageSize) return;
  const address: number | bigint = memset(bytes, 0, 0);
  if (typeof address !== 'number') return;
  const start = Math.ceil(address / pageSize) * pageSize;
  const end = Math.floor((address + bytes.length) / pageSize) * pageSize;
  if (end > start) madvise(start, end - start, MADV_DONTNEED);
}
