/** The answer of `GET /v1/quotas`. Times are in milliseconds. */
import type { Priority } from '../wire/frame.js';
import { exactly } from './format.js';

export interface QuotaWaiter {
  readonly agentId: string;
  /** The address of its task. */
  readonly task: string | null;
  readonly priority: Priority;
  readonly tokens: number;
  readonly waited: number;
}

export interface QuotaSummary {
  readonly name: string;
  /** Its home. */
  readonly node: string;
  /** Null means no limit. */
  readonly limits: Readonly<Record<'requests' | 'tokens' | 'concurrency', number | null>>;
  /** In the last minute. A running call counts with its estimate. */
  readonly used: { readonly requests: number; readonly tokens: number };
  readonly running: number;
  readonly waiting: number;
  readonly longestWait: number;
  /** The first few, in the order of their turns. */
  readonly waiters: readonly QuotaWaiter[];
  readonly pausedFor: number;
}

export interface QuotaPage {
  /** Those with the most waiters come first. */
  readonly quotas: readonly QuotaSummary[];
  /** Also counts those that the page has no room for. */
  readonly total: number;
  /** The nodes that did not answer. */
  readonly missing: readonly string[];
}

/** `120 of 500`, or `120` without a limit. */
export function showUse(used: number, limit: number | null): string {
  return limit === null ? exactly(used) : `${exactly(used)} of ${exactly(limit)}`;
}
