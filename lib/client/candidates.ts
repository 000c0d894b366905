/** The agents that have one capability, and how well each of them answers this agent's requests. */
import type { ErrorCode } from '../errors.js';
import { Breaker, type BreakerPolicy } from '../queues/breaker.js';

/** The defaults of mailboxes. */
const POLICY: BreakerPolicy = { failures: 5, window: 300_000, coolDown: 5000, slowAck: 0 };
/** An open breaker counts as so many unanswered requests: more than an agent can have. */
const OPEN = 1 << 20;

export class Candidate {
  readonly agentId: string;
  private readonly breaker: Breaker;
  private asked: number;
  private pending: number;
  /** A request that timed out counts as unanswered until then, or until the next reply. */
  private owesUntil: number;

  constructor(agentId: string) {
    this.agentId = agentId;
    this.breaker = new Breaker(POLICY);
    this.asked = 0;
    this.pending = 0;
    this.owesUntil = 0;
  }

  /** The candidate with the lowest rank is chosen. `byLoad`: unanswered requests count. */
  rank(now: number, byLoad: boolean): number {
    const load = byLoad ? this.pending + (now < this.owesUntil ? 1 : 0) : 0;
    return this.breaker.admits(now) ? load : OPEN + load;
  }

  /** It gets a request. Returns the number for `end`. */
  begin(): number {
    this.pending++;
    this.asked++;
    // While all breakers are open, further requests follow a probe. They must not replace it.
    if (this.breaker.admits(performance.now())) this.breaker.gave(this.asked);
    return this.asked;
  }

  /** `code`: why the request failed; null: it was answered. */
  end(request: number, code: ErrorCode | null): void {
    this.pending--;
    if (code === null) {
      this.owesUntil = 0;
      this.breaker.succeeded(request);
    } else if (code === 'TIMEOUT') {
      this.owesUntil = performance.now() + POLICY.coolDown;
      this.breaker.failed(request, 'timeout', false, performance.now());
    } else if (code === 'HANDLER_FAILED') this.breaker.failed(request, 'nack', false, performance.now());
    else this.breaker.released(request);
  }
}

export class Candidates {
  private all: Candidate[];
  private last: number;

  constructor() {
    this.all = [];
    this.last = 0;
  }

  get isEmpty(): boolean {
    return this.all.length === 0;
  }

  replace(agentIds: readonly string[]): void {
    const known = new Map(this.all.map((candidate) => [candidate.agentId, candidate]));
    this.all = agentIds.map((agentId) => known.get(agentId) ?? new Candidate(agentId));
  }

  /** False: it was not among them. */
  remove(agentId: string): boolean {
    const at = this.all.findIndex((candidate) => candidate.agentId === agentId);
    if (at >= 0) this.all.splice(at, 1);
    return at >= 0;
  }

  /** The next in turn whose breaker is not open, or any if all are. `byLoad`: among those with the fewest unanswered requests. */
  take(byLoad: boolean): Candidate {
    const { all, last } = this;
    const now = performance.now();
    let least = Number.POSITIVE_INFINITY;
    for (let step = 1; step <= all.length && least > 0; step++) {
      const at = (last + step) % all.length;
      const rank = all[at].rank(now, byLoad);
      if (rank >= least) continue;
      least = rank;
      this.last = at;
    }
    return all[this.last];
  }
}
