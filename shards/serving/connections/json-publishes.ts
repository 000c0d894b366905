/** Turns the operations of a JSON connection that publish into messages for its gate, and answers them. */

import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { agentAddress } from '../../../lib/topics/topic.js';
import type { JsonAnswer, JsonMessage, JsonOp } from '../../../lib/wire/json.js';
import { isChosenMessageId } from '../../../lib/wire/message-naming.js';
import { generatedId } from '../../../lib/wire/task-ids.js';
import type { Session } from '../../live/routing/session.js';
import type { ConnectionContext } from './context.js';
import type { UnframedMessage } from './framer.js';
import { refOf } from './json-message.js';
import { JsonPayloads } from './json-payloads.js';
import { JsonRequests } from './json-requests.js';
import { PublishGate } from './publish-gate.js';
import { digestOfUpload, fits, namingFor, roomFor, type Upload, withStandIn } from './uploads.js';
import type { MessageDoor, Publish } from './waiting-publishes.js';

/** Of a request (ms). */
const DEFAULT_TIMEOUT = 5000;

type PublishOp = Extract<JsonOp, { message: JsonMessage }>;

interface JsonPublisher {
  answer(answer: JsonAnswer): void;
  fail(code: ErrorCode, message: string, reference: number, details?: undefined, id?: string): void;
  /** A large message has reached the gate, or was refused. */
  onShared(): void;
}

export class JsonPublishes implements MessageDoor {
  readonly gate: PublishGate;
  readonly payloads: JsonPayloads;
  readonly requests: JsonRequests;
  /** That of the last message. */
  sequence = 0;
  /** The input waits for a large message that it must not overtake. */
  isInLine = false;
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #client: JsonPublisher;

  constructor(context: ConnectionContext, session: Session, client: JsonPublisher) {
    this.gate = new PublishGate(context, session);
    this.payloads = new JsonPayloads(context, session);
    this.requests = new JsonRequests(context, session, (code, why, ref) => client.fail(code, why, ref));
    this.#context = context;
    this.#session = session;
    this.#client = client;
  }

  /** Carries out an operation of `bytes`. Returns false if it must be offered again later. */
  take(operation: PublishOp, bytes: number): boolean {
    const { message, ref } = operation;
    const topic = 'topic' in operation ? operation.topic : agentAddress(operation.to);
    if (message.retain && this.gate.valueMustWait(topic)) return false;
    this.isInLine = this.payloads.wouldOvertake(topic, message.lane ?? this.#session.lane);
    if (this.isInLine) return false;
    if (operation.op === 'request') this.#request(topic, operation, bytes);
    else if (operation.op === 'store')
      this.#publish(topic, message, bytes, ref, operation.id ?? generatedId());
    else this.#publish(topic, message, bytes, ref);
    return true;
  }

  #request(topic: string, operation: Extract<PublishOp, { op: 'request' }>, bytes: number): void {
    const { to, message, timeout, ref } = operation;
    const replyTo = this.requests.addressOf(this.#context.node, this.#session.sender.number);
    const limit = timeout ?? DEFAULT_TIMEOUT;
    const correlation = this.requests.open(ref, to, limit);
    try {
      this.#publish(topic, { ...message, replyTo, correlation, ttl: message.ttl ?? limit }, bytes, 0);
    } catch (error) {
      this.requests.forget(correlation);
      throw error;
    }
  }

  /** An assured message has an `id`. */
  #publish(topic: string, given: JsonMessage, operationBytes: number, reference: number, id?: string): void {
    const upload = this.payloads.uploadOf(given.payload);
    this.requests.note(given.replyTo);
    const message: UnframedMessage = {
      topic,
      lane: given.lane ?? this.#session.lane,
      encoding: upload.encoding,
      payload: upload.bytes,
      sequence: ++this.sequence,
      retain: given.retain,
      extensions: {
        ttl: given.ttl ?? undefined,
        key: given.key ?? undefined,
        headers: given.headers ?? undefined,
        traceparent: given.traceparent,
        replyTo: given.replyTo ?? undefined,
        correlation: given.correlation ?? undefined,
        signature: given.signature ?? undefined,
        delay: given.delay ?? undefined,
        retry: given.retry ?? undefined,
        messageId: id,
        naming: isChosenMessageId(id)
          ? namingFor(this.#session.identity!, topic, digestOfUpload(upload) ?? given.digest)
          : undefined,
      },
    };
    const publish = { message, reference, door: this, since: this.#context.exchange.clock };
    const bytes = operationBytes + (typeof given.payload === 'string' ? upload.bytes.length : 0);
    if (fits(upload, roomFor(message, this.#context.maxPayload))) this.gate.take(publish, bytes);
    else this.#session.stayUntil(this.#publishLarge(publish, upload, bytes));
  }

  async #publishLarge(whole: Publish, upload: Upload, bytes: number): Promise<void> {
    try {
      await this.payloads.share(whole.message, upload, (pooled) => {
        if (!this.gate.isOpen) return pooled.free();
        const message = withStandIn(whole.message, pooled);
        // The time to live begins now. The broker's own work on the payload is no wait.
        this.gate.take({ ...whole, message, since: this.#context.exchange.clock, free: pooled.free }, bytes);
      });
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      if (this.gate.isOpen) this.onRefused(whole, error);
    }
    this.isInLine = false;
    this.#client.onShared();
  }

  onAccepted({ message, reference }: Publish): void {
    const correlation = askedWith(message);
    if (correlation !== null) this.requests.sent(correlation);
    if (reference !== 0) this.#client.answer({ op: 'ack', ref: reference });
  }

  onStored({ message, reference }: Publish, stored: number, isDuplicate: boolean): void {
    const id = String(message.extensions.messageId);
    this.#client.answer({
      op: 'stored',
      id,
      stored,
      ...(isDuplicate && { duplicate: true }),
      ...refOf(reference),
    });
  }

  onRefused({ message, reference }: Publish, { code, message: why }: FlowbusError): void {
    const correlation = askedWith(message);
    // The reference of a request is kept with its correlation id.
    const asked = correlation === null ? undefined : this.requests.forget(correlation);
    this.#context.exchange.countRefusal(code);
    this.#client.fail(code, why, asked ?? reference, undefined, message.extensions.messageId?.toString());
  }
}

/** The correlation id of a request, or null for other messages. */
function askedWith({ extensions: { replyTo, correlation } }: UnframedMessage): Buffer | null {
  return replyTo !== undefined && correlation instanceof Buffer ? correlation : null;
}
