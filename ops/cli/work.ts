/** `flowbus work` serves the tasks of a capability with a shell command. */
import { readFileSync } from 'node:fs';
import { type Command, InvalidArgumentError, Option } from 'commander';
import type { Agent } from '../../lib/client/index.js';
import type { EncodedPayload } from '../../lib/client/payload.js';
import type { RunningTask } from '../../lib/client/tasks/running-task.js';
import type { Tuned } from '../../lib/client/tasks/tuner.js';
import { describe, FlowbusError } from '../../lib/errors.js';
import { textOfFile } from '../../lib/wire/text.js';
import { connectAgent, withAgent } from './client.js';
import { checkCommand, type ShellCommand, shellCommand, whyBroken } from './command-check.js';
import { type Ended, Executions, REJECTED } from './execution.js';
import { EXIT_HELP, Exit } from './exit.js';
import type { EncodingChoice } from './input.js';
import {
  allowPlainOption,
  type ClientOptions,
  compressOption,
  encodingOption,
  hostWaitOption,
  parseCapability,
  parseWait,
} from './options.js';
import type { Output } from './output.js';
import { replyOf } from './reply.js';
import { TaskWorker, withoutStack } from './task-worker.js';
import { asVariables, busVariables, unbufferedOutput } from './variables.js';

interface WorkOptions extends ClientOptions {
  readonly exec: string;
  readonly direct?: boolean;
  readonly concurrency?: number | { min: number; max: number };
  readonly timeout?: number;
  readonly sticky?: boolean;
  readonly host?: string;
  readonly hostWait?: number;
  readonly later: number;
  readonly description?: string;
  readonly input?: string;
  readonly encoding: EncodingChoice;
  readonly compress?: boolean;
  readonly allowPlain?: boolean;
}

/** The exit code that postpones a task (EX_TEMPFAIL in sysexits.h). */
const LATER = 75;
const DEFAULT_LATER = 10_000;

const WHY_TUNED: Record<Tuned['reason'], string> = {
  'more-done': 'more tasks get done',
  slower: 'more only make each task slower',
  'put-off': 'tasks are postponed',
  failing: 'tasks time out',
};

const EXAMPLES = `
The command reads the payload on standard input. Its variables are FLOWBUS_TASK_ID, FLOWBUS_TASK_ADDRESS,
FLOWBUS_IDEMPOTENCY_KEY, FLOWBUS_FROM (the asker), FLOWBUS_ATTEMPT (from 1), FLOWBUS_CONVERSATION, FLOWBUS_TENANT,
FLOWBUS_LABELS (JSON), and FLOWBUS_HEADER_X_SIZE for a header x-size. Its output becomes the task's text as it comes.
  exit code 0    the task is done, and the output is its result; beyond the broker's maxMessage the task fails
  exit code ${LATER}   the task comes again after --later, which does not count as an attempt
  exit code ${REJECTED}   the task fails, even if its asker wants retries
  any other      the task fails with the end of standard error
A cancel, the deadline or --timeout ends the command with all its processes.
After SIGINT or SIGTERM, running commands finish. A second signal ends them immediately. If a service manager
signals the commands too, their tasks come again.

Examples:
  flowbus work upper --exec 'tr a-z A-Z'
  flowbus work review --exec ./review.sh --concurrency 4 --timeout 10min
  flowbus work review --exec ./review.sh --concurrency 1-16
  flowbus work review --exec ./review.sh --description 'Reviews a change.' --input change.schema.json
${EXIT_HELP}`;

class ShellWorker {
  readonly #command: ShellCommand;
  readonly #executions: Executions;
  readonly #options: WorkOptions;
  readonly #output: Output;
  readonly #worker: TaskWorker;

  /** Throws a CommandError when the command cannot run. */
  constructor(options: WorkOptions, output: Output) {
    this.#command = shellCommand([options.exec]);
    checkCommand(this.#command);
    this.#executions = new Executions(this.#command);
    this.#options = options;
    this.#output = output;
    this.#worker = new TaskWorker(output, options.json === true, 'command');
  }

  /** Serves tasks until the command cannot run any more. */
  serve(agent: Agent, capability: string, input: object | undefined): Promise<never> {
    const { direct, concurrency, timeout, description, compress, allowPlain, sticky, hostWait } =
      this.#options;
    const onTuned = (change: Tuned): void =>
      this.#worker.note(
        'tuned',
        change,
        `concurrency ${change.to}, was ${change.from}: ${WHY_TUNED[change.reason]}`,
      );
    const service = {
      capability,
      direct,
      concurrency,
      onTuned,
      timeout,
      description,
      input,
      compress,
      allowPlain,
      sticky,
      hostWait,
    };
    return this.#worker.serve(agent, service, (task) => this.#take(task, agent.maxMessage));
  }

  drain(agent: Agent): Promise<void> {
    return this.#worker.drain(agent);
  }

  kill(): void {
    this.#executions.kill();
  }

  async #take(task: RunningTask, maxMessage: number): Promise<EncodedPayload | undefined> {
    const { id, from, attempt, signal } = task;
    const ended = await this.#run(task, maxMessage);
    const { code, reason } = ended;
    const report = (event: string, what: string): void =>
      this.#worker.note(event, { id, from, attempt, code, reason }, `task ${id} from ${from}: ${what}`);
    if (signal.aborted) {
      report('stopped', `the command was stopped: ${describe(signal.reason)}`);
      return undefined;
    }
    // A retry would repeat a command that has succeeded.
    if (code === 0 && ended.isTooLong) {
      const problem = `the command succeeded, but its output exceeds the ${maxMessage} bytes of a result; write it to a file, or raise maxMessage`;
      report('failed', problem);
      return task.fail(withoutStack(problem));
    }
    if (code === 0) {
      report('done', 'done');
      return replyOf(ended.output, this.#options.encoding);
    }
    const error = whyBroken(this.#command, code);
    const isBroken = error !== null;
    if (isBroken) this.#worker.giveUp(error);
    const isPutOff = code === LATER || ended.wasAborted;
    if (isBroken || isPutOff || (await this.#worker.wasServiceStop(code))) {
      report('later', `${reason}; it comes again`);
      return task.later(isPutOff ? this.#options.later : 0);
    }
    report('failed', reason);
    if (code === REJECTED) return task.fail(withoutStack(reason));
    throw withoutStack(reason);
  }

  async #run(task: RunningTask, maxOutput: number): Promise<Ended> {
    const variables = asVariables(task.headers, {
      TASK_ID: task.id,
      TASK_ADDRESS: task.address,
      IDEMPOTENCY_KEY: task.idempotencyKey,
      FROM: task.from,
      ATTEMPT: `${task.attempt}`,
      CONVERSATION: task.conversation,
      TENANT: task.tenant,
      LABELS: JSON.stringify(task.labels),
    });
    // A chunk may end in the middle of a character.
    const decoder = new TextDecoder();
    // As text, an image or an archive would only be garbled. It becomes the result alone.
    let isBinary = false;
    const ended = await this.#executions.run({
      input: task.payload,
      env: { ...busVariables(this.#options), ...variables, ...unbufferedOutput() },
      maxOutput,
      onOutput: (chunk) => {
        isBinary ||= chunk.includes(0);
        return task.write(isBinary ? '' : decoder.decode(chunk, { stream: true }));
      },
      onError: (text, taken) => this.#output.passOn(text, taken),
      signal: task.signal,
    });
    void task.write(decoder.decode());
    return ended;
  }
}

function parseConcurrency(value: string): WorkOptions['concurrency'] {
  const [, least, most] = /^(\d{1,15})(?:-(\d{1,15}))?$/.exec(value) ?? [];
  const [min, max] = [Number(least), Number(most ?? least)];
  if (min >= 1 && max >= min) return most === undefined ? min : { min, max };
  throw new InvalidArgumentError('It must be a whole number of at least 1, or a rising range such as 1-16.');
}

/** Throws BAD_OPTION. */
function schemaIn(file: string): object {
  let problem = 'it holds no object';
  try {
    const schema: unknown = JSON.parse(textOfFile(readFileSync(file)));
    if (typeof schema === 'object' && schema !== null && !Array.isArray(schema)) return schema;
  } catch (error) {
    problem = (error as NodeJS.ErrnoException).code === 'ENOENT' ? 'there is no such file' : describe(error);
  }
  throw new FlowbusError('BAD_OPTION', `--input ${JSON.stringify(file)} must be a JSON Schema: ${problem}`);
}

function work(capability: string, options: WorkOptions, output: Output): Promise<Exit> {
  const input = options.input === undefined ? undefined : schemaIn(options.input);
  const worker = new ShellWorker(options, output);
  const ended = withAgent(options, output, {
    reconnect: true,
    connect: (settings) => connectAgent(options, { ...settings, host: options.host }),
    interrupted: (agent) => worker.drain(agent).then(() => Exit.ok),
    killed: () => worker.kill(),
    run: (agent) => worker.serve(agent, capability, input),
  });
  // If the agent ends for good, other workers get its tasks. So its commands must not keep running.
  return ended.finally(() => worker.kill());
}

export function addWork(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('work')
    .summary('serve the tasks of a capability with a shell command')
    .description('Claim a capability, and run a shell command for each of its tasks.')
    .argument('<capability>', 'the capability to serve', parseCapability)
    .requiredOption('--exec <command>', 'the shell command to run for each task')
    .option('--direct', 'also serve the tasks that are addressed to this agentId')
    .option(
      '--concurrency <number>',
      'commands that run at a time, or a range to tune in, like 1-16 (default: 1)',
      parseConcurrency,
    )
    .option('--timeout <duration>', 'how long a command may take, up to 24h (default: 1h)', parseWait)
    .addOption(
      new Option('--later <duration>', `how long exit code ${LATER} postpones a task`)
        .argParser(parseWait)
        .default(DEFAULT_LATER, '10s'),
    )
    .option('--sticky', 'keep each task, its subtasks and its conversation on this host')
    .addOption(
      new Option('--host <name>', "the host for --sticky (default: the machine's name)").implies({
        sticky: true,
      }),
    )
    .addOption(hostWaitOption('its host has had no worker'))
    .option('--description <text>', 'what the command does, for the directory')
    .option('--input <file>', 'a JSON Schema of the payload, for the directory')
    .addOption(encodingOption())
    .addOption(compressOption('each result'))
    .addOption(allowPlainOption())
    .addHelpText('after', EXAMPLES)
    .action(async (capability: string, _options: unknown, command: Command) => {
      done(await work(capability, command.optsWithGlobals<WorkOptions>(), output));
    });
}
