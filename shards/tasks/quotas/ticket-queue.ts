/** The tickets of one quota: which run, which wait in what order, and when each ends. Callers pass the time (ms). */
import { randomUUID } from 'node:crypto';
import type { QuotaSummary } from '../../../lib/telemetry/quotas.js';
import { LANE_NORMAL, LANES } from '../../../lib/wire/frame.js';
import { MAX_TAKE_WAIT, QUOTA_PERIOD, type QuotaCall, TICKET_LEASE } from '../../../lib/wire/quota.js';
import type { Holder } from '../../live/control/queries/quotas.js';
import type { Portions } from './portions.js';
import { RateLimiter } from './rate-limiter.js';

/** A waiter keeps its place this long between two takes. Otherwise smaller calls could starve a large one. */
const REPEAT_WITHIN = 500;
/** Agents forget an epoch sooner, so a quota that is dropped and created again does not look like a takeover. */
const IDLE_AFTER = 2 * QUOTA_PERIOD;
const WAITERS_SHOWN = 5;

/** `doubtful`: the session is silent, drains, or has no connection. `gone`: it has ended. */
export type Liveness = 'online' | 'doubtful' | 'gone';
type Reply = (granted: boolean) => void;

interface Ticket {
  readonly key: string;
  readonly tokens: number;
  readonly lane: number;
  readonly since: number;
  readonly task: string | null;
  holder: Holder;
  liveness: Liveness;
  /** The latest sign of life of its holder. */
  seenAt: number;
  /** When its lease, its open take, or the time to repeat that take ends. */
  until: number;
  /** Answers its open take. */
  reply: Reply | null;
  isRunning: boolean;
  /** Null while it waits, and if a renewal has restored it. */
  grantedAt: number | null;
}

export class TicketQueue {
  readonly epoch = randomUUID();
  readonly #limiter: RateLimiter;
  readonly #portions: Portions;
  readonly #isTakenOver: boolean;
  readonly #tickets = new Map<string, Ticket>();
  /** In the order of their turns. */
  #waiters: Ticket[] = [];
  #calledAt: number;

  constructor(portions: Portions, isTakenOver: boolean, now: number) {
    this.#limiter = new RateLimiter(now);
    this.#isTakenOver = isTakenOver;
    this.#portions = portions;
    this.#calledAt = now;
  }

  get #running(): number {
    return this.#tickets.size - this.#waiters.length;
  }

  /** Throws LIMIT_REACHED. `grant` must follow. */
  call(holder: Holder, call: QuotaCall, reply: Reply, now: number): void {
    this.#calledAt = now;
    this.#limiter.advance(now);
    this.#limiter.updateLimits(call.quota);
    if (this.#isTakenOver || (call.epoch ?? this.epoch) !== this.epoch) this.#limiter.takeOver();
    const key = `${holder.agentId}\n${call.ticket}`;
    if (call.action === 'settle') {
      this.#settle(this.#tickets.get(key), call);
      reply(false);
      return;
    }
    const ticket = this.#tickets.get(key) ?? this.#add(key, holder, call, now);
    answer(ticket, false);
    ticket.holder = holder;
    ticket.seenAt = now;
    ticket.reply = reply;
    if (ticket.isRunning || call.action === 'renew') this.#run(ticket, now);
    else ticket.until = now + MAX_TAKE_WAIT;
  }

  /** Grants tickets strictly in order. Returns the time until the next is due, or Infinity if that depends on a call. */
  grant(now: number): number {
    this.#limiter.advance(now);
    for (let first = this.#waiters[0]; first?.reply; first = this.#waiters[0]) {
      const wait = this.#limiter.waitFor(first.tokens, this.#running);
      if (wait > 0) return wait;
      this.#limiter.spend(first.tokens);
      first.grantedAt = now;
      this.#run(first, now);
    }
    return Number.POSITIVE_INFINITY;
  }

  /** Ends overdue takes and tickets. A holder has `grace` to come back with a new session. `grant` must follow. */
  expire(livenessOf: (holder: Holder) => Liveness, grace: number, now: number): void {
    const { size } = this.#tickets;
    for (const ticket of this.#tickets.values()) {
      const liveness = livenessOf(ticket.holder);
      const mayHaveDied = liveness !== 'online' && liveness !== ticket.liveness;
      ticket.liveness = liveness;
      if (liveness === 'online') ticket.seenAt = now;
      if (ticket.reply === null) {
        if (now >= ticket.until || (liveness === 'gone' && now - ticket.seenAt >= grace))
          this.#forget(ticket);
      } else if (now >= ticket.until || mayHaveDied) {
        // A live waiter repeats its take. A dead one does not, and so loses its place.
        ticket.until = now + REPEAT_WITHIN;
        answer(ticket, false);
      }
    }
    if (this.#tickets.size < size) this.#waiters = this.#waiters.filter(({ key }) => this.#tickets.has(key));
  }

  isIdle(now: number): boolean {
    return now - this.#calledAt >= IDLE_AFTER && this.#limiter.isRested;
  }

  /** Forgets all tickets. Their holders turn to the next home. */
  close(): void {
    for (const ticket of this.#tickets.values()) this.#forget(ticket);
    this.#waiters = [];
  }

  summary(now: number): Omit<QuotaSummary, 'name' | 'node'> {
    this.#limiter.advance(now);
    return {
      ...this.#limiter.summary(),
      running: this.#running,
      waiting: this.#waiters.length,
      longestWait: Math.round(
        this.#waiters.reduce((longest, { since }) => Math.max(longest, now - since), 0),
      ),
      waiters: this.#waiters.slice(0, WAITERS_SHOWN).map(({ holder, task, lane, tokens, since }) => ({
        agentId: holder.agentId,
        task,
        priority: LANES[lane],
        tokens,
        waited: Math.round(now - since),
      })),
    };
  }

  /** A copy, because the queue may change while a view reads it. */
  waiters(): Pick<Ticket, 'task' | 'holder'>[] {
    return this.#waiters.slice();
  }

  get pausedFor(): number {
    return this.#limiter.summary().pausedFor;
  }

  #add(
    key: string,
    holder: Holder,
    { tokens, lane = LANE_NORMAL, waited = 0, task }: QuotaCall,
    now: number,
  ): Ticket {
    this.#portions.add(holder.agentId);
    const since = now - waited;
    const ticket: Ticket = {
      key,
      tokens,
      lane,
      since,
      task: task ?? null,
      holder,
      liveness: 'online',
      seenAt: now,
      until: now,
      reply: null,
      isRunning: false,
      grantedAt: null,
    };
    this.#tickets.set(key, ticket);
    const ahead = this.#waiters.findLastIndex((other) => (other.lane - lane || other.since - since) <= 0);
    this.#waiters.splice(ahead + 1, 0, ticket);
    return ticket;
  }

  #run(ticket: Ticket, now: number): void {
    this.#dequeue(ticket);
    ticket.isRunning = true;
    ticket.until = now + TICKET_LEASE;
    answer(ticket, true);
  }

  #settle(ticket: Ticket | undefined, { tokens, used, pause }: QuotaCall): void {
    if (used !== undefined) this.#limiter.correct(ticket?.tokens ?? tokens, used, ticket?.grantedAt ?? null);
    if (pause) this.#limiter.pause(pause);
    if (ticket === undefined) return;
    this.#dequeue(ticket);
    this.#forget(ticket);
  }

  #dequeue(ticket: Ticket): void {
    if (!ticket.isRunning) this.#waiters.splice(this.#waiters.indexOf(ticket), 1);
  }

  #forget(ticket: Ticket): void {
    this.#tickets.delete(ticket.key);
    this.#portions.remove(ticket.holder.agentId);
    answer(ticket, false);
  }
}

function answer(ticket: Ticket, granted: boolean): void {
  ticket.reply?.(granted);
  ticket.reply = null;
}
