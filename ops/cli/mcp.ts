/** `flowbus mcp`: its options and help. The door itself is in `ops/doors/mcp/`. */
import { type Command, Option } from 'commander';
import type { Host } from '../doors/mcp/config.js';
import type { McpOptions } from '../doors/mcp/window.js';
import { note } from './client.js';
import { EXIT_HELP, Exit } from './exit.js';
import { allowPlainOption, parseCapability, parseWait } from './options.js';
import type { Output } from './output.js';

const EXAMPLES = `
A host such as Claude Code starts this command. --config prints what to put into the host's settings.
  to submit tasks    list_agents, give_task, wait_for_task, answer_question, cancel_task
  to work for them   take_task, ask_back, finish_task
  for messages       send_message, read_messages
The agent is the token's. Otherwise it is --agent-id or the name of the folder, and a second window adds -2.
--config prints a token only if --token names it. Otherwise the host passes its FLOWBUS_TOKEN on.

Examples:
  flowbus mcp --config claude > .mcp.json
  flowbus mcp --config codex --capability review >> ~/.codex/config.toml
  flowbus mcp --config gemini --agent-id tester
${EXIT_HELP}`;

async function mcp(command: Command, output: Output): Promise<Exit> {
  const options = command.optsWithGlobals<McpOptions & { config?: Host }>();
  if (options.config === undefined) {
    const { serve } = await import('../doors/mcp/serve.js');
    await serve(options, output);
    return Exit.ok;
  }
  const { configOf } = await import('../doors/mcp/config.js');
  const { text, advice } = configOf(
    options.config,
    options,
    command.getOptionValueSourceWithGlobals('token') === 'cli',
  );
  output.line(text);
  note(output, options.json === true, 'config', { message: advice }, advice);
  return Exit.ok;
}

export function addMcp(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('mcp')
    .summary('connect a coding agent to the bus, as its MCP server')
    .description('Serve the tools of the bus over standard input and output, in the Model Context Protocol.')
    .option(
      '--capability <name>',
      'also take tasks for this capability; may be repeated',
      (name: string, before: string[] = []) => [...before, parseCapability(name)],
    )
    .option('--description <text>', 'what this agent does, for the directory')
    .option(
      '--tool-wait <duration>',
      "how long a tool waits; keep it below the host's limit (default: 30s)",
      parseWait,
    )
    .addOption(allowPlainOption())
    .addOption(
      new Option('--config <host>', "print a host's configuration, and end").choices([
        'claude',
        'codex',
        'gemini',
      ]),
    )
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, command: Command) => {
      done(await mcp(command, output));
    });
}
