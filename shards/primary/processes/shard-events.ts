/** Tells the primary of breakers and takeovers, for the record of recovery. A flood of them becomes a few messages. */
import type { BreakerChange } from '../../../lib/wire/control.js';
import type { EngineEvent } from '../../live/control/recovery-views.js';

/** A shard notes at most this many breakers in each interval (ms). The log and the metrics have all. */
const MAX_BREAKERS = 16;
const BREAKER_INTERVAL = 10_000;

const FAILURES: Partial<Record<BreakerChange['reason'], string>> = {
  nack: 'its handler reported an error',
  timeout: 'a lease ran out',
  'slow-ack': 'its handler took too long',
};

export class ShardEvents {
  readonly #note: (event: EngineEvent) => void;
  #breakers = 0;
  #breakersSince = Number.NEGATIVE_INFINITY;
  /** The copies that have taken over since the last `flush`, by the lost node. */
  readonly #takeovers = new Map<string, number>();

  constructor(note: (event: EngineEvent) => void) {
    this.#note = note;
  }

  breakerOpened(agentId: string, { name, reason }: BreakerChange, now: number): void {
    if (now - this.#breakersSince >= BREAKER_INTERVAL) {
      this.#breakersSince = now;
      this.#breakers = 0;
    }
    if (++this.#breakers > MAX_BREAKERS) return;
    this.#note({
      kind: 'breaker',
      subject: { kind: 'agent', name: agentId },
      why: `Agent ${agentId} keeps failing at its jobs: ${FAILURES[reason] ?? reason}.`,
      what: `Its circuit breaker has opened, so it gets no jobs of ${name} for a while.`,
    });
  }

  tookOver(lost: string): void {
    this.#takeovers.set(lost, (this.#takeovers.get(lost) ?? 0) + 1);
  }

  /** Called periodically. */
  flush(): void {
    for (const [lost, count] of this.#takeovers) this.#note({ kind: 'copies', lost, count });
    this.#takeovers.clear();
  }
}
