/**
 * The agent's line to its broker, across reconnects. The floors above ask it whether the agent is open and
 * connected, and send their frames and calls through it.
 */
import { FlowbusError } from '../../errors.js';
import { sleep } from '../../repeating.js';
import { REPLY_PREFIX } from '../../topics/topic.js';
import type { Consume, ControlPayloads, Welcome } from '../../wire/control.js';
import { TAKES_NOTES } from '../../wire/extensions.js';
import { Encoding, FrameType, HEADER_SIZE } from '../../wire/frame.js';
import { FEATURE_PROTOCOL, lacksFeature } from '../../wire/protocol.js';
import { utf8 } from '../../wire/text.js';
import { TimeLimit } from '../clock.js';
import type { Emitter } from '../events.js';
import {
  type AskingKind,
  type CallKind,
  type CallPayload,
  type CallSender,
  Calls,
  type JsonCalls,
} from './calls.js';
import type { BrokerConnection } from './connection.js';

/** How often a wait checks its condition (ms). */
const POLL = 5;

export class Line implements CallSender {
  readonly events: Emitter;
  readonly calls = new Calls(this);
  /** The connection or the attempt at one. Null between them. */
  connection: BrokerConnection | null = null;
  /** The agent follows an invitation, and the user sees no break. The next welcome or `strand` in moving.ts ends that. */
  isMoving = false;
  /** The name of the last broker's node. */
  node = '';
  /** The agent's number at that broker. */
  sender = 0;
  /** The session's name at that broker, or null before the first welcome. */
  session: string | null = null;
  replyAddress = '';
  /** The URL of the latest connection that got a welcome. */
  url = '';
  /** The largest frame that the last broker takes (bytes), or 0 if that is unknown. */
  maxPayload = 0;
  /** The protocol number of the last broker. */
  protocol = 0;
  /** Call this when the agent begins to wait for the broker. The answer may be queued behind messages. */
  readonly listen: () => void;
  /** Rejects when the agent ends. */
  readonly ended: Promise<never>;
  private onEnded: (error: FlowbusError) => void = () => {};
  private closed: FlowbusError | null = null;
  private readonly nonce = TAKES_NOTES + crypto.getRandomValues(new Uint32Array(1))[0].toString(36);

  constructor(events: Emitter, listen: () => void) {
    this.events = events;
    this.listen = listen;
    this.ended = new Promise((_, reject) => {
      this.onEnded = reject;
    });
    this.ended.catch(() => undefined);
  }

  /** False once the agent has ended. */
  get isOpen(): boolean {
    return this.closed === null;
  }

  get isConnected(): boolean {
    return this.connection?.isLive ?? false;
  }

  /** Throws the error that ended the agent, if it has ended. */
  checkOpen(): void {
    if (this.closed !== null) throw new FlowbusError(this.closed.code, this.closed.message);
  }

  /** Emits an error that no caller awaits. It stays silent once the agent has ended, because the end is reported. */
  readonly report = (error: FlowbusError): void => {
    if (this.closed === null) this.events.error(error);
  };

  welcomed({ session, node, sender }: Welcome): void {
    this.url = this.connection?.url ?? this.url;
    this.isMoving = false;
    this.session = session;
    this.node = node;
    this.sender = sender;
    this.replyAddress = `${REPLY_PREFIX}${node}.${sender.toString(36)}.${this.nonce}`;
  }

  /** Ends the agent. The connection stays, so that unsent messages can leave. */
  end(error: FlowbusError): void {
    this.closed = error;
    this.calls.end(error);
    this.onEnded(error);
  }

  /** Resolves when `holds` returns false, or after `limit` milliseconds. Rejects if the agent ends first. */
  waitWhile(holds: () => boolean, limit?: number): Promise<void> {
    return poll(() => {
      if (!holds()) return false;
      this.checkOpen();
      return true;
    }, limit);
  }

  /** Resolves after a round trip to the broker, reconnecting first if needed. Rejects if the agent ends first. */
  async ping(): Promise<void> {
    for (;;) {
      await this.connection?.ping();
      this.checkOpen();
      if (this.isConnected) return;
      while (!this.isConnected && this.isOpen) await sleep(POLL);
    }
  }

  /** Resolves with true when the broker has read all that was sent, or with false if the connection ends first. */
  async confirm(): Promise<boolean> {
    return this.connection !== null && (await this.connection.ping());
  }

  /** Sends a frame that needs no answer. Without a connection it does nothing. */
  send(type: FrameType, payload: Uint8Array): void {
    if (this.connection?.isLive) this.connection.sendFrame(type, Encoding.bytes, payload, 0);
  }

  /** Like `send`, in any encoding. Returns false without a connection. */
  trySend(type: FrameType, encoding: Encoding, payload: Uint8Array): boolean {
    if (!this.connection?.isLive) return false;
    this.connection.sendFrame(type, encoding, payload, 0);
    return true;
  }

  /** The broker sends replies and jobs past its backlog. */
  get isExpediting(): boolean {
    return this.connection?.isExpediting === true;
  }

  /** Makes replies and jobs pass the backlog at the broker. Returns false without a connection. */
  expedite(): boolean {
    return this.connection?.expedite(this.replyAddress) === true;
  }

  /** How long (ms) a message that arrives now has spent at the broker and in the network. */
  timeUnderWay(now: number): number {
    return this.connection?.transit?.waited(now) ?? 0;
  }

  sendCall<K extends CallKind>(kind: K, payload: CallPayload<K>, ref: number, flags: number): boolean {
    const { connection } = this;
    if (connection === null || !connection.isLive) return false;
    if (kind === 'search' || kind === 'update' || kind === 'route' || kind === 'last')
      this.sendJsonCall(connection, kind, payload, ref);
    else if (kind === 'consume' && (payload as Consume).sticky) this.sendSticky(connection, payload, ref);
    else if (payload === null)
      connection.sendFrame(FrameType.everywhere, Encoding.bytes, new Uint8Array(0), ref);
    else if (typeof payload === 'string')
      connection.sendFrame(FrameType.renew, Encoding.text, utf8(payload), ref);
    else connection.sendControl(kind as AskingKind, payload as ControlPayloads[AskingKind], ref, flags);
    return true;
  }

  private sendSticky(connection: BrokerConnection, payload: unknown, ref: number): void {
    if (this.protocol < FEATURE_PROTOCOL)
      queueMicrotask(() => this.calls.fail(ref, lacksFeature('the broker', 'sticky workers')));
    else connection.sendFrame(FrameType.consumeSticky, Encoding.json, utf8(JSON.stringify(payload)), ref);
  }

  private sendJsonCall(
    connection: BrokerConnection,
    kind: keyof JsonCalls,
    payload: unknown,
    ref: number,
  ): void {
    // The call sets its timer after this returns, so it must fail later.
    const fail = (error: FlowbusError): void => queueMicrotask(() => this.calls.fail(ref, error));
    const bytes = utf8(JSON.stringify(payload));
    const type = kind === 'last' ? 'route' : kind;
    if (HEADER_SIZE + bytes.length > this.maxPayload)
      fail(
        new FlowbusError(
          'PAYLOAD_TOO_LARGE',
          `The ${kind} exceeds the broker's maxPayload of ${this.maxPayload} bytes.`,
        ),
      );
    else connection.sendFrame(FrameType[type], Encoding.json, bytes, ref);
  }

  onCall(): void {
    this.listen();
  }
}

/** Resolves when `holds` returns false, or after `limit` milliseconds. */
export async function poll(holds: () => boolean, limit?: number): Promise<void> {
  let isOver = false;
  const timer =
    limit === undefined
      ? null
      : new TimeLimit(limit, () => {
          isOver = true;
        });
  try {
    while (!isOver && holds()) await sleep(POLL);
  } finally {
    timer?.cancel();
  }
}
