/** What a shard tells the gateway about its disk. cluster/health.ts judges the node by it. */

export type DiskFault = 'full' | 'unwritable' | 'hung';

export interface DiskState {
  readonly fault: DiskFault | null;
  /** The bytes of the shard's mailboxes and copies, and the bytes of new work that the disk takes. */
  readonly bytes: number;
  readonly room: number;
}

/** A disk or an engine hangs if it has not answered for this long (ms). One that answers sooner is merely slow. */
export function hungAfter(failoverAfter: number): number {
  return Math.max(7000, failoverAfter);
}
