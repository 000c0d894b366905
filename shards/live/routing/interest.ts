/**
 * Tracks subscriptions: those of this engine's sessions, and those that peers have reported. Patterns are
 * reference-counted, so peers hear only of a pattern's first and last subscriber.
 */

import { LargeMap, LargeSet } from '../../../lib/large-map.js';
import type { WhenSlow } from '../../../lib/wire/control.js';
import { RecordKind } from '../../base/links/links.js';
import { inPieces, type Strides } from '../../base/queues/chores.js';
import { type ControlMessage, encodeControlMessage, TEXTS_PER_MESSAGE } from '../control/messages.js';
import { PendingRequests } from '../control/pending-requests.js';
import type { Exchange } from './exchange.js';
import type { Peer } from './peer.js';
import type { JoiningSession } from './route.js';
import type { Session, SkippingSubscription } from './session.js';

/**
 * A peer that leaves a barrier unanswered for this many checks counts as stalled. Later barriers do not wait
 * for it until it answers again. It still gets every change in order, and is restarted if it stays stalled.
 */
const BARRIER_LIMIT = { checks: 8 };
/** How many patterns one stride of a chore handles. */
const PATTERNS_PER_STRIDE = 128;

type Parts = Pick<Exchange, 'trie' | 'topics' | 'peers' | 'chores' | 'tick'>;

/** The two paths of a link. Changes take the urgent one, and overtake the messages on the other. */
type Path = 'urgent' | 'bulk';

interface Barrier {
  readonly path: Path;
  /** The number of peers that still have to answer. */
  waiting: number;
  readonly done: Promise<void>;
  readonly resolve: () => void;
}

export class Interest {
  readonly #exchange: Parts;
  /** The number of local subscribers of each pattern. The subscription limit of each session bounds it. */
  readonly #counts = new LargeMap<string, number>();
  readonly #barriers: PendingRequests<Barrier>;
  /** Peers that have not been sent all patterns yet. */
  readonly #unsynced = new Set<Peer>();
  /** The barriers that this cycle's callers wait for. A microtask sends each to the peers. */
  readonly #next: Record<Path, Barrier | null> = { urgent: null, bulk: null };

  readonly #onHeard: (patterns: readonly string[]) => void;

  /** `onHeard` is called with the patterns that a peer has added or removed. */
  constructor(exchange: Parts, onHeard: (patterns: readonly string[]) => void = noop) {
    this.#exchange = exchange;
    this.#onHeard = onHeard;
    this.#barriers = new PendingRequests((barrier, reason, slot) => {
      // A flood can delay the bulk path of a peer that applies changes in time.
      if (reason === 'timeout' && barrier.path === 'urgent') exchange.peers[slot]!.answers = false;
      pass(barrier);
    });
  }

  get patterns(): number {
    return this.#counts.size;
  }

  /**
   * The caller has checked the patterns and their number. For a known pattern, `whenSlow` replaces the old
   * mode.
   */
  subscribe(session: Session, patterns: readonly string[], whenSlow: WhenSlow = 'hold'): void {
    const first: string[] = [];
    for (const pattern of patterns) {
      const isNew = !session.patterns.has(pattern);
      if (!isNew && whenSlow === 'hold' && !session.skips?.has(pattern)) continue;
      if (!isNew) this.#exchange.trie.remove(pattern, subscriberOf(session, pattern));
      session.patterns.add(pattern);
      this.#exchange.trie.add(pattern, session.subscriberFor(pattern, whenSlow));
      this.#exchange.topics.invalidate(pattern);
      if (!isNew) continue;
      const count = this.#counts.get(pattern) ?? 0;
      this.#counts.set(pattern, count + 1);
      if (count === 0 || this.#unsynced.size > 0) first.push(pattern);
    }
    if (first.length > 0) this.#tellAll(first, []);
  }

  unsubscribe(session: Session, patterns: Iterable<string>): void {
    const last: string[] = [];
    for (const pattern of [...patterns]) {
      if (!session.patterns.delete(pattern)) continue;
      this.#exchange.trie.remove(pattern, subscriberOf(session, pattern));
      session.skips?.delete(pattern);
      this.#exchange.topics.invalidate(pattern);
      if (this.#forget(pattern)) last.push(pattern);
    }
    if (last.length > 0) this.#tellAll([], last);
  }

  /** Removes all subscriptions of a session that has ended. New routes leave it out at once. */
  leave(session: Session): void {
    const { topics, chores } = this.#exchange;
    if (session.patterns.size > PATTERNS_PER_STRIDE) topics.invalidateAll();
    chores.start(
      'removing subscriptions',
      inPieces(session.patterns, (patterns) => this.unsubscribe(session, patterns), PATTERNS_PER_STRIDE),
    );
  }

  /** Registers a session that replays a pattern before it subscribes. `unjoin` undoes it. */
  join(joining: JoiningSession): void {
    const { pattern } = joining;
    this.#exchange.trie.add(pattern, joining);
    this.#exchange.topics.invalidate(pattern);
    const count = this.#counts.get(pattern) ?? 0;
    this.#counts.set(pattern, count + 1);
    if (count === 0 || this.#unsynced.size > 0) this.#tellAll([pattern], []);
  }

  unjoin(joining: JoiningSession): void {
    const { pattern } = joining;
    this.#exchange.trie.remove(pattern, joining);
    this.#exchange.topics.invalidate(pattern);
    if (this.#forget(pattern)) this.#tellAll([], [pattern]);
  }

  /** Applies the changes that a peer has reported of its own subscriptions. */
  heard(peer: Peer, add: readonly string[], remove: readonly string[]): void {
    for (const pattern of add) {
      if (peer.interest.has(pattern)) continue;
      peer.interest.add(pattern);
      this.#exchange.trie.add(pattern, peer);
      this.#exchange.topics.invalidate(pattern);
    }
    for (const pattern of remove) {
      if (!peer.interest.delete(pattern)) continue;
      this.#exchange.trie.remove(pattern, peer);
      this.#exchange.topics.invalidate(pattern);
    }
    this.#onHeard(add);
    this.#onHeard(remove);
  }

  /** Removes the subscriptions of a peer that has ended or restarted. */
  forget(peer: Peer): void {
    const { trie, topics, chores } = this.#exchange;
    const stale = peer.interest;
    peer.interest = new LargeSet();
    this.#unsynced.delete(peer);
    const remove = (patterns: string[]): void => {
      // Its next process may want a pattern again by now.
      for (const pattern of patterns)
        if (!peer.interest.has(pattern) && trie.remove(pattern, peer)) topics.invalidate(pattern);
      this.#onHeard(patterns);
    };
    chores.start('removing the subscriptions of a lost shard', inPieces(stale, remove, PATTERNS_PER_STRIDE));
    this.#barriers.lost(peer.slot);
  }

  /**
   * Runs the strides `before`, then sends a peer all patterns. Meanwhile it gets changes like any other peer.
   */
  *sync(peer: Peer, before: Strides): Strides {
    this.#unsynced.add(peer);
    yield* before;
    yield* inPieces(
      this.#counts.keys(),
      (add) => peer.tell(encodeControlMessage({ t: 'interest', add, remove: [] })),
      PATTERNS_PER_STRIDE,
    );
    this.#unsynced.delete(peer);
  }

  /**
   * Resolves when every live peer has read all that was sent on `path`. On the urgent path, it has then applied all
   * changes so far. It does not wait for stalled peers.
   */
  settled(path: Path = 'urgent'): Promise<void> {
    // Include peers that are still syncing: they may already have agents that publish.
    const peers = this.#exchange.peers.filter((peer) => peer?.listening);
    if (peers.length === 0) return DONE;
    const next = this.#next[path];
    if (next !== null) return next.done;
    let resolve = noop;
    const done = new Promise<void>((r) => {
      resolve = r;
    });
    const barrier: Barrier = { path, waiting: 0, done, resolve };
    this.#next[path] = barrier;
    // This lets the other control messages of the current task go first.
    queueMicrotask(() => this.#raise(barrier));
    return done;
  }

  /** A peer has applied all that came before barrier `n`. */
  applied(n: number, slot: number): void {
    const peer = this.#exchange.peers[slot];
    if (peer != null) peer.answers = true;
    const barrier = this.#barriers.take(n, slot);
    if (barrier !== undefined) pass(barrier);
  }

  /** Called periodically. Stops waiting for stalled peers. */
  check(): void {
    this.#barriers.check();
  }

  /** Returns true if this was the pattern's last local subscriber. */
  #forget(pattern: string): boolean {
    const count = this.#counts.get(pattern)!;
    if (count > 1) this.#counts.set(pattern, count - 1);
    else this.#counts.delete(pattern);
    return count === 1;
  }

  #raise(barrier: Barrier): void {
    const isUrgent = barrier.path === 'urgent';
    this.#next[barrier.path] = null;
    for (const peer of this.#exchange.peers) {
      // Until a peer is up, it has no agents, and may ignore its bulk path.
      if (!peer?.listening || !(isUrgent || peer.up)) continue;
      // The barrier does not wait for a stalled peer. It still asks, because an answer shows that the peer
      // runs again.
      const n = peer.answers ? this.#barriers.add(peer.slot, barrier, BARRIER_LIMIT) : 0;
      if (n !== 0) barrier.waiting++;
      const bytes = encodeControlMessage({ t: 'barrier', n });
      peer.send(RecordKind.control, isUrgent, bytes, 0, bytes.length);
    }
    if (barrier.waiting === 0) barrier.resolve();
    this.#exchange.tick();
  }

  #tellAll(add: string[], remove: string[]): void {
    for (const message of interestMessages(add, remove)) {
      const bytes = encodeControlMessage(message);
      for (const peer of this.#exchange.peers) peer?.tell(bytes);
    }
    this.#exchange.tick();
  }
}

/** The object that the trie holds for this subscription. */
function subscriberOf(session: Session, pattern: string): Session | SkippingSubscription {
  return session.skips?.get(pattern) ?? session;
}

function pass(barrier: Barrier): void {
  if (--barrier.waiting === 0) barrier.resolve();
}

function* interestMessages(add: string[], remove: string[]): Generator<ControlMessage> {
  for (let i = 0; i < Math.max(add.length, remove.length); i += TEXTS_PER_MESSAGE) {
    yield {
      t: 'interest',
      add: add.slice(i, i + TEXTS_PER_MESSAGE),
      remove: remove.slice(i, i + TEXTS_PER_MESSAGE),
    };
  }
}

const DONE = Promise.resolve();
function noop(): void {}
