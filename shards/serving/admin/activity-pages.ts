/** Selects the worst agents and their jobs, and merges the selections of several shards or nodes. */

import {
  ACTIVITY_STATES,
  type ActivityPage,
  type ActivityState,
  type AgentActivity,
  byTrouble,
  type HeldJobs,
} from '../../../lib/telemetry/activity.js';
import { partition } from '../../base/queues/partition.js';
import { PageWriter } from './page-writer.js';

/** The most pairs of an agent and a mailbox in one answer. */
export const MAX_HOLDINGS = 500;

/** Keeps the first `limit` items of an order. */
export class Shortlist<Item> {
  readonly #items: Item[] = [];
  readonly #limit: number;
  readonly #compare: (a: Item, b: Item) => number;

  constructor(limit: number, compare: (a: Item, b: Item) => number) {
    this.#limit = limit;
    this.#compare = compare;
  }

  get items(): readonly Item[] {
    return this.#items;
  }

  add(item: Item): void {
    const items = this.#items;
    if (items.length >= this.#limit && this.#compare(item, items.at(-1) ?? item) >= 0) return;
    const at = partition(items.length, (i) => this.#compare(items[i], item) <= 0);
    items.splice(at, 0, item);
    if (items.length > this.#limit) items.pop();
  }

  /**
   * The items that fit into a page. A merged page ends by the same rule, so it never reaches past the end of a
   * part that was cut short.
   */
  page(): Item[] {
    const page = new PageWriter<Item>(this.#limit);
    for (const item of this.#items) if (!page.isFull) page.add(item);
    return page.items;
  }
}

/** By agentId, as `byTrouble` lists them. If a list is cut short, it still serves the first rows. */
export function byHolder(a: HeldJobs, b: HeldJobs): number {
  return a.agentId === b.agentId ? b.heldFor - a.heldFor : a.agentId < b.agentId ? -1 : 1;
}

export function noAgents(): Record<ActivityState, number> {
  return { stuck: 0, slow: 0, away: 0, ok: 0 };
}

export function mergeActivity(
  pages: readonly ActivityPage[],
  limit: number,
  missing: string[],
): ActivityPage {
  const worst = new Shortlist<AgentActivity>(limit, byTrouble);
  const seen = new Set<string>();
  const totals = noAgents();
  let matched = 0;
  for (const page of pages) {
    for (const state of ACTIVITY_STATES) totals[state] += page.totals[state];
    matched += page.matched;
    for (const agent of page.agents) {
      // Two shards may list an agent that moved while they answered.
      if (!seen.has(agent.agentId)) worst.add(agent);
      seen.add(agent.agentId);
    }
  }
  return { agents: worst.page(), totals, matched, missing };
}

export function mergeJobs(lists: readonly (readonly HeldJobs[])[]): HeldJobs[] {
  const first = new Shortlist(MAX_HOLDINGS, byHolder);
  for (const tasks of lists.flat()) first.add(tasks);
  return first.page();
}
