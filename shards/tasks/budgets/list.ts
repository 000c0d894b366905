/** Makes a page of the named budgets. */
import type { BudgetPage, NamedBudget } from '../../../lib/wire/budget.js';
import type { Steps } from '../../base/queues/chores.js';
import { addToPage, cutPage } from '../../base/queues/pages.js';
import type { Query } from '../../live/control/query.js';
import type { Counter } from './counter.js';

/** The bytes of a page, which must fit into an answer between shards. */
const ROOM = 96 * 1024;

function cursorOf({ name, owner }: Pick<NamedBudget, 'name' | 'owner'>): string {
  return `${name}\n${owner}`;
}

export function* pageOfBudgets(
  counters: Iterable<Counter>,
  { owner, tenant, cursor, limit }: Query<'budgets'>,
  show: (counter: Counter) => NamedBudget | null,
): Steps<BudgetPage> {
  const first: { place: string; counter: Counter }[] = [];
  for (const counter of counters) {
    yield;
    const { totals } = counter;
    // The marker of an erasure has no name.
    if (
      !totals?.name ||
      (owner ?? totals.owner) !== totals.owner ||
      (tenant ?? totals.tenant) !== totals.tenant
    )
      continue;
    const place = cursorOf(totals);
    if (place > (cursor ?? ''))
      addToPage(first, { place, counter }, limit, (a, b) => (a.place < b.place ? -1 : 1));
  }
  const shown = first.flatMap(({ counter }) => show(counter) ?? []);
  const [budgets, next] = cutPage(shown, { limit, room: ROOM }, first.length > limit, cursorOf);
  return { budgets, cursor: next };
}
