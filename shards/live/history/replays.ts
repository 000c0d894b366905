/** The running replays of this shard, from the request to the live subscription. */

import { FlowbusError } from '../../../lib/errors.js';
import { patternsOverlap } from '../../../lib/topics/topic.js';
import { MAX_PATTERNS } from '../../../lib/wire/control.js';
import type { Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import type { Sessions } from '../agents/sessions.js';
import type { Exchange } from '../routing/exchange.js';
import type { Interest } from '../routing/interest.js';
import { isWithin } from '../routing/offsets.js';
import { JoiningSession } from '../routing/route.js';
import { Feed, type Session, type SessionReplay } from '../routing/session.js';
import type { History } from './history.js';
import { Replay, type ReplayRequest } from './replay.js';
import type { Retained } from './retained.js';

/** Replays of one connection that may read the history at a time. */
const MAX_REPLAYS = 64;
/** A JSON subscribe begins one replay for each pattern. This many may wait for their turn. */
const MAX_WAITING = 2 * MAX_PATTERNS;

/** The state of one replay, while its session joins one or more patterns. */
class RunningReplay implements SessionReplay {
  readonly patterns: readonly string[];
  readonly request: ReplayRequest;
  /** One for each pattern. Empty before the join, and after the session has unsubscribed. */
  joins: JoiningSession[] = [];
  reading: Replay | null = null;
  /** It begins when these replays have ended. */
  after: readonly SessionReplay[] = [];
  /** The connection was lost. Last values are still sent, because the session may be resumed. */
  isInterrupted = false;
  feed: SessionReplay['feed'];
  finish: SessionReplay['finish'] = () => {};

  constructor(request: ReplayRequest) {
    this.patterns = request.patterns;
    this.request = request;
    this.feed = () => Feed.joins;
  }
}

export class Replays {
  readonly history: History;
  readonly #exchange: Exchange;
  readonly #interest: Interest;
  readonly #sessions: Sessions;
  readonly #retained: Retained;
  /** By session, the number of its replays that read the history. */
  readonly #reading = new WeakMap<Session, number>();

  constructor(
    exchange: Exchange,
    interest: Interest,
    sessions: Sessions,
    history: History,
    retained: Retained,
  ) {
    this.#retained = retained;
    this.history = history;
    this.#exchange = exchange;
    this.#interest = interest;
    this.#sessions = sessions;
  }

  /**
   * Begins a replay, and resolves when every live shard knows the patterns. `acknowledge` is called before
   * the first replayed message, and after everything that was queued for the session. Rejects with
   * HISTORY_UNAVAILABLE or LIMIT_REACHED.
   */
  async begin(session: Session, request: ReplayRequest, acknowledge: () => void): Promise<void> {
    this.#check(session, request.patterns, 1, MAX_REPLAYS);
    await this.#begin(session, [request], [], acknowledge);
  }

  /** Like `begin`, with one replay and one `acknowledge` for each pattern. If it throws, none has begun. */
  beginEach(
    session: Session,
    patterns: readonly string[],
    requestFor: (pattern: string) => ReplayRequest,
    acknowledge: () => void,
  ): void {
    this.#check(session, patterns, patterns.length, MAX_WAITING);
    // A JSON message names no replay. Two overlapping replays at a time would both bring the messages that
    // are published meanwhile.
    const running = [...(session.replays ?? [])].filter((one) => (one as RunningReplay).reading !== null);
    this.#begin(session, patterns.map(requestFor), running, acknowledge);
  }

  #check(session: Session, patterns: readonly string[], count: number, most: number): void {
    if (!patterns.every((pattern) => this.history.covers(pattern)))
      throw new FlowbusError('HISTORY_UNAVAILABLE');
    if ((session.replays?.size ?? 0) + count > most)
      throw new FlowbusError('LIMIT_REACHED', `A connection may have ${most} replays under way.`);
    this.#sessions.checkRoom(session, patterns);
  }

  /** Each new replay waits for the replays in `running` that overlap it. */
  async #begin(
    session: Session,
    requests: readonly ReplayRequest[],
    running: readonly SessionReplay[],
    acknowledge: () => void,
  ): Promise<void> {
    const replays = requests.map((request) => new RunningReplay(request));
    for (const replay of replays) session.replays = (session.replays ?? new Set()).add(replay);
    session.queue.wantsOffsets = true;
    await this.#exchange.chores.run(
      `replay for ${session.agent.agentId}`,
      this.#join(session, replays, running),
    );
    await this.#interest.settled();
    this.#exchange.tick();
    for (const replay of replays)
      if (session.replays?.has(replay)) this.#prepare(session, replay, acknowledge);
  }

  *#join(session: Session, replays: readonly RunningReplay[], running: readonly SessionReplay[]): Strides {
    for (const replay of replays)
      for (const pattern of replay.patterns) {
        if (!session.replays?.has(replay)) break;
        replay.after = running.filter(({ patterns }) => patternsOverlap(patterns[0], pattern));
        const join = new JoiningSession(session, pattern);
        replay.joins.push(join);
        this.#interest.join(join);
        yield;
      }
  }

  /** From now on the session's chore feeds the replay. */
  #prepare(session: Session, replay: RunningReplay, acknowledge: () => void): void {
    const { request, patterns } = replay;
    this.#exchange.counters[C.replays]++;
    // A binary client tells its replays apart, so each new one gets the last values of its own.
    const isOwn = session.ids.announces && request.cursor === null;
    const fresh = patterns.filter((pattern) => isOwn || !session.patterns.has(pattern));
    const askedAt = this.#exchange.clock;
    const onBegin = (offsets: readonly number[]): void => {
      acknowledge();
      // A client with a cursor has the earlier values, except those that no history keeps.
      this.#giveValues(session, replay, fresh, (offset) =>
        request.cursor === null ? !isWithin(offset, offsets) : offset === 0,
      );
    };
    // There may be last values among the missed messages.
    const onGap = (from: readonly number[], to: readonly number[]): void =>
      this.#giveValues(
        session,
        replay,
        patterns,
        (offset) => isWithin(offset, from) && !isWithin(offset, to),
      );
    replay.feed = (allowance, socketEmpty) => {
      if (replay.reading === null) {
        const reading = this.#reading.get(session) ?? 0;
        if (reading === MAX_REPLAYS || replay.after.some((one) => session.replays?.has(one)))
          return Feed.waits;
        replay.after = [];
        this.#reading.set(session, reading + 1);
        // Created this late, so that the session need not wait for messages that another subscription brought
        // meanwhile.
        replay.reading = new Replay(this.#exchange, this.history, session, request, askedAt, onBegin, onGap);
      }
      if (replay.reading.isPaused) return Feed.waits;
      return replay.reading.feed(allowance, socketEmpty) ? Feed.caughtUp : Feed.goesOn;
    };
    replay.finish = () => {
      if (replay.joins.length > 0) this.#interest.subscribe(session, patterns);
      this.#end(session, replay);
      replay.reading!.announceEnd();
    };
    session.touch();
  }

  /** Pauses the replay until these last values are queued. */
  #giveValues(
    session: Session,
    replay: RunningReplay,
    patterns: readonly string[],
    wants: (offset: number) => boolean,
  ): void {
    const reading = replay.reading!;
    reading.isPaused = true;
    this.#retained.giveToReplay(this.#exchange, session, patterns, {
      stream: replay.request.stream,
      wants: (offset) => (replay.isInterrupted || session.replays?.has(replay) === true) && wants(offset),
      onEnd: () => {
        reading.isPaused = false;
        session.touch();
      },
    });
  }

  /**
   * Ends the replays of unsubscribed patterns, or all if `patterns` is null because the connection is gone.
   * The streams in `owing` still run to their end.
   */
  cancel(session: Session, patterns: readonly string[] | null, owing: readonly number[] = []): void {
    if (session.replays === null) return;
    const unwanted = new Set(patterns);
    for (const one of session.replays) {
      const replay = one as RunningReplay;
      replay.isInterrupted = patterns === null;
      if (owing.includes(replay.request.stream)) this.#leave(replay);
      else if (patterns === null || replay.patterns.some((pattern) => unwanted.has(pattern)))
        this.#end(session, replay);
    }
  }

  #end(session: Session, replay: RunningReplay): void {
    if (replay.reading !== null) this.#reading.set(session, this.#reading.get(session)! - 1);
    session.replays!.delete(replay);
    if (session.replays!.size === 0) session.replays = null;
    this.#leave(replay);
    // Other replays may have waited for this one.
    session.touch();
  }

  #leave(replay: RunningReplay): void {
    for (const join of replay.joins) this.#interest.unjoin(join);
    replay.joins = [];
  }
}
