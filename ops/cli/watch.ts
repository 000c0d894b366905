/**
 * `flowbus sub` beside the running agent whose token it has. A second connection under that name would end the
 * agent, so the messages come from an event stream.
 */
import { isUtf8 } from 'node:buffer';
import type { IncomingMessage } from 'node:http';
import { contextOfMessage, NO_ENCRYPTION } from '../../lib/client/encryption/encryption.js';
import { ownNameIn } from '../../lib/client/naming.js';
import { describe, FlowbusError, isErrorCode } from '../../lib/errors.js';
import { isLimit, isTroubleOfNode, isWorthRepeating, sleep } from '../../lib/repeating.js';
import type { Whoami } from '../../shards/serving/connections/http/whoami.js';
import { note, noteError, signalled } from './client.js';
import { decrypted, encryptionOf } from './encryption.js';
import { Exit } from './exit.js';
import type { HttpClient } from './http-client.js';
import { withPayload } from './large-payloads.js';
import { agentIdOf, type ClientOptions } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

interface WatchOptions extends ClientOptions {
  readonly count?: number;
  readonly timeout?: number;
  readonly replay?: number;
  readonly since?: number;
}

/** Milliseconds between two attempts to open a lost stream again. */
const RETRY = 1000;

/** The name of a token that has a subject. Rejects like `isRunning`. */
export async function nameOfToken(client: HttpClient, options: ClientOptions): Promise<string> {
  try {
    return ownNameIn(options.token!) ?? (await client.ask<Whoami>('GET', '/v1/whoami')).name;
  } catch (error) {
    if (isTroubleOfNode(error)) throw error;
    return agentIdOf(options)!;
  }
}

/**
 * Whether the directory lists a session of this agent. Rejects if a broker is there but cannot say, because a
 * wrong "no" ends the agent. Other failures count as "no": a proxy may pass only WebSockets.
 */
export async function isRunning(client: HttpClient, agentId: string, timeout: number): Promise<boolean> {
  try {
    const { records } = await client.agents(new URLSearchParams({ id: agentId }), timeout);
    return records.some(({ state }) => state !== 'offline');
  } catch (error) {
    const reason = (error as Error).cause ?? error;
    if (isTroubleOfNode(reason)) throw error;
    return false;
  }
}

/** The lines of a stream. Rejects with DISCONNECTED when it ends. */
export async function* linesOf(response: IncomingMessage): AsyncGenerator<string> {
  let rest = '';
  try {
    for await (const text of response.setEncoding('utf8')) {
      const lines = (rest + text).split('\n');
      rest = lines.pop()!;
      yield* lines;
    }
  } catch (error) {
    throw new FlowbusError('DISCONNECTED', describe(error));
  }
  throw new FlowbusError('DISCONNECTED');
}

/** The data of a message as text. JSON keeps its numbers as written, which parsing would round. */
function payloadIn(event: string, { data, encoding }: { data: unknown; encoding?: string }): string {
  if (encoding === 'base64') {
    const bytes = Buffer.from(String(data), 'base64');
    return isUtf8(bytes) ? bytes.toString() : `base64:${data}`;
  }
  if (typeof data === 'string') return data;
  // Topic and sender are strings, where a quote is escaped. Only the last "timestamp" with a number is ours.
  return /,"data":(.*),"timestamp":\d/s.exec(event)?.[1] ?? JSON.stringify(data);
}

/** The event that stands for a message whose payload could not be fetched. */
function asGap(): string {
  return JSON.stringify({ op: 'gap', missed: 1, reason: 'payload-gone' });
}

class Watch {
  #seen = 0;
  #encryption = NO_ENCRYPTION;
  readonly #end = new AbortController();
  readonly #patterns: readonly string[];
  readonly #options: WatchOptions;
  readonly #output: Output;
  readonly #query: URLSearchParams;

  constructor(patterns: readonly string[], maySkip: boolean, options: WatchOptions, output: Output) {
    this.#patterns = patterns;
    this.#options = options;
    this.#output = output;
    this.#query = new URLSearchParams(patterns.map((pattern): [string, string] => ['pattern', pattern]));
    if (options.replay !== undefined) this.#query.set('replay', String(options.replay));
    if (options.since !== undefined) this.#query.set('since', String(options.since));
    if (maySkip) this.#query.set('whenSlow', 'skip');
  }

  async run(client: HttpClient, agentId: string): Promise<Exit> {
    this.#encryption = await encryptionOf(this.#options);
    const { count } = this.#options;
    const signal = signalled(() => {});
    const interrupted = signal.arrived.then(() => {
      this.#output.abandon();
      return count === undefined ? Exit.ok : Exit.interrupted;
    });
    try {
      return await Promise.race([this.#subscribe(client, agentId), interrupted]);
    } finally {
      this.#end.abort();
      signal.forget();
    }
  }

  async #timeOut(timeout: number): Promise<Exit> {
    await sleep(timeout, { signal: this.#end.signal });
    const { count } = this.#options;
    if (count === undefined) return Exit.ok;
    const where = this.#patterns.join(', ');
    throw new FlowbusError('TIMEOUT', `${this.#seen} of ${count} messages came on ${where} in time`);
  }

  async #subscribe(client: HttpClient, agentId: string): Promise<Exit> {
    const { timeout } = this.#options;
    const patterns = this.#patterns;
    const open = () => client.stream('/v1/subscribe', this.#query, this.#end.signal);
    const response = await open();
    const subscribed = `subscribed to ${patterns.join(', ')}, beside the running agent ${agentId}`;
    this.#note('subscribed', { patterns, direct: false, agentId }, subscribed);
    const followed = this.#follow(client, response, open);
    return timeout === undefined ? followed : Promise.race([followed, this.#timeOut(timeout)]);
  }

  /** Resolves after `count` messages. */
  async #follow(
    client: HttpClient,
    first: IncomingMessage,
    open: () => Promise<IncomingMessage>,
  ): Promise<Exit> {
    const { signal } = this.#end;
    let response: IncomingMessage | null = first;
    for (;;) {
      try {
        if (response === null) {
          response = await open();
          this.#note('reconnect', { resumed: false }, 'connected again');
        }
        await this.#read(client, response);
        return Exit.ok;
      } catch (error) {
        if (signal.aborted || !(error instanceof FlowbusError) || !isWorthRepeating(error) || isLimit(error))
          throw error;
        const { code, message } = error;
        if (response !== null)
          this.#note('disconnect', { code, message }, `connection lost (${code}), trying again`);
        response = null;
        await sleep(RETRY, { signal });
      }
    }
  }

  async #read(client: HttpClient, response: IncomingMessage): Promise<void> {
    for await (const line of linesOf(response)) {
      // Only a stream with a replay resumes at this position. The broker ignores it for the others.
      if (line.startsWith('id: ')) this.#query.set('lastEventId', line.slice('id: '.length));
      if (line.startsWith('data: '))
        this.#show(await withPayload(client, line.slice('data: '.length)).catch(asGap));
      await this.#output.taken();
      if (this.#seen === this.#options.count) return;
    }
  }

  #show(given: string): void {
    const output = this.#output;
    let text: string;
    try {
      text = decrypted(this.#encryption, given, ({ from, topic }) => contextOfMessage(from, topic));
    } catch (error) {
      noteError(output, this.#options.json === true, error);
      return;
    }
    const { op, ...event } = JSON.parse(text);
    if (op === 'goaway')
      throw new FlowbusError(
        !event.reconnect && isErrorCode(event.code) ? event.code : 'DISCONNECTED',
        event.message,
      );
    if (op === 'gap')
      this.#note(
        'gap',
        event,
        `${event.missed === -1 ? 'some' : event.missed} messages missed (${event.reason})`,
      );
    if (op === 'warning') this.#note('warning', event, event.message);
    if (op !== 'message') return;
    this.#seen++;
    if (this.#options.json) output.line(text.replace('"op":"message",', ''));
    else {
      const [topic, from, payload] = [event.topic, event.from, payloadIn(text, event)].map(escapeControl);
      output.line(`${output.cyan(topic)}  ${output.dim(from)}  ${payload}`);
    }
  }

  #note(event: string, fields: object, text: string): void {
    note(this.#output, this.#options.json === true, event, fields, text);
  }
}

/** Prints the messages on `patterns` without connecting as `agentId`. */
export function watch(
  client: HttpClient,
  agentId: string,
  patterns: readonly string[],
  maySkip: boolean,
  options: WatchOptions,
  output: Output,
): Promise<Exit> {
  return new Watch(patterns, maySkip, options, output).run(client, agentId);
}
