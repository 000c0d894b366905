import { type Command, Option } from 'commander';
import type { Agent, Message, SubscribeOptions } from '../../lib/client/index.js';
import { FlowbusError } from '../../lib/errors.js';
import { isSubscribable } from '../../lib/topics/events.js';
import { patternProblem } from '../../lib/topics/topic.js';
import { DEFAULT_PREFETCH } from '../../lib/wire/control.js';
import { note, noteDirect, noteError, refuse, withAgent } from './client.js';
import { shellCommand } from './command-check.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { agentIdOf, type ClientOptions, parseCapability, parseCount, parseWait } from './options.js';
import type { Output } from './output.js';
import { CommandWorker } from './sub-exec.js';
import { escapeControl, messageLine, showPayload } from './text.js';
import { isRunning, nameOfToken, watch } from './watch.js';

interface SubOptions extends ClientOptions {
  readonly direct?: boolean;
  readonly mailbox?: boolean;
  readonly group?: string;
  readonly capability?: string;
  readonly count?: number;
  readonly timeout?: number;
  readonly replay?: number;
  readonly since?: number;
  readonly all?: boolean;
  readonly exec?: readonly string[];
  readonly concurrency?: number;
  readonly grace?: number;
}

const DEFAULT_GRACE = 30_000;

/** The time allowed for connecting stays within these bounds (ms), whatever --timeout is. */
const LEAST_CONNECT_TIME = 2000;
const MOST_CONNECT_TIME = 10_000;
/** Subscribing gets at least this long (ms), whatever --timeout is. A new mailbox may wait for its shard to start. */
const LEAST_SUBSCRIBE_TIME = 20_000;

const EXAMPLES = `
Prints the topic, sender and payload of each message, or an object with --json. After "subscribed" on standard
error, every newly published message arrives. Requests are refused: use "flowbus reply" to answer them.

A slow terminal misses messages on patterns, and standard error says how many. With --all, a pipe or a file,
publishers wait for a slow reader instead. A reader that takes nothing for 5 s stops holding them back, and
misses messages. With --group, --capability and --mailbox, the broker keeps the messages.

Messages of a group are acked once they are in the pipe. The system buffers up to 64 KiB there, which are lost
if the reader ends early. --exec loses nothing: it runs a command for each message, and acks afterwards.

The command reads the payload on standard input. Its variables are FLOWBUS_TOPIC, FLOWBUS_FROM,
FLOWBUS_MESSAGE_ID, FLOWBUS_ATTEMPT (from 1), FLOWBUS_PRIORITY, FLOWBUS_KEY, and FLOWBUS_HEADER_X_SIZE for a
header x-size.
  exit code 0    the message is done; if its sender wants a reply, the output is the reply
  exit code 65   the message can never succeed, and becomes a dead letter
  any other      the message is retried after a delay
A command may run as long as it needs. After SIGINT or SIGTERM, commands have --grace to finish.

Examples:
  flowbus sub 'demo.**'
  flowbus sub 'agent.*.status' 'logs.**' --count 10 --timeout 30s
  flowbus sub --direct --agent-id me
  flowbus sub --mailbox --agent-id worker-7       also assured messages sent while it was offline
  flowbus sub 'page.*' --group ocr                shares new and stored messages with the group
  flowbus sub 'page.*' --group ocr --concurrency 2 --exec ./scan.sh
  flowbus sub 'page.*' --group ocr --exec timeout 60 ./scan.sh
  flowbus sub --capability ocr                    shares the messages of pub --capability ocr
  flowbus sub 'system.agent.**' --json | jq .data
  flowbus sub 'orders.*' --replay 10              the last ten first, where the broker keeps a history
  flowbus sub 'orders.*' --since 5min
  flowbus sub '**' --all                          every message, even if the publishers have to wait for this terminal
${EXIT_HELP}`;

/**
 * Validates the patterns before connecting. `more` means that another option already selects messages. Errors
 * quote the pattern, because it may be empty or the shell may have expanded it.
 */
function checkPatterns(patterns: readonly string[], more: boolean): void {
  if (patterns.length === 0 && !more) {
    throw new CommandError(Exit.usage, 'BAD_OPTION', "missing required argument 'pattern'", 'see --help');
  }
  for (const pattern of patterns) {
    const problem = patternProblem(pattern);
    if (problem !== null) {
      throw new FlowbusError('BAD_PATTERN', `pattern ${JSON.stringify(pattern)}: ${problem}`);
    }
    if (!isSubscribable(pattern)) {
      throw new FlowbusError(
        'FORBIDDEN_TOPIC',
        `pattern ${JSON.stringify(pattern)}: topics that begin with "_" are reserved; ` +
          '--direct prints the messages sent to this agent',
      );
    }
  }
}

/** Throws BAD_OPTION when the options contradict each other. */
function replayOf({ replay, since, group }: SubOptions): SubscribeOptions['replay'] {
  if (replay !== undefined && since !== undefined)
    throw new FlowbusError('BAD_OPTION', '--replay and --since exclude each other');
  if ((replay ?? since) !== undefined && group !== undefined)
    throw new FlowbusError(
      'BAD_OPTION',
      '--group keeps its own messages, so it excludes --replay and --since',
    );
  return since === undefined ? replay : { since };
}

/** Prints a message as one line. */
export function printMessage(output: Output, json: boolean, message: Message): void {
  if (json) output.line(messageLine(message));
  else {
    // Topic and sender contain a control character only through a lone surrogate or a newer broker.
    const topic = output.cyan(escapeControl(message.topic));
    output.line(`${topic}  ${output.dim(escapeControl(message.from))}  ${showPayload(message)}`);
  }
}

/** Passes direct messages to `take`. Refuses requests unless `answers` is set, so that no requester waits. */
function hearDirect(agent: Agent, answers: boolean, take: (message: Message) => unknown): void {
  agent.on('message', (message) => {
    if (message.replyTo !== null && !answers)
      refuse(message, 'flowbus sub answers no requests, flowbus reply does');
    return take(message);
  });
}

/** Whether messages on patterns may be skipped while the reader is slow. */
function maySkip(options: SubOptions, output: Output): boolean {
  const { all, mailbox, group, capability, replay, since, exec } = options;
  const wantsEach =
    all === true || mailbox === true || [group, capability, replay, since, exec].some((x) => x !== undefined);
  return output.isTerminal && !wantsEach;
}

/** Returns the worker for --exec, or null without that option. */
function workerOf(options: SubOptions, behind: readonly string[], output: Output): CommandWorker | null {
  const { exec, concurrency, grace } = options;
  if (exec !== undefined) return new CommandWorker(shellCommand([...exec, ...behind]), options, output);
  if (concurrency !== undefined || grace !== undefined)
    throw new FlowbusError('BAD_OPTION', '--concurrency and --grace go with --exec');
  return null;
}

/** `behind` holds the words after `--`. */
async function sub(
  patterns: readonly string[],
  behind: readonly string[],
  options: SubOptions,
  output: Output,
): Promise<Exit> {
  const { count, timeout, json = false, group, capability, mailbox = false } = options;
  const { concurrency = 1, grace = DEFAULT_GRACE } = options;
  const direct = mailbox || options.direct === true;
  const replay = replayOf(options);
  const live: SubscribeOptions = replay === undefined ? {} : { replay };
  if (maySkip(options, output)) live.whenSlow = 'skip';
  // A later run could not find the mailbox of a random agentId.
  if (mailbox && agentIdOf(options) === undefined)
    throw new FlowbusError('BAD_OPTION', '--mailbox needs --agent-id');
  checkPatterns(patterns, direct || capability !== undefined);
  const worker = workerOf(options, behind, output);
  const isOfToken = options.agentId === undefined && agentIdOf(options) !== undefined;
  const onlyReads = !direct && worker === null && group === undefined && capability === undefined;
  const waitEnds = performance.now() + (options.wait ?? 0);
  const connectTimeout = timeout && Math.min(Math.max(timeout, LEAST_CONNECT_TIME), MOST_CONNECT_TIME);
  if (isOfToken && onlyReads) {
    const client = new HttpClient(options);
    const owner = await nameOfToken(client, options);
    if (await isRunning(client, owner, connectTimeout || MOST_CONNECT_TIME))
      return watch(client, owner, patterns, maySkip(options, output), options, output);
  }
  // The look-up has used some of --wait.
  const wait = options.wait && Math.max(1, Math.ceil(waitEnds - performance.now()));
  const atATime = Math.min(concurrency, count ?? concurrency);
  // With --exec, maxInFlight already limits the messages taken from all mailboxes together.
  const limits = worker === null ? { prefetch: count === undefined ? DEFAULT_PREFETCH : 1 } : {};
  const ended = withAgent({ ...options, wait }, output, {
    reconnect: true,
    // Without a command, one message waits for a slow reader here, and the others at the broker.
    maxInFlight: atATime,
    ...(capability !== undefined && { capabilities: [capability] }),
    ...(mailbox && { mailbox: limits }),
    interrupted: async (agent) => {
      await worker?.end(agent, grace);
      return count === undefined ? Exit.ok : Exit.interrupted;
    },
    killed: () => worker?.kill(),
    connectTimeout,
    run: async (agent) => {
      const where = [
        ...patterns,
        ...(direct ? [`its own address (${agent.agentId})`] : []),
        ...(capability === undefined ? [] : [`capability ${capability}`]),
      ].join(', ');
      agent.on('error', (error) => noteError(output, json, error));
      let seen = 0;
      let done = 0;
      const known = new WeakSet<Message>();
      const { promise: complete, resolve: finish } = Promise.withResolvers<void>();
      const countDone = (): void => {
        if (++done === count) finish();
      };
      // The returned promise tells the broker that the reader or the command is still working.
      const take = (message: Message): unknown => {
        // The SDK calls this once for each matching pattern.
        if (known.has(message) || seen === count) return undefined;
        if (patterns.length > 1) known.add(message);
        // A message that cannot be decrypted fails here, so it neither counts nor starts a command.
        void message.payload;
        seen++;
        if (worker === null) printMessage(output, json, message);
        const taken = worker === null ? output.taken() : worker.take(message, agent.maxMessage);
        if (taken === undefined) countDone();
        else void taken.then(countDone);
        return taken;
      };
      const share = (message: Message): unknown => {
        // Past --count, release the message to another member. Handling it would ack it.
        if (seen === count) void message.release();
        else return take(message);
      };
      const subscribe = (pattern: string) =>
        group === undefined
          ? agent.subscribe(pattern, take, live)
          : agent.subscribe(pattern, share, { group, ...limits });
      let timer: NodeJS.Timeout | undefined;
      /** Resolves after --timeout, but not before `least` ms. A later call cancels the wait. */
      const timeIsUp = (least = 0): Promise<void> =>
        new Promise((resolve) => {
          clearTimeout(timer);
          if (timeout !== undefined) timer = setTimeout(resolve, Math.max(timeout, least));
        });
      try {
        const heard = direct || capability !== undefined;
        const unheard = noteDirect(output, json, agent, '--direct prints such messages');
        hearDirect(agent, worker !== null && heard, mailbox ? share : heard ? take : unheard);
        const subscribing = patterns.map(subscribe);
        if (capability !== undefined) subscribing.push(agent.subscribe({ capability }, share, limits));
        const unanswered = timeIsUp(LEAST_SUBSCRIBE_TIME).then(() => {
          throw new FlowbusError('TIMEOUT', `no broker has subscribed to ${where} in time`);
        });
        await Promise.race([Promise.all(subscribing), unanswered]);
        const { agentId } = agent;
        note(output, json, 'subscribed', { patterns, direct, agentId }, `subscribed to ${where}`);
        const late = timeIsUp().then(() => {
          if (count !== undefined)
            throw new FlowbusError('TIMEOUT', `${seen} of ${count} messages came on ${where} in time`);
        });
        await Promise.race([complete, late, ...(worker === null ? [] : [worker.broken])]);
      } finally {
        clearTimeout(timer);
        await worker?.end(agent, grace);
      }
      return Exit.ok;
    },
  });
  // If the agent ends for good, other consumers get its messages. So its commands must not keep running.
  return ended.finally(() => worker?.kill());
}

/** `words` is the whole command line. */
export function addSub(
  program: Command,
  output: Output,
  done: (exit: Exit) => void,
  words: readonly string[],
): void {
  program
    .command('sub')
    .summary('print the messages that match topic patterns')
    .description('Subscribe to patterns (*: one level, **: any number of levels) and print the messages.')
    .argument('[pattern...]', 'topics or patterns; quote them so that the shell leaves * alone')
    .option('--all', 'print every message, even on a terminal; publishers wait while it is slow')
    .option('--direct', 'also print the messages sent to this agent (--agent-id)')
    .addOption(
      new Option('--replay <number>', 'start with this many messages from the history').argParser(parseCount),
    )
    .addOption(
      new Option('--since <duration>', 'start with the history of this period, up to 24h').argParser(
        parseWait,
      ),
    )
    .option(
      '--mailbox',
      'like --direct, but through a mailbox that keeps assured messages while the agent is offline; printed messages are acked',
    )
    .option('--group <name>', 'share the messages with the other members of this group, and ack them')
    .addOption(
      new Option(
        '--capability <name>',
        'announce this capability, and share and ack the messages sent to it',
      ).argParser(parseCapability),
    )
    .addOption(new Option('-n, --count <number>', 'end after this many messages').argParser(parseCount))
    .addOption(
      new Option(
        '--timeout <duration>',
        'end this long after subscribing; exit code 4 if fewer than --count messages arrived',
      ).argParser(parseWait),
    )
    .option(
      '--exec <command...>',
      'run this shell command for each message instead of printing it; put its own options after --',
    )
    .addOption(
      new Option('--concurrency <number>', 'with --exec: commands that run at a time (default: 1)').argParser(
        parseCount,
      ),
    )
    .addOption(
      new Option(
        '--grace <duration>',
        'with --exec: how long running commands may take to finish at shutdown (default: 30s)',
      ).argParser(parseWait),
    )
    .addHelpText('after', EXAMPLES)
    .action(async (operands: string[], _options: unknown, command: Command) => {
      const options = command.optsWithGlobals<SubOptions>();
      const end = words.indexOf('--');
      const behind = options.exec === undefined || end < 0 ? [] : words.slice(end + 1);
      const patterns = operands.slice(0, operands.length - behind.length);
      done(await sub(patterns, behind, options, output));
    });
}
