/** Turns the ever-growing counters of an engine into what it has counted since the last look. */
import { readSync } from 'node:fs';
import { LETTER_KINDS } from '../../../lib/dead-letter.js';
import {
  histogramCells,
  readBlock,
  TELEMETRY_BYTES,
  type TelemetryBlock,
} from '../../base/telemetry/block.js';
import { C } from '../../base/telemetry/counters.js';
import { CELLS, upperEdge } from '../../base/telemetry/histogram.js';
import {
  addToBucket,
  CELLS_PER_BUCKET,
  emptyReading,
  noTimings,
  type Reading,
  type Timings,
} from '../../base/telemetry/reading.js';
import type { Usage } from '../../base/telemetry/usage.js';

/** An engine is unresponsive if its event loop has not run for this long (ms). */
const SILENCE = 3000;

/** A node's telemetry blocks lie end to end in the open file `segment`, from this offset on. */
interface BlockPlace {
  readonly segment: number;
  readonly telemetryOffset: number;
}

/** The counts of a reading, since the start of the node. */
function totalsOf({ counters: c, ledger }: TelemetryBlock) {
  return {
    published: c[C.publishesIn],
    publishedBytes: c[C.publishBytesIn],
    networkBytes: c[C.publishBytesIn] + c[C.deliveryBytesOut] + c[C.nodeBytesIn] + c[C.nodeBytesOut],
    accepted: c[C.routedNone] + c[C.routedUnicast] + c[C.routedMulticast] + c[C.assuredAccepted],
    liveDeliveries: c[C.deliveriesOut],
    mailboxDeliveries: c[C.mailboxDeliveries],
    redeliveries: c[C.mailboxRedeliveries],
    acks: c[C.mailboxAcks],
    refused: c[C.publishesRefused],
    dropped: ledger.total,
    deadLetters: LETTER_KINDS.reduce((sum, _, kind) => sum + c[C.diedNetworkTimeout + kind], 0),
    restarts: c[C.restarts],
    cpuSeconds: c[C.cpuUser] + c[C.cpuSystem],
  } satisfies Partial<Reading>;
}
type Totals = ReturnType<typeof totalsOf>;

/** Follows one histogram of latencies. */
class TimingMeter {
  #samples = 0;
  /** The cells at the last reading. Null until the engine has a sample. */
  #cells: Float64Array | null = null;

  /** Returns the timings since the last call, or null if there are none. Both arguments only grow. */
  read(samples: number, cells: Float64Array): Timings | null {
    const timings = { ...noTimings(), samples: samples - this.#samples };
    this.#samples = samples;
    if (timings.samples <= 0) return null;
    this.#cells ??= new Float64Array(cells.length);
    for (let cell = 0; cell < CELLS; cell++) {
      const messages = cells[cell] - this.#cells[cell];
      if (messages <= 0) continue;
      const middle = (upperEdge(cell - 1) + upperEdge(cell)) / 2 / 1000;
      timings.latencySum += messages * middle;
      timings.latencySquares += messages * middle ** 2;
      addToBucket(timings, Math.floor(cell / CELLS_PER_BUCKET), messages);
    }
    this.#cells.set(cells);
    return timings;
  }
}

class Meter {
  #totals: Totals | null = null;
  readonly #latency = new TimingMeter();
  readonly #liveLatency = new TimingMeter();

  /** Returns what the block in `buffer` has counted in the last `ms`. Null if the engine has never run. */
  read(buffer: ArrayBuffer, ms: number): Reading | null {
    const block = readBlock({ worker: '', buffer, offset: 0 });
    if (block === null) return null;
    const reading = emptyReading();
    const totals = totalsOf(block);
    for (const name of Object.keys(totals) as (keyof Totals)[])
      reading[name] = Math.max(0, totals[name] - (this.#totals?.[name] ?? 0));
    this.#totals = totals;
    const { counters } = block;
    Object.assign(
      reading,
      this.#latency.read(counters[C.latencySamples], histogramCells(buffer, 0, 'latency')),
    );
    const live = this.#liveLatency.read(
      counters[C.liveLatencySamples],
      histogramCells(buffer, 0, 'liveLatency'),
    );
    if (live !== null) reading.live = live;
    reading.stored = { backlog: counters[C.mailboxBacklog], deadLetters: counters[C.deadLetters] };
    reading.ms = ms;
    reading.memory = counters[C.rss];
    reading.connections = counters[C.connections];
    // The last reading before a stop may cover a few milliseconds only, which would exaggerate a burst.
    const seconds = Math.max(1, ms / 1000);
    reading.peakMessages = reading.published / seconds;
    reading.peakBytes = reading.publishedBytes / seconds;
    if (Date.now() - counters[C.beatAt] * 1000 > SILENCE) reading.unresponsive = ms / 1000;
    return reading;
  }
}

/** Reads all engines of a node. It reads the segment as a file, which is safe where a block has no pages yet. */
export class Meters {
  readonly #place: BlockPlace;
  readonly #meters: readonly Meter[];
  readonly #bytes = new Uint8Array(TELEMETRY_BYTES);

  constructor(place: BlockPlace, engines: number) {
    this.#place = place;
    this.#meters = Array.from({ length: engines }, () => new Meter());
  }

  /** Returns a reading for each slot, or null for an engine that has never run. File system errors propagate. */
  read(ms: number): (Reading | null)[] {
    return this.#each((buffer, slot) => this.#meters[slot].read(buffer, ms));
  }

  /** The usage of the engines that have run. Null if one has none at the moment. Only shards ever have one. */
  usages(): Usage[] | null {
    const all = this.#each((buffer) => {
      const block = readBlock({ worker: '', buffer, offset: 0 });
      return block && [block.usage.read()];
    }).flatMap((usage) => usage ?? []);
    return all.every((usage) => usage !== null) ? all : null;
  }

  #each<T>(look: (block: ArrayBuffer, slot: number) => T): T[] {
    const { segment, telemetryOffset } = this.#place;
    return this.#meters.map((_, slot) => {
      readSync(segment, this.#bytes, 0, TELEMETRY_BYTES, telemetryOffset + slot * TELEMETRY_BYTES);
      return look(this.#bytes.buffer, slot);
    });
  }
}
