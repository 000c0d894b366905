/**
 * Quotas: limits that all agents of a cluster share. See "Quotas" in docs/protocol.md. Browsers load this file, so it
 * must not import from Node.
 */

/** An omitted limit does not apply. If agents state different limits, the lowest of the last minute holds. */
export interface Quota {
  /** A letter or digit, then up to 63 of these and `_`, `-`, `.`, `:` or `/`. */
  readonly name: string;
  /** Calls a minute. */
  readonly requests?: number | undefined;
  /** Tokens a minute. */
  readonly tokens?: number | undefined;
  /** Calls that run at the same time. */
  readonly concurrency?: number | undefined;
}

/**
 * Each action is safe to repeat.
 * - `take` waits for up to `MAX_TAKE_WAIT`. Its caller repeats it until the ticket is granted.
 * - `renew` keeps a granted ticket, and restores it at a home that does not know it.
 * - `settle` ends a ticket, whether it is granted or still waits.
 */
export interface QuotaCall {
  readonly call: 'quota';
  readonly action: 'take' | 'renew' | 'settle';
  readonly quota: Quota;
  /** Names one use of the quota, among those of its agent. */
  readonly ticket: string;
  /** The estimate of the tokens. */
  readonly tokens: number;
  /** For `take`: waiters go by lane, and then by how long they have `waited` (ms). */
  readonly lane?: number | undefined;
  readonly waited?: number | undefined;
  /** For `take`: the address of the task that waits. Only views use it. */
  readonly task?: string | undefined;
  /** For `settle`: the tokens that were really used. Without it, the estimate stands. */
  readonly used?: number | undefined;
  /** For `settle`: no ticket is granted for this long (ms). The home shortens it to `MAX_QUOTA_PAUSE`. */
  readonly pause?: number | undefined;
  /** From the agent's latest answer for this quota, if that is under a minute old. It shows a new home that it took over. */
  readonly epoch?: string | undefined;
}

export interface QuotaAnswer {
  readonly granted: boolean;
  readonly epoch: string;
}

/** All in milliseconds. A client renews each ticket every `TICKET_RENEWAL`. Without that, it ends after `TICKET_LEASE`. */
export const MAX_TAKE_WAIT = 10_000;
export const TICKET_RENEWAL = 5000;
export const TICKET_LEASE = 30_000;
export const MAX_QUOTA_PAUSE = 300_000;
