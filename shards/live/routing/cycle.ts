/**
 * A cycle begins with the first work of an engine, and ends when it has flushed the queues that the work has filled.
 * All work between two ticks sees the same time.
 */
import { soon } from '../../../lib/queues/pass.js';
import { Chores } from '../../base/queues/chores.js';
import type { ChunkPool } from '../../base/queues/chunks.js';
import { CycleMeter, type Occupant } from '../../base/runtime/cycle-meter.js';
import { monotonic } from '../../base/runtime/monotonic.js';
import type { TelemetryBlock } from '../../base/telemetry/block.js';
import { C } from '../../base/telemetry/counters.js';
import { Flushes } from './flushes.js';

/** Queueing runs for this many subscribers takes some 0.1 ms, and a millisecond in code that is not compiled. */
export const WORK_PER_CLOCK_READ = 512;

export class Cycle {
  /** The machine's monotonic clock (ms, low 32 bits), as of the last `tick`. */
  now = 0;
  /** The monotonic clock in full, with fractions. */
  clock = 0;
  /** When this cycle began (monotonic ms). It also identifies the cycle. */
  began = 0;
  /**
   * Counts the passes of the event loop. Links end cycles too, so one pass may have three cycles. No socket is read
   * between them. So work that has used up its time in one cycle waits for the next pass.
   */
  pass = 0;
  /** The work since `isClockDue` was last true. Queueing a run for one subscriber counts 1. */
  work = 0;
  /** The sessions and the peers to flush. */
  readonly flushes = new Flushes();
  readonly dirtyPeers: { flush(now: number): void }[] = [];
  readonly chores: Chores;
  readonly meter: CycleMeter;
  #isInCycle = false;
  /**
   * `#scheduledEnd` waits in `soon`. Links call `end` directly, so the next cycle can begin before it
   * runs. A second one would double the time for sending.
   */
  #isEndScheduled = false;
  #unsettled = false;
  readonly #pool: ChunkPool;
  readonly #telemetry: TelemetryBlock;
  readonly #settle: () => void;
  readonly #scheduledEnd = (): void => {
    this.#isEndScheduled = false;
    this.end();
    this.pass++;
  };

  constructor(pool: ChunkPool, telemetry: TelemetryBlock, settle: () => void) {
    const { counters } = telemetry;
    this.#pool = pool;
    this.#telemetry = telemetry;
    this.#settle = settle;
    this.meter = new CycleMeter(counters);
    this.chores = new Chores(
      (name) => this.tick(name),
      () => counters[C.publishesIn] + counters[C.linkFramesIn] + counters[C.nodeFramesIn],
    );
  }

  /** True once after much `work`. A loop over runs or records should then check its time. */
  isClockDue(): boolean {
    if (this.work < WORK_PER_CLOCK_READ) return false;
    this.work = 0;
    return true;
  }

  /** Reads the clock and schedules `end`. The cycle meter charges the time from now on to `occupant`. */
  tick(occupant?: Occupant): number {
    this.clock = monotonic();
    this.meter.note(this.clock, occupant);
    this.now = Math.floor(this.clock) >>> 0;
    this.#pool.now = this.now;
    if (!this.#isInCycle) {
      this.#isInCycle = true;
      this.began = this.clock;
      if (!this.#isEndScheduled) soon(this.#scheduledEnd);
      this.#isEndScheduled = true;
    }
    return this.now;
  }

  /** Like `tick`, for a caller that only needs the cycle to end. Within a cycle it does not read the clock. */
  open(): void {
    if (!this.#isInCycle) this.tick();
  }

  /** Flushes the queues. Sessions beyond this cycle's portion wait for the next. */
  end(): void {
    this.#isInCycle = false;
    if (this.#unsettled) {
      this.#unsettled = false;
      this.meter.note(monotonic(), 'writing the journal and handing out jobs');
      this.#settle();
    }
    this.meter.note(monotonic(), 'sending');
    // Messages for other engines have the longest way to go, so wake those engines before writing to sockets.
    this.flushPeers();
    const { began } = this;
    const count = this.flushes.run(this.now, began, this.pass);
    if (!this.flushes.isEmpty) this.tick();
    this.flushPeers();
    const ended = monotonic();
    // One sample per cycle: the time from the first input to the last write to a socket.
    if (count !== 0) this.#telemetry.doorToSocket.record((ended - began) * 1000);
    this.meter.end(ended);
  }

  /** Lets other engines read the messages that were queued for them. */
  flushPeers(): void {
    const peers = this.dirtyPeers;
    for (let i = 0; i < peers.length; i++) peers[i].flush(this.now);
    // Setting the length to 0 would free the array's memory, and each cycle would allocate it again.
    while (peers.length > 0) peers.pop();
  }

  /** Asks for a call of `settle` at the end of this cycle. */
  unsettle(): void {
    this.#unsettled = true;
    this.open();
  }
}
