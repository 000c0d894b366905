/**
 * Decides whether the cluster refuses this node. A refused node is not ready. This class reads no clock.
 *
 * Two nodes with different secrets refuse each other, and neither can tell which one is wrong. So a node with
 * a link never counts as refused, and a running node needs more evidence than a starting one.
 */
import type { Dialer } from './network/dialer.js';
import type { MeshLog } from './options.js';

/** The start ends after this time (ms), even if some address is slow to fail. */
const LONGEST_START = 10_000;
/** A node that keeps dialling is heard again within this time (ms). */
const RECENT = 20_000;
const PREFIX = 'the cluster refuses this node: ';

export class Admission {
  /** Why the cluster refuses this node and how to fix it, or null. */
  refusal: string | null = null;
  readonly #dialer: Pick<Dialer, 'refusals'>;
  readonly #log: Pick<MeshLog, 'info' | 'error'>;
  readonly #startedAt: number;
  /** `doubted`: the node was refused and has had no link since. `alone`: it has started without a link. */
  #stage: 'starting' | 'doubted' | 'alone' | 'member' = 'starting';
  #visitedAt = Number.NEGATIVE_INFINITY;
  #verdict: { readonly reason: string; readonly at: number } | null = null;

  constructor(dialer: Pick<Dialer, 'refusals'>, log: Pick<MeshLog, 'info' | 'error'>, now: number) {
    this.#dialer = dialer;
    this.#log = log;
    this.#startedAt = now;
  }

  /** Continues after a restart of the mesh engine, whose previous process ended with `refusal`. */
  resume(refusal: string | null, now: number): void {
    this.#stage = refusal === null ? 'member' : 'doubted';
    if (refusal !== null) this.#verdict = { reason: refusal.replace(PREFIX, ''), at: now };
  }

  /** Records that a peer has tried to connect to this node. */
  visited(now: number): void {
    this.#visitedAt = now;
  }

  /**
   * Records that another node has this node's name or key, or is too old. With `isMutual` the two have met and
   * refuse each other, and only a new node steps back.
   */
  told(reason: string, isMutual: boolean, now: number): void {
    if (!isMutual || this.#isNew) this.#verdict = { reason, at: now };
  }

  /** `isAccepted`: some node has a link with this one. */
  check(isAccepted: boolean, hasJoined: () => boolean, now: number): void {
    if (isAccepted) {
      this.#stage = 'member';
      this.#verdict = null;
    }
    const reason = isAccepted ? null : this.#reason(now);
    if (reason !== null && this.#stage !== 'member') this.#stage = 'doubted';
    if (this.#stage === 'starting' && (now - this.#startedAt > LONGEST_START || hasJoined()))
      this.#stage = 'alone';
    const refusal = reason === null ? null : PREFIX + reason;
    if (refusal !== null && this.refusal === null)
      this.#log.error({ code: 'MESH_REFUSED' }, `mesh: not ready, because ${refusal}`);
    if (refusal === null && this.refusal !== null) this.#log.info({}, 'mesh: this node is no longer refused');
    this.refusal = refusal;
  }

  get #isNew(): boolean {
    return this.#stage === 'starting' || this.#stage === 'doubted';
  }

  #reason(now: number): string | null {
    if (this.#verdict !== null && now - this.#verdict.at < RECENT) return this.#verdict.reason;
    const refusals = this.#dialer.refusals(!this.#isNew);
    // The first node of a cluster would see others try to join it.
    const isOutsider = this.#stage === 'alone' && now - this.#visitedAt > RECENT;
    const needed = this.#isNew || isOutsider ? 1 : 2;
    return refusals.length >= needed ? refusals[0].message : null;
  }
}
