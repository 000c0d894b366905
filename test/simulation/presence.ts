/** The model's record of an agent and its subscriptions. */
import type { WhenSlow } from '../../lib/wire/control.js';
import type { Process } from './world.js';

/** Messages that were published between these times (ms) may be lost. */
interface Excuse {
  readonly cause: Cause;
  readonly from: number;
  to: number;
}

/** After a process was blocked, it needs this long (ms) to read the messages that arrived meanwhile. */
const CATCHING_UP = 1000;

/** A period without a connection (ms). */
interface Absence {
  readonly from: number;
  readonly to: number;
}

/** The subscriber lost its connection, or was stuck because it finished no message in time. */
type Cause = 'cut' | 'stuck';

/** One stay of an agent, from connecting to leaving. */
export class AgentModel {
  readonly name: string;
  /** The node that it is connected to. */
  readonly node: string;
  /** When it first connected (ms). */
  since: number;
  /** Milliseconds that its handlers take. */
  readonly work: number;
  /** The number of messages that gap events reported. Infinite if a gap event had no count. */
  missed: number;
  readonly excuses: Excuse[];
  /** The absences that have ended. */
  readonly absences: Absence[];
  /** Null before it has connected. */
  process: Process | null;
  /** When it last connected (ms). */
  backAt: number;
  /** A shard of its node was killed. */
  mayLoseSession: boolean;
  /** When it last lost its connection (ms). */
  cutAt: number;
  /** Messages from other nodes may be lost until this time (ms), because its session may be new. */
  farExcusedUntil: number;
  /** The number of assured messages that it is working on. */
  atWork: number;
  /** The last period in which its handlers blocked its process (ms). */
  blockedFrom: number;
  blockedUntil: number;
  /** Its process was killed by the plan, or by a handler past its lease. No job in flight is to blame. */
  wasKilled: boolean;
  /** It got frames that it could not read. */
  gotDamaged: boolean;
  /** When it left (ms). Infinite while it is present. */
  leftAt: number;
  readonly subscriptions: Subscription[];

  constructor(name: string, node: string, work: number) {
    this.name = name;
    this.node = node;
    this.since = Number.POSITIVE_INFINITY;
    this.work = work;
    this.missed = 0;
    this.excuses = [];
    this.absences = [];
    this.process = null;
    this.backAt = Number.POSITIVE_INFINITY;
    this.mayLoseSession = false;
    this.cutAt = Number.NEGATIVE_INFINITY;
    this.farExcusedUntil = Number.NEGATIVE_INFINITY;
    this.atWork = 0;
    this.blockedFrom = 0;
    this.blockedUntil = 0;
    this.wasKilled = false;
    this.gotDamaged = false;
    this.leftAt = Number.POSITIVE_INFINITY;
    this.subscriptions = [];
  }

  get hasLeft(): boolean {
    return this.leftAt !== Number.POSITIVE_INFINITY;
  }

  get wasCut(): boolean {
    return this.has('cut');
  }

  /** When its current absence began (ms). Infinite while it is connected. */
  get lostAt(): number {
    // A paused process has not yet noticed that its connection closed.
    const cuts = [this.cutAt, this.process?.cutAt ?? 0].filter((at) => at > this.backAt);
    return Math.min(...cuts);
  }

  /** Whether an absence that overlaps `from` to `to` had lasted at least `ms` by then. */
  wasAwayFor(ms: number, from: number, to: number): boolean {
    const isLong = (absence: Absence): boolean =>
      absence.to > from && Math.min(absence.to, to) - absence.from >= ms;
    return isLong({ from: this.lostAt, to }) || this.absences.some(isLong);
  }

  /** Blocks its process for `time` ms, after any current block. Returns the time at which the block ends. */
  block(now: number, time: number): number {
    if (!this.wasBlocked(now)) this.blockedFrom = now;
    this.blockedUntil = Math.max(this.blockedUntil, now) + time;
    return this.blockedUntil;
  }

  /** Whether a message that it starts now may have been delayed by a block. */
  wasBlocked(now: number): boolean {
    return now < this.blockedUntil + CATCHING_UP;
  }

  /** Records that the agent has reconnected. */
  returns(now: number): void {
    this.absences.push({ from: this.lostAt, to: now });
    this.backAt = now;
  }

  has(cause: Cause): boolean {
    return this.excuses.some((excuse) => excuse.cause === cause);
  }

  /** Allows the loss of messages published between `from` and `to`. Omit `to` if the end is not known yet. */
  excuse(cause: Cause, from: number, to = Number.POSITIVE_INFINITY): void {
    // Older messages may still have been queued for a slow agent.
    this.excuses.push({ cause, from: this.work > 0 ? Number.NEGATIVE_INFINITY : from, to });
  }

  isExcused(at: number): boolean {
    return this.excuses.some(({ from, to }) => from <= at && at <= to);
  }
}

export class Subscription {
  readonly presence: AgentModel;
  readonly pattern: string;
  readonly whenSlow: WhenSlow;
  /** Messages must arrive from these times on (ms): `since` for its own node, `farSince` for other nodes. */
  since: number;
  farSince: number;
  hasEnded: boolean;
  readonly heard: Set<number>;
  /** The last message of each sender, topic and lane. */
  readonly last: Map<string, number>;
  /** The last value that it heard, by topic. */
  readonly values: Map<string, number>;

  constructor(presence: AgentModel, pattern: string, whenSlow: WhenSlow) {
    this.presence = presence;
    this.pattern = pattern;
    this.whenSlow = whenSlow;
    this.since = Number.POSITIVE_INFINITY;
    this.farSince = Number.POSITIVE_INFINITY;
    this.hasEnded = false;
    this.heard = new Set();
    this.last = new Map();
    this.values = new Map();
  }
}
