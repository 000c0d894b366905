/** `POST /v1/publish/<topic>`: parses and checks the request, and publishes its message. */

import { isUtf8 } from 'node:buffer';
import { randomUUID } from 'node:crypto';
import type { IncomingMessage } from 'node:http';
import type { Steps } from '../../../lib/chores.js';
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import type { Rights } from '../../../lib/security/rights.js';
import { HTTP_SENDER, topicProblem } from '../../../lib/topics/topic.js';
import { isDelay, isTtl, MAX_KEY, MAX_MESSAGE_ID } from '../../../lib/wire/extensions.js';
import { passesHolds } from '../../../lib/wire/flow.js';
import { Encoding, LANE_NORMAL, LANES } from '../../../lib/wire/frame.js';
import { nearJsonProblem } from '../../../lib/wire/json-text.js';
import { DELAY_RULE, type OutgoingExtensions, TTL_RULE } from '../../../lib/wire/outgoing-extensions.js';
import { checkRetry, type Retry } from '../../../lib/wire/retry.js';
import { utf8, withoutBom } from '../../../lib/wire/text.js';
import type { Session } from '../../routing/session.js';
import { clientOfRequest } from '../client-of.js';
import type { ConnectionContext } from '../context.js';
import { FramingPublisher, type UnframedMessage } from '../framing-publisher.js';
import { Pooled, reserve, roomFor } from '../uploads.js';
import { type AuthorisedCall, answerJson } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames } from './query.js';

/** A named sender gives its session up after one to two of these periods without a request (ms). */
const IDLE = 5000;

/** Larger bodies are not parsed. Parsing JSON of this size stops the shard for up to 15 ms. */
const MAX_PARSED = 512 * 1024;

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

export interface HttpPublishOptions {
  /** 0 (critical) to 4 (background). */
  readonly lane: number;
  /** Time to live, 1 to 86,400,000 milliseconds. Null means unlimited. */
  readonly ttl: number | null;
  /** Ordering key, 1 to 255 bytes of UTF-8. */
  readonly key: string | null;
  /** Assured messages only: milliseconds before a mailbox delivers it, 1 to 604,800,000. */
  readonly delay: number | null;
  /** Assured messages only: replaces the mailbox's retry settings. */
  readonly retry: Retry | null;
  /** Keep the message as the last value of its topic. */
  readonly retain: boolean;
  /** Given if the payload is only the notice of a stand-in. */
  readonly standIn?: Uint8Array;
}

export async function publish(call: AuthorisedCall, api: HttpApi): Promise<object | undefined> {
  const { context, bodies, publishers } = api;
  const { req, query, rights } = call;
  context.limiter.charge(rights, 'messages', 1);
  const topic = topicOf(call.rest);
  const refusal = rights.publishRefusal(topic, context.sessions.directory);
  if (refusal !== null) throw new FlowbusError('FORBIDDEN_TOPIC', refusal);
  const options = publishOptions(req, query);
  const id = assuredIdOf(req, query);
  const message = { topic, extensions: { ...extensionsOf(options), messageId: id } };
  const client = clientOfRequest(rights);
  const small = roomFor(message, context.maxPayload);
  const body = await bodies.read(call, {
    small,
    limit: options.retain ? small : context.maxMessage,
    reserve: (bytes) => {
      if (id === undefined && publishers.of(rights).isHeld(topic, options.lane)) throw held(topic);
      return reserve(context, client, bytes);
    },
  });
  context.limiter.charge(rights, 'bytes', body.length);
  const { payload, encoding, warning } = payloadOf(req.headers['content-type'], body);
  const pooled = payload.length <= small ? null : new Pooled(context, client, { encoding, bytes: payload });
  const content: [Uint8Array, Encoding, HttpPublishOptions] =
    pooled === null
      ? [payload, encoding, options]
      : [pooled.notice, Encoding.json, { ...options, standIn: pooled.standIn }];
  try {
    if (pooled !== null) await pooled.share(message);
    await publishers.awaitOlderValues(topic, options.retain);
    const publisher = publishers.of(rights);
    if (id !== undefined) return { ...(await publisher.store(topic, ...content, id)), warning };
    const result = publisher.publish(topic, ...content);
    if (result !== 'ok') throw result === 'OVERLOADED' ? held(topic) : new FlowbusError(result);
  } catch (error) {
    pooled?.free();
    if (pooled === null || id === undefined || !(error instanceof FlowbusError)) throw error;
    // An error of `share` lacks the id, which the client needs to repeat the request.
    throw new FlowbusError(error.code, error.message, { messageId: utf8(id) });
  }
  answerJson(call, 202, { accepted: true, warning });
  return undefined;
}

function held(topic: string): FlowbusError {
  return new FlowbusError(
    'OVERLOADED',
    `A subscriber of ${topic} is behind: "flowbus agents" names it. Try again after the time in the Retry-After header.`,
  );
}

/**
 * The senders of a shard's HTTP API. A token with rights publishes as its agent, and all others as `http`.
 * A slow subscriber can hold a whole session, so each client with rights has its own.
 */
export class HttpPublishers {
  readonly #context: ConnectionContext;
  readonly #shared: HttpPublisher;
  /** The shard's sender numbers bound this table. */
  readonly #named = new Map<string, HttpPublisher>();
  /** By topic, the chore that requests wait for. They share it, and so keep their order. */
  readonly #catchingUp = new Map<string, Promise<void>>();
  #timer: NodeJS.Timeout | null = null;

  constructor(context: ConnectionContext) {
    this.#context = context;
    this.#shared = new HttpPublisher(context, HTTP_SENDER);
  }

  /** Use the result in the same turn. Throws LIMIT_REACHED. */
  of({ identity: { name, grant }, sources }: Rights): HttpPublisher {
    if (sources.length === 0 || name === HTTP_SENDER) return this.#shared;
    const from = grant === null ? HTTP_SENDER : name;
    const key = `${name} as ${from}`;
    const publisher = this.#named.get(key) ?? new HttpPublisher(this.#context, from);
    this.#named.set(key, publisher);
    this.#closeIdleSoon();
    return publisher;
  }

  /** Resolves when a message on `topic` may go. Returns undefined if it may go now. See `ValueOrder.mustWait`. */
  awaitOlderValues(topic: string, retain: boolean): Promise<void> | undefined {
    const { retained, exchange } = this.#context;
    if (retain && !this.#catchingUp.has(topic) && retained.order?.mustWait(exchange, topic)) {
      const given = exchange.chores.run('older last values', retained.order.catchUp(exchange, topic));
      this.#catchingUp.set(
        topic,
        given.finally(() => this.#catchingUp.delete(topic)),
      );
    }
    return this.#catchingUp.get(topic);
  }

  #closeIdleSoon(): void {
    this.#timer ??= setTimeout(() => {
      this.#timer = null;
      this.#context.exchange.chores.background('closing HTTP senders', this.#closeIdle());
      if (this.#named.size > 0) this.#closeIdleSoon();
    }, IDLE).unref();
  }

  *#closeIdle(): Steps {
    for (const [key, publisher] of this.#named) {
      if (publisher.closeIfIdle()) this.#named.delete(key);
      yield;
    }
  }
}

/** Publishes the HTTP requests of one sender. They share one session, and so its credit. */
export class HttpPublisher {
  readonly #context: ConnectionContext;
  readonly #publisher: FramingPublisher;
  readonly #session: Session;
  #sequence = 0;
  /** The sequence number at the last `closeIfIdle`. */
  #checked = -1;
  /** Assured messages that await their outcome. */
  #storing = 0;

  constructor(context: ConnectionContext, name: string) {
    this.#context = context;
    this.#publisher = new FramingPublisher(context);
    this.#session = context.sessions.openPublisher(name);
    // A slow subscriber must block only the requests for its own topics.
    this.#session.credit.holdByTopic();
  }

  /** Whether a slow subscriber keeps a live message from going now. */
  isHeld(topic: string, lane: number): boolean {
    const { credit } = this.#session;
    const isHeld = credit.holds.has(topic) || (credit.isHeld && credit.published >= credit.limit);
    return isHeld && !passesHolds(lane, false);
  }

  /** Publishes a live message. Returns OVERLOADED while a slow subscriber holds the topic. */
  publish(
    topic: string,
    payload: Uint8Array,
    encoding: Encoding,
    options: HttpPublishOptions,
  ): 'ok' | ErrorCode {
    if (this.#context.sessions.isPaused) return 'SHUTTING_DOWN';
    if (this.isHeld(topic, options.lane)) return 'OVERLOADED';
    const { code, bytes } = this.#publisher.publish(
      this.#session,
      this.#message(topic, payload, encoding, options),
    );
    this.#session.credit.charge(bytes);
    return code ?? 'ok';
  }

  /**
   * Stores an assured message in every matching mailbox, and resolves with their number. `duplicate` means
   * that all of them knew its id. After a rejection it is safe to repeat the call with the same id.
   */
  async store(
    topic: string,
    payload: Uint8Array,
    encoding: Encoding,
    options: HttpPublishOptions,
    messageId: string,
  ): Promise<{ stored: number; duplicate?: true }> {
    if (this.#context.sessions.isPaused) throw new FlowbusError('SHUTTING_DOWN');
    const message = this.#message(topic, payload, encoding, options);
    message.extensions = { ...message.extensions, messageId };
    this.#storing++;
    return new Promise<{ stored: number; duplicate?: true }>((resolve, reject) => {
      const bytes = this.#publisher.store(this.#session, message, (stored, code, text, isDuplicate) => {
        if (code === null) resolve({ stored, ...(isDuplicate && { duplicate: true }) });
        else reject(new FlowbusError(code, text ?? undefined, { messageId: utf8(messageId) }));
      });
      this.#session.credit.charge(bytes);
    }).finally(() => this.#storing--);
  }

  /** Ends the session if it has done nothing since the last call, and nobody holds it. Returns whether it did. */
  closeIfIdle(): boolean {
    const isIdle =
      this.#sequence === this.#checked && this.#storing === 0 && this.#session.credit.holds.size === 0;
    this.#checked = this.#sequence;
    if (isIdle) this.#context.sessions.end(this.#session, null, '');
    return isIdle;
  }

  #message(
    topic: string,
    payload: Uint8Array,
    encoding: Encoding,
    options: HttpPublishOptions,
  ): UnframedMessage {
    const { lane, retain } = options;
    const sequence = ++this.#sequence;
    return { topic, lane, encoding, payload, sequence, retain, extensions: extensionsOf(options) };
  }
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

/** The options of a request, except `assured` and `id`. Throws BAD_OPTION. */
function publishOptions(req: IncomingMessage, query: URLSearchParams): HttpPublishOptions {
  checkNames(query, PUBLISH_PARAMETERS);
  const lane = laneOf(req, query);
  const ttl = numberOf(optionText(req, query, 'ttl'));
  if (ttl !== null && !isTtl(ttl)) throw new FlowbusError('BAD_OPTION', TTL_RULE);

  const key = optionText(req, query, 'key');
  if (key !== null && (key === '' || Buffer.byteLength(key) > MAX_KEY)) {
    throw new FlowbusError('BAD_OPTION', `key must be 1 to ${MAX_KEY} bytes.`);
  }
  const delay = delayOf(req, query, ttl);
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
function numberOf(text: string | null): number | null {
  if (text === null) return null;
  return /^\d{1,10}$/.test(text) ? Number(text) : 0;
}

export function switchOf(req: IncomingMessage, query: URLSearchParams, name: string): boolean {
  const text = optionText(req, query, name) ?? 'false';
  if (text !== 'true' && text !== 'false')
    throw new FlowbusError('BAD_OPTION', `${name} must be true or false.`);
  return text === 'true';
}

function delayOf(req: IncomingMessage, query: URLSearchParams, ttl: number | null): number | null {
  const delay = numberOf(optionText(req, query, 'delay'));
  if (delay === null) return null;
  if (!isDelay(delay)) throw new FlowbusError('BAD_OPTION', DELAY_RULE);
  if (ttl !== null && ttl <= delay) throw new FlowbusError('BAD_OPTION', 'ttl must be longer than delay.');
  return delay;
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
  if (id === null) return assured ? randomUUID() : undefined;
  if (!assured) throw new FlowbusError('BAD_OPTION', 'id is for messages with assured=true.');
  if (id === '' || Buffer.byteLength(id) > MAX_MESSAGE_ID)
    throw new FlowbusError('BAD_OPTION', `id must be 1 to ${MAX_MESSAGE_ID} bytes.`);
  return id;
}

function extensionsOf({ ttl, key, delay, retry, standIn }: HttpPublishOptions): OutgoingExtensions {
  return {
    ttl: ttl ?? undefined,
    key: key ?? undefined,
    delay: delay ?? undefined,
    retry: retry ?? undefined,
    standIn,
  };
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

/** The encoding for a content type: JSON, text, or bytes for all other types. */
function encodingOf(type: string, payload: Uint8Array): Encoding {
  if (type === 'application/json' || /^application\/.+\+json$/.test(type)) return Encoding.json;
  if (type === FORM) return guessed(payload);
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
  // JSON files of Windows programs begin with a byte order mark, which JSON parsers refuse.
  const unmarked = withoutBom(body);
  const encoding = encodingOf(type, unmarked);
  if (encoding === Encoding.bytes) return { payload: body, encoding };
  if (!isUtf8(body)) throw new FlowbusError('BAD_UTF8', 'The body is not valid UTF-8.');
  if (unmarked.length > MAX_PARSED)
    return { payload: encoding === Encoding.json ? unmarked : body, encoding };
  if (encoding === Encoding.text) {
    const warning = type === FORM ? nearJsonProblem(textOf(unmarked)) : null;
    return { payload: body, encoding, warning: warning ?? undefined };
  }
  try {
    JSON.parse(textOf(unmarked));
  } catch (error) {
    throw new FlowbusError('BAD_JSON', `The body is not JSON: ${(error as Error).message}.`);
  }
  return { payload: unmarked, encoding };
}
