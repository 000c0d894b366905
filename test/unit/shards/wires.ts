/** Shards without their processes, and links between two of them that the test drives. */

import { type BrokerConfig, makeConfig } from '../../../lib/config/index.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import type { BreakerChange, Hello } from '../../../lib/wire/control.js';
import { copyOf, Encoding, FrameType, OFFSET_TYPE } from '../../../lib/wire/frame.js';
import { HISTORY_NAME } from '../../../lib/wire/past.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import { type LinkOut, type LinkReader, type Links, RecordKind } from '../../../shards/base/links/links.js';
import type { AttachedSegment } from '../../../shards/base/memory/segment.js';
import { attachBlock, TELEMETRY_BYTES, type TelemetryBlock } from '../../../shards/base/telemetry/block.js';
import type { Reason } from '../../../shards/base/telemetry/ledger.js';
import { History } from '../../../shards/live/history/history.js';
import { Retained } from '../../../shards/live/history/retained.js';
import { Run } from '../../../shards/live/routing/run.js';
import type { Session } from '../../../shards/live/routing/session.js';
import type { Refusal, Sink } from '../../../shards/live/routing/sink.js';
import { Shard } from '../../../shards/serving/shard.js';
import { privateSegment } from '../../support/segments.js';

interface Item {
  from: number;
  urgent: boolean;
  kind: RecordKind;
  stamp: number;
  bytes: Uint8Array;
}

/** The links of two workers. The test decides when they deliver, and which path goes first. */
export class Wires {
  readonly segment = privateSegment(2);
  readonly readers: (LinkReader | null)[] = [null, null];
  /** Indexed by receiver, then by path: urgent, bulk. */
  readonly queues: Item[][][] = [
    [[], []],
    [[], []],
  ];
  /** All rings are full. */
  full = false;
  /** Only the rings that this slot writes are full. -1 for none. */
  fullFrom = -1;

  linksOf(slot: number): Links {
    const to = 1 - slot;
    const out: LinkOut = {
      write: (urgent, kind, stamp, src, start, end) => {
        if (this.full || this.fullFrom === slot) return false;
        this.queues[to][urgent ? 0 : 1].push({
          from: slot,
          urgent,
          kind,
          stamp,
          // A slice of a Buffer would only be a view.
          bytes: copyOf(src, start, end),
        });
        return true;
      },
      flush: () => {},
    };
    return {
      to: () => out,
      start: async (reader) => {
        this.readers[slot] = reader;
      },
      readAhead: (_from, urgent) => {
        const item = this.queues[slot][urgent ? 0 : 1].shift();
        if (item !== undefined) this.#deliver(slot, item);
        return item !== undefined;
      },
      drain: (_slot, onDrained) => onDrained(),
      close: async () => {},
    };
  }

  #deliver(slot: number, { from, urgent, kind, stamp, bytes }: Item): void {
    while (this.readers[slot]?.onRecord(from, urgent, kind, stamp, bytes, 0, bytes.length) === false);
  }

  /** Resets all links. */
  cut(): void {
    this.full = false;
    this.fullFrom = -1;
    this.readers.fill(null);
    for (const paths of this.queues) for (const items of paths) items.length = 0;
  }

  /** Delivers the waiting records path by path, until none are left. */
  run(paths: readonly [number, number]): void {
    for (let rest = true; rest;) {
      rest = false;
      for (const slot of [0, 1]) {
        const reader = this.readers[slot];
        if (reader === null) continue;
        for (const path of paths) {
          for (const item of this.queues[slot][path].splice(0)) {
            rest = true;
            this.#deliver(slot, item);
          }
        }
        reader.onBatchEnd();
      }
    }
  }
}

export const HELLO: Hello = {
  agentId: 'a',
  agentType: 'agent',
  capabilities: [],
  subscriptions: [],
  priority: 2,
  heartbeatInterval: 0,
  metadata: '{}',
  token: null,
  resume: null,
};

/** Counts the messages that it is given. */
export class Counter implements Sink {
  announces = false;
  closed = false;
  unsent = 0;
  frames = 0;
  missed = 0;

  send(chunk: { frames: number }): void {
    this.frames += chunk.frames;
  }

  credit(): void {}

  gap(missed: number): void {
    this.missed += missed;
  }

  pause(): void {}
  resume(): void {}
  probe(): void {}

  close(): void {
    this.closed = true;
  }
}

export function makeBlock(): TelemetryBlock {
  return attachBlock(new SharedArrayBuffer(TELEMETRY_BYTES));
}

/** The last two arguments of a shard that keeps no history. */
export function historyAndValues(slot: number, segment: AttachedSegment): [History, Retained] {
  return [new History(slot, new Uint8Array(HISTORY_NAME), segment, []), new Retained(slot, segment)];
}

export function makeShard(
  wires: Wires,
  slot: number,
  incarnation: number,
  settings: Partial<BrokerConfig> = {},
  block = makeBlock(),
  onBreaker: (agentId: string, change: BreakerChange) => void = () => {},
): Shard {
  const config = makeConfig({ shards: 2, ...settings });
  return new Shard(
    {
      slot,
      workers: 2,
      incarnation,
      clockOffset: 0,
      node: 'n',
      config,
    },
    wires.linksOf(slot),
    block,
    () => {},
    onBreaker,
    ...historyAndValues(slot, wires.segment),
  );
}

/** The count in a shard's ledger for one reason. */
export function drops(block: TelemetryBlock, reason: Reason): number {
  return block.ledger.read().reduce((sum, { counts }) => sum + counts[reason], 0);
}

export function publish(
  shard: Shard,
  from: Session,
  topic: string,
  lane: number,
  size = 1,
  ttl: number | undefined = undefined,
): void {
  const frame = new FrameWriter(65_536).publish({
    topic,
    sender: from.sender.number,
    from: from.sender.text,
    lane,
    encoding: Encoding.bytes,
    payload: new Uint8Array(size),
    extensions: { ttl },
  });
  shard.publishing.send(new Run().open(from.sender, frame, 0, frame.length).setTopic(topic, null));
  shard.exchange.endCycle();
}

/** Publishes a batch of frames as the session's connection would. Returns the refusals. */
export function publishFrames(shard: Shard, session: Session, bytes: Uint8Array): Refusal[] {
  const refusals: Refusal[] = [];
  const sink = { refuse: (refusal: Refusal) => refusals.push(refusal) };
  const reader = new BatchReader();
  reader.open(bytes, 0, bytes.length, bytes.length);
  let step = reader.next();
  while (step === Found.frame) step = shard.publishing.publishRun(session, reader, sink);
  if (step !== Found.end) throw new Error(`The batch has a bad frame: ${reader.error}`);
  return refusals;
}

/** The kind matters: for 8 s in 35 minutes, the clock in a timing record looks like a frame's type. */
export function hasMessages({ kind, bytes }: Item): boolean {
  return kind === RecordKind.frames && bytes[OFFSET_TYPE] === FrameType.publish;
}
