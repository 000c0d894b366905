import { type Command, Option } from 'commander';
import { inputEncoder, withAgent } from './client.js';
import { EXIT_HELP, Exit } from './exit.js';
import { givenPayload } from './input.js';
import { addMessageOptions, type ClientOptions, type MessageOptions, parseWait } from './options.js';
import type { Output } from './output.js';
import { sendOptions } from './pub.js';
import { messageLine, showPayload } from './text.js';

interface RequestOptions extends ClientOptions, MessageOptions {
  readonly timeout: number;
}

const DEFAULT_TIMEOUT = 5000;

const EXAMPLES = `
Prints the payload of the reply; with --json the whole message.

Examples:
  flowbus request worker-7 '{"ask":"status"}'
  flowbus request worker-7 --timeout 500ms
  flowbus request worker-7 - < question.json
  flowbus request ocr-1 --file page.png --timeout 30s
${EXIT_HELP}`;

async function request(
  target: string,
  argument: string | undefined,
  options: RequestOptions,
  output: Output,
): Promise<Exit> {
  const bytes = await givenPayload(argument, options.file);
  const payload = inputEncoder(output, options)(bytes);
  return withAgent(options, output, {
    reconnect: false,
    interrupted: () => Exit.interrupted,
    run: async (agent) => {
      const reply = await agent.request(target, payload, {
        ...sendOptions(options),
        timeout: options.timeout,
      });
      output.line(options.json ? messageLine(reply) : showPayload(reply));
      return Exit.ok;
    },
  });
}

export function addRequest(program: Command, output: Output, done: (exit: Exit) => void): void {
  const command = program
    .command('request')
    .summary('ask an agent and print its reply')
    .description('Send a request to an agent and wait for its reply.')
    .argument('<agent>', 'agentId of the agent to ask')
    .argument('[payload]', 'the request; empty when absent, standard input when "-"')
    .addOption(
      new Option('--timeout <duration>', 'how long to wait for the reply')
        .argParser(parseWait)
        .default(DEFAULT_TIMEOUT, '5s'),
    );
  addMessageOptions(command)
    .addHelpText('after', EXAMPLES)
    .action(async (target: string, payload: string | undefined, _options: unknown, self: Command) => {
      done(await request(target, payload, self.optsWithGlobals<RequestOptions>(), output));
    });
}
