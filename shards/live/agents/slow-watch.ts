/**
 * Finds the slow subscribers of an engine, and the publishers that they hold back. The results feed the log,
 * the metrics and `flowbus agents`. The log also names agents that hang. The watch samples once a second, so
 * it adds no cost per message.
 */

import { describeTrouble } from '../../../lib/telemetry/activity.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import { type SlowAgent, worstOf } from '../../../lib/telemetry/slow-agents.js';
import { PressureState } from '../../base/queues/pressure.js';
import type { TelemetryBlock } from '../../base/telemetry/block.js';
import type { Exchange } from '../routing/exchange.js';
import type { Session } from '../routing/session.js';
import { activityOf, heldBy } from './session-activity.js';

/** The time between two samples (ms). */
const SAMPLE_INTERVAL = 1000;
/**
 * A slow subscriber holds and releases in turns. It counts as slow until it has held nobody this long (ms).
 */
const CALM = 10_000;
/** The least time between two log lines (ms). */
const LOG_INTERVAL = 10_000;

interface Sighting {
  about: SlowAgent;
  seenAt: number;
  /** The number of samples in which the subscriber was behind. A single one may be just a burst. */
  samples: number;
  /** The last state that was logged. */
  logged: SlowAgent['state'] | null;
}

export class SlowWatch {
  readonly #exchange: Pick<Exchange, 'now' | 'clock' | 'settings'>;
  readonly #block: TelemetryBlock;
  readonly #log: Pick<Logger, 'warn'>;
  readonly #sightings = new Map<Session, Sighting>();
  /** The hanging agents that the log has named. */
  #named = new Set<Session>();
  #sampledAt = Number.NEGATIVE_INFINITY;
  #loggedAt = Number.NEGATIVE_INFINITY;

  constructor(
    exchange: Pick<Exchange, 'now' | 'clock' | 'settings'>,
    block: TelemetryBlock,
    log: Pick<Logger, 'warn'>,
  ) {
    this.#exchange = exchange;
    this.#block = block;
    this.#log = log;
  }

  /** Call this several times a second, with the sessions that may be slow, and those that hang. */
  check(sessions: Iterable<Session>, hanging: readonly Session[] = []): void {
    const { clock } = this.#exchange;
    if (clock - this.#sampledAt < SAMPLE_INTERVAL) return;
    this.#sampledAt = clock;
    for (const session of sessions) this.#sample(session);
    const slow: Sighting[] = [];
    for (const [session, sighting] of this.#sightings) {
      if (session.sink === null || clock - sighting.seenAt >= CALM) this.#sightings.delete(session);
      else if (sighting.samples > 1) slow.push(sighting);
    }
    this.#block.slow.write(slow.map(({ about }) => about));
    if (clock - this.#loggedAt >= LOG_INTERVAL) this.#report(slow);
    if (clock - this.#loggedAt >= LOG_INTERVAL) this.#reportHanging(hanging);
  }

  #sample(session: Session): void {
    const { pressure, sink, agent, lanes } = session;
    const isStuck = pressure.state === PressureState.shedding;
    if (sink === null || (!isStuck && pressure.held.size === 0)) return;
    const { clock, settings } = this.#exchange;
    const holds = heldBy(pressure.held);
    const isNode = agent.agentType === 'node' && agent.epoch === 0;
    const about: SlowAgent = {
      agentId: isNode ? `node ${agent.agentId}` : agent.agentId,
      node: settings.node,
      state: isStuck ? 'stuck' : 'slow',
      waiting: lanes.bytes,
      holds,
      moreHeld: pressure.held.size - holds.length,
    };
    const before = this.#sightings.get(session);
    const samples = (before?.samples ?? 0) + 1;
    this.#sightings.set(session, { about, seenAt: clock, samples, logged: before?.logged ?? null });
  }

  /** Logs one agent that has not been named since it began to hang. */
  #reportHanging(hanging: readonly Session[]): void {
    this.#named = new Set(hanging.filter((session) => this.#named.has(session)));
    for (const { tally } of this.#named) tally.hasWarned = false;
    const session = hanging.find((one) => !this.#named.has(one));
    if (session === undefined) return;
    this.#named.add(session);
    this.#loggedAt = this.#exchange.clock;
    const row = activityOf(session, this.#exchange, false);
    // The agent's own limit for its handlers may be shorter than the broker's.
    const trouble = session.tally.hasWarned ? 'handler' : row.trouble;
    session.tally.hasWarned = false;
    this.#log.warn(
      { agentId: row.agentId, reason: describeTrouble({ ...row, trouble }) },
      'an agent is stuck: see flowbus agents --slow',
    );
  }

  /** Logs the worst agent that has not been logged yet. The others follow in later lines. */
  #report(slow: readonly Sighting[]): void {
    const news = slow.filter(({ about, logged }) => logged !== 'stuck' && logged !== about.state);
    const [worst] = worstOf(news.map(({ about }) => about));
    const sighting = news.find(({ about }) => about === worst);
    if (sighting === undefined) return;
    const { agentId, state, waiting, holds, moreHeld } = worst;
    sighting.logged = state;
    this.#loggedAt = this.#exchange.clock;
    if (state === 'stuck')
      this.#log.warn({ agentId, waiting }, 'a subscriber is stuck and loses messages: see flowbus agents');
    else
      this.#log.warn(
        { agentId, waiting, holds, ...(moreHeld > 0 && { moreHeld }) },
        'a slow subscriber holds back publishers: see flowbus agents',
      );
  }
}
