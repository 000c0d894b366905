/** A shard without processes, links or sockets, and clients that connect to it in memory. */
import assert from 'node:assert/strict';
import type { Socket } from 'node:net';
import { type BrokerConfig, makeConfig } from '../../../lib/config/index.js';
import { avroControl } from '../../../lib/wire/avro.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import type { ControlCodec, ErrorPayload, Hello, Welcome } from '../../../lib/wire/control.js';
import { jsonControl } from '../../../lib/wire/control-shapes.js';
import { Encoding, FrameType } from '../../../lib/wire/frame.js';
import { encodeControl } from '../../../lib/wire/writer.js';
import type { Links } from '../../../shards/base/links/links.js';
import { attachBlock, TELEMETRY_BYTES } from '../../../shards/base/telemetry/block.js';
import { BinaryConnection } from '../../../shards/serving/connections/binary.js';
import type { ConnectionContext } from '../../../shards/serving/connections/context.js';
import { JsonConnection } from '../../../shards/serving/connections/json.js';
import type { ClientSocket, Connection } from '../../../shards/serving/connections/socket-connection.js';
import { connectionContext } from '../../../shards/serving/open-connections.js';
import { Shard } from '../../../shards/serving/shard.js';
import { privateSegment } from '../../support/segments.js';
import { historyAndValues } from './wires.js';

/** A node's only shard has no links. */
const noLinks: Links = {
  to: () => assert.fail('there is nobody to link to'),
  start: async () => {},
  readAhead: () => false,
  drain: (_slot, onDrained) => onDrained(),
  close: async () => {},
};

export function aloneShard(): { shard: Shard; context: ConnectionContext } {
  const config = makeConfig({ shards: 1, node: 'n', maxSubscriptions: 20 });
  const block = attachBlock(new ArrayBuffer(TELEMETRY_BYTES));
  const shard = new Shard(
    { slot: 0, workers: 1, incarnation: 1, clockOffset: 0, node: 'n', config },
    noLinks,
    block,
    () => {},
    () => {},
    ...historyAndValues(0, privateSegment(1)),
  );
  return { shard, context: contextOf(shard, 0, config) };
}

/** The context for connections to a shard of node n. */
export function contextOf(shard: Shard, slot: number, config: BrokerConfig): ConnectionContext {
  return connectionContext({ node: 'n', slot, config }, shard, {
    verify: null,
    move: null,
    farMachineAnswers: () => false,
  });
}

/** A context whose turns are never used up, so that a slow machine cannot change the order of events. */
export function unhurried(shard: Shard): ConnectionContext {
  const context = contextOf(shard, shard.exchange.settings.slot, makeConfig({}));
  context.scheduler.isSpent = () => false;
  return context;
}

/** The client's end of a connection. Every write completes at once, as with a fast reader. */
export class FakeClient {
  readonly connection: Connection;
  readonly messages: Uint8Array[] = [];
  readonly errors: ErrorPayload[] = [];
  readonly texts: string[] = [];
  readonly topicIds = new Map<string, number>();
  /** The topics on which it was asked to pause. */
  readonly held = new Set<string>();
  /** The missed messages in its gap notices, by reason. */
  readonly missed: Record<string, number> = {};
  /** The number of WebSocket pings that it got. */
  pings = 0;
  welcome: Welcome | null = null;
  closeReason: string | null = null;
  /** Whether the shard has stopped reading from it. */
  paused = false;
  /** If set, the client accepts all frames without parsing them. */
  blind = false;
  readonly #context: ConnectionContext;
  readonly #reader = new BatchReader();

  private constructor(context: ConnectionContext, kind: 'binary' | 'json') {
    this.#context = context;
    const ws = {
      close: (_code: number, reason = '') => {
        this.closeReason ??= reason;
      },
      terminate: () => {},
      once: () => {},
      ping: () => this.pings++,
      pause: () => {
        this.paused = true;
      },
      resume: () => {
        this.paused = false;
      },
      proceed: () => {},
      send: (text: string) => this.texts.push(text),
    } as unknown as ClientSocket;
    const socket = {
      writableLength: 0,
      cork: () => {},
      uncork: () => {},
      write: (bytes: Uint8Array, done: () => void) => {
        if (!this.blind) this.#read(bytes);
        done();
      },
    } as unknown as Socket;
    this.connection =
      kind === 'binary' ? new BinaryConnection(context, ws, socket) : new JsonConnection(context, ws, socket);
  }

  static binary(context: ConnectionContext): FakeClient {
    return new FakeClient(context, 'binary');
  }

  static json(context: ConnectionContext): FakeClient {
    return new FakeClient(context, 'json');
  }

  /** Connects a client and waits for its welcome. With several shards, `carry` runs their links. */
  static async join(
    context: ConnectionContext,
    agentId: string,
    subscriptions: string[] = [],
    carry: () => void = () => {},
    resume: Hello['resume'] = null,
  ): Promise<FakeClient> {
    const client = FakeClient.binary(context);
    client.greet(agentId, subscriptions, resume);
    for (let cycles = 0; client.welcome === null && cycles < 5; cycles++) {
      carry();
      await cycle();
    }
    assert.notEqual(client.welcome, null);
    return client;
  }

  /** Connects a JSON client to a shard without peers, and waits for its welcome. */
  static async joinJson(context: ConnectionContext, hello: object): Promise<FakeClient> {
    const client = FakeClient.json(context);
    client.receive(Buffer.from(JSON.stringify({ op: 'hello', ...hello })), false);
    while (client.texts.length === 0) await cycle();
    return client;
  }

  greet(agentId: string, subscriptions: string[], resume: Hello['resume']): void {
    const hello = { agentId, agentType: 'agent', capabilities: [], subscriptions, priority: 2 };
    const rest = { heartbeatInterval: 0, metadata: '{}', token: null, resume };
    this.receive(encodeControl(avroControl, 'hello', 1, { ...hello, ...rest }));
  }

  /** Sends one message and ends the cycle. A closed connection reads nothing more. */
  receive(bytes: Uint8Array, binary = true): void {
    let rest: Buffer | null = Buffer.from(bytes);
    // On a busy machine a message may take more than its portion of a cycle.
    while (rest !== null && this.closeReason === null) {
      this.connection.alive();
      rest = this.connection.receive(rest, binary);
      this.#context.exchange.endCycle();
    }
  }

  leave(): void {
    this.connection.closed(1000);
    this.#context.exchange.endCycle();
  }

  #read(message: Uint8Array): void {
    const head = message[1] < 126 ? 2 : message[1] === 126 ? 4 : 10;
    // The chunk goes back to its pool.
    const bytes = Uint8Array.from(message.subarray(head));
    const reader = this.#reader;
    reader.open(bytes, 0, bytes.length, bytes.length);
    for (let step = reader.next(); step !== Found.end; step = reader.next()) {
      assert.equal(step, Found.frame, `the shard sent ${reader.error}`);
      const { start, payloadStart, end } = reader;
      if (reader.type === FrameType.publish) this.messages.push(bytes.subarray(start, end));
      else if (reader.type === FrameType.error)
        this.errors.push(codecOf(reader.encoding).decode('error', bytes, payloadStart, end));
      else if (reader.type === FrameType.welcome)
        this.welcome = codecOf(reader.encoding).decode('welcome', bytes, payloadStart, end);
      else if (reader.type === FrameType.hold) {
        const topic = Buffer.from(bytes.subarray(reader.topicStart, reader.extensionsStart)).toString();
        if (bytes[payloadStart] === 0) this.held.delete(topic);
        else this.held.add(topic);
      } else if (reader.type === FrameType.gap) {
        const { missed, reason } = codecOf(reader.encoding).decode('gap', bytes, payloadStart, end);
        this.missed[reason] = (this.missed[reason] ?? 0) + missed;
      } else if (reader.type === FrameType.topic) {
        const text = Buffer.from(bytes.subarray(reader.topicStart, reader.extensionsStart)).toString();
        this.topicIds.set(text, reader.topicId);
      }
    }
  }
}

function codecOf(encoding: number): ControlCodec {
  return encoding === Encoding.json ? jsonControl : avroControl;
}

/** Waits one cycle, so that pending promises settle. */
export function cycle(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve);
  });
}
