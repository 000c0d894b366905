/**
 * Types and limits of the payloads of control frames. control-shapes.ts validates them in both directions and
 * encodes them as JSON. avro.ts encodes them as Avro.
 */
import type { MAILBOX_KINDS } from '../mailbox.js';
import type { Encoding } from './frame.js';
import type { StickyRequest } from './sticky.js';

/** Size limits are in bytes, unless a comment says otherwise. */
export const MAX_AGENT_ID = 64;
export const MAX_CAPABILITIES = 64;
export const MAX_CAPABILITY = 64;
export const MAX_METADATA = 4096;
/** A token with 200 groups has 12 to 20 KiB. It must fit into the headers of a request, beside others. */
export const MAX_TOKEN = 24_576;
/** Patterns in one subscribe, unsubscribe or hello. */
export const MAX_PATTERNS = 1024;
/** Session names and cursors: opaque to clients. */
export const MAX_OPAQUE = 255;
export const MAX_NODE_NAME = 255;
/** Records in one result; a cursor leads to the rest. */
export const MAX_RECORDS = 1024;
export const MAX_CODE = 64;
/** In UTF-16 units. A longer message is cut off, so that reporting an error never fails. */
export const MAX_MESSAGE = 1024;
export const MAX_REASON = 64;
/** Milliseconds. */
export const MAX_HEARTBEAT_INTERVAL = 3_600_000;
export const MAX_PREFETCH = 10_000;
/** Mailboxes that one connection consumes from. */
export const MAX_CONSUMED = 1024;
/** The prefetch of a consumer that does not set one. */
export const DEFAULT_PREFETCH = 256;
/** Milliseconds: an hour, and a year. */
export const MAX_LEASE = 3_600_000;
export const MAX_MAILBOX_AGE = 31_536_000_000;
export const MAX_BREAKER_FAILURES = 1000;
/** Milliseconds: a day, and an hour. */
export const MAX_BREAKER_WINDOW = 86_400_000;
export const MAX_COOL_DOWN = 3_600_000;
/** Enough for `group:`, a name, a colon and a pattern. */
export const MAX_MAILBOX_NAME = 512;
export const MAX_SHARD = 255;

/** Identifies the session that a reconnecting client wants to continue. */
export interface Resume {
  /** The session name from the welcome. */
  session: string;
  /** How many publish frames it received since that session began, over all connections. */
  received: number;
}

export interface Hello {
  agentId: string;
  agentType: string;
  capabilities: string[];
  /** Patterns that are subscribed before the welcome is sent. */
  subscriptions: string[];
  /** The default lane of the agent's publishes (0 critical … 4 background). */
  priority: number;
  /** Milliseconds; 0 leaves it to the broker. */
  heartbeatInterval: number;
  /** JSON text, at most 4096 bytes. */
  metadata: string;
  token: string | null;
  resume: Resume | null;
  /** JSON text. Only the JSON protocol has it in a hello, because the Avro schema must not gain a field. */
  offers?: string | undefined;
  /** False keeps a connection that has the agentId. A hello frame says so with the flag `retain`. */
  replace?: boolean | undefined;
}

export interface Welcome {
  agentId: string;
  session: string;
  /** The sender number that the client must put in its publish frames. */
  sender: number;
  node: string;
  shard: number;
  /** The size limit of a frame and of a batch, in bytes. */
  maxPayload: number;
  /** The initial credit, in bytes. */
  window: number;
  /** The interval that the broker uses, in milliseconds. */
  heartbeatInterval: number;
  resumed: boolean;
  /** Messages lost since the session that was resumed: 0 none, -1 unknown. */
  missed: number;
  /** Whether the broker will announce topic ids. */
  topicIds: boolean;
}

export interface Patterns {
  patterns: string[];
}

/**
 * The choices for a subscriber that falls behind. With `hold` it gets every message, and publishers wait for
 * it. With `skip` it misses messages. With `latest` it gets the newest message of each topic.
 */
export const WHEN_SLOW = ['hold', 'skip', 'latest'] as const;
export type WhenSlow = (typeof WHEN_SLOW)[number];

/** Subscribes to patterns with `whenSlow`, or changes the `whenSlow` of existing subscriptions. */
export interface SubscribeAs extends Patterns {
  whenSlow: WhenSlow;
}

/** Null fields do not narrow the search. */
export interface Query {
  kind: 'agents';
  id: string | null;
  type: string | null;
  capability: string | null;
  online: boolean | null;
  /** The cursor of the previous result, to get the next page. */
  cursor: string | null;
}

export const AGENT_STATES = ['online', 'suspect', 'offline'] as const;
export type AgentState = (typeof AGENT_STATES)[number];

export interface AgentRecord {
  agentId: string;
  agentType: string;
  capabilities: string[];
  node: string;
  shard: number;
  state: AgentState;
  /** When that state began, microseconds since the Unix epoch. */
  since: number;
  /** JSON text. */
  metadata: string;
}

export interface Result {
  records: AgentRecord[];
  /** Null on the last page. */
  cursor: string | null;
}

export interface ErrorPayload {
  /** An ErrorCode, or an unknown code from a newer broker. */
  code: string;
  message: string;
  /** The broker closes the connection after this error. */
  fatal: boolean;
  /** The topic of the publish that caused the error. */
  topic: string | null;
  /** The correlation of that publish, or its message id if it has no correlation. */
  correlation: Uint8Array | null;
}

export interface Goaway {
  code: string;
  message: string;
  /** Whether connecting again makes sense. */
  reconnect: boolean;
}

export interface Gap {
  /** How many messages; -1 unknown. */
  missed: number;
  /** `shed`, `skipped`, `resume`, `session-lost`, `history`, or an unknown reason from a newer broker. */
  reason: string;
}

/** How a mailbox picks the next consumer: the one with the fewest unacked messages, or each in turn. */
export const BALANCES = ['least-in-flight', 'round-robin'] as const;
export type Balance = (typeof BALANCES)[number];

/** An open breaker keeps messages away from a failing consumer. See "breaker" in docs/implementers/protocol.md. */
export const BREAKER_STATES = ['closed', 'open', 'half-open'] as const;
export type BreakerState = (typeof BREAKER_STATES)[number];
/** Why a breaker changed: the kind of the last failure, the end of the cool-down, or a success. */
const BREAKER_REASONS = ['nack', 'slow-ack', 'timeout', 'cool-down', 'recovered'] as const;
export type BreakerReason = (typeof BREAKER_REASONS)[number];

/** Settings for the circuit breakers of a mailbox's consumers. 0 leaves a setting unchanged. */
export interface BreakerSettings {
  /** The number of failures that opens a breaker. -1 keeps breakers closed. */
  failures: number;
  /** Milliseconds. */
  window: number;
  coolDown: number;
  slowAck: number;
}

/** A request to consume from a mailbox. It creates the mailbox if necessary. */
export interface Consume {
  mailbox: (typeof MAILBOX_KINDS)[number];
  /** The group's name (one topic level) and its pattern. Null for other kinds of mailbox. */
  group: string | null;
  pattern: string | null;
  /** One of the agent's capabilities. Null for other kinds of mailbox. */
  capability: string | null;
  /** Messages that the connection may have unacked at a time. */
  prefetch: number;
  /**
   * `lease` and `maxAge` are milliseconds. In this and all later fields, 0 or null leaves a setting
   * unchanged.
   */
  lease: number;
  maxAge: number;
  maxMessages: number;
  balance: Balance | null;
  breaker: BreakerSettings | null;
  maxAttempts: number;
  /** Milliseconds, like `retryCap`. */
  retryBase: number;
  retryCap: number;
  /** The consumer starts each task that it gets, so the home may begin it. The flag `assured` of the frame says this. */
  begins?: boolean;
  /** In place of `begins` for a durable handler. The flag `retain` says this. */
  beginsDurable?: boolean;
  /** Its tasks stay on its host. The request then travels as JSON, in the frame `consumeSticky`. */
  sticky?: StickyRequest;
}

export interface Consuming {
  /** The handle that identifies the mailbox in deliver, ack, nack and leave frames. */
  mailbox: number;
}

/** Pressure has begun or ended in a mailbox that this agent publishes to. */
export interface MailboxPressure {
  /** The mailbox's name. */
  mailbox: string;
  active: boolean;
}

/** The circuit breaker between a mailbox and this consumer has changed. */
export interface BreakerChange {
  /** The mailbox's handle, and its name, such as `group:ocr:page.*`. */
  mailbox: number;
  name: string;
  state: BreakerState;
  /** One of BREAKER_REASONS, or an unknown reason from a newer broker. */
  reason: string;
  /** Milliseconds until an open breaker becomes half-open; 0 in other states. */
  coolDown: number;
}

/**
 * A request to subscribe to a pattern, starting in the history. The first non-null field of `cursor`, `age`
 * and `last` sets the starting point.
 */
export interface Replay {
  pattern: string;
  /** The client's number for this replay. The replayed messages carry it. */
  stream: number;
  /** Replay this many of the latest messages. */
  last: number | null;
  /** Replay the last `age` milliseconds. With a cursor, this is the fallback if the history has changed. */
  age: number | null;
  /** Replay the messages after this position. See "Cursors" in docs/implementers/protocol.md. */
  cursor: Uint8Array | null;
}

/** The structured payloads, keyed by the name of their frame type. */
export interface ControlPayloads {
  hello: Hello;
  welcome: Welcome;
  subscribe: Patterns;
  unsubscribe: Patterns;
  query: Query;
  result: Result;
  error: ErrorPayload;
  goaway: Goaway;
  gap: Gap;
  consume: Consume;
  consuming: Consuming;
  breaker: BreakerChange;
  pressure: MailboxPressure;
  replay: Replay;
  subscribeAs: SubscribeAs;
}
export type ControlKind = keyof ControlPayloads;

/** One encoding of control payloads. Both methods throw BAD_CONTROL naming the field. */
export interface ControlCodec {
  /** The encoding to write in the frame's header. */
  readonly encoding: Encoding;
  encode<K extends ControlKind>(kind: K, value: ControlPayloads[K]): Uint8Array;
  /** Reads `b[start, end)`, and keeps no reference to it. */
  decode<K extends ControlKind>(kind: K, b: Uint8Array, start: number, end: number): ControlPayloads[K];
}
