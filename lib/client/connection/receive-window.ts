/**
 * Limits how far the broker may send ahead of the handlers. Bytes in a socket keep their order, so a critical
 * message waits behind all of them. At the broker it can overtake, and a backlog there slows the publishers.
 *
 *   window = bytes per ms of work × (AHEAD + 2 round trips)
 */

/**
 * The window holds this much work (ms). On a busy machine, broker or agent can wait several milliseconds for
 * a core.
 */
const AHEAD = 16;
/** The smallest window (bytes), so that even slow handlers have a few messages ready. */
const LEAST = 8 * 1024;
/** The most bytes by which one report of progress raises the limit of an oversized window. */
const MOST_TRICKLE = 64 * 1024;
/**
 * The broker considers a subscriber stuck if it stays silent for some seconds while messages wait. So
 * progress is reported at least this often (ms), even if the window is still open.
 */
const REPORT_EVERY = 1000;
/**
 * A handler that blocks the process this long (ms) may do so again, and no timer runs meanwhile. So its
 * progress is reported at once.
 */
const LONG = 250;
/**
 * An agent that handles fewer bytes per millisecond is slow. For the smallest messages, that is about 6 µs
 * each.
 */
const SLOW = 16 * 1024;

/** The connection. */
export interface ReceiveWindowOwner {
  /** The shortest round trip seen (ms), which approximates the network alone. */
  readonly roundTrip: number;
  /** Lets the broker send up to `limit` bytes in total. Only a grant with `isProgress` restarts its stall timer. */
  grant(limit: number, isProgress: boolean): void;
}

export class ReceiveWindow {
  /** The handlers are slow enough that reading all input before calling them pays off. */
  isSlow = false;
  private readonly owner: ReceiveWindowOwner;
  private readonly most: number;
  private size: number = LEAST;
  /**
   * Byte counts of this connection: received, handled, and granted to the broker. A `limit` of 0 means no
   * limit yet.
   */
  received = 0;
  private done = 0;
  private limit = 0;
  /** The value of `done` when the size was last computed, and the working time since then (ms). */
  private weighed = 0;
  private work = 0;
  private begun = 0;
  private isAtWork = false;
  /**
   * Received bytes that were not waiting at the last `progress`. It drops when handlers that wait for the
   * broker get an answer.
   */
  private handled = 0;
  /** There is progress that the broker has not heard of since `saidAt`. */
  private isUntold = false;
  /** Since the last grant, the window has had room or its waiting messages have moved. */
  private hasProgressed = true;
  private saidAt = 0;
  private timer: ReturnType<typeof setTimeout> | undefined = undefined;

  /** `most`: the most unhandled bytes that this agent can hold. */
  constructor(most: number, owner: ReceiveWindowOwner) {
    this.owner = owner;
    this.most = most;
  }

  /** The connection has ended. */
  stop(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.isUntold = false;
  }

  /** A batch has arrived and is about to be read. */
  begin(size: number): void {
    this.received += size;
    // An agent that receives little never sets a limit. Set one before handling a large batch, because much
    // may follow.
    if (this.limit === 0 && this.received > LEAST / 2) this.renew();
    if (this.isAtWork) return;
    this.isAtWork = true;
    this.begun = performance.now();
  }

  /**
   * `waiting` of the received bytes still wait for their handlers. `hasStarted` says whether the handler of a
   * waiting message has started since the last call.
   */
  progress(waiting: number, hasStarted = true): void {
    const handled = this.received - waiting;
    // Control frames and the messages of skipping subscriptions pass a full window, even if its handler hangs.
    const isProgress = hasStarted || waiting < this.size;
    this.hasProgressed ||= isProgress;
    this.isUntold = waiting > 0 && (this.isUntold || hasStarted || (isProgress && handled > this.handled));
    this.handled = handled;
    this.done = Math.max(this.done, handled);
    let worked = 0;
    if (this.isAtWork || waiting > 0) {
      const now = performance.now();
      if (this.isAtWork) worked = now - this.begun;
      this.work += worked;
      this.begun = now;
      this.isAtWork = waiting > 0;
    }
    if (this.limit === 0) return;
    if (this.limit - this.done <= this.size / 2) this.renew();
    else if (this.isUntold) this.tell(worked >= LONG);
  }

  /** Reports progress by repeating the limit, now or when it is due. */
  private tell(atOnce: boolean): void {
    const wait = this.saidAt + REPORT_EVERY - this.begun;
    if (atOnce || wait <= 0) this.renew();
    else
      this.timer ??= setTimeout(() => {
        this.timer = undefined;
        if (this.isUntold) this.renew();
      }, wait);
  }

  private renew(): void {
    const bytes = this.done - this.weighed;
    if (bytes > 0) {
      // A clock of whole milliseconds may not have moved.
      const speed = bytes / this.work;
      const wanted = speed * (AHEAD + 2 * this.owner.roundTrip);
      this.size = Math.round(Math.min(Math.max(wanted, LEAST), 2 * this.size, this.most));
      this.isSlow = speed < SLOW;
      this.weighed = this.done;
      this.work = 0;
    }
    // While messages wait, an oversized window shrinks at half the pace of the handlers. At their full pace the
    // broker could send nothing for minutes, and its held publishers would stand still.
    const trickle = this.isUntold ? Math.min(Math.floor(bytes / 2), MOST_TRICKLE) : 0;
    const limit = Math.max(this.limit + trickle, this.done + this.size);
    if (limit === this.limit && !this.isUntold) return;
    this.limit = limit;
    this.isUntold = false;
    if (this.hasProgressed) this.saidAt = performance.now();
    this.owner.grant(limit, this.hasProgressed);
    this.hasProgressed = false;
  }
}
