/** The connection that a command holds while it runs, with its signals and notices. */
import { randomBytes } from 'node:crypto';
import { endsWithin } from '../../lib/client/clock.js';
import type { Agent, ConnectOptions, Message } from '../../lib/client/index.js';
import type { EncodedPayload } from '../../lib/client/payload.js';
import type { FlowbusError } from '../../lib/errors.js';
import { ERROR_HEADER, NOTE_HEADER } from '../../lib/wire/extensions.js';
import { Encoding } from '../../lib/wire/frame.js';
import { nearJsonProblem } from '../../lib/wire/json-text.js';
import { textOfFile } from '../../lib/wire/text.js';
import { type Exit, failureLine, failureOf } from './exit.js';
import { encodeInput, encodeJsonFile } from './input.js';
import {
  agentIdOf,
  type ClientOptions,
  caOf,
  DEFAULT_URL,
  encryptionKeysOf,
  type MessageOptions,
  readToken,
} from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

/** Milliseconds to wait for the broker's answer to the goodbye. */
const CLOSE_LIMIT = 2000;
/** A notice warns when a command or a pipe's reader takes this long (ms). It equals the default lease. */
const WARN_AFTER = 300_000;

export interface ClientCommand {
  /** Whether to reconnect after a lost connection. A one-shot command fails instead. */
  readonly reconnect: boolean;
  /** Messages in flight at a time. Defaults to the SDK's value. */
  readonly maxInFlight?: number;
  /** Milliseconds allowed for connecting. Defaults to the SDK's value. */
  readonly connectTimeout?: number;
  /** The agent's capabilities. Default: none. */
  readonly capabilities?: readonly string[];
  /** The agent's mailbox. Default: none. */
  readonly mailbox?: ConnectOptions['mailbox'];
  /** Connects in place of `connectAgent`. */
  connect?(settings: ConnectOptions): Promise<Agent>;
  /** Called when one of SIGNALS arrives. Ends the work, and returns the exit code. */
  interrupted(agent: Agent): Exit | Promise<Exit>;
  /** Called just before a second signal ends this process. */
  killed?(): void;
  run(agent: Agent): Promise<Exit>;
}

function connectOptions({
  reconnect,
  maxInFlight,
  connectTimeout,
  capabilities,
  mailbox,
}: ClientCommand): ConnectOptions {
  return {
    connectTimeout,
    ...(reconnect ? {} : { reconnect: false }),
    ...(maxInFlight !== undefined && { maxInFlight }),
    ...(capabilities !== undefined && { capabilities }),
    ...(mailbox !== undefined && { mailbox }),
  };
}

/** Connects as the options of the command line say. `own` adds to them, and overrides them. */
export async function connectAgent(options: ClientOptions, own: ConnectOptions): Promise<Agent> {
  // Loaded lazily, because --help and start do not need the SDK.
  const { connect, FlowbusError } = await import('../../lib/client/index.js');
  const urls = options.url === undefined || options.url.length === 0 ? [DEFAULT_URL] : options.url;
  // A broker serves HTTP and WebSocket on one port, so every command accepts both kinds of URL.
  const socketUrls = urls.map((url) => url.replace(/^http(s?):/, 'ws$1:'));
  const { tokenFile } = options;
  const encryptionKey = encryptionKeysOf(options);
  const settings: ConnectOptions = {
    // The SDK finds the name that belongs to the token's subject.
    agentId: agentIdOf(options) === undefined ? `cli-${randomBytes(4).toString('hex')}` : options.agentId,
    agentType: 'cli',
    token: tokenFile === undefined ? options.token : () => readToken(tokenFile),
    ca: caOf(options),
    ...(encryptionKey && { encryptionKey }),
    waitForBroker: options.wait,
    learnAddresses: options.learnAddresses,
    warnAfter: WARN_AFTER,
    ...own,
  };
  return connect(socketUrls, settings).catch((error: unknown) => {
    if (!(error instanceof FlowbusError) || error.code !== 'FORBIDDEN') throw error;
    // The token or the rights file may fix another type than `cli`. An agent that names no type gets it.
    return connect(socketUrls, { ...settings, agentType: undefined });
  });
}

/** Writes a notice as text, or as an object for scripts. */
export function note(output: Output, json: boolean, event: string, fields: object, text: string): void {
  output.notice(json ? JSON.stringify({ event, ...fields }) : `flowbus: ${escapeControl(text)}`);
}

function report(agent: Agent, output: Output, json: boolean): void {
  agent.on('gap', ({ missed, reason }) => {
    note(
      output,
      json,
      'gap',
      { missed, reason },
      `${missed ?? 'an unknown number of'} messages missed (${reason})`,
    );
  });
  agent.on('breaker', ({ mailbox, state, reason, coolDown }) => {
    const told = `the circuit breaker to ${mailbox} is ${state} (${reason})`;
    note(output, json, 'breaker', { mailbox, state, reason, coolDown }, told);
  });
  agent.on('warning', ({ code, message, topic, from, pattern, instead }) => {
    const hangs = `a message on ${topic} from ${from} is not done after ${WARN_AFTER / 60_000} minutes`;
    const expires =
      'the token expires within a minute, which ends this command: start it again with a new token, or use --token-file';
    const text = code === 'HANDLER_HANGS' ? hangs : code === 'TOKEN_EXPIRING' ? expires : message;
    note(output, json, 'warning', { code, topic, from, pattern, instead }, text);
  });
  let lastFailure = '';
  agent.on('reconnectFailed', ({ url, attempts, code, message }) => {
    if (attempts === 1 || code !== lastFailure)
      note(
        output,
        json,
        'reconnectFailed',
        { url, attempts, code, message },
        `no connection to ${url} yet: ${message}`,
      );
    lastFailure = code;
  });
  agent.on('reconnect', ({ url, resumed }) => {
    note(output, json, 'reconnect', { url, resumed }, `connected again to ${url}`);
  });
}

/** Rejects when the connection is gone for good. */
function lost(agent: Agent, output: Output, json: boolean, makeError: MakeError): Promise<never> {
  return new Promise((_, reject) => {
    agent.on('disconnect', ({ code, message, reconnecting }) => {
      if (reconnecting) {
        note(output, json, 'disconnect', { code, message }, `connection lost (${code}), trying again`);
      } else reject(makeError(code, message));
    });
  });
}

type MakeError = (code: FlowbusError['code'], message: string) => FlowbusError;

/** Sent by Ctrl-C, by a service manager, and by a closing terminal. */
const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;
/** GNU `timeout` and some service managers signal both the process and its group, within this time (ms). */
const DUPLICATE_SIGNAL_WINDOW = 500;

export function signalled(onAgain: () => void): { arrived: Promise<null>; forget(): void } {
  let forget = (): void => {};
  const arrived = new Promise<null>((resolve) => {
    let first = Number.NaN;
    const onSignal = (signal: NodeJS.Signals): void => {
      if (Number.isNaN(first)) {
        first = performance.now();
        resolve(null);
      } else if (performance.now() - first > DUPLICATE_SIGNAL_WINDOW) {
        // A second signal means that the user will not wait. Let its default action end the process.
        onAgain();
        forget();
        process.kill(process.pid, signal);
      }
    };
    forget = () => {
      for (const signal of SIGNALS) process.off(signal, onSignal);
    };
    for (const signal of SIGNALS) process.on(signal, onSignal);
  });
  return { arrived, forget: () => forget() };
}

/** Connects, runs the command, and closes the connection. Rejects if any step fails. */
export async function withAgent(
  options: ClientOptions,
  output: Output,
  command: ClientCommand,
): Promise<Exit> {
  const { FlowbusError } = await import('../../lib/client/index.js');
  const json = options.json === true;
  const settings = connectOptions(command);
  const agent = await (command.connect?.(settings) ?? connectAgent(options, settings));
  const signal = signalled(() => command.killed?.());
  void signal.arrived.then(() => output.abandon());
  try {
    report(agent, output, json);
    const gone = lost(agent, output, json, (code, message) => new FlowbusError(code, message));
    const result = await Promise.race([command.run(agent), gone, signal.arrived]);
    return result ?? (await command.interrupted(agent));
  } finally {
    output.flush();
    await endsWithin(agent.close(), CLOSE_LIMIT);
    signal.forget();
  }
}

/** Reports an error that does not end the command. */
export function noteError(output: Output, json: boolean, error: unknown): void {
  output.notice(failureLine(failureOf(error), json));
}

/** Encodes the payloads of one command. Warns once about near-JSON, whose quotes a shell may have removed. */
export function inputEncoder(
  output: Output,
  { encoding, file, json = false }: Pick<MessageOptions, 'encoding' | 'file'> & { readonly json?: boolean },
): (bytes: Uint8Array) => EncodedPayload {
  let mayWarn = encoding === 'auto';
  return (bytes) => {
    if (encoding === 'auto' && file !== undefined && /\.json$/i.test(file))
      return encodeJsonFile(file, bytes);
    const payload = encodeInput(bytes, encoding);
    const message = mayWarn && payload.encoding === Encoding.text ? nearJsonProblem(textOfFile(bytes)) : null;
    if (message === null) return payload;
    mayWarn = false;
    note(
      output,
      json,
      'warning',
      { code: 'NEARLY_JSON', message },
      `${message} To send text, use --encoding text.`,
    );
    return payload;
  };
}

/** Returns a handler that reports, once, an unexpected direct message. `hint` says how to receive it. */
export function noteDirect(
  output: Output,
  json: boolean,
  agent: Agent,
  hint: string,
): (message: Message) => void {
  let noted = false;
  return ({ from }) => {
    if (noted) return;
    noted = true;
    const { agentId } = agent;
    note(output, json, 'direct', { from, agentId }, `${from} sent a message to ${agentId} itself; ${hint}`);
  };
}

/** Answers a request with an error, without throwing one in this process. */
export function refuse(message: Message, reason: string, replyNote?: string): void {
  message.reply('', {
    headers: { [ERROR_HEADER]: reason, ...(replyNote !== undefined && { [NOTE_HEADER]: replyNote }) },
  });
}
