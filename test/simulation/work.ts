/**
 * The model of assured messages. It records who worked on each one, and whether a redelivery was justified.
 */
import type { Heard, JobKind, Terms } from './clients.js';
import type { FindingKind } from './findings.js';
import { Keys } from './keys.js';
import type { SimulatedMesh } from './mesh.js';
import type { AgentModel } from './presence.js';
import type { World } from './world.js';

/** The longest time until an ack reaches a journal (ms). */
const SETTLING = 200;
/** The broker checks its deadlines periodically, so a deadline may be off by this much (ms). */
const TOLERANCE = 500;

/** An assured message. */
export interface Order extends Terms {
  readonly id: number;
  readonly topic: string;
  readonly publisher: AgentModel;
  readonly job: JobKind;
  /** When its publisher first sent it, and when the publisher got the ack (ms). */
  readonly sentAt: number;
  storedAt: number;
  /** How often its publisher has sent it. */
  attempts: number;
  /** The number of mailboxes that stored it, according to the publisher's ack. */
  stored: number;
  /** Deliveries that were not marked as repeats. */
  firsts: number;
  done: number;
  readonly begun: Begun[];
}

/** One attempt of a worker to handle a message. */
export interface Begun {
  readonly by: AgentModel;
  readonly hasSdk: boolean;
  readonly at: number;
  /** When the worker received the message or last called `working()` (ms). */
  heardAt: number;
  doneAt: number;
  hasFailed: boolean;
  /** The lease had expired before a call to `working()`. */
  hasOutlived: boolean;
}

/** The part of the model that collects findings. */
export interface Judge {
  /** Counts events. */
  activity: number;
  /** Counts messages that arrived. */
  heard: number;
  found(kind: FindingKind, text: string): void;
}

export class Work {
  readonly #orders: Order[];
  readonly #keys: Keys;
  readonly #world: World;
  readonly #mesh: SimulatedMesh;
  readonly #judge: Judge;
  /** A worker's time for a message, and the time until a disconnected worker's messages go to others (ms). */
  readonly #lease: number;
  readonly #resumeWindow: number;
  /** When a process of a node was killed, or a connection broke (ms). */
  readonly #breaks: number[];
  /** When a process of a node was killed, and since when its disk had been full (ms). */
  readonly #kills: { time: number; failingSince: number }[];
  /** When a node lost power (ms). */
  readonly #powerCuts: number[] = [];

  constructor(world: World, mesh: SimulatedMesh, lease: number, resumeWindow: number, judge: Judge) {
    this.#orders = [];
    this.#keys = new Keys(judge, (begun) => this.#isLost(begun));
    this.#world = world;
    this.#mesh = mesh;
    this.#lease = lease;
    this.#resumeWindow = resumeWindow;
    this.#judge = judge;
    this.#breaks = [];
    this.#kills = [];
  }

  get size(): number {
    return this.#orders.length;
  }

  /** The number of stored messages that can succeed but are not done yet. */
  get undone(): number {
    return this.#orders.filter(({ stored, done, job }) => stored > 0 && done === 0 && !isBad(job)).length;
  }

  order(id: number): Order {
    return this.#orders[id];
  }

  /** An assured message is about to be published. Returns its number. */
  onOrder(publisher: AgentModel, topic: string, job: JobKind, terms: Terms): number {
    const order: Order = {
      ...terms,
      id: this.#orders.length,
      topic,
      publisher,
      job,
      sentAt: this.#world.now,
      storedAt: Number.POSITIVE_INFINITY,
      attempts: 0,
      stored: 0,
      firsts: 0,
      done: 0,
      begun: [],
    };
    this.#orders.push(order);
    this.#keys.onOrder(order);
    return order.id;
  }

  /** The publisher sends the message, for the first time or as a retry. */
  onAttempt(id: number): void {
    this.#judge.activity++;
    this.#orders[id].attempts++;
  }

  /** The publisher was told that `stored` mailboxes have it. */
  onStored(id: number, stored: number): void {
    this.#judge.activity++;
    this.#orders[id].stored = stored;
    this.#orders[id].storedAt = this.#world.now;
  }

  onPowerLost(): void {
    this.#powerCuts.push(this.#world.now);
  }

  /** Acks may have been lost. */
  onBreak(): void {
    this.#breaks.push(this.#world.now);
  }

  /** A mailbox may have forgotten which consumers hold its messages, and the acks since `failingSince`. */
  onKill(failingSince: number): void {
    this.#kills.push({ time: this.#world.now, failingSince });
  }

  /**
   * A worker starts on a message. `hasSdk` means that its client recognises repeats of messages in flight.
   */
  onBegun(by: AgentModel, { topic, body: { id }, redelivered }: Heard, hasSdk: boolean): Begun {
    const order = this.#orders[id];
    const { now } = this.#world;
    const { name } = by;
    this.#judge.activity++;
    this.#judge.heard++;
    this.#world.note(`${name} works on ${id} ${now.toFixed(3)}`);
    if (topic !== order.topic)
      this.#judge.found('wrong-topic', `${name} got order ${id} on ${topic}, not ${order.topic}`);
    const waited = now - order.sentAt;
    // The journal has whole milliseconds.
    if (waited + 1 < (order.delay ?? 0))
      this.#judge.found(
        'delivered-early',
        `${name} got order ${id} after ${waited.toFixed(1)} ms, but its delay is ${order.delay} ms`,
      );
    // Partitioned nodes may each have the mailbox, and each may store a retried message. After a power cut, a
    // node forgets the messages that it had not acked.
    const mayComeTwice =
      (this.#mesh.hasLost && (order.attempts > 1 || order.publisher.wasCut)) ||
      this.#powerCuts.some((time) => order.sentAt <= time && time <= order.storedAt);
    if (redelivered === 0 && order.firsts++ > 0 && !mayComeTwice)
      this.#judge.found(
        'repeat-unmarked',
        `${name} got order ${id} as a first delivery, but it had been delivered before`,
      );
    // The lease begins with the delivery.
    const heardAt = by.wasBlocked(now) ? by.blockedFrom : now;
    const before = order.begun.at(-1);
    // A message that waited in a blocked process may have outlived its lease and gone to another worker.
    if (before !== undefined && heardAt > before.at && !mayComeTwice && !this.#isLost(before)) {
      const state = before.doneAt <= now ? 'has finished it' : 'is still working on it';
      this.#judge.found(
        'needless-repeat',
        `${name} starts order ${id}. ${before.by.name} got it at ${this.#world.secondsAt(before.at)}, and ${state}`,
      );
    }
    const begun = {
      by,
      hasSdk,
      at: now,
      heardAt,
      doneAt: Number.POSITIVE_INFINITY,
      hasFailed: false,
      hasOutlived: false,
    };
    // A power cut may undo the removal of a job that had just become a dead letter.
    const isUndone =
      before?.hasFailed &&
      this.#powerCuts.some((time) => time > before.at && time < before.doneAt + SETTLING);
    this.#keys.onBegun(order, begun, isUndone === true);
    order.begun.push(begun);
    return begun;
  }

  onRenewed(begun: Begun): void {
    begun.hasOutlived = this.#hasOutlived(begun);
    begun.heardAt = this.#world.now;
  }

  /** A handler ends its process. Past its lease, it may have run beside a suspect that counts as alone. */
  onKilledBy(begun: Begun): void {
    if (this.#hasOutlived(begun)) begun.by.wasKilled = true;
  }

  onDone(id: number, begun: Begun): void {
    this.#judge.activity++;
    this.#orders[id].done++;
    begun.doneAt = this.#world.now;
  }

  #hasOutlived({ by, heardAt, doneAt, hasOutlived }: Begun): boolean {
    return hasOutlived || Math.min(doneAt, by.leftAt, this.#world.now) - heardAt > this.#lease - TOLERANCE;
  }

  /** Whether the worker was killed, or disconnected for long. The broker cannot tell that from a crash. */
  #wasUnlucky({ by, at, doneAt }: Begun): boolean {
    if (by.leftAt < doneAt) return by.wasKilled;
    return by.wasAwayFor(this.#resumeWindow - TOLERANCE, at, doneAt);
  }

  /** Whether the broker may redeliver the message, to the same worker or another. */
  #isLost({ by, hasSdk, at, heardAt, doneAt, hasFailed, hasOutlived }: Begun): boolean {
    const { now } = this.#world;
    if (hasFailed || hasOutlived || by.hasLeft || now - heardAt > this.#lease - TOLERANCE) return true;
    if (this.#breaks.some((time) => time > doneAt - TOLERANCE && time < doneAt + SETTLING)) return true;
    if (this.#kills.some(({ time, failingSince }) => doneAt > failingSince && doneAt < time)) return true;
    if (!hasSdk && this.#kills.some(({ time }) => this.#wasUnacked(at, doneAt, time))) return true;
    // The record of a lease is flushed a little later, and a copy does not get it.
    const knownAt = (this.#mesh.isReplicated ? doneAt : at) + SETTLING;
    if (this.#powerCuts.some((time) => time > at - SETTLING && time < knownAt)) return true;
    // The ack of a job that has ended during an outage may arrive just before the next power cut.
    const cuts = this.#powerCuts.filter((time) => time > at);
    if (cuts.length > 1 && cuts[0] < doneAt) return true;
    // The mailbox may be on another node, which may have declared this node dead.
    if (this.#mesh.hasLostSince(at - TOLERANCE)) return true;
    return by.wasAwayFor(this.#resumeWindow - TOLERANCE, at, now);
  }

  /** Whether a mailbox was waiting for the ack at `time`. A partition delays deliveries and acks. */
  #wasUnacked(begunAt: number, doneAt: number, time: number): boolean {
    if (time >= begunAt && time <= doneAt) return true;
    return this.#mesh.wasPartedAt(time, time < begunAt ? begunAt : doneAt, SETTLING);
  }

  /** Call this when no message is in flight. `dead` has the kind of each dead letter, by order number. */
  check(dead: ReadonlyMap<number, string>): void {
    for (const [id, { topic, stored, done, job, begun }] of this.#orders.entries()) {
      const kind = dead.get(id);
      if (stored > 0 && done === 0 && kind === undefined)
        this.#judge.found('work-lost', `nobody has done order ${id} on ${topic}`);
      if (kind === undefined) continue;
      if (isBad(job)) continue;
      if (kind !== 'poison-message' && begun.some((one) => this.#hasOutlived(one))) continue;
      if (begun.filter((one) => this.#wasUnlucky(one)).length > 1) continue;
      const who = begun.map(({ by, at }) => `${by.name} at ${this.#world.secondsAt(at)}`).join(', ');
      this.#judge.found(
        'innocent-blamed',
        `order ${id}, which ${job}, is a dead letter: ${kind}. Started by ${who}`,
      );
    }
  }
}

/** Whether a job of this kind fails on every attempt. */
function isBad(job: JobKind): boolean {
  return job === 'fails' || job === 'kills';
}
