/** Subscriptions to the mailbox of a group or a capability, whose members share its messages. */
import { capabilityAddress } from '../../topics/topic.js';
import { badOption, checkNames } from '../checks.js';
import type { Calls } from '../connection/calls.js';
import { ASYNC_DISPOSE } from '../disposing.js';
import { type ConsumeSettings, checkCapability, checkLimits, MAILBOX_NAMES } from '../mailbox-options.js';
import type { Handler } from '../message.js';
import {
  checkHandler,
  checkSubscribe,
  type EndingSubscription,
  limitOf,
  type ServeOptions,
  type SubscribeOptions,
  type Subscription,
} from '../receiving/subscriptions.js';
import type { ClientConsumers } from './consumers.js';

export class Memberships {
  private readonly consumers: ClientConsumers;
  private readonly calls: Calls;
  private readonly maxInFlight: number;

  constructor(consumers: ClientConsumers, calls: Calls, maxInFlight: number) {
    this.consumers = consumers;
    this.calls = calls;
    this.maxInFlight = maxInFlight;
  }

  /** Joins the mailbox of a group. Rejects like `Subscriptions.add`. */
  async join(
    pattern: string,
    group: string,
    handler: Handler,
    options: SubscribeOptions,
  ): Promise<Subscription> {
    checkSubscribe(pattern, handler, options);
    return this.consume(pattern, { mailbox: 'group', group, pattern, capability: null }, handler, options);
  }

  /** Joins the mailbox of a capability. Throws BAD_OPTION, LIMIT_REACHED or the broker's error. */
  async serve(name: unknown, handler: Handler, options: ServeOptions = {}): Promise<Subscription> {
    const capability = checkCapability(name);
    checkHandler(handler);
    if (typeof options !== 'object' || options === null) throw badOption('options', options, 'an object');
    checkNames('', options, [...MAILBOX_NAMES, 'maxInFlight']);
    const mailbox = { mailbox: 'capability' as const, group: null, pattern: null, capability };
    return this.consume(capabilityAddress(capability), mailbox, handler, options);
  }

  private async consume(
    pattern: string,
    mailbox: Pick<ConsumeSettings, 'mailbox' | 'group' | 'pattern' | 'capability'>,
    handler: Handler,
    options: ServeOptions,
  ): Promise<EndingSubscription> {
    const { consumers, calls } = this;
    const limits = checkLimits('', options, this.maxInFlight);
    const limit = limitOf(options);
    const own = limit !== null && { prefetch: Math.min(limits.prefetch, limit), maxInFlight: limit };
    const consumer = await consumers.add({ ...mailbox, ...limits, ...own }, handler);
    // A later subscription to the same mailbox may take the consumer over, with settings of its own.
    const { settings } = consumer;
    // Running handlers may still ack their messages. Messages that still wait go to other members.
    const unsubscribe = async (): Promise<void> => {
      if (consumer.settings === settings) consumers.remove(consumer);
    };
    return {
      pattern,
      unsubscribe,
      everywhere: () => calls.everywhere(),
      whenEnded: (onEnd) => {
        if (consumers.isServing(consumer)) consumer.onEnd = onEnd;
        else onEnd();
      },
      [ASYNC_DISPOSE]: unsubscribe,
    };
  }
}
