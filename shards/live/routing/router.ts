/** The routing decision: from a topic to all subscribers of its messages. */
import { AGENT_PREFIX, CAPABILITY_PREFIX, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { PatternTrie } from '../../../lib/topics/trie.js';
import { MAX_SENDER } from '../../../lib/wire/frame.js';
import type { Peer } from './peer.js';
import { JoiningSession, MailboxSubscriber, Route, type Subscriber } from './route.js';
import { Session, SkippingSubscription } from './session.js';
import type { ExchangeSettings } from './settings.js';
import type { Whereabouts } from './whereabouts.js';

/** What the router asks its engine. */
export interface RouterHost {
  /** The session or peer that leads to an agent. Null if the agent is unknown or offline. */
  locate(agentId: string): Session | Peer | null;
  /** The session or peer that leads to another node. Null if there is no link. */
  nextHopTo(node: string): Session | Peer | null;
  /** Whether the history keeps messages on `topic`. */
  keeps(topic: string): boolean;
  /** The mailbox of an agent or a capability, if it has one. */
  mailboxOf(kind: 'agent' | 'capability', name: string): MailboxSubscriber | null;
  /** The session of this engine that has the sender number. */
  sessionByNumber(number: number): Session | null;
}

export class Router {
  readonly trie: PatternTrie<Subscriber> = new PatternTrie<Subscriber>();
  readonly #slot: number;
  /** The prefix of this node's reply addresses. */
  readonly #ownReplies: string;
  readonly #peers: readonly (Peer | null)[];
  readonly #whereabouts: Whereabouts;
  readonly #host: RouterHost;
  readonly #found: Subscriber[] = [];
  #mark = 0;
  readonly #reply = new Route([], []);

  constructor(
    { node, slot }: ExchangeSettings,
    peers: readonly (Peer | null)[],
    whereabouts: Whereabouts,
    host: RouterHost,
  ) {
    this.#slot = slot;
    this.#ownReplies = `${REPLY_PREFIX}${node}.`;
    this.#peers = peers;
    this.#whereabouts = whereabouts;
    this.#host = host;
  }

  /**
   * Finds each subscriber of `topic` once. The route of a reply address is only valid until the next call.
   */
  route(topic: string): Route {
    if (topic.startsWith(AGENT_PREFIX)) return this.#agentRoute(topic.slice(AGENT_PREFIX.length));
    if (topic.startsWith(CAPABILITY_PREFIX)) {
      const capability = topic.slice(CAPABILITY_PREFIX.length);
      return routeTo(null, this.#host.mailboxOf('capability', capability));
    }
    if (topic.startsWith(REPLY_PREFIX)) return this.#replyRoute(topic);
    const found = this.#found;
    found.length = 0;
    this.trie.collect(topic, found);
    const mark = ++this.#mark;
    const sessions: Session[] = [];
    const peers: Peer[] = [];
    const mailboxes: MailboxSubscriber[] = [];
    const skipping: SkippingSubscription[] = [];
    const kept = this.#host.keeps(topic);
    for (const one of found) {
      const subscriber = one instanceof JoiningSession ? one.session : one;
      if (kept && subscriber !== one) continue;
      if (subscriber instanceof SkippingSubscription) {
        if (!subscriber.session.ended) skipping.push(subscriber);
        continue;
      }
      // An ended session may still be in the trie, because its patterns are removed in slices.
      if (subscriber.routeMark === mark || (subscriber instanceof Session && subscriber.ended)) continue;
      subscriber.routeMark = mark;
      if (subscriber instanceof Session) sessions.push(subscriber);
      else if (subscriber instanceof MailboxSubscriber) mailboxes.push(subscriber);
      else peers.push(subscriber);
    }
    found.length = 0;
    const route =
      mailboxes.length === 0
        ? kept || skipping.length !== 0
          ? new Route(sessions, peers)
          : Route.shared(sessions, peers)
        : new Route(
            this.#withNodes(sessions, mailboxes, mark),
            this.#withHomes(peers, mailboxes, mark),
            // A copy drops the 16 spare slots of a grown array, which each cached route would keep.
            mailboxes.slice(),
            peers,
          );
    route.kept = kept;
    if (skipping.length !== 0) route.skipping = strongest(skipping, mark);
    return route;
  }

  /** On the gateway, adds the nodes that hold one of the mailboxes to `sessions`. */
  #withNodes(sessions: Session[], mailboxes: MailboxSubscriber[], mark: number): Session[] {
    for (const mailbox of mailboxes) {
      if (mailbox.slot !== this.#slot || mailbox.isLocal) continue;
      const node = this.#host.nextHopTo(mailbox.node);
      if (!(node instanceof Session) || node.routeMark === mark) continue;
      node.routeMark = mark;
      sessions.push(node);
    }
    return sessions;
  }

  /** Returns `peers` plus the engines that hold one of the mailboxes. */
  #withHomes(peers: Peer[], mailboxes: MailboxSubscriber[], mark: number): Peer[] {
    const all = [...peers];
    for (const { slot } of mailboxes) {
      const peer = this.#peers[slot] ?? null;
      if (peer === null || peer.routeMark === mark) continue;
      peer.routeMark = mark;
      all.push(peer);
    }
    return all.slice();
  }

  #agentRoute(agentId: string): Route {
    const subscriber = this.#host.locate(agentId);
    const route = routeTo(subscriber, this.#host.mailboxOf('agent', agentId));
    // During a handover two shards have the session, and its cut decides which one delivers.
    if (subscriber instanceof Session && subscriber.cut !== null)
      this.#addEngineOf(subscriber.sender.number, route);
    return route;
  }

  /** A reply needs no subscription: its address says where it goes. */
  #replyRoute(topic: string): Route {
    const route = this.#reply;
    route.sessions.length = 0;
    route.peers.length = 0;
    const own = this.#ownReplies;
    let subscriber: Session | Peer | null;
    if (topic.startsWith(own)) {
      const number = senderOfReply(topic, own.length);
      subscriber = this.#host.sessionByNumber(number);
      this.#addEngineOf(number, route);
    } else {
      const node = topic.slice(REPLY_PREFIX.length, topic.indexOf('.', REPLY_PREFIX.length));
      subscriber = this.#host.nextHopTo(node);
    }
    if (subscriber instanceof Session) route.sessions.push(subscriber);
    else if (subscriber !== null) route.peers.push(subscriber);
    return route;
  }

  /** Adds the engine that serves the session with this sender number, unless that is this engine. */
  #addEngineOf(number: number, { peers }: Route): void {
    const peer = this.#peers[this.#whereabouts.engineOf(number)];
    if (peer?.up) peers.push(peer);
  }
}

/** Picks one subscription for each session that has only skipping ones. `latest` wins over `skip`. */
function strongest(found: readonly SkippingSubscription[], mark: number): SkippingSubscription[] {
  const chosen: SkippingSubscription[] = [];
  for (const keepsLatest of [true, false])
    for (const subscription of found) {
      if (subscription.keepsLatest !== keepsLatest || subscription.session.routeMark === mark) continue;
      subscription.session.routeMark = mark;
      chosen.push(subscription);
    }
  return chosen;
}

const DOT = 46;

/**
 * Parses the sender number of `_reply.<node>.<sender number, base 36>.<anything>`, which begins at `start`.
 * Returns 0, the number of the bus, if it is malformed.
 */
function senderOfReply(topic: string, start: number): number {
  let number = 0;
  for (let i = start; i < topic.length; i++) {
    const code = topic.charCodeAt(i);
    if (code === DOT) return number;
    const digit = code >= 97 ? code - 87 : code - 48;
    if (digit < 0 || digit > 35 || (digit > 9 && code < 97)) return 0;
    number = number * 36 + digit;
    if (number > MAX_SENDER) return 0;
  }
  return number;
}

function routeTo(subscriber: Session | Peer | null, mailbox: MailboxSubscriber | null): Route {
  const sessions = subscriber instanceof Session ? [subscriber] : [];
  const peers = subscriber === null || subscriber instanceof Session ? [] : [subscriber];
  return mailbox === null ? new Route(sessions, peers) : new Route(sessions, peers, [mailbox]);
}
