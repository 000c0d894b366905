/** `flowbus task rm`: deletes finished tasks for good. */
import { FlowbusError } from '../../lib/errors.js';
import type { DeletionPage, DeletionPreview } from '../../lib/wire/task.js';
import { noteMissing } from './cluster-query.js';
import { confirm } from './confirm.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { pathOf, TASKS } from './task-events.js';
import { filterQueryOf } from './task-filters.js';
import { escapeControl } from './text.js';

export interface RemoveOptions extends ClientOptions {
  readonly all?: boolean;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
}

export const RM_EXAMPLES = `
It needs an admin right, and takes the finished tasks that "task ls" shows, with their subtasks and clean-ups. If
older tasks match too, it asks for --history. Deleted tasks cannot be restored, and their ids can run again. It
exits with 1 if a task stays, because that task, its parent or a task below it is open.

--tenant alone erases the tenant: it also deletes the values of its promises and states and, for an admin of all topics,
its named budgets. With a target, the budgets stay. With any other filter, such as --until, the values stay too.

Examples:
  flowbus task rm review-17
  flowbus task rm --label user=u-17 --history --dry-run
  flowbus task rm --capability review --until 7d
  flowbus task rm --tenant acme --history --yes
${EXIT_HELP}`;

/** The singular and the plural of what goes with a tenant's tasks. */
const OTHERS: Record<'budgets' | 'values', readonly [string, string]> = {
  budgets: ['named budget', 'named budgets'],
  values: ['value of a promise or state', 'values of promises and states'],
};

export async function removeTasks(
  name: string | undefined,
  options: RemoveOptions,
  output: Output,
): Promise<Exit> {
  const { all, dryRun, yes, json = false } = options;
  if ([name !== undefined, filterQueryOf(options).size > 0, all].filter(Boolean).length !== 1) {
    const remedy = 'name a task, or give --all, or filters such as --label and --until';
    throw new CommandError(Exit.usage, 'BAD_OPTION', 'select the tasks in exactly one way', remedy);
  }
  const client = new HttpClient(options);
  const path = name === undefined ? TASKS : pathOf(name);
  const query = filterQueryOf(options, name === undefined ? ['all', 'history'] : []);
  const report = (result: object, text: string, missing: ReadonlySet<string>): Exit => {
    output.line(json ? JSON.stringify(result) : text);
    noteMissing('tasks', missing, json, output);
    return missing.size > 0 ? Exit.failed : Exit.ok;
  };
  if (dryRun || (name === undefined && !yes)) {
    const counting = new URLSearchParams([...query, ['dryRun', 'true']]);
    const preview = await client.ask<DeletionPreview>('DELETE', path, counting);
    const { matched, alsoDeletes, countedAt, missing } = preview;
    const others = alsoDeletes?.map((kind) => OTHERS[kind][1]).join(' and ');
    if (dryRun) {
      const rest = others ? `. It would also delete the tenant's ${others}` : '';
      const text = `${counted(matched, 'task')} matched, none deleted${rest}`;
      return report({ event: 'matched', matched, alsoDeletes }, text, new Set(missing));
    }
    const deed = `delete ${counted(matched, 'task')} with all subtasks and clean-ups`;
    const isConfirmed =
      (matched === 0 && !others) ||
      (await confirm(others ? `${deed}, and the tenant's ${others}` : deed, output));
    if (!isConfirmed) return Exit.interrupted;
    if (countedAt !== undefined) query.set('endedBy', String(countedAt));
  }
  const { missing, schedules = [], refusal, ...total } = await deleteAll(client, path, query);
  const others = (['budgets', 'values'] as const).flatMap((kind) =>
    total[kind] === undefined ? [] : counted(total[kind], ...OTHERS[kind]),
  );
  const erased = new Intl.ListFormat('en-GB').format([counted(total.deleted, 'task'), ...others]);
  const exit = report({ event: 'deleted', ...total }, `${erased} deleted`, missing);
  if (schedules.length > 0)
    throw new CommandError(
      Exit.failed,
      'BAD_OPTION',
      `the tenant still has schedules, such as ${escapeControl(schedules.join(', '))}`,
      'remove each with "flowbus schedule rm", and run the command again',
    );
  if (total.kept === 0) return exit;
  const left = `${counted(total.kept, 'task is', 'tasks are')} left`;
  if (refusal !== undefined) throw new FlowbusError('FORBIDDEN', `${left}. ${refusal}`);
  throw new CommandError(
    Exit.failed,
    'TASK_OPEN',
    `${left}. A task stays while it, its parent or a task below it is open or stopped`,
    'cancel those or wait for their end, and run the command again',
  );
}

async function deleteAll(client: HttpClient, path: string, query: URLSearchParams) {
  const total = { deleted: 0, kept: 0, missing: new Set<string>() };
  let refusal: string | undefined;
  for (;;) {
    const page = await client.ask<DeletionPage>('DELETE', path, query);
    total.deleted += page.deleted;
    total.kept += page.kept;
    refusal ??= page.refusal;
    for (const name of page.missing) total.missing.add(name);
    if (page.cursor === null)
      return { ...total, refusal, budgets: page.budgets, values: page.values, schedules: page.schedules };
    query.set('cursor', page.cursor);
  }
}

function counted(count: number, noun: string, plural = `${noun}s`): string {
  return `${count} ${count === 1 ? noun : plural}`;
}
