/** `flowbus schedule`. It speaks HTTP, as `flowbus task` does. */
import { randomBytes } from 'node:crypto';
import { type Command, Option } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import { showRunState, showSkip, showTiming } from '../../lib/telemetry/schedules.js';
import type {
  ScheduleAnswer,
  SchedulePage,
  ScheduleRecord,
  ScheduleRun,
  Timing,
} from '../../lib/wire/schedule.js';
import { DEFAULT_LIMIT, type ListOptions, list, timeOf } from './cluster-query.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, encodingOption, fileOption, parseCount, parseEvery } from './options.js';
import type { Output } from './output.js';
import { subcommandsOf } from './subcommands.js';
import { addTaskOptions, type SubmissionOptions, submissionOf } from './submission.js';
import { queryOf } from './task-events.js';
import { columns, escapeControl } from './text.js';

type SetOptions = SubmissionOptions & Timing;
type Answer = ScheduleAnswer & { readonly schedule: ScheduleRecord };

const SCHEDULES = '/v1/schedules';
const FILTERS = ['capability', 'agent', 'owner'];
const HEAD = ['NAME', 'TO', 'OWNER', 'WHEN', 'NEXT (UTC)', 'LAST RUN', 'PROBLEM'];

const EXAMPLES = `
If several schedules have the same name, choose one with --capability, --agent or --owner.

Examples:
  flowbus schedule set nightly report '{"days":1}' --cron '0 3 * * *' --time-zone Europe/Berlin
  flowbus schedule set poll --agent mailer inbox --every 5min --deadline 4min
  flowbus schedule ls
  flowbus schedule show nightly
  flowbus schedule run nightly
${EXIT_HELP}`;

/** The commands about one existing schedule. */
const COMMANDS = [
  { name: 'show', method: 'GET', summary: 'show the next time and the last runs', lines: details },
  { name: 'pause', method: 'POST', summary: 'stop a schedule until it is resumed', lines: status },
  { name: 'resume', method: 'POST', summary: 'continue a paused schedule', lines: status },
  {
    name: 'run',
    method: 'POST',
    summary: "run a schedule now, and print the task's address",
    lines: ({ task }: Answer) => [task!.address],
  },
  {
    name: 'rm',
    method: 'DELETE',
    summary: 'remove a schedule; its tasks stay',
    lines: ({ schedule: { name, owner, to } }: Answer) => [`removed ${name} of ${owner} for ${to}`],
  },
];

function pathOf(name: string): string {
  // A URL cannot hold these as a level of its path.
  if (/^\.{0,2}$/.test(name)) throw new FlowbusError('BAD_OPTION', 'the name must not be empty, "." or ".."');
  return `${SCHEDULES}/${encodeURIComponent(name)}`;
}

function status({ schedule: { name, nextAt }, nextTimes }: Answer): string[] {
  if (nextAt === null) return [`${name} is paused`];
  const later = nextTimes?.[1] ? [`then at ${nextTimes.slice(1).map(timeOf).join(' and ')} UTC`] : [];
  return [`${name} runs next at ${timeOf(nextAt)} UTC`, ...later];
}

function row(schedule: ScheduleRecord): string[] {
  const { name, to, owner, nextAt, runs, problem } = schedule;
  const next = nextAt === null ? 'paused' : timeOf(nextAt);
  return [name, to, owner, showTiming(schedule), next, runs[0] ? showRunState(runs[0]) : '-', problem ?? ''];
}

function runRow(run: ScheduleRun): string[] {
  return [timeOf(run.dueAt), showRunState(run), run.task?.id ?? showSkip(run, timeOf)];
}

function details({ schedule }: Answer): string[] {
  const { runs, overlap, nextAt, tenant = '' } = schedule;
  const [name, to, owner, when, time, , problem] = row(schedule);
  const next = nextAt === null ? time : `${time} UTC`;
  const facts = { name, to, owner, tenant, when, overlap: overlap ? 'allowed' : '', next, problem };
  const table = columns([['DUE (UTC)', 'STATE', 'TASK OR REASON'], ...runs.map(runRow)]);
  return [
    ...columns(Object.entries(facts).filter(([, value]) => value)),
    '',
    ...(runs.length > 0 ? table : ['no runs yet']),
  ];
}

function intervalOf(value: string, output: Output): number {
  const every = parseEvery(value);
  if (!/[a-z]/i.test(value))
    output.notice(
      `flowbus: --every ${value} has no unit, so it means milliseconds: a run every ${every / 1000} s. For seconds, write ${value}s`,
    );
  return every;
}

async function set([name, ...words]: string[], options: SetOptions, output: Output): Promise<Answer> {
  const path = pathOf(name);
  // The broker checks this too, but only after the command has waited for standard input.
  if ((options.cron ?? options.every) === undefined)
    throw new FlowbusError('BAD_OPTION', "say when it runs, such as with --cron '0 3 * * *' or --every 5min");
  const { client, query, payload } = await submissionOf(words, options, output);
  for (const parameter of queryOf(options, ['cron', 'timeZone', 'every', 'overlap'])) query.set(...parameter);
  return client.ask('POST', path, query, payload);
}

function ls(options: ListOptions, output: Output): Promise<Exit> {
  const query = queryOf(options, [...FILTERS, 'name', 'tenant']);
  const itemsOf = (page: SchedulePage) => page.schedules;
  return list({ what: 'schedules', path: SCHEDULES, query, itemsOf, head: HEAD, row }, options, output);
}

function withFilters(command: Command): Command {
  return command
    .option('--capability <name>', 'only schedules for this capability')
    .option('--agent <id>', 'only schedules for this agent')
    .option('--owner <id>', 'only schedules that this agent has set');
}

export function addSchedule(program: Command, output: Output, done: (exit: Exit) => void): void {
  const schedule = program
    .command('schedule')
    .summary('run a task at set times, or manage schedules')
    .description('Let the broker submit a task by a cron pattern or at an interval.')
    .addHelpText('after', EXAMPLES);
  const add = subcommandsOf(schedule, EXAMPLES, done);
  const print = (answer: Answer, lines: typeof status, { json }: ClientOptions): Exit => {
    if (json) output.line(JSON.stringify(answer.task ?? answer.schedule));
    else for (const line of lines(answer)) output.line(escapeControl(line));
    return Exit.ok;
  };

  const setCommand = add<SetOptions>('set', 'create or replace a schedule', async (words, options) =>
    print(await set(words, options, output), status, options),
  )
    .argument('<name>', 'name of the schedule')
    .argument('[capability]', 'the capability that gets the tasks; omit it with --agent')
    .argument('[payload]', 'standard input when absent or "-"')
    .option('--cron <pattern>', "minute, hour, day, month and weekday, such as '0 3 * * *'")
    .option('--time-zone <name>', 'time zone of --cron, such as Europe/Berlin (default: UTC)')
    .addOption(
      new Option('--every <duration>', 'interval instead of --cron, 1s to a year')
        .argParser((value) => intervalOf(value, output))
        .conflicts(['cron', 'timeZone']),
    )
    .option('--overlap', 'run even while the previous run is open')
    .option('--agent <id>', 'submit the tasks to this agent, instead of a capability')
    .addOption(fileOption())
    .addOption(encodingOption());
  addTaskOptions(setCommand);
  withFilters(add<ListOptions>('ls', 'list schedules by name', (_words, options) => ls(options, output)))
    .option('--name <name>', 'only schedules with this name')
    .option('--tenant <name>', 'only schedules of this tenant')
    .option('--limit <number>', `at most this many (default: ${DEFAULT_LIMIT})`, parseCount);
  for (const { name: action, method, summary, lines } of COMMANDS)
    withFilters(
      add<ClientOptions>(`${action} <name>`, summary, async ([name], options) => {
        const path = pathOf(name) + (method === 'POST' ? `/${action}` : '');
        const query = queryOf(options, FILTERS);
        // The request may go to a second broker of --url. The id makes that a repeat.
        if (action === 'run') query.set('id', randomBytes(6).toString('hex'));
        return print(await new HttpClient(options).ask(method, path, query), lines, options);
      }),
    );
}
