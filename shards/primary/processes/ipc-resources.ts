/** Creates the resources that workers communicate through: shared memory and a directory for sockets. */
import { join } from 'node:path';
import { budgetsFor } from '../../../lib/config/budgets.js';
import type { BrokerConfig } from '../../../lib/config/index.js';
import { FlowbusError } from '../../../lib/errors.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { probeDoorbell } from '../../base/links/doorbell.js';
import { prepareSharedMemoryDir } from '../../base/memory/folder.js';
import { type SegmentNeeds, sizeSegment } from '../../base/memory/layout.js';
import { SegmentPages } from '../../base/memory/pages.js';
import { probeSharedMemory } from '../../base/memory/probe.js';
import {
  createSegment,
  freeSharedMemory,
  removeSegment,
  removeStaleSegments,
} from '../../base/memory/segment.js';
import { TELEMETRY_BYTES } from '../../base/telemetry/block.js';
import { createCounterFile } from '../../base/telemetry/counter-file.js';
import { createSocketsDir, removeSocketsDir, removeStaleSocketsDirs } from './sockets-dir.js';
import { SocketsDirKeeper } from './sockets-dir-keeper.js';
import type { LinkKind } from './worker-protocol.js';

/** The primary's access to shared memory. Tests replace it. */
export interface SharedMemory {
  /** Tests shared memory between two processes. A success is cached. */
  probe(): Promise<boolean>;
  /** Removes the segments of dead instances, and returns their paths. */
  removeStale(): string[];
  /**
   * Creates a zero-filled segment for links, telemetry and history, and returns its path.
   * @throws FlowbusError SHARED_MEMORY_FULL with the size that is needed
   */
  create(instance: string, needs: Omit<SegmentNeeds, 'metricsBytes' | 'free'>): string;
  /** Opens a segment, to give its workers their pages. */
  open(path: string): Pick<SegmentPages, 'fd' | 'reserve' | 'close'>;
  remove(path: string): void;
}

/** Caches a successful probe. A failed probe is repeated, because memory or load may have changed. */
let works = false;

/** Outside Linux, the event loop may not notice a byte in a FIFO. Workers would then sleep through their messages. */
async function doorbellsWork(): Promise<boolean> {
  if (process.platform === 'linux') return true;
  const dir = createSocketsDir();
  return probeDoorbell(dir).finally(() => removeSocketsDir(dir));
}

const MACHINE: SharedMemory = {
  async probe() {
    if (!prepareSharedMemoryDir()) return false;
    works ||= (await probeSharedMemory()) && (await doorbellsWork());
    return works;
  },
  removeStale: () => (prepareSharedMemoryDir() ? removeStaleSegments() : []),
  create(instance, needs) {
    const free = freeSharedMemory();
    return createSegment({ sizes: sizeSegment({ ...needs, metricsBytes: TELEMETRY_BYTES, free }), instance });
  },
  open: (path) => new SegmentPages(path),
  remove: removeSegment,
};

/** The default `retainedSize` may shrink to this many bytes before the node gives up on shared memory. */
const MIN_RETAINED = 768 * 1024;

function isFull(error: unknown): error is FlowbusError {
  return error instanceof FlowbusError && error.code === 'SHARED_MEMORY_FULL';
}

/** Halves the default `retainedSize` until the segment fits. A default container has only 64 MB. */
function createFitting(
  config: BrokerConfig,
  workers: number,
  instance: string,
  log: NodeLog,
  sharedMemory: SharedMemory,
): string {
  const { history, historySize, retainedSize } = config;
  const historyBytes = history.length === 0 ? 0 : historySize;
  const { settings, segment: largest } = budgetsFor(config.memory);
  const least = retainedSize === settings.retainedSize ? MIN_RETAINED : retainedSize;
  for (let retainedBytes = retainedSize; ; retainedBytes /= 2) {
    try {
      const path = sharedMemory.create(instance, { workers, historyBytes, retainedBytes, largest });
      if (retainedBytes < retainedSize)
        log.warn(
          { retainedSize: retainedBytes },
          'retainedSize was lowered to fit the shared memory: provide more (containers: --shm-size)',
        );
      return path;
    } catch (error) {
      if (!isFull(error) || retainedBytes <= least) throw error;
    }
  }
}

export interface IpcResources {
  readonly linkKind: LinkKind;
  readonly segmentPath: string | null;
  /** The open segment, which workers inherit. Another program may have removed `segmentPath`. */
  readonly segmentFd: number | null;
  /** Holds the telemetry when there is no segment. */
  readonly counterFile: string | null;
  readonly socketsDir: string;
  readonly keeper: SocketsDirKeeper;
  /** Takes the shared memory that a worker needs. Call it before its first start. Rejects with SHARED_MEMORY_FULL. */
  reserve(slot: number): Promise<void>;
  /** Removes all these resources. Synchronous, so an 'exit' listener can call it. Safe to call twice. */
  remove(): void;
}

/** Creates the segment and returns its path. Returns null if the links must be Unix sockets. */
async function segmentFor(
  config: BrokerConfig,
  log: NodeLog,
  sharedMemory: SharedMemory,
  create: () => string,
): Promise<string | null> {
  if (config.links === 'unix-socket') {
    log.info({ links: 'unix-socket' }, 'links are Unix sockets, as configured');
    return null;
  }
  if (!(await sharedMemory.probe())) {
    if (config.links === 'shared-memory')
      throw new FlowbusError(
        'BAD_CONFIG',
        'links shared-memory: the probe between two processes failed on this machine; use auto or unix-socket (--links, FLOWBUS_LINKS)',
      );
    log.warn(
      { links: 'unix-socket' },
      'links are Unix sockets: the probe of shared memory between two processes failed',
    );
    return null;
  }
  try {
    const path = create();
    log.info({ links: 'shared-memory' }, 'links are shared memory: the probe between two processes worked');
    return path;
  } catch (error) {
    if (config.links !== 'auto' || !isFull(error)) throw error;
    log.warn(
      { links: 'unix-socket', reason: error.message },
      'links are Unix sockets, without history and last values: there is too little shared memory',
    );
    return null;
  }
}

/**
 * Removes the leftovers of dead instances, then creates the resources of this one.
 * @throws FlowbusError BAD_CONFIG or SHARED_MEMORY_FULL, after removing everything that it created
 */
export async function prepareIpcResources(
  config: BrokerConfig,
  workers: number,
  instance: string,
  log: NodeLog,
  sharedMemory: SharedMemory = MACHINE,
): Promise<IpcResources> {
  const stale = [...removeStaleSocketsDirs(), ...sharedMemory.removeStale()];
  if (stale.length > 0) log.info({ removed: stale }, 'removed the leftovers of dead instances');
  const create = (): string => createFitting(config, workers, instance, log, sharedMemory);
  const segmentPath = await segmentFor(config, log, sharedMemory, create);
  const linkKind = segmentPath === null ? 'unix-socket' : 'shared-memory';
  if (segmentPath === null && config.history.length > 0)
    log.warn({ history: config.history }, 'no history is kept: history needs links in shared memory');
  let socketsDir = '';
  let pages: ReturnType<SharedMemory['open']> | null = null;
  let keeper: SocketsDirKeeper | null = null;
  const reserve = async (slot: number): Promise<void> => pages?.reserve(slot);
  const remove = () => {
    keeper?.close();
    pages?.close();
    if (socketsDir !== '') removeSocketsDir(socketsDir);
    if (segmentPath !== null) sharedMemory.remove(segmentPath);
  };
  try {
    if (segmentPath !== null) pages = sharedMemory.open(segmentPath);
    socketsDir = createSocketsDir();
    const counterFile = segmentPath === null ? join(socketsDir, 'counters') : null;
    if (counterFile !== null) createCounterFile(counterFile, workers);
    keeper = new SocketsDirKeeper(socketsDir, log);
    const segmentFd = pages?.fd ?? null;
    return { linkKind, segmentPath, segmentFd, counterFile, socketsDir, keeper, reserve, remove };
  } catch (error) {
    remove();
    throw error;
  }
}
