/**
 * A minimal agent on a bare socket, so that ten thousand fit beside the broker. It says hello as the SDK
 * does, answers pings and counts messages. It does not verify checksums.
 */
import { connect, type Socket } from 'node:net';
import { avroControl } from '../../lib/wire/avro.js';
import { BatchReader, Found } from '../../lib/wire/batch.js';
import { DEFAULT_MAX_PAYLOAD, Encoding, FrameType } from '../../lib/wire/frame.js';
import { controlFrame, encodeControl } from '../../lib/wire/writer.js';

const SUBPROTOCOL = 'agent-protocol-v1';

/** Long enough that idle agents need not send anything during a measurement (ms). */
const HEARTBEAT_INTERVAL = 600_000;

/** RFC 6455, 5.2. */
const FIN = 0x80;
const MASKED = 0x80;
const Opcode = { binary: 2, close: 8, ping: 9, pong: 10 } as const;
/** Length bytes that announce a 16-bit or a 64-bit size. */
const SIZE_16 = 126;
const SIZE_64 = 127;
/** The largest HTTP response head that is accepted (bytes). */
const MAX_HEAD = 4096;

/** A fixed key costs the broker the same hash. Only proxies need a fresh one. */
const KEY = Buffer.from('a key of 16 byte').toString('base64');

/** Close code 1000 (normal closure), big-endian. */
const NORMAL = Buffer.from([0x03, 0xe8]);

/** Builds a WebSocket message with a mask of zero, as the SDK does. */
function clientMessage(opcode: number, payload: Uint8Array): Buffer {
  const size = payload.length;
  const head =
    size < SIZE_16
      ? [FIN | opcode, MASKED | size]
      : [FIN | opcode, MASKED | SIZE_16, (size >> 8) & 255, size & 255];
  return Buffer.concat([Buffer.from([...head, 0, 0, 0, 0]), payload]);
}

function helloFrame(agentId: string, subscriptions: string[]): Uint8Array {
  return encodeControl(avroControl, 'hello', 1, {
    agentId,
    agentType: 'light',
    capabilities: [],
    subscriptions,
    priority: 2,
    heartbeatInterval: HEARTBEAT_INTERVAL,
    metadata: '{}',
    token: null,
    resume: null,
  });
}

/** The heartbeat that the SDK sends after a silent interval. */
const PING = clientMessage(Opcode.binary, controlFrame(FrameType.ping, 1, Encoding.bytes, new Uint8Array(0)));

/** All agents share one reader, which is safe because each batch is read in one cycle. */
const reader = new BatchReader();

const NOTHING = Buffer.alloc(0);
const State = { upgrading: 0, greeting: 1, live: 2, closing: 3, ended: 4 } as const;
type State = (typeof State)[keyof typeof State];

export interface Address {
  host: string;
  port: number;
  /** The source address. Undefined lets the system choose. */
  localAddress?: string | undefined;
}

export interface LightAgentListener {
  onMessage(agent: LightAgent, payload: Uint8Array): void;
  /** The broker answered a heartbeat. */
  onPong(agent: LightAgent): void;
  /** An established connection ended without a call of `close`. */
  onLost(agent: LightAgent, why: string): void;
}

export class LightAgent {
  readonly agentId: string;
  readonly #socket: Socket;
  readonly #listener: LightAgentListener;
  readonly #subscriptions: string[];
  #state: State = State.upgrading;
  /** The received part of an incomplete message. */
  #pending: Buffer = NOTHING;
  #resolve: () => void = () => {};
  #reject: (error: Error) => void = () => {};

  private constructor(
    address: Address,
    agentId: string,
    subscriptions: string[],
    listener: LightAgentListener,
  ) {
    this.agentId = agentId;
    this.#listener = listener;
    this.#subscriptions = subscriptions;
    this.#socket = connect({ ...address, noDelay: true });
    this.#socket.on('connect', () => this.#upgrade(address));
    this.#socket.on('data', (bytes: Buffer) => this.#read(bytes));
    this.#socket.on('error', (error) => this.#end(error.message));
    this.#socket.on('close', () => this.#end('the broker closed it'));
  }

  /** Resolves when the broker has sent its welcome. */
  static connect(
    address: Address,
    agentId: string,
    subscriptions: string[],
    listener: LightAgentListener,
  ): Promise<LightAgent> {
    return new Promise((resolve, reject) => {
      const agent = new LightAgent(address, agentId, subscriptions, listener);
      agent.#resolve = () => resolve(agent);
      agent.#reject = reject;
    });
  }

  /** Sends one heartbeat. */
  ping(): void {
    this.#socket.write(PING);
  }

  /** Closes the connection normally, and resolves when it is gone. */
  close(): Promise<void> {
    if (this.#state === State.ended) return Promise.resolve();
    this.#state = State.closing;
    return new Promise((resolve) => {
      this.#socket.once('close', () => resolve());
      this.#socket.end(clientMessage(Opcode.close, NORMAL));
    });
  }

  #upgrade({ host, port }: Address): void {
    this.#socket.write(
      `GET /?agentId=${this.agentId} HTTP/1.1\r\nHost: ${host}:${port}\r\nConnection: Upgrade\r\n` +
        `Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: ${SUBPROTOCOL}\r\n` +
        `Sec-WebSocket-Key: ${KEY}\r\n\r\n`,
    );
  }

  #read(bytes: Buffer): void {
    const all = this.#pending.length === 0 ? bytes : Buffer.concat([this.#pending, bytes]);
    let at = this.#state === State.upgrading ? this.#readHead(all) : 0;
    while (at < all.length && this.#state !== State.ended) {
      const next = this.#readMessage(all, at);
      if (next < 0) break;
      at = next;
    }
    // Copy the rest, because a view would keep the whole chunk in memory.
    this.#pending = at === all.length ? NOTHING : Buffer.from(all.subarray(at));
  }

  /** Returns where the WebSocket messages begin, or 0 if the head is incomplete. */
  #readHead(all: Buffer): number {
    const end = all.indexOf('\r\n\r\n');
    if (end < 0 && all.length < MAX_HEAD) return 0;
    const status = all.toString('latin1', 0, Math.max(0, all.indexOf('\r\n')));
    if (!status.startsWith('HTTP/1.1 101 ')) {
      this.#end(`the upgrade was answered with "${status}"`);
      return all.length;
    }
    this.#state = State.greeting;
    this.#socket.write(clientMessage(Opcode.binary, helloFrame(this.agentId, this.#subscriptions)));
    return end + 4;
  }

  /** Returns where the next message begins; -1 when this one is not complete. */
  #readMessage(all: Buffer, at: number): number {
    if (this.#state === State.upgrading || all.length < at + 2) return -1;
    const opcode = all[at] & 15;
    let size = all[at + 1];
    let start = at + 2;
    if (size === SIZE_16) {
      if (all.length < at + 4) return -1;
      size = all.readUInt16BE(at + 2);
      start = at + 4;
    } else if (size === SIZE_64) {
      if (all.length < at + 10) return -1;
      size = Number(all.readBigUInt64BE(at + 2));
      start = at + 10;
    }
    const end = start + size;
    if (all.length < end) return -1;
    if (opcode === Opcode.binary) this.#readBatch(all, start, end);
    else if (opcode === Opcode.ping) this.#socket.write(clientMessage(Opcode.pong, all.subarray(start, end)));
    else if (opcode === Opcode.close)
      this.#end(`closed with ${all.toString('utf8', Math.min(end, start + 2), end)}`);
    return end;
  }

  #readBatch(all: Buffer, start: number, end: number): void {
    reader.open(all, start, end, DEFAULT_MAX_PAYLOAD);
    for (let found = reader.next(); found !== Found.end; found = reader.next()) {
      if (found !== Found.frame) {
        this.#end(`a batch that cannot be read: ${reader.error}`);
        return;
      }
      const { type } = reader;
      if (type === FrameType.publish)
        this.#listener.onMessage(this, all.subarray(reader.payloadStart, reader.end));
      else if (type === FrameType.pong) this.#listener.onPong(this);
      else if (type === FrameType.welcome) {
        this.#state = State.live;
        this.#resolve();
      } else if (type === FrameType.error || type === FrameType.goaway || type === FrameType.gap) {
        const kind = type === FrameType.gap ? 'gap' : type === FrameType.error ? 'error' : 'goaway';
        const content = avroControl.decode(kind, all, reader.payloadStart, reader.end);
        this.#end(`the broker sent ${kind} ${JSON.stringify(content)}`);
        return;
      }
    }
  }

  #end(why: string): void {
    const before = this.#state;
    if (before === State.ended) return;
    this.#state = State.ended;
    this.#socket.destroy();
    if (before === State.live) this.#listener.onLost(this, why);
    else if (before !== State.closing) this.#reject(new Error(`${this.agentId}: ${why}`));
  }
}
