/**
 * Runs a request that may act, and that calls no model, as a tool of a durable handler. So a replay gets its response, and
 * a changed request stops the task instead of acting again. The name of a conversation does not find such a request,
 * because a changed one may be another effect, which would then be skipped.
 */
import { FlowbusError } from '../../../errors.js';
import { TOOL_STEP } from '../../../wire/checkpoint-names.js';
import type { TaskEvent } from '../../../wire/task.js';
import { toHex, utf8 } from '../../../wire/text.js';
import { masked } from '../../masking.js';
import { joined } from '../../payloads/packing.js';
import type { Durable } from '../durable/durable.js';
import type { Host } from '../durable/host.js';
import { VERBATIM } from '../durable/stored-errors.js';
import { MAX_TOOL_NAME, Tools } from '../durable/tools.js';
import { asUnstorable } from '../durable/values.js';
import { MAX_ANSWER } from './answer-parser.js';
import { credentialIn, type Sent } from './logins.js';
import { responseTo, startOf } from './refusals.js';
import type { Fetch } from './request.js';
import { sha256 } from './request-hasher.js';
import { type Head, headOf, responseOf } from './stored-answer.js';

const REQUEST_TOOL = /^[A-Z]+ \S+ [0-9a-f]{20}-/;
/** A wider rule would take requests for equal that differ in a parameter such as `key` or `env`. */
const CREDENTIAL = /^(api|access|auth)[-_]?(key|token)$|^sig$|signature$/i;

export class OtherRequests {
  readonly #attempt: Host;
  readonly #durable: Durable;
  readonly #tools: Tools;
  /** No such request is stored. Release 0.5.0 has sent them without storing them, so one may come before finished tools. */
  readonly #mayBeInserted: boolean;
  /** By a request's digest: the stored failure that its latest replay has had. */
  readonly #failures = new Map<string, TaskEvent>();

  constructor(attempt: Host, durable: Durable) {
    this.#attempt = attempt;
    this.#durable = durable;
    this.#tools = new Tools(attempt, durable);
    this.#mayBeInserted = !durable.replay.known
      .values()
      .some((step) => REQUEST_TOOL.test(step) && TOOL_STEP.test(step));
  }

  /** `send` passes the budget and the quota. `text` is the body, if that is text. */
  async fetch(send: Fetch, text: string, ...[input, init]: Parameters<Fetch>): Promise<Response> {
    const { idleness, replay, steps } = this.#durable;
    const request = new Request(input, { ...init, duplex: 'half' } as RequestInit);
    const sent = { method: request.method, url: new URL(request.url), headers: request.headers, text };
    const tool = `${sent.method} ${sent.url.host}`.slice(0, MAX_TOOL_NAME);
    const { body, digest } = await this.#durable.fetching(idleness.work(() => read(request)));
    const sendBody = (): Promise<Response> =>
      send(request.url, {
        ...init,
        method: request.method,
        headers: request.headers,
        signal: request.signal,
        body,
      });
    const run = (step: string): Promise<unknown> => {
      const stored = replay.checkpoints.get(step);
      if (stored?.checkpoint?.threw) this.#failures.set(digest, stored);
      return steps.call({ name: step, fn: async () => this.#storable(await sendBody(), sent) });
    };
    try {
      const failure = this.#failures.get(digest);
      if (this.#failures.delete(digest)) await this.#beforeRepeat(failure!, request.signal);
      const stored = await this.#tools.call(tool, digest, undefined, run, this.#mayBeInserted);
      const { head, bytes } = stored as { head: Head; bytes: Uint8Array };
      return responseOf(head, bytes);
    } catch (error) {
      const refusal = Object(error)[VERBATIM];
      if (refusal !== undefined) return responseOf(refusal.head, utf8(refusal.text));
      return responseTo(error) ?? Promise.reject(error);
    }
  }

  /** A refusal is thrown, so that it counts as a failed step, which a retry may run again. */
  async #storable(response: Response, sent: Sent): Promise<{ head: Head; bytes: Uint8Array }> {
    const head = headOf(response);
    if (head.status >= 400) throw await refusedRequest(head, response);
    const bytes = await bytesOf(response, 'response');
    const credential = credentialIn(response.headers, new TextDecoder().decode(bytes), sent);
    if (credential === undefined) return { head, bytes };
    const error = new FlowbusError(
      'SECRET_IN_RESPONSE',
      `The response to a ${sent.method} to ${sent.url.host} has a credential (${credential}), so task.fetch cannot store it. If the request is a login, send it with the global fetch. Otherwise make it inside task.step(), and return no secret.`,
    );
    // A client or a retry would repeat the request, which has had its effect.
    this.#attempt.finish({ ...this.#attempt.failure('error', error), final: true }, error);
    throw error;
  }

  /** As for the calls of models, a repeat that no earlier run has made waits for the signal that has prevented it then. */
  async #beforeRepeat({ n, checkpoint }: TaskEvent, signal: AbortSignal): Promise<void> {
    const { failures, guard, idleness, replay } = this.#durable;
    const stem = checkpoint!.name.slice(0, checkpoint!.name.lastIndexOf('-'));
    if (replay.checkpoints.keys().some((step) => step.startsWith(stem))) return;
    const reason = 'The handler repeats a request, although it has acted on its failure.';
    await idleness.work(() =>
      guard.hold(() => (signal.aborted ? undefined : failures.dependentOf(n)), reason, '', true),
    );
    signal.throwIfAborted();
  }
}

/** The digest leaves out what may differ between runs: a key in the query, and the boundary of a form. */
async function read(request: Request): Promise<{ body: BodyInit | null; digest: string }> {
  const { origin, pathname, searchParams } = new URL(request.url);
  const query = [...searchParams].filter(([name]) => !CREDENTIAL.test(name));
  const bytes = await bytesOf(request, 'request');
  const boundary = /boundary="?([^";]+)/i.exec(request.headers.get('content-type') ?? '')?.[1];
  const content = boundary ? new TextDecoder('latin1').decode(bytes).replaceAll(boundary, '') : bytes;
  return {
    body: request.body && (bytes as BodyInit),
    digest: JSON.stringify([origin, pathname, query, toHex(await sha256(content), 0, 16)]),
  };
}

async function refusedRequest(head: Head, response: Response): Promise<Error> {
  for (const [name, value] of Object.entries(head.headers)) head.headers[name] = masked(value);
  return Object.assign(new Error(`The server has answered with the status ${head.status}.`), {
    name: 'RefusedRequest',
    [VERBATIM]: { head, text: masked(await startOf(response)) },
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
