/** What a shard says about its mailboxes in its telemetry block. Forecasts and the metrics page read it. */
import type { ArchiveLoss } from '../../../lib/mesh.js';
import type { QuotaSummary } from '../../../lib/telemetry/quotas.js';
import type { ByModel } from '../../../lib/wire/usage.js';

export const USAGE_BYTES = 32 * 1024;
/** A shard lists at most so many of each. A node's metrics name no more capabilities than one shard. */
export const MAX_FULLEST = 16;
export const MAX_CAPABILITIES = 200;
export const MAX_METERED_MODELS = 50;
export const MAX_METERED_QUOTAS = 32;

/**
 * Sums over the natural logarithms of the milliseconds that workers spent on tasks. With logarithms, one task that
 * takes a hundred times as long does not outweigh the others.
 */
export type WorkTimes = readonly [tasks: number, sum: number, squares: number];

export interface CapabilityUsage {
  readonly name: string;
  /** The workers that it needs. */
  readonly needed: number;
  /** Of the tasks that were done since `since`, when the shard began to count. Absent before the first. */
  readonly done?: { readonly since: number; readonly times: WorkTimes } | undefined;
}

export type QuotaUsage = Omit<QuotaSummary, 'node' | 'waiters'>;

export interface Usage {
  /** Bytes of the journal, without the finished tasks, which are evicted for new messages. */
  readonly journal: number;
  /** Of the whole node, in bytes. Only shard 0 has it, once a task has been archived. */
  readonly archive?: { readonly bytes: number; readonly limit: number } | undefined;
  /** See `NodeDamage.lost`. Only shard 0 has them. */
  readonly damagedMailboxes?: readonly string[] | undefined;
  /** The finished tasks that damage has cost the node within a day. Only shard 0 has them. */
  readonly archiveLosses?: readonly ArchiveLoss[] | undefined;
  /** The fullest first. `part` goes from 0 to 1. */
  readonly mailboxes: readonly { readonly name: string; readonly part: number }[];
  /** The neediest first. */
  readonly capabilities: readonly CapabilityUsage[];
  /** The model calls of its tasks, since the shard's start. */
  readonly models?: ByModel | undefined;
  /** The busiest of the node. Only the shard that keeps them has any. */
  readonly quotas?: readonly QuotaUsage[] | undefined;
}

/** The workers that the capabilities of a node need, for the neediest ones. */
export function needsOf(usages: readonly Usage[]): CapabilityUsage[] {
  const all = usages.flatMap(({ capabilities }) => capabilities).sort((a, b) => b.needed - a.needed);
  // Two shards may list a mailbox that has just moved, and Prometheus refuses a series that comes twice.
  const names = new Set<string>();
  return all.filter(({ name }) => !names.has(name) && names.add(name)).slice(0, MAX_CAPABILITIES);
}
