/** A WebSocket proxy that sees the calls for the parts of large payloads. It can hold reads back, or change any call. */
import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { WebSocket, WebSocketServer } from 'ws';
import { BatchReader, Found } from '../../lib/wire/batch.js';
import { FrameType } from '../../lib/wire/frame.js';
import { type PayloadCall, payloadFrame, readPayloadCall } from '../../lib/wire/payload-calls.js';

export class PartGate {
  /** The calls as the clients made them. */
  readonly calls: PayloadCall[] = [];
  change = (call: PayloadCall): PayloadCall => call;
  /** Null while reads pass. */
  #held: (() => void)[] | null = null;
  readonly #server: WebSocketServer;

  private constructor(server: WebSocketServer, target: string) {
    this.#server = server;
    server.on('connection', (client, { url }) =>
      this.#join(client, new WebSocket(target + url, client.protocol)),
    );
  }

  static async open(target: string): Promise<PartGate> {
    const server = new WebSocketServer({ port: 0, host: '127.0.0.1' });
    await once(server, 'listening');
    return new PartGate(server, target.replace(/\/$/, ''));
  }

  get url(): string {
    return `ws://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** How many downloads have begun. */
  get downloads(): number {
    return this.calls.filter((one) => one.call === 'stream' && one.offset === 0).length;
  }

  count(kind: PayloadCall['call']): number {
    return this.calls.filter(({ call }) => call === kind).length;
  }

  hold(): void {
    this.#held ??= [];
  }

  /** Lets the oldest held read pass. */
  step(): void {
    this.#held?.shift()?.();
  }

  release(): void {
    const held = this.#held ?? [];
    this.#held = null;
    for (const pass of held) pass();
  }

  /** Ends the present connections, with their held reads. */
  cut(): void {
    this.#held = null;
    for (const client of this.#server.clients) client.terminate();
  }

  close(): void {
    this.cut();
    this.#server.close();
  }

  #join(client: WebSocket, broker: WebSocket): void {
    client.pause();
    broker.on('open', () => client.resume());
    broker.on('message', (batch: Buffer) => client.send(batch));
    for (const [one, other] of [
      [client, broker],
      [broker, client],
    ])
      one.on('error', () => {}).on('close', () => other.terminate());
    client.on('message', (batch: Buffer) => {
      const reader = new BatchReader();
      reader.open(batch, 0, batch.length, batch.length);
      while (reader.next() === Found.frame) {
        if (reader.type !== FrameType.payload) {
          broker.send(batch.subarray(reader.start, reader.end));
          continue;
        }
        const call = readPayloadCall(batch, reader.payloadStart, reader.end);
        const frame = payloadFrame(reader.sequence, this.change(call));
        this.calls.push(call);
        if (call.call === 'stream' && this.#held !== null) this.#held.push(() => broker.send(frame));
        else broker.send(frame);
      }
    });
  }
}
