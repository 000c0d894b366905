/** The recovery actions that are in force on a node. The primary derives them from the record, and the shards obey. */
import type { Priority } from '../../../lib/wire/frame.js';

/** Each set of orders replaces the last one, so obeying one twice changes nothing. */
export interface Orders {
  /** These agents get no new work, and what they hold goes to others. */
  readonly avoided: readonly string[];
  /** These mailboxes store messages, and hand none out. */
  readonly paused: readonly string[];
  /** These sessions end. An agent that has come back has another epoch. */
  readonly resets: readonly { readonly agentId: string; readonly epoch: number }[];
  /** In emergency mode, the priorities that pass. Otherwise null. */
  readonly keep: readonly Priority[] | null;
  /** These capabilities need at least so many workers. */
  readonly workers: readonly { readonly capability: string; readonly count: number }[];
  /** At least so many shards serve agents. */
  readonly shards: number;
}

export const NO_ORDERS: Orders = { avoided: [], paused: [], resets: [], keep: null, workers: [], shards: 0 };
