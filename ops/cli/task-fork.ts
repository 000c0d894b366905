/** `flowbus task fork`. */
import { previewFork, showRepeats } from '../../lib/telemetry/fork-preview.js';
import { taskPath } from '../../lib/telemetry/task-api.js';
import type { TaskRecord } from '../../lib/wire/task.js';
import { generatedId } from '../../lib/wire/task-ids.js';
import { confirm } from './confirm.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { taskApiOf } from './task-events.js';
import { escapeControl } from './text.js';

export interface ForkOptions extends ClientOptions {
  readonly before: number;
  readonly id?: string;
  readonly yes?: boolean;
}

export const FORK_EXAMPLES = `
Names the tools, steps, subtasks and model calls that the fork may repeat, and asks. Then it prints the address of
the fork. "flowbus task show" has the numbers of events.

Examples:
  flowbus task fork review-17 --before 40
  flowbus task follow "$(flowbus task fork review-17 --before 40 --id review-17b --yes)"
${EXIT_HELP}`;

export async function forkTask(name: string, options: ForkOptions, output: Output): Promise<Exit> {
  // The request may go to a second broker of --url. The id makes that a repeat.
  const { before, id = generatedId(), json, yes } = options;
  const api = taskApiOf(new HttpClient(options));
  const preview = await previewFork(api, name, before);
  const { task, repeats } = preview;
  const lines = [`flowbus: ${showRepeats(preview, before)}`, ...repeats.map((deed) => `  ${deed}`)];
  output.notice(json ? JSON.stringify({ event: 'repeats', repeats }) : lines.map(escapeControl).join('\n'));
  if (!yes && !(await confirm(`fork ${escapeControl(task.id)}`, output))) return Exit.interrupted;
  const fork = await api<{ task: TaskRecord }>('POST', taskPath(task.address, '/fork'), { before, id });
  output.line(json ? JSON.stringify(fork.task) : escapeControl(fork.task.address));
  return Exit.ok;
}
