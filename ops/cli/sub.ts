import { type Command, Option } from 'commander';
import type { Agent, Message, SubscribeOptions } from '../../lib/client/index.js';
import { FlowbusError } from '../../lib/errors.js';
import { isReserved, patternProblem } from '../../lib/topics/topic.js';
import { DEFAULT_PREFETCH } from '../../lib/wire/control.js';
import { note, noteDirect, noteError, refuse, withAgent } from './client.js';
import { shellCommand } from './command-check.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { agentIdOf, type ClientOptions, parseCapability, parseCount, parseWait } from './options.js';
import type { Output } from './output.js';
import { escapeControl, messageLine, showPayload } from './text.js';
import { CommandWorker } from './worker.js';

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

/** Milliseconds that connecting may take, however short or long --timeout is. */
const LEAST_CONNECT_TIME = 2000;
const MOST_CONNECT_TIME = 10_000;

const EXAMPLES = `
Prints a line for each message: topic, sender, payload; with --json an object. "subscribed" on standard error says
that every message published from now on will come. Requests are refused: "flowbus reply" answers them.

Nobody waits for a slow terminal: it misses messages on patterns, and standard error says how many. With --all, and into
a pipe or a file, publishers wait for a slow reader, and it gets every message. A reader that takes nothing for 5 s holds
nobody any more, and misses some. With --group, --capability and --mailbox the broker keeps its messages.

Messages of a group are acked as the reader of a pipe takes them. The system keeps up to 64 KiB in the pipe, which are
lost if the reader ends early. --exec loses nothing: it runs a command for each message, and acks when that has ended.

A command reads the payload on its standard input. Its variables are FLOWBUS_TOPIC, FLOWBUS_FROM, FLOWBUS_MESSAGE_ID,
FLOWBUS_ATTEMPT (from 1 on), FLOWBUS_PRIORITY, FLOWBUS_KEY, and FLOWBUS_HEADER_X_SIZE for a header x-size.
  exit code 0    the message is done; if its sender wants a reply, that is what the command has printed
  exit code 65   it can never be done: it becomes a dead letter
  any other      it comes again after a while
The message stays with the command however long that runs. SIGINT and SIGTERM let commands end within --grace.

Examples:
  flowbus sub 'demo.**'
  flowbus sub 'agent.*.status' 'logs.**' --count 10 --timeout 30s
  flowbus sub --direct --agent-id me
  flowbus sub --mailbox --agent-id worker-7       also what came while it was away, with pub _agent.worker-7 --assured
  flowbus sub 'page.*' --group ocr                shares what comes, and what came while nobody was there
  flowbus sub 'page.*' --group ocr --concurrency 2 --exec ./scan.sh
  flowbus sub 'page.*' --group ocr --exec timeout 60 ./scan.sh
  flowbus sub --capability ocr                    shares what is sent to those that can, with pub --capability ocr
  flowbus sub 'system.agent.**' --json | jq .data
  flowbus sub 'orders.*' --replay 10              the last ten first, where the broker keeps a history
  flowbus sub 'orders.*' --since 5min
  flowbus sub '**' --all                          every message, even if the publishers have to wait for this terminal
${EXIT_HELP}`;

/** `more`: there is something to print without any. Before anything is connected, and with the pattern quoted: one may be empty, or have been the shell's to expand. */
function checkPatterns(patterns: readonly string[], more: boolean): void {
  if (patterns.length === 0 && !more) {
    throw new CommandError(Exit.usage, 'BAD_OPTION', "missing required argument 'pattern'", 'see --help');
  }
  for (const pattern of patterns) {
    const problem = patternProblem(pattern);
    if (problem !== null) {
      throw new FlowbusError('BAD_PATTERN', `pattern ${JSON.stringify(pattern)}: ${problem}`);
    }
    if (isReserved(pattern)) {
      throw new FlowbusError(
        'FORBIDDEN_TOPIC',
        `pattern ${JSON.stringify(pattern)}: topics that begin with "_" are reserved; ` +
          '--direct prints what is sent to this agent',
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
      '--group keeps its messages by itself: it goes without --replay and --since',
    );
  return since === undefined ? replay : { since };
}

/** A message as a line of output. */
export function printMessage(output: Output, json: boolean, message: Message): void {
  if (json) output.line(messageLine(message));
  else {
    // Only a lone surrogate or a newer broker could put a control character into the first two.
    const topic = output.cyan(escapeControl(message.topic));
    output.line(`${topic}  ${output.dim(escapeControl(message.from))}  ${showPayload(message)}`);
  }
}

/** Passes messages to the agent itself on. Nobody is left waiting for an answer. */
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

/** The worker of --exec; null without. */
function workerOf(options: SubOptions, behind: readonly string[], output: Output): CommandWorker | null {
  const { exec, concurrency, grace } = options;
  if (exec !== undefined) return new CommandWorker(shellCommand([...exec, ...behind]), options, output);
  if (concurrency !== undefined || grace !== undefined)
    throw new FlowbusError('BAD_OPTION', '--concurrency and --grace go with --exec');
  return null;
}

/** `behind`: the words behind `--`. */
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
  // Of an agent that nobody can be again it would be kept for nothing.
  if (mailbox && agentIdOf(options) === undefined)
    throw new FlowbusError('BAD_OPTION', '--mailbox is that of the agent of --agent-id, which is not given');
  checkPatterns(patterns, direct || capability !== undefined);
  const worker = workerOf(options, behind, output);
  const atATime = Math.min(concurrency, count ?? concurrency);
  // With a command, no more is taken from all mailboxes together than may run.
  const limits = worker === null ? { prefetch: count === undefined ? DEFAULT_PREFETCH : 1 } : {};
  const ended = withAgent(options, output, {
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
    connectTimeout: timeout && Math.min(Math.max(timeout, LEAST_CONNECT_TIME), MOST_CONNECT_TIME),
    run: async (agent) => {
      const where = [
        ...patterns,
        ...(direct ? [`its own address (${agent.agentId})`] : []),
        ...(capability === undefined ? [] : [`what is sent to capability ${capability}`]),
      ].join(', ');
      agent.on('error', (error) => noteError(output, json, error));
      let seen = 0;
      let done = 0;
      let last: Message | undefined;
      let finish = (): void => {};
      const complete = new Promise<void>((resolve) => {
        finish = resolve;
      });
      const countDone = (): void => {
        if (++done === count) finish();
      };
      // The promise that they return tells the broker that the reader, or the command, is at work.
      const take = (message: Message): unknown => {
        // Each pattern that matches brings it here, one right after the other.
        if (message === last || seen === count) return undefined;
        last = message;
        seen++;
        if (worker === null) printMessage(output, json, message);
        const taken = worker === null ? output.taken() : worker.take(message);
        if (taken === undefined) countDone();
        else void taken.then(countDone);
        return taken;
      };
      const share = (message: Message): unknown => {
        // Another member is to get it: a message that is handled is acked.
        if (seen === count) void message.release();
        else return take(message);
      };
      const subscribe = (pattern: string) =>
        group === undefined
          ? agent.subscribe(pattern, take, live)
          : agent.subscribe(pattern, share, { group, ...limits });
      let isSubscribed = false;
      let timer: NodeJS.Timeout | undefined;
      const late = new Promise<void>((_, reject) => {
        if (timeout === undefined) return;
        timer = setTimeout(() => {
          if (!isSubscribed)
            reject(new FlowbusError('TIMEOUT', `no broker has subscribed to ${where} in time`));
          else if (count === undefined) finish();
          else reject(new FlowbusError('TIMEOUT', `${seen} of ${count} messages came on ${where} in time`));
        }, timeout);
      });
      try {
        const heard = direct || capability !== undefined;
        const unheard = noteDirect(output, json, agent, '--direct prints such messages');
        hearDirect(agent, worker !== null && heard, mailbox ? share : heard ? take : unheard);
        const subscribing = patterns.map(subscribe);
        if (capability !== undefined) subscribing.push(agent.subscribe({ capability }, share, limits));
        await Promise.race([Promise.all(subscribing), late]);
        isSubscribed = true;
        const { agentId } = agent;
        note(output, json, 'subscribed', { patterns, direct, agentId }, `subscribed to ${where}`);
        await Promise.race([complete, late, ...(worker === null ? [] : [worker.broken])]);
      } finally {
        clearTimeout(timer);
        await worker?.end(agent, grace);
      }
      return Exit.ok;
    },
  });
  // If the agent has ended for good, others get the messages of the commands that still run.
  return ended.finally(() => worker?.kill());
}

/** `words`: the command line. */
export function addSub(
  program: Command,
  output: Output,
  done: (exit: Exit) => void,
  words: readonly string[],
): void {
  program
    .command('sub')
    .summary('print the messages on patterns of topics')
    .description('Subscribe to patterns (*: one level, **: any number of levels) and print what comes.')
    .argument('[pattern...]', 'topics or patterns, in quotes because of the shell')
    .option('--all', 'print every message on a terminal, too: publishers wait while it is slow')
    .option('--direct', 'also what is sent to the address of this agent (--agent-id)')
    .addOption(
      new Option('--replay <number>', 'begin with so many of the last messages').argParser(parseCount),
    )
    .addOption(
      new Option('--since <duration>', 'begin with the messages of so long a time, up to 24h').argParser(
        parseWait,
      ),
    )
    .option(
      '--mailbox',
      'as --direct, from a mailbox that keeps what is sent with --assured while this agent is away; what is printed is acked',
    )
    .option('--group <name>', 'share what comes with the other members of this group, and ack it')
    .addOption(
      new Option(
        '--capability <name>',
        'say that this agent has it, and share and ack what is sent to it',
      ).argParser(parseCapability),
    )
    .addOption(new Option('-n, --count <number>', 'end after this many messages').argParser(parseCount))
    .addOption(
      new Option(
        '--timeout <duration>',
        'end so long after connecting; with --count and too few messages as exit code 4',
      ).argParser(parseWait),
    )
    .option(
      '--exec <command...>',
      'run this command of the shell for each message instead of printing it; options of its own stand behind --',
    )
    .addOption(
      new Option('--concurrency <number>', 'with --exec: commands that run at a time (default: 1)').argParser(
        parseCount,
      ),
    )
    .addOption(
      new Option(
        '--grace <duration>',
        'with --exec: how long running commands may go on at the end (default: 30s)',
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
