/**
 * Received messages that wait for their handlers. Urgent messages (critical and high) overtake the rest,
 * which still gets a portion. A stand-in whose turn has come moves to the parking until it has its payload.
 */

import { Fifo } from '../../queues/fifo.js';
import { FIRST_BULK_LANE, LANE_CRITICAL } from '../../wire/frame.js';
import type { Message } from '../message.js';
import type { Load } from '../payloads/load.js';
import type { Parking } from '../payloads/parking.js';

/** Where messages on a topic go. */
export const RouteKind = {
  subscriptions: 0,
  /** To this agent's own address. */
  own: 1,
  /** To one of this agent's reply addresses. */
  reply: 2,
  /** From a mailbox, whatever its topic. */
  mailbox: 3,
  /** From the history, whatever its topic. */
  history: 4,
} as const;
export type RouteKind = (typeof RouteKind)[keyof typeof RouteKind];

/** The consumer of a mailbox. */
export interface JobSource {
  /** How many more of its jobs may start. */
  readonly room: number;
  readonly settings: { readonly mayWait: boolean };
}

/** Waiting messages may take this many times `maxBuffered`, because the broker cannot stop at once. */
export const OVERRUN = 2;

/** This many urgent messages go first, then one other. The broker's lanes have about the same ratio. */
const IN_A_ROW = 4;

export const NO_DEADLINE = 0;

export function isOver(deadline: number): boolean {
  return deadline !== NO_DEADLINE && performance.now() > deadline;
}

export interface Queued {
  readonly message: Message;
  readonly topic: { readonly kind: RouteKind };
  /** The message is part of a replay or follows one, so nothing may overtake it. */
  readonly isInOrder: boolean;
  /**
   * A critical live message on a topic that no subscription replays. It may overtake the history of other
   * topics.
   */
  readonly passesHistory: boolean;
  /** The consumer of its mailbox, or null for a live message. */
  readonly consumer: JobSource | null;
  /** It is a job that goes back when no slot is free. */
  readonly isReturnable: boolean;
  /** When its time to live ends (monotonic ms), or `NO_DEADLINE`. */
  readonly deadline: number;
  /** Null unless the message is a stand-in that still lacked its payload when it began to wait. */
  readonly load: Load | null;
}

export class Backlog<T extends Queued = Queued> {
  /** How many messages wait, and the total size of their frames. */
  length = 0;
  bytes = 0;
  private readonly most: number;
  /** Critical live messages. They may start while all slots are taken. */
  private readonly critical = new Fifo<T>();
  private readonly urgent = new Fifo<T>();
  private readonly bulk = new Fifo<T>();
  /** A message whose first handlers have taken the last slots. Only critical messages may overtake it. */
  private unfinished: T | undefined = undefined;
  /** Served next: last values that a newer one would overtake, and the earlier messages on their topics. */
  private readonly ahead = new Fifo<T>();
  /** By topic, the queue in which its last values wait, and their number. */
  private readonly values = new Map<string, { line: Fifo<T>; count: number }>();
  /** Urgent messages served since the last bulk message. */
  private overtaken = 0;
  /** Urgent messages that went ahead of parked ones in a row. */
  private parkedOvertaken = 0;
  /** Critical messages that went ahead of other urgent messages in a row. */
  private criticalInARow = 0;
  /** How many messages in `bulk` must not be overtaken. */
  private inOrder = 0;
  /** By topic, the messages in `bulk` that a critical one must follow. */
  private readonly barriers = new Map<string, number>();
  /** How many jobs wait, and how many of them are returned when no slot is free. */
  jobs = 0;
  returnable = 0;
  /** The part of `bytes` that jobs take. */
  jobBytes = 0;
  /** How many messages have a loaded payload, which `bytes` does not count. It stays 0 if there is a parking. */
  filled = 0;
  /** Parked messages still count in `length` and `bytes`. */
  private readonly parking: Parking<T> | null;

  /**
   * `most` limits the bytes of waiting frames. The smallest frame has 40 bytes and needs about 130 more here.
   * Jobs are accepted beyond the limit. Each mailbox sends at most 1 MiB, and a dropped job would fail when
   * its lease ends although no handler saw it.
   */
  constructor(most: number, parking: Parking<T> | null = null) {
    this.parking = parking;
    this.most = most;
  }

  /** Returns false if there is no room. */
  push(waiting: T): boolean {
    const { frameSize } = waiting.message;
    if (this.bytes + frameSize > this.most && waiting.topic.kind !== RouteKind.mailbox) return false;
    const line = this.lineFor(waiting);
    if (isValue(waiting)) this.addValue(waiting.message.topic, line);
    line.push(waiting);
    if (line === this.bulk && staysInOrder(waiting)) this.countInOrder(waiting, 1);
    this.bytes += frameSize;
    this.count(waiting, 1);
    return true;
  }

  /** Keeps the message that has just been handled in part. */
  putBack(waiting: T): void {
    this.unfinished = waiting;
    this.bytes += waiting.message.frameSize;
    this.count(waiting, 1);
  }

  private lineFor(waiting: T): Fifo<T> {
    if (!isUrgent(waiting)) return this.bulk;
    const isCritical = waiting.message.lane === LANE_CRITICAL && waiting.consumer === null;
    if (waiting.passesHistory && !this.barriers.has(waiting.message.topic)) return this.critical;
    if (waiting.isInOrder || this.inOrder > 0) return this.bulk;
    return isCritical ? this.critical : this.urgent;
  }

  private countInOrder({ message, topic }: T, change: 1 | -1): void {
    this.inOrder += change;
    if (topic.kind !== RouteKind.subscriptions || !(message.isPast || message.lane === LANE_CRITICAL)) return;
    const count = (this.barriers.get(message.topic) ?? 0) + change;
    if (count === 0) this.barriers.delete(message.topic);
    else this.barriers.set(message.topic, count);
  }

  shift(): T | undefined {
    return this.taken(this.unfinished ?? this.nextLoaded(false));
  }

  /** The first critical live message, or a message that has to go before it. */
  shiftCritical(): T | undefined {
    return this.taken(this.nextLoaded(true));
  }

  private nextLoaded(onlyCritical: boolean): T | undefined {
    const { parking } = this;
    for (;;) {
      const loaded =
        parking !== null && parking.length > 0 ? this.nextParked(parking, onlyCritical) : undefined;
      if (loaded !== undefined) return loaded;
      const next = onlyCritical ? this.nextCritical() : this.next();
      if (next === undefined || next === this.unfinished || !parking?.takes(next)) return next;
    }
  }

  /** Parked messages are the oldest, so only more urgent ones go before them. */
  private nextParked(parking: Parking<T>, onlyCritical: boolean): T | undefined {
    if (onlyCritical) return parking.shift(LANE_CRITICAL, ({ consumer }) => consumer === null);
    const urgent = this.critical.first() ?? this.urgent.first();
    if (urgent !== undefined && this.parkedOvertaken++ < IN_A_ROW) return parking.shift(urgent.message.lane);
    this.parkedOvertaken = 0;
    return parking.shift();
  }

  private nextCritical(): T | undefined {
    const first = this.critical.first();
    if (first === undefined) return undefined;
    // A newer value must not overtake the unfinished message of its topic.
    const mustFinish = this.ahead.length > 0 || this.unfinished?.message.topic === first.message.topic;
    return (mustFinish ? this.unfinished : undefined) ?? this.ahead.shift() ?? this.nextOf(this.critical);
  }

  private taken(waiting: T | undefined): T | undefined {
    if (waiting !== undefined) {
      if (waiting === this.unfinished) this.unfinished = undefined;
      this.bytes -= waiting.message.frameSize;
      this.count(waiting, -1);
    }
    return waiting;
  }

  /** Removes up to `most` jobs for which `isWanted` is true, newest first. */
  takeJobs(most: number, isWanted: (job: T) => boolean): T[] {
    const taken: T[] = [];
    for (const line of [this.bulk, this.urgent]) {
      const all = line.takeAll();
      const kept: T[] = [];
      for (let waiting = all.pop(); waiting !== undefined; waiting = all.pop()) {
        if (taken.length === most || !isJob(waiting) || !isWanted(waiting)) {
          kept.push(waiting);
          continue;
        }
        taken.push(waiting);
        this.bytes -= waiting.message.frameSize;
        this.count(waiting, -1);
        this.left(waiting, line);
      }
      for (const waiting of kept.reverse()) line.push(waiting);
    }
    for (const waiting of this.parking?.remove(most - taken.length, (one) => isJob(one) && isWanted(one)) ??
      [])
      taken.push(this.taken(waiting)!);
    return taken;
  }

  *allJobs(): Generator<T> {
    for (const line of [this.parking, this.ahead, this.urgent, this.bulk])
      for (const waiting of line?.values() ?? []) if (isJob(waiting)) yield waiting;
  }

  /** Moves the oldest `count` jobs of the bulk lanes ahead of their live messages, unless a replay keeps the order. */
  advanceJobs(count: number): void {
    if (this.jobs === 0 || this.inOrder > 0) return;
    const all = this.bulk.takeAll();
    const first = new Set<T>(all.filter(isJob).slice(0, count));
    for (const waiting of first) this.bulk.push(waiting);
    for (const waiting of all) if (!first.has(waiting)) this.bulk.push(waiting);
  }

  hasJobOf(consumer: JobSource): boolean {
    if (this.jobs === 0) return false;
    for (const job of this.allJobs()) if (job.consumer === consumer) return true;
    return false;
  }

  private count({ consumer, message, isReturnable }: T, change: 1 | -1): void {
    this.length += change;
    if (this.parking === null && message.payloadSize > message.frameSize) this.filled += change;
    if (consumer === null) return;
    this.jobs += change;
    this.jobBytes += change * message.frameSize;
    if (isReturnable) this.returnable += change;
  }

  private next(): T | undefined {
    const { ahead, critical, urgent, bulk } = this;
    if (ahead.length > 0) return ahead.shift();
    if (critical.length + urgent.length === 0 || (this.overtaken >= IN_A_ROW && this.mayBulkGo())) {
      this.overtaken = 0;
      return this.nextOf(bulk);
    }
    if (bulk.length > 0) this.overtaken++;
    const isCriticalNext = critical.length > 0 && (urgent.length === 0 || this.criticalInARow < IN_A_ROW);
    this.criticalInARow = isCriticalNext && urgent.length > 0 ? this.criticalInARow + 1 : 0;
    return this.nextOf(isCriticalNext ? critical : urgent);
  }

  /** An urgent message waits in `bulk` behind a replay. It must not overtake older messages of its lane. */
  private mayBulkGo(): boolean {
    const first = this.bulk.first();
    if (first === undefined) return false;
    if (!isUrgent(first)) return true;
    if (this.urgent.length > 0) return false;
    if (first.message.lane !== LANE_CRITICAL) return true;
    for (const { message } of this.critical.values()) if (message.topic === first.message.topic) return false;
    return true;
  }

  private nextOf(line: Fifo<T>): T | undefined {
    const waiting = line.shift();
    if (waiting !== undefined) this.left(waiting, line);
    return waiting;
  }

  private left(waiting: T, line: Fifo<T>): void {
    if (line === this.bulk && staysInOrder(waiting)) this.countInOrder(waiting, -1);
    const { topic } = waiting.message;
    const known = isValue(waiting) ? this.values.get(topic) : undefined;
    if (known !== undefined && --known.count === 0) this.values.delete(topic);
  }

  /**
   * A last value is about to join `line`. Older values in another queue move ahead, with the earlier messages
   * of their topic.
   */
  private addValue(topic: string, line: Fifo<T>): void {
    const known = this.values.get(topic);
    if (known?.line === line) {
      known.count++;
      return;
    }
    if (known !== undefined) {
      const { line: other } = known;
      for (const waiting of other.takeAll()) {
        // Messages behind the last moved value may stay.
        if (this.values.has(topic) && waiting.message.topic === topic) {
          this.ahead.push(waiting);
          this.left(waiting, other);
        } else other.push(waiting);
      }
    }
    this.values.set(topic, { line, count: 1 });
  }

  clear(): void {
    this.parking?.remove(Number.POSITIVE_INFINITY, () => true);
    for (const line of [this.ahead, this.critical, this.urgent, this.bulk])
      for (const { load } of line.takeAll()) load?.drop();
    this.filled = 0;
    this.unfinished = undefined;
    this.values.clear();
    this.barriers.clear();
    this.length = 0;
    this.bytes = 0;
    this.inOrder = 0;
    this.jobs = 0;
    this.returnable = 0;
    this.jobBytes = 0;
  }
}

function isJob(waiting: Queued): boolean {
  return waiting.consumer !== null;
}

/** The message must not overtake others, or it is urgent and must not be overtaken within its own lane. */
function staysInOrder(waiting: Queued): boolean {
  return waiting.isInOrder || isUrgent(waiting);
}

function isValue({ message, topic }: Queued): boolean {
  return message.isValue && topic.kind !== RouteKind.mailbox;
}

function isUrgent({ message }: Queued): boolean {
  return message.lane < FIRST_BULK_LANE;
}
