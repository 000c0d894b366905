/** Maps topics to handlers, and keeps the broker informed of the agent's patterns. */

import { FlowbusError } from '../../errors.js';
import { isSubscribable } from '../../topics/events.js';
import { agentIdProblem, patternProblem, patternsOverlap } from '../../topics/topic.js';
import { PatternTrie } from '../../topics/trie.js';
import { WHEN_SLOW, type WhenSlow } from '../../wire/control.js';
import type { StageNotice } from '../../wire/past.js';
import { badOption, checkInteger, checkNames } from '../checks.js';
import type { Calls, NewSubscription } from '../connection/calls.js';
import { groupPatterns } from '../connection/greeting.js';
import { asWithdrawn, isForbidden } from '../connection/withdrawn.js';
import { ASYNC_DISPOSE } from '../disposing.js';
import { MAILBOX_NAMES, type MailboxOptions } from '../mailbox-options.js';
import type { Handler } from '../message.js';
import { HandlerWindow } from './handler-windows.js';
import { ReplayQueue } from './replay-queue.js';
import { checkReplay, Replaying, type ReplayOption } from './replaying.js';
import type { SkippingWindow } from './skipping-window.js';

/** The most subscriptions that one agent may have. */
export const MAX_SUBSCRIPTIONS = 65_536;

/** The most topics to remember as having a history. */
const MAX_KEPT = 65_536;

/** Options of `subscribe({ capability })`. */
export interface ServeOptions extends MailboxOptions {
  /**
   * How many async calls of this handler may run at a time, 1 to 1,000,000. Other handlers keep running when
   * it is reached. The `maxInFlight` of `connect()` still applies. This also limits `prefetch`. Default: no
   * limit of its own.
   */
  maxInFlight?: number | undefined;
}

/** Options of `subscribe()`. The mailbox options, such as `lease` and `prefetch`, need `group`. */
export interface SubscribeOptions extends ServeOptions {
  /**
   * Shares the messages among the members of this group on this pattern. Each message goes to one member, and
   * is kept until it is acked, even while no member is online. The name is one topic level.
   */
  group?: string | undefined;
  /**
   * Starts with messages from the broker's history, on topics that have one.
   * - A number or `{ last }` asks for that many recent messages.
   * - `{ since }` asks for all messages since a Date, or since that many milliseconds ago.
   *
   * Messages arrive oldest first. Live messages follow, with no duplicates and no holes. After a lost
   * connection the subscription continues where it stopped. A `gap` event reports messages that the history
   * no longer has. Cannot be combined with `group`.
   */
  replay?: ReplayOption | undefined;
  /**
   * Chooses what happens while the handler is behind.
   * - `hold` (default): it gets every message, and publishers on its topics wait for it.
   * - `skip`: it misses the messages that arrive meanwhile.
   * - `latest`: it gets the newest message of each topic once it is free, one message per topic at a time.
   *
   * With `skip` and `latest`, publishers never wait, and a `gap` event with the reason `skipped` counts the
   * missed messages. Cannot be combined with `group`. With `replay`, only `hold` is allowed.
   */
  whenSlow?: WhenSlow | undefined;
}

/** An active subscription, as returned by `subscribe()`. */
export interface Subscription {
  /** The subscribed pattern. For a capability, it is `_capability.<capability>`. */
  readonly pattern: string;
  /**
   * Stops calling the handler at once. If this was the last subscription to its pattern, the promise resolves
   * when the node has stopped sending.
   */
  unsubscribe(): Promise<void>;
  /**
   * Resolves when every reachable node of the cluster knows the subscription. `subscribe()` waits only for
   * this agent's node.
   */
  everywhere(): Promise<void>;
  /** `await using` unsubscribes. */
  [Symbol.asyncDispose](): Promise<void>;
}

/** Internal: every subscription that `Subscriptions` makes. */
export interface EndingSubscription extends Subscription {
  /** Calls `onEnd` when the handler gets no more messages, or at once if that is so already. */
  whenEnded(onEnd: () => void): void;
}

export class ActiveSubscription implements EndingSubscription, NewSubscription {
  readonly pattern: string;
  readonly handler: Handler;
  /** Handlers of one message are called in this order. */
  readonly order: number;
  active = true;
  /** Its progress through the history, or null without `replay`. */
  readonly replaying: Replaying | null;
  readonly whenSlow: WhenSlow;
  /** Null for `hold`, and before the first message. */
  window: SkippingWindow | null = null;
  /** Null if it has no `maxInFlight` of its own, and its handler is not blocking. */
  limit: HandlerWindow | null = null;
  reference = 0;
  onEnd: (() => void) | null = null;
  private readonly owner: Subscriptions;

  constructor(
    pattern: string,
    handler: Handler,
    order: number,
    owner: Subscriptions,
    replaying: Replaying | null,
    whenSlow: WhenSlow,
  ) {
    this.pattern = pattern;
    this.handler = handler;
    this.order = order;
    this.replaying = replaying;
    this.whenSlow = whenSlow;
    this.owner = owner;
  }

  /** It has no `replay` and no `maxInFlight`, and holds when slow. */
  get isPlain(): boolean {
    return this.whenSlow === 'hold' && this.replaying === null && this.limit === null;
  }

  unsubscribe(): Promise<void> {
    return this.owner.remove(this);
  }

  everywhere(): Promise<void> {
    return this.owner.everywhere(this);
  }

  whenEnded(onEnd: () => void): void {
    if (this.active) this.onEnd = onEnd;
    else onEnd();
  }

  [ASYNC_DISPOSE](): Promise<void> {
    return this.unsubscribe();
  }
}

/** One pattern, however many handlers it has. */
interface PatternUse {
  readonly members: Set<ActiveSubscription>;
  /** The strongest choice among the handlers. The broker knows this one. */
  whenSlow: WhenSlow;
}

/** A topic that caches its matching subscriptions. */
export interface MatchedTopic {
  readonly text: string;
  /** The matching subscriptions as of `version`: `hold` in `targets`, `skip` and `latest` in `windowed`. */
  targets: readonly ActiveSubscription[];
  windowed: readonly ActiveSubscription[];
  /** The only matching subscription, if it is plain. Otherwise null. */
  sole: ActiveSubscription | null;
  version: number;
}

export class Subscriptions {
  /** Changes whenever a handler is added or removed, which invalidates the cached targets. */
  version = 0;
  /** How many subscriptions were ever made. */
  made = 0;
  /** A drain has ended the subscriptions below this `order` at the broker. Infinite once the agent has ended. */
  withdrawnBelow = 0;
  /** How many subscriptions use `skip` or `latest`. */
  windowed = 0;
  private readonly calls: Calls;
  private readonly trie = new PatternTrie<ActiveSubscription>();
  private readonly uses = new Map<string, PatternUse>();
  /** Subscriptions with `replay`, by stream. Their patterns reach the broker in replay calls. */
  private readonly streams = new Map<number, ActiveSubscription>();
  readonly replays = new ReplayQueue((replaying) => this.ask(replaying));
  private readonly onError: (error: FlowbusError) => void;
  /** Topics whose messages came with history offsets. */
  private readonly kept = new Set<string>();
  private lastStream = 0;

  /** `onError` is called when the broker refuses to continue a replay. */
  constructor(calls: Calls, onError: (error: FlowbusError) => void) {
    this.calls = calls;
    this.onError = onError;
  }

  /** The patterns with this `whenSlow` that the broker must know, oldest first. */
  patterns(whenSlow: WhenSlow): string[] {
    const patterns: string[] = [];
    for (const [pattern, use] of this.uses)
      if (use.whenSlow === whenSlow && this.wantsAny(use.members)) patterns.push(pattern);
    return patterns;
  }

  /** The only pattern on which the broker may skip messages. Undefined if there are none or several. */
  get onlySkipping(): string | undefined {
    let only: string | undefined;
    for (const [pattern, { whenSlow }] of this.uses) {
      if (whenSlow === 'hold') continue;
      if (only !== undefined) return undefined;
      only = pattern;
    }
    return only;
  }

  /** The subscriptions for a topic, oldest first. The result is cached in the topic. */
  targets(topic: MatchedTopic): readonly ActiveSubscription[] {
    if (topic.version !== this.version) {
      const found: ActiveSubscription[] = [];
      this.trie.collect(topic.text, found);
      found.sort((a, b) => a.order - b.order);
      topic.targets = found.filter(({ whenSlow }) => whenSlow === 'hold');
      topic.windowed = found.filter(({ whenSlow }) => whenSlow !== 'hold');
      topic.sole = found.length === 1 && found[0].isPlain ? found[0] : null;
      topic.version = this.version;
    }
    return topic.targets;
  }

  /** Throws BAD_PATTERN, BAD_OPTION, FORBIDDEN_TOPIC, LIMIT_REACHED or the broker's error. */
  async add(pattern: string, handler: Handler, options: SubscribeOptions | undefined): Promise<Subscription> {
    checkSubscribe(pattern, handler, options);
    const begin = options?.replay === undefined ? null : checkReplay(options.replay);
    if (this.trie.size >= MAX_SUBSCRIPTIONS) {
      throw new FlowbusError('LIMIT_REACHED', `An agent has at most ${MAX_SUBSCRIPTIONS} subscriptions.`);
    }
    const limit = limitOf(options);
    const replaying = begin && new Replaying(pattern, ++this.lastStream, begin);
    const whenSlow = options?.whenSlow ?? 'hold';
    const subscription = new ActiveSubscription(pattern, handler, this.made++, this, replaying, whenSlow);
    if (limit !== null) subscription.limit = new HandlerWindow(subscription, limit);
    this.trie.add(pattern, subscription);
    this.version++;
    if (whenSlow !== 'hold') this.windowed++;
    try {
      await (replaying === null ? this.use(subscription) : this.replay(subscription, replaying));
    } catch (error) {
      this.end(subscription);
      if (replaying === null) this.adjust(pattern)?.catch(() => undefined);
      throw error;
    }
    return subscription;
  }

  async remove(subscription: ActiveSubscription): Promise<void> {
    if (!subscription.active) return;
    this.end(subscription);
    if (!this.wants(subscription)) return;
    try {
      if (this.isKnown(subscription.pattern)) await this.adjust(subscription.pattern);
      else await this.calls.unsubscribe([subscription.pattern]);
    } catch (error) {
      // The end of the agent has ended the subscription, too.
      if (this.wants(subscription)) throw error;
    }
  }

  /** Each subscription makes a call, even if the broker knows its pattern. That call brings its last values. */
  private use(subscription: ActiveSubscription): Promise<void> {
    const { pattern } = subscription;
    const members = (this.uses.get(pattern)?.members ?? new Set<ActiveSubscription>()).add(subscription);
    const whenSlow = this.isReplayed(pattern) ? 'hold' : strongest(members);
    this.uses.set(pattern, { members, whenSlow });
    return whenSlow === 'hold'
      ? this.calls.subscribe(pattern, subscription)
      : this.calls.subscribeAs(pattern, whenSlow, subscription);
  }

  /** Tells the broker if the strongest `whenSlow` of a pattern has changed. Returns null if it has not. */
  private adjust(pattern: string): Promise<void> | null {
    const use = this.uses.get(pattern);
    if (use === undefined || !this.isKnown(pattern)) return null;
    const whenSlow = this.isReplayed(pattern) ? 'hold' : strongest(use.members);
    if (whenSlow === use.whenSlow) return null;
    use.whenSlow = whenSlow;
    return this.calls.subscribeAs(pattern, whenSlow);
  }

  /** The subscription that a replay stream belongs to. */
  ofStream(stream: number): ActiveSubscription | undefined {
    return this.streams.get(stream);
  }

  /**
   * Resumes replays on a new connection, each where it stopped. If `whole`, nothing was lost, and
   * subscriptions that have caught up simply continue. No message older than `silence` milliseconds was
   * missed.
   */
  reconnected(whole: boolean, silence: number): void {
    for (const subscription of this.streams.values()) {
      if (!this.wants(subscription)) continue;
      const { replaying } = subscription;
      if (replaying!.asking || this.replays.has(replaying!) || (whole && replaying!.isOpen)) continue;
      replaying!.interrupt(silence);
      this.replays.add(replaying!).catch((error: FlowbusError) => {
        if (!this.wants(subscription) || !subscription.active) return;
        if (isForbidden(error)) this.end(subscription);
        this.onError(isForbidden(error) ? asWithdrawn(error) : error);
      });
    }
    this.replays.proceed();
  }

  /** A replay has begun or caught up. */
  onStage(notice: StageNotice): void {
    const replaying = this.streams.get(notice.stream)?.replaying;
    replaying?.onStage(notice);
    if (replaying?.isOpen) this.replays.remove(replaying);
  }

  /** Some subscriptions miss the messages published while there is no connection. */
  get hasLive(): boolean {
    return this.uses.size > 0 || [...this.streams.values()].some(({ replaying }) => replaying!.hasUnkept);
  }

  /** Some replays have not caught up with live messages. */
  get isCatchingUp(): boolean {
    // Each live message asks this, and the loop would allocate an iterator.
    if (this.streams.size === 0) return false;
    for (const { replaying } of this.streams.values()) if (!replaying!.isOpen) return true;
    return false;
  }

  /** Whether `topic` has a history. `seen`: the current message came with an offset. */
  isKept({ text }: MatchedTopic, seen: boolean): boolean {
    if (!seen || this.kept.has(text)) return this.kept.has(text);
    if (this.kept.size >= MAX_KEPT) this.kept.clear();
    this.kept.add(text);
    return true;
  }

  /**
   * Whether `pattern` may match only some topics of a subscription with `replay`. Its other topics must not overtake
   * those, because it resumes behind the last message that it has got.
   */
  splitsReplay(pattern: string): boolean {
    if (this.streams.size === 0) return false;
    for (const one of this.streams.values())
      if (one.pattern !== pattern && patternsOverlap(one.pattern, pattern)) return true;
    return false;
  }

  get hasReplaying(): boolean {
    return this.streams.size > 0;
  }

  /**
   * Ends the subscriptions below the order `before` at the broker, but leaves no mailbox. Handlers still get
   * the messages that are on their way.
   */
  async withdraw(before: number): Promise<void> {
    const ending = this.all().filter((one) => this.wants(one) && one.order < before);
    this.withdrawnBelow = Math.max(this.withdrawnBelow, before);
    for (const { replaying } of ending) if (replaying !== null) this.replays.fail(replaying, drainingError());
    const patterns = new Set(ending.map(({ pattern }) => pattern));
    for (const one of this.all()) if (this.wants(one)) patterns.delete(one.pattern);
    const calls = groupPatterns(patterns).map((some) => this.calls.unsubscribe(some));
    this.replays.proceed();
    await Promise.all(calls);
  }

  /** Stops sending subscriptions to the broker. */
  stop(error: FlowbusError): void {
    this.withdrawnBelow = Number.POSITIVE_INFINITY;
    this.replays.failAll(error);
  }

  /** The broker has ended the subscriptions to `pattern`, because the agent has lost the right to it. */
  forbidden(pattern: string): void {
    for (const subscription of this.all()) if (subscription.pattern === pattern) this.end(subscription);
  }

  /** Stops calling the handlers. Call it after `withdraw`. */
  clear(): void {
    for (const subscription of this.all()) this.end(subscription);
  }

  private all(): ActiveSubscription[] {
    return [...[...this.uses.values()].flatMap((use) => [...use.members]), ...this.streams.values()];
  }

  private replay(subscription: ActiveSubscription, replaying: Replaying): Promise<unknown> {
    this.streams.set(replaying.stream, subscription);
    const applied = Promise.all([this.adjust(subscription.pattern), this.replays.add(replaying)]);
    this.replays.proceed();
    return applied;
  }

  private async ask(replaying: Replaying): Promise<void> {
    replaying.asking = true;
    try {
      await this.calls.replay(replaying.request());
    } finally {
      replaying.asking = false;
    }
  }

  private end(subscription: ActiveSubscription): void {
    if (!subscription.active) return;
    const { pattern, replaying } = subscription;
    subscription.active = false;
    this.trie.remove(pattern, subscription);
    this.version++;
    subscription.window?.close();
    subscription.limit?.waiting.clear();
    subscription.onEnd?.();
    if (subscription.whenSlow !== 'hold') this.windowed--;
    if (replaying !== null) {
      this.streams.delete(replaying.stream);
      this.replays.remove(replaying);
      return;
    }
    const { members } = this.uses.get(pattern)!;
    members.delete(subscription);
    if (members.size === 0) this.uses.delete(pattern);
  }

  /** Whether the broker is to send the messages of this subscription. */
  private wants({ order }: ActiveSubscription): boolean {
    return order >= this.withdrawnBelow;
  }

  private wantsAny(subscriptions: Iterable<ActiveSubscription>): boolean {
    for (const one of subscriptions) if (this.wants(one)) return true;
    return false;
  }

  private isKnown(pattern: string): boolean {
    return this.wantsAny(this.uses.get(pattern)?.members ?? []) || this.isReplayed(pattern);
  }

  private isReplayed(pattern: string): boolean {
    for (const one of this.streams.values()) if (one.pattern === pattern && this.wants(one)) return true;
    return false;
  }

  everywhere(subscription: ActiveSubscription): Promise<void> {
    if (subscription.active) return this.calls.everywhere();
    return Promise.reject(
      new FlowbusError('CLOSED', `The subscription to ${subscription.pattern} has ended.`),
    );
  }
}

export function drainingError(): FlowbusError {
  return new FlowbusError(
    'CLOSED',
    'The agent is draining: it takes no new subscriptions. Only a handler that began before drain() may await a live one.',
  );
}

/** The `whenSlow` that gives every handler all the messages it wants. The SDK filters for the others. */
function strongest(members: Iterable<ActiveSubscription>): WhenSlow {
  let found: WhenSlow = 'skip';
  for (const { whenSlow } of members) {
    if (whenSlow === 'hold') return 'hold';
    if (whenSlow === 'latest') found = 'latest';
  }
  return found;
}

/** Throws BAD_OPTION. */
export function limitOf(options: ServeOptions | undefined): number | null {
  return options?.maxInFlight === undefined
    ? null
    : checkInteger('maxInFlight', options.maxInFlight, 1, 1_000_000);
}

export function checkHandler(handler: unknown): void {
  if (typeof handler !== 'function') throw badOption('handler', handler, 'a function');
}

export function checkSubscribe(
  pattern: unknown,
  handler: unknown,
  options: SubscribeOptions | undefined,
): void {
  const problem = typeof pattern === 'string' ? patternProblem(pattern) : 'the pattern is not a string';
  if (problem !== null)
    throw new FlowbusError('BAD_PATTERN', `${String(pattern)} is not a valid pattern: ${problem}.`);
  if (!isSubscribable(pattern as string)) {
    throw new FlowbusError(
      'FORBIDDEN_TOPIC',
      `${String(pattern)} is reserved. Messages sent to this agent arrive as 'message' events.`,
    );
  }
  checkHandler(handler);
  if (options === undefined) return;
  if (typeof options !== 'object' || options === null) throw badOption('options', options, 'an object');
  checkNames('', options, ['group', 'replay', 'whenSlow', ...MAILBOX_NAMES, 'maxInFlight']);
  if (options.replay !== undefined && options.group !== undefined)
    throw new FlowbusError('BAD_OPTION', 'The options replay and group exclude each other.');
  if (options.whenSlow !== undefined) checkWhenSlow(options);
  if (options.group === undefined) {
    for (const name of MAILBOX_NAMES) {
      if (options[name] !== undefined)
        throw new FlowbusError('BAD_OPTION', `The option ${name} needs the option group.`);
    }
    return;
  }
  const wrong = typeof options.group === 'string' ? agentIdProblem(options.group) : 'it is not a string';
  if (wrong !== null) throw badOption('group', options.group, `one topic level of 1 to 64 bytes (${wrong})`);
}

function checkWhenSlow({ whenSlow, group, replay }: SubscribeOptions): void {
  if (!WHEN_SLOW.includes(whenSlow as WhenSlow))
    throw badOption('whenSlow', whenSlow, `one of ${WHEN_SLOW.join(', ')}`);
  if (group !== undefined)
    throw new FlowbusError('BAD_OPTION', 'The options whenSlow and group exclude each other.');
  if (replay !== undefined && whenSlow !== 'hold')
    throw new FlowbusError(
      'BAD_OPTION',
      `replay leaves no message out, so it cannot be used with whenSlow: '${whenSlow}'.`,
    );
}
