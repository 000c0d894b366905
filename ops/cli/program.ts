/** Registers all commands, and turns their results and errors into exit codes. */
import { Command, CommanderError } from 'commander';
import { nearest } from '../../lib/config/nearest.js';
import { addAgents } from './agents.js';
import { addAttach } from './attach.js';
import { addBackup } from './backup.js';
import { addBridge } from './bridge.js';
import { addBudget } from './budget.js';
import { addCan } from './can.js';
import { addCluster } from './cluster.js';
import { addDeploy } from './deploy.js';
import { addDlq } from './dlq.js';
import { EXIT_HELP, Exit, failureLine, failureOf } from './exit.js';
import { addMailbox } from './mailbox.js';
import { addMcp } from './mcp.js';
import { addClientOptions, type ClientOptions, readToken, refuseClientOptions } from './options.js';
import type { Output } from './output.js';
import { addPub } from './pub.js';
import { addQuota } from './quota.js';
import { addRecovery } from './recovery.js';
import { addReply } from './reply.js';
import { addRequest } from './request.js';
import { addRevoke } from './revoke.js';
import { addRoute } from './route.js';
import { addSchedule } from './schedule.js';
import { addState } from './state.js';
import { addSub } from './sub.js';
import { addSupervise } from './supervise.js';
import { addTask } from './task.js';
import { addToken } from './token.js';
import { addTop } from './top.js';
import { addUsage } from './usage.js';
import { version } from './version.js';
import { addWork } from './work.js';

const EXAMPLES = `
Examples:
  flowbus start
  flowbus sub 'demo.**'
  flowbus pub demo.hello '{"hi":1}'
  flowbus <command> --help
${EXIT_HELP}`;

const HELP: ReadonlySet<string> = new Set(['commander.helpDisplayed', 'commander.version', 'commander.help']);

const HELP_EXAMPLES = `
Examples:
  flowbus help
  flowbus help pub
${EXIT_HELP}`;

/** Replaces Commander's help command, which answers an unknown name with the full help and no explanation. */
function addHelp(program: Command): void {
  program
    .command('help')
    .summary('print the help of a command')
    .description('Print the help of a command, or of flowbus.')
    .configureHelp({ showGlobalOptions: false })
    .argument('name of the command', 'which one')
    .addHelpText('after', HELP_EXAMPLES)
    .action((name: string | undefined, _options: unknown, self: Command) => {
      refuseClientOptions(self);
      if (name === undefined) program.help();
      const named = program.commands.find((command) => command.name() === name);
      if (named !== undefined) named.help();
      const guess = nearest(
        name,
        program.commands.map((command) => command.name()),
      );
      const hint = guess === undefined ? '' : `\n(Did you mean ${guess}?)`;
      program.error(`error: unknown command '${name}'${hint}`, { code: 'commander.unknownCommand' });
    });
}

/** Treats an empty variable as unset, as the broker's settings do. */
function forgetEmptyVariables(program: Command): void {
  for (const option of program.options) {
    // A path that got lost in a script must not turn encryption off.
    if (option.long === '--encryption-key-file') continue;
    if (option.envVar !== undefined && process.env[option.envVar] === '') {
      const name = option.attributeName();
      if (program.getOptionValueSource(name) === 'env') program.setOptionValue(name, undefined);
    }
  }
}

/** The file counts before FLOWBUS_TOKEN, and --token before the file. */
function takeTokenFile(program: Command): void {
  const { tokenFile } = program.opts<ClientOptions>();
  if (program.getOptionValueSource('token') === 'cli') program.setOptionValue('tokenFile', undefined);
  else if (tokenFile !== undefined) program.setOptionValue('token', readToken(tokenFile));
}

/** Builds the program. If the command line in `words` names another command, `start` gets no options. */
export async function createProgram(
  output: Output,
  done: (exit: number) => void,
  words: readonly string[] = [],
): Promise<Command> {
  const program = new Command('flowbus')
    .description('A real-time message bus for coordinating agents.')
    .version(version(), '-V, --version', 'print the version')
    .helpOption('-h, --help', 'print this help')
    .helpCommand(false)
    .configureHelp({ showGlobalOptions: true })
    // runCli prints errors, so Commander must not.
    .configureOutput({ outputError: () => {} })
    .exitOverride();
  addClientOptions(program);
  program.hook('preAction', (_, command) => {
    output.isJson = command.optsWithGlobals().json === true;
    forgetEmptyVariables(program);
    if (command.name() !== 'start' && command.parent?.name() !== 'deploy') takeTokenFile(program);
  });
  const start = program.command('start').summary('run a broker');
  addSub(program, output, done, words);
  addPub(program, output, done);
  addRequest(program, output, done);
  addReply(program, output, done);
  addTask(program, output, done);
  addSchedule(program, output, done);
  addState(program, output, done);
  addWork(program, output, done);
  addMcp(program, output, done);
  addAttach(program, output, done);
  addBridge(program, output, done);
  addSupervise(program, output, done);
  addAgents(program, output, done);
  addRoute(program, output, done);
  addTop(program, output, done);
  addCluster(program, output, done);
  addDeploy(program, output, done);
  addMailbox(program, output, done);
  addDlq(program, output, done);
  addQuota(program, output, done);
  addBudget(program, output, done);
  addUsage(program, output, done);
  addRecovery(program, output, done);
  addBackup(program, output, done);
  addToken(program, output, done);
  addCan(program, output, done);
  addRevoke(program, output, done);
  const others = ['--version', ...program.commands.map((command) => command.name())];
  if (words.includes('start') || !others.some((word) => words.includes(word))) {
    // The options of `start` need the configuration parsers, which would double any command's load time.
    const { describeStart } = await import('./start.js');
    describeStart(start, output, done);
  }
  addHelp(program);
  return program.addHelpText('after', EXAMPLES);
}

/** Runs one command line (without the names of node and the script) and returns its exit code. Never throws. */
export async function runCli(args: readonly string[], output: Output): Promise<number> {
  let exit: number = Exit.ok;
  try {
    const done = (code: number): void => {
      exit = code;
    };
    const program = await createProgram(output, done, args);
    await program.parseAsync(args, { from: 'user' });
  } catch (error) {
    if (error instanceof CommanderError && HELP.has(error.code)) {
      exit = error.exitCode === 0 ? Exit.ok : Exit.usage;
    } else {
      const failure = failureOf(error);
      output.notice(failureLine(failure, args.includes('--json')));
      exit = failure.exit;
    }
  }
  await output.end();
  return exit;
}
