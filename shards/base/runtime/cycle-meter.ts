/**
 * Measures the cycles of an engine, and names the chore or client that made one long. It allocates nothing
 * for a short cycle.
 */
import { C } from '../telemetry/counters.js';

/** The name of a chore, or a client. A client builds its name only when the log needs it. */
export type Occupant = string | { readonly occupant: string };

interface Log {
  warn(fields: object, message: string): void;
}

/** A cycle that exceeds this time (ms) is counted as long. */
const LONG_CYCLE = 10;
/** A cycle that exceeds this time (ms) is logged. */
const LOGGED_CYCLE = 50;
/** The gauge shows the longest cycle of this span (ms) and the previous one, so that a scrape misses none. */
const SPAN = 60_000;
/** The least time between two log lines (ms). */
const LOG_INTERVAL = 10_000;
/** A cycle reads the processor time if the last reading is older than this (ms). Each reading is a system call. */
const CPU_INTERVAL = 10;
const UNNAMED = 'other work';

/** The processor time of this process so far (ms). */
function cpuTime(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

/** The meter of the engine that runs now. The cycles of shard 0 and the mesh engine overlap, because they share a thread. */
let running: CycleMeter | null = null;

/** All times are monotonic milliseconds. */
export class CycleMeter {
  /** The sum of all cycles, without the time that another engine took meanwhile. */
  worked = 0;
  readonly #counters: Float64Array;
  /** Without an initial number, V8 would allocate each fraction that is stored here. */
  #began = 0;
  /** Null between two cycles. */
  #occupant: Occupant | null = null;
  #occupiedAt = 0;
  /** The occupant with the longest part of this cycle, and the length of that part. */
  #greediest: Occupant = UNNAMED;
  #longestPart = 0;
  #spanBegan = 0;
  #longestOfSpan = 0;
  /** The processor time shortly before this cycle, and when it was read. */
  #cpuBefore = 0;
  #cpuReadAt = Number.NEGATIVE_INFINITY;
  /** The longest cycle that has not been logged yet. */
  #unlogged: { ms: number; by: string; byMs: number; cpuMs: number } | null = null;
  #loggedAt = Number.NEGATIVE_INFINITY;

  constructor(counters: Float64Array) {
    this.#counters = counters;
  }

  /** Charges the time from now on to `occupant`. Without one, the last occupant continues. */
  note(now: number, occupant?: Occupant): void {
    if (running === this && (occupant === undefined || occupant === this.#occupant)) return;
    if (running !== null) running.#endPart(now);
    running = this;
    if (this.#occupant === null) this.#begin(now);
    this.#occupant = occupant ?? this.#occupant ?? UNNAMED;
    this.#occupiedAt = now;
  }

  end(now: number): void {
    if (this.#occupant === null) return;
    if (running === this) this.#endPart(now);
    const ms = now - this.#began;
    if (ms > this.#longestOfSpan) {
      this.#longestOfSpan = ms;
      this.#counters[C.turnLongest] = Math.max(this.#counters[C.turnLongest], ms / 1000);
    }
    if (ms > LONG_CYCLE) this.#counters[C.longTurns]++;
    if (ms > (this.#unlogged?.ms ?? LOGGED_CYCLE)) {
      const by = typeof this.#greediest === 'string' ? this.#greediest : this.#greediest.occupant;
      const cpuMs = Math.ceil(Math.min(ms, cpuTime() - this.#cpuBefore));
      this.#unlogged = { ms: Math.round(ms), by, byMs: Math.round(this.#longestPart), cpuMs };
    }
    this.forget();
  }

  /** Discards the cycle so far. A starting engine uses this, because it keeps no agent waiting. */
  forget(): void {
    if (running === this) running = null;
    this.#occupant = null;
    this.#greediest = UNNAMED;
    this.#longestPart = 0;
  }

  /** Updates the gauge and logs the longest cycle. Call it periodically. */
  report(now: number, log: Log): void {
    if (now - this.#spanBegan >= SPAN) {
      this.#counters[C.turnLongest] = this.#longestOfSpan / 1000;
      this.#longestOfSpan = 0;
      this.#spanBegan = now;
    }
    if (this.#unlogged === null || now - this.#loggedAt < LOG_INTERVAL) return;
    const { ms, by, byMs, cpuMs } = this.#unlogged;
    // A limit on processor time stops an engine in any cycle. The client of that cycle is not to blame.
    const hasWaited = cpuMs < ms / 2;
    log.warn(
      this.#unlogged,
      hasWaited
        ? `a turn took ${ms} ms, but ran for only ${cpuMs}: it waited for a core or the disk while it served ${by}`
        : `a turn took ${ms} ms, ${byMs} of them for ${by}`,
    );
    this.#unlogged = null;
    this.#loggedAt = now;
  }

  #begin(now: number): void {
    this.#began = now;
    if (now - this.#cpuReadAt < CPU_INTERVAL) return;
    this.#cpuReadAt = now;
    this.#cpuBefore = cpuTime();
  }

  #endPart(now: number): void {
    this.worked += now - this.#occupiedAt;
    if (now - this.#occupiedAt <= this.#longestPart) return;
    this.#longestPart = now - this.#occupiedAt;
    this.#greediest = this.#occupant!;
  }
}
