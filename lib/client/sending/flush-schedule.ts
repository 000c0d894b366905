/** Decides when to flush: at the end of the tick, or some cycles later if the agent keeps publishing. */
import type { SendQueues } from './send-queues.js';
import type { Sender } from './sender.js';

/**
 * A flush waits until a pass over the microtasks publishes nothing new, so a promise chain goes out as one
 * batch. It waits at most this many passes.
 */
const MAX_PASSES = 8;
/**
 * A callback of this promise is a microtask. Node's `queueMicrotask` would make an async resource for each.
 */
const RESOLVED = Promise.resolve();

/**
 * The least time between two flushes of a series (ms). Its messages leave together, which is quicker than a
 * system call for each. A pause of 40 or 80 µs would add 30 µs to the median latency. In browsers a cycle
 * takes longer anyway.
 */
const PAUSE = 0.02;
/**
 * A series begins after this many quick ticks. Earlier messages leave at once, because a waiting batch also
 * waits for the program's other work. At 10,000 messages a second, that added 70 µs to the median latency.
 */
const SERIES_TICKS = 4;
/**
 * An agent floods if it publishes this many bytes within FLOOD_PAUSE (ms) of the last flush. Its batch then
 * stays open while each cycle adds to it. Bursts of 256 messages need half the writes, and go a quarter faster.
 */
const FLOOD = 8 * 1024;
const FLOOD_PAUSE = 1;
const canWait = typeof setImmediate === 'function';

export class FlushSchedule {
  /** Messages written so far. */
  published = 0;
  private scheduled = false;
  /** Passes over the microtasks since the flush was scheduled, and `published` at the last pass. */
  private passes = 0;
  private seen = 0;
  /** The time of the last flush (ms), and `spent` after it. */
  private flushedAt = 0;
  private spentAtFlush = 0;
  /** Counts the ticks that came within PAUSE of the last flush. A later tick halves the count. */
  private quickTicks = 0;
  /** `published` at the last `cycle`. */
  private seenAtCycle = 0;
  private readonly onTick = (): void => this.tick();
  private readonly onCycle = (): void => this.cycle();
  private readonly queues: SendQueues;
  private readonly sender: Sender;

  constructor(queues: SendQueues, sender: Sender) {
    this.queues = queues;
    this.sender = sender;
  }

  /** Makes sure that a flush follows. Returns false if one was scheduled already. */
  begin(): boolean {
    if (this.scheduled) return false;
    this.scheduled = true;
    this.passes = 0;
    this.seen = this.published;
    void RESOLVED.then(this.onTick);
    return true;
  }

  /** Runs as a microtask, and waits for another pass while the agent keeps publishing. */
  private tick(): void {
    if (this.seen !== this.published && this.passes < MAX_PASSES) {
      this.seen = this.published;
      this.passes++;
      void RESOLVED.then(this.onTick);
      return;
    }
    const isQuick = performance.now() - this.flushedAt < PAUSE;
    // One late tick does not end a long series.
    this.quickTicks = isQuick ? Math.min(this.quickTicks + 1, 2 * SERIES_TICKS) : this.quickTicks >> 1;
    this.cycle();
  }

  /** Flushes, or waits for the next cycle of the event loop during a series or a flood. */
  private cycle(): void {
    const pause = this.isFlooding ? FLOOD_PAUSE : this.quickTicks >= SERIES_TICKS ? PAUSE : 0;
    this.seenAtCycle = this.published;
    if (canWait && performance.now() - this.flushedAt < pause) {
      setImmediate(this.onCycle);
      return;
    }
    this.scheduled = false;
    this.sender.flush();
    this.flushedAt = performance.now();
    this.spentAtFlush = this.sender.spent;
  }

  /** Urgent messages never wait for a batch to fill. */
  private get isFlooding(): boolean {
    const bytes = this.sender.spent - this.spentAtFlush + this.queues.bytes;
    return bytes >= FLOOD && this.published !== this.seenAtCycle && this.queues.urgent.open === null;
  }
}
