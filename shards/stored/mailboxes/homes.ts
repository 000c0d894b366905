/** All homes of a slot: creates, finds, checks and removes them, and keeps their metrics. */

import { FlowbusError } from '../../../lib/errors.js';
import { LargeMap } from '../../../lib/large-map.js';
import type { Strides } from '../../base/queues/chores.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import { FullnessState } from '../../base/queues/fullness.js';
import type { RecentIds } from '../../base/queues/recent-ids.js';
import { C } from '../../base/telemetry/counters.js';
import type { HomeRecord } from '../../live/control/consume-spec.js';
import { handleOf, MAX_MAILBOX_NUMBER, type MailboxNotice } from '../../live/control/mailbox-notice.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { Home, type HomeResources } from './home.js';
import { NO_SETTINGS } from './home-record.js';
import { MAX_MAILBOXES, type MailboxTable } from './mailbox-table.js';
import type { MailboxHost } from './mailboxes.js';
import { closedRole } from './role.js';

/** The record of a home without its epoch. */
export type NewHome = Omit<HomeRecord, 'epoch' | 'copyOf'>;

export class Homes {
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #host: MailboxHost;
  /** Bounded by MAX_MAILBOXES. */
  readonly #byNumber = new LargeMap<number, Home>();
  /**
   * The next check looks at these. Other mailboxes sleep until they are used or due. Due times leave out
   * clock changes.
   */
  #awake: Home[] = [];
  readonly #sleeping = new DeadlineHeap<Home>();
  /** The last number allotted. */
  #last = 0;
  #resources: HomeResources | null = null;

  constructor(exchange: Exchange, table: MailboxTable, host: MailboxHost) {
    this.#exchange = exchange;
    this.#table = table;
    this.#host = host;
  }

  open(resources: HomeResources): void {
    this.#resources = resources;
  }

  find(number: number): Home | undefined {
    return this.#byNumber.get(number);
  }

  all(): IterableIterator<Home> {
    return this.#byNumber.values();
  }

  get size(): number {
    return this.#byNumber.size;
  }

  /** The mailbox has changed, so the next check looks at it. */
  wake(home: Home): void {
    if (home.isAwake) return;
    home.isAwake = true;
    this.#sleeping.delete(home);
    this.#awake.push(home);
  }

  /** Calls `look` for each mailbox that has changed or whose time has come. Idle mailboxes cost nothing. */
  *check(look: (home: Home, wall: number) => void): Strides {
    const { wall, counters } = this.#exchange;
    const now = wall.now();
    while (this.#sleeping.first <= now - wall.shift) {
      this.wake(this.#sleeping.peek()!);
      yield;
    }
    const awake = this.#awake;
    this.#awake = [];
    for (const home of awake) {
      if (this.#has(home)) look(home, now);
      if (this.#has(home)) {
        updateGauges(home, counters);
        const at = home.dirty ? now : home.checkAt;
        home.isAwake = at <= now;
        if (home.isAwake) this.#awake.push(home);
        else this.#sleeping.push(home, at - wall.shift);
      }
      yield;
    }
  }

  #has(home: Home): boolean {
    return this.#byNumber.get(home.number) === home;
  }

  /**
   * Returns a free mailbox number. Numbers are reused as late as possible, because others may still hold an
   * old one. Throws LIMIT_REACHED.
   */
  allot(): number {
    if (this.#table.size >= MAX_MAILBOXES)
      throw new FlowbusError('LIMIT_REACHED', `A node may have ${MAX_MAILBOXES} mailboxes, copies included.`);
    do this.#last = this.#last === MAX_MAILBOX_NUMBER ? 1 : this.#last + 1;
    while (this.#byNumber.has(this.#last));
    return this.#last;
  }

  /**
   * The first offset of a new mailbox, which is random in a cluster. A partition can give a mailbox two
   * homes, and consumers move between them. A late ack for one home must not match a message of the other.
   */
  firstOffset(): number {
    const { engines, shards } = this.#exchange.settings;
    return engines === shards ? 1 : Math.floor(Math.random() * 2 ** 18) * 2 ** 32 + 1;
  }

  /** Notes a number that a restore found in the journal. */
  taken(number: number): void {
    if (number > this.#last) this.#last = number;
  }

  /** `recent` holds the message ids of a restored mailbox. */
  add(number: number, record: NewHome, epoch: number, recent?: RecentIds): Home {
    const home = this.addUnlisted(number, record, epoch, recent);
    this.#table.add(home.notice, home);
    return home;
  }

  /** Like `add`, but does not list the home in the table yet. */
  addUnlisted(number: number, record: NewHome, epoch: number, recent?: RecentIds): Home {
    const { name, kind, pattern, nextOffset, placement, store } = record;
    const { node, slot } = this.#exchange.settings;
    const resources = this.#resources!;
    const handle = handleOf(slot, number);
    const notice: MailboxNotice = { handle, name, kind, pattern, epoch, node, disk: resources.disk };
    if (placement !== undefined) Object.assign(notice, { placement, store });
    const wall = this.#exchange.wall.now();
    const home = new Home(resources, number, notice, { ...NO_SETTINGS, ...record.wish }, wall, recent);
    home.mailbox.nextOffset = nextOffset;
    home.isUnserved = record.isUnserved === true;
    home.gaps = record.gaps;
    home.awaySince = record.awaySince ?? home.awaySince;
    this.#byNumber.set(number, home);
    this.wake(home);
    return home;
  }

  /** Unlists a home. It gets no more messages, and the next consumer creates a new mailbox. */
  shut(home: Home, cause: string): void {
    if (home.role.isClosed) return;
    const { notice, pressure } = home;
    home.become(closedRole(home.role), cause);
    this.#resources!.mailboxes.tasks.close(home);
    this.wake(home);
    // Release the publishers that it holds, because no later notice would.
    if (pressure.active) this.#host.onPressure({ ...pressure, active: false, holds: false });
    this.#table.remove(notice.handle);
    this.#host.announce([], [notice.handle]);
  }

  /** Removes a home whose mailbox was closed or has moved. */
  remove(home: Home): void {
    const { number, recent } = home;
    if (!this.#has(home)) return;
    this.#byNumber.delete(number);
    updateGauges(home, this.#exchange.counters, true);
    recent.clear();
    this.#resources!.journal.closed(number);
    this.shut(home, 'another home has its messages');
  }
}

/** The metrics that sum over all mailboxes of a shard. Dead letters have their own. */
const GAUGES: [cell: number, of: (home: Home) => number][] = [
  [C.mailboxes, () => 1],
  [C.mailboxMessages, ({ mailbox }) => mailbox.jobs],
  [C.mailboxBytes, ({ mailbox }) => mailbox.bytes - mailbox.spareBytes],
  [C.mailboxInFlight, ({ mailbox }) => mailbox.inFlight],
  [C.mailboxDelayed, ({ mailbox }) => mailbox.delayed],
  [
    C.mailboxBacklog,
    ({ mailbox, notice }) => (notice.kind === 'copy' ? 0 : mailbox.waiting - mailbox.notDue),
  ],
  [C.breakersOpen, ({ broken }) => broken],
  [C.mailboxesUnderPressure, ({ fullness }) => Number(fullness.state === FullnessState.underPressure)],
  [C.mailboxesEmergency, ({ fullness }) => Number(fullness.state === FullnessState.emergency)],
];

/** Computes the gauges from scratch, after a restore. */
export function gauge(homes: Homes, counters: Float64Array): void {
  for (const [cell] of GAUGES) counters[cell] = 0;
  for (const home of homes.all()) {
    home.gauged = null;
    updateGauges(home, counters);
  }
}

/** Adds the changes of one mailbox since it was last counted. */
function updateGauges(home: Home, counters: Float64Array, isRemoved = false): void {
  home.gauged ??= GAUGES.map(() => 0);
  for (let i = 0; i < GAUGES.length; i++) {
    const [cell, of] = GAUGES[i];
    const value = isRemoved || home.isOfBus ? 0 : of(home);
    counters[cell] += value - home.gauged[i];
    home.gauged[i] = value;
  }
  counters[C.mailboxExpired] += home.expired;
  home.expired = 0;
}
