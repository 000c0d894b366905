/**
 * Keeps the figures of a node. The primary runs it, because the primary outlives every engine and needs no
 * help from a stuck one. It reads all telemetry blocks once a second, so the engines' seconds line up.
 */
import { MAX_WINDOW, MINUTE, type ShardState } from '../../../lib/telemetry/figures.js';
import type { NodeLog } from '../../../lib/telemetry/log.js';
import { append, emptyReading, figuresOf, type Reading, sumOf } from '../../base/telemetry/reading.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Meters } from './meter.js';
import type { Minutes } from './minutes.js';

const SECOND = 1000;

/** A second or a minute of the node. A shard that had not run by then is null. */
interface Span {
  readonly node: Reading;
  readonly shards: (Reading | null)[];
}

export interface RecorderParts {
  readonly node: string;
  readonly shards: number;
  readonly activeShards: () => number;
  readonly meters: Pick<Meters, 'read'>;
  readonly pastMinutes: Minutes;
  readonly log: NodeLog;
}

function emptySpan(): Span {
  return { node: emptyReading(), shards: [] };
}

function extend(span: Span, next: Span): Span {
  append(span.node, next.node);
  for (const [slot, reading] of next.shards.entries())
    span.shards[slot] = reading === null ? null : append(span.shards[slot] ?? emptyReading(), reading);
  return span;
}

export class Recorder {
  readonly #parts: RecorderParts;
  /** The last minute in seconds, and the longest window in minutes. Both have the oldest first. */
  readonly #seconds: Span[] = [];
  readonly #minutes: Span[] = [];
  /**
   * The running minute, counted from the Unix epoch. `pastMinutes` gets its reading only when that is needed, because
   * encoding it every second would double the recorder's work.
   */
  #running: { readonly minute: number; readonly reading: Reading } | null = null;
  #readAt = performance.now();
  #cpu = process.cpuUsage();
  #timer: NodeJS.Timeout | undefined;

  constructor(parts: RecorderParts) {
    this.#parts = parts;
  }

  /** The first reading covers the start of the node. */
  start(): void {
    this.#read();
    this.#timer = setInterval(() => this.#read(), SECOND).unref();
  }

  /** Takes a last reading, and saves the running minute. Never rejects. */
  async close(): Promise<void> {
    if (this.#timer === undefined) return;
    this.stop();
    this.#read();
    await this.#saveRunning();
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  answer(query: Query<'stats' | 'history'>): Answer {
    const { node, pastMinutes } = this.#parts;
    if (query.op === 'history') {
      if (this.#running !== null) pastMinutes.set(this.#running.minute, this.#running.reading);
      const minutes = Array.from({ length: query.count }, (_, i) => pastMinutes.get(query.first + i));
      return { op: 'history', nodes: [{ node, minutes }], missing: [] };
    }
    const span = this.#last(query.window);
    const shards = Array.from({ length: this.#parts.shards }, (_, shard) => ({
      shard,
      state: this.#stateOf(shard),
      // A shard that woke during the window had no traffic before. Its rates must add up to the node's.
      ...figuresOf([{ ...(span.shards[shard] ?? emptyReading()), ms: span.node.ms }]),
    }));
    return { op: 'stats', nodes: [{ node, reading: span.node, shards }], missing: [] };
  }

  /** Joins the fewest of the latest spans that cover the window, to the nearest second. */
  #last(window: number): Span {
    const spans = window <= MINUTE ? this.#seconds : this.#minutes;
    let first = spans.length;
    for (let covered = 0; first > 0 && covered < window - SECOND / 2;) covered += spans[--first].node.ms;
    return spans.slice(first).reduce(extend, emptySpan());
  }

  #stateOf(shard: number): ShardState {
    const reading = this.#seconds.at(-1)?.shards[shard] ?? null;
    if (reading === null) return 'sleeping';
    if (reading.unresponsive > 0) return 'unresponsive';
    return shard < this.#parts.activeShards() ? 'active' : 'standby';
  }

  #read(): void {
    const { meters, shards, log } = this.#parts;
    const now = performance.now();
    let engines: (Reading | null)[];
    try {
      engines = meters.read(now - this.#readAt);
    } catch (error) {
      // The process may be out of file descriptors. The next reading then covers this second too.
      log.debug({ err: error }, 'the figures of the shards cannot be read');
      return;
    }
    const primary = this.#readPrimary(now - this.#readAt);
    this.#readAt = now;
    const node = sumOf([primary, ...engines.filter((reading) => reading !== null)]);
    this.#add({ node, shards: engines.slice(0, shards) });
  }

  #readPrimary(ms: number): Reading {
    const { user, system } = process.cpuUsage(this.#cpu);
    this.#cpu = { user: this.#cpu.user + user, system: this.#cpu.system + system };
    return { ...emptyReading(), ms, cpuSeconds: (user + system) / 1e6, memory: process.memoryUsage.rss() };
  }

  #add(second: Span): void {
    const { pastMinutes } = this.#parts;
    if (this.#seconds.push(second) > MINUTE / SECOND) this.#seconds.shift();
    const minute = Math.floor(Date.now() / MINUTE);
    if (minute !== this.#running?.minute) {
      void this.#saveRunning();
      // An earlier run of the node may have begun this minute.
      this.#running = { minute, reading: pastMinutes.get(minute) ?? emptyReading() };
      if (this.#minutes.push(emptySpan()) > MAX_WINDOW / MINUTE + 1) this.#minutes.shift();
    }
    extend(this.#minutes.at(-1)!, second);
    append(this.#running.reading, second.node);
  }

  async #saveRunning(): Promise<void> {
    if (this.#running === null) return;
    const { minute, reading } = this.#running;
    this.#parts.pastMinutes.set(minute, reading);
    await this.#parts.pastMinutes.save(minute);
  }
}
