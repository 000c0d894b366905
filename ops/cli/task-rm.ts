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
With --tenant and no other filter but the target, it also deletes the values of that tenant's promises.
With --tenant alone, an admin of all topics deletes the tenant's named budgets too.

Examples:
  flowbus task rm review-17
  flowbus task rm --label user=u-17 --dry-run
  flowbus task rm --capability review --until 7d
${EXIT_HELP}`;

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
    const { matched, missing } = await client.ask<DeletionPreview>('DELETE', path, query);
    return report(
      { event: 'matched', matched },
      `${counted(matched)} matched, none deleted`,
      new Set(missing),
    );
  }
  const { deleted, kept, missing } = await deleteAll(client, path, query);
  const rest = kept > 0 ? `, ${kept} kept because they or their parents are open or stopped` : '';
  return report({ event: 'deleted', deleted, kept }, `${counted(deleted)} deleted${rest}`, missing);
}

async function deleteAll(client: HttpClient, path: string, query: URLSearchParams) {
  const total = { deleted: 0, kept: 0, missing: new Set<string>() };
  for (;;) {
    const { deleted, kept, missing, cursor } = await client.ask<DeletionPage>('DELETE', path, query);
    total.deleted += deleted;
    total.kept += kept;
    for (const name of missing) total.missing.add(name);
    if (cursor === null) return total;
    query.set('cursor', cursor);
  }
}

function counted(tasks: number): string {
  return `${tasks} ${tasks === 1 ? 'task' : 'tasks'}`;
}
