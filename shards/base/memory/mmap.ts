/**
 * Maps files into memory with libc's `mmap`, called through koffi. Load this module only with `import()`:
 * koffi may be missing where no segment is used.
 *
 * A mapping is never undone. An ArrayBuffer over unmapped memory kills the process at the next access, and
 * there is no way to find all its users.
 */
import koffi from 'koffi';

const PROT_READ_WRITE = 3;
const MAP_SHARED = 1;
/** (void *) -1 */
const MAP_FAILED = 0xffff_ffff_ffff_ffffn;

const libc = koffi.load(null);
const mmap = libc.func('void *mmap(void *addr, size_t length, int prot, int flags, int fd, int64_t offset)');

/**
 * Maps the first `length` bytes of an open file, readable and writable, shared. The mapping outlives the
 * descriptor. Throws when it cannot.
 */
export function mapFile(fd: number, length: number): ArrayBuffer {
  const pointer: bigint | null = mmap(null, length, PROT_READ_WRITE, MAP_SHARED, fd, 0);
  if (pointer === null || pointer === MAP_FAILED)
    throw new Error(`mmap of ${length} bytes of shared memory failed (errno ${koffi.errno()})`);
  return koffi.view(pointer, length);
}
