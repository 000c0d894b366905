/** `flowbus task retry` and `flowbus task cancel` for all tasks that match. */
import { type BulkApi, planBulk, runBulk, showPlan, showResult } from '../../lib/telemetry/bulk.js';
import { counted } from '../../lib/telemetry/format.js';
import { type BulkAction, statesFor } from '../../lib/wire/bulk.js';
import { Encoding } from '../../lib/wire/frame.js';
import { TASK_STATES } from '../../lib/wire/task.js';
import { noteMissing } from './cluster-query.js';
import { confirm } from './confirm.js';
import { CommandError, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { BUDGET_OPTIONS } from './submission.js';
import { queryOf } from './task-events.js';
import { filterQueryOf } from './task-filters.js';
import { escapeControl } from './text.js';

export interface BulkOptions extends ClientOptions {
  readonly all?: boolean;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
  readonly state?: string;
}

const usageError = (problem: string, remedy: string) =>
  new CommandError(Exit.usage, 'BAD_OPTION', problem, remedy);

/** A forgotten filter or an unset variable must not widen the choice. */
export function checkChoice(action: BulkAction, name: string | undefined, options: BulkOptions): void {
  const filters = filterQueryOf(options, ['mine']);
  for (const [filter, value] of filters)
    if (value.trim() === '' || value.startsWith('--'))
      throw usageError(`the filter "${filter}" has no value`, 'give it one');
  if ([name !== undefined, filters.size > 0, options.all].filter(Boolean).length !== 1)
    throw usageError(
      'select the tasks in exactly one way',
      'name a task, or give --all, or filters such as --capability',
    );
  if (name !== undefined && options.dryRun)
    throw usageError('--dry-run needs filters', 'select one task with --id');
  if (name === undefined && queryOf(options, ['fresh', ...BUDGET_OPTIONS]).size > 0)
    throw usageError('--fresh and budgets apply to a single task', 'name the task');
  const states: string[] = statesFor(action, TASK_STATES);
  if (options.state?.split(',').some((state) => !states.includes(state)))
    throw usageError(`${action} does not apply to that --state`, `choose among ${states.join(', ')}`);
}

function bulkApiOf(client: HttpClient): BulkApi {
  return (action, parameters, body) => {
    const payload = body === undefined ? body : { encoding: Encoding.json, bytes: Buffer.from(body) };
    const query = queryOf(parameters, Object.keys(parameters));
    return client.ask(payload ? 'POST' : 'GET', `/v1/bulk/${action}`, query, payload);
  };
}

export async function changeAll(action: BulkAction, options: BulkOptions, output: Output): Promise<Exit> {
  const { json = false, dryRun, yes } = options;
  const api = bulkApiOf(new HttpClient(options));
  const query = filterQueryOf(options, ['mine', 'history']);
  const plan = await planBulk(api, action, { ...Object.fromEntries(query), label: query.getAll('label') });
  const targets = plan.targets.map(({ address }) => address);
  output.line(json ? JSON.stringify({ event: 'matched', ...plan, targets }) : showPlan(plan));
  noteMissing('tasks', new Set(plan.missing), json, output);
  const exit = plan.missing.length > 0 ? Exit.failed : Exit.ok;
  if (dryRun || targets.length === 0) return exit;
  if (!yes && !(await confirm(`${action} ${counted(targets.length, 'task')}`, output)))
    return Exit.interrupted;
  const result = await runBulk(api, plan, Object.fromEntries(queryOf(options, ['failedSteps', 'elsewhere'])));
  output.line(
    json ? JSON.stringify({ event: 'changed', ...result }) : escapeControl(showResult(action, result)),
  );
  return result.errors.length > 0 ? Exit.failed : exit;
}
