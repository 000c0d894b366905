/** Opens the links of one worker, of the kind that the primary has found to work. */
import { FlowbusError } from '../../../lib/errors.js';
import type { AttachedSegment } from '../memory/segment.js';
import type { GaugedLinks, OnPoison } from './gauged-links.js';
import type { Links } from './links.js';
import { RingLinks } from './ring-links.js';
import { SocketLinks } from './socket-links.js';

export interface LinksOptions {
  kind: Links['kind'];
  /** This worker, 0 to workers - 1. */
  slot: number;
  workers: number;
  /** A private directory for the sockets of all workers. Its path must be short (about 100 bytes at most). */
  socketsDir: string;
  /** For 'shared-memory': the node's segment, laid out for `workers` workers. */
  segment?: AttachedSegment;
  /** For 'shared-memory': another worker that runs in this process. */
  mate?: number;
  /** For 'shared-memory'. By default a poison record is skipped. */
  onPoison?: OnPoison;
}

/** The links can be written at once, and read after `start()`. Throws BAD_CONFIG if the options conflict. */
export async function openLinks(options: LinksOptions): Promise<GaugedLinks> {
  const { kind, slot, workers, socketsDir, segment, mate, onPoison } = options;
  if (!Number.isInteger(slot) || slot < 0 || slot >= workers) {
    throw new RangeError(`slot must be 0 to ${workers - 1}, not ${slot}`);
  }
  if (kind === 'unix-socket') return new SocketLinks({ slot, workers, socketsDir });
  if (segment === undefined || segment.sizes.workers !== workers) {
    throw new FlowbusError('BAD_CONFIG', `Links of kind shared-memory need a segment of ${workers} workers.`);
  }
  return new RingLinks({ slot, segment, socketsDir, mate, onPoison });
}
