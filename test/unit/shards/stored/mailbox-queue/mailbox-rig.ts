/** The shared setup of the mailbox tests. */

import assert from 'node:assert/strict';
import type { Cause } from '../../../../../lib/dead-letter.js';
import { DEFAULT_LANE_WEIGHTS, type LaneWeights } from '../../../../../lib/mailbox.js';
import { Breaker } from '../../../../../lib/queues/breaker.js';
import { atOnce, type Strides } from '../../../../../shards/base/queues/chores.js';
import { TICK, TimingWheel } from '../../../../../shards/base/queues/timing-wheel.js';
import { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { Mailbox, type MailboxPolicy } from '../../../../../shards/stored/mailbox-queue/mailbox.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import type { Party } from '../../../../../shards/stored/mailbox-queue/party.js';

export const POLICY: MailboxPolicy = {
  maxMessages: 1000,
  maxBytes: 100_000,
  maxAge: 10_000,
  // All times are whole ticks of the wheel.
  lease: 10 * TICK,
  retryBase: TICK,
  retryCap: 4 * TICK,
  balance: 'least-in-flight',
  breaker: { failures: 3, window: 1000, coolDown: 200, slowAck: 0 },
  maxAttempts: 100,
  poisonAfter: 0,
};
export const FRAME = new Uint8Array(50);

/** A mailbox with clocks that the test sets, and a record of the calls to its owner. */
export class Rig {
  now = 0;
  wall = 1_000_000;
  serial = 0;
  /** The party of the messages that `put` adds. */
  party: Party | null = null;
  readonly died: [number, Cause][] = [];
  readonly failed: number[] = [];
  readonly doneLate: number[] = [];
  readonly returned: number[] = [];
  /** The consumers that were told to stop working on a message, each with the offset. */
  readonly lost: [number, number][] = [];
  dues = 0;
  readonly owner = {
    clockShift: 0,
    wallTime: () => this.wall,
    room: Number.POSITIVE_INFINITY,
    onDead: (entry: MailboxEntry, cause: Cause) => this.died.push([entry.offset, cause]),
    onDoneLate: (entry: MailboxEntry) => this.doneLate.push(entry.offset),
    onLost: (entry: MailboxEntry) => this.lost.push([entry.consumer!.id, entry.offset]),
    onFailed: (entry: MailboxEntry) => this.failed.push(entry.offset),
    onReturned: (entries: readonly MailboxEntry[]) =>
      this.returned.push(...entries.map(({ offset }) => offset)),
    onDue: () => this.dues++,
    startChore: (_name: string, steps: Strides) => atOnce(steps),
  };
  readonly mailbox: Mailbox;
  readonly wheel: TimingWheel<MailboxEntry>;

  constructor(policy: Partial<MailboxPolicy> = {}, shares: LaneWeights = DEFAULT_LANE_WEIGHTS) {
    this.wheel = new TimingWheel(0, (entry) => entry.mailbox?.due(entry, this.now, this.wall));
    this.mailbox = new Mailbox({ ...POLICY, ...policy }, this.owner, this.wheel, shares, () => 1);
  }

  put(
    lane = 2,
    ttl = Number.POSITIVE_INFINITY,
    key = '',
    delay = 0,
    frame: Uint8Array = FRAME,
  ): MailboxEntry {
    const { nextOffset } = this.mailbox;
    const entry = new MailboxEntry().fill(
      nextOffset,
      lane,
      'p',
      't',
      key,
      frame,
      0,
      frame.length,
      this.wall,
      this.wall + ttl,
      1,
      delay,
    );
    entry.party = this.party;
    if (delay > 0) this.mailbox.putLater(entry, this.now + delay);
    else this.mailbox.put(entry);
    return entry;
  }

  /** `breaks`: its breaker works; otherwise it stays closed. */
  consumer(prefetch = 10, breaks = false, name = 'c'): Consumer {
    const hasHealthyPeer = (): boolean => this.mailbox.hasHealthyPeer(consumer);
    const breaker = breaks ? new Breaker(this.mailbox.policy.breaker, undefined, hasHealthyPeer) : undefined;
    const consumer: Consumer = new Consumer(++this.serial, name, prefetch, breaker);
    this.mailbox.attach(consumer, this.wall);
    return consumer;
  }

  get expired(): number[] {
    return this.died.flatMap(([offset, cause]) => (cause === 'expired' ? [offset] : []));
  }

  /** Hands out the next message, and returns its consumer. */
  feed(): Consumer | null {
    const next = this.mailbox.nextConsumer(this.now);
    return next === null ? null : (this.mailbox.take(next, this.now, this.wall)?.consumer ?? null);
  }

  take(consumer: Consumer): number | null {
    return this.mailbox.take(consumer, this.now, this.wall)?.offset ?? null;
  }

  /** The offsets of its messages in flight, oldest delivery first. */
  unacked({ leases }: Consumer): number[] {
    const offsets: number[] = [];
    for (let entry = leases.head; entry !== null; entry = entry.next) offsets.push(entry.offset);
    return offsets;
  }

  pass(ms: number): void {
    this.now += ms;
    this.wall += ms;
    assert.ok(this.wheel.advance(this.now, 10_000));
    this.mailbox.retry();
    this.mailbox.expire(this.wall, 10_000);
  }
}
