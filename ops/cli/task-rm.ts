/** `flowbus task rm`: deletes finished tasks for good. */
import type { DeletionPage, DeletionPreview } from '../../lib/wire/task.js';
import { noteMissing } from './cluster-query.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { filterQueryOf } from './task-filters.js';
import { pathOf, TASKS } from './task-steps.js';

export interface RemoveOptions extends ClientOptions {
  readonly all?: boolean;
  readonly dryRun?: boolean;
}

export const RM_EXAMPLES = `
It needs an admin right, and reaches the whole history. Deleted tasks cannot be restored, and their ids can run
again. Open tasks and their subtasks stay. Deleting a task does not delete its subtasks.

--tenant alone erases the tenant: it also deletes the values of its promises and, for an admin of all topics, its
named budgets. With a target, the budgets stay. With any other filter, such as --until, the values stay too.

Examples:
  flowbus task rm review-17
  flowbus task rm --label user=u-17 --dry-run
  flowbus task rm --capability review --until 7d
  flowbus task rm --tenant acme
${EXIT_HELP}`;

/** The singular and the plural of what goes with a tenant's tasks. */
const OTHERS: Record<'budgets' | 'values', readonly [string, string]> = {
  budgets: ['named budget', 'named budgets'],
  values: ['value of a promise', 'values of promises'],
};

export async function removeTasks(
  name: string | undefined,
  options: RemoveOptions,
  output: Output,
): Promise<Exit> {
  const { all, dryRun, json = false } = options;
  if ([name !== undefined, filterQueryOf(options).size > 0, all].filter(Boolean).length !== 1) {
    const remedy = 'name a task, or give --all, or filters such as --label and --until';
    throw new CommandError(Exit.usage, 'BAD_OPTION', 'select the tasks in exactly one way', remedy);
  }
  const client = new HttpClient(options);
  const path = name === undefined ? TASKS : pathOf(name);
  const query = filterQueryOf(options, ['all', 'dryRun']);
  const report = (result: object, text: string, missing: ReadonlySet<string>): Exit => {
    output.line(json ? JSON.stringify(result) : text);
    noteMissing('tasks', missing, json, output);
    return missing.size > 0 ? Exit.failed : Exit.ok;
  };
  if (dryRun) {
    const { matched, alsoDeletes, missing } = await client.ask<DeletionPreview>('DELETE', path, query);
    const others = alsoDeletes?.map((kind) => OTHERS[kind][1]).join(' and ');
    const rest = others ? `. It would also delete the tenant's ${others}` : '';
    return report(
      { event: 'matched', matched, alsoDeletes },
      `${counted(matched, 'task')} matched, none deleted${rest}`,
      new Set(missing),
    );
  }
  const { missing, ...total } = await deleteAll(client, path, query);
  const others = (['budgets', 'values'] as const).flatMap((kind) =>
    total[kind] === undefined ? [] : counted(total[kind], ...OTHERS[kind]),
  );
  const erased = new Intl.ListFormat('en-GB').format([counted(total.deleted, 'task'), ...others]);
  const rest = total.kept > 0 ? `, ${total.kept} kept because they or their parents are open or stopped` : '';
  return report({ event: 'deleted', ...total }, `${erased} deleted${rest}`, missing);
}

async function deleteAll(client: HttpClient, path: string, query: URLSearchParams) {
  const total = { deleted: 0, kept: 0, missing: new Set<string>() };
  for (;;) {
    const page = await client.ask<DeletionPage>('DELETE', path, query);
    total.deleted += page.deleted;
    total.kept += page.kept;
    for (const name of page.missing) total.missing.add(name);
    if (page.cursor === null) return { ...total, budgets: page.budgets, values: page.values };
    query.set('cursor', page.cursor);
  }
}

function counted(count: number, noun: string, plural = `${noun}s`): string {
  return `${count} ${count === 1 ? noun : plural}`;
}
