/** The mailboxes that this agent consumes from: its own, and those of groups and capabilities. */

import { FlowbusError } from '../../errors.js';
import { mailboxName } from '../../mailbox.js';
import { sleep } from '../../repeating.js';
import { capabilityAddress } from '../../topics/topic.js';
import { type Consume, MAX_CONSUMED, MAX_PREFETCH } from '../../wire/control.js';
import { FrameType, writeU32 } from '../../wire/frame.js';
import { isOfTask } from '../../wire/task-mark.js';
import { endsWithin, TimeLimit } from '../clock.js';
import type { Line } from '../connection/line.js';
import { outagePause } from '../connection/outage.js';
import { asWithdrawn, isForbidden } from '../connection/withdrawn.js';
import type { ConsumeSettings } from '../mailbox-options.js';
import type { Handler } from '../message.js';
import { OWN_HANDLER } from '../receiving/running-handlers.js';
import { Acks } from './acks.js';
import type { AssuredMessage } from './assured-message.js';
import { InFlight } from './in-flight.js';

/** The longest pause between attempts to consume from a mailbox whose shard is down (ms). */
const RETRY = 500;
/**
 * How long to keep asking for an unavailable mailbox (ms). Its shard may be restarting, its replica may be
 * taking over, or a new cluster may still be choosing its node.
 */
export const MAILBOX_WAIT = 12_000;

/** How long a worker that stops waits for its mailbox to confirm that (ms). */
const TOLD_WITHIN = 1000;

/** The value of `ClientConsumer.told` until the mailbox is requested on this connection. */
const UNTOLD = -1;

/** Leaves all options of a mailbox as they are. */
const NO_OPTIONS = {
  lease: 0,
  maxAge: 0,
  maxMessages: 0,
  balance: null,
  breaker: null,
  maxAttempts: 0,
  retryBase: 0,
  retryCap: 0,
};

/**
 * After a reconnect, messages in flight are redelivered within this time (ms). Other consumers have the rest.
 */
const REDELIVERED_WITHIN = 3000;

/** Runs jobs in slots of its own, so the dispatch never sees them. */
export interface JobTaker {
  /** How many unfinished jobs it wants to have now. */
  readonly wanted: number;
  /** Null unless it has a slot for each job that it wants, and starts each. */
  readonly begins: Pick<Consume, 'begins' | 'beginsDurable'> | null;
  /** It may yet take a job while the agent leaves the mailbox. It calls `endIfLeaving` when that is over. */
  readonly isWindingDown: boolean;
  /** Returns false if it leaves the job to the dispatch. */
  takes(job: AssuredMessage, consumer: ClientConsumer): boolean;
}

/** This agent's side of one mailbox. */
export class ClientConsumer {
  settings: ConsumeSettings;
  /** Names its handler in a warning. */
  readonly name: string;
  /**
   * How many messages it takes at a time while slots are free. With 0, any message that still arrives is
   * returned.
   */
  most: number;
  /** How many unacked messages the broker may give it now. */
  prefetch: number;
  /** The last `prefetch` sent to the broker. */
  told: number = UNTOLD;
  /** Null for the agent's own mailbox, whose messages become `message` events. */
  handler: Handler | null;
  /** The number of the mailbox on this connection, or 0 until the broker has answered. */
  mailbox = 0;
  /** How many consume calls are pending or about to be sent. */
  asking = 0;
  /** Resolves when the mailbox has answered the latest `limit`. */
  answered: Promise<void> = Promise.resolve();
  readonly inFlight: InFlight;
  /** How many handler calls are running. */
  running = 0;
  /** How many of them began before the last `rejoin`, and when that was. They may hang, so they take no `room`. */
  inherited = 0;
  rejoinedAt = 0;
  /** The agent leaves the mailbox once those calls have ended. */
  isLeaving = false;
  /** The agent has dropped its capability, so the broker refuses any prefetch but 0. */
  isDropped = false;
  /** Null unless `work()` serves the mailbox. */
  taker: JobTaker | null = null;
  /** Called, perhaps more than once, when its handler gets no more jobs. */
  onEnd: (() => void) | null = null;

  /** `most`: the initial prefetch. */
  constructor(settings: ConsumeSettings, handler: Handler | null, most: number) {
    this.settings = settings;
    this.most = most;
    this.prefetch = most;
    this.handler = handler;
    this.inFlight = new InFlight(settings.prefetch);
    this.name =
      settings.capability === null
        ? (settings.pattern ?? OWN_HANDLER)
        : capabilityAddress(settings.capability);
  }

  /** Serves a new subscription to the same mailbox. The agent keeps the running jobs of the old one. */
  rejoin(settings: ConsumeSettings, handler: Handler | null, most: number): void {
    this.settings = settings;
    this.handler = handler;
    this.most = most;
    this.prefetch = most;
    this.told = UNTOLD;
    this.isLeaving = false;
    this.isDropped = false;
    this.inherited = this.running;
    this.rejoinedAt = performance.now();
    this.inFlight.acked.widen(settings.prefetch);
  }

  /** Whether a new job may wait for a slot. While the mailbox pauses, it would overtake the returned jobs. */
  get takesWaiting(): boolean {
    return this.settings.mayWait && (this.prefetch === this.most || this.prefetch > this.inFlight.owed);
  }

  /**
   * The prefetch to ask for. After a long outage the mailbox has taken its jobs back, and they can be acked only
   * when they come again. So a leaving consumer keeps room for them.
   */
  get wantedPrefetch(): number {
    return this.isLeaving && !this.isDropped ? this.inFlight.roomForRepeats : this.prefetch;
  }

  /** No handler is running or may yet start, and no ack waits for a connection. */
  get isAtRest(): boolean {
    return this.running === 0 && !this.inFlight.hasUnsentAcks && !this.taker?.isWindingDown;
  }

  /**
   * How many more jobs the subscription's `maxInFlight` allows. A handler still counts after its ack or its
   * lease.
   */
  get room(): number {
    return (this.settings.maxInFlight ?? Number.POSITIVE_INFINITY) - this.running + this.inherited;
  }
}

export class ClientConsumers {
  readonly acks = new Acks(
    (type, payload) => this.line.send(type, payload),
    (mailbox) => this.byMailbox.get(mailbox)?.prefetch ?? 0,
  );
  /** Gets the messages that arrived before the number of their mailbox was known. */
  onEarly: (messages: readonly AssuredMessage[]) => void = () => {};
  private readonly line: Line;
  private readonly agentId: string;
  private readonly pendingUpdate: () => Promise<unknown> | null;
  private readonly all = new Set<ClientConsumer>();
  private readonly byMailbox = new Map<number, ClientConsumer>();
  private asking = 0;
  /**
   * By mailbox, messages that arrived before the answer that names its number. At most one prefetch, or 1
   * MiB, each.
   */
  private readonly early = new Map<number, AssuredMessage[]>();
  /** The last mailbox left since the latest consume call, or 0. */
  private lastLeft = 0;
  /** The agent's own mailbox. */
  private own: ClientConsumer | null = null;
  private isListening = false;

  /** `pendingUpdate` gives the `update()` of the agent that still awaits its answer. */
  constructor(line: Line, agentId: string, pendingUpdate: () => Promise<unknown> | null) {
    this.line = line;
    this.agentId = agentId;
    this.pendingUpdate = pendingUpdate;
  }

  /** Creates the agent's own mailbox. It delivers nothing until there is a listener. Rejects like `add`. */
  async addOwn(settings: ConsumeSettings): Promise<void> {
    this.own = await this.add(settings, null, 0);
  }

  /** Starts or stops delivery from the agent's own mailbox, as `message` listeners come and go. */
  listen(isListening: boolean): void {
    this.isListening = isListening;
    if (this.own !== null) this.fit(this.own);
  }

  /** Lets `taker` serve the agent's own mailbox beside its listeners. Creates the mailbox if needed. */
  async shareOwn(settings: ConsumeSettings, taker: JobTaker): Promise<ClientConsumer> {
    const own = this.own ?? (await this.add(settings, null, taker.wanted, taker));
    if (own === this.own) {
      own.taker = taker;
      own.settings = { ...settings, prefetch: own.settings.prefetch, mayWait: own.settings.mayWait };
      own.told = UNTOLD;
      await this.askWithRetries(own);
    }
    this.own = own;
    this.fit(own);
    return own;
  }

  /** Asks for as many jobs as the consumer's taker and listeners want now. */
  fit(consumer: ClientConsumer): void {
    if (!this.isServing(consumer)) return;
    const isHeard = consumer === this.own && this.isListening;
    const wanted = (isHeard ? consumer.settings.prefetch : 0) + (consumer.taker?.wanted ?? 0);
    this.limit(consumer, Math.min(wanted, MAX_PREFETCH));
  }

  /** Resolves once every live shard knows of the mailbox. Rejects with the broker's error. */
  async add(
    settings: ConsumeSettings,
    handler: Handler | null,
    most = settings.prefetch,
    taker: JobTaker | null = null,
  ): Promise<ClientConsumer> {
    if (this.all.size >= MAX_CONSUMED) {
      throw new FlowbusError('LIMIT_REACHED', `An agent consumes from at most ${MAX_CONSUMED} mailboxes.`);
    }
    const same = this.find(settings);
    if (same?.isLeaving === false) {
      throw new FlowbusError(
        'BAD_OPTION',
        settings.capability === null
          ? `This agent is in group ${settings.group} on ${settings.pattern} already.`
          : `This agent consumes for the capability ${settings.capability} already.`,
      );
    }
    same?.rejoin(settings, handler, most);
    const consumer = same ?? new ClientConsumer(settings, handler, most);
    consumer.taker = taker;
    this.all.add(consumer);
    try {
      await this.askWithRetries(consumer);
    } catch (error) {
      this.remove(consumer);
      throw error;
    }
    return consumer;
  }

  /** Stops starting new jobs. Running handlers may still ack theirs. */
  remove(consumer: ClientConsumer): void {
    if (consumer.isAtRest) this.end(consumer);
    else if (this.all.has(consumer)) {
      consumer.isLeaving = true;
      this.limit(consumer, 0);
      consumer.onEnd?.();
    }
  }

  /** Resolves when the mailbox has answered the latest change of the prefetch. Never rejects. */
  async told(consumer: ClientConsumer): Promise<void> {
    if (consumer.asking > 0 && this.line.isConnected) await endsWithin(consumer.answered, TOLD_WITHIN);
  }

  isServing(consumer: ClientConsumer): boolean {
    return !consumer.isLeaving && this.all.has(consumer);
  }

  /** A handler of `consumer` has ended. */
  finished(consumer: ClientConsumer, { startedAt }: AssuredMessage): void {
    consumer.running--;
    if (consumer.inherited > 0 && startedAt <= consumer.rejoinedAt) consumer.inherited--;
    this.endIfLeaving(consumer);
  }

  endIfLeaving(consumer: ClientConsumer): void {
    if (!consumer.isLeaving) return;
    if (consumer.isAtRest) this.end(consumer);
    else if (consumer.asking === 0 && consumer.told > 0 && consumer.wantedPrefetch === 0)
      void this.askAgain(consumer);
  }

  get isEmpty(): boolean {
    return this.all.size === 0;
  }

  /** Whether it takes the plain jobs of a group or a capability. */
  get hasHandlers(): boolean {
    return [...this.all].some(({ handler }) => handler !== null);
  }

  get hasUnsentAcks(): boolean {
    return [...this.all].some(({ inFlight }) => inFlight.hasUnsentAcks);
  }

  /** Removes all consumers permanently, as `remove` does. */
  removeAll(): void {
    this.own = null;
    for (const consumer of [...this.all]) this.remove(consumer);
  }

  /** Removes the consumers of all capabilities but these, as `remove` does. */
  keepCapabilities(kept: readonly string[]): void {
    for (const consumer of [...this.all]) {
      const { capability } = consumer.settings;
      if (capability === null || kept.includes(capability)) continue;
      consumer.isDropped = true;
      this.remove(consumer);
    }
  }

  /** Leaves all mailboxes at once. Unacked messages go to other consumers. */
  clear(): void {
    for (const consumer of [...this.all]) this.abandon(consumer);
  }

  /** The broker has taken this agent out of a mailbox, because it has lost the right to it. */
  forbidden(mailbox: number): void {
    const consumer = this.byMailbox.get(mailbox);
    if (consumer !== undefined) this.abandon(consumer);
  }

  private abandon(consumer: ClientConsumer): void {
    this.end(consumer);
    consumer.inFlight.loseOlder(Number.POSITIVE_INFINITY);
  }

  inFlightOf(mailbox: number): InFlight | undefined {
    return this.byMailbox.get(mailbox)?.inFlight;
  }

  /**
   * The consumer of a message. Null if the consumer is gone, or if the message came on a lost connection and
   * will be redelivered.
   */
  of(message: AssuredMessage): ClientConsumer | null {
    if (message.isOutdated) return null;
    return this.byMailbox.get(message.mailbox) ?? null;
  }

  /** The name by which the cluster knows the mailbox of `consumer`. */
  mailboxOf({ settings: { mailbox, group, capability, pattern } }: ClientConsumer): string {
    return mailboxName(mailbox, group ?? capability ?? this.agentId, pattern ?? '');
  }

  /** Started jobs that the broker waits for, over all mailboxes. */
  get owed(): number {
    return [...this.all].reduce((sum, { inFlight }) => sum + inFlight.owed, 0);
  }

  /** Whether a handler already has the same message. Its result then settles this delivery too. */
  isInFlight(message: AssuredMessage): boolean {
    return this.of(message)?.inFlight.has(message) ?? false;
  }

  /**
   * The consumer that should handle an arriving message. Returns null if a taker has it, if it is already in
   * flight, or if its mailbox is unknown. A task goes back until `work()` takes it, because no other handler can end it.
   *
   * While a consume call is pending, messages of unknown mailboxes are kept until the answer. Otherwise the
   * answer came after its timeout. The agent then leaves that mailbox, or all its messages would fail here.
   */
  consumerFor(message: AssuredMessage): ClientConsumer | null {
    const { mailbox } = message;
    const consumer = this.byMailbox.get(mailbox);
    if (consumer !== undefined) {
      if (!consumer.taker?.takes(message, consumer) && !consumer.inFlight.has(message)) {
        // A job that was under way when the mailbox was stopped would overtake those that have gone back.
        if (consumer.told !== 0 && !isOfTask(message.frame, 0, message.frameSize)) return consumer;
        void message.release();
      }
      this.endIfLeaving(consumer);
      return null;
    }
    if (this.asking === 0) {
      this.leave(mailbox);
      return null;
    }
    const early = this.early.get(mailbox);
    if (early === undefined) this.early.set(mailbox, [message]);
    else early.push(message);
    return null;
  }

  /** Asks for all mailboxes again on a new connection. */
  reconnected(): void {
    this.byMailbox.clear();
    this.early.clear();
    for (const consumer of this.all) {
      consumer.mailbox = 0;
      consumer.inFlight.reconnected();
      // Its pending call is repeated anyway.
      if (consumer.asking > 0) continue;
      consumer.told = UNTOLD;
      void this.askAgain(consumer);
    }
  }

  /**
   * Sets how many unacked messages the broker may give `consumer`. The change is sent ahead of the next acks
   * and releases. Resolves when the broker has answered.
   */
  async allow(consumer: ClientConsumer, prefetch: number): Promise<void> {
    if (consumer.prefetch === prefetch) return;
    consumer.prefetch = prefetch;
    // No message can have arrived before the first answer, and `ask` sends any change after it.
    if (consumer.mailbox !== 0) await this.askAgain(consumer);
  }

  /** A job that is still loading takes no slot, so one more job may come. A `prefetch` that the user has set stays. */
  allowExtra(consumer: ClientConsumer, isAllowed: boolean): void {
    const { most, prefetch, settings } = consumer;
    if (settings.mayWait || most === 0 || prefetch < most) return;
    void this.allow(consumer, isAllowed ? Math.min(most + 1, MAX_PREFETCH) : most);
  }

  private limit(consumer: ClientConsumer, most: number): void {
    if (consumer.most === most && consumer.prefetch === most) return;
    consumer.most = most;
    consumer.prefetch = most;
    // A mailbox that has not heard of a stop lets the returned jobs rest, and later jobs overtake them.
    const isStop = most === 0 && consumer.told > 0 && consumer.mailbox !== 0;
    // Other changes may be frequent. After the pending answer, `ask` sends the latest value.
    if (consumer.asking === 0 || isStop) consumer.answered = this.askAgain(consumer);
  }

  private end(consumer: ClientConsumer): void {
    if (!this.all.delete(consumer)) return;
    const { mailbox } = consumer;
    consumer.most = 0;
    if (this.byMailbox.get(mailbox) === consumer) this.byMailbox.delete(mailbox);
    consumer.onEnd?.();
    if (mailbox !== 0) this.leave(mailbox);
  }

  private async askAgain(consumer: ClientConsumer): Promise<void> {
    consumer.asking++;
    let failures = 0;
    for (let isAnswered = false; !isAnswered && this.all.has(consumer);) {
      try {
        await this.ask(consumer);
        // The prefetch may have changed between the end of `ask` and this line.
        isAnswered = consumer.told === consumer.wantedPrefetch;
      } catch (cause) {
        const error = cause as FlowbusError;
        const update = this.pendingUpdate();
        // After a crash, the mailbox's shard may come back later than this agent.
        if (error.code === 'MAILBOX_UNAVAILABLE')
          await sleep(Math.min(outagePause(failures++, this.all.size), RETRY));
        else if (error.retriable) await sleep(RETRY);
        // An update has dropped the capability. Its answer ends this consumer, or lowers its prefetch to 0.
        else if (error.code === 'FORBIDDEN_TOPIC' && consumer.settings.capability !== null && update !== null)
          await update;
        else {
          isAnswered = true;
          if (!this.all.has(consumer)) break;
          if (isForbidden(error)) this.abandon(consumer);
          const isWithdrawn = isForbidden(error) && consumer.settings.group !== null;
          this.line.report(isWithdrawn ? asWithdrawn(error) : error);
        }
      }
    }
    consumer.asking--;
  }

  private async askWithRetries(consumer: ClientConsumer): Promise<void> {
    consumer.asking++;
    try {
      for (const end = performance.now() + MAILBOX_WAIT; ;) {
        try {
          return await this.ask(consumer);
        } catch (error) {
          const { code } = error as FlowbusError;
          if (code !== 'MAILBOX_UNAVAILABLE' || !this.all.has(consumer) || performance.now() > end)
            throw error;
        }
        await sleep(RETRY);
      }
    } finally {
      consumer.asking--;
    }
  }

  private async ask(consumer: ClientConsumer): Promise<void> {
    this.asking++;
    this.lastLeft = 0;
    try {
      do {
        const { settings, wantedPrefetch: prefetch, told } = consumer;
        // The mailbox knows the other options. Another agent may have set them since.
        const isKnown = told !== UNTOLD;
        consumer.told = prefetch;
        const begins = prefetch === consumer.taker?.wanted && consumer.taker.begins;
        const asked = { ...settings, ...(isKnown && NO_OPTIONS), prefetch, ...begins };
        // Send releases first. After the prefetch has grown, the broker would count them as declined, not as
        // lacking a slot.
        if (isKnown && prefetch > told) this.acks.flush();
        const { mailbox } = await this.line.calls.consume(asked);
        if (!this.all.has(consumer)) {
          // A new consumer of the same mailbox has the same number, so do not leave in that case.
          if (this.find(settings) === undefined) this.leave(mailbox);
          return;
        }
        // The options were sent on a connection that is now lost.
        if (isKnown && consumer.mailbox === 0) consumer.told = UNTOLD;
        consumer.mailbox = mailbox;
        this.byMailbox.set(mailbox, consumer);
        if (!isKnown && (consumer.isLeaving || !consumer.isAtRest)) {
          // The mailbox may have a new home, which does not know these jobs.
          for (const job of consumer.inFlight.owedMessages())
            if (job.isOutdated) this.acks.renew(mailbox, job.offset);
          const { connection } = this.acks;
          new TimeLimit(REDELIVERED_WITHIN, () => {
            consumer.inFlight.loseOlder(connection);
            this.endIfLeaving(consumer);
          }).unref();
        }
        const early = this.early.get(mailbox);
        this.early.delete(mailbox);
        if (early !== undefined) this.onEarly(early);
      } while (consumer.told !== consumer.wantedPrefetch && this.all.has(consumer));
    } finally {
      if (--this.asking === 0) {
        for (const mailbox of this.early.keys()) this.leave(mailbox);
        this.early.clear();
      }
    }
  }

  /** Needs no answer: later deliveries have no consumer, and a lost connection leaves the mailbox too. */
  private leave(mailbox: number): void {
    if (mailbox === this.lastLeft) return;
    this.lastLeft = mailbox;
    const payload = new Uint8Array(4);
    writeU32(payload, 0, mailbox);
    this.acks.flush();
    this.line.send(FrameType.leave, payload);
  }

  /** The consumer of the mailbox that `settings` names. */
  private find(settings: Consume): ClientConsumer | undefined {
    for (const consumer of this.all) {
      const { mailbox, capability, group, pattern } = consumer.settings;
      if (mailbox !== settings.mailbox || capability !== settings.capability) continue;
      if (group === settings.group && pattern === settings.pattern) return consumer;
    }
    return undefined;
  }
}
