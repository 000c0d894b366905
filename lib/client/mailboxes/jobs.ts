/** Decides whether a job from a mailbox starts at once, waits in the backlog, or goes back. */
import type { FlowbusError } from '../../errors.js';
import type { BatchReader } from '../../wire/batch.js';
import { ALL_OFFSETS, type DeliveryReader, NO_OFFSET, type Recall, ROLL_CALL } from '../../wire/delivery.js';
import type { Line } from '../connection/line.js';
import type { MessageOrigin, Named } from '../message.js';
import { Load } from '../payloads/load.js';
import { isUnreadable, type PartSource } from '../payloads/read-payload.js';
import { IncomingTopic } from '../receiving/announcements.js';
import { isOver, NO_DEADLINE, RouteKind } from '../receiving/backlog.js';
import type { Dispatch, JobListener, Waiting } from '../receiving/dispatch.js';
import type { OwnAddress } from '../requests/own-address.js';
import { AssuredMessage } from './assured-message.js';
import type { ClientConsumer, ClientConsumers } from './consumers.js';
import { HandlerSlots } from './handler-slots.js';
import { JobCalls, SPENT_PART } from './job-calls.js';
import { isJob, WaitingJobs } from './waiting-jobs.js';

/** Placeholder topic for jobs. Their mailbox decides the handler. */
const FROM_MAILBOX = new IncomingTopic('', RouteKind.mailbox);

export class Jobs implements JobListener {
  readonly waiting: WaitingJobs;
  private readonly dispatch: Dispatch;
  private readonly consumers: ClientConsumers;
  private readonly line: Line;
  private readonly payloads: PartSource;
  private readonly origin: MessageOrigin;
  private readonly slots: HandlerSlots;
  private readonly calls: JobCalls;

  constructor(
    dispatch: Dispatch,
    consumers: ClientConsumers,
    own: OwnAddress,
    line: Line,
    payloads: PartSource,
    origin: MessageOrigin,
  ) {
    this.dispatch = dispatch;
    this.consumers = consumers;
    this.line = line;
    this.payloads = payloads;
    // The signal of a job follows its lease, not its asker.
    this.origin = { ...origin, watch: () => {} };
    this.slots = new HandlerSlots(consumers, dispatch);
    this.waiting = new WaitingJobs(dispatch, consumers, this.slots);
    this.calls = new JobCalls(dispatch, consumers, this.slots, this.waiting, own);
    dispatch.jobs = this;
    consumers.onEarly = (messages) => {
      for (const message of messages) this.admit(message);
      dispatch.proceed();
    };
  }

  /** `frame` is the checked message inside `delivery`. */
  receive(frame: BatchReader, topic: Named, sender: Named, delivery: DeliveryReader): void {
    const { acks } = this.consumers;
    const message = new AssuredMessage(
      frame.bytes,
      frame.start,
      frame.end,
      topic,
      sender,
      this.origin,
      delivery,
      acks,
    );
    // The broker ignores releases and nacks until the lease is renewed, because they may refer to the earlier
    // delivery.
    if (delivery.isKept) acks.renew(delivery.mailbox, delivery.offset);
    this.admit(message);
  }

  /** A mailbox wants messages back, has given them to another consumer, or asks which this agent has. */
  recall(recall: Recall): void {
    const { mailbox, offset, count } = recall;
    if (offset === NO_OFFSET) {
      this.waiting.giveBack(mailbox, count, true);
      this.consumers.acks.release(mailbox, NO_OFFSET);
    } else if (offset === ALL_OFFSETS) {
      this.consumers.inFlightOf(mailbox)?.takeAway();
      this.waiting.giveBack(mailbox, count, false);
    } else if (offset === ROLL_CALL) {
      const running = this.consumers.inFlightOf(mailbox)?.owedMessages() ?? [];
      for (const job of [...running, ...this.waiting.of(mailbox)])
        this.consumers.acks.renew(mailbox, job.offset);
    } else {
      this.consumers.inFlightOf(mailbox)?.lose(offset, count);
      this.waiting.forget(recall);
    }
  }

  get isContested(): boolean {
    return this.slots.isContested;
  }

  run(job: Waiting, now: number): void {
    // The job may have arrived a second time while it waited.
    if (isJob(job) && !this.consumers.isInFlight(job.message))
      this.calls.run(job.message, now - job.since, job.deadline);
  }

  onRoom(): void {
    this.slots.inviteNext();
  }

  onFull(): void {
    this.waiting.refuseReturnable();
  }

  onDue(): void {
    if (!this.consumers.isEmpty) this.line.expedite();
  }

  stop(): void {
    this.slots.stop();
    this.waiting.stop();
  }

  private admit(message: AssuredMessage): void {
    const consumer = this.consumers.consumerFor(message);
    if (consumer === null) return;
    const { dispatch, slots } = this;
    const { handlers, backlog } = dispatch;
    const { cycle } = handlers;
    if (cycle.pause > message.lease * (1 - SPENT_PART)) {
      // The lease may have expired. If so, a recall follows the message, so read on first.
      slots.endReservation(consumer);
      cycle.end();
    }
    const { standIn } = message;
    // An invited job passes the backlog, but must not pass older jobs of its mailbox. A download keeps no slot.
    if (slots.isInvited(consumer) && (standIn !== null || backlog.hasJobOf(consumer)))
      slots.endReservation(consumer);
    const isInvited = slots.isInvited(consumer);
    const free = isInvited ? handlers.free + 1 : handlers.free;
    const deadline = message.expires
      ? cycle.deadlineIn(this.timeLeftOf(message, cycle.batchBegan))
      : NO_DEADLINE;
    if (slots.isolation.isOn || dispatch.isDraining || (free <= 0 && !consumer.takesWaiting))
      this.waiting.refuse([{ consumer, message }]);
    else if (standIn !== null || free <= 0 || (dispatch.mustWait && !isInvited)) {
      const load = standIn && this.loadOf(message, standIn, deadline, consumer);
      dispatch.wait(message, FROM_MAILBOX, consumer, deadline, load);
      this.waiting.added(message);
    } else {
      this.calls.run(message, cycle.pause, deadline);
      cycle.endIfLong();
    }
  }

  private timeLeftOf({ timeLeft, timeToLive }: AssuredMessage, now: number): number {
    return timeLeft === 0 ? timeToLive : timeLeft - this.line.timeUnderWay(now);
  }

  private loadOf(job: AssuredMessage, standIn: Uint8Array, deadline: number, consumer: ClientConsumer): Load {
    return new Load(this.payloads, job, standIn, {
      mailbox: this.consumers.mailboxOf(consumer),
      onSlow: (isSlow) => this.consumers.allowExtra(consumer, isSlow),
      isWanted: () => !job.isOutdated && !isOver(deadline),
      onProgress: this.dispatch.notePart,
      onFailed: (error) => settleUnread(job, error),
    });
  }
}

/** A job whose payload can never be read becomes a dead letter. Any other returns to its mailbox. */
export function settleUnread(job: AssuredMessage, error: FlowbusError): void {
  const isHopeless =
    error.code !== 'FORBIDDEN_TOPIC' && (isUnreadable(error) || error.code === 'PAYLOAD_GONE');
  void (isHopeless ? job.nack(`${error.code}: ${error.message}`, { retry: false }) : job.release());
}
