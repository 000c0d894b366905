/**
 * Tunes V8's garbage collector for an engine. Marking a heap with 50,000 mailboxes takes 300 ms, and live
 * messages must keep flowing meanwhile. With V8's defaults, expiry and compaction raise their P99 to 20 ms
 * and more.
 *
 * The flags are set at run time, because Node refuses to start with an unknown flag on its command line.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { linuxCall } from '../../../lib/libc.js';
import { Lull } from './lull.js';

/**
 * How much the heap may grow before it is marked again (percent). For a slowly growing heap V8 would choose
 * 10, and mark it every few seconds.
 */
const GROWTH = 50;
/**
 * The growth while a journal is read, and while the node is short of memory. With more, a restart would need more memory
 * than the last run, and garbage alone could use up the node's reserve.
 */
const TIGHT_GROWTH = 15;
/**
 * The growth of a small heap on a node with ample memory. V8 counts the buffers of stored messages as growth, so a busy
 * shard would mark such a heap twice a second.
 */
const SMALL_HEAP_GROWTH = 300;
/** The limit of the heap follows the node's memory, see `memoryPlanFor`. */
const AMPLE_LIMIT = 2 * 1024 ** 3;
/**
 * A heap counts as small up to this fraction of the node's memory, between `LARGE_HEAP` and `HUGE_HEAP`. `LARGE_HEAP` alone would
 * be too tight: shard 0 begins with 35 MiB if it has the mesh engine.
 */
const SMALL_FRACTION = 1 / 32;
/** From this size on, a heap is compacted only if most of it is unused (bytes). */
const LARGE_HEAP = 48 * 1024 * 1024;
/** Milliseconds between two looks at the heap. */
const HEAP_CHECK_INTERVAL = 2000;
/** After a batch of this many bytes, a lull also collects a heap of up to `HUGE_HEAP`. */
const LARGE_BATCH = 256 * 1024 * 1024;
const HUGE_HEAP = 256 * 1024 * 1024;

/** The bytes of messages that were paged out or taken over since the last lull. */
let batch = 0;
let growth = 0;
let isShort = false;

function setGrowth(percent: number): void {
  if (percent !== growth) setFlagsFromString(`--heap-growing-percent=${percent}`);
  growth = percent;
}

/** Paging out and a takeover leave old garbage, which V8 frees only when it marks the whole heap. */
export function noteBatch(bytes: number): void {
  batch += bytes;
}

/** `memory` is that of the node (bytes). */
export function tuneCollector(memory: number): void {
  // A parallel scavenge would wait for helper threads, which wait for a core.
  setFlagsFromString('--no-parallel-scavenge');
  // Leave marking to the helper thread. Otherwise the engine would mark between cycles and never sleep.
  setFlagsFromString('--no-incremental-marking-task');
  setGrowth(GROWTH);
  followHeap(Math.max(LARGE_HEAP, Math.min(HUGE_HEAP, memory * SMALL_FRACTION)));
}

/**
 * V8 compacts the heap of an engine that allocates little. With 100 MB, that stops the engine for 30 to 70 ms.
 * Without compaction V8 still reuses the holes, but cannot give their memory back.
 *
 * After a burst of work, an engine holds 50 MiB that it has freed. It returns them in the next lull.
 */
function followHeap(smallHeap: number): void {
  let compacts = true;
  const lull = new Lull();
  setInterval(() => {
    const { used_heap_size: used, total_heap_size: total, heap_size_limit: limit } = getHeapStatistics();
    if (!isShort) setGrowth(used < smallHeap && limit >= AMPLE_LIMIT ? SMALL_HEAP_GROWTH : GROWTH);
    const shouldCompact = used < LARGE_HEAP || used < total / 2;
    if (shouldCompact !== compacts) setFlagsFromString(shouldCompact ? '--compact' : '--no-compact');
    compacts = shouldCompact;
    const { user, system } = process.cpuUsage();
    if (!lull.begins((user + system) / 1000, performance.now(), batch)) return;
    // Collecting a large heap stops the engine for 100 ms and more. That is worth it only after a large batch.
    if (used < (batch < LARGE_BATCH ? LARGE_HEAP : HUGE_HEAP)) giveMemoryBack();
    else trim();
    batch = 0;
  }, HEAP_CHECK_INTERVAL).unref();
}

export function inLittleMemory(work: () => void): void {
  setGrowth(TIGHT_GROWTH);
  work();
  setGrowth(GROWTH);
}

/** Call this whenever the primary has said whether the node is short of memory. */
export function noteShortage(is: boolean): void {
  isShort = is;
  if (!isShort) return;
  setGrowth(TIGHT_GROWTH);
  giveMemoryBack();
}

/** A full collection stops the engine, so `giveMemoryBack` takes at most this fraction of its time. */
const RELIEF_FRACTION = 1 / 20;
let collect: (() => void) | undefined;
let mallocTrim: ((pad: number) => unknown) | null | undefined;
let reliefDue = 0;

/**
 * Returns freed memory to the system. An engine that refuses messages allocates little, so V8 would not collect
 * for minutes. And `malloc` would keep the freed pages. Returns false if it is too early for another collection.
 */
export function giveMemoryBack(): boolean {
  const began = performance.now();
  if (began < reliefDue) return false;
  if (collect === undefined) {
    // Only a context that is made after the flag has the function.
    setFlagsFromString('--expose-gc');
    collect = runInNewContext('gc') as () => void;
  }
  // Otherwise the buffers of the collection would be freed only after the trim.
  setFlagsFromString('--no-concurrent-array-buffer-sweeping');
  collect();
  setFlagsFromString('--concurrent-array-buffer-sweeping');
  trim();
  reliefDue = began + (performance.now() - began) / RELIEF_FRACTION;
  return true;
}

function trim(): void {
  mallocTrim ??= linuxCall('int malloc_trim(size_t pad)');
  mallocTrim?.(0);
}

/** From this fraction of its limit on, a heap takes no new work. V8 ends a process whose live objects take four fifths. */
const FULL_HEAP = 0.7;

/** On a large machine, the index of a shard's messages can fill its heap long before the node's memory. */
export function isHeapFull(): boolean {
  const { used_heap_size: used, heap_size_limit: limit } = getHeapStatistics();
  return used > limit * FULL_HEAP;
}
