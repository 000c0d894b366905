/** `POST /v1/publish/<topic>`: parses and checks the request, and publishes its message. */

import { isUtf8 } from 'node:buffer';
import type { IncomingMessage } from 'node:http';
import { type ErrorCode, FlowbusError } from '../../../../lib/errors.js';
import { topicProblem } from '../../../../lib/topics/topic.js';
import { MAX_PARSED } from '../../../../lib/wire/content.js';
import { MAX_KEY, MAX_MESSAGE_ID } from '../../../../lib/wire/extensions.js';
import { Encoding, LANE_NORMAL, LANES } from '../../../../lib/wire/frame.js';
import { nearJsonProblem } from '../../../../lib/wire/json-text.js';
import { isChosenMessageId } from '../../../../lib/wire/message-naming.js';
import { checkRetry, type Retry } from '../../../../lib/wire/retry.js';
import { generatedId } from '../../../../lib/wire/task-ids.js';
import { utf8 } from '../../../../lib/wire/text.js';
import { plainText } from '../../../../lib/wire/windows-text.js';
import { clientOfRequest } from '../client-of.js';
import { digestOfUpload, namingFor, Pooled, reserve, roomFor } from '../uploads.js';
import { type AuthorisedCall, answerJson } from './answer.js';
import type { HttpApi } from './api.js';
import { extensionsOf, type HttpPublishOptions } from './publishers.js';
import { checkNames } from './query.js';

/** Each parameter may also be given as the header `flowbus-<name>`. */
export const PUBLISH_PARAMETERS = [
  'priority',
  'ttl',
  'key',
  'retain',
  'assured',
  'id',
  'delay',
  'maxAttempts',
  'retryBase',
  'retryCap',
] as const;

export async function publish(call: AuthorisedCall, api: HttpApi): Promise<object | undefined> {
  const { context, publishers } = api;
  const { req, query, rights } = call;
  context.limiter.charge(rights, 'messages', 1);
  const topic = topicOf(call.rest);
  admit(call, api, topic);
  const options = publishOptions(req, query);
  const id = assuredIdOf(req, query);
  const { content, pooled, warning } = await readContent(call, api, topic, options, id);
  try {
    await publishers.awaitOlderValues(topic, options.retain);
    const publisher = publishers.of(rights);
    if (id !== undefined) return { ...(await publisher.store(topic, ...content, id)), warning };
    checkSent(topic, publisher.publish(topic, ...content));
  } catch (error) {
    throw failed(error, pooled, id);
  }
  answerJson(call, 202, { accepted: true, warning });
  return undefined;
}

/** Throws FORBIDDEN_TOPIC unless the client may publish on `topic`. */
export function admit({ rights }: AuthorisedCall, { context }: HttpApi, topic: string): void {
  const refusal = rights.publishRefusal(topic, context.sessions.directory);
  if (refusal !== null) throw new FlowbusError('FORBIDDEN_TOPIC', refusal);
}

/** Reads the body, and puts a large one into the pool. Free `pooled` if the message is not published. */
export async function readContent(
  call: AuthorisedCall,
  { context, bodies, publishers }: HttpApi,
  topic: string,
  options: HttpPublishOptions,
  id?: string,
): Promise<{ content: [Uint8Array, Encoding, HttpPublishOptions]; pooled: Pooled | null; warning?: string }> {
  const { req, rights } = call;
  const isNamed = isChosenMessageId(id);
  // The extension has the same size for every digest.
  const naming = isNamed ? namingFor(rights.identity, topic, 0) : undefined;
  const message = {
    topic,
    lane: options.lane,
    extensions: { ...extensionsOf(options), messageId: id, naming },
  };
  const client = clientOfRequest(rights);
  const small = roomFor(message, context.maxPayload);
  const body = await bodies.read(call, {
    small,
    limit: options.retain ? small : context.maxMessage,
    reserve: (bytes) => {
      if (id === undefined && publishers.of(rights).gate.isHeld(message)) throw held(topic);
      return reserve(context, client, bytes);
    },
  });
  context.limiter.charge(rights, 'bytes', body.length);
  const { payload, encoding, warning } = payloadOf(req.headers['content-type'], body);
  const upload = { encoding, bytes: payload };
  const named = isNamed
    ? { ...options, naming: namingFor(rights.identity, topic, digestOfUpload(upload)) }
    : options;
  if (payload.length <= small) return { content: [payload, encoding, named], pooled: null, warning };
  const pooled = new Pooled(context, client, upload);
  await pooled.share(message).catch((error: unknown) => {
    throw failed(error, pooled, id);
  });
  return {
    content: [pooled.notice, Encoding.json, { ...named, standIn: pooled.standIn }],
    pooled,
    warning,
  };
}

/** Frees the payload of a message that was not published, and returns the error for the client. */
function failed(error: unknown, pooled: Pooled | null, id: string | undefined): unknown {
  pooled?.free();
  if (pooled === null || id === undefined || !(error instanceof FlowbusError)) return error;
  // An error of `share` lacks the id, which the client needs to repeat the request.
  return new FlowbusError(error.code, error.message, { messageId: utf8(id) });
}

/** Throws the error of a live message that was refused. */
export function checkSent(topic: string, result: 'ok' | ErrorCode): void {
  if (result !== 'ok') throw result === 'OVERLOADED' ? held(topic) : new FlowbusError(result);
}

function held(topic: string): FlowbusError {
  return new FlowbusError(
    'OVERLOADED',
    `A subscriber of ${topic} is behind: "flowbus agents" names it. Try again after the time in the Retry-After header.`,
  );
}

/** Decodes the topic in the path. Throws BAD_TOPIC. */
export function topicOf(encoded: string): string {
  let topic: string;
  try {
    topic = decodeURIComponent(encoded);
  } catch {
    throw new FlowbusError('BAD_TOPIC', 'The topic in the path is not percent-encoded UTF-8.');
  }
  const problem = topicProblem(topic);
  if (problem !== null) throw new FlowbusError('BAD_TOPIC', `${problem}.`);
  return topic;
}

/** The header's only value as UTF-8 text, or null if it is missing. */
function headerText(req: IncomingMessage, name: string): string | null {
  const values = req.headersDistinct[name.toLowerCase()];
  if (values === undefined) return null;
  // Node decodes headers as Latin-1.
  const bytes = Buffer.from(values[0], 'latin1');
  if (values.length > 1 || !isUtf8(bytes)) {
    throw new FlowbusError('BAD_OPTION', `Give ${name} only once, as UTF-8.`);
  }
  return bytes.toString();
}

/** The value of `?name=` or of the header `flowbus-name`, or null. Giving both is ambiguous, and refused. */
export function optionText(req: IncomingMessage, query: URLSearchParams, name: string): string | null {
  const header = headerText(req, `flowbus-${name}`);
  const parameter = query.get(name);
  if (header !== null && parameter !== null) {
    throw new FlowbusError(
      'BAD_OPTION',
      `Give ${name} only once, as a parameter or as the header flowbus-${name}.`,
    );
  }
  return parameter ?? header;
}

/** The options of a request, except `assured` and `id`. Throws BAD_OPTION. `roomFor` checks the ranges. */
function publishOptions(req: IncomingMessage, query: URLSearchParams): HttpPublishOptions {
  checkNames(query, PUBLISH_PARAMETERS);
  const lane = laneOf(req, query);
  const ttl = numberOf(optionText(req, query, 'ttl'));
  const key = optionText(req, query, 'key');
  if (key !== null && (key === '' || Buffer.byteLength(key) > MAX_KEY)) {
    throw new FlowbusError('BAD_OPTION', `key must be 1 to ${MAX_KEY} bytes.`);
  }
  const delay = numberOf(optionText(req, query, 'delay'));
  const retry = retryOf(req, query);
  if ((delay ?? retry) !== null && !switchOf(req, query, 'assured')) {
    const what = delay === null ? 'maxAttempts, retryBase and retryCap are' : 'delay is';
    throw new FlowbusError('BAD_OPTION', `${what} for messages with assured=true.`);
  }
  return { lane, ttl, key, retain: switchOf(req, query, 'retain'), delay, retry };
}

export function laneOf(req: IncomingMessage, query: URLSearchParams): number {
  const priority = optionText(req, query, 'priority');
  const lane = priority === null ? LANE_NORMAL : (LANES as readonly string[]).indexOf(priority);
  if (lane < 0) throw new FlowbusError('BAD_OPTION', `priority must be one of ${LANES.join(', ')}.`);
  return lane;
}

/** Returns 0 for text that is not a number, so that the caller's range check refuses it. */
export function numberOf(text: string | null): number | null {
  if (text === null) return null;
  return /^\d{1,10}$/.test(text) ? Number(text) : 0;
}

export function switchOf(req: IncomingMessage, query: URLSearchParams, name: string): boolean {
  const text = optionText(req, query, name) ?? 'false';
  if (text !== 'true' && text !== 'false')
    throw new FlowbusError('BAD_OPTION', `${name} must be true or false.`);
  return text === 'true';
}

export function retryOf(req: IncomingMessage, query: URLSearchParams): Retry | null {
  const part = (name: string): number | undefined => numberOf(optionText(req, query, name)) ?? undefined;
  const retry = { maxAttempts: part('maxAttempts'), base: part('retryBase'), cap: part('retryCap') };
  if ((retry.maxAttempts ?? retry.base ?? retry.cap) === undefined) return null;
  checkRetry(retry);
  return retry;
}

/** The id of an assured message, random unless the client gave one. Undefined for a live one. Throws BAD_OPTION. */
function assuredIdOf(req: IncomingMessage, query: URLSearchParams): string | undefined {
  const assured = switchOf(req, query, 'assured');
  const id = optionText(req, query, 'id');
  if (id === null) return assured ? generatedId() : undefined;
  if (!assured) throw new FlowbusError('BAD_OPTION', 'id is for messages with assured=true.');
  if (id === '' || Buffer.byteLength(id) > MAX_MESSAGE_ID)
    throw new FlowbusError('BAD_OPTION', `id must be 1 to ${MAX_MESSAGE_ID} bytes.`);
  return id;
}

/** The content type that `curl -d` gives to any body, and browsers to forms. */
const FORM = 'application/x-www-form-urlencoded';

/** Guesses as `flowbus pub` does: a JSON object or array is JSON, and other UTF-8 is text. */
function guessed(payload: Uint8Array): Encoding {
  if (!isUtf8(payload)) return Encoding.bytes;
  if (payload.length > MAX_PARSED) return Encoding.text;
  const text = textOf(payload);
  if (!/^\s*[{[]/.test(text)) return Encoding.text;
  try {
    JSON.parse(text);
    return Encoding.json;
  } catch {
    return Encoding.text;
  }
}

function textOf(payload: Uint8Array): string {
  return Buffer.from(payload.buffer, payload.byteOffset, payload.byteLength).toString();
}

/** The encoding for a content type: JSON, text, or bytes for all other types. Null if the body decides. */
function encodingOf(type: string): Encoding | null {
  if (type === 'application/json' || /^application\/.+\+json$/.test(type)) return Encoding.json;
  if (type === FORM) return null;
  return type.startsWith('text/') ? Encoding.text : Encoding.bytes;
}

export interface Posted {
  readonly payload: Uint8Array;
  readonly encoding: Encoding;
  /** Tells the client that the body looks like mistyped JSON. */
  readonly warning?: string;
}

/** The payload in a body. Throws BAD_UTF8 or BAD_JSON if the body does not match its content type. */
export function payloadOf(contentType: string | undefined, body: Uint8Array): Posted {
  const type = (contentType ?? '').split(';', 1)[0].trim().toLowerCase();
  const declared = encodingOf(type);
  if (declared === Encoding.bytes) return { payload: body, encoding: declared };
  const plain = plainText(body);
  // The limits were checked for the body's size, so it must not grow. UTF-16 would if it is mostly in an Asian script.
  const unmarked = plain.length > body.length ? body : plain;
  const encoding = declared ?? guessed(unmarked);
  if (encoding === Encoding.bytes) return { payload: body, encoding };
  if (!isUtf8(unmarked)) throw new FlowbusError('BAD_UTF8', 'The body is not valid UTF-8.');
  if (unmarked.length > MAX_PARSED) return { payload: unmarked, encoding };
  if (encoding === Encoding.text) {
    const warning = type === FORM ? nearJsonProblem(textOf(unmarked)) : null;
    return { payload: unmarked, encoding, warning: warning ?? undefined };
  }
  try {
    JSON.parse(textOf(unmarked));
  } catch (error) {
    throw new FlowbusError('BAD_JSON', `The body is not JSON: ${(error as Error).message}.`);
  }
  return { payload: unmarked, encoding };
}
