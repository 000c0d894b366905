/** Finds a shorter run that still shows a finding. */
import type { FindingKind } from './findings.js';
import { realTime } from './globals.js';
import type { Action, Plan } from './plan.js';
import { simulate } from './run.js';

/**
 * Removes ever smaller groups of actions, as long as the run still shows a finding of this kind. Then tries
 * fewer nodes and fewer shards. `limit` is the real time allowed for the whole search (ms).
 */
export async function shrink(plan: Plan, kind: FindingKind, limit: number): Promise<Plan> {
  const end = realTime() + limit;
  const shows = async (shorter: Plan): Promise<boolean> => {
    const { findings } = await simulate(shorter);
    return findings.some((finding) => finding.kind === kind);
  };
  let { actions } = plan;
  for (let size = Math.ceil(actions.length / 2); size > 0 && realTime() < end;) {
    let isShorter = false;
    // Start at the end, because actions after the fault are the easiest to remove.
    for (let at = actions.length - size; at > -size && realTime() < end; at -= size) {
      const rest: Action[] = actions.toSpliced(Math.max(at, 0), size + Math.min(at, 0));
      if (!(await shows({ ...plan, actions: rest }))) continue;
      actions = rest;
      isShorter = true;
    }
    if (size === 1 && !isShorter) break;
    size = Math.max(1, Math.floor(size / 2));
  }
  let shortest: Plan = { ...plan, actions };
  const useFewer = async (most: number, planWith: (count: number) => Plan): Promise<void> => {
    for (let count = 1; count < most && realTime() < end; count++) {
      const smaller = planWith(count);
      if (!(await shows(smaller))) continue;
      shortest = smaller;
      return;
    }
  };
  await useFewer(plan.nodes, (nodes) => ({ ...shortest, nodes }));
  await useFewer(plan.config.shards!, (shards) => ({ ...shortest, config: { ...plan.config, shards } }));
  return shortest;
}
