/** A2A over HTTP: picks the version, and lets the official library turn JSON-RPC into calls of an `A2aAgent`. */
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import type { ServerResponse } from 'node:http';
import { AgentCard } from '@a2a-js/sdk';
import { isV1JsonRpcMethod } from '@a2a-js/sdk/compat/v0_3';
import { LegacyJsonRpcTransportHandler } from '@a2a-js/sdk/compat/v0_3/server';
import {
  A2AError,
  PushNotificationNotSupportedError,
  RequestMalformedError,
  TaskNotFoundError,
  UnsupportedOperationError,
  VersionNotSupportedError,
} from '@a2a-js/sdk/errors';
import { type A2ARequestHandler, JsonRpcTransportHandler, ServerCallContext } from '@a2a-js/sdk/server';
import { FlowbusError } from '../../../lib/errors.js';
import { answerJson, type HttpCall } from '../../../shards/serving/connections/http/answer.js';
import { QUESTION_KEY } from '../a2a-parts.js';
import { A2aAgent } from './a2a-agent.js';
import { cardOf, offerOf, unknownCapability, VERSIONS } from './a2a-card.js';
import type { Caller } from './caller.js';
import { refusalOf } from './refusal.js';

/** Proxies end a stream that is silent for long (ms). */
const HEARTBEAT = 15_000;
/** The library makes an object of each part, however few bytes it had. */
const MAX_PARTS = 100_000;
/** A worker's offer may change with each deploy. A shared cache would show it to callers without a token. */
const CARD_CACHE = { 'Cache-Control': 'private, max-age=60', Vary: 'A2A-Version, Authorization, Origin' };

/** A request to the agent of one capability. `url` is that agent's. */
export interface A2aCall extends HttpCall {
  readonly capability: string;
  readonly url: string;
  readonly signal: AbortSignal;
}

/** A request that names no version means 0.3. A patch number makes no difference. */
function versionOf({ req, query }: HttpCall): string {
  return String(req.headers['a2a-version'] || query.get('A2A-Version') || '0.3')
    .split('.', 2)
    .join('.');
}

/** The directory needs a token. Without a `caller`, the card only says where and how to send one. */
export async function serveCard(call: A2aCall, caller: Caller | null): Promise<void> {
  const offer = caller === null ? {} : await offerOf(caller, call.capability);
  const card = cardOf(call.capability, call.url, caller?.who.needsToken ?? true, offer);
  const json = versionOf(call) === '0.3' ? await cardForBoth(card) : (AgentCard.toJSON(card) as object);
  const ETag = `"${createHash('sha256').update(JSON.stringify(json)).digest('base64url')}"`;
  if (call.req.headers['if-none-match']?.includes(ETag))
    call.res.writeHead(304, { ...CARD_CACHE, ETag }).end();
  else answerJson(call, 200, json, { ...CARD_CACHE, ETag });
}

/** Many clients of 1.0 fetch the card without naming a version. So the card of 0.3 has the fields of 1.0 too. */
async function cardForBoth(card: AgentCard): Promise<object> {
  return merged(AgentCard.toJSON(card) as object, await legacyCard(card));
}

/** Joins the members of two objects at every depth. Where both have another kind of value, `second` wins. */
function merged(first: object, second: object): object {
  const all: Record<string, unknown> = { ...first };
  for (const [name, value] of Object.entries(second)) {
    const own = all[name];
    all[name] = own?.constructor === Object ? merged(own, value) : (value ?? own);
  }
  return all;
}

/** The library exports its translation of a card only as the answer to this method. */
async function legacyCard(card: AgentCard): Promise<object> {
  const handler: Partial<A2ARequestHandler> = { getAuthenticatedExtendedAgentCard: async () => card };
  const request = { jsonrpc: '2.0', id: 0, method: 'agent/getAuthenticatedExtendedCard' };
  const transport = new LegacyJsonRpcTransportHandler(handler as A2ARequestHandler);
  return ((await transport.handle(request, new ServerCallContext())) as { result: object }).result;
}

export async function serveRpc(
  call: A2aCall,
  caller: Caller,
  request: Record<string, unknown>,
): Promise<void> {
  const { res } = call;
  const version = versionOf(call);
  const isLegacy = version === '0.3';
  let http: { status: number; headers?: Record<string, string> } = { status: 200 };
  // A2A has errors for mistakes in a call. Any other failure keeps its HTTP status.
  const translated = (thrown: unknown): Error => {
    const mistake = mistakeOf(thrown);
    if (mistake !== null) return mistake;
    const isUnserved = thrown instanceof FlowbusError && thrown.code === 'NO_MAILBOX';
    const refusal = refusalOf(isUnserved ? unknownCapability(call.capability) : thrown);
    http = refusal;
    return new A2AError({ message: refusal.message, metadata: { code: refusal.code } });
  };
  const handler = handlerOf(call, caller, (thrown) => Promise.reject(translated(thrown)));
  try {
    if (!VERSIONS.includes(version))
      throw new VersionNotSupportedError(`Set the header A2A-Version to ${VERSIONS.join(' or ')}.`);
    if (isLegacy && isV1JsonRpcMethod(request.method))
      throw new VersionNotSupportedError(`${request.method} needs the header A2A-Version: 1.0.`);
    const { params } = request as { params?: { message?: { parts?: unknown[] } } };
    if ((params?.message?.parts?.length ?? 0) > MAX_PARTS)
      throw new RequestMalformedError(`A message may have ${MAX_PARTS} parts.`);
    const transport = isLegacy
      ? new LegacyJsonRpcTransportHandler(handler)
      : new JsonRpcTransportHandler(handler);
    const answer = await transport.handle(request, new ServerCallContext({ requestedVersion: version }));
    if (Symbol.asyncIterator in answer) await writeEvents(call, answer);
    else answerJson(call, http.status, answer, http.headers);
  } catch (thrown) {
    const error = isLegacy
      ? LegacyJsonRpcTransportHandler.mapToLegacyJSONRPCError(translated(thrown))
      : JsonRpcTransportHandler.mapToJSONRPCError(translated(thrown));
    const answer = { jsonrpc: '2.0', id: request.id ?? null, error };
    if (res.headersSent) res.end(`event: error\ndata: ${JSON.stringify(answer)}\n\n`);
    else answerJson(call, http.status, answer, http.headers);
  }
}

/** A2A's error for a mistake in a call, or null for any other failure. */
function mistakeOf(thrown: unknown): Error | null {
  if (thrown instanceof A2AError) return thrown;
  if (!(thrown instanceof FlowbusError)) return null;
  switch (thrown.code) {
    case 'UNKNOWN_TASK':
      return new TaskNotFoundError('You have no such task with this agent.');
    case 'TASK_ENDED':
      return new UnsupportedOperationError('The task has ended. Send the message without a taskId.');
    case 'NO_QUESTION':
      return new UnsupportedOperationError(
        `${thrown.message} An answer names its question by the metadata "${QUESTION_KEY}".`,
      );
    case 'TASK_ID_TAKEN':
    case 'BAD_OPTION':
      return new RequestMalformedError(
        `${thrown.message} Here "id" is the messageId, and "conversation" the contextId.`,
      );
    default:
      return null;
  }
}

/** The library catches the errors of single calls, so `fail` translates them first. It lets those of streams pass. */
function handlerOf(
  { capability, url }: A2aCall,
  caller: Caller,
  fail: (thrown: unknown) => Promise<never>,
): A2ARequestHandler {
  const agent = new A2aAgent(caller, capability);
  const { needsToken } = caller.who;
  const noPush = (): Promise<never> => Promise.reject(new PushNotificationNotSupportedError());
  return {
    getAgentCard: async () => cardOf(capability, url, needsToken),
    getAuthenticatedExtendedAgentCard: () =>
      offerOf(caller, capability).then((offer) => cardOf(capability, url, needsToken, offer), fail),
    sendMessage: (request) => agent.send(request).catch(fail),
    sendMessageStream: (request) => agent.stream(request),
    getTask: (request) => agent.get(request).catch(fail),
    cancelTask: ({ id }) => agent.cancel(id).catch(fail),
    listTasks: (request) => agent.list(request).catch(fail),
    resubscribe: ({ id }) => agent.subscribe(id),
    createTaskPushNotificationConfig: noPush,
    getTaskPushNotificationConfig: noPush,
    listTaskPushNotificationConfigs: noPush,
    deleteTaskPushNotificationConfig: noPush,
  };
}

/** Takes the next event only when the client has room for it. */
async function writeEvents({ res, signal }: A2aCall, events: AsyncIterable<object>): Promise<void> {
  for await (const event of events) {
    if (!res.headersSent) beginEvents(res);
    const { result } = event as { result?: { kind?: string; final?: boolean; status?: { state: string } } };
    // In 0.3 the last event of a stream is `final`. The library does not know that a question ends the stream.
    if (result?.kind === 'status-update' && result.status?.state === 'input-required') result.final = true;
    if (!res.write(`data: ${JSON.stringify(event)}\n\n`)) await once(res, 'drain', { signal });
  }
  res.end();
}

function beginEvents(res: ServerResponse): void {
  res.writeHead(200, {
    'Content-Type': 'text/event-stream',
    'Cache-Control': 'no-store',
    'X-Accel-Buffering': 'no',
  });
  const timer = setInterval(() => {
    if (!res.writableEnded && res.writableLength === 0) res.write(':\n\n');
  }, HEARTBEAT);
  res.once('close', () => clearInterval(timer));
}
