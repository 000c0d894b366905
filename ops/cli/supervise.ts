/** `flowbus supervise` runs the workers of a capability on this machine. */
import { type Command, InvalidArgumentError, Option } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import { MAX_WORKERS } from '../../lib/telemetry/supervision.js';
import { signalled } from './client.js';
import { checkProgram } from './command-check.js';
import { EXIT_HELP, Exit } from './exit.js';
import { parseCapability, parseWait } from './options.js';
import type { Output } from './output.js';
import type { SuperviseOptions } from './supervise/supervisor.js';

const EXAMPLES = `
The broker says how many workers the waiting tasks need. A worker that dies or hangs starts again, after a wait
that grows to 30s. Each worker gets FLOWBUS_AGENT_ID and FLOWBUS_URL, and with --token-command its own FLOWBUS_TOKEN.
It must connect under that name. connect() and flowbus work do so by themselves.
If the workers share one sub, the broker needs --many-agents, and the supervisor a token of that sub.
Without --hang-after, a worker that has a job may block until the job's lease ends.
After SIGINT or SIGTERM, running tasks finish. A second signal kills the workers.

Examples:
  flowbus supervise --capability ocr --min 0 --max 8 -- node worker.js
  flowbus supervise --capability review --min 1 --max 4 --idle 10min -- python3 review.py
  flowbus supervise --capability ocr --token-command 'flowbus token $FLOWBUS_AGENT_ID --capability ocr' -- ./ocr
${EXIT_HELP}`;

function workers(least: number): (value: string) => number {
  return (value) => {
    if (/^\d+$/.test(value) && Number(value) >= least && Number(value) <= MAX_WORKERS) return Number(value);
    throw new InvalidArgumentError(`It must be a whole number from ${least} to ${MAX_WORKERS}.`);
  };
}

function duration(flag: string, description: string, seconds: number): Option {
  return new Option(`${flag} <duration>`, description)
    .argParser(parseWait)
    .default(seconds * 1000, `${seconds}s`);
}

async function supervise(words: readonly string[], command: Command, output: Output): Promise<Exit> {
  const given = command.optsWithGlobals<Omit<SuperviseOptions, 'max'> & { max?: number }>();
  const { min, max = Math.max(1, min) } = given;
  if (min > max) throw new FlowbusError('BAD_OPTION', `--min ${min} must not exceed --max ${max}`);
  if (command.parent?.getOptionValueSource('agentId') === 'cli')
    throw new FlowbusError(
      'BAD_OPTION',
      '--agent-id has no meaning for flowbus supervise, which names its workers',
    );
  checkProgram(words[0]);
  const { Supervisor } = await import('./supervise/supervisor.js');
  const waitsForLeases = command.getOptionValueSource('hangAfter') === 'default';
  const supervisor = new Supervisor(words, { ...given, max, waitsForLeases }, output);
  const signal = signalled(() => supervisor.kill());
  void signal.arrived.then(() => supervisor.end());
  await supervisor.run().finally(signal.forget);
  return Exit.ok;
}

export function addSupervise(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('supervise')
    .summary('run as many workers of a capability as its tasks need')
    .description(
      'Run workers of a capability on this machine: as many as its tasks need, and again if they fail.',
    )
    .argument('<command...>', 'the program of a worker and its arguments, after --')
    .requiredOption('--capability <name>', 'the capability that the workers serve', parseCapability)
    .option('--min <number>', 'workers that always run', workers(0), 0)
    .option('--max <number>', 'the most workers (default: --min, and at least 1)', workers(1))
    .addOption(duration('--idle', 'how long a worker stays after it was last needed', 60))
    .addOption(duration('--hang-after', 'how long a worker may be blocked or without a connection', 60))
    .addOption(duration('--grace', 'the time between SIGTERM and SIGKILL', 10))
    .option('--token-command <command>', 'a shell command that prints a token for $FLOWBUS_AGENT_ID')
    .addHelpText('after', EXAMPLES)
    .action(async (words: string[], _options: unknown, command: Command) => {
      done(await supervise(words, command, output));
    });
}
