/**
 * Shares an agent's handler slots among its mailboxes, each of which delivers as if it were the only one.
 *
 * A job that finds no slot is returned, and its mailbox's prefetch drops to the number of its running jobs.
 * When a slot frees up, that mailbox gets a turn and may deliver as much as fits. The slot is reserved for
 * its message, because other mailboxes might be quicker every time.
 */

import type { Dispatch } from '../receiving/dispatch.js';
import type { ClientConsumer, ClientConsumers } from './consumers.js';
import { Isolation } from './isolation.js';

/**
 * The length of a turn (ms). A mailbox with short jobs runs several in a row, so few messages are returned.
 */
const TURN = 25;
/** How long the broker may take to confirm a turn (ms). After that, the slot is free for others. */
const CONFIRM_TIMEOUT = 1000;

export class HandlerSlots {
  readonly isolation: Isolation;
  private readonly consumers: ClientConsumers;
  private readonly dispatch: Dispatch;
  /** Mailboxes whose prefetch is reduced, the longest waiting first. */
  private readonly limited = new Set<ClientConsumer>();
  /** The mailbox whose turn it is, until its message arrives. */
  private invited: ClientConsumer | null = null;
  private timer: ReturnType<typeof setTimeout> | undefined = undefined;

  constructor(consumers: ClientConsumers, dispatch: Dispatch) {
    this.consumers = consumers;
    this.dispatch = dispatch;
    this.isolation = new Isolation(consumers, () => this.inviteNext());
  }

  /** Whether a slot is reserved for the next message of `consumer`. */
  isInvited(consumer: ClientConsumer): boolean {
    return this.invited === consumer;
  }

  /** A message of `consumer` has come, so no slot stays reserved for it. */
  endReservation(consumer: ClientConsumer): void {
    if (this.invited === consumer) this.reserve(null);
  }

  /** A message of `consumer` found no slot, and is about to be returned. */
  refused(consumer: ClientConsumer): void {
    void this.consumers.allow(consumer, Math.min(consumer.most, consumer.inFlight.owed));
    this.limited.add(consumer);
  }

  /** Whether a mailbox waits for its turn. */
  get isContested(): boolean {
    return this.limited.size > 0;
  }

  /** Gives the next mailbox its turn, if a slot is free and no turn is running. */
  inviteNext(): void {
    if (this.limited.size > 0 && this.timer === undefined) this.invite();
  }

  /** The agent has ended. */
  stop(): void {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.limited.clear();
    this.reserve(null);
  }

  private reserve(consumer: ClientConsumer | null): void {
    this.invited = consumer;
    this.dispatch.handlers.reserved = consumer === null ? 0 : 1;
  }

  private invite(): void {
    const { free, cycle } = this.dispatch.handlers;
    if (free <= 0 || this.isolation.isOn) return;
    if ((cycle.hasEnded || cycle.isFull) && this.dispatch.isBacklogFirst) return;
    for (const consumer of this.limited) {
      const { most, prefetch, inFlight, room, settings } = consumer;
      const allowed = Math.min(most, inFlight.owed + (settings.mayWait ? room : Math.min(free, room)));
      if (prefetch >= most) this.limited.delete(consumer);
      if (allowed <= prefetch) continue;
      this.limited.delete(consumer);
      if (allowed < most) this.limited.add(consumer);
      this.reserve(consumer);
      this.endTurnIn(CONFIRM_TIMEOUT);
      void this.consumers.allow(consumer, allowed).then(() => {
        if (this.timer !== undefined) this.endTurnIn(TURN);
      });
      return;
    }
  }

  private endTurnIn(wait: number): void {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => {
      this.timer = undefined;
      this.reserve(null);
      this.dispatch.proceed();
      this.inviteNext();
    }, wait);
  }
}
