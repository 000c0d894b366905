/** `flowbus attach` makes a coding agent or an A2A agent a worker. Its code is in `doors/attach/`. */

import { type Command, InvalidArgumentError, Option } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import { agentIdProblem } from '../../lib/topics/topic.js';
import type { AttachOptions } from '../doors/attach/worker.js';
import { EXIT_HELP, type Exit } from './exit.js';
import { allowPlainOption, hostWaitOption, parseCapability, parseCount, parseWait } from './options.js';
import type { Output } from './output.js';
import { TOOL_KINDS } from './tool-kinds.js';

const EXAMPLES = `
The program must speak the Agent Client Protocol on its standard input and output. It works in this folder, and
whoever may submit tasks can read the folder through it. Each task is one turn, whose text is streamed.
The result is { text, worker, refused }. Tasks of one asker and conversation share a session, and stay with the
agentId in "worker". Without a token or --agent-id, that is <capability>-<name of the folder>.

A request for permission is refused, unless --allow names its kind. With --ask, that agent gets the request as a
task, and only the result "yes" within five minutes allows it. The kinds are:
  ${TOOL_KINDS.join(', ')}
Unless --allow names them all, each session is put into a mode in which the program asks for permission.
After SIGINT or SIGTERM, running turns finish. A second signal ends them immediately.

With --a2a, an agent that speaks A2A 1.0 or 0.3 does the work, and its artifacts are the result. Its text, questions
and files pass. While it is away, tasks are postponed. Its credential comes from --a2a-token-file or A2A_TOKEN.

Examples:
  flowbus attach review -- gemini --acp
  flowbus attach fix --allow edit --ask ana -- claude-agent-acp
  flowbus attach translate --a2a https://agents.example.com/translator --concurrency 4

This makes you the agent ana. Each request has its own number, so a late answer cannot allow the next one:
  flowbus work decide --direct --agent-id ana --exec 'cat >&2; echo "Type $$ for yes, or type no." >&2
    grep -x -m 1 -e $$ -e no '"$(tty)"' | sed s/$$/yes/'
${EXIT_HELP}`;

function parseKinds(value: string, before: readonly string[] = []): string[] {
  const kinds = value.split(',').map((kind) => kind.trim());
  if (kinds.every((kind) => TOOL_KINDS.includes(kind))) return [...before, ...kinds];
  throw new InvalidArgumentError(`The kinds are ${TOOL_KINDS.join(', ')}.`);
}

function parseAgentId(value: string): string {
  const problem = agentIdProblem(value);
  if (problem !== null) throw new InvalidArgumentError(`${problem}.`);
  return value;
}

function parseUrl(value: string): URL {
  const url = URL.canParse(value) ? new URL(value) : null;
  if (url !== null && /^https?:$/.test(url.protocol) && url.username + url.password === '') return url;
  throw new InvalidArgumentError('It must be an http:// or https:// URL without a user or password.');
}

function parseHeaderName(value: string): string {
  if (/^[\w-]+$/.test(value)) return value;
  throw new InvalidArgumentError('It must be the name of a header, such as X-API-Key.');
}

export function addAttach(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('attach')
    .summary('make a coding agent or an A2A agent a worker')
    .description(
      'Serve the tasks of a capability with a coding agent, such as Gemini CLI, or with an A2A agent.',
    )
    .argument('<capability>', 'the capability to serve', parseCapability)
    .argument('[command...]', 'the program and its arguments, after --')
    .option('--allow <kinds>', 'kinds of tools that need no permission, such as edit,execute', parseKinds)
    .option('--ask <agentId>', 'who decides about other requests for permission', parseAgentId)
    .option(
      '--concurrency <number>',
      'tasks at a time; with --a2a, the agentId has as many again (default: 1)',
      parseCount,
    )
    .option('--timeout <duration>', 'how long a task may take, up to 24h (default: 1h)', parseWait)
    .addOption(hostWaitOption('this worker has been away'))
    .option('--description <text>', 'what the agent does, for the directory')
    .addOption(allowPlainOption())
    .addOption(
      new Option('--a2a <url>', 'the URL of an A2A agent or of its card, in place of a program')
        .argParser(parseUrl)
        .conflicts(['allow', 'ask']),
    )
    .option('--a2a-token-file <path>', 'a file with the bearer token for that agent, read for each call')
    .option(
      '--a2a-header <name>',
      'send the token in this header instead, such as X-API-Key',
      parseHeaderName,
    )
    .addHelpText('after', EXAMPLES)
    .exitOverride((error) => {
      // Without `--`, the program's options look like ours. Commander's own guess at a misspelt one goes first.
      if (error.code === 'commander.unknownOption')
        error.message += '\n(put -- before the program, as in "attach review -- gemini --acp", or)';
      throw error;
    })
    .action(async (capability: string, words: string[], _options: unknown, command: Command) => {
      const options = command.optsWithGlobals<AttachOptions>();
      const { a2a, a2aTokenFile, a2aHeader } = options;
      const hasA2aOption = (a2a ?? a2aTokenFile ?? a2aHeader) !== undefined;
      // Without a capability, the program is taken for it, and its first option for the program.
      const isValid = words.length > 0 ? !hasA2aOption && !words[0].startsWith('-') : a2a !== undefined;
      if (!isValid)
        throw new FlowbusError(
          'BAD_OPTION',
          'attach needs a capability, and then either a program after --, or --a2a with its options',
        );
      const { attach } = await import('../doors/attach/worker.js');
      if (a2a !== undefined) {
        const { RemoteAgent } = await import('../doors/attach/a2a.js');
        return done(
          await attach(capability, options, output, (worker) => new RemoteAgent(a2a, options, worker)),
        );
      }
      const { CodingAgent } = await import('../doors/attach/coding-agent.js');
      done(await attach(capability, options, output, (worker) => new CodingAgent(words, options, worker)));
    });
}
