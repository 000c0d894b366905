/**
 * A journal file that is mapped into memory, read-only. The system decides which of its pages stay in memory.
 *
 * Any code may hold a view of a mapping, and reading unmapped memory kills the process. So a mapping ends only when V8
 * has collected its buffer. A read beyond the end of a shortened file kills the process too, with SIGBUS. The next
 * process reads the file with system calls first, and uses only the bytes that it has verified.
 */
import { closeSync, fstatSync, openSync } from 'node:fs';
import { createRequire } from 'node:module';
import type * as Koffi from 'koffi';
import { linuxCall } from '../../../lib/libc.js';

const PROT_READ = 1;
const MAP_SHARED = 1;
const MAP_FAILED = 0xffff_ffff_ffff_ffffn;
const MADV_DONTNEED = 4;

type Calls = NonNullable<ReturnType<typeof loadCalls>>;

function loadCalls() {
  const mmap = linuxCall(
    'void *mmap(void *addr, size_t length, int prot, int flags, int fd, int64_t offset)',
  );
  return (
    mmap && {
      mmap,
      munmap: linuxCall('int munmap(uintptr_t addr, size_t length)')!,
      madvise: linuxCall('int madvise(uintptr_t addr, size_t length, int advice)')!,
      mincore: linuxCall('int mincore(uintptr_t addr, size_t length, uint8_t *pages)')!,
      pageSize: linuxCall('int getpagesize()')!() as number,
      view: (createRequire(import.meta.url)('koffi') as typeof Koffi).view,
    }
  );
}

/** Undefined until the first file is mapped. Most journals never need that. */
let calls: Calls | null | undefined;
/** One byte for each page of the largest message. */
const pages = new Uint8Array(256);
const byMemory = new WeakMap<ArrayBufferLike, MappedFile>();
const unmapping = new FinalizationRegistry<MappedFile>((file) => file.unmap());

export class MappedFile {
  readonly path: string;
  /** Until this is false, a deleted file keeps its space on the disk. */
  isMapped = true;
  readonly #address: number;
  readonly #size: number;

  private constructor(path: string, address: number, size: number) {
    this.path = path;
    this.#address = address;
    this.#size = size;
  }

  /** Returns the bytes of the file, or null if it cannot be mapped. */
  static map(path: string): Buffer | null {
    if (calls === undefined) calls = loadCalls();
    if (calls === null) return null;
    let fd = -1;
    try {
      fd = openSync(path, 'r');
      const { size } = fstatSync(fd);
      const address: bigint | null = calls.mmap(null, size, PROT_READ, MAP_SHARED, fd, 0);
      if (address === null || address === MAP_FAILED) return null;
      const memory = calls.view(address, size);
      const file = new MappedFile(path, Number(address), size);
      byMemory.set(memory, file);
      unmapping.register(memory, file);
      return Buffer.from(memory);
    } catch {
      return null;
    } finally {
      if (fd >= 0) closeSync(fd);
    }
  }

  /** The file that `bytes` is a view of, if any. The view begins at `bytes.byteOffset` in the file. */
  static of(bytes: Uint8Array): MappedFile | undefined {
    return byMemory.get(bytes.buffer);
  }

  /** Whether the bytes `[start, end)` of the file can be read without waiting for the disk. */
  isCached(start: number, end: number): boolean {
    const { mincore, pageSize } = calls!;
    const first = start - (start % pageSize);
    const count = Math.min(pages.length, Math.ceil((end - first) / pageSize));
    if (mincore(this.#address + first, count * pageSize, pages) !== 0) return true;
    for (let i = 0; i < count; i++) if ((pages[i] & 1) === 0) return false;
    return true;
  }

  /** Leaves the pages to the system's cache. They no longer count as resident memory of this process. */
  release(): void {
    if (this.isMapped) calls!.madvise(this.#address, this.#size, MADV_DONTNEED);
  }

  /** Only for a mapping whose buffer was collected. Freeing the blocks of a deleted file is slow, so a thread does it. */
  unmap(): void {
    this.isMapped = false;
    try {
      calls!.munmap.async(this.#address, this.#size, () => {});
    } catch {
      // koffi allows only so many calls in threads at a time.
      calls!.munmap(this.#address, this.#size);
    }
  }
}
