/**
 * The requests of one HTTP sender that await their replies. They share the sender's session, because a sender
 * number rests for seconds after its use. A session for each request would use the shard's numbers up.
 */
import { type ErrorCode, FlowbusError } from '../../../../lib/errors.js';
import { MAX_TOPIC_BYTES } from '../../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../../lib/wire/batch.js';
import { httpReplyAddress } from '../../../../lib/wire/cancel.js';
import { MAX_CORRELATION } from '../../../../lib/wire/extensions.js';
import { FrameType } from '../../../../lib/wire/frame.js';
import type { JsonAnswer } from '../../../../lib/wire/json.js';
import type { Chunk } from '../../../base/queues/chunks.js';
import type { Session } from '../../../live/routing/session.js';
import { cancel } from '../cancels.js';
import type { ConnectionContext } from '../context.js';
import { messageOf, TEXT_CYCLE_BYTES } from '../json-message.js';
import { JsonRequests } from '../json-requests.js';
import { idleSink } from './event-stream.js';

export type Reply = Extract<JsonAnswer, { op: 'reply' }>;

/** The extensions that make a message a request. */
export interface ReplyAddress {
  readonly replyTo: string;
  readonly correlation: Uint8Array;
}

/** Reserves their room in a frame. The true ones are known only when the body has arrived. */
export const WIDEST_ADDRESS: ReplyAddress = {
  replyTo: 'x'.repeat(MAX_TOPIC_BYTES),
  correlation: new Uint8Array(MAX_CORRELATION),
};

export class OpenRequests {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #requests: JsonRequests;
  readonly #reader = new BatchReader();
  /** By reference. `JsonRequests` bounds it. */
  readonly #waiting = new Map<number, (outcome: Reply | FlowbusError | null) => void>();
  #lastReference = 0;

  /** Becomes the connection of `session`. */
  constructor(context: ConnectionContext, session: Session) {
    this.#context = context;
    this.#session = session;
    this.#requests = new JsonRequests(context, session, (code, message, reference) =>
      this.#settle(reference, new FlowbusError(code, message)),
    );
    session.attach({
      ...idleSink(() => {}),
      cycleBytes: TEXT_CYCLE_BYTES,
      send: (chunk) => this.#read(chunk),
    });
  }

  get isEmpty(): boolean {
    return this.#waiting.size === 0;
  }

  /**
   * Throws LIMIT_REACHED, or what `publish` throws. Rejects with TIMEOUT, HANDLER_FAILED, UNKNOWN_AGENT or
   * DISCONNECTED. When `signal` fires, it withdraws the request and resolves with null.
   */
  ask(
    to: string,
    timeout: number,
    signal: AbortSignal,
    publish: (address: ReplyAddress) => void,
  ): Promise<Reply | null> {
    const reference = ++this.#lastReference;
    const correlation = this.#requests.open(reference, to, timeout);
    try {
      publish({ replyTo: httpReplyAddress(this.#context.node, this.#session.sender.number), correlation });
    } catch (error) {
      this.#requests.forget(correlation);
      throw error;
    }
    this.#requests.sent(correlation);
    signal.addEventListener('abort', () => {
      if (this.#requests.forget(correlation) === undefined) return;
      cancel(this.#context, this.#session, { to, correlation, withdraw: true });
      this.#settle(reference, null);
    });
    return new Promise((resolve, reject) => {
      this.#waiting.set(reference, (outcome) =>
        outcome instanceof Error ? reject(outcome) : resolve(outcome),
      );
    });
  }

  #read(chunk: Chunk): void {
    const { exchange } = this.#context;
    const reader = this.#reader;
    reader.open(chunk.bytes, chunk.start, chunk.end, chunk.size);
    while (!this.isEmpty && reader.next() === Found.frame) {
      const message = reader.type === FrameType.publish ? messageOf(exchange, reader) : null;
      const answer = message === null ? null : this.#requests.answerOf(message);
      if (answer?.op === 'reply') this.#settle(answer.ref!, answer);
      else if (answer?.op === 'error' && 'ref' in answer)
        this.#settle(answer.ref!, new FlowbusError(answer.code as ErrorCode, answer.message));
    }
    exchange.pool.give(chunk);
  }

  #settle(reference: number, outcome: Reply | FlowbusError | null): void {
    this.#waiting.get(reference)?.(outcome);
    this.#waiting.delete(reference);
  }
}
