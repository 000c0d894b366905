/**
 * Runs a request that may act, and that calls no model, as a tool of a durable handler. So a replay gets its response, and
 * a changed request stops the task instead of acting again.
 */
import { FlowbusError } from '../../../errors.js';
import { TOOL_STEP } from '../../../wire/checkpoint-names.js';
import { toHex, utf8 } from '../../../wire/text.js';
import { joined } from '../../payloads/packing.js';
import type { Durable } from '../durable/durable.js';
import type { Host } from '../durable/host.js';
import { isSecretName } from '../durable/secrets.js';
import { MAX_TOOL_NAME, Tools } from '../durable/tools.js';
import { asUnstorable } from '../durable/values.js';
import { MAX_ANSWER } from './answer-parser.js';
import { repeatFailure, responseTo, startOf } from './refusals.js';
import type { Fetch } from './request.js';
import { sha256 } from './request-hasher.js';
import { type Head, headOf, responseOf } from './stored-answer.js';

/** The name of the error that stands for a response with a status of 400 or more. */
const REFUSED = 'RefusedRequest';
const REQUEST_TOOL = /^[A-Z]+ \S+ [0-9a-f]{20}-/;

export class OtherRequests {
  readonly #durable: Durable;
  readonly #tools: Tools;
  /** No such request is stored. Release 0.5.0 has sent them without storing them, so one may come before finished tools. */
  readonly #mayBeInserted: boolean;

  constructor(attempt: Host, durable: Durable) {
    this.#durable = durable;
    this.#tools = new Tools(attempt, durable);
    this.#mayBeInserted = !durable.replay.known
      .values()
      .some((step) => REQUEST_TOOL.test(step) && TOOL_STEP.test(step));
  }

  /** `name` is that of the conversation. `send` passes the budget and the quota. */
  async fetch(name: string | undefined, send: Fetch, ...[input, init]: Parameters<Fetch>): Promise<Response> {
    const { idleness, scopes, steps } = this.#durable;
    const request = new Request(input, { ...init, duplex: 'half' } as RequestInit);
    const url = new URL(request.url);
    const tool = `${request.method} ${url.host}`.slice(0, MAX_TOOL_NAME);
    const route = `${name} ${tool}${url.pathname}`;
    const id = name && `${route} ${scopes.count(route)}`;
    const { body, digest } = await this.#durable.fetching(idleness.work(() => read(request)));
    const sendBody = (): Promise<Response> =>
      send(request.url, {
        ...init,
        method: request.method,
        headers: request.headers,
        signal: request.signal,
        body,
      });
    try {
      const run = (step: string) => steps.call({ name: step, fn: async () => storable(await sendBody()) });
      const stored = await this.#tools.call(tool, digest, id, run, this.#mayBeInserted);
      const { head, bytes } = stored as Awaited<ReturnType<typeof storable>>;
      return responseOf(head, bytes);
    } catch (error) {
      const { name, message, status, type, shouldRetry, retryAfter } = Object(error);
      if (name !== REFUSED) return responseTo(error) ?? Promise.reject(error);
      const response = repeatFailure({ status, shouldRetry }, type, utf8(message));
      response.headers.delete('retry-after-ms');
      if (retryAfter) response.headers.set('retry-after', retryAfter);
      return response;
    }
  }
}

/** The digest leaves out what may differ between runs: a key in the query, and the boundary of a form. */
async function read(request: Request): Promise<{ body: BodyInit | null; digest: string }> {
  const { origin, pathname, searchParams } = new URL(request.url);
  const query = [...searchParams].filter(([name]) => !isSecretName(name) && !/sig/i.test(name));
  const bytes = await bytesOf(request, 'request');
  const boundary = /boundary="?([^";]+)/i.exec(request.headers.get('content-type') ?? '')?.[1];
  const content = boundary ? new TextDecoder('latin1').decode(bytes).replaceAll(boundary, '') : bytes;
  return {
    body: request.body && (bytes as BodyInit),
    digest: JSON.stringify([origin, pathname, query, toHex(await sha256(content), 0, 16)]),
  };
}

/** A refusal is thrown, so that it counts as a failed step, which a retry may run again. */
async function storable(response: Response): Promise<{ head: Head; bytes: Uint8Array }> {
  const { status, headers } = response;
  if (status < 400) return { head: headOf(response), bytes: await bytesOf(response, 'response') };
  throw Object.assign(new Error(await startOf(response)), {
    name: REFUSED,
    status,
    type: headers.get('content-type') ?? '',
    shouldRetry: headers.get('x-should-retry') ?? undefined,
    retryAfter: headers.get('retry-after') ?? undefined,
  });
}

async function bytesOf({ body }: Request | Response, what: string): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of body ?? []) {
    chunks.push(chunk);
    size += chunk.length;
    if (size <= MAX_ANSWER) continue;
    const message = `A ${what} of task.fetch has more than ${MAX_ANSWER} bytes, so it cannot be stored. Make the request inside task.step(), and return what you need of it.`;
    throw asUnstorable(new FlowbusError('PAYLOAD_TOO_LARGE', message));
  }
  return joined(chunks);
}
