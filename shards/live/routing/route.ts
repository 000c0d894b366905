/**
 * A route lists the subscribers of one topic. It is cached with the topic until a subscription changes it.
 */

import type { ChunkPool } from '../../base/queues/chunks.js';
import type { Peer } from './peer.js';
import { RouteCopies } from './route-copies.js';
import type { Run } from './run.js';
import type { Session, SkippingSubscription } from './session.js';

/** Anything that can subscribe to a pattern. A peer stands for all subscribers on another engine. */
export type Subscriber = Session | Peer | MailboxSubscriber | JoiningSession | SkippingSubscription;

/**
 * A session that is replaying a pattern before it subscribes. Until it has caught up, it reads kept topics
 * from the history, and gets other topics live. Other engines already send this engine all matching messages.
 */
export class JoiningSession {
  readonly session: Session;
  readonly pattern: string;
  routeMark = 0;

  constructor(session: Session, pattern: string) {
    this.session = session;
    this.pattern = pattern;
  }
}

/** A mailbox as routing sees it. `MailboxRef` in mailboxes/ is the only subclass. */
export abstract class MailboxSubscriber {
  /** The engine that holds the mailbox. For a mailbox of another node, that is the gateway. */
  abstract readonly slot: number;
  abstract readonly node: string;
  /** Whether this engine holds the mailbox. */
  abstract readonly isLocal: boolean;
  /** A group's mailbox also stores live messages. The mailbox of an agent or a capability does not. */
  abstract readonly isGroup: boolean;
  /** See `Session.routeMark`. */
  abstract routeMark: number;
}

const NONE: MailboxSubscriber[] = [];
const NONE_SKIPS: SkippingSubscription[] = [];
/** The shared routes, by the subscriber that they list first. */
const SHARED = new WeakMap<Session | Peer, Route[]>();
/** The most shared routes that one session or peer caches. */
const MAX_SHARED = 4;
/** The subscribers that make a route large. Their own copies of the largest run would take 1 MiB. */
const LARGE = 16;
/** An engine stores a run in one step. Storing this many messages takes it about a millisecond. */
const STORES_PER_RUN = 256;
/** More than any batch holds, and still a small integer for V8. */
const UNLIMITED = 2 ** 20;

export class Route {
  readonly sessions: Session[];
  /** The engines that get a live message. */
  readonly peers: Peer[];
  readonly mailboxes: MailboxSubscriber[];
  /** The numbers of the groups that this engine holds. Null before the first live message. */
  localGroups: readonly number[] | null = null;
  /** The peers that have subscribed sessions. The other peers only hold matching mailboxes. */
  readonly watchers: Peer[];
  /** One skipping subscription for each session that is not in `sessions`. */
  skipping: SkippingSubscription[] = NONE_SKIPS;
  /** Whether the history keeps the messages too. */
  kept = false;
  /** All topics with these subscribers use this same object, so their messages may travel in one run. */
  shared = false;
  /** Set for good once a run of this large route had several topics. `Run.topicId` names only the last one. */
  mayMixTopics = false;
  /** Null before the first run of a large route, and while a run borrows them. */
  #copies: RouteCopies | null = null;

  constructor(
    sessions: Session[],
    peers: Peer[],
    mailboxes: MailboxSubscriber[] = NONE,
    watchers: Peer[] = peers,
  ) {
    this.sessions = sessions;
    this.peers = peers;
    this.mailboxes = mailboxes;
    this.watchers = watchers;
  }

  get empty(): boolean {
    return this.sessions.length === 0 && this.skipping.length === 0 && this.peers.length === 0;
  }

  /** The subscribers of a large route share one copy of a run, and learn its ids only when it is sent. */
  get isLarge(): boolean {
    return this.sessions.length + this.skipping.length >= LARGE;
  }

  /** The most messages that one run may carry. */
  get maxRunFrames(): number {
    const { length } = this.mailboxes;
    return length === 0 ? UNLIMITED : Math.ceil(STORES_PER_RUN / length);
  }

  /** Every session on the route, including those that may skip messages. */
  get listeners(): Session[] {
    return [...this.sessions, ...this.skipping.map(({ session }) => session)];
  }

  /** Lends `run` the copies. A presence event may take the same route meanwhile, and must get its own. */
  beginSharing(run: Run, pool: ChunkPool): void {
    run.copies = this.#copies ?? new RouteCopies(pool);
    run.mayMixTopics = this.mayMixTopics;
    this.#copies = null;
  }

  endSharing(run: Run): void {
    run.copies!.release();
    this.#copies = run.copies;
    run.copies = null;
  }

  /** Returns the route that all topics with exactly these subscribers share. */
  static shared(sessions: Session[], peers: Peer[]): Route {
    const first = sessions.length === 0 ? peers[0] : sessions[0];
    if (first === undefined) return TO_NOBODY;
    const routes = SHARED.get(first) ?? [];
    for (const route of routes) if (same(route.sessions, sessions) && same(route.peers, peers)) return route;
    const route = new Route(sessions, peers);
    route.shared = true;
    if (routes.length === MAX_SHARED) routes.shift();
    routes.push(route);
    SHARED.set(first, routes);
    return route;
  }
}

/** The route of all topics without a subscriber. An engine may have cached a hundred thousand of them. */
const TO_NOBODY = new Route([], []);

function same<T>(these: readonly T[], those: readonly T[]): boolean {
  return these.length === those.length && these.every((one, i) => one === those[i]);
}
