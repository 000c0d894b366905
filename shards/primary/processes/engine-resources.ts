/** Opens what an engine shares with the others: the segment, its links, and its block of telemetry. */
import { type Links, type OnPoison, RecordKind } from '../../base/links/links.js';
import { RingLinks } from '../../base/links/ring-links.js';
import { type AttachedSegment, attachSegment } from '../../base/memory/segment.js';
import {
  attachBlock,
  SharedTelemetry,
  type TelemetryBlock,
  type TelemetryReader,
} from '../../base/telemetry/block.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { type BootData, hasMeshEngine } from './engine-protocol.js';
import { type InheritedFiles, inheritedFiles } from './shared-files.js';

export interface EngineResources {
  readonly files: InheritedFiles;
  readonly segment: AttachedSegment;
  readonly links: Links;
  readonly block: TelemetryBlock;
  /** Reads the telemetry of all engines. */
  readonly reader: TelemetryReader;
  /** Called when the links start, with an assured record that crashed this slot's previous process. */
  onPoison: OnPoison | null;
}

/** Shard 0 and the mesh engine share one mapping. */
let segment: AttachedSegment | undefined;

export function openEngineResources(boot: BootData): EngineResources {
  const { slot, workers: engines, config } = boot;
  const names = Array.from({ length: engines }, (_, engine) =>
    engine < config.shards ? String(engine) : 'mesh',
  );
  const files = inheritedFiles(engines);
  segment ??= attachSegment(files.segment);
  const block = attachBlock(segment.buffer, segment.metrics(slot).offset);
  const onPoison: OnPoison = (from, urgent, kind, ...record) => {
    if (kind === RecordKind.frames) block.ledger.count('', Reason.poison, 1);
    else if (kind === RecordKind.assured) resources.onPoison?.(from, urgent, kind, ...record);
  };
  // Slot 0 and the mesh engine's slot, `config.shards`, are each other's mate.
  const mate = hasMeshEngine(boot) ? config.shards - slot : undefined;
  const resources: EngineResources = {
    files,
    segment,
    links: new RingLinks({ slot, segment, doorbells: files.doorbells, mate, onPoison }),
    block,
    reader: new SharedTelemetry(segment.buffer, segment.metrics(0).offset, names),
    onPoison: null,
  };
  return resources;
}
