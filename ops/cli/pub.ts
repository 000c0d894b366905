import { type Command, Option } from 'commander';
import type { Agent, AssuredOptions, Retry, SendOptions, Stored } from '../../lib/client/index.js';
import { FlowbusError } from '../../lib/errors.js';
import { sleep } from '../../lib/repeating.js';
import { capabilityAddress } from '../../lib/topics/topic.js';
import { generatedId } from '../../lib/wire/task-ids.js';
import { inputEncoder, note, noteError, withAgent } from './client.js';
import { CommandError, EXIT_HELP, Exit, failureOf } from './exit.js';
import { readLines, readPayloadFile, readWhole } from './input.js';
import {
  addMessageOptions,
  type ClientOptions,
  type MessageOptions,
  parseCapability,
  parseCount,
  parseDelay,
  parseWait,
} from './options.js';
import type { Output } from './output.js';

interface PubOptions extends ClientOptions, MessageOptions {
  readonly lines?: boolean;
  readonly whole?: boolean;
  readonly assured?: boolean;
  readonly capability?: string;
  readonly delay?: number;
  readonly maxAttempts?: number;
  readonly retryBase?: number;
  readonly retryCap?: number;
  readonly retain?: boolean;
}

/** Milliseconds between two attempts to store a message. */
const RETRY = 500;

const EXAMPLES = `
Ends when the broker has taken the message. By default nothing is stored, and only current subscribers get it.
With --assured, every matching mailbox stores the message. If none matches, the error is NO_MAILBOX.

Examples:
  flowbus pub demo.hello '{"hi":1}'
  flowbus pub agent.worker-7.job.assign 'do it' --priority high --ttl 500ms
  flowbus pub page.new '{"page":4}' --assured          for a group, see sub --group
  flowbus pub _agent.worker-7 'do it' --assured        for the mailbox of an agent
  flowbus pub --capability ocr '{"page":4}' --assured  for one agent with that capability, see sub --capability
  flowbus pub page.check '{"page":4}' --assured --delay 5min  not before five minutes have passed
  flowbus pub robots.r1.state 'docked' --retain        later subscribers get it immediately
  tail -f app.log | flowbus pub logs.app              one message for each line
  flowbus pub reports.new --file report.pdf           a file, up to the broker's maxMessage
  git diff | flowbus pub diffs --whole --compress     all input as one message, compressed
${EXIT_HELP}`;

export function sendOptions(options: MessageOptions): SendOptions {
  const { priority, ttl, key, header, compress } = options;
  return {
    ...(priority !== undefined && { priority }),
    ...(ttl !== undefined && { ttl }),
    ...(key !== undefined && { key }),
    ...(header !== undefined && { headers: header }),
    ...(compress && { compress }),
  };
}

function retryOptions({ assured, maxAttempts, retryBase: base, retryCap: cap }: PubOptions): {
  retry?: Retry;
} {
  if (maxAttempts === undefined && base === undefined && cap === undefined) return {};
  if (!assured)
    throw new FlowbusError('BAD_OPTION', '--max-attempts, --retry-base and --retry-cap go with --assured');
  return { retry: { maxAttempts, base, cap } };
}

async function* payloads(
  given: Uint8Array | null,
  { whole, encoding }: PubOptions,
  most: number,
): AsyncGenerator<Uint8Array> {
  if (given !== null) yield given;
  else if (whole) yield await readWhole(process.stdin, most);
  else yield* readLines(process.stdin, encoding, most);
}

/** Resolves when the agent is connected, or has given up. */
async function connection(agent: Agent): Promise<void> {
  if (agent.connected) return;
  await new Promise<void>((resolve) => {
    agent.once('reconnect', () => resolve());
    agent.once('disconnect', () => resolve());
  });
}

/**
 * Stores a message from standard input, which cannot be read again. Retries after an outage and while a
 * mailbox is full. Every attempt uses the same id, so no mailbox stores the message twice.
 */
async function storePatiently(
  store: (messageId: string) => Promise<Stored>,
  agent: Agent,
  mayHaveMailbox: boolean,
  onRefused: (error: FlowbusError) => void,
): Promise<Stored> {
  const messageId = generatedId();
  for (let refused = ''; ;) {
    try {
      return await store(messageId);
    } catch (error) {
      if (!(error instanceof FlowbusError) || !error.retriable) throw error;
      if (error.code === 'NO_MAILBOX' && !mayHaveMailbox) throw error;
      // A lost connection already has its own notice.
      if (agent.connected && error.code !== refused) onRefused(error);
      refused = error.code;
    }
    await sleep(RETRY);
    await connection(agent);
  }
}

/** Replaces the bus's remedies, which mention SDK options and message ids that the user cannot set here. */
function withRemedy(error: unknown): unknown {
  if (!(error instanceof FlowbusError) || !error.retriable) return error;
  const { exit, code, what } = failureOf(error);
  const remedy =
    code === 'NO_MAILBOX'
      ? 'Create one first with "flowbus sub" and --group, --capability or --mailbox.'
      : 'Pass the payload on standard input, with --whole. It is then retried until it is stored, and stored once.';
  const room =
    ' To make room, start consumers, purge dead letters with "flowbus dlq", or remove unused groups.';
  return new CommandError(exit, code, what, code === 'MAILBOX_FULL' ? remedy + room : remedy);
}

/** Resolves when the broker has read every message, and has reported any refusals. */
async function settle(agent: Agent): Promise<void> {
  await agent.drain();
  // Any query works as a barrier, because the broker answers in order.
  await agent.agents({ id: agent.agentId, limit: 1 });
}

/** Returns the destination and the payload. With --capability there is no topic argument. */
function parsed(args: readonly string[], capability: string | undefined): [string, string | undefined] {
  if (capability === undefined) {
    if (args.length === 0)
      throw new CommandError(Exit.usage, 'BAD_OPTION', "missing required argument 'topic'", 'see --help');
    return [args[0], args[1]];
  }
  if (args.length > 1)
    throw new FlowbusError('BAD_OPTION', '--capability takes the place of the topic: give a payload alone');
  return [capabilityAddress(capability), args[0]];
}

async function pub(args: readonly string[], options: PubOptions, output: Output): Promise<Exit> {
  const { capability, file } = options;
  const [topic, argument] = parsed(args, capability);
  if (options.lines && options.whole) {
    throw new FlowbusError('BAD_OPTION', '--lines and --whole exclude each other');
  }
  const written = argument === undefined || argument === '-' ? null : Buffer.from(argument, 'utf8');
  const given = file === undefined ? written : await readPayloadFile(file, argument);
  const single = given !== null;
  if (single && (options.lines || options.whole)) {
    throw new FlowbusError(
      'BAD_OPTION',
      '--lines and --whole are for standard input, but there is a payload',
    );
  }
  const json = options.json === true;
  return withAgent(options, output, {
    // Standard input may go on for days.
    reconnect: !single,
    interrupted: () => Exit.interrupted,
    run: async (agent) => {
      if (!single && process.stdin.isTTY) {
        const each = options.whole ? 'all of it is one message' : 'each line is a message';
        note(output, json, 'reading', { topic }, `reading standard input: ${each}, Ctrl-D ends it`);
      }
      let refused = 0;
      let exit: Exit = Exit.ok;
      const onError = (error: FlowbusError): void => {
        // The first refusal sets the exit code. Later ones usually have the same cause.
        if (refused === 0) exit = failureOf(error).exit;
        refused++;
        noteError(output, json, error);
      };
      agent.on('error', onError);
      const { delay } = options;
      const retained = options.retain === true ? { retain: true } : {};
      const send: AssuredOptions = {
        ...sendOptions(options),
        ...retryOptions(options),
        ...(delay !== undefined && { delay }),
        ...retained,
      };
      const encode = inputEncoder(output, options);
      let published = 0;
      let stored = 0;
      try {
        for await (const bytes of payloads(given, options, agent.maxMessage)) {
          const payload = encode(bytes);
          published++;
          if (options.assured) {
            const store = (messageId?: string): Promise<Stored> =>
              agent.publish(topic, payload, { ...send, messageId, assured: true });
            const onRefused = ({ code, message }: FlowbusError): void =>
              note(output, json, 'waiting', { code }, `not stored yet (${code}), trying again: ${message}`);
            const done = single ? store() : storePatiently(store, agent, stored > 0, onRefused);
            stored += (await done).stored;
            continue;
          }
          const goesOn =
            capability === undefined
              ? agent.publish(topic, payload, { ...send, assured: false })
              : agent.sendTo({ capability }, payload, { ...send, assured: false });
          if (!goesOn) await agent.drained();
        }
      } catch (error) {
        if (!options.assured) throw error;
        // A refusal that comes after the timeout is about the same message.
        agent.off('error', onError);
        throw withRemedy(error);
      } finally {
        await settle(agent);
      }
      if (json) {
        const report = { event: 'published', topic, messages: published, refused };
        output.line(JSON.stringify(options.assured ? { ...report, stored } : report));
      }
      return exit;
    },
  });
}

export function addPub(program: Command, output: Output, done: (exit: Exit) => void): void {
  const command = program
    .command('pub')
    .summary('publish messages on a topic')
    .description('Publish a payload, or standard input, on a topic.')
    .argument('[topic]', 'topic to publish on; omit it with --capability')
    .argument('[payload]', 'the message; standard input when absent or "-"')
    .option('--lines', 'each line of standard input is a message (default)')
    .option('--whole', 'all of standard input is one message')
    .addOption(
      new Option(
        '--capability <name>',
        'send to one agent with this capability, instead of to a topic',
      ).argParser(parseCapability),
    )
    .option(
      '--retain',
      'keep the message as the last value of the topic, for later subscribers; "" clears it',
    )
    .option('--assured', 'wait until all matching mailboxes have stored each message before sending the next')
    .addOption(
      new Option('--delay <duration>', 'with --assured: deliver only after this time, 1ms to 7d').argParser(
        parseDelay,
      ),
    )
    .addOption(
      new Option(
        '--max-attempts <number>',
        "with --assured: attempts before the message becomes a dead letter (default: the mailbox's)",
      ).argParser(parseCount),
    )
    .addOption(
      new Option(
        '--retry-base <duration>',
        'with --assured: delay before the first retry; doubles each time',
      ).argParser(parseWait),
    )
    .addOption(
      new Option('--retry-cap <duration>', 'with --assured: longest delay before a retry').argParser(
        parseWait,
      ),
    );
  addMessageOptions(command)
    .addHelpText('after', EXAMPLES)
    .action(async (_topic: unknown, _payload: unknown, _options: unknown, self: Command) => {
      done(await pub(self.args, self.optsWithGlobals<PubOptions>(), output));
    });
}
