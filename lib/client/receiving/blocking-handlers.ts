/**
 * Finds the subscriptions whose handlers keep all others waiting, because they block the process or take the agent's
 * last slots. The messages of such a subscription wait in a window, as if it had a `maxInFlight` of its own. So other
 * messages pass them, here and at the broker.
 *
 * All times are monotonic milliseconds.
 */
import { MAX_BEHIND } from '../../wire/behind.js';
import type { Message } from '../message.js';
import type { HandlerCalls } from './handler-calls.js';
import { HandlerWindow, type LiveCallee } from './handler-windows.js';
import type { Subscriptions } from './subscriptions.js';

/** A handler that gets through this many bytes per millisecond clears the broker's default backlog in a second. */
const FAST_BYTES_PER_MS = 4096;
/**
 * A *debt* is the time for which a handler has blocked the agent, beyond what a fast handler needs (ms). At this debt a
 * subscription becomes blocking, until the debt is zero.
 */
const BLOCKING_DEBT = 250;
const MAX_DEBT = 2 * BLOCKING_DEBT;
/** This fraction of the time in which no handler blocks the agent is taken off each debt. */
const RELIEF = 0.25;
const REVIEW_EVERY = 100;

export class BlockingHandlers {
  /** The windows of the blocking subscriptions. */
  readonly windows = new Set<HandlerWindow>();
  /** Whether the connection finds the handlers slow. Calls are timed only then, or while a debt is left. */
  isSlow = false;
  private readonly handlers: HandlerCalls;
  private readonly subscriptions: Pick<Subscriptions, 'version'>;
  /** By subscription. */
  private readonly debts = new Map<LiveCallee, number>();
  /** The subscription that was called last, until another handler could start, and the size of its message. */
  private current: LiveCallee | null = null;
  private size = 0;
  /** When `current` last changed, and for how long it has been null since the last review. */
  private changedAt = 0;
  private unblocked = 0;
  private reviewedAt = 0;

  constructor(handlers: HandlerCalls, subscriptions: Pick<Subscriptions, 'version'>) {
    this.handlers = handlers;
    this.subscriptions = subscriptions;
  }

  /** Calls the handler, and measures how long it keeps the next one from starting. */
  call(subscription: LiveCallee, message: Message): void {
    if (this.isSlow || this.debts.size > 0) {
      this.account();
      this.current = subscription;
      this.size = message.frameSize;
    }
    this.handlers.call(subscription, message);
    this.settle();
  }

  /** Call this whenever a handler may be able to start again. */
  settle(): void {
    if (this.current !== null && this.handlers.free > 0 && !this.handlers.cycle.isFull) this.account();
  }

  /** Lowers the debts, and lets the subscriptions that have none go back to the backlog. */
  review(): void {
    if (this.debts.size === 0 || performance.now() - this.reviewedAt < REVIEW_EVERY) return;
    if (this.current === null) this.account();
    this.reviewedAt = performance.now();
    for (const [subscription, debt] of this.debts) {
      const left = subscription.active ? Math.max(0, debt - this.unblocked * RELIEF) : 0;
      const { limit } = subscription;
      // New messages would overtake those that still wait in the window.
      if (left > 0 || (limit?.isBlocking && limit.waiting.length > 0)) this.debts.set(subscription, left);
      else this.forget(subscription);
    }
    this.unblocked = 0;
  }

  /** Ends the present stretch of time, and charges it to the subscription that has blocked it. */
  private account(): void {
    const { current, debts } = this;
    const now = performance.now();
    const took = now - this.changedAt;
    this.changedAt = now;
    this.current = null;
    if (current === null) {
      this.unblocked = debts.size === 0 ? 0 : this.unblocked + took;
      return;
    }
    const debt = Math.min((debts.get(current) ?? 0) + took - this.size / FAST_BYTES_PER_MS, MAX_DEBT);
    if (debt > 0 || debts.has(current)) debts.set(current, Math.max(0, debt));
    if (debt >= BLOCKING_DEBT && this.windows.size < MAX_BEHIND) this.setApart(current);
    if (current.limit?.isBlocking) current.limit.restsUntil = now + took;
  }

  private setApart(subscription: LiveCallee): void {
    if (subscription.limit === null) this.setLimit(subscription, new HandlerWindow(subscription, Infinity));
    subscription.limit!.isBlocking = true;
    this.windows.add(subscription.limit!);
  }

  private forget(subscription: LiveCallee): void {
    const { limit } = subscription;
    this.debts.delete(subscription);
    if (limit === null || !this.windows.delete(limit)) return;
    limit.isBlocking = false;
    limit.restsUntil = 0;
    if (limit.maxInFlight === Infinity) this.setLimit(subscription, null);
  }

  private setLimit(subscription: LiveCallee, limit: HandlerWindow | null): void {
    subscription.limit = limit;
    // Topics remember whether their subscription is plain.
    this.subscriptions.version++;
  }
}
