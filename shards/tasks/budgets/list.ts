/** Lists the named budgets. */
import type { BudgetPage, NamedBudget } from '../../../lib/wire/budget.js';
import type { Strides } from '../../base/queues/chores.js';
import { Listing } from '../../base/queues/listing.js';
import { cutPage } from '../../base/queues/pages.js';
import type { Query } from '../../live/control/query.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Counter } from './counter.js';

/** The bytes of a page, which must fit into an answer between shards. */
const ROOM = 96 * 1024;

function cursorOf({ name, owner }: Pick<NamedBudget, 'name' | 'owner'>): string {
  return `${name}\n${owner}`;
}

export class BudgetList extends Listing<Counter, Record<'owner' | 'tenant', string | undefined>> {
  /** Call this when the budget has stored a message. */
  update(counter: Counter): void {
    const { name, owner, tenant } = counter.totals!;
    // The marker of an erasure has no name.
    if (name !== '') this.set(counter, cursorOf({ name, owner }), { owner, tenant });
  }

  *page(
    home: Home,
    { owner, tenant, cursor, limit }: Query<'budgets'>,
    show: (counter: Counter) => NamedBudget | null,
  ): Strides<BudgetPage> {
    const first = yield* this.first(limit + 1, cursor, { owner, tenant }, (counter) => counter.home === home);
    const shown = first.flatMap((counter) => show(counter) ?? []);
    const [budgets, next] = cutPage(shown, { limit, room: ROOM }, first.length > limit, cursorOf);
    return { budgets, cursor: next };
  }
}
