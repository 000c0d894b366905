/**
 * A mock model on loopback. It speaks the formats of `model-answers.ts`, streamed or not.
 *
 * A request with tools gets a loop of three turns: calls of its first tool with "a" and "b", a call with "c", and the
 * text "final answer <random>". A request without tools gets that text at once. Each answer uses 100 + 20 tokens.
 * A request may name an earlier answer instead of repeating its conversation.
 *
 * The first part of a path names an account, so a client's base URL is `<url>/<account>/v1`. As a program it prints its
 * URL. `POST /<account>/control` with a `Control` steers an account, and both that and a GET return its `Counts`.
 */
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text as textOf } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { gzipSync } from 'node:zlib';
import { type Answer, FORMATS } from './model-answers.js';

/**
 * - `cut`, `reset`, `error`: the answer ends early, loses its connection, or ends with an error event.
 * - `unknown`: the answer is `{"unknown":"format"}`.
 * - An object is sent as it is, and costs nothing. Null is no fault.
 */
export type Fault = 'cut' | 'reset' | 'error' | 'unknown' | Reply | null;
interface Reply {
  status: number;
  headers?: Record<string, string>;
  body?: string;
}

export interface Control {
  /** One for each of the next requests. */
  faults?: Fault[];
  /** Requests of this turn (1 to 3) wait until this is 0 again. One whose client has gone by then costs nothing. */
  hold?: number;
  /** Streams wait before their last events until this is false again. */
  holdTail?: boolean;
}

export interface Counts {
  paid: number;
  /** The requests that wait now. */
  held: number;
  /** When each request came (ms since the epoch). */
  arrivals: number[];
}

export type Account = Required<Control> & Counts & { readonly url: string };

/** A conversation that the provider keeps, up to one of its answers. */
interface Thread {
  readonly tool: Tool | null;
  readonly results: number;
  isContinued: boolean;
}

interface Tool {
  readonly name: string;
  readonly parameter: string;
}

const JSON_TYPE = { 'content-type': 'application/json' };
/** The gateway puts several results into one message of the role "tool". */
const TOOL_RESULT =
  /"role":"tool"(?!,"content":\[)|"type":"(function_call_output|function_result|tool[-_]result)"|"functionResponse":/g;
const GATEWAY_STREAMS = 'ai-language-model-streaming';
const ERROR = { type: 'error', error: { type: 'overloaded_error', message: 'Overloaded' } };
const CONTINUED = {
  type: 'error',
  error: {
    type: 'invalid_request_error',
    message: 'Another request has continued from this message.',
    details: { error_code: 'thread_already_continued' },
  },
};

export class ModelServer {
  readonly #accounts = new Map<string, Account>();
  /** By the id of the answer. */
  readonly #threads = new Map<string, Thread>();
  readonly #server = createServer((req, res) => void this.#serve(req, res).catch(() => res.destroy()));

  static async start(): Promise<ModelServer> {
    const model = new ModelServer();
    await once(model.#server.listen(0, '127.0.0.1'), 'listening');
    return model;
  }

  get url(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** A test in the same process sets and reads the fields directly. */
  account(name: string = randomUUID()): Account {
    const url = `${this.url}/${name}`;
    if (!this.#accounts.has(name))
      this.#accounts.set(name, { url, faults: [], hold: 0, holdTail: false, paid: 0, held: 0, arrivals: [] });
    return this.#accounts.get(name)!;
  }

  close(): void {
    this.#server.close().closeAllConnections();
  }

  async #serve(req: IncomingMessage, res: ServerResponse): Promise<unknown> {
    const { pathname: path, searchParams } = new URL(req.url!, this.url);
    const account = this.account(path.split('/')[1]);
    const request = JSON.parse((await textOf(req)) || '{}');
    if (path.endsWith('/control'))
      return res.writeHead(200, JSON_TYPE).end(JSON.stringify(Object.assign(account, request)));
    account.arrivals.push(Date.now());
    const fault = account.faults.shift() ?? null;
    if (fault !== null && typeof fault === 'object')
      return res
        .writeHead(fault.status, { ...JSON_TYPE, ...fault.headers })
        .end(fault.body ?? JSON.stringify(ERROR));
    if (path.endsWith('/embeddings')) {
      const data = [{ object: 'embedding', index: 0, embedding: [++account.paid] }];
      return res
        .writeHead(200, JSON_TYPE)
        .end(JSON.stringify({ object: 'list', data, usage: { prompt_tokens: 2 } }));
    }
    const format = Object.keys(FORMATS).find((end) => path.endsWith(end));
    if (format === undefined) return res.writeHead(404).end();

    const earlier = this.#threads.get(
      request.previous_response_id ?? request.previous_interaction_id ?? request.thread?.previous_message_id,
    );
    // Anthropic's threads do not branch, so a client must begin a new one if its request got no answer.
    if (request.thread && earlier?.isContinued)
      return res.writeHead(400, JSON_TYPE).end(JSON.stringify(CONTINUED));
    if (earlier) earlier.isContinued = true;
    const tool = firstTool(request) ?? earlier?.tool ?? null;
    const results = (earlier?.results ?? 0) + (JSON.stringify(request).match(TOOL_RESULT)?.length ?? 0);
    const turn = results === 0 ? 1 : results < 3 ? 2 : 3;
    await holdWhile(() => account.hold === turn, account, res);
    if (res.destroyed) return;
    account.paid++;
    if (fault === 'unknown') return res.writeHead(200, JSON_TYPE).end('{"unknown":"format"}');
    const calls = tool ? [['a', 'b'], ['c'], []][turn - 1].map((value) => ({ [tool.parameter]: value })) : [];
    const answer = FORMATS[format]({
      model: request.model ?? /([^/]+):\w+$/.exec(path)?.[1],
      tool: tool?.name ?? '',
      calls,
      text: calls.length > 0 ? null : `final answer ${randomUUID().slice(0, 8)}`,
      includesUsage: request.stream_options?.include_usage === true,
    });
    if ('id' in answer.whole) this.#threads.set(`${answer.whole.id}`, { tool, results, isContinued: false });
    if (request.stream || searchParams.get('alt') === 'sse' || req.headers[GATEWAY_STREAMS] === 'true')
      return stream(answer, fault, account, res);
    const whole = format === ':streamGenerateContent' ? [...answer.head, ...answer.tail] : answer.whole;
    const body = gzipSync(JSON.stringify(fault === 'error' ? ERROR : whole));
    res.writeHead(200, {
      ...JSON_TYPE,
      'content-encoding': 'gzip',
      'content-length': body.length,
      'set-cookie': 'private=1',
    });
    return fault === 'cut' || fault === 'reset'
      ? res.write(body.subarray(0, 40), () => res.destroy())
      : res.end(body);
  }
}

// biome-ignore lint/suspicious/noExplicitAny: each vendor declares tools in another shape
function firstTool({ tools }: any): Tool | null {
  if (!tools?.length) return null;
  const tool = tools[0].function ?? tools[0].functionDeclarations?.[0] ?? tools[0];
  const schema = tool.parameters ?? tool.input_schema ?? tool.inputSchema ?? tool.parametersJsonSchema;
  return { name: tool.name, parameter: Object.keys(schema?.properties ?? {})[0] ?? 'what' };
}

async function holdWhile(holds: () => boolean, account: Account, res: ServerResponse): Promise<void> {
  account.held++;
  while (holds() && !res.destroyed) await new Promise((resolve) => setTimeout(resolve, 5));
  account.held--;
}

async function stream({ head, tail }: Answer, fault: Fault, account: Account, res: ServerResponse) {
  const send = async (events: Answer['tail']) => {
    for (const event of events) {
      const name = typeof event === 'object' && 'type' in event ? `event: ${event.type}\n` : '';
      const data = typeof event === 'string' ? event : JSON.stringify(event);
      await new Promise((resolve) => res.write(`${name}data: ${data}\n\n`, resolve));
    }
  };
  res.writeHead(200, { 'content-type': 'text/event-stream' });
  await send(head);
  await holdWhile(() => account.holdTail, account, res);
  if (fault === 'reset') return res.destroy();
  if (fault !== 'cut') await send(fault === 'error' ? [ERROR] : tail);
  return res.end();
}

// Mocha cannot load a file with a top-level await when it runs files one at a time.
if (process.argv[1] === fileURLToPath(import.meta.url))
  void ModelServer.start().then(({ url }) => console.log(url));
