/**
 * A scripted broker without a network. It checks the real frames that a client sends, and keeps them for
 * tests.
 */

import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import type { Agent } from '../../../../lib/client/agent.js';
import { connectOver } from '../../../../lib/client/connect.js';
import { nodeCiphers } from '../../../../lib/client/encryption/ciphers-node.js';
import type { ConnectOptions } from '../../../../lib/client/options.js';
import { nodeEd25519 } from '../../../../lib/client/signing/ed25519-node.js';
import type {
  OpenTransport,
  Transport,
  TransportReader,
} from '../../../../lib/client/transport/transport.js';
import { abilitiesFrame, BROKER_BITS, readAbilities } from '../../../../lib/wire/abilities.js';
import { BatchReader, Found } from '../../../../lib/wire/batch.js';
import { checksumHolds, checksumSeed } from '../../../../lib/wire/checksum.js';
import type {
  ControlKind,
  ControlPayloads,
  Hello,
  Query,
  Result,
  Welcome,
  WhenSlow,
} from '../../../../lib/wire/control.js';
import { jsonControl } from '../../../../lib/wire/control-shapes.js';
import { REPEATED, recallPayload, writeDelivery } from '../../../../lib/wire/delivery.js';
import { Extensions } from '../../../../lib/wire/extensions.js';
import { holdFrame } from '../../../../lib/wire/flow.js';
import {
  Encoding,
  Flag,
  FrameType,
  LANE_NORMAL,
  readU64,
  viewOf,
  writeU64,
} from '../../../../lib/wire/frame.js';
import type { OutgoingExtensions } from '../../../../lib/wire/outgoing-extensions.js';
import { StoredWriter } from '../../../../lib/wire/stored.js';
import { readUtf8, utf8 } from '../../../../lib/wire/text.js';
import {
  controlFrame,
  encodeControl,
  FrameWriter,
  senderAnnouncement,
  topicAnnouncement,
} from '../../../../lib/wire/writer.js';

export const URL = 'ws://broker.test:8081/';
const ME = 'me';

/** A publish frame as the broker sees it. */
export interface Published {
  topic: string;
  /** 0 when the topic was spelled out. */
  topicId: number;
  text: string;
  payload: Uint8Array;
  lane: number;
  encoding: number;
  flags: number;
  sequence: number;
  timestamp: number;
  sender: number;
  replyTo: string | null;
  correlation: Uint8Array | null;
  messageId: Uint8Array | null;
  signature: Uint8Array | null;
  ttl: number | null;
  key: string | null;
  headers: Record<string, string> | null;
  size: number;
}

/** A control frame other than the hello, as the broker sees it. */
export interface Control {
  type: number;
  ref: number;
  patterns: string[];
  /** Set for a subscribeAs frame. */
  whenSlow: WhenSlow | null;
  query: Query | null;
  payload: Uint8Array;
}

export interface DeliverFields {
  payload?: Uint8Array | string;
  encoding?: Encoding;
  lane?: number;
  sequence?: number;
  extensions?: OutgoingExtensions;
  retain?: boolean;
}

const writer = new FrameWriter(1024 * 1024);
const extensions = new Extensions();

export class FakeConnection implements Transport {
  /** The lease of the next messages from a mailbox (ms). */
  lease = 1000;
  readonly url: string;
  readonly published: Published[] = [];
  readonly controls: Control[] = [];
  /** The types of frames in each message. */
  readonly batches: number[][] = [];
  readonly topics = new Map<number, string>();
  hello: Hello | null = null;
  bufferedAmount = 0;
  /** Bytes sent since the welcome, and the limit that the client has granted. */
  said = 0;
  reach = Number.POSITIVE_INFINITY;
  /** Credit frames that the client has sent. */
  words = 0;
  /** The abilities that the client has named. */
  abilities: number | null = null;
  ending: 'close' | 'abort' | null = null;
  private readonly broker: FakeBroker;
  private readonly reader: TransportReader;
  private ended = false;

  constructor(broker: FakeBroker, url: string, reader: TransportReader) {
    this.broker = broker;
    this.url = url;
    this.reader = reader;
  }

  // Called by the client.

  send(bytes: Uint8Array, done: (() => void) | null): void {
    assert.equal(this.ending, null, 'sent after its own close');
    const copy = bytes.slice();
    if (done !== null) queueMicrotask(done);
    this.take(copy);
  }

  close(): void {
    this.ending ??= 'close';
    queueMicrotask(() => this.end(1000, ''));
  }

  abort(): void {
    this.ending ??= 'abort';
    queueMicrotask(() => this.end(1006, ''));
  }

  // Called by tests.

  opened(): void {
    this.reader.onOpen();
  }

  writable(): void {
    this.reader.onWritable();
  }

  /** The connection ends from the broker's side. */
  end(code = 1006, reason = ''): void {
    if (this.ended) return;
    this.ended = true;
    this.reader.onClose(code, reason);
  }

  /** Sends the frames as one message. */
  push(...frames: Uint8Array[]): void {
    const bytes = new Uint8Array(Buffer.concat(frames));
    this.said += bytes.length;
    this.reader.onMessage(bytes);
  }

  /** Whether a broker would send more. */
  get wants(): boolean {
    return this.said < this.reach;
  }

  control<K extends ControlKind>(kind: K, payload: ControlPayloads[K], ref = 0): void {
    this.push(encodeControl(jsonControl, kind, ref, payload));
  }

  welcome(changes: Partial<Welcome> = {}): void {
    const { welcome, abilities } = this.broker;
    const announced = abilities === null ? [] : [abilities];
    this.push(encodeControl(jsonControl, 'welcome', 1, { ...welcome, ...changes }), ...announced);
    this.said = 0;
  }

  /** Starts or ends a hold on a topic. */
  hold(topic: string, held = true): void {
    this.push(holdFrame(held, utf8(topic)));
  }

  credit(limit: number): void {
    const payload = new Uint8Array(8);
    writeU64(payload, 0, limit);
    this.push(controlFrame(FrameType.credit, 0, Encoding.bytes, payload));
  }

  ack(ref: number): void {
    this.push(controlFrame(FrameType.ack, ref, Encoding.bytes));
  }

  pong(ref: number): void {
    this.push(controlFrame(FrameType.pong, ref, Encoding.bytes));
  }

  /** The ack of an assured publish, which carries its message id. */
  stored(id: Uint8Array, count: number): void {
    const acks = new StoredWriter();
    acks.add(id, 0, id.length, count);
    this.push(controlFrame(FrameType.ack, 0, Encoding.bytes, acks.bytes.slice(0, acks.size)));
  }

  /** A message from a mailbox. */
  mailbox(
    topic: string,
    payload: string,
    offset: number,
    attempt = 1,
    mailbox = 9,
    flags = attempt > 1 ? REPEATED : 0,
    key?: string,
  ): void {
    const message = new FrameWriter(65_536).publish({
      topic,
      ...(key !== undefined && { extensions: { key } }),
      sender: 0,
      from: 'other',
      lane: 2,
      encoding: Encoding.text,
      payload: utf8(payload),
    });
    const frame = new Uint8Array(1024);
    const end = writeDelivery(
      frame,
      viewOf(frame),
      0,
      { lane: 2, mailbox, offset, attempt, flags, lease: this.lease, timeLeft: 0, from: 'other', topic: '' },
      message,
      0,
      message.length,
    );
    this.push(frame.slice(0, end));
  }

  /** A mailbox asks for messages back, or takes them away from the client. */
  recall(mailbox: number, offset: number, count: number): void {
    const payload = recallPayload({ mailbox, offset, count });
    this.push(controlFrame(FrameType.recall, 0, Encoding.bytes, payload));
  }

  error(code: string, changes: Partial<ControlPayloads['error']> = {}, ref = 0): void {
    const error = {
      code,
      message: `it is ${code}`,
      fatal: false,
      topic: null,
      correlation: null,
      ...changes,
    };
    this.control('error', error, ref);
  }

  announceTopic(id: number, topic: string): void {
    this.topics.set(id, topic);
    this.push(topicAnnouncement(id, utf8(topic)));
  }

  announceSender(number: number, agentId: string): void {
    this.push(senderAnnouncement(number, agentId));
  }

  /** Announces the sender, then sends a message with its topic spelled out. */
  deliver(topic: string, from: string, number: number, fields: DeliverFields = {}): void {
    this.push(senderAnnouncement(number, from), message(topic, from, number, fields));
  }

  /** Answers a request. */
  reply(request: Published, payload: string, headers?: Record<string, string>): void {
    assert.ok(request.replyTo !== null && request.correlation !== null);
    this.deliver(request.replyTo, 'worker', 77, {
      payload,
      extensions: { correlation: request.correlation, headers },
    });
  }

  texts(): string[] {
    return this.published.map(({ text }) => text);
  }

  of(type: number): Control[] {
    return this.controls.filter((control) => control.type === type);
  }

  private take(bytes: Uint8Array): void {
    const reader = new BatchReader();
    const types: number[] = [];
    reader.open(bytes, 0, bytes.length, this.broker.welcome.maxPayload);
    for (let step = reader.next(); step !== Found.end; step = reader.next()) {
      assert.equal(step, Found.frame, `the client sent a bad frame: ${reader.error}`);
      types.push(reader.type);
      if (reader.type === FrameType.publish) this.published.push(this.readPublish(reader));
      else this.readControl(reader);
    }
    this.batches.push(types);
  }

  private readPublish(reader: BatchReader): Published {
    const { bytes, start, end, payloadStart } = reader;
    const topic =
      reader.topicId === 0
        ? readUtf8(bytes, reader.topicStart, reader.extensionsStart)
        : this.topics.get(reader.topicId);
    assert.ok(topic !== undefined, 'the client used an id that was not announced');
    const from = this.hello?.agentId ?? '';
    assert.ok(checksumHolds(bytes, start, end - start, checksumSeed(from, topic)), 'bad checksum');
    if (reader.flags & Flag.extensions) {
      assert.equal(extensions.read(bytes, reader.extensionsStart, payloadStart), null);
    } else extensions.clear();
    const payload = bytes.subarray(payloadStart, end);
    return {
      topic,
      topicId: reader.topicId,
      text: new TextDecoder().decode(payload),
      payload,
      lane: reader.lane,
      encoding: reader.encoding,
      flags: reader.flags,
      sequence: reader.sequence,
      timestamp: reader.timestamp,
      sender: reader.sender,
      replyTo: extensions.replyTo,
      correlation: extensions.correlation,
      messageId: extensions.messageId,
      signature: extensions.signature,
      ttl: extensions.ttl,
      key: extensions.key,
      headers: extensions.headers,
      size: end - start,
    };
  }

  private readControl(reader: BatchReader): void {
    const { bytes, start, end, payloadStart, type } = reader;
    const ref = reader.sequence;
    assert.ok(checksumHolds(bytes, start, end - start, 0), 'bad checksum');
    if (type === FrameType.hello) {
      this.hello = jsonControl.decode('hello', bytes, payloadStart, end);
      if (this.broker.greets) queueMicrotask(() => this.welcome());
      return;
    }
    if (type === FrameType.credit || type === FrameType.room) {
      const reach = readU64(bytes, payloadStart);
      assert.ok(reach >= (Number.isFinite(this.reach) ? this.reach : 0), 'it went down');
      this.reach = reach;
      this.words++;
      return;
    }
    if (type === FrameType.abilities) {
      this.abilities = readAbilities(bytes, payloadStart, end).bits;
      return;
    }
    if (type === FrameType.clock || type === FrameType.expedite || type === FrameType.handlers) return;
    const isSubscribeAs = type === FrameType.subscribeAs;
    const asksPatterns = type === FrameType.subscribe || type === FrameType.unsubscribe || isSubscribeAs;
    this.controls.push({
      type,
      ref,
      patterns: asksPatterns ? jsonControl.decode('subscribe', bytes, payloadStart, end).patterns : [],
      whenSlow: isSubscribeAs ? jsonControl.decode('subscribeAs', bytes, payloadStart, end).whenSlow : null,
      query: type === FrameType.search ? jsonControl.decode('query', bytes, payloadStart, end) : null,
      payload: bytes.slice(payloadStart, end),
    });
    if (!this.broker.answers) return;
    if (asksPatterns || type === FrameType.everywhere) queueMicrotask(() => this.ack(ref));
    if (type === FrameType.consume) {
      const { capability } = jsonControl.decode('consume', bytes, payloadStart, end);
      const mailbox = this.broker.mailboxes[capability ?? ''] ?? 9;
      queueMicrotask(() => this.control('consuming', { mailbox }, ref));
    }
    if (type === FrameType.ping) queueMicrotask(() => this.pong(ref));
  }
}

export class FakeBroker {
  readonly connections: FakeConnection[] = [];
  readonly welcome: Welcome;
  /** Opens transports, sends the welcome, and answers subscribe, unsubscribe and ping automatically. */
  opens = true;
  greets = true;
  answers = true;
  /** The frame that follows the welcome. */
  abilities: Uint8Array | null = abilitiesFrame(BROKER_BITS);
  /** The numbers of the mailboxes of capabilities. */
  mailboxes: Record<string, number> = {};
  readonly open: OpenTransport;

  constructor(changes: Partial<Welcome> = {}) {
    this.welcome = {
      agentId: ME,
      session: 'session-1',
      sender: 5,
      node: 'node-a',
      shard: 0,
      maxPayload: 65_536,
      window: 1_000_000,
      heartbeatInterval: 15_000,
      resumed: false,
      missed: 0,
      topicIds: true,
      ...changes,
    };
    this.open = (url, reader) => {
      const connection = new FakeConnection(this, url, reader);
      this.connections.push(connection);
      if (this.opens) queueMicrotask(() => connection.opened());
      return connection;
    };
  }

  /** The connection made last. */
  get last(): FakeConnection {
    const last = this.connections.at(-1);
    assert.ok(last !== undefined, 'nobody has connected');
    return last;
  }

  /** An agent named `me` with a live connection. */
  connect(options: ConnectOptions = {}, urls: string | string[] = URL): Promise<Agent> {
    return connectOver(this.open, jsonControl, urls, { agentId: ME, ...options }, nodeEd25519, nodeCiphers);
  }

  result(records: Result['records'], cursor: string | null = null): Result {
    return { records, cursor };
  }
}

export function record(
  agentId: string,
  changes: Partial<Result['records'][number]> = {},
): Result['records'][number] {
  return {
    agentId,
    agentType: 'agent',
    capabilities: [],
    node: 'node-a',
    shard: 0,
    state: 'online',
    since: 1,
    metadata: '{}',
    ...changes,
  };
}

/** A publish frame from the broker, its topic spelled out. */
export function message(topic: string, from: string, sender: number, fields: DeliverFields = {}): Uint8Array {
  const { payload = '', lane = LANE_NORMAL, sequence = 1 } = fields;
  const bytes = typeof payload === 'string' ? utf8(payload) : payload;
  const encoding = fields.encoding ?? (typeof payload === 'string' ? Encoding.text : Encoding.bytes);
  return writer.publish({
    topic,
    sender,
    from,
    lane,
    encoding,
    payload: bytes,
    sequence,
    retain: fields.retain,
    extensions: fields.extensions,
  });
}

/** Lets everything that is ready run. */
export async function settle(): Promise<void> {
  for (let i = 0; i < 4; i++) await turn();
}

export { turn };
