/** Takes tickets from the cluster's quotas, renews them while their calls run, and settles them. See docs/guides/quotas.md. */
import type { FlowbusError } from '../errors.js';
import { Fields } from '../wire/fields.js';
import type { Priority } from '../wire/frame.js';
import {
  MAX_AMOUNT,
  MAX_QUOTA_PAUSE,
  QUOTA_PERIOD,
  type Quota,
  type QuotaAnswer,
  type QuotaCall,
  quotaFrom,
  TICKET_LEASE,
  TICKET_RENEWAL,
} from '../wire/quota.js';
import { toHex } from '../wire/text.js';
import { checkSignal } from './aborting.js';
import { badOption, checkCallOptions, laneOf } from './checks.js';

/** The permission for one call. Its reports reach the broker when the call ends. */
export interface QuotaTicket {
  /** Replaces the estimate with the tokens that the call has really used. */
  used(tokens: number): void;
  /** Pauses the quota for all agents, for five minutes at most. Use it for a `Retry-After`. */
  pause(ms: number): void;
}

export interface Ticket extends QuotaTicket {
  /** Never throws. Only the first call counts. */
  release(): void;
}

/** Options of `withQuota()`. */
export interface QuotaOptions {
  /** An estimate of the call's tokens. Default: 0. */
  tokens?: number | undefined;
  /** Urgent calls go first. Default: the agent's priority. */
  priority?: Priority | undefined;
  /** Ends the wait with ABORTED. It does not stop a function that runs. */
  signal?: AbortSignal | undefined;
}

export interface TakeOptions extends Omit<QuotaOptions, 'priority'> {
  lane?: number | undefined;
  /** The address of the task that waits. */
  task?: string | undefined;
  /** `performance.now()` of the first try, so that a repeated call keeps its place. */
  since?: number | undefined;
}

interface SendOptions {
  signal?: AbortSignal | undefined;
  patience?: number;
  began?: number;
}

/** See `TaskLine`. */
interface QuotaLine {
  service(call: QuotaCall, options: SendOptions): Promise<QuotaAnswer>;
  sendLast(call: QuotaCall): void;
}

/** One ticket, from its first take until its settle has an answer. */
interface Use {
  readonly call: Pick<QuotaCall, 'call' | 'quota' | 'ticket' | 'tokens'>;
  state: 'waiting' | 'running' | 'renewing' | 'released';
  used: number | undefined;
  pause: number | undefined;
}

/** Returns a checked copy. Throws BAD_OPTION. */
export function checkQuota(quota: unknown): Quota {
  return quotaFrom(new Fields({ quota }, 'BAD_OPTION', 'options'));
}

export class Quotas {
  readonly #line: QuotaLine;
  readonly #uses = new Set<Use>();
  /** By quota, the oldest answer first. */
  readonly #epochs = new Map<string, { epoch: string; at: number }>();
  #renewals: ReturnType<typeof setInterval> | undefined;

  constructor(line: QuotaLine) {
    this.#line = line;
  }

  /** See `Agent.withQuota`. `lane` is the agent's default. */
  async run<T>(
    quota: Quota,
    work: (ticket: QuotaTicket) => T | Promise<T>,
    options: QuotaOptions,
    lane: number,
  ): Promise<T> {
    if (typeof work !== 'function') throw badOption('The second argument', work, 'a function');
    checkCallOptions(options, ['tokens', 'priority', 'signal']);
    const { tokens, priority, signal } = options;
    if (signal !== undefined) checkSignal(signal);
    const { release, ...ticket } = await this.take(checkQuota(quota), {
      tokens,
      signal,
      lane: priority === undefined ? lane : laneOf(priority),
    });
    try {
      return await work(ticket);
    } finally {
      release();
    }
  }

  /** Waits for a ticket, however long that takes. Rejects with BAD_OPTION, FORBIDDEN, or like `TaskLine.call`. */
  async take(
    quota: Quota,
    { tokens = 0, lane, signal, task, since = performance.now() }: TakeOptions = {},
  ): Promise<Ticket> {
    const ticket = toHex(crypto.getRandomValues(new Uint8Array(12)));
    const call = { call: 'quota', quota, ticket, tokens: amountOf('tokens', tokens) } as const;
    const use: Use = { call, state: 'waiting', used: 0, pause: undefined };
    this.#uses.add(use);
    this.#renewals ??= setInterval(() => this.renew(), TICKET_RENEWAL);
    try {
      for (let granted = false; !granted;)
        granted = await this.#send({ ...call, action: 'take', lane, task }, { signal, began: since });
    } catch (error) {
      if ((error as FlowbusError).code === 'ABORTED') void this.#settle(use);
      else this.#forget(use);
      throw error;
    }
    use.state = 'running';
    use.used = undefined;
    return {
      used: (used) => {
        use.used = amountOf('tokens', used);
      },
      pause: (ms) => {
        use.pause = Math.min(Math.max(use.pause ?? 0, amountOf('ms', ms)), MAX_QUOTA_PAUSE);
      },
      release: () => void this.#settle(use),
    };
  }

  /** Also due after a reconnect, because the home ends the tickets of a session that is gone. */
  renew(): void {
    for (const use of this.#uses) {
      if (use.state !== 'running') continue;
      use.state = 'renewing';
      const done = (): void => {
        if (use.state === 'renewing') use.state = 'running';
      };
      this.#send({ ...use.call, action: 'renew' }, { patience: TICKET_LEASE }).then(done, done);
    }
  }

  /** The agent ends. Gives all tickets and waits back, if it still has a connection. */
  end(): void {
    // Settle the waiting tickets first, or the home would grant them as the running ones end.
    const uses = [...this.#uses].sort(
      (a, b) => Number(b.state === 'waiting') - Number(a.state === 'waiting'),
    );
    for (const use of uses) {
      this.#line.sendLast(settleOf(use));
      this.#forget(use);
    }
  }

  async #settle(use: Use): Promise<void> {
    if (use.state === 'released') return;
    use.state = 'released';
    // If this fails, the lease ends the ticket.
    await this.#send(settleOf(use), { patience: TICKET_LEASE }).catch(() => undefined);
    this.#forget(use);
  }

  #forget(use: Use): void {
    this.#uses.delete(use);
    if (this.#uses.size > 0) return;
    clearInterval(this.#renewals);
    this.#renewals = undefined;
  }

  async #send(call: QuotaCall, options: SendOptions): Promise<boolean> {
    const epochs = this.#epochs;
    for (const [name, { at }] of epochs) {
      if (performance.now() - at < QUOTA_PERIOD) break;
      epochs.delete(name);
    }
    const { name } = call.quota;
    const { granted, epoch } = await this.#line.service({ ...call, epoch: epochs.get(name)?.epoch }, options);
    epochs.delete(name);
    epochs.set(name, { epoch, at: performance.now() });
    return granted;
  }
}

function settleOf({ call, used, pause }: Use): QuotaCall {
  return { ...call, action: 'settle', used, pause };
}

/** Estimates such as `text.length / 4` are rounded up. */
function amountOf(name: string, value: unknown): number {
  if (typeof value !== 'number' || !(value >= 0)) throw badOption(name, value, 'a number of 0 or more');
  return Math.min(Math.ceil(value), MAX_AMOUNT);
}
