/** `flowbus task`. It speaks HTTP, so it never replaces a running agent whose token it has. */

import { randomUUID } from 'node:crypto';
import { type Command, Option } from 'commander';
import { contextOfEvent } from '../../lib/client/encryption/encryption.js';
import { showDuration } from '../../lib/telemetry/format.js';
import { showWaiting } from '../../lib/telemetry/waits.js';
import type { TaskPage, TaskRecord } from '../../lib/wire/task.js';
import { generatedId } from '../../lib/wire/task-ids.js';
import { signalled } from './client.js';
import { DEFAULT_LIMIT, type ListOptions, list, timeOf } from './cluster-query.js';
import { checkSameInput, encrypted, encryptionOf } from './encryption.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { withoutLineEnd } from './input.js';
import {
  type ClientOptions,
  compressOption,
  encodingOption,
  fileOption,
  parseCount,
  parseValueTtl,
} from './options.js';
import type { Output } from './output.js';
import { subcommandsOf } from './subcommands.js';
import {
  addTaskOptions,
  BUDGET_OPTIONS,
  budgetOption,
  type PayloadOptions,
  payloadOf,
  type SubmissionOptions,
  submissionOf,
} from './submission.js';
import { type BulkOptions, changeAll, checkChoice } from './task-bulk.js';
import { exactNameOf, pathOf, queryOf, TASKS } from './task-events.js';
import { filterQueryOf, withFilters } from './task-filters.js';
import { TaskFollower } from './task-follow.js';
import { FORK_EXAMPLES, type ForkOptions, forkTask } from './task-fork.js';
import { RESOLVE_EXAMPLES, type ResolveOptions, resolvePromise } from './task-resolve.js';
import { type RemoveOptions, RM_EXAMPLES, removeTasks } from './task-rm.js';
import { type ShowOptions, showTask } from './task-show.js';
import { escapeControl, shellWord } from './text.js';

interface RunOptions extends SubmissionOptions {
  readonly id?: string;
  readonly after?: string;
  readonly detach?: boolean;
}

type Answer = { readonly task: TaskRecord; readonly duplicate?: true };

const HEAD = ['ID', 'STATE', 'TO', 'ASKER', 'WORKER', 'ATTEMPTS', 'ASKED (UTC)', 'TIME', 'ERROR', 'WAITS'];

const EXAMPLES = `
A task is named by its id, or by its address if several tasks have that id.

Examples:
  flowbus task run review '{"change":17}'
  flowbus task ls --state failed
  flowbus task ls --label user=u-17 --all --json > tasks.jsonl
  flowbus task show review-17
  flowbus task answer review-17 yes
  flowbus task retry --capability review --error overloaded --dry-run
  flowbus task cancel --tenant acme
${EXIT_HELP}`;

const RUN_EXAMPLES = `
Prints the text as it comes, and then the result. All other events go to standard error. On a terminal you can
answer a question. Ctrl-C cancels the task. The exit code is 0 for done, 1 for failed and 130 for cancelled.

Examples:
  flowbus task run review '{"change":17}' --id review-17 --deadline 10min
  git diff | flowbus task run review --wait-for-worker
  flowbus task run --agent worker-7 --file page.png --detach
${EXIT_HELP}`;

/** If a signal comes before `work` has ended, `onSignal` has the last word. A second signal ends the process. */
async function untilSignal(
  follower: TaskFollower,
  output: Output,
  work: Promise<Exit>,
  onSignal: () => Promise<string>,
): Promise<Exit> {
  const signal = signalled(() => {});
  try {
    const exit = await Promise.race([work, signal.arrived]).finally(() => follower.stop());
    if (exit !== null) return exit;
    output.abandon();
    const message = await onSignal();
    follower.note('interrupted', { message }, message);
    return Exit.interrupted;
  } finally {
    signal.forget();
  }
}

async function run(words: readonly string[], options: RunOptions, output: Output): Promise<Exit> {
  const { id = generatedId(), json = false } = options;
  const { client, encryption, query, payload } = await submissionOf(words, options, output);
  query.set('id', id);
  if (options.after !== undefined) query.set('after', options.after);
  const follower = new TaskFollower(client, encryption, output, json);
  const asked = follower.repeat(() => client.ask<Answer>('POST', TASKS, query, payload));
  const followed = asked.then(async ({ task, duplicate }) => {
    if (duplicate && encryption.encrypts)
      await follower.repeat(() => checkSameInput(client, encryption, task, payload));
    const { address } = task;
    if (!options.detach) {
      follower.note('asked', { id, address }, `task ${address}`);
      return follower.follow(address);
    }
    output.line(json ? JSON.stringify(task) : escapeControl(address));
    return Exit.ok;
  });
  return untilSignal(follower, output, followed, async () => {
    try {
      const { task } = await client.ask<Answer>('POST', pathOf((await asked).task.address, '/cancel'));
      return `the task is ${task.state}`;
    } catch {
      return `the task could not be cancelled, and may go on: try "flowbus task cancel ${shellWord(id)}"`;
    }
  });
}

async function follow(name: string, options: ClientOptions, output: Output): Promise<Exit> {
  const client = new HttpClient(options);
  const { address } = (await client.ask<Answer>('GET', pathOf(name))).task;
  const follower = new TaskFollower(client, await encryptionOf(options), output, options.json === true);
  const advice = `the task goes on: "flowbus task cancel ${shellWord(address)}" ends it`;
  return untilSignal(follower, output, follower.follow(address), async () => advice);
}

async function change(
  deed: 'answer' | 'note' | 'cancel' | 'retry' | 'wake',
  [name, argument]: readonly string[],
  options: PayloadOptions,
  output: Output,
): Promise<Exit> {
  const client = new HttpClient(options);
  const context = async (from: string): Promise<string> =>
    contextOfEvent(from, deed, (await client.ask<Answer>('GET', pathOf(name))).task.address);
  const payload =
    deed === 'answer' || deed === 'note'
      ? await encrypted(
          await encryptionOf(options),
          client,
          withoutLineEnd(await payloadOf(argument, options, output)),
          context,
        )
      : undefined;
  const query = queryOf(options, ['question', 'fresh', 'failedSteps', 'elsewhere', ...BUDGET_OPTIONS]);
  // The request may go to a second broker of --url. The id makes that a repeat.
  if (deed !== 'cancel') query.set('id', randomUUID());
  const { task } = await client.ask<Answer>('POST', pathOf(name, `/${deed}`), query, payload);
  output.line(options.json ? JSON.stringify(task) : `${escapeControl(task.id)} is ${task.state}`);
  return Exit.ok;
}

async function ls(given: ListOptions & { all?: boolean }, output: Output): Promise<Exit> {
  const options = given.all ? { ...given, history: true, limit: Infinity } : given;
  const row = (task: TaskRecord): string[] => [
    ...[
      task.id,
      task.suspended === undefined ? task.state : `${task.state} (suspended)`,
      task.to,
      task.asker,
      task.worker ?? '-',
      String(task.attempts),
      timeOf(task.createdAt),
    ],
    showDuration(Math.max(0, (task.endedAt ?? Date.now()) - task.createdAt)),
    task.error?.message ?? '',
    showWaiting(task, Date.now()) ?? '',
  ];
  const query = filterQueryOf(options, ['mine', 'history', 'turns']);
  const gaps = new Set<string>();
  const itemsOf = (page: TaskPage) => {
    for (const gap of page.gaps ?? []) gaps.add(gap);
    return page.tasks.map((task): TaskRecord & { exact: string } => {
      const exact = exactNameOf(task);
      // A script that passes the address on must not reach the newer task.
      return { ...task, address: task.superseded ? exact : task.address, exact };
    });
  };
  const isRecent = ['history', 'since', 'until', 'parent', 'turns'].every((name) => !query.has(name));
  const hint = isRecent ? 'Add --history to search older ones' : undefined;
  const exit = await list(
    { what: 'tasks', hint, path: TASKS, query, itemsOf, head: HEAD, row },
    options,
    output,
  );
  const note = `flowbus: some turns are gone: ${[...gaps].join(', ')}`;
  if (gaps.size > 0) output.notice(options.json ? JSON.stringify({ event: 'gaps', gaps: [...gaps] }) : note);
  return exit;
}

export function addTask(program: Command, output: Output, done: (exit: Exit) => void): void {
  const task = program
    .command('task')
    .summary('submit a task and follow it, or manage tasks')
    .description('Give work to a capability or an agent, watch it, answer its questions, and cancel it.')
    .addHelpText('after', EXAMPLES);
  const add = subcommandsOf(task, EXAMPLES, done);
  const withPayload = (command: Command): Command =>
    command
      .argument('[payload]', 'standard input when absent or "-"')
      .addOption(fileOption())
      .addOption(encodingOption())
      .addOption(compressOption('the payload'));

  const runCommand = withPayload(
    add<RunOptions>(
      'run',
      'submit a task, and print its text and result',
      (words, options) => run(words, options, output),
      RUN_EXAMPLES,
    ).argument('[capability]', 'the capability to submit it to; omit it with --agent'),
  )
    .option('--agent <id>', 'submit it to this agent, instead of a capability')
    .option('--id <id>', 'name of the task; the same id and payload find it again (default: random)')
    .option('--after <id>', 'the turn of its conversation that it follows; an empty id starts over')
    .option('--detach', 'print the address of the task, and end');
  addTaskOptions(runCommand);
  withFilters(add<ListOptions>('ls', 'list tasks, newest first', (_words, options) => ls(options, output)))
    .option('--history', 'also tasks that ended more than taskAge ago, as with --since, --until and --parent')
    .addOption(new Option('--all', 'all that match in the whole history').conflicts('limit'))
    .option('--mine', 'only your own tasks, although you are an admin')
    .option('--turns', 'only the turns of --conversation that no edit has replaced; needs its target')
    .option('--limit <number>', `at most this many (default: ${DEFAULT_LIMIT})`, parseCount);
  add<ShowOptions>('show <task>', 'show the tree, timeline, text and result of a task', ([name], options) =>
    showTask(name, options, output),
  )
    .option('--input', 'show the input even if the task is done, or the input is large')
    .option('--all', 'show every row of the tree');
  add<ClientOptions>(
    'follow <task>',
    'print a task as run does; Ctrl-C leaves it running',
    ([name], options) => follow(name, options, output),
  );
  for (const [deed, summary] of [
    ['answer', 'answer the open question of a task'],
    ['note', 'send a note to the worker of a task'],
    ['cancel', 'cancel a task and its subtasks, or all that match'],
    ['retry', 'run a failed or cancelled task again, or all that match'],
  ] as const) {
    const isBulk = deed === 'cancel' || deed === 'retry';
    const command = add<PayloadOptions & BulkOptions>(
      `${deed} ${isBulk ? '[task]' : '<task>'}`,
      summary,
      async (words, options) => {
        if (isBulk) checkChoice(deed, words[0], options);
        return isBulk && words.length === 0
          ? changeAll(deed, options, output)
          : change(deed, words, options, output);
      },
    );
    if (isBulk)
      withFilters(command)
        .option('--mine', 'only your own tasks, although you are an admin')
        .option('--history', 'also tasks that ended more than taskAge ago')
        .option('--all', `all ${deed === 'retry' ? 'failed' : 'open and stopped'} tasks`)
        .option('--dry-run', 'only count the tasks that match')
        .option('--yes', 'do not ask to confirm the count');
    else withPayload(command);
    if (deed === 'retry')
      command
        .option('--fresh', 'ignore the checkpoints and answers of a durable task')
        .option(
          '--failed-steps',
          'run all failed steps again, even if the handler has caught their errors and acted',
        )
        .option('--elsewhere', 'let another host take a sticky task whose host has no worker')
        .addOption(budgetOption('tokens'))
        .addOption(budgetOption('tasks'));
    if (deed === 'answer')
      command.option(
        '--question <number>',
        "the question's event number; optional for a task's first question",
        parseCount,
      );
  }
  add<ForkOptions>(
    'fork <task>',
    'run a task again from an event, as a new task',
    ([name], options) => forkTask(name, options, output),
    FORK_EXAMPLES,
  )
    .requiredOption('--before <number>', 'the first event that the fork does not get', parseCount)
    .option('--id <id>', 'name of the fork; the same id and --before find it again (default: random)')
    .option('--yes', 'do not ask');
  withPayload(
    add<ResolveOptions>(
      'resolve',
      'give a promise its value',
      (words, options) => resolvePromise(words, options, output),
      RESOLVE_EXAMPLES,
    )
      .argument('[capability]', 'the capability whose tasks get the value; omit it with --agent')
      .argument('[name]', 'the name of the promise'),
  )
    .option('--agent <id>', 'the tasks of this agent get it, instead of a capability')
    .option('--tenant <name>', "only this tenant's tasks get it; without it, only tasks without a tenant do")
    .option('--all-tenants', 'all tasks get it, whatever their tenant')
    .option('--ttl <duration>', 'how long the value stays, at most a year (default: 7d)', parseValueTtl)
    .option('--wait-for-worker', 'store it, even if no worker has served the target yet');
  add<PayloadOptions>(
    'wake <task>',
    'end the sleep of a suspended task, or let its wait time out',
    (words, options) => change('wake', words, options, output),
  );
  withFilters(
    add<RemoveOptions>(
      'rm [task]',
      'delete finished tasks for good',
      ([name], options) => removeTasks(name, options, output),
      RM_EXAMPLES,
    ),
  )
    .option('--history', 'also tasks that ended more than taskAge ago')
    .option('--all', 'all finished tasks of the whole history')
    .option('--dry-run', 'only count the finished tasks that match')
    .option('--yes', 'do not ask to confirm the count');
}
