/** A shard's reasons to refuse work, as they stand in its telemetry block. */
import type { MailboxSample, Obstacle } from '../../../lib/mesh.js';

/** An obstacle names at most so many mailboxes, because it travels with the node's status. */
export const MAX_BLOCKED = 3;
export const OBSTACLE_BYTES = 2560;

export interface ShardObstacles {
  /** Why its disk cannot store, with the remedy. */
  readonly sick: string | undefined;
  readonly obstacles: readonly Obstacle[];
}

/** Joins the obstacles that have the same code. */
export function joinObstacles(all: readonly Obstacle[]): Obstacle[] {
  return Array.from(
    Map.groupBy(all, ({ code }) => code),
    ([code, same]) => {
      const samples = same.flatMap(({ mailboxes }): MailboxSample | [] => mailboxes ?? []);
      if (samples.length === 0) return { code };
      const count = samples.reduce((sum, one) => sum + one.count, 0);
      return {
        code,
        mailboxes: { count, names: samples.flatMap(({ names }) => names).slice(0, MAX_BLOCKED) },
      };
    },
  );
}
