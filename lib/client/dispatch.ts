/**
 * Calls the handlers, and bounds the work they have in hand.
 *
 * Handlers may return promises. While `maxInFlight` of them are pending, messages wait in a backlog, and the
 * broker gets as much less credit, so that it feels it, and through it the publishers.
 *
 * Where handlers take long, all that has come is read before they are called, and read again after each ms of work: what is urgent overtakes
 * the backlog here as it does at the broker.
 *
 * Without credit no replies come either, nor the past that somebody subscribes to, nor credit of ours where we feed
 * ourselves. So there is always some while handlers that are pending may wait for the broker, else one could wait for itself. In that
 * time the backlog grows up to its bound; what comes beyond, but for what mailboxes hand out, is dropped and reported as a gap.
 */
import { describe, FlowbusError } from '../errors.js';
import type { Recall } from '../wire/delivery.js';
import { IncomingTopic, RouteKind } from './announcements.js';
import type { AssuredMessage } from './assured-message.js';
import { Backlog, type Task } from './backlog.js';
import type { Consumer, Consumers } from './consumers.js';
import type { Emitter } from './events.js';
import { Isolation } from './isolation.js';
import { isPromise, type Message, type PastMessage } from './message.js';
import { OwnWindow, type OwnWindowOwner } from './own-window.js';
import { Places, type PlacesOwner } from './places.js';
import type { ActiveSubscription, Subscriptions } from './subscriptions.js';
import { nextTurn } from './turn.js';

export interface DispatchOwner {
  /** Whether something of ours waits for the broker. */
  awaitsBroker(): boolean;
  /** So many bytes of what has come wait now. */
  onProgress(waiting: number): void;
  answer(message: Message, value: unknown): void;
  /** Answers a request that cannot be served; the requester gets HANDLER_FAILED. */
  refuse(message: Message, reason: string): void;
}

/** How long handlers work before what has come meanwhile is read (ms). */
const SLICE = 1;

/** Handlers may block the process for so long (ms) in one turn of the event loop. After that messages wait for the next turn, so that acks, credit and heartbeats leave between them. */
const LONGEST_TURN = 25;
/** The clock is read at the 1st, 2nd, 4th, 8th message of a batch, and then behind as many at most. */
const LOOK_EVERY = 16;
/** Async handlers that may begin in one turn: at first, and at most. An async handler can block the process later in the same turn. */
const FIRST_BEGUN = 4;
const MOST_BEGUN = 64;

/** The leases of waiting tasks are renewed so many times per lease. */
const LEASE_PARTS = 3;

/** A handler begins with a new lease if this part of the old one is over. */
const SPENT_PART = 0.1;
/** Milliseconds in which a process reads the messages that came while it was blocked. */
const CATCHING_UP = 50;

/** No limit on the tasks taken from the backlog. */
const MAX_TASKS = Number.POSITIVE_INFINITY;

/** Stands for the topic of whatever comes out of a mailbox: the mailbox says who handles it. */
const FROM_MAILBOX = new IncomingTopic('', RouteKind.mailbox);

/** Likewise: the stream says who gets it. */
const FROM_PAST = new IncomingTopic('', RouteKind.past);

export class Dispatch implements OwnWindowOwner, PlacesOwner {
  /** Handlers take long: messages wait until the batch is read. */
  private looksAhead: boolean;
  /** How many messages of this batch went straight to their handlers, and behind which of them the clock is read. */
  private direct: number;
  private nextLook: number;
  private batchBegan: number;
  /** The last pause between two batches: its length, and when it ended (ms). A blocked process finds tasks that have waited so long in its socket. */
  private pause: number;
  private pauseEnded: number;
  /** Async handlers that began in this turn, when the first of them did, and how many may. */
  private begun: number;
  private turnBegan: number;
  private mostBegun: number;
  private readonly subscriptions: Subscriptions;
  private readonly consumers: Consumers;
  private readonly events: Emitter;
  private readonly owner: DispatchOwner;
  private readonly maxInFlight: number;
  private readonly places: Places;
  private readonly isolation: Isolation;
  private readonly backlog: Backlog;
  private readonly maxKept: number;
  private inFlight: number;
  /** Handlers at work for subscriptions with a window of their own, and the bytes that wait in these windows. */
  private inWindows: number;
  private kept: number;
  private held: boolean;
  /** The next turn of the event loop goes on with the backlog. */
  private scheduled: boolean;
  private draining: boolean;
  private shed: number;
  /** That a message found no listener is said once. */
  private saidUnheard: boolean;
  private idleWaiters: (() => void)[];
  /** Messages from mailboxes that handlers have finished with. */
  private finished: number;
  /** Of the messages from mailboxes that wait. */
  private shortestLease: number;
  private leaseTimer: ReturnType<typeof setTimeout> | undefined;
  private readonly onTurn: () => void;
  private readonly onBegunTurn: () => void;
  private readonly onSettled: () => void;

  constructor(
    subscriptions: Subscriptions,
    consumers: Consumers,
    events: Emitter,
    owner: DispatchOwner,
    maxInFlight: number,
    maxBacklog: number,
  ) {
    this.looksAhead = false;
    this.direct = 0;
    this.nextLook = 1;
    this.batchBegan = performance.now();
    this.pause = 0;
    this.pauseEnded = 0;
    this.begun = 0;
    this.turnBegan = 0;
    this.mostBegun = FIRST_BEGUN;
    this.subscriptions = subscriptions;
    this.consumers = consumers;
    this.events = events;
    this.owner = owner;
    this.maxInFlight = maxInFlight;
    this.places = new Places(consumers, this);
    this.isolation = new Isolation(consumers, () => this.places.freed());
    this.backlog = new Backlog(maxBacklog);
    this.maxKept = maxBacklog;
    this.inFlight = 0;
    this.inWindows = 0;
    this.kept = 0;
    this.held = false;
    this.scheduled = false;
    this.draining = false;
    this.shed = 0;
    this.saidUnheard = false;
    this.idleWaiters = [];
    this.finished = 0;
    this.shortestLease = Number.POSITIVE_INFINITY;
    this.leaseTimer = undefined;
    this.onTurn = () => {
      this.scheduled = false;
      this.proceed();
    };
    this.onBegunTurn = () => this.begunTurnOver();
    this.onSettled = () => this.settled();
  }

  /** A batch is about to be read. `looksAhead`: handlers took long for what came before. */
  beginBatch(looksAhead: boolean): void {
    this.looksAhead = looksAhead;
    this.direct = 0;
    this.nextLook = 1;
    const now = performance.now();
    const pause = now - this.batchBegan;
    if (pause > CATCHING_UP) {
      this.pause = pause;
      this.pauseEnded = now;
    } else if (now - this.pauseEnded > CATCHING_UP) this.pause = 0;
    this.batchBegan = now;
  }

  deliver(message: Message, topic: IncomingTopic): void {
    const mayHaveWindows = this.subscriptions.windowed > 0 && topic.kind === RouteKind.subscriptions;
    if (mayHaveWindows && !this.offer(message, topic)) return;
    if (this.mustWait || this.free <= 0) {
      this.wait(message, topic, null);
      return;
    }
    this.run(message, topic, this.subscriptions.made);
    if (++this.direct < this.nextLook) return;
    this.nextLook += Math.min(this.nextLook, LOOK_EVERY);
    this.look();
  }

  /** How many more handlers may begin. A place that is kept for a mailbox is not free. */
  get free(): number {
    return this.maxInFlight - this.inFlight - this.places.kept;
  }

  get freeForTasks(): number {
    return this.isolation.isOn ? 0 : this.free;
  }

  private get mustWait(): boolean {
    return (
      this.looksAhead ||
      this.scheduled ||
      this.begun >= this.mostBegun ||
      this.held ||
      this.backlog.length > 0
    );
  }

  /** Gives it to subscriptions with a window of their own. False: there are no others. */
  private offer(message: Message, topic: IncomingTopic): boolean {
    const others = this.subscriptions.targets(topic);
    const { windowed } = topic;
    for (let i = 0; i < windowed.length; i++) {
      const subscription = windowed[i];
      const { pattern, handler, whenSlow, active } = subscription;
      subscription.window ??= new OwnWindow(pattern, handler, whenSlow === 'latest', this.maxInFlight, this);
      if (active) subscription.window.take(message);
    }
    return others.length > 0 || windowed.length === 0;
  }

  private look(): void {
    if (performance.now() - this.batchBegan > LONGEST_TURN) this.awaitTurn();
  }

  /** One turn can bring many batches. So the messages of all of them wait for the next one. */
  private awaitTurn(): void {
    if (this.scheduled) return;
    this.scheduled = true;
    nextTurn(this.onTurn);
  }

  /** An async handler has begun. */
  private began(): void {
    this.inFlight++;
    if (this.begun++ > 0) return;
    this.turnBegan = performance.now();
    nextTurn(this.onBegunTurn);
  }

  /** Sets how many async handlers may begin in the next turn, from how long the last turn took. */
  private begunTurnOver(): void {
    const took = performance.now() - this.turnBegan;
    const fitting = took > LONGEST_TURN ? Math.floor((this.begun * LONGEST_TURN) / took) : 2 * this.mostBegun;
    this.mostBegun = Math.min(Math.max(1, fitting), MOST_BEGUN);
    this.begun = 0;
    if (this.backlog.length > 0) this.proceed();
  }

  /** Messages wait until `release`: nobody can have put up a handler yet. */
  hold(): void {
    this.held = true;
  }

  release(): void {
    this.held = false;
    this.proceed();
  }

  /** Something of ours waits for the broker from now on. */
  listen(): void {
    if (this.backlog.length > 0) this.report();
  }

  /** Takes no message to the own address any more. Resolves when the handlers have finished. */
  drain(): Promise<void> {
    this.draining = true;
    if (this.isIdle) return Promise.resolve();
    return new Promise((resolve) => {
      this.idleWaiters.push(resolve);
    });
  }

  /** Forgets what waits; handlers that run may finish. */
  stop(): void {
    this.places.stop();
    clearTimeout(this.leaseTimer);
    this.backlog.clear();
    this.events.tellSkipped();
    this.idle();
  }

  // --- OwnWindowOwner

  reserve(bytes: number): boolean {
    if (bytes > 0 && this.kept + bytes > this.maxKept) return false;
    this.kept += bytes;
    return true;
  }

  pending(change: 1 | -1): void {
    this.inWindows += change;
    if (this.isIdle) this.idle();
  }

  missed(pattern: string): void {
    this.events.skipped(pattern, 1);
  }

  private get isIdle(): boolean {
    return this.inFlight === 0 && this.inWindows === 0 && this.backlog.length === 0;
  }

  private wait(message: Message, topic: IncomingTopic, consumer: Consumer | null): void {
    const isInOrder = message.isPast || this.subscriptions.isCatchingUp;
    const { made } = this.subscriptions;
    if (
      this.backlog.push({
        message,
        topic,
        subscribed: made,
        isInOrder,
        consumer,
        since: this.batchBegan - this.pause,
      })
    ) {
      if (consumer !== null && (message as AssuredMessage).lease < this.shortestLease) this.keepLeases();
      return;
    }
    if (this.shed++ === 0) queueMicrotask(() => this.reportShed());
  }

  private reportShed(): void {
    const missed = this.shed;
    this.shed = 0;
    this.events.gap({ missed, reason: 'shed' });
  }

  /** A message from a mailbox: it is acked when its handler is done, unless that has acked or nacked it itself. */
  deliverAssured(message: AssuredMessage): void {
    const consumer = this.consumers.takerOf(message);
    if (consumer === null) return;
    if (this.pause > message.lease * (1 - SPENT_PART)) {
      // Its lease may be over. Then the broker has said so behind it, and that is read first.
      this.places.began(consumer);
      this.awaitTurn();
    }
    const isInvited = this.places.isInvited(consumer);
    const free = isInvited ? this.free + 1 : this.free;
    if (this.isolation.isOn || (free <= 0 && !consumer.wish.mayWait)) this.sendBack([{ consumer, message }]);
    else if (free <= 0 || (this.mustWait && !isInvited)) this.wait(message, FROM_MAILBOX, consumer);
    else {
      this.runAssured(message, this.pause);
      this.look();
    }
  }

  /** There are no places for these. Others may have some. */
  private sendBack(tasks: readonly Task[]): void {
    for (const consumer of new Set(tasks.map((task) => task.consumer))) this.places.refused(consumer);
    this.returnTasks(tasks);
  }

  /**
   * These go back. After a crash of the broker, a message that waits here comes a second time. If a handler is at work on it, it stays this agent's. Otherwise both copies
   * go, or a handler would begin with a message that others have.
   */
  private returnTasks(tasks: readonly Task[]): void {
    const twice = new Set<string>();
    for (const { message } of tasks) {
      if (message.isOutdated || (twice.size > 0 && twice.has(placeOf(message)))) continue;
      if (message.redelivered > 0) {
        if (this.consumers.isInHand(message)) continue;
        twice.add(placeOf(message));
      }
      void message.release();
    }
    if (twice.size > 0) this.backlog.takeTasks(MAX_TASKS, ({ message }) => twice.has(placeOf(message)));
  }

  /** Others are idle: the last messages of a mailbox that no handler has begun with go back, up to `count`. */
  giveBack(mailbox: number, count: number): void {
    const isWanted = ({ message }: Task): boolean => message.mailbox === mailbox && !message.isOutdated;
    this.returnTasks(this.backlog.takeTasks(count, isWanted));
  }

  /** Messages that wait here are not this agent's any more. */
  forget({ mailbox, offset, count }: Recall): void {
    if (this.backlog.tasks === 0) return;
    const isGone = ({ message }: Task): boolean =>
      message.mailbox === mailbox && message.offset >= offset && message.offset < offset + count;
    this.backlog.takeTasks(count, isGone);
    if (this.isIdle) this.idle();
  }

  /**
   * Messages from mailboxes wait for handlers. As long as handlers finish, their leases begin anew now and then. Otherwise they go back: nobody has begun with them, so they must
   * not fail.
   */
  private keepLeases(): void {
    const { finished } = this;
    let shortest = Number.POSITIVE_INFINITY;
    for (const { message } of this.backlog.allTasks()) shortest = Math.min(shortest, message.lease);
    this.shortestLease = shortest;
    clearTimeout(this.leaseTimer);
    if (shortest === Number.POSITIVE_INFINITY) return;
    this.leaseTimer = setTimeout(() => {
      if (this.finished !== finished) for (const { message } of this.backlog.allTasks()) message.working();
      else this.returnTasks(this.backlog.takeTasks(MAX_TASKS, () => true));
      this.keepLeases();
      if (this.isIdle) this.idle();
    }, shortest / LEASE_PARTS);
  }

  onTurnOver(): void {
    this.proceed();
  }

  /** A message of the past, for one subscription. */
  deliverPast(message: PastMessage): void {
    this.deliver(message, FROM_PAST);
  }

  /** `subscribed`: how many subscriptions had been made when it came. */
  private run(message: Message, topic: IncomingTopic, subscribed: number): void {
    if (topic.kind === RouteKind.past) {
      const subscription = this.subscriptions.ofStream((message as PastMessage).stream);
      if (subscription !== undefined) this.call(subscription, message);
      return;
    }
    if (topic.kind === RouteKind.own) {
      this.runOwn(message);
      return;
    }
    const targets = this.subscriptions.targets(topic);
    for (let i = 0; i < targets.length; i++) {
      const { replaying, order } = targets[i];
      // What waited here when it subscribed is of the past, and may come as such.
      if (replaying === null || (order < subscribed && message.isFor(replaying)))
        this.call(targets[i], message);
    }
  }

  private call(subscription: ActiveSubscription, message: Message): void {
    if (!subscription.active) return;
    try {
      const result = subscription.handler(message);
      if (isPromise(result)) {
        this.began();
        this.await(message, result);
      }
    } catch (cause) {
      this.failed(message, cause);
    }
  }

  /** `waited`: milliseconds of its lease that may be over. */
  private runAssured(message: AssuredMessage, waited: number): void {
    const consumer = this.consumers.of(message);
    if (consumer === null) return;
    if (consumer.most === 0) {
      message.release();
      return;
    }
    // The handler gets the whole lease. A further attempt counts only once the broker knows that it has begun.
    if (waited > message.lease * SPENT_PART || message.attempt > 1) message.working();
    message.holder = consumer.inHand;
    this.places.began(consumer);
    consumer.atWork++;
    try {
      const result = message.isSuspect ? this.handleAlone(consumer, message) : this.handle(consumer, message);
      if (isPromise(result)) {
        this.began();
        consumer.inHand.add(message);
        result.then(
          (value) => this.doneAssured(consumer, message, value, true),
          (cause) => this.failedAssured(consumer, message, cause, true),
        );
      } else this.doneAssured(consumer, message, result, false);
    } catch (cause) {
      this.failedAssured(consumer, message, cause, false);
    }
  }

  private handle({ handler }: Consumer, message: AssuredMessage): unknown {
    return handler === null ? this.callOwn(message) : handler(message);
  }

  private handleAlone(consumer: Consumer, message: AssuredMessage): Promise<unknown> {
    // After a crash of the broker a second copy of the suspect may wait here. That one must not go back.
    consumer.inHand.add(message);
    this.sendBack(this.backlog.takeTasks(MAX_TASKS, () => true));
    return this.isolation.run(consumer, message, () => this.handle(consumer, message));
  }

  private runWaiting(message: AssuredMessage, waited: number): void {
    // It may have come twice while it waited.
    if (!this.consumers.isInHand(message)) this.runAssured(message, waited);
  }

  /** What the first listener of `message` returns; the others are called as well. */
  private callOwn(message: AssuredMessage): unknown {
    const listeners = this.events.take('message');
    const results = listeners.map(({ listener }) => listener(message));
    return results.length === 1 ? results[0] : Promise.all(results).then((values) => values[0]);
  }

  private doneAssured(
    consumer: Consumer,
    message: AssuredMessage,
    value: unknown,
    wasPending: boolean,
  ): void {
    if (message.replyTo !== null && value !== undefined) this.owner.answer(message, value);
    void message.ack();
    this.finished++;
    this.consumers.finished(consumer);
    if (wasPending) this.settled();
  }

  private failedAssured(
    consumer: Consumer,
    message: AssuredMessage,
    cause: unknown,
    wasPending: boolean,
  ): void {
    void message.nack(describe(cause));
    this.finished++;
    this.consumers.finished(consumer);
    if (!message.isLost) this.failed(message, cause);
    if (wasPending) this.settled();
  }

  private runOwn(message: Message): void {
    const listeners = this.draining ? [] : this.events.take('message');
    if (listeners.length === 0) {
      const why = this.draining ? 'is draining' : "has no listener for 'message'";
      if (message.replyTo !== null) this.owner.refuse(message, `The agent ${why}.`);
      else if (!this.draining && !this.saidUnheard) {
        this.saidUnheard = true;
        this.events.error(new FlowbusError('NO_LISTENER'));
      }
      return;
    }
    const wanted = message.replyTo !== null;
    for (const { listener } of listeners) {
      try {
        const result = listener(message);
        if (isPromise(result)) {
          this.began();
          if (wanted) this.answerLater(message, result);
          else this.await(message, result);
        } else if (wanted && result !== undefined) this.owner.answer(message, result);
      } catch (cause) {
        this.failedOwn(message, wanted, cause);
      }
    }
  }

  private answerLater(message: Message, result: PromiseLike<unknown>): void {
    result.then(
      (value) => {
        if (value !== undefined) this.owner.answer(message, value);
        this.settled();
      },
      (cause) => {
        this.failedOwn(message, true, cause);
        this.settled();
      },
    );
  }

  private failedOwn(message: Message, wanted: boolean, cause: unknown): void {
    if (wanted) this.owner.refuse(message, describe(cause));
    this.failed(message, cause);
  }

  private await(message: Message, result: PromiseLike<unknown>): void {
    result.then(this.onSettled, (cause) => {
      this.failed(message, cause);
      this.settled();
    });
  }

  failed({ topic, from }: Message, cause: unknown): void {
    const text = `A message handler threw at a message on ${topic} from ${from}: ${describe(cause)}`;
    this.events.error(new FlowbusError('HANDLER_FAILED', text, { cause }));
  }

  private settled(): void {
    this.inFlight--;
    this.places.freed();
    if (this.backlog.length > 0) this.proceed();
    else if (this.isIdle) this.idle();
  }

  /** Goes on with the backlog, for a while, and tells how much of it is left. */
  proceed(): void {
    if (this.backlog.length > 0 && !this.scheduled) this.workOff();
    this.report();
  }

  private report(): void {
    const mayWaitForBroker = this.held || (this.free <= 0 && this.owner.awaitsBroker());
    this.owner.onProgress(mayWaitForBroker ? 0 : this.backlog.bytes);
  }

  private workOff(): void {
    const began = performance.now();
    while (this.free > 0 && this.begun < this.mostBegun && !this.held) {
      const next = this.backlog.shift();
      if (next === undefined) break;
      const { message, topic, subscribed, consumer, since } = next;
      if (consumer === null) this.run(message, topic, subscribed);
      else this.runWaiting(message as AssuredMessage, began - since);
      if (this.backlog.length > 0 && performance.now() >= began + SLICE) {
        this.awaitTurn();
        break;
      }
    }
    if (this.backlog.returnable > 0 && this.free <= 0 && !this.held)
      this.sendBack(this.backlog.takeTasks(MAX_TASKS, isReturnable));
    if (this.isIdle) this.idle();
  }

  private idle(): void {
    const waiters = this.idleWaiters;
    this.idleWaiters = [];
    for (const resolve of waiters) resolve();
  }
}

/** Names a message on this connection. */
function placeOf({ mailbox, offset }: AssuredMessage): string {
  return `${mailbox} ${offset}`;
}

/** Whether it goes back when there are no places. */
function isReturnable({ consumer }: Task): boolean {
  return !consumer.wish.mayWait;
}
