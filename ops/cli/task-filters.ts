/** The options by which `flowbus task ls`, `rm`, `retry` and `cancel` select tasks. */
import { type Command, InvalidArgumentError, Option } from 'commander';
import { TASK_STATES } from '../../lib/wire/task.js';
import { parseSince } from './options.js';
import { queryOf } from './task-events.js';

/** The broker checks the labels. */
export function labelOption(description: string): Option {
  return new Option('--label <name=value>', `${description}; may be repeated`).argParser(
    (label, before: string[] = []) => [...before, label],
  );
}

/** A bare number would count as milliseconds, so `rm --until 2026` would delete everything. */
function parseTime(value: string): number {
  if (/^(\d{4}-\d\d-\d\d|[\d.]+[a-z]+$)/.test(value)) return parseSince(value);
  throw new InvalidArgumentError('It must be a duration such as 2h, or a date such as 2026-01-31T12:00Z.');
}

/** Each becomes the parameter of the same name. */
const FILTERS = [
  new Option('--state <states>', `only these, with commas between them: ${TASK_STATES.join(', ')}`),
  new Option('--capability <name>', 'only tasks for this capability'),
  new Option('--agent <id>', 'only tasks for this agent'),
  new Option('--asker <id>', 'only tasks that this agent submitted'),
  new Option('--worker <id>', 'only tasks that this agent works on, or did last'),
  new Option('--conversation <name>', 'only tasks of this conversation'),
  new Option('--tenant <name>', 'only tasks of this tenant'),
  new Option('--id <id>', 'only tasks with this id'),
  new Option('--id-prefix <text>', 'only tasks whose id begins with this'),
  labelOption('only tasks with this label'),
  new Option(
    '--since <time>',
    'only tasks submitted since then: an age such as 2h, or an ISO date',
  ).argParser(parseTime),
  new Option('--until <time>', 'only tasks submitted before then').argParser(parseTime),
  new Option('--parent <address>', 'only the subtasks of this task'),
  new Option('--error <words>', 'only tasks whose error has all these words'),
  new Option('--no-subtasks', 'leave out subtasks'),
];

/** Without `names`, the command gets all filters. */
export function withFilters(command: Command, names?: readonly string[]): Command {
  for (const option of FILTERS) if (names?.includes(option.name()) ?? true) command.addOption(option);
  return command;
}

/** `others` names further options that become parameters. */
export function filterQueryOf(options: object, others: readonly string[] = []): URLSearchParams {
  const query = queryOf(options, [...FILTERS.map((option) => option.attributeName()), ...others]);
  // This default selects nothing, so it does not count as a filter.
  query.delete('subtasks', 'true');
  return query;
}
