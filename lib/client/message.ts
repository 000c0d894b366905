/** A message as a handler sees it. */

import { describe, FlowbusError } from '../errors.js';
import { isEncrypted } from '../wire/encrypted.js';
import { Extension, Extensions, readTimeToLive } from '../wire/extensions.js';
import {
  copyOf,
  ENCODING_NAMES,
  type Encoding,
  Flag,
  HEADER_SIZE,
  LANES,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_SEQUENCE,
  OFFSET_TIMESTAMP,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  type Priority,
  readU32,
  readU64,
  writeU32,
} from '../wire/frame.js';
import { dataOf } from '../wire/json.js';
import { PastKind } from '../wire/past.js';
import { isSignedBy, type Verify } from '../wire/signature.js';
import { standInValueOf } from '../wire/stand-in.js';
import type { Body } from '../wire/task.js';
import { textOrHex } from '../wire/text.js';
import { contextOfMessage, type Encryption } from './encryption/encryption.js';
import { parseExactly } from './exact-json.js';
import type { Payload } from './payload.js';

/** Options of `msg.reply()`. */
export interface ReplyOptions {
  /** Default: the priority of the message that you reply to. */
  priority?: Priority | undefined;
  /** Time to live, 1 to 86,400,000 ms. The reply is not delivered after that. */
  ttl?: number | undefined;
  /** Your own headers: at most 64, with names of 1 to 255 bytes, and 65,535 bytes in total. */
  headers?: Readonly<Record<string, string>> | undefined;
  /** Compresses the payload, if that makes it smaller. */
  compress?: boolean | undefined;
}

export interface NackOptions {
  /**
   * When to retry, 0 to 86,400,000 ms from now. Use it to honour a rate limit, for example. False makes the
   * message a dead letter at once. Default: the retry settings of the message or its mailbox.
   */
  retry?: number | false | undefined;
}

/** A message as plain data. */
export interface MessageData {
  topic: string;
  from: string;
  /** The payload: a string, a parsed JSON value, or base64 if `encoding` is set. */
  data: unknown;
  timestamp: number;
  sequence: number;
  priority: Priority;
  encoding?: 'base64';
  /** The `messageId`, in hexadecimal if it is not text. */
  id?: string;
  headers?: Record<string, string>;
  key?: string;
  replyTo?: string;
  redelivered?: number;
  replayed?: true;
  retained?: true;
  encrypted?: true;
}

/** The agent that received a message. It sends the replies, and knows the keys that it trusts. */
export interface MessageOrigin {
  reply(message: Message, payload: Payload, options: ReplyOptions | undefined): boolean;
  trustedFor(agentId: string): readonly Verify[];
  readonly encryption: Encryption;
  /** The signal of `message` was read for the first time. */
  watch(message: Message, controller: AbortController): void;
}

const decoder = new TextDecoder('utf-8', { ignoreBOM: true });
/** Shared by all messages. It returns copies or views into the message, so sharing is safe. */
const reader = new Extensions();

/** Controllers of the messages whose `signal` was read. A field would make every message larger. */
const controllers = new WeakMap<Message, AbortController>();
/** The results of `verified`, which are too costly to compute twice. */
const verdicts = new WeakMap<Message, boolean>();
/** The payloads that were decrypted. The frame keeps the encrypted bytes, because the signature covers those. */
const plains = new WeakMap<Message, Body>();

/** A topic, or an agent. */
export interface Named {
  readonly text: string;
}

/**
 * A received message. Its fields are decoded when you read them.
 *
 * You may keep a message, because its bytes are never reused. But it keeps its whole batch in memory, up to
 * 64 KiB. To keep a small part for long, copy it with `text()`, `json()` or `payload.slice()`.
 */
export class Message {
  // This object is the only allocation per received message, so it holds just references and offsets.
  private bytes: Uint8Array;
  private start: number;
  private end: number;
  private readonly route: Named;
  private readonly sender: Named;
  protected readonly origin: MessageOrigin;

  /** Internal: wraps the checked frame `bytes[start, end)`. */
  constructor(
    bytes: Uint8Array,
    start: number,
    end: number,
    route: Named,
    sender: Named,
    origin: MessageOrigin,
  ) {
    this.bytes = bytes;
    this.start = start;
    this.end = end;
    this.route = route;
    this.sender = sender;
    this.origin = origin;
  }

  /** The topic that the message was published on. */
  get topic(): string {
    return this.route.text;
  }

  /**
   * The agentId of the publisher, which the broker guarantees. It is `flowbus` for messages from the bus
   * itself.
   */
  get from(): string {
    return this.sender.text;
  }

  /**
   * True if one of the agent's `trustedKeys` signed the sender, topic, correlation, encoding and payload. The
   * signature covers no headers, and a repeat of a signed message is verified too.
   *
   * The first read checks the signature, so read it before you change the bytes of `payload`.
   */
  get verified(): boolean {
    const { bytes, start, end, from } = this;
    if ((bytes[start + OFFSET_FLAGS] & Flag.signed) === 0) return false;
    let verdict = verdicts.get(this);
    if (verdict === undefined) {
      verdict = isSignedBy(bytes.subarray(start, end), from, this.topic, this.origin.trustedFor(from));
      verdicts.set(this, verdict);
    }
    return verdict;
  }

  /** The payload's bytes. This is a view, not a copy. Throws CANNOT_DECRYPT, as do `text()` and `json()`. */
  get payload(): Uint8Array {
    return this.encrypted ? this.plain().data : this.bytes.subarray(this.end - this.payloadSize, this.end);
  }

  /** True if the payload came encrypted. Only reading it proves that a holder of the key made it. */
  get encrypted(): boolean {
    const { bytes, end } = this;
    return isEncrypted(bytes[this.start + OFFSET_LANE] >>> 3, bytes, end - this.payloadSize, end);
  }

  private plain(): Body {
    let plain = plains.get(this);
    if (plain === undefined) {
      const data = this.bytes.subarray(this.end - this.payloadSize, this.end);
      plain = this.origin.encryption.decrypt(data, contextOfMessage(this.from, this.topic));
      plains.set(this, plain);
    }
    return plain;
  }

  /** Internal: copies the frame, so that a waiting message does not keep its whole batch in memory. */
  copyOut(): void {
    if (this.end - this.start === this.bytes.buffer.byteLength) return;
    this.bytes = copyOf(this.bytes, this.start, this.end);
    this.end -= this.start;
    this.start = 0;
  }

  /** Internal: the bytes of the whole frame. This is a view, not a copy. */
  get frame(): Uint8Array {
    return this.bytes.subarray(this.start, this.end);
  }

  /** Internal: the size of the frame as it came, in bytes. `fill` does not change it. */
  get frameSize(): number {
    return readU32(this.bytes, this.start + OFFSET_TOTAL);
  }

  /** Internal: the value of the extension that makes the frame a stand-in, or null. */
  get standIn(): Uint8Array | null {
    const { bytes, start } = this;
    return bytes[start + OFFSET_FLAGS] & Flag.extensions ? standInValueOf(bytes, start, this.end) : null;
  }

  /** Internal: rebuilds the frame of a stand-in around the real payload, in the payload's buffer if that has room. */
  fill(encoding: Encoding, payload: Uint8Array): void {
    const head = this.bytes.subarray(this.start, this.end - this.payloadSize);
    const hasRoom = payload.byteOffset === head.length;
    const frame = hasRoom ? new Uint8Array(payload.buffer) : new Uint8Array(head.length + payload.length);
    frame.set(head);
    if (!hasRoom) frame.set(payload, head.length);
    frame[OFFSET_LANE] = this.lane | (encoding << 3);
    writeU32(frame, OFFSET_PAYLOAD_SIZE, payload.length);
    this.bytes = frame;
    this.start = 0;
    this.end = frame.length;
  }

  /** The size of the payload in bytes, with the 49 that encryption adds. */
  get payloadSize(): number {
    return readU32(this.bytes, this.start + OFFSET_PAYLOAD_SIZE);
  }

  /** The type of the payload, as the publisher declared it. Throws CANNOT_DECRYPT. */
  get encoding(): (typeof ENCODING_NAMES)[number] {
    return ENCODING_NAMES[
      this.encrypted ? this.plain().encoding : this.bytes[this.start + OFFSET_LANE] >>> 3
    ];
  }

  /** Decodes the payload as UTF-8. Malformed bytes become U+FFFD. */
  text(): string {
    return decoder.decode(this.payload);
  }

  /** Parses the payload as JSON. Throws BAD_JSON. */
  json<T = unknown>(): T {
    const text = this.text();
    try {
      return parseExactly(text) as T;
    } catch (cause) {
      throw new FlowbusError(
        'BAD_JSON',
        `The payload of a message on ${this.topic} from ${this.from} cannot be read as JSON: ${describe(cause)}`,
        { cause },
      );
    }
  }

  /** The publisher's headers. Each read returns a new object. */
  get headers(): Record<string, string> {
    return this.extensions().headers ?? {};
  }

  /** When the message was published, by the publisher's clock, in microseconds since the Unix epoch. */
  get timestamp(): number {
    return readU64(this.bytes, this.start + OFFSET_TIMESTAMP);
  }

  /**
   * A counter per publisher, topic and priority. It restarts with each publisher session, and wraps after
   * 4,294,967,295.
   *
   * Holes are normal. You may have subscribed late, messages expire, and publishers forget idle topics. The
   * JSON protocol and the HTTP API use one counter for all topics.
   */
  get sequence(): number {
    return readU32(this.bytes, this.start + OFFSET_SEQUENCE);
  }

  /** The priority that the message was published with. */
  get priority(): Priority {
    return LANES[this.lane];
  }

  /** True if the publisher compressed the payload. The agents must agree on the method. */
  get compressed(): boolean {
    return (this.bytes[this.start + OFFSET_FLAGS] & Flag.compressed) !== 0;
  }

  /** The priority as a number, from 0 (critical) to 4 (background). */
  get lane(): number {
    return this.bytes[this.start + OFFSET_LANE] & 7;
  }

  /** The topic on which the sender expects a reply, or null. */
  get replyTo(): string | null {
    return this.extensions().replyTo;
  }

  /** The tag that a reply must repeat, 1 to 64 bytes, or null. This is a view, not a copy. */
  get correlation(): Uint8Array | null {
    return this.extensions().correlation;
  }

  /** The publisher's id for the message, 1 to 64 bytes, or null. This is a view, not a copy. */
  get messageId(): Uint8Array | null {
    return this.extensions().messageId;
  }

  /** The ordering key, or null. */
  get key(): string | null {
    return this.extensions().key;
  }

  protected get hasKey(): boolean {
    return this.extensions().has(Extension.key);
  }

  /** The W3C trace context, or null. */
  get traceparent(): string | null {
    return this.extensions().traceparent;
  }

  /**
   * Replies to the sender. Returns false if you should slow down, like `publish()`. Throws BAD_OPTION if the
   * sender expects no reply (`replyTo` is null), or any error of `publish()`.
   */
  reply(payload: Payload, options?: ReplyOptions): boolean {
    return this.origin.reply(this, payload, options);
  }

  /** How often the message may have been delivered before. Always 0 for live messages. */
  get redelivered(): number {
    return 0;
  }

  /**
   * Marks the message as done, so that its mailbox removes it. You rarely need this: the SDK acks when the
   * handler returns or its promise resolves.
   *
   * Resolves at once, and the ack is sent within a millisecond. Does nothing for live messages.
   */
  ack(): Promise<void> {
    return Promise.resolve();
  }

  /**
   * Marks the message as failed. Its mailbox redelivers it after a delay that grows with each attempt. A
   * handler that throws has the same effect.
   *
   * `reason` is a string or an error. Up to 1,024 bytes of it appear in the list of attempts and in dead
   * letters. Throws BAD_OPTION. Does nothing for live messages.
   */
  nack(_reason?: unknown, _options?: NackOptions): Promise<void> {
    return Promise.resolve();
  }

  /**
   * Restarts the message's `lease`, so that the mailbox does not give it to another consumer. Call it as
   * often as you like in handlers that may take longer than the lease. Does nothing for live messages.
   */
  working(): void {}

  /**
   * Returns the message to its mailbox without counting a failure. Use it only if the handler has done
   * nothing yet. Another consumer gets the message. If none has room, it comes back after a second. Does
   * nothing for live messages.
   */
  release(): Promise<void> {
    return Promise.resolve();
  }

  /**
   * Aborts when the work is no longer wanted. The handler may then stop, and any error it throws is not reported.
   *
   * For a job, its lease has ended or another consumer has finished it, and a return acks nothing. For a live request,
   * its asker has given up or this agent has ended. It never aborts for other live messages.
   */
  get signal(): AbortSignal {
    let controller = controllers.get(this);
    if (controller === undefined) {
      controller = new AbortController();
      controllers.set(this, controller);
      this.origin.watch(this, controller);
    }
    return controller.signal;
  }

  /** Internal: `signal` was read, and has aborted. */
  get hasAborted(): boolean {
    return controllers.get(this)?.signal.aborted === true;
  }

  /** Internal: aborts `signal` if it was ever read. */
  protected abort(): void {
    controllers.get(this)?.abort();
  }

  /**
   * True if the message comes from the broker's history. It was published before the subscription began, or
   * while the agent was away.
   */
  get replayed(): boolean {
    return false;
  }

  /** True if the message is the stored last value of its topic. See the option `retain`. */
  get retained(): boolean {
    return false;
  }

  /** Internal: the message has a time to live. */
  get expires(): boolean {
    return (this.bytes[this.start + OFFSET_FLAGS] & Flag.expires) !== 0;
  }

  /** Internal: the time to live in milliseconds, or Infinity. */
  get timeToLive(): number {
    return readTimeToLive(this.bytes, this.start);
  }

  /** Internal: the sender wants a reply, and none was sent yet. */
  get awaitsReply(): boolean {
    return (this.bytes[this.start + OFFSET_FLAGS] & Flag.wantsReply) !== 0;
  }

  /** Internal: clears the flag in the frame itself, because a field would make every message larger. */
  markReplied(): void {
    this.bytes[this.start + OFFSET_FLAGS] &= ~Flag.wantsReply;
  }

  /** Internal: the message was published with `retain`. */
  get isValue(): boolean {
    return (this.bytes[this.start + OFFSET_FLAGS] & Flag.retain) !== 0;
  }

  /** Internal: the message comes from the history, so later messages on its topic must not overtake it. */
  get isPast(): boolean {
    return false;
  }

  /** Internal: the `reference` of the only subscription that gets this last value. 0 for any other message. */
  get askedBy(): number {
    return 0;
  }

  /**
   * Internal: whether a subscription with `replay` takes this live message. It skips messages that it gets
   * from the history.
   */
  isFor(replaying: ReplayState): boolean {
    replaying.hasUnkept = true;
    return true;
  }

  /** Returns the message as plain data for `JSON.stringify`, with the same fields as in the JSON protocol. */
  toJSON(): MessageData {
    const { topic, from, payload, timestamp, sequence, priority } = this;
    const { messageId, headers, key, replyTo, redelivered } = this;
    const { data, encoding } = dataOf(ENCODING_NAMES.indexOf(this.encoding), payload, 0, payload.length);
    return {
      topic,
      from,
      data: typeof data === 'string' ? data : JSON.parse(data.text),
      timestamp,
      sequence,
      priority,
      ...(encoding !== undefined && { encoding }),
      ...(messageId !== null && { id: textOrHex(messageId) }),
      ...(Object.keys(headers).length > 0 && { headers }),
      ...(key !== null && { key }),
      ...(replyTo !== null && { replyTo }),
      ...(redelivered > 0 && { redelivered }),
      ...(this.replayed && { replayed: true }),
      ...(this.retained && { retained: true }),
      ...(this.encrypted && { encrypted: true }),
    };
  }

  static {
    // For `console.log` in Node. A method with this name would not fit into the declarations.
    Object.defineProperty(Message.prototype, Symbol.for('nodejs.util.inspect.custom'), {
      value(this: Message, _depth: number, options: object, inspect: (...args: unknown[]) => string): string {
        try {
          return `Message ${inspect(this.toJSON(), options)}`;
        } catch (error) {
          return `Message ${inspect({ topic: this.topic, from: this.from, error: describe(error) }, options)}`;
        }
      },
    });
  }

  private extensions(): Extensions {
    const { bytes, start } = this;
    if (bytes[start + OFFSET_FLAGS] & Flag.extensions) {
      reader.read(
        bytes,
        start + HEADER_SIZE + bytes[start + OFFSET_TOPIC_LENGTH],
        this.end - this.payloadSize,
      );
    } else reader.clear();
    return reader;
  }
}

/** What a live message knows of a subscription with `replay`. */
interface ReplayState {
  hasUnkept: boolean;
}

/** A live message that also has an offset in the broker's history. */
export class OffsetMessage extends Message {
  /** The subscriptions with `replay` that take this message. */
  replays: readonly ReplayState[] = [];

  override isFor(replaying: ReplayState): boolean {
    return this.replays.includes(replaying);
  }
}

/** A message from the history, or a stored last value. */
export class HistoryMessage extends Message {
  /** The replay stream that the message belongs to. */
  readonly stream: number;
  /** Milliseconds from the message's arrival at the node until it was sent here. */
  readonly age: number;
  private readonly kind: number;

  constructor(
    bytes: Uint8Array,
    start: number,
    end: number,
    route: Named,
    sender: Named,
    origin: MessageOrigin,
    { stream, age, kind }: { stream: number; age: number; kind: number },
  ) {
    super(bytes, start, end, route, sender, origin);
    this.stream = stream;
    this.age = age;
    this.kind = kind;
  }

  override get isPast(): boolean {
    return true;
  }

  override get replayed(): boolean {
    return this.kind === PastKind.replayed;
  }

  override get retained(): boolean {
    return this.kind !== PastKind.replayed;
  }

  override get askedBy(): number {
    return this.kind === PastKind.asked ? this.stream : 0;
  }
}

/** Called for each message. If it returns a promise, that counts against `maxInFlight` until it settles. */
export type Handler = (message: Message) => unknown;

/** Whether `await` would wait for the value. */
export function isPromise(value: unknown): value is PromiseLike<unknown> {
  return typeof value === 'object' && value !== null && 'then' in value && typeof value.then === 'function';
}
