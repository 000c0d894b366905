/** Keeps the leases of the jobs that wait in the backlog, and returns those jobs that the agent cannot start. */
import type { Recall } from '../../wire/delivery.js';
import type { Dispatch, Waiting } from '../receiving/dispatch.js';
import type { AssuredMessage } from './assured-message.js';
import type { ClientConsumer, ClientConsumers } from './consumers.js';
import type { HandlerSlots } from './handler-slots.js';

/** The leases of waiting jobs are renewed this many times per lease. */
const LEASE_PARTS = 3;
const ALL = Number.POSITIVE_INFINITY;

interface Job {
  readonly message: AssuredMessage;
  readonly consumer: ClientConsumer;
}

export function isJob(waiting: Waiting): waiting is Waiting & Job {
  return waiting.consumer !== null;
}

export class WaitingJobs {
  /** How many jobs the handlers have finished. */
  finished = 0;
  private readonly dispatch: Dispatch;
  private readonly consumers: ClientConsumers;
  private readonly slots: HandlerSlots;
  /** The shortest lease among the waiting jobs (ms). */
  private shortestLease = Number.POSITIVE_INFINITY;
  private leaseTimer: ReturnType<typeof setTimeout> | undefined = undefined;

  constructor(dispatch: Dispatch, consumers: ClientConsumers, slots: HandlerSlots) {
    this.dispatch = dispatch;
    this.consumers = consumers;
    this.slots = slots;
  }

  /** The job has begun to wait. */
  added({ lease }: AssuredMessage): void {
    if (lease < this.shortestLease) this.keepLeases();
  }

  /** Returns jobs that found no slot, by default all. Their mailboxes pause, or later jobs would overtake them. */
  refuse(jobs: readonly Job[] = this.take(ALL)): void {
    for (const consumer of new Set(jobs.map((job) => job.consumer))) this.slots.refused(consumer);
    this.release(jobs);
  }

  /** Refuses the jobs that go back when no slot is free. One that is loading stays, or it might never be whole. */
  refuseReturnable(): void {
    const { backlog, parking } = this.dispatch;
    const loading = parking.leaders().filter(({ isReturnable }) => isReturnable);
    if (backlog.returnable > loading.length)
      this.refuse(this.take(backlog.returnable, (job) => job.isReturnable && !loading.includes(job)));
  }

  /**
   * Returns jobs to their mailboxes, by default all. After a broker crash, a waiting job can arrive twice. If a
   * handler is running it, the agent keeps it. Otherwise both copies are removed, or a handler would start a
   * job that another consumer has.
   */
  release(jobs: readonly Job[] = this.take(ALL)): void {
    const twice = new Set<string>();
    for (const { message } of jobs) {
      if (message.isOutdated || (twice.size > 0 && twice.has(idOf(message)))) continue;
      if (message.redelivered > 0) {
        if (this.consumers.isInFlight(message)) continue;
        twice.add(idOf(message));
      }
      void message.release();
    }
    if (twice.size > 0) this.take(ALL, ({ message }) => twice.has(idOf(message)));
  }

  /**
   * Returns up to `count` waiting jobs of a mailbox, newest first. `isForIdle`: other consumers are idle. A job that is
   * loading then stays, because they would only begin its download anew.
   */
  giveBack(mailbox: number, count: number, isForIdle: boolean): void {
    const loading = isForIdle && this.dispatch.handlers.free > 0 ? this.dispatch.parking.leaders() : [];
    const isWanted = (job: Waiting & Job): boolean =>
      job.message.mailbox === mailbox && !job.message.isOutdated && !loading.includes(job);
    this.release(this.take(count, isWanted));
  }

  of(mailbox: number): AssuredMessage[] {
    const jobs = [...this.dispatch.backlog.allJobs()].filter(isJob).map(({ message }) => message);
    return jobs.filter((message) => message.mailbox === mailbox && !message.isOutdated);
  }

  /** Drops waiting jobs that the mailbox has taken away from this agent. */
  forget({ mailbox, offset, count }: Recall): void {
    if (this.dispatch.backlog.jobs === 0) return;
    const isGone = ({ message }: Job): boolean =>
      message.mailbox === mailbox && message.offset >= offset && message.offset < offset + count;
    this.take(count, isGone);
  }

  stop(): void {
    clearTimeout(this.leaseTimer);
  }

  private take(most: number, isWanted: (job: Waiting & Job) => boolean = () => true): Job[] {
    return this.dispatch.backlog.takeJobs(most, (job) => isJob(job) && isWanted(job)).filter(isJob);
  }

  /**
   * Renews the leases as long as handlers keep finishing, or downloads move. Otherwise it returns the jobs: no
   * handler has started them, so they must not count as failed.
   */
  private keepLeases(): void {
    const { dispatch } = this;
    const progress = this.finished + dispatch.parts;
    let shortest = Number.POSITIVE_INFINITY;
    for (const job of dispatch.backlog.allJobs())
      if (isJob(job)) shortest = Math.min(shortest, job.message.lease);
    this.shortestLease = shortest;
    clearTimeout(this.leaseTimer);
    if (shortest === Number.POSITIVE_INFINITY) return;
    this.leaseTimer = setTimeout(() => {
      if (this.finished + dispatch.parts !== progress)
        for (const { message } of dispatch.backlog.allJobs()) message.working();
      else {
        this.refuse();
        // Synchronous handlers take no slot, so their end invites no mailbox.
        this.slots.inviteNext();
      }
      this.keepLeases();
    }, shortest / LEASE_PARTS);
  }
}

/** Identifies a message on this connection. */
function idOf({ mailbox, offset }: AssuredMessage): string {
  return `${mailbox} ${offset}`;
}
