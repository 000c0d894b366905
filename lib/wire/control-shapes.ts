/**
 * Validates the payloads of control frames, and encodes them as JSON. Browsers load this file, so it must not
 * import from Node.
 */

import { FlowbusError } from '../errors.js';
import { MAILBOX_KINDS } from '../mailbox.js';
import { MAX_TOPIC_BYTES } from '../topics/topic.js';
import {
  AGENT_STATES,
  type AgentRecord,
  BALANCES,
  BREAKER_STATES,
  type BreakerChange,
  type BreakerSettings,
  type Consume,
  type Consuming,
  type ControlCodec,
  type ControlKind,
  type ControlPayloads,
  type ErrorPayload,
  type Gap,
  type Goaway,
  type Hello,
  MAX_AGENT_ID,
  MAX_BREAKER_FAILURES,
  MAX_BREAKER_WINDOW,
  MAX_CAPABILITIES,
  MAX_CAPABILITY,
  MAX_CODE,
  MAX_COOL_DOWN,
  MAX_HEARTBEAT_INTERVAL,
  MAX_LEASE,
  MAX_MAILBOX_AGE,
  MAX_MAILBOX_NAME,
  MAX_MESSAGE,
  MAX_METADATA,
  MAX_NODE_NAME,
  MAX_OPAQUE,
  MAX_PATTERNS,
  MAX_PREFETCH,
  MAX_REASON,
  MAX_RECORDS,
  MAX_SHARD,
  MAX_TOKEN,
  type MailboxPressure,
  type Patterns,
  type Query,
  type Replay,
  type Result,
  type Resume,
  type SubscribeAs,
  type Welcome,
  WHEN_SLOW,
} from './control.js';
import { MAX_CORRELATION } from './extensions.js';
import { Fields } from './fields.js';
import { Encoding, HEADER_SIZE, LANE_COUNT, LANE_NORMAL, MAX_SENDER } from './frame.js';
import { MAX_CURSOR } from './past.js';
import { MAX_ATTEMPTS, MAX_RETRY_BASE, MAX_RETRY_CAP } from './retry.js';
import { isBytes, readUtf8, toHex, utf8 } from './text.js';

const MAX_INT = 0x7fffffff;

function patterns(f: Fields): Patterns {
  return { patterns: f.texts('patterns', MAX_PATTERNS, 1, MAX_TOPIC_BYTES) };
}

function subscribeAs(f: Fields): SubscribeAs {
  return { ...patterns(f), whenSlow: f.oneOf('whenSlow', WHEN_SLOW) };
}

function resume(f: Fields | null): Resume | null {
  if (f === null) return null;
  return {
    session: f.text('session', 1, MAX_OPAQUE),
    received: f.integer('received', 0, Number.MAX_SAFE_INTEGER),
  };
}

/** Only agentId has no default. */
function hello(f: Fields): Hello {
  return {
    agentId: f.text('agentId', 1, MAX_AGENT_ID),
    agentType: f.text('agentType', 1, MAX_AGENT_ID, 'agent'),
    capabilities: f.texts('capabilities', MAX_CAPABILITIES, 1, MAX_CAPABILITY, []),
    subscriptions: f.texts('subscriptions', MAX_PATTERNS, 1, MAX_TOPIC_BYTES, []),
    priority: f.integer('priority', 0, LANE_COUNT - 1, LANE_NORMAL),
    heartbeatInterval: f.integer('heartbeatInterval', 0, MAX_HEARTBEAT_INTERVAL, 0),
    metadata: f.text('metadata', 0, MAX_METADATA, '{}'),
    token: f.textOrNull('token', 1, MAX_TOKEN),
    resume: resume(f.object('resume')),
  };
}

function welcome(f: Fields): Welcome {
  return {
    agentId: f.text('agentId', 1, MAX_AGENT_ID),
    session: f.text('session', 1, MAX_OPAQUE),
    sender: f.integer('sender', 1, MAX_SENDER),
    node: f.text('node', 1, MAX_NODE_NAME),
    shard: f.integer('shard', 0, MAX_SHARD),
    maxPayload: f.integer('maxPayload', HEADER_SIZE, MAX_INT),
    window: f.integer('window', 0, MAX_INT),
    heartbeatInterval: f.integer('heartbeatInterval', 1, MAX_HEARTBEAT_INTERVAL),
    resumed: f.boolean('resumed'),
    missed: f.integer('missed', -1, Number.MAX_SAFE_INTEGER),
    topicIds: f.boolean('topicIds'),
  };
}

/** Reads a query. All its fields are optional. */
export function queryFrom(f: Fields): Query {
  return {
    kind: f.oneOf('kind', ['agents'], 'agents'),
    id: f.textOrNull('id', 1, MAX_AGENT_ID),
    type: f.textOrNull('type', 1, MAX_AGENT_ID),
    capability: f.textOrNull('capability', 1, MAX_CAPABILITY),
    online: f.booleanOrNull('online'),
    cursor: f.textOrNull('cursor', 1, MAX_OPAQUE),
  };
}

export function agentRecordFrom(f: Fields): AgentRecord {
  return {
    agentId: f.text('agentId', 1, MAX_AGENT_ID),
    agentType: f.text('agentType', 1, MAX_AGENT_ID),
    capabilities: f.texts('capabilities', MAX_CAPABILITIES, 1, MAX_CAPABILITY),
    node: f.text('node', 1, MAX_NODE_NAME),
    shard: f.integer('shard', 0, MAX_SHARD),
    state: f.oneOf('state', AGENT_STATES),
    since: f.integer('since', 0, Number.MAX_SAFE_INTEGER),
    metadata: f.text('metadata', 0, MAX_METADATA),
  };
}

function result(f: Fields): Result {
  return {
    records: f.objects('records', MAX_RECORDS, agentRecordFrom),
    cursor: f.textOrNull('cursor', 1, MAX_OPAQUE),
  };
}

function message(f: Fields): string {
  const text = f.text('message', 0, MAX_INT);
  if (text.length <= MAX_MESSAGE) return text;
  const splitsPair = (text.charCodeAt(MAX_MESSAGE - 1) & 0xfc00) === 0xd800;
  return text.slice(0, splitsPair ? MAX_MESSAGE - 1 : MAX_MESSAGE);
}

function error(f: Fields): ErrorPayload {
  return {
    code: f.text('code', 1, MAX_CODE),
    message: message(f),
    fatal: f.boolean('fatal'),
    topic: f.textOrNull('topic', 0, MAX_TOPIC_BYTES),
    correlation: f.bytesOrNull('correlation', 0, MAX_CORRELATION),
  };
}

function goaway(f: Fields): Goaway {
  return {
    code: f.text('code', 1, MAX_CODE),
    message: message(f),
    reconnect: f.boolean('reconnect'),
  };
}

function gap(f: Fields): Gap {
  return {
    missed: f.integer('missed', -1, Number.MAX_SAFE_INTEGER),
    reason: f.text('reason', 1, MAX_REASON),
  };
}

function breakerSettings(f: Fields | null): BreakerSettings | null {
  if (f === null) return null;
  return {
    failures: f.integer('failures', -1, MAX_BREAKER_FAILURES, 0),
    window: f.integer('window', 0, MAX_BREAKER_WINDOW, 0),
    coolDown: f.integer('coolDown', 0, MAX_COOL_DOWN, 0),
    slowAck: f.integer('slowAck', 0, MAX_LEASE, 0),
  };
}

export function consumeFrom(f: Fields): Consume {
  return {
    mailbox: f.oneOf('mailbox', MAILBOX_KINDS),
    group: f.textOrNull('group', 1, MAX_AGENT_ID),
    pattern: f.textOrNull('pattern', 1, MAX_TOPIC_BYTES),
    capability: f.textOrNull('capability', 1, MAX_CAPABILITY),
    prefetch: f.integer('prefetch', 0, MAX_PREFETCH),
    ...mailboxLimits(f),
  };
}

/** Reads the mailbox settings of a consume request, for both the binary and the JSON protocol. */
export function mailboxLimits(
  f: Fields,
): Omit<Consume, 'mailbox' | 'group' | 'pattern' | 'capability' | 'prefetch'> {
  return {
    lease: f.integer('lease', 0, MAX_LEASE, 0),
    maxAge: f.integer('maxAge', 0, MAX_MAILBOX_AGE, 0),
    maxMessages: f.integer('maxMessages', 0, MAX_INT, 0),
    balance: (f.any('balance') ?? null) === null ? null : f.oneOf('balance', BALANCES),
    breaker: breakerSettings(f.object('breaker')),
    maxAttempts: f.integer('maxAttempts', 0, MAX_ATTEMPTS, 0),
    retryBase: f.integer('retryBase', 0, MAX_RETRY_BASE, 0),
    retryCap: f.integer('retryCap', 0, MAX_RETRY_CAP, 0),
  };
}

function consuming(f: Fields): Consuming {
  return { mailbox: f.integer('mailbox', 0, 0xffffffff) };
}

function pressure(f: Fields): MailboxPressure {
  return { mailbox: f.text('mailbox', 1, MAX_MAILBOX_NAME), active: f.boolean('active') };
}

function breaker(f: Fields): BreakerChange {
  return {
    mailbox: f.integer('mailbox', 0, 0xffffffff),
    name: f.text('name', 1, MAX_MAILBOX_NAME),
    state: f.oneOf('state', BREAKER_STATES),
    reason: f.text('reason', 1, MAX_REASON),
    coolDown: f.integer('coolDown', 0, MAX_INT),
  };
}

function replay(f: Fields): Replay {
  return {
    pattern: f.text('pattern', 1, MAX_TOPIC_BYTES),
    stream: f.integer('stream', 0, 0xffffffff, 0),
    last: f.integerOrNull('last', 0, MAX_INT),
    age: f.integerOrNull('age', 0, Number.MAX_SAFE_INTEGER),
    cursor: f.bytesOrNull('cursor', 8, MAX_CURSOR),
  };
}

const SHAPES: { readonly [K in ControlKind]: (f: Fields) => ControlPayloads[K] } = {
  hello,
  welcome,
  subscribe: patterns,
  unsubscribe: patterns,
  query: queryFrom,
  result,
  error,
  goaway,
  gap,
  consume: consumeFrom,
  consuming,
  breaker,
  pressure,
  replay,
  subscribeAs,
};

export const CONTROL_KINDS = Object.keys(SHAPES) as ControlKind[];

/** Checks `value`, and returns a copy with only the fields of its kind. Throws BAD_CONTROL. */
export function checkControl<K extends ControlKind>(kind: K, value: unknown): ControlPayloads[K] {
  const shape: (f: Fields) => ControlPayloads[K] = SHAPES[kind];
  return shape(new Fields(value, 'BAD_CONTROL', kind));
}

/** Checks an agent record outside a result, such as a presence payload. Throws BAD_CONTROL. */
export function checkAgentRecord(value: unknown): AgentRecord {
  return agentRecordFrom(new Fields(value, 'BAD_CONTROL', 'record'));
}

function bytesAsHex(_name: string, value: unknown): unknown {
  return isBytes(value) ? toHex(value) : value;
}

class JsonControl implements ControlCodec {
  readonly encoding = Encoding.json;

  encode<K extends ControlKind>(kind: K, value: ControlPayloads[K]): Uint8Array {
    return utf8(JSON.stringify(checkControl(kind, value), bytesAsHex));
  }

  decode<K extends ControlKind>(kind: K, b: Uint8Array, start: number, end: number): ControlPayloads[K] {
    let value: unknown;
    try {
      value = JSON.parse(readUtf8(b, start, end));
    } catch (cause) {
      throw new FlowbusError('BAD_CONTROL', `The payload of the ${kind} frame is not JSON.`, { cause });
    }
    return checkControl(kind, value);
  }
}

/** Control payloads as JSON; bytes are hexadecimal. */
export const jsonControl: ControlCodec = new JsonControl();
