/** An agent as the model knows it, and what it has subscribed to. */
import type { WhenSlow } from '../../lib/wire/control.js';
import type { Process } from './world.js';

/** Messages that were published between these times (ms) may be lost. */
interface Excuse {
  readonly cause: Cause;
  readonly from: number;
  to: number;
}

/** After a process was blocked, it reads for so long (ms) what has come meanwhile. */
const CATCHING_UP = 1000;

/** From when until when (ms). */
interface Absence {
  readonly from: number;
  readonly to: number;
}

/** The subscriber lost its connection, or finished nothing for so long that it was stuck. */
type Cause = 'cut' | 'stuck';

/** An agent from its coming to its leaving. */
export class Presence {
  readonly name: string;
  /** The node that it is connected to. */
  readonly node: string;
  /** Since when its connection has stood (ms). */
  since: number;
  /** Milliseconds that its handlers take. */
  readonly work: number;
  /** Messages that gap events told it of; infinite: nobody knows how many. */
  missed: number;
  readonly excuses: Excuse[];
  /** Times without a connection that are over. */
  readonly absences: Absence[];
  /** Null before it has connected. */
  process: Process | null;
  /** When it connected last (ms). */
  backAt: number;
  /** A shard of its node was killed. */
  mayLoseSession: boolean;
  /** When it lost its connection last (ms). */
  cutAt: number;
  /** Until when messages from other nodes may be lost, since its session may be a new one (ms). */
  farExcusedUntil: number;
  /** Assured messages that it is at work on. */
  atWork: number;
  /** From when until when its handlers blocked its process last (ms). */
  blockedFrom: number;
  blockedUntil: number;
  /** Its process was killed, and none of its tasks did that. */
  wasKilled: boolean;
  /** It got frames that it could not read. */
  gotDamaged: boolean;
  /** When it left (ms); infinite: it is still there. */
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

  /** Since when it is without a connection (ms); infinite: it has one. */
  get lostAt(): number {
    // While its process stands still, it has not heard of it.
    const cuts = [this.cutAt, this.process?.cutAt ?? 0].filter((at) => at > this.backAt);
    return Math.min(...cuts);
  }

  /** It was without a connection for so long (ms), at some time between these. */
  wasAwayFor(ms: number, from: number, to: number): boolean {
    const isLong = (absence: Absence): boolean =>
      absence.to > from && Math.min(absence.to, to) - absence.from >= ms;
    return isLong({ from: this.lostAt, to }) || this.absences.some(isLong);
  }

  /** Its process stands still for so long (ms), behind what blocks it already. Returns until when. */
  block(now: number, time: number): number {
    if (!this.wasBlocked(now)) this.blockedFrom = now;
    this.blockedUntil = Math.max(this.blockedUntil, now) + time;
    return this.blockedUntil;
  }

  /** What it begins with now may have waited for that. */
  wasBlocked(now: number): boolean {
    return now < this.blockedUntil + CATCHING_UP;
  }

  /** It is connected again. */
  returns(now: number): void {
    this.absences.push({ from: this.lostAt, to: now });
    this.backAt = now;
  }

  has(cause: Cause): boolean {
    return this.excuses.some((excuse) => excuse.cause === cause);
  }

  /** Messages may be lost from `from` on, until `to`; absent: the end is not known yet. */
  excuse(cause: Cause, from: number, to = Number.POSITIVE_INFINITY): void {
    // Older messages may still have waited for a slow agent.
    this.excuses.push({ cause, from: this.work > 0 ? Number.NEGATIVE_INFINITY : from, to });
  }

  isExcused(at: number): boolean {
    return this.excuses.some(({ from, to }) => from <= at && at <= to);
  }
}

export class Subscription {
  readonly presence: Presence;
  readonly pattern: string;
  readonly whenSlow: WhenSlow;
  /** Messages must arrive from this time on (ms): those of its own node, and those of other nodes. */
  since: number;
  farSince: number;
  hasEnded: boolean;
  readonly heard: Set<number>;
  /** The last message of each sender, topic and lane. */
  readonly last: Map<string, number>;
  /** The last value that it heard, by topic. */
  readonly values: Map<string, number>;

  constructor(presence: Presence, pattern: string, whenSlow: WhenSlow) {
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
