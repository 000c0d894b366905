/**
 * Dials every known peer that has no connection. Addresses come from the configuration, the LAN, the
 * directory and the previous run. The dialer retries quietly with backoff, and does no I/O itself.
 *
 * It replaces the bootstrap and the redialling of libp2p, because those give up.
 */
import { backoff } from '../../lib/repeating.js';

/**
 * `join` addresses are configured, and never forgotten. The others are forgotten with their node. `lan`
 * addresses come from mDNS, and may belong to another cluster.
 */
export type Source = 'join' | 'learned' | 'lan';

/** A dial reached a node that does not admit this one. The message gives the reason and the fix. */
export class DialRefusal extends Error {
  readonly code: 'MESH_REFUSED' | 'MESH_KEY_SHARED' | 'NODE_TOO_OLD';
  /** False if a transient fault looks the same. Then the refusal counts only when it repeats. */
  readonly isSure: boolean;

  constructor(code: DialRefusal['code'], message: string, isSure: boolean) {
    super(message);
    this.code = code;
    this.isSure = isSure;
  }
}

interface Candidate {
  readonly address: string;
  source: Source;
  /** The peer that answered at this address or is expected there, or null if unknown. It may be this node. */
  peer: string | null;
  failures: number;
  /** The refusal of the last attempt, and the number of consecutive refusals. */
  refusal: DialRefusal | null;
  timesRefused: number;
  dueAt: number;
  /** When the address last answered, or null if it never has. */
  answeredAt: number | null;
  isDialling: boolean;
}

export interface DialerTiming {
  /** The delay before the second attempt. It grows by half each time, up to `slowest`. All values are ms. */
  quickest: number;
  slowest: number;
  /** The higher of two peer ids waits at least this long before dialling, to avoid a second connection. */
  courtesy: number;
  /** The delay before dialling a node that has refused this one. */
  refused: number;
}

export const DIALER_TIMING: DialerTiming = { quickest: 500, slowest: 5000, courtesy: 500, refused: 10_000 };

export interface DialerNetwork {
  /** Resolves with the peer id at `address`, which may be this node's own. */
  dial(address: string): Promise<string>;
  isConnected(peer: string): boolean;
  /** Whether this node announces the address as its own, so that no other node can answer there. */
  isOwn(address: string): boolean;
  /** The first attempt at a join address has failed, or the address has answered for the first time. */
  onUnreachable(address: string, reason: Error): void;
  onReachable(address: string): void;
  /** The node at this address has started to refuse this one. */
  onRefusal(address: string, refusal: DialRefusal): void;
}

/** The limit on known addresses. Further addresses are ignored. */
export const MAX_CANDIDATES = 8192;
const PARALLEL = 16;
/** A learned address is forgotten after this many failures, which take about an hour. */
const ABANDON = 720;
/**
 * The node stops waiting for an address after this many failures. An unused address takes about 2.5 s to get
 * there. A slow node takes longer to fail, so it gets more time.
 */
const SOUGHT = 4;
/** The longest delay (ms) between dials of a join address that keeps leading to this node, once it has company. */
const SLOWEST_OWN = 60_000;
/** A connection that lasted this long (ms) resets the backoff. */
const LASTING = 5000;

export class Dialer {
  readonly #own: string;
  readonly #network: DialerNetwork;
  readonly #timing: DialerTiming;
  readonly #random: () => number;
  readonly #candidates = new Map<string, Candidate>();
  #dialling = 0;

  constructor(own: string, network: DialerNetwork, timing: DialerTiming, random: () => number = Math.random) {
    this.#own = own;
    this.#network = network;
    this.#timing = timing;
    this.#random = random;
  }

  know(address: string, peer: string | null, source: Source, now: number): void {
    if (peer === this.#own) return;
    const known = this.#candidates.get(address);
    if (known !== undefined) {
      if (source === 'join' || known.source === 'lan') known.source = source;
      if (peer !== null) known.peer = peer;
      return;
    }
    if (this.#candidates.size >= MAX_CANDIDATES) return;
    this.#candidates.set(address, {
      address,
      source,
      peer,
      failures: 0,
      refusal: null,
      timesRefused: 0,
      dueAt: peer === null ? now : now + this.#courtesy(peer),
      answeredAt: null,
      isDialling: false,
    });
  }

  /** Forgets the addresses of a peer. Its join addresses are still dialled. */
  forget(peer: string): void {
    for (const candidate of this.#candidates.values())
      if (candidate.peer === peer && candidate.source !== 'join') this.#candidates.delete(candidate.address);
  }

  /** Schedules a redial after a peer's last connection has closed. A short connection counts as a failure. */
  lost(peer: string, now: number): void {
    for (const candidate of this.#candidates.values()) {
      if (candidate.peer !== peer) continue;
      const hasLasted = candidate.answeredAt === null || now - candidate.answeredAt >= LASTING;
      candidate.failures = hasLasted ? 0 : candidate.failures + 1;
      const courtesy = this.#courtesy(peer);
      candidate.dueAt = Math.max(
        candidate.dueAt,
        now + (hasLasted ? courtesy : this.#wait(candidate) + courtesy),
      );
    }
  }

  refused(peer: string, now: number): void {
    for (const candidate of this.#candidates.values())
      if (candidate.peer === peer) candidate.dueAt = now + this.#timing.refused;
  }

  /** Lists the join addresses that have never answered. */
  unanswered(): string[] {
    const found: string[] = [];
    for (const { address, source, answeredAt, peer } of this.#candidates.values())
      if (source === 'join' && answeredAt === null && peer !== this.#own) found.push(address);
    return found;
  }

  /**
   * Lists the refusals from this node's own cluster, one per node. With `repeated`, a refusal counts only
   * after two attempts in a row.
   */
  refusals(repeated: boolean): DialRefusal[] {
    const joined = new Map<string, DialRefusal>();
    const learned = new Map<string, DialRefusal>();
    for (const { address, source, peer, refusal, timesRefused } of this.#candidates.values()) {
      if (refusal === null || timesRefused < (repeated || !refusal.isSure ? 2 : 1)) continue;
      // A node that is too old has accepted the secret, so it is of this cluster.
      if (source === 'lan' && refusal.code !== 'NODE_TOO_OLD') continue;
      (source === 'join' ? joined : learned).set(peer ?? address, refusal);
    }
    // One node may be in both maps, under its host name and under its IP address.
    return [...(joined.size >= learned.size ? joined : learned).values()];
  }

  /** Whether a known address may still answer: it has not answered yet, and has failed only a few times. */
  get isSeeking(): boolean {
    for (const { answeredAt, failures, peer } of this.#candidates.values()) {
      if (answeredAt !== null || failures >= SOUGHT) continue;
      if (peer === this.#own ? this.#isAlone : !this.#isConnected(peer)) return true;
    }
    return false;
  }

  get #isAlone(): boolean {
    return !this.#candidates.values().some(({ peer }) => this.#isConnected(peer));
  }

  #isConnected(peer: string | null): boolean {
    return peer !== null && peer !== this.#own && this.#network.isConnected(peer);
  }

  /** Call it several times a second. */
  tick(now: number): void {
    for (const candidate of this.#candidates.values()) {
      if (this.#dialling >= PARALLEL) return;
      if (candidate.isDialling) continue;
      // `Admission` would take a dial to this node for a visit, and then doubt the refusal.
      if (candidate.peer === this.#own && this.refusals(false).length > 0) candidate.failures = SOUGHT;
      else if (this.#isConnected(candidate.peer)) this.#met(candidate, now);
      else if (candidate.dueAt <= now) void this.#dial(candidate, now);
    }
  }

  /** The peer at a join address may have dialled first. That counts as an answer. */
  #met(candidate: Candidate, now: number): void {
    this.#noteRefusal(candidate, null);
    if (candidate.source !== 'join' || candidate.answeredAt !== null) return;
    candidate.answeredAt = now;
    this.#network.onReachable(candidate.address);
  }

  #noteRefusal(candidate: Candidate, refusal: DialRefusal | null): void {
    const isSame = refusal?.message === candidate.refusal?.message;
    candidate.refusal = refusal;
    candidate.timesRefused = refusal === null ? 0 : isSame ? candidate.timesRefused + 1 : 1;
    if (refusal !== null && candidate.timesRefused === (refusal.isSure ? 1 : 2))
      this.#network.onRefusal(candidate.address, refusal);
  }

  /** Two peers find or lose each other at the same time, so the higher id lets the lower one dial first. */
  #courtesy(peer: string): number {
    return this.#own < peer ? 0 : this.#timing.courtesy * (1 + this.#random());
  }

  /** Backoff with jitter, so that nodes do not all redial together after a partition. */
  #wait({ failures, peer }: Candidate): number {
    const { quickest, slowest } = this.#timing;
    const longest = peer === this.#own && !this.#isAlone ? SLOWEST_OWN : slowest;
    return backoff(failures, quickest, longest, 1.5) * (0.8 + 0.4 * this.#random());
  }

  async #dial(candidate: Candidate, now: number): Promise<void> {
    candidate.isDialling = true;
    this.#dialling++;
    candidate.dueAt = now + this.#wait(candidate);
    const isNew = candidate.source === 'join' && candidate.answeredAt === null;
    try {
      const peer = await this.#network.dial(candidate.address);
      this.#noteRefusal(candidate, null);
      candidate.peer = peer;
      if (peer === this.#own) {
        // Behind a balancer or a shared name, the next dial may reach another node.
        if (candidate.source === 'join' && !this.#network.isOwn(candidate.address)) candidate.failures++;
        else this.#candidates.delete(candidate.address);
        return;
      }
      candidate.answeredAt = now;
      if (isNew) this.#network.onReachable(candidate.address);
    } catch (error) {
      const refusal = error instanceof DialRefusal ? error : null;
      this.#noteRefusal(candidate, refusal);
      if (refusal !== null && candidate.peer === this.#own) candidate.peer = null;
      if (isNew && candidate.failures === 0 && refusal === null)
        this.#network.onUnreachable(candidate.address, error as Error);
      candidate.failures++;
      if (candidate.source !== 'join' && candidate.failures >= ABANDON)
        this.#candidates.delete(candidate.address);
    } finally {
      candidate.isDialling = false;
      this.#dialling--;
    }
  }
}
