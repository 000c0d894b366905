/** The sessions through which HTTP requests publish. */

import { type ErrorCode, FlowbusError } from '../../../../lib/errors.js';
import type { Rights } from '../../../../lib/security/rights.js';
import { HTTP_SENDER } from '../../../../lib/topics/topic.js';
import type { Encoding } from '../../../../lib/wire/frame.js';
import type { OutgoingExtensions } from '../../../../lib/wire/outgoing-extensions.js';
import type { Retry } from '../../../../lib/wire/retry.js';
import { utf8 } from '../../../../lib/wire/text.js';
import type { Strides } from '../../../base/queues/chores.js';
import type { Session } from '../../../live/routing/session.js';
import type { ConnectionContext } from '../context.js';
import type { UnframedMessage } from '../framer.js';
import { PublishGate } from '../publish-gate.js';
import { OpenRequests, type ReplyAddress } from './open-requests.js';

/** A named sender gives its session up after one to two of these periods without a request (ms). */
const IDLE = 5000;

export interface HttpPublishOptions extends Partial<ReplyAddress> {
  /** 0 (critical) to 4 (background). */
  readonly lane: number;
  /** Time to live, 1 to 86,400,000 milliseconds. Null means unlimited. */
  readonly ttl: number | null;
  /** Ordering key, 1 to 255 bytes of UTF-8. */
  readonly key: string | null;
  /** Assured messages only: milliseconds before a mailbox delivers it, 1 to 604,800,000. */
  readonly delay: number | null;
  /** Assured messages only: replaces the mailbox's retry settings. */
  readonly retry: Retry | null;
  /** Keep the message as the last value of its topic. */
  readonly retain: boolean;
  /** Given if the payload is only the notice of a stand-in. */
  readonly standIn?: Uint8Array;
  /** Given if the client has chosen the id. */
  readonly naming?: Uint8Array | undefined;
}

/**
 * The senders of a shard's HTTP API. A token publishes as its agent, and a client without a token as `http`.
 * A slow subscriber can hold a whole session, so each name has its own.
 */
export class HttpPublishers {
  readonly #context: ConnectionContext;
  readonly #shared: HttpPublisher;
  /** The shard's sender numbers bound this table. */
  readonly #named = new Map<string, HttpPublisher>();
  /** By topic, the chore that requests wait for. They share it, and so keep their order. */
  readonly #catchingUp = new Map<string, Promise<void>>();
  #timer: NodeJS.Timeout | null = null;

  constructor(context: ConnectionContext) {
    this.#context = context;
    this.#shared = new HttpPublisher(context, HTTP_SENDER);
  }

  /** Use the result in the same cycle. Throws LIMIT_REACHED. */
  of({ identity: { name } }: Rights): HttpPublisher {
    if (name === HTTP_SENDER) return this.#shared;
    const publisher = this.#named.getOrInsertComputed(name, () => new HttpPublisher(this.#context, name));
    this.#closeIdleSoon();
    return publisher;
  }

  /** Resolves when a message on `topic` may go. Returns undefined if it may go now. See `ValueOrder.mustWait`. */
  awaitOlderValues(topic: string, retain: boolean): Promise<void> | undefined {
    const { retained, exchange, publishing } = this.#context;
    if (retain && !this.#catchingUp.has(topic) && publishing.valueMustWait(topic)) {
      const given = exchange.chores.run('older last values', retained.order.catchUp(exchange, topic));
      this.#catchingUp.set(
        topic,
        given.finally(() => this.#catchingUp.delete(topic)),
      );
    }
    return this.#catchingUp.get(topic);
  }

  #closeIdleSoon(): void {
    this.#timer ??= setTimeout(() => {
      this.#timer = null;
      this.#context.exchange.chores.background('closing HTTP senders', this.#closeIdle());
      if (this.#named.size > 0) this.#closeIdleSoon();
    }, IDLE).unref();
  }

  *#closeIdle(): Strides {
    for (const [name, publisher] of this.#named) {
      if (publisher.closeIfIdle()) this.#named.delete(name);
      yield;
    }
  }
}

/** Publishes the HTTP requests of one sender. They share one session, and so its credit. */
export class HttpPublisher {
  readonly requests: OpenRequests;
  readonly gate: PublishGate;
  readonly #context: ConnectionContext;
  readonly #session: Session;
  #sequence = 0;
  /** The sequence number at the last `closeIfIdle`. */
  #checked = -1;
  /** Assured messages that await their outcome. */
  #storing = 0;

  constructor(context: ConnectionContext, name: string) {
    this.#context = context;
    this.#session = context.sessions.openPublisher(name);
    this.gate = new PublishGate(context, this.#session);
    this.requests = new OpenRequests(context, this.#session);
    // A slow subscriber must block only the requests for its own topics.
    this.#session.credit.holdByTopic();
  }

  /** Publishes a live message. Returns OVERLOADED while a slow subscriber holds the topic. */
  publish(
    topic: string,
    payload: Uint8Array,
    encoding: Encoding,
    options: HttpPublishOptions,
  ): 'ok' | ErrorCode {
    if (this.#context.sessions.isPaused) return 'SHUTTING_DOWN';
    const code = this.gate.sendNow(this.#message(topic, payload, encoding, options));
    // A held message leaves no gap in the sequence.
    if (code === 'OVERLOADED') this.#sequence--;
    return code ?? 'ok';
  }

  /**
   * Stores an assured message in every matching mailbox, and resolves with their number. `duplicate` means
   * that all of them knew its id. After a rejection it is safe to repeat the call with the same id.
   */
  async store(
    topic: string,
    payload: Uint8Array,
    encoding: Encoding,
    options: HttpPublishOptions,
    messageId: string,
  ): Promise<{ stored: number; duplicate?: true }> {
    if (this.#context.sessions.isPaused) throw new FlowbusError('SHUTTING_DOWN');
    const message = this.#message(topic, payload, encoding, options);
    message.extensions = { ...message.extensions, messageId };
    this.#storing++;
    return new Promise<{ stored: number; duplicate?: true }>((resolve, reject) => {
      this.gate.storeNow(message, (stored, code, text, isDuplicate) => {
        if (code === null) resolve({ stored, ...(isDuplicate && { duplicate: true }) });
        else reject(new FlowbusError(code, text ?? undefined, { messageId: utf8(messageId) }));
      });
    }).finally(() => this.#storing--);
  }

  /** Ends the session if it has done nothing since the last call, and nobody holds it. Returns whether it did. */
  closeIfIdle(): boolean {
    const isWaiting = this.#storing > 0 || !this.requests.isEmpty || this.#session.credit.holds.size > 0;
    const isIdle = this.#sequence === this.#checked && !isWaiting;
    this.#checked = this.#sequence;
    if (isIdle) this.#context.sessions.end(this.#session, null, '');
    return isIdle;
  }

  #message(
    topic: string,
    payload: Uint8Array,
    encoding: Encoding,
    options: HttpPublishOptions,
  ): UnframedMessage {
    const { lane, retain } = options;
    const sequence = ++this.#sequence;
    return { topic, lane, encoding, payload, sequence, retain, extensions: extensionsOf(options) };
  }
}

export function extensionsOf(options: HttpPublishOptions): OutgoingExtensions {
  const { ttl, key, delay, retry, standIn, naming, replyTo, correlation } = options;
  return {
    ttl: ttl ?? undefined,
    key: key ?? undefined,
    delay: delay ?? undefined,
    retry: retry ?? undefined,
    standIn,
    naming,
    replyTo,
    correlation,
  };
}
