/** Opens a worker's links and telemetry: in shared memory, or else over sockets and in a file. */

import type { GaugedLinks, OnPoison } from '../../base/links/gauged-links.js';
import { RecordKind } from '../../base/links/links.js';
import { openLinks } from '../../base/links/open-links.js';
import { type AttachedSegment, attachSegment } from '../../base/memory/segment.js';
import {
  attachBlock,
  SharedTelemetry,
  type TelemetryBlock,
  type TelemetryReader,
} from '../../base/telemetry/block.js';
import { CounterFile, CounterFileReader } from '../../base/telemetry/counter-file.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { type BootData, hasMeshWorker, SEGMENT_FD } from './worker-protocol.js';

export interface WorkerResources {
  readonly links: GaugedLinks;
  readonly block: TelemetryBlock;
  /** The shared memory, or null when the links are Unix sockets. */
  readonly segment: AttachedSegment | null;
  /** Reads the telemetry of all workers. */
  readonly reader: TelemetryReader;
  /** Called when the links start, with an assured record that crashed this slot's previous process. */
  onPoison: OnPoison | null;
  close(): Promise<void>;
}

/** Shard 0 and the mesh worker share one mapping. */
let attached: Promise<AttachedSegment> | undefined;

export async function openWorkerResources(boot: BootData): Promise<WorkerResources> {
  const { linkKind: kind, slot, workers, socketsDir, segmentPath, counterFile, config } = boot;
  const names = Array.from({ length: workers }, (_, worker) =>
    worker < config.shards ? String(worker) : 'mesh',
  );
  if (segmentPath !== null) {
    attached ??= attachSegment(segmentPath, SEGMENT_FD);
    const segment = await attached;
    const own = segment.metrics(slot);
    const block = attachBlock(own.buffer, own.offset);
    const onPoison: OnPoison = (from, urgent, recordKind, ...record) => {
      if (recordKind === RecordKind.frames) block.ledger.count('', Reason.poison, 1);
      else if (recordKind === RecordKind.assured) resources.onPoison?.(from, urgent, recordKind, ...record);
    };
    // Slot 0 and the mesh worker's slot, `config.shards`, are each other's mate.
    const mate = hasMeshWorker(boot) ? config.shards - slot : undefined;
    const links = await openLinks({ kind, slot, workers, socketsDir, segment, mate, onPoison });
    const resources: WorkerResources = {
      links,
      block,
      segment,
      reader: new SharedTelemetry(own.buffer, segment.metrics(0).offset, names),
      onPoison: null,
      close: () => links.close(),
    };
    return resources;
  }
  const links = await openLinks({ kind, slot, workers, socketsDir });
  if (counterFile === null) throw new Error('the boot data has neither a segment nor a counter file');
  const file = new CounterFile(counterFile, slot);
  return {
    links,
    block: file.block,
    segment: null,
    reader: new CounterFileReader(counterFile, names),
    onPoison: null,
    close: async () => {
      await links.close();
      file.close();
    },
  };
}
