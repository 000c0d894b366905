/**
 * Parses the operations of the JSON protocol (docs/json.md), one per WebSocket message. Every field is
 * checked here, but the caller must bound the message's size. Browsers load this file, so it must not import
 * from Node.
 */

import type { ErrorDetails } from '../errors.js';
import { FlowbusError } from '../errors.js';
import type { RouteReport } from '../topics/route-report.js';
import {
  agentAddress,
  capabilityAddress,
  DEFAULT_AGENT_TYPE,
  MAX_TOPIC_BYTES,
  type WildcardWarning,
} from '../topics/topic.js';
import { MAX_DIGEST } from './content.js';
import {
  type BreakerChange,
  type Consume,
  DEFAULT_PREFETCH,
  type Hello,
  MAX_AGENT_ID,
  MAX_CAPABILITIES,
  MAX_CAPABILITY,
  MAX_HEARTBEAT_INTERVAL,
  MAX_METADATA,
  MAX_PATTERNS,
  MAX_PREFETCH,
  MAX_TOKEN,
  type MailboxPressure,
  type Replay,
  WHEN_SLOW,
  type WhenSlow,
} from './control.js';
import { mailboxLimits } from './control-shapes.js';
import { MAX_NACK_REASON, NO_RETRY, RETRY_AS_USUAL } from './delivery.js';
import { type Filter, filterFrom, type ListedAgent, type Update, updateFrom } from './directory-frames.js';
import {
  Extension,
  GREATEST_SIZE,
  MAX_CORRELATION,
  MAX_DELAY,
  MAX_EXTENSION_SIZE,
  MAX_HEADER_NAME,
  MAX_HEADERS,
  MAX_KEY,
  MAX_MESSAGE_ID,
  MAX_TTL,
} from './extensions.js';
import { Fields } from './fields.js';
import { copyOf, ENCODING_NAMES, Encoding, LANE_NORMAL, LANES, type Priority } from './frame.js';
import { JsonText, memberText } from './json-text.js';
import { mergeOffers, offersFrom } from './offers.js';
import { MAX_LAST } from './past.js';
import { MAX_RETRY_CAP, type Retry, retryFrom } from './retry.js';
import { SERVICE_NAMES, type ServiceName, type ServiceResult } from './service.js';
import { SIGNATURE_SIZE } from './signature.js';
import { MAX_ADDRESS } from './stand-in.js';
import { stickyRequestFrom } from './sticky.js';
import type { Body, TaskEvent, TaskEventKind, TaskPage, TaskRecord } from './task.js';
import { fromBase64, readUtf8, toBase64, utf8 } from './text.js';

const MAX_REF = 0xffffffff;
/**
 * Deeper JSON goes to clients as base64, because many parsers overflow their stack at a few thousand levels.
 */
const MAX_SENT_DEPTH = 512;
/** Deeper `data` is refused: `JSON.stringify` would overflow the stack of a subscriber. */
const MAX_ACCEPTED_DEPTH = 8192;
/** The longest timeout of a request in milliseconds: one day. */
const MAX_REQUEST_TIMEOUT = 86_400_000;

const MAX_UPLOAD_NAME = 64;

/** In a binary message, this byte ends the JSON. The raw bytes behind it take the place of `data`. */
export const LINE_FEED = 0x0a;

/** An operation as it has arrived. */
interface Source {
  readonly text: string;
  /** The raw bytes of a binary message, which are only lent. */
  readonly raw: Uint8Array | null;
}

/** A payload, ready to be written into a frame. */
export interface JsonPayload {
  encoding: Encoding;
  bytes: Uint8Array;
}

/** The fields that publish, send, request and reply share. Null means not given. */
export interface JsonMessage {
  /** The payload, or the name of its upload. */
  payload: JsonPayload | string;
  /** The lane number. Null means the default from the hello. */
  lane: number | null;
  /** Milliseconds. */
  ttl: number | null;
  key: string | null;
  headers: Record<string, string> | null;
  traceparent?: string;
  replyTo: string | null;
  correlation: Uint8Array | null;
  signature: Uint8Array | null;
  /** Milliseconds. Only for assured messages. */
  delay: number | null;
  /** Overrides the mailbox's retry settings. Only for assured messages. */
  retry: Retry | null;
  /** Stands for a payload that the broker cannot read. See `digestOfContent`. */
  digest?: number | undefined;
  /** Keep the message as the last value of its topic. */
  retain: boolean;
}

/** The starting point of a replay: a number of messages, or an age in milliseconds. */
export type JsonReplayRequest = Pick<Replay, 'last' | 'age'>;

/** An operation on tasks. The caller checks its other fields, with the parser that all doors share. */
export interface JsonTaskOp {
  op: 'task' | 'onCancel' | 'read' | 'step' | 'tasks' | 'piece' | 'unfollow' | ServiceName;
  ref: number;
  /** The whole operation, as text and parsed. */
  text: string;
  isBinary: boolean;
  given: Record<string, unknown>;
  /** The payload, or the name of its upload. */
  payload: JsonPayload | string | undefined;
  lane: number | null;
}

/** The next bytes of an upload. */
export interface JsonPut {
  op: 'put';
  ref: number;
  upload: string;
  /** Null unless this is the first `put` of the upload. */
  begin: { encoding: Encoding; size: number; packedSize: number | null } | null;
  /** These bytes may be lent. */
  data: Uint8Array;
}

/** `ref` is 0 where the client wants no answer. */
export type JsonOp =
  | JsonTaskOp
  | JsonPut
  | { op: 'fetch'; ref: number; address: string; binary: boolean }
  | { op: 'done'; ref: number; address: string }
  | {
      op: 'hello';
      ref: number;
      hello: Hello;
      readsStandIns: boolean;
      wantsAddresses: boolean;
      takesInvitations: boolean;
      keepsJobs: boolean;
    }
  | { op: 'subscribe'; ref: number; patterns: string[]; replay: JsonReplayRequest | null; whenSlow: WhenSlow }
  | { op: 'unsubscribe'; ref: number; patterns: string[] }
  | { op: 'publish'; ref: number; topic: string; message: JsonMessage }
  | { op: 'send'; ref: number; to: string; message: JsonMessage }
  | { op: 'request'; ref: number; to: string; timeout: number | null; message: JsonMessage }
  | { op: 'reply'; ref: number; topic: string; message: JsonMessage }
  /** An assured publish or send. If `id` is null, the broker generates one. */
  | { op: 'store'; ref: number; topic: string; id: string | null; message: JsonMessage }
  /** A subscribe or unsubscribe that names a mailbox. */
  | { op: 'consume' | 'leave'; ref: number; request: Consume }
  | { op: 'ack'; ref: number; mailbox: number; offset: number; count: number }
  /** `retry`: as in a nack frame. */
  | {
      op: 'nack';
      ref: number;
      mailbox: number;
      offset: number;
      reason: string;
      retry: number;
      stack?: string;
    }
  | { op: 'working' | 'release'; ref: number; mailbox: number; offset: number }
  | { op: 'agents'; ref: number; query: Filter }
  | { op: 'update'; ref: number; changes: Update }
  | { op: 'route' | 'last'; ref: number; topic: string }
  | { op: 'renew'; ref: number; token: string }
  | { op: 'everywhere' | 'move'; ref: number }
  | { op: 'ping'; ref: number; hung?: { topic: string; ms: number } };

export interface JsonWelcome {
  op: 'welcome';
  ref?: number;
  agentId: string;
  session: string;
  sender: number;
  node: string;
  shard: number;
  maxPayload: number;
  maxMessage: number;
  /** Absent if it is 1. */
  replicas?: number | undefined;
  heartbeatInterval: number;
  protocol: number;
}

interface ExpiryWarning {
  op: 'warning';
  code: 'TOKEN_EXPIRING';
  message: string;
  /** Milliseconds. */
  expiresIn: number;
}

/** Warns a JSON client or an event stream that its token expires. `remedy` says how it can go on. */
export function expiryWarning(expiresIn: number, remedy: string): ExpiryWarning {
  const message = `The token expires in ${Math.ceil(expiresIn / 1000)} s. ${remedy}`;
  return { op: 'warning', code: 'TOKEN_EXPIRING', message, expiresIn };
}

/** An agent record whose metadata is a JSON value instead of a string. */
export type JsonAgentRecord = Omit<ListedAgent, 'metadata'> & { metadata: unknown };

/** A payload as a client gets it. With `payload` or `error`, `data` is only the notice of a stand-in. */
export interface JsonContent {
  data: unknown;
  /** `data` is base64. */
  encoding?: 'base64';
  /** Where to fetch the real payload. */
  payload?: { url: string; address: string; size: number; encoding: (typeof ENCODING_NAMES)[number] };
  /** Why a packed payload could not be unpacked. */
  error?: 'BAD_PACKING' | 'PAYLOAD_TOO_LARGE';
}

/** A payload of a task. The signature is in hexadecimal. */
export type JsonBody = JsonContent & { signature?: string };

type JsonReceipt = { op: 'step'; ref?: number; n: number; onDemand?: true; duplicate?: true };

type JsonTaskAnswer = { ref?: number; task: TaskRecord } & (
  | { op: 'task' | 'onCancel'; duplicate?: true }
  | (JsonReceipt & { kind: TaskEventKind | 'wake' | 'fork'; run?: string; timeLeft?: number })
  | {
      op: 'read';
      steps: (Omit<TaskEvent, keyof Body> & JsonBody)[];
      after: number;
      more?: true;
      input?: JsonBody;
    }
);

/** An object that the broker sends to a JSON client. */
export type JsonAnswer =
  | JsonTaskAnswer
  | JsonReceipt
  | ({ op: 'piece'; ref?: number; textEnd: number } & JsonBody)
  | ({ op: 'tasks'; ref?: number } & TaskPage)
  | ({ op: ServiceName; ref?: number } & ServiceResult)
  | JsonWelcome
  | (JsonContent & {
      op: 'message';
      topic: string;
      from: string;
      timestamp: number;
      sequence: number;
      priority: Priority;
      /** The message id, in hexadecimal unless it is text. */
      id?: string;
      key?: string;
      headers?: Record<string, string>;
      traceparent?: string;
      replyTo?: string;
      /** Hexadecimal. */
      correlation?: string;
      /** Hexadecimal. */
      signature?: string;
      /** `replayed` marks a message from the history, and `retained` a last value. */
      replayed?: true;
      retained?: true;
      /** This and the following fields are set only for a message from a mailbox. */
      mailbox?: number;
      offset?: number;
      attempt?: number;
      redelivered?: number;
      /** Milliseconds until an unacked message goes to another consumer. */
      lease?: number;
      /** The message is the job of this task. */
      task?: TaskRecord;
      /** See `JobMark`. */
      run?: string | undefined;
    })
  | { op: 'last'; ref?: number; message: JsonContent | null }
  | { op: 'part'; ref?: number; data?: string; last: boolean }
  | { op: 'stored'; ref?: number; id: string; stored: number; duplicate?: true }
  | { op: 'consuming'; ref?: number; mailbox: number }
  | { op: 'ack'; ref: number }
  | { op: 'agents'; ref?: number; records: JsonAgentRecord[]; cursor: string | null }
  | ({ op: 'route'; ref?: number } & RouteReport)
  | ({ op: 'reply'; ref: number; from: string } & JsonContent)
  | {
      op: 'error';
      ref?: number;
      code: string;
      message: string;
      fatal: boolean;
      id?: string;
      details?: ErrorDetails | undefined;
    }
  | { op: 'error'; code: 'RIGHT_WITHDRAWN'; message: string; fatal: false; pattern: string; mailbox?: number }
  | { op: 'goaway'; code: string; message: string; reconnect: boolean }
  /** Without `offset`, all jobs of the mailbox are lost. */
  | { op: 'lost'; mailbox: number; offset?: number }
  | { op: 'rollCall'; mailbox: number }
  | { op: 'gap'; missed: number; reason: string }
  | { op: 'invite'; url: string }
  | { op: 'addresses'; urls: readonly string[]; trouble?: string }
  | ({ op: 'warning' } & WildcardWarning)
  | ExpiryWarning
  | ({ op: 'breaker' } & BreakerChange)
  | ({ op: 'pressure' } & MailboxPressure)
  | { op: 'pong'; ref?: number };

function base64Of(data: unknown): Uint8Array {
  const bytes = typeof data === 'string' ? fromBase64(data) : null;
  if (bytes === null) throw new FlowbusError('BAD_JSON', 'data must be base64.');
  return bytes;
}

function encodingOf(f: Fields): Encoding {
  return ENCODING_NAMES.indexOf(f.oneOf('encoding', ENCODING_NAMES, 'bytes')) as Encoding;
}

/**
 * Turns the raw bytes or the `data` of an operation into a payload. A string becomes text, or bytes if `encoding` is
 * base64. Any other value becomes JSON. Without either, returns the name of the upload if there is one. Throws BAD_JSON.
 */
function payloadOf(f: Fields, { text, raw }: Source): JsonPayload | string | undefined {
  if (raw !== null) return { encoding: encodingOf(f), bytes: copyOf(raw, 0, raw.length) };
  const data = f.any('data');
  if (data === undefined) return f.textOrNull('upload', 1, MAX_UPLOAD_NAME) ?? undefined;
  if ((f.any('encoding') ?? null) !== null && f.oneOf('encoding', ['base64']) === 'base64')
    return { encoding: Encoding.bytes, bytes: base64Of(data) };
  if (typeof data === 'string') return { encoding: Encoding.text, bytes: utf8(data) };
  const json = memberText(text, 'data')!;
  if (nestsDeeper(MAX_ACCEPTED_DEPTH, json)) throw new FlowbusError('BAD_JSON', 'data is nested too deep.');
  return { encoding: Encoding.json, bytes: utf8(json) };
}

const QUOTE = 0x22;
const BACKSLASH = 0x5c;

/** Whether brackets outside of strings nest deeper than `most`. */
function nestsDeeper(most: number, json: string): boolean {
  // Prose has few brackets, and counting them is far quicker than the walk below.
  let brackets = 0;
  for (const bracket of '[{')
    for (let at = json.indexOf(bracket); at >= 0 && brackets <= most; at = json.indexOf(bracket, at + 1))
      brackets++;
  if (brackets <= most) return false;

  let depth = 0;
  let inString = false;
  for (let i = 0; i < json.length; i++) {
    const c = json.charCodeAt(i);
    if (inString) {
      if (c === BACKSLASH) i++;
      else if (c === QUOTE) inString = false;
    } else if (c === QUOTE) inString = true;
    // Setting bit 5 makes [ and ] the same as { and }.
    else if ((c | 0x20) === 0x7b && ++depth > most) return true;
    else if ((c | 0x20) === 0x7d) depth--;
  }
  return false;
}

/** The last valid JSON payload. Checking it is costly, and a broadcast needs it for each subscriber. */
let lastJson: { readonly text: string; readonly data: JsonText } | null = null;

/**
 * Turns the payload `b[start, end)` into the `data` of a message. Bytes and Avro become base64. So do invalid
 * text, invalid JSON, and JSON that is nested deeper than 512 levels.
 */
export function dataOf(
  encoding: number,
  b: Uint8Array,
  start: number,
  end: number,
): { data: string | JsonText; encoding?: 'base64' } {
  try {
    if (encoding === Encoding.text) return { data: readUtf8(b, start, end) };
    if (encoding === Encoding.json) {
      const text = readUtf8(b, start, end);
      if (text !== lastJson?.text)
        lastJson = nestsDeeper(MAX_SENT_DEPTH, text) ? null : { text, data: new JsonText(text) };
      if (lastJson !== null) return { data: lastJson.data };
    }
  } catch {
    // The payload does not match its declared encoding. Deliver it as base64.
  }
  return { data: toBase64(b, start, end), encoding: 'base64' };
}

/**
 * Prepares a record for JSON clients. The hello check has ensured that its metadata is valid JSON. Metadata
 * that is nested deeper than 512 levels stays a string.
 */
export function jsonRecord(record: ListedAgent): JsonAgentRecord {
  if (nestsDeeper(MAX_SENT_DEPTH, record.metadata)) return record;
  return { ...record, metadata: new JsonText(record.metadata) };
}

export const OPS = [
  'hello',
  'subscribe',
  'unsubscribe',
  'publish',
  'send',
  'request',
  'reply',
  'agents',
  'update',
  'route',
  'last',
  'ack',
  'nack',
  'working',
  'release',
  'task',
  'read',
  'step',
  'tasks',
  'piece',
  'unfollow',
  'onCancel',
  ...SERVICE_NAMES,
  'put',
  'fetch',
  'done',
  'renew',
  'everywhere',
  'move',
  'ping',
] as const;

function laneOf(f: Fields): number | null {
  return (f.any('priority') ?? null) === null ? null : LANES.indexOf(f.oneOf('priority', LANES));
}

function messageOf(f: Fields, source: Source, assured: boolean): JsonMessage {
  const payload = payloadOf(f, source) ?? f.refuse('data', 'given');
  const ttl = f.integerOrNull('ttl', 1, MAX_TTL);
  const delay = f.integerOrNull('delay', 1, MAX_DELAY);
  const retry = retryFrom(f);
  const digest = f.integerOrNull('digest', 0, MAX_DIGEST);
  if (delay !== null && !assured) f.refuse('delay', 'absent unless assured is true');
  if (retry !== null && !assured) f.refuse('retry', 'absent unless assured is true');
  if (delay !== null && ttl !== null && ttl <= delay) f.refuse('ttl', 'longer than delay');
  // Tracing libraries fill this field, so a wrong value must not refuse the message.
  const traceparent = f.any('traceparent');
  const isTraced =
    typeof traceparent === 'string' && utf8(traceparent).length === GREATEST_SIZE[Extension.traceparent];
  return {
    payload,
    ...(isTraced && { traceparent }),
    ...(digest !== null && { digest }),
    lane: laneOf(f),
    ttl,
    key: f.textOrNull('key', 1, MAX_KEY),
    headers: f.textsByName('headers', MAX_HEADERS, MAX_HEADER_NAME, MAX_EXTENSION_SIZE),
    replyTo: f.textOrNull('replyTo', 1, MAX_TOPIC_BYTES),
    correlation: f.bytesOrNull('correlation', 1, MAX_CORRELATION),
    signature: f.bytesOrNull('signature', SIGNATURE_SIZE, SIGNATURE_SIZE),
    delay,
    retry,
    retain: f.booleanOrNull('retain') ?? false,
  };
}

function putOf(f: Fields, ref: number, raw: Uint8Array | null): JsonPut {
  const upload = f.text('upload', 1, MAX_UPLOAD_NAME);
  const data = raw ?? base64Of(f.any('data') ?? '');
  const size = f.integerOrNull('size', 1, Number.MAX_SAFE_INTEGER);
  if (size === null) return { op: 'put', ref, upload, data, begin: null };
  const encoding = encodingOf(f);
  const packedSize = f.integerOrNull('packedSize', 1, size);
  return { op: 'put', ref, upload, data, begin: { encoding, size, packedSize } };
}

function patternsOf(f: Fields): string[] {
  const several = f.any('patterns') !== undefined;
  if (several && f.any('pattern') !== undefined) f.refuse('pattern', 'absent if patterns is given');
  if (several) return f.texts('patterns', MAX_PATTERNS, 1, MAX_TOPIC_BYTES);
  return [f.text('pattern', 1, MAX_TOPIC_BYTES)];
}

function replayOf(f: Fields): JsonReplayRequest | null {
  const value = f.any('replay') ?? null;
  if (value === null) return null;
  if (typeof value === 'number') return { last: f.integer('replay', 0, MAX_LAST), age: null };
  const replay = f.object('replay')!;
  const last = replay.integerOrNull('last', 0, MAX_LAST);
  const age = replay.integerOrNull('since', 0, Number.MAX_SAFE_INTEGER);
  if ((last === null) === (age === null))
    f.refuse('replay', 'a number, or an object with either last or since');
  return { last, age };
}

function metadataOf(f: Fields, text: string): string {
  const bytes = utf8(f.object('metadata') === null ? '{}' : memberText(text, 'metadata')!);
  if (bytes.length > MAX_METADATA) f.refuse('metadata', `at most ${MAX_METADATA} bytes as JSON`);
  return readUtf8(bytes, 0, bytes.length);
}

/** Reads the mailbox that a subscribe or unsubscribe names. Returns null for a live subscription. */
function consumeOf(f: Fields): Consume | null {
  const own = f.boolean('mailbox', false);
  const group = f.textOrNull('group', 1, MAX_AGENT_ID);
  const capability = f.textOrNull('capability', 1, MAX_CAPABILITY);
  if (!own && group === null && capability === null) return null;
  if (own && group !== null) f.refuse('group', 'absent if mailbox is true');
  if (capability !== null && (own || group !== null))
    f.refuse('capability', 'absent if group or mailbox is given');
  if (group === null && f.any('pattern') !== undefined)
    f.refuse('pattern', 'absent for a mailbox without a group');
  if (f.any('patterns') !== undefined) f.refuse('patterns', 'absent when consuming from a mailbox');
  return {
    mailbox: own ? 'agent' : group !== null ? 'group' : 'capability',
    group,
    pattern: group === null ? null : f.text('pattern', 1, MAX_TOPIC_BYTES),
    capability,
    prefetch: f.integer('prefetch', 0, MAX_PREFETCH, DEFAULT_PREFETCH),
    ...mailboxLimits(f),
    ...(f.boolean('begins', false) && { begins: true }),
    ...(f.boolean('beginsDurable', false) && { beginsDurable: true }),
    ...stickyRequestFrom(f),
  };
}

function failureOf(f: Fields): { reason: string; retry: number; stack?: string } {
  const reason = f.textOrNull('reason', 0, MAX_NACK_REASON) ?? '';
  const retry = f.any('retry') === false ? NO_RETRY : f.integer('retry', 1, MAX_RETRY_CAP, RETRY_AS_USUAL);
  // A long stack is cut later. Refusing it would lose the nack.
  const stack = f.textOrNull('stack', 0, Number.MAX_SAFE_INTEGER);
  return { reason, retry, ...(stack !== null && { stack }) };
}

function subscriptionOf(f: Fields, op: 'subscribe' | 'unsubscribe', ref: number): JsonOp {
  const request = consumeOf(f);
  if (request === null) {
    const patterns = patternsOf(f);
    if (op === 'unsubscribe') return { op, ref, patterns };
    const replay = replayOf(f);
    const whenSlow = f.oneOf('whenSlow', WHEN_SLOW, 'hold');
    if (replay !== null && whenSlow !== 'hold') f.refuse('whenSlow', 'hold or absent if replay is given');
    return { op, ref, patterns, replay, whenSlow };
  }
  if ((f.any('replay') ?? null) !== null) f.refuse('replay', 'absent when consuming from a mailbox');
  return { op: op === 'subscribe' ? 'consume' : 'leave', ref, request };
}

/** Reads an assured publish on `topic`. Returns null if the publish is live. */
function assuredPublishOf(f: Fields, source: Source, ref: number, topic: string): JsonOp | null {
  const id = f.textOrNull('id', 1, MAX_MESSAGE_ID);
  if (f.boolean('assured', false))
    return { op: 'store', ref, topic, id, message: messageOf(f, source, true) };
  if (id !== null) f.refuse('id', 'absent unless assured is true');
  return null;
}

function positionOf(f: Fields): { mailbox: number; offset: number } {
  return {
    mailbox: f.integer('mailbox', 0, MAX_REF),
    offset: f.integer('offset', 1, Number.MAX_SAFE_INTEGER),
  };
}

/** Unlike in a hello frame, metadata is an object and priority is a name. A missing agentId becomes ''. */
function helloOf(f: Fields, text: string): Hello {
  const capabilities = f.texts('capabilities', MAX_CAPABILITIES, 1, MAX_CAPABILITY, []);
  const offers = offersFrom(f);
  return {
    agentId: f.any('agentId') === undefined ? '' : f.text('agentId', 1, MAX_AGENT_ID),
    agentType: f.text('agentType', 1, MAX_AGENT_ID, DEFAULT_AGENT_TYPE),
    capabilities,
    subscriptions: f.texts('subscriptions', MAX_PATTERNS, 1, MAX_TOPIC_BYTES, []),
    priority: laneOf(f) ?? LANE_NORMAL,
    heartbeatInterval: f.integer('heartbeatInterval', 0, MAX_HEARTBEAT_INTERVAL, 0),
    metadata: metadataOf(f, text),
    token: f.textOrNull('token', 1, MAX_TOKEN),
    // No session has this name, so a new one opens. Mailboxes know a consumer by its agentId, and pass its leases on.
    resume: f.boolean('keepJobs', false) && f.boolean('resume', false) ? { session: '', received: 0 } : null,
    ...(!f.boolean('replace', true) && { replace: false }),
    ...(offers && { offers: mergeOffers(undefined, offers, capabilities, 'BAD_JSON') }),
  };
}

/**
 * Parses one operation. `raw` is the rest of a binary message. Throws BAD_JSON naming the field. The caller checks
 * topics, patterns and names.
 */
export function parseOp(text: string, raw: Uint8Array | null = null): JsonOp {
  const source = { text, raw };
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (cause) {
    throw new FlowbusError('BAD_JSON', `The ${raw === null ? 'text message' : 'first line'} is not JSON.`, {
      cause,
    });
  }
  const op = new Fields(value, 'BAD_JSON', 'message').oneOf('op', OPS);
  const f = new Fields(value, 'BAD_JSON', op);
  // A request needs a reference, or the client could not match the reply to it.
  const ref = op === 'request' ? f.integer('ref', 1, MAX_REF) : f.integer('ref', 0, MAX_REF, 0);
  switch (op) {
    case 'hello':
      return {
        op,
        ref,
        hello: helloOf(f, text),
        readsStandIns: f.booleanOrNull('largePayloads') ?? false,
        wantsAddresses: f.booleanOrNull('addresses') ?? false,
        takesInvitations: f.boolean('invitations', false),
        keepsJobs: f.boolean('keepJobs', false),
      };
    case 'subscribe':
    case 'unsubscribe':
      return subscriptionOf(f, op, ref);
    case 'publish': {
      const topic = f.text('topic', 1, MAX_TOPIC_BYTES);
      return (
        assuredPublishOf(f, source, ref, topic) ?? { op, ref, topic, message: messageOf(f, source, false) }
      );
    }
    case 'send': {
      const capability = f.textOrNull('capability', 1, MAX_CAPABILITY);
      if (capability !== null) {
        if (f.any('to') !== undefined) f.refuse('to', 'absent if capability is given');
        return (
          assuredPublishOf(f, source, ref, capabilityAddress(capability)) ??
          f.refuse('assured', 'true if capability is given')
        );
      }
      const to = f.text('to', 1, MAX_AGENT_ID);
      return (
        assuredPublishOf(f, source, ref, agentAddress(to)) ?? {
          op,
          ref,
          to,
          message: messageOf(f, source, false),
        }
      );
    }
    case 'request': {
      if ((f.any('signature') ?? null) !== null)
        f.refuse('signature', 'absent, because the broker makes the correlation. Use send with replyTo');
      const timeout = f.integerOrNull('timeout', 1, MAX_REQUEST_TIMEOUT);
      return { op, ref, to: f.text('to', 1, MAX_AGENT_ID), timeout, message: messageOf(f, source, false) };
    }
    case 'reply':
      return { op, ref, topic: f.text('replyTo', 1, MAX_TOPIC_BYTES), message: replyOf(f, source) };
    case 'agents':
      return { op, ref, query: filterFrom(f) };
    case 'update':
      return { op, ref, changes: updateFrom(f, f.object('metadata') && metadataOf(f, text)) };
    case 'route':
    case 'last':
      return { op, ref, topic: f.text('topic', 1, MAX_TOPIC_BYTES) };
    case 'ack':
      return { op, ref, ...positionOf(f), count: f.integer('count', 1, MAX_PREFETCH, 1) };
    case 'working':
    case 'release':
      return { op, ref, ...positionOf(f) };
    case 'nack':
      return { op, ref, ...positionOf(f), ...failureOf(f) };
    case 'task':
    case 'read':
    case 'step':
    case 'piece':
    case 'unfollow':
    case 'onCancel':
    case 'budget':
    case 'quota':
    case 'resolve':
    case 'schedule':
    case 'schedules':
    case 'share':
    case 'state':
    case 'unshare':
    case 'usage':
    case 'tasks': {
      const payload = payloadOf(f, source);
      return {
        op,
        ref,
        text,
        isBinary: raw !== null,
        given: value as JsonTaskOp['given'],
        payload,
        lane: laneOf(f),
      };
    }
    case 'put':
      return putOf(f, ref, raw);
    case 'fetch':
      return { op, ref, address: f.text('address', 1, MAX_ADDRESS), binary: f.boolean('binary', false) };
    case 'done':
      return { op, ref, address: f.text('address', 1, MAX_ADDRESS) };
    case 'renew':
      return { op, ref, token: f.text('token', 1, MAX_TOKEN) };
    case 'everywhere':
    case 'move':
      return { op, ref };
    case 'ping': {
      const hung = f.object('hung');
      if (hung === null) return { op, ref };
      const ms = hung.integer('ms', 0, Number.MAX_SAFE_INTEGER);
      return { op, ref, hung: { topic: hung.text('topic', 0, MAX_TOPIC_BYTES), ms } };
    }
  }
}

/** The reference in a text that `parseOp` refused, or 0 if it has no valid one. */
export function referenceIn(text: string): number {
  try {
    return new Fields(JSON.parse(text), 'BAD_JSON', 'message').integer('ref', 0, MAX_REF, 0);
  } catch {
    return 0;
  }
}

/** Whether a text that `parseOp` has refused was an attempt to send a message. */
export function meantToPublish(text: string): boolean {
  try {
    return ['publish', 'send', 'request', 'reply'].includes(JSON.parse(text).op);
  } catch {
    return false;
  }
}

/** A reply goes to the address that the request named; it asks for no reply itself. */
function replyOf(f: Fields, source: Source): JsonMessage {
  return { ...messageOf(f, source, false), replyTo: null };
}
