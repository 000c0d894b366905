/** Pins a shard to one core, so that it keeps its caches warm (Linux, sched_setaffinity(2)). */
import { linuxCall } from '../../../lib/libc.js';

/** Bytes of a set of cores, one bit for each: 1,024 cores, as in glibc's cpu_set_t. */
const SET_BYTES = 128;
/** The calling thread. */
const SELF = 0;

/** The cores in `set`, ascending. */
export function coresOf(set: Uint8Array): number[] {
  const cores: number[] = [];
  for (let core = 0; core < set.length * 8; core++) {
    if ((set[core >> 3] & (1 << (core & 7))) !== 0) cores.push(core);
  }
  return cores;
}

/**
 * Pins the event loop to one of the allowed cores, chosen by slot. Shards share cores if there are too few.
 * Existing threads, such as the garbage collector's, stay unpinned. Returns the core, or null on failure.
 */
export function pinToCore(slot: number): number | null {
  const get = linuxCall('int sched_getaffinity(int pid, size_t size, void *set)');
  const set = linuxCall('int sched_setaffinity(int pid, size_t size, void *set)');
  if (get === null || set === null) return null;
  const bytes = new Uint8Array(SET_BYTES);
  if (get(SELF, SET_BYTES, bytes) !== 0) return null;
  const cores = coresOf(bytes);
  if (cores.length === 0) return null;
  const core = cores[slot % cores.length];
  bytes.fill(0);
  bytes[core >> 3] = 1 << (core & 7);
  return set(SELF, SET_BYTES, bytes) === 0 ? core : null;
}
