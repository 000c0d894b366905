/** Erases what the parts of `Tasks` keep for a tenant beside its tasks: the values of promises, and the entries of states. */
import { insideOf } from '../../../lib/security/admin-rights.js';
import { topicOfTarget } from '../../../lib/wire/task.js';
import type { Query } from '../../live/control/query.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import type { TaskIndex } from '../index/task-index.js';
import { confirmHome } from '../life/confirming.js';
import type { TaskParts } from './parts.js';

interface ErasureParts {
  readonly parts: TaskParts;
  readonly archive: { readonly deletions: { eraseJournals(): Promise<void> } };
  servedIndex(mailbox: string): TaskIndex;
}

/** Resolves with the number of values that it has erased in the mailboxes of this shard. */
export async function eraseValues(
  tasks: ErasureParts,
  { tenant, to, scope }: Query<'promise-delete'>,
): Promise<number> {
  const isInside = insideOf(scope);
  const erasures = tasks.parts.with('erasures').flatMap((part) => [...part.erasures(tenant)]);
  let count = 0;
  for (const [home, erase] of erasures) {
    const { name, placement } = home.notice;
    if ((to ?? name) !== name || !isInside(topicOfTarget(name))) continue;
    if (placement) await confirmHome(home);
    const index = tasks.servedIndex(name);
    if (index.home !== home) throw notServedHere(name);
    count += await erase(index.now);
  }
  // A repeat after a failure finds no values, but must still erase them.
  if (erasures.length > 0) await tasks.archive.deletions.eraseJournals();
  return count;
}
