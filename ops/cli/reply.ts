import { type Command, Option } from 'commander';
import type { Message } from '../../lib/client/index.js';
import type { EncodedPayload } from '../../lib/client/payload.js';
import { FlowbusError } from '../../lib/errors.js';
import { plainText } from '../../lib/wire/windows-text.js';
import { inputEncoder, note, noteDirect, noteError, refuse, withAgent } from './client.js';
import { checkCommand, shellCommand } from './command-check.js';
import { Executions } from './execution.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { type EncodingChoice, encodeInput, givenPayload } from './input.js';
import {
  type ClientOptions,
  compressOption,
  encodingOption,
  fileOption,
  parseCount,
  parseWait,
} from './options.js';
import type { Output } from './output.js';
import { printMessage } from './sub.js';
import { noSecrets } from './variables.js';

interface ReplyOptions extends ClientOptions {
  readonly encoding: EncodingChoice;
  readonly file?: string;
  readonly compress?: boolean;
  readonly count?: number;
  readonly exec?: string;
  readonly concurrency: number;
  readonly timeout: number;
}

/** Equals the default timeout of `request`. */
const DEFAULT_TIMEOUT = 5000;
const DEFAULT_CONCURRENCY = 4;

const EXAMPLES = `
Prints the topic, sender and payload of each request, or an object with --json. "answering" on standard error
means that requests can arrive.

The command of --exec reads a request on standard input, and its output is the reply. A final line break is
removed, unless --encoding is bytes. If the command fails or takes too long, the requester gets an error.
The command is stopped when its requester gives up.

Examples:
  flowbus reply pong --agent-id echo
  flowbus reply --exec 'tr a-z A-Z' --agent-id upper
  flowbus reply --exec ./answer.py --agent-id worker-7 --concurrency 8 --timeout 30s
${EXIT_HELP}`;

/** `maxMessage` is the broker's. */
type Answer = (message: Message, maxMessage: number) => Promise<EncodedPayload>;

function withoutLineBreak(bytes: Uint8Array): Uint8Array {
  let end = bytes.length;
  if (bytes[end - 1] === 0x0a) end -= bytes[end - 2] === 0x0d ? 2 : 1;
  return bytes.subarray(0, end);
}

async function constant(
  argument: string | undefined,
  options: ReplyOptions,
  output: Output,
): Promise<Answer> {
  const bytes = await givenPayload(argument, options.file);
  const payload = inputEncoder(output, options)(bytes);
  return () => Promise.resolve(payload);
}

/** Turns the output of a command into the payload of a reply. */
export function replyOf(printed: Uint8Array, encoding: EncodingChoice): EncodedPayload {
  return encodeInput(encoding === 'bytes' ? printed : withoutLineBreak(plainText(printed)), encoding);
}

function executed(executions: Executions, { encoding, timeout }: ReplyOptions): Answer {
  return async ({ payload, signal }, maxOutput) => {
    const env = noSecrets();
    const { output, reason } = await executions.run({ input: payload, env, maxOutput, signal, timeout });
    if (reason === '') return replyOf(output, encoding);
    throw new CommandError(
      Exit.failed,
      'HANDLER_FAILED',
      reason,
      'Fix the command. The requester got this error too.',
    );
  };
}

async function serve(answer: Answer, options: ReplyOptions, output: Output): Promise<Exit> {
  const { count, concurrency, compress, json = false } = options;
  return withAgent(options, output, {
    reconnect: true,
    // Further requests wait in the SDK, which stops reading when too many pile up.
    maxInFlight: concurrency,
    interrupted: () => (count === undefined ? Exit.ok : Exit.interrupted),
    run: async (agent) => {
      let taken = 0;
      let done = 0;
      let failed = 0;
      const { promise: complete, resolve: finish } = Promise.withResolvers<void>();
      agent.on('error', (error) => {
        failed++;
        noteError(output, json, error.code === 'HANDLER_FAILED' ? (error.cause ?? error) : error);
      });
      const unasked = noteDirect(
        output,
        json,
        agent,
        'that is not a request: "flowbus sub --direct" prints it',
      );
      agent.on('message', async (message) => {
        if (message.replyTo === null) {
          unasked(message);
          return undefined;
        }
        if (taken === count) {
          refuse(message, `${agent.agentId} has answered as many requests as it should`);
          return undefined;
        }
        printMessage(output, json, message);
        taken++;
        try {
          const payload = await answer(message, agent.maxMessage);
          if (!compress) return payload;
          message.reply(payload, { compress });
          return undefined;
        } finally {
          done++;
          if (done === count) finish();
        }
      });
      const { agentId } = agent;
      note(output, json, 'answering', { agentId }, `answering as ${agentId}`);
      await complete;
      await agent.drain();
      return failed === 0 ? Exit.ok : Exit.failed;
    },
  });
}

async function reply(argument: string | undefined, options: ReplyOptions, output: Output): Promise<Exit> {
  const { exec } = options;
  if (exec === undefined) return serve(await constant(argument, options, output), options, output);
  if (argument !== undefined || options.file !== undefined) {
    throw new FlowbusError('BAD_OPTION', 'a payload and --exec exclude each other');
  }
  const command = shellCommand([exec]);
  checkCommand(command);
  const executions = new Executions(command);
  try {
    return await serve(executed(executions, options), options, output);
  } finally {
    executions.kill();
  }
}

export function addReply(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('reply')
    .summary('answer the requests to an agent')
    .description(
      'Connect as an agent (--agent-id) and answer every request, with a payload or the output of a command.',
    )
    .argument('[payload]', 'the answer; empty when absent, standard input when "-"')
    .option('--exec <command>', 'answer with the output of this shell command')
    .addOption(
      new Option('--concurrency <number>', 'commands that may run at a time')
        .argParser(parseCount)
        .default(DEFAULT_CONCURRENCY),
    )
    .addOption(
      new Option('--timeout <duration>', 'how long a command may take')
        .argParser(parseWait)
        .default(DEFAULT_TIMEOUT, '5s'),
    )
    .addOption(new Option('-n, --count <number>', 'end after this many requests').argParser(parseCount))
    .addOption(fileOption())
    .addOption(encodingOption())
    .addOption(compressOption('each reply'))
    .addHelpText('after', EXAMPLES)
    .action(async (payload: string | undefined, _options: unknown, command: Command) => {
      done(await reply(payload, command.optsWithGlobals<ReplyOptions>(), output));
    });
}
