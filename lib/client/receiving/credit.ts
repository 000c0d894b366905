/**
 * Cuts the broker's credit by the bytes that wait for handlers, which in turn slows the publishers.
 *
 * Busy handlers that await the broker could deadlock without credit. They may need a message that is queued behind
 * many others, or the end of a hold that the agent's own backlog causes. So the agent reads on, up to `maxBuffered`.
 * If its handlers then stand still, they may be waiting for the agent itself. It then reads without a limit, until it
 * has room again. Live messages beyond the backlog's limit are dropped and reported as a gap. Jobs are never dropped.
 */
import type { Line } from '../connection/line.js';
import type { Settings } from '../options.js';
import type { Dispatch } from './dispatch.js';
import type { ReplayQueue } from './replay-queue.js';

/**
 * Messages behind a download cut the credit only beyond this fraction of `maxBuffered`, so that higher priorities still
 * arrive. Each part of a download adds some bytes to that, in case a flood has used the portion up.
 */
const PARKED_FRACTION = 0.25;
const CREDIT_PER_PART = 8 * 1024;

/** What the agent's handlers may be waiting for. */
export interface Waits {
  /** The broker takes no more of the agent's messages for now. */
  isStalled(): boolean;
  hasRequests(): boolean;
  hasMailboxes(): boolean;
}

export class Credit {
  /** Bytes by which the broker's credit is cut. */
  withheld = 0;
  private readonly dispatch: Dispatch;
  private readonly line: Line;
  private readonly replays: ReplayQueue;
  private readonly settings: Settings;
  private readonly waits: Waits;
  /** `dispatch.started` and `dispatch.parts` at the last report, and `parts` when the parking was last empty. */
  private startedBefore = 0;
  private partsReported = 0;
  private partsBefore = 0;
  /** Since when the agent's publishes have been held, and no waiting message has started (monotonic ms). */
  private heldSince: number | null = null;
  private hasGivenUp = false;

  constructor(dispatch: Dispatch, line: Line, replays: ReplayQueue, settings: Settings, waits: Waits) {
    this.dispatch = dispatch;
    this.line = line;
    this.replays = replays;
    this.settings = settings;
    this.waits = waits;
    dispatch.onProgress = () => this.report(false);
    dispatch.runs.onHanging = (hasBegun) => this.reportHandlers(hasBegun);
    dispatch.runs.onCheck = () => this.countHoldAsProgress();
  }

  /** So much waits that further messages stay at the broker, where `waitingBytes` cannot count them. */
  get isFarBehind(): boolean {
    return this.dispatch.waitingBytes > this.fetchedInDrain;
  }

  /** A draining agent fetches this many bytes of the messages that wait for it at the broker. */
  private get fetchedInDrain(): number {
    return this.settings.maxBuffered >>> 2;
  }

  /** Answers a checkup, or tells the broker that a handler hangs or has recovered. A warning reaches its log. */
  reportHandlers(isWarning: boolean): void {
    const { runs, backlog, blocking } = this.dispatch;
    let queued = backlog.length;
    for (const { waiting } of blocking.windows) queued += waiting.length;
    const handlers = { running: runs.size, ...runs.oldest(), queued };
    const { warnAfter } = this.settings;
    const flags = { isWarning, hangsOnJob: runs.hangsOnJob, hasFinishedLive: runs.takeFinishedLive() };
    this.line.connection?.reportHandlers({ handlers, warnAfter, ...flags });
  }

  private report(isHeld: boolean): void {
    const { started, parts } = this.dispatch;
    const hasStarted = started !== this.startedBefore;
    // A download that moves is progress for the broker's stall check.
    const isProgress = isHeld || hasStarted || parts !== this.partsReported;
    if (hasStarted) this.heldSince = null;
    this.startedBefore = started;
    this.partsReported = parts;
    this.withheld = this.toWithhold();
    this.dispatch.behind.report(this.line.connection);
    this.line.connection?.progress(this.withheld, isProgress);
  }

  private toWithhold(): number {
    const { line, replays, waits } = this;
    const { backlog, windows, parking, handlers, parts, isDraining } = this.dispatch;
    const { maxBuffered } = this.settings;
    const inWindows = windows.withheld();
    // Jobs that pass the credit must not use it up, or no live message would ever come.
    const inBacklog = line.isExpediting ? backlog.bytes - backlog.jobBytes : backlog.bytes;
    if (parking.length === 0) this.partsBefore = parts;
    const forParked = maxBuffered * PARKED_FRACTION + (parts - this.partsBefore) * CREDIT_PER_PART;
    const passable = Math.min(parking.bytes, forParked, maxBuffered);
    const excess = inBacklog + windows.bytes - maxBuffered;
    this.hasGivenUp = excess > 0 && (this.hasGivenUp || this.isHeldTooLong || windows.hasStuck);
    if (handlers.cycle.isSuspended) return 0;
    if (handlers.free <= 0 || inWindows > 0 || parking.bytes > passable) {
      // A replay begins only when the broker's backlog is empty.
      if (!replays.isEmpty) return 0;
      if (waits.hasRequests() || line.calls.isAwaited || waits.isStalled())
        return excess > 0 && !this.hasGivenUp && !line.calls.has('replay') && line.expedite() ? excess : 0;
      // Behind live messages at the broker, a job could neither start nor return to its mailbox.
      if ((inWindows > 0 || backlog.length > backlog.jobs) && waits.hasMailboxes()) line.expedite();
    }
    const uncounted = isDraining ? this.fetchedInDrain : 0;
    return Math.max(0, inBacklog + inWindows - Math.max(uncounted, Math.floor(passable)));
  }

  /**
   * Handlers that wait for a slow subscriber are not stuck, so the wait counts as progress. That ends at
   * `warnAfter`, because agents in a circle would hold each other for ever.
   */
  private countHoldAsProgress(): void {
    if (!this.dispatch.hasWaiting || !this.waits.isStalled()) {
      this.heldSince = null;
      return;
    }
    this.heldSince ??= performance.now();
    const isProgress = !this.isHeldTooLong;
    if (isProgress) this.dispatch.windows.noteProgress();
    this.report(isProgress);
  }

  /** A job that calls `working()` never hangs, so the hold has a clock of its own too. */
  private get isHeldTooLong(): boolean {
    if (this.heldSince === null) return false;
    return this.dispatch.runs.hasHanging || performance.now() - this.heldSince >= this.settings.warnAfter;
  }
}
