/** A client of the JSON protocol, as any script could write it. It sends nothing by itself, not even acks. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { ClientOptions, WebSocket } from 'ws';
import { openSocket, SUBPROTOCOL } from './sockets.js';
import { Changes, until } from './until.js';

/** One WebSocket message from the broker. */
export interface JsonAnswer {
  [field: string]: unknown;
  op: string;
  ref?: number;
  code?: string;
  message?: string;
  id?: string;
  key?: string;
  stored?: number;
  mailbox?: number;
  offset?: number;
  attempt?: number;
  redelivered?: number;
  lease?: number;
  topic?: string;
  from?: string;
  data?: unknown;
}

export class JsonClient {
  readonly socket: WebSocket;
  readonly received: JsonAnswer[] = [];
  /** The same as `received`, before parsing. */
  readonly texts: string[] = [];
  /** The close code, once the connection is closed. */
  closed: number | null = null;
  onMessage: (message: JsonAnswer) => void = () => {};
  readonly #changes = new Changes();
  #closeReason = '';
  #lastRef = 0;

  private constructor(socket: WebSocket) {
    this.socket = socket;
    socket.on('message', (data: Buffer, isBinary) => {
      const end = isBinary ? data.indexOf('\n') : data.length;
      const text = data.toString('utf8', 0, end);
      const answer = JSON.parse(text) as JsonAnswer;
      if (isBinary) answer.data = data.subarray(end + 1);
      this.texts.push(text);
      this.received.push(answer);
      if (answer.op === 'message') this.onMessage(answer);
      this.#changes.happened();
    });
    socket.once('close', (code, reason) => {
      this.closed = code;
      this.#closeReason = reason.toString();
      this.#changes.happened();
    });
  }

  /** Connects without saying hello. An `agentId` goes into the URL, where it decides the shard. */
  static async open(url: string, agentId?: string): Promise<JsonClient> {
    const client = new JsonClient(openSocket(agentId === undefined ? url : `${url}/?agentId=${agentId}`, []));
    await once(client.socket, 'open');
    return client;
  }

  /** Connects to the shard of `agentId`, and resolves after the welcome. */
  static async joinAs(url: string, agentId: string, capabilities: string[] = []): Promise<JsonClient> {
    const client = await JsonClient.open(url, agentId);
    await client.ask({ op: 'hello', agentId, capabilities }, 'welcome');
    return client;
  }

  /** Connects to `url` as given, offers the subprotocol, and resolves after the welcome. */
  static async join(
    url: string,
    hello: object,
    { answersPings = true, tls = {} as ClientOptions } = {},
  ): Promise<JsonClient> {
    const client = new JsonClient(openSocket(url, [SUBPROTOCOL], { autoPong: answersPings, ...tls }));
    await once(client.socket, 'open');
    client.send({ op: 'hello', ...hello });
    await client.next('welcome');
    return client;
  }

  get messages(): JsonAnswer[] {
    return this.all('message');
  }

  /** The code and the `fatal` flag of each error. */
  get errors(): [unknown, unknown][] {
    return this.all('error').map(({ code, fatal }) => [code, fatal]);
  }

  all(op: string): JsonAnswer[] {
    return this.received.filter((answer) => answer.op === op);
  }

  /** Sends an object as JSON. Sends a string or a buffer unchanged. */
  send(operation: object | string | Buffer, binary = false): void {
    const isRaw = typeof operation === 'string' || Buffer.isBuffer(operation);
    this.socket.send(isRaw ? operation : JSON.stringify(operation), { binary });
  }

  /** Sends an operation with its payload as raw bytes. */
  sendRaw(operation: object, bytes: Uint8Array): void {
    this.send(Buffer.concat([Buffer.from(`${JSON.stringify(operation)}\n`), bytes]), true);
  }

  /** Resolves with the first answer, past or future, that matches `op` and `ref` where they are given. */
  async next(op?: string, ref?: number): Promise<JsonAnswer> {
    const matches = (answer: JsonAnswer): boolean =>
      (op === undefined || answer.op === op) && (ref === undefined || answer.ref === ref);
    const what = (): string => `${op ?? 'an answer'} (received: ${this.texts.slice(-20)})`;
    await until(what, () => this.received.some(matches) || this.closed !== null, { changes: this.#changes });
    return this.received.find(matches) ?? assert.fail(`closed with ${this.closed} before ${what()}`);
  }

  /** Sends an operation and resolves with its answer. Without `op`, that answer may be an error. */
  ask(operation: Record<string, unknown> & { ref?: number }, op?: string): Promise<JsonAnswer> {
    const { ref = ++this.#lastRef } = operation;
    this.send({ ...operation, ref });
    return this.next(op, ref);
  }

  /** Resolves when the broker has handled everything sent so far. */
  async settle(): Promise<void> {
    await this.ask({ op: 'ping' }, 'pong');
  }

  async ended(): Promise<{ code: number; reason: string }> {
    await until('the close', () => this.closed !== null, { changes: this.#changes });
    return { code: this.closed!, reason: this.#closeReason };
  }

  /** Closes cleanly, after everything sent so far. */
  async leave(): Promise<void> {
    this.socket.close();
    await this.ended();
  }

  /** Breaks the connection. */
  end(): void {
    this.socket.terminate();
  }
}
