/** One process of the attached program, and its connection over the Agent Client Protocol. */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process';
import { Readable } from 'node:stream';
import * as acp from '@agentclientprotocol/sdk';
import { endsWithin } from '../../../lib/client/clock.js';
import { describe } from '../../../lib/errors.js';
import { endCommand, signalCommand, startWatchdog } from '../../cli/processes.js';
import { version } from '../../cli/version.js';
import { ATTACHED } from '../join.js';
import type { Worker } from './worker.js';

/** A running turn, which hears the program's updates and requests. */
export interface Listener {
  /** The program's output waits until the promise resolves. */
  update(update: acp.SessionUpdate): Promise<void> | undefined;
  permit(request: acp.RequestPermissionRequest): Promise<acp.RequestPermissionResponse>;
}

/**
 * Why a process has ended. Only `died` can be the fault of a task, and `dismissed` is nobody's. A program that is
 * `unasking` must not run again.
 */
export interface Ending {
  readonly kind: 'died' | 'faulty' | 'unasking' | 'dismissed';
  readonly reason: string;
}

/** The program must answer each call but a prompt within this time (ms). */
const ANSWER_LIMIT = 60_000;
/** After the exit or the end of the output, the other one may take this long (ms). */
const LINGER = 500;
/** A notice shows this many characters of a line that is no protocol. So many such lines end a process. */
const SHOWN = 500;
const MAX_SHOWN = 100;

/** An "always" would outlast the task, and the decision. */
function isForOneCall(option: acp.PermissionOption | null): boolean {
  return option?.kind === 'allow_once' || option?.kind === 'reject_once';
}

function messageIn(line: string): acp.AnyMessage | undefined {
  try {
    const message = JSON.parse(line);
    if (message.jsonrpc !== '2.0') return undefined;
    // The library would refuse a whole request for permission because of one option that it does not know.
    if (message.method === 'session/request_permission' && Array.isArray(message.params?.options))
      message.params.options = message.params.options.filter(isForOneCall);
    return message;
  } catch {
    return undefined;
  }
}

export class Program {
  readonly agent: acp.ClientContext;
  /** Resolves when the program has answered `initialize`. */
  readonly abilities: Promise<acp.AgentCapabilities>;
  /** The running turns, by the id of their session. */
  readonly listeners = new Map<string, Listener>();
  /** Hears the updates of all sessions, between turns too. */
  onUpdate: (notification: acp.SessionNotification) => void = () => {};
  /** The name that the program has given itself. */
  name: string | undefined;
  /** Resolves when all processes of the program are gone. */
  readonly gone: Promise<Ending>;
  ending: Ending | undefined;
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #connection: acp.ClientConnection;
  readonly #worker: Worker;
  #room: Promise<void> | undefined;
  #shown = 0;

  constructor([file, ...args]: readonly string[], worker: Worker) {
    this.#worker = worker;
    // Tokens and secrets are among these variables.
    const env = Object.fromEntries(
      Object.entries(process.env).filter(([name]) => !name.startsWith('FLOWBUS_')),
    );
    const watchdog = startWatchdog();
    // Codex's adapter would otherwise drop our tools for a server of the same name in the user's settings.
    const own = { [ATTACHED]: '1', DISABLE_MCP_CONFIG_FILTERING: 'true' };
    const child = spawn(file, args, { env: { ...env, ...own }, detached: true });
    this.#child = child;
    watchdog?.write(`${child.pid ?? ''}\n`);
    child.stdin.on('error', () => {});
    child.stderr.on('data', (text: string) => {
      child.stderr.pause();
      worker.output.passOn(text, () => child.stderr.resume());
    });
    child.stderr.setEncoding('utf8');
    child.once('error', (error) => this.end('faulty', `does not start: ${error.message}`));
    child.once('exit', () => setTimeout(() => this.#died(), LINGER));
    child.once('close', () => setImmediate(() => this.#died()));
    this.#connection = this.#connect();
    this.agent = this.#connection.agent;
    this.gone = this.#connection.closed.then(async () => {
      await endsWithin(new Promise((resolve) => child.once('close', resolve)), this.ending ? 0 : LINGER);
      this.#died();
      if (child.pid !== undefined) await endCommand(child.pid);
      watchdog?.end('\n');
      return this.ending!;
    });
    this.abilities = this.#initialize();
  }

  /** False once the program can answer no further call. */
  get isUp(): boolean {
    return !this.#connection.signal.aborted;
  }

  /** Ends a program that does not answer `call` in time. */
  async inTime<T>(what: string, call: Promise<T>): Promise<T> {
    if (!(await endsWithin(call, ANSWER_LIMIT)))
      this.end('faulty', `has not answered ${what} within ${ANSWER_LIMIT / 1000} s`);
    return call;
  }

  /** Open calls reject. `reason` continues the words "the program". */
  end(kind: Ending['kind'], reason: string): void {
    this.ending ??= { kind, reason: `the program ${reason}` };
    this.#connection.close();
  }

  /** For the last moment of this process. Its watchdog then kills what is left. */
  stop(): void {
    if (this.isUp && this.#child.pid !== undefined) signalCommand(this.#child.pid, 'SIGTERM');
  }

  #died(): void {
    const { exitCode, signalCode } = this.#child;
    if (signalCode !== null) this.end('died', `ended by ${signalCode}`);
    else this.end('died', exitCode === null ? 'has closed its output' : `ended with exit code ${exitCode}`);
  }

  #connect(): acp.ClientConnection {
    return acp
      .client({ name: 'flowbus' })
      .onNotification('session/update', ({ params }) => {
        this.onUpdate(params);
        this.#room = this.listeners.get(params.sessionId)?.update(params.update) ?? this.#room;
      })
      .onRequest(
        'session/request_permission',
        ({ params }) =>
          this.listeners.get(params.sessionId)?.permit(params) ?? { outcome: { outcome: 'cancelled' } },
      )
      .connect({
        readable: Readable.toWeb(Readable.from(this.#messages())) as ReadableStream<acp.AnyMessage>,
        writable: new WritableStream({
          write: (message) => void this.#child.stdin.write(`${JSON.stringify(message)}\n`),
        }),
      });
  }

  async #initialize(): Promise<acp.AgentCapabilities> {
    const clientInfo = { name: 'flowbus', version: version() };
    try {
      const call = this.agent.request<acp.InitializeResponse>('initialize', {
        protocolVersion: acp.PROTOCOL_VERSION,
        clientInfo,
      });
      const { protocolVersion, agentCapabilities, agentInfo } = await this.inTime('initialize', call);
      this.name = agentInfo?.name;
      if (protocolVersion === acp.PROTOCOL_VERSION) return agentCapabilities ?? {};
      throw new Error(`it speaks version ${protocolVersion} of the protocol, not ${acp.PROTOCOL_VERSION}`);
    } catch (error) {
      if (this.isUp) this.end('faulty', `cannot begin: ${describe(error)}`);
      throw error;
    }
  }

  /** The library's reader would hide a line that is no protocol, which often says what is wrong. */
  async *#messages(): AsyncGenerator<acp.AnyMessage> {
    let rest = '';
    try {
      for await (const chunk of this.#child.stdout.setEncoding('utf8')) {
        const lines = (chunk as string).split('\n');
        lines[0] = rest + lines[0];
        rest = lines.pop()!;
        if (rest.length > acp.DEFAULT_MAX_MESSAGE_BYTES)
          return this.end('faulty', 'has printed an endless line');
        for (const line of lines) {
          const message = messageIn(line);
          if (message === undefined) this.#show(line);
          else yield message;
          await this.#room;
        }
      }
    } finally {
      // A death may cut a message off.
      if (!rest.startsWith('{')) this.#show(rest);
    }
  }

  /** Between turns such a line does no harm. In a turn it may have taken the place of text or of the answer. */
  #show(whole: string): void {
    const line = whole.slice(0, SHOWN).trim();
    if (line === '' || this.#shown === MAX_SHOWN) return;
    this.#worker.note('output', { line }, `the program's output is no protocol: ${line}`);
    if (++this.#shown === MAX_SHOWN || this.listeners.size > 0)
      this.end('faulty', 'has printed something that is no protocol');
  }
}
