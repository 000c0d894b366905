/**
 * The model records what agents send and receive, and finds broken promises. It knows no flowbus internals.
 */
import type { BrokerConfig } from '../../lib/config/index.js';
import type { Priority } from '../../lib/wire/frame.js';
import type { Heard } from './clients.js';
import type { Finding, FindingKind } from './findings.js';
import type { SimulatedMesh } from './mesh.js';
import type { AgentModel, Subscription } from './presence.js';
import { Priorities } from './priorities.js';
import { matches, WORK } from './topics.js';
import { Work } from './work.js';
import type { World } from './world.js';

/** The most findings of one kind that are reported. */
const MAX_FINDINGS = 3;

interface Sent {
  readonly id: number;
  readonly from: string;
  /** The node that it was published on. */
  readonly node: string;
  readonly topic: string;
  readonly priority: Priority;
  /** When `publish()` was called. */
  readonly publishedAt: number;
  /** The latest time at which it left its publisher. It may have waited for a connection. */
  at: number;
  /** The message was refused, or its publisher's connection broke while it was in flight. */
  mayBeLost: boolean;
}

/** A message reaches the broker, and subscribers that are not slow, within this time (ms). */
const IN_FLIGHT = 100;

/**
 * A leaving agent must have heard all messages older than this (ms). The margin allows for a paused shard.
 */
const LEAVE_MARGIN = 3000;

/** The broker keeps the session of a lost connection for this long (ms). */
const RESUME_WINDOW = 5000;

/** A message that a subscription did not hear. */
interface Lost {
  readonly text: string;
  readonly isNeedless: boolean;
}

export class Model {
  readonly findings: Finding[];
  /** One entry for each stay of an agent, from connecting to leaving. */
  readonly presences: AgentModel[];
  /** Counts events. The run is idle while this number stays the same. */
  activity: number;
  heard: number;
  readonly work: Work;
  readonly priorities: Priorities;
  readonly #world: World;
  readonly #mesh: SimulatedMesh;
  readonly #sent: Sent[];
  readonly #questions: { readonly from: string; readonly to: string }[];
  /** The value that was published last, by topic. */
  readonly #values: Map<string, number>;
  readonly #counts: Map<FindingKind, number>;

  /** All nodes share the config. */
  constructor(world: World, mesh: SimulatedMesh, { lease, resumeWindow }: BrokerConfig) {
    this.work = new Work(world, mesh, lease, resumeWindow, this);
    this.priorities = new Priorities(world, this);
    this.findings = [];
    this.presences = [];
    this.activity = 0;
    this.heard = 0;
    this.#world = world;
    this.#mesh = mesh;
    this.#sent = [];
    this.#questions = [];
    this.#values = new Map();
    this.#counts = new Map();
  }

  found(kind: FindingKind, text: string): void {
    this.#world.trace(`FINDING ${kind}: ${text}`);
    const count = (this.#counts.get(kind) ?? 0) + 1;
    this.#counts.set(kind, count);
    if (count <= MAX_FINDINGS)
      this.findings.push({ kind, text: `${this.#world.secondsAt(this.#world.now)}: ${text}` });
  }

  get sent(): number {
    return this.#sent.length + this.work.size;
  }

  /** A message is about to be published. Returns its number. */
  onPublish(from: string, node: string, topic: string, priority: Priority): number {
    const id = this.#sent.length;
    const { now } = this.#world;
    this.#sent.push({ id, from, node, topic, priority, publishedAt: now, at: now, mayBeLost: false });
    this.activity++;
    return id;
  }

  /** The broker refused the message. */
  onRefused(id: number): void {
    this.#sent[id].mayBeLost = true;
  }

  /** A retained value is about to be published, after all older ones on its topic. Returns its number. */
  onSet(from: string, node: string, topic: string, priority: Priority): number {
    const id = this.onPublish(from, node, topic, priority);
    this.#values.set(topic, id);
    return id;
  }

  /** A request is about to be sent. It goes to one agent, regardless of subscriptions. Returns its number. */
  onQuestion(from: string, to: string): number {
    this.activity++;
    return this.#questions.push({ from, to }) - 1;
  }

  onMessage(subscription: Subscription, { topic, from, body, isRetained }: Heard): void {
    // Skip presence events, and assured messages, which are for groups.
    if (from === 'flowbus' || WORK.includes(topic)) return;
    const { presence, pattern, heard, last, values } = subscription;
    const { id } = body;
    const sent = this.#sent[id];
    const who = `${presence.name} heard #${id} of ${sent.from} on ${sent.topic}`;
    this.activity++;
    this.heard++;
    this.#world.note(`${presence.name} ${pattern} ${id} ${this.#world.now.toFixed(3)}`);
    if (from !== sent.from) this.found('sender-mixed-up', `${who}, as if ${from} had published it`);
    if (topic !== sent.topic) this.found('wrong-topic', `${who}, as if it were on ${topic}`);
    else if (!matches(pattern, topic)) this.found('wrong-topic', `${who}, for its pattern ${pattern}`);
    if (this.#values.has(topic)) {
      values.set(topic, id);
      heard.add(id);
      return;
    }
    if (heard.has(id) && !isRetained) this.found('heard-twice', `${who} twice, for its pattern ${pattern}`);
    heard.add(id);
    this.priorities.onMessage(presence, id, sent.priority, sent.at);
    const series = `${sent.from} ${topic} ${sent.priority}`;
    const before = last.get(series) ?? -1;
    if (before > id) this.found('wrong-order', `${who} after #${before}`);
    last.set(series, Math.max(before, id));
  }

  /** An agent is told that it has missed messages. */
  onGap(presence: AgentModel, missed: number | undefined, reason: string): void {
    // Losses between nodes are excused by their time. This gap must not excuse any others.
    if (reason !== 'mesh') presence.missed += missed ?? Number.POSITIVE_INFINITY;
    this.activity++;
    this.#world.note(`gap ${presence.name} ${missed} ${reason}`);
    if (!this.#hasCause(presence, reason))
      this.found(
        'needless-gap',
        `${presence.name} was told that it missed ${missed ?? 'some'} messages: ${reason}`,
      );
  }

  #hasCause(presence: AgentModel, reason: string): boolean {
    switch (reason) {
      case 'skipped':
        return presence.subscriptions.some(({ whenSlow }) => whenSlow !== 'hold');
      case 'shed':
        return presence.has('stuck');
      case 'mesh':
        return this.#mesh.hasLost;
      case 'resume':
        return presence.wasCut;
      case 'session-lost':
        return presence.mayLoseSession || this.#world.now - presence.cutAt > RESUME_WINDOW;
      default:
        return false;
    }
  }

  /** An agent has lost its connection, and possibly the messages in flight on it. */
  onDisconnect(presence: AgentModel): void {
    const { now } = this.#world;
    presence.excuse('cut', now - IN_FLIGHT);
    presence.farExcusedUntil = Number.POSITIVE_INFINITY;
    presence.cutAt = now;
    this.work.onBreak();
    this.priorities.onFault(0);
    for (const sent of this.#sent)
      if (sent.from === presence.name && sent.at > now - IN_FLIGHT) sent.mayBeLost = true;
  }

  onReconnect(presence: AgentModel): void {
    const { now } = this.#world;
    const { name, excuses, cutAt } = presence;
    presence.returns(now);
    this.activity++;
    for (const excuse of excuses) if (excuse.cause === 'cut') excuse.to = Math.min(excuse.to, now);
    // Messages published during the break were sent right after the welcome, before this event.
    for (const sent of this.#sent) if (sent.from === name && sent.at > cutAt) sent.at = now;
  }

  /**
   * `name` got a reply to request `id`. `asked` is the request of the call that the reply resolved. It is
   * omitted if the reply came too late for any call.
   */
  onAnswer(name: string, from: string, id: number, asked = id): void {
    const question = this.#questions[id];
    if (question.from === name && question.to === from && asked === id) return;
    const text = `${name} got the answer of ${from} to question ${id}, which ${question.from} had asked ${question.to}`;
    this.found('foreign-reply', asked === id ? text : `${text}, as the answer to its own question ${asked}`);
  }

  /** Call this when no message is in flight. See `Work.check` for `dead`. */
  check(dead: ReadonlyMap<number, string>): void {
    this.work.check(dead);
    const hasSlow = this.presences.some(({ work }) => work > 0);
    for (const presence of this.presences) {
      // When an agent leaves, messages may still be queued for it, or behind another slow subscriber.
      if (presence.hasLeft && hasSlow) continue;
      const lost = new Map<number, Lost>();
      for (const subscription of presence.subscriptions) {
        if (subscription.hasEnded) continue;
        if (!presence.hasLeft) this.#checkValues(subscription);
        this.#checkMessages(subscription, lost);
      }
      this.#checkLost(presence, lost);
    }
  }

  /** Adds the messages that were due but did not arrive to `lost`. */
  #checkMessages(subscription: Subscription, lost: Map<number, Lost>): void {
    const { presence, pattern, whenSlow, since, heard } = subscription;
    /** By topic, the last message that was due. */
    const newest = new Map<string, Sent>();
    for (const sent of this.#sent) {
      const { id, topic, publishedAt, at, from, node, mayBeLost } = sent;
      if (mayBeLost || this.#values.has(topic) || !matches(pattern, topic)) continue;
      // Messages from other nodes may still be waiting for a link when the agent leaves.
      if (presence.hasLeft && (node !== presence.node || at > presence.leftAt - LEAVE_MARGIN)) continue;
      if ((heard.has(id) && whenSlow !== 'latest') || publishedAt <= this.#dueSince(subscription, sent))
        continue;
      newest.set(topic, sent);
      if (heard.has(id)) continue;
      const where = node === presence.node ? '' : ` on ${node}`;
      const time = `${(publishedAt - since).toFixed(1)} ms after it subscribed to ${pattern}`;
      const text = `${presence.name} did not hear #${id} of ${from} on ${topic}, published${where} ${time}`;
      const isNeedless = whenSlow === 'hold' && !presence.isExcused(at);
      if (isNeedless || !lost.has(id)) lost.set(id, { text, isNeedless });
    }
    if (whenSlow === 'latest' && !presence.hasLeft) this.#checkNewest(subscription, newest);
  }

  /** The subscription must hear the message if it was published after the returned time. */
  #dueSince({ presence, since, farSince }: Subscription, { node, at }: Sent): number {
    if (node === presence.node) return since;
    const knowsAgain = this.#mesh.knows(node, presence.node, presence.farExcusedUntil);
    const isExcused = at <= knowsAgain || this.#mesh.mayLose(node, presence.node, at);
    return isExcused ? Number.POSITIVE_INFINITY : this.#mesh.knows(node, presence.node, farSince);
  }

  /** Messages may be lost only for a cause, and gap events must count them. */
  #checkLost(presence: AgentModel, lost: ReadonlyMap<number, Lost>): void {
    const { missed, wasCut, gotDamaged, work } = presence;
    const needless = [...lost.values()].filter(({ isNeedless }) => isNeedless);
    const untold = !presence.hasLeft && lost.size > missed;
    if (needless.length === 0 && !untold) return;
    const kind = gotDamaged
      ? 'sender-mixed-up'
      : presence.has('stuck')
        ? 'loses-after-hang'
        : work > 0 && missed > 0
          ? 'slow-subscriber-loses'
          : wasCut
            ? 'deaf-after-break'
            : 'deaf-subscriber';
    const [{ text }] = needless.length > 0 ? needless : lost.values();
    const sum = `It lost ${lost.size} messages, ${needless.length} of them without a cause; gap events reported ${missed}.`;
    this.found(kind, `${text}. ${sum}`);
  }

  /** A subscription with `latest` may miss messages, but ends with a new one of each topic. */
  #checkNewest({ presence, pattern, heard }: Subscription, newest: ReadonlyMap<string, Sent>): void {
    for (const [topic, { id, at }] of newest) {
      if (heard.has(id) || presence.isExcused(at)) continue;
      // Messages of different senders may overtake each other.
      const others = this.#sent
        .slice(0, id)
        .filter((sent) => sent.topic === topic && sent.at > at - IN_FLIGHT);
      if (others.some((other) => heard.has(other.id))) continue;
      this.found(
        'misses-latest',
        `${presence.name} did not hear #${id}, the last one on ${topic}, for its pattern ${pattern}`,
      );
    }
  }

  #checkValues({ presence, pattern, since, heard, values }: Subscription): void {
    for (const [topic, id] of this.#values) {
      if (!matches(pattern, topic) || values.get(topic) === id || presence.isExcused(this.#sent[id].at))
        continue;
      const value = values.get(topic);
      const has = value === undefined ? 'none' : `#${value}`;
      const text = `${presence.name} has value ${has} of ${topic}; #${id} was published last`;
      if (heard.has(id)) this.found('old-value-stays', `${text}, but arrived earlier`);
      else if (this.#sent[id].publishedAt > since) this.found('deaf-subscriber', text);
      else this.found('old-value-kept', `${text}, before ${presence.name} subscribed`);
    }
  }
}
