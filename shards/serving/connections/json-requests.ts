/**
 * The open requests of a JSON connection. The broker makes their reply address and their correlation ids. Both
 * are random, because sender numbers are reused: the next agent must not get a late reply to the previous one.
 */

import { randomBytes } from 'node:crypto';
import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { wentToPredecessor } from '../../../lib/wire/directory-frames.js';
import { ERROR_HEADER, NOTE_HEADER, ReplyNote } from '../../../lib/wire/extensions.js';
import type { JsonAnswer } from '../../../lib/wire/json.js';
import type { Session } from '../../live/routing/session.js';
import { ageOf } from './agent-ages.js';
import { cancel } from './cancels.js';
import type { ConnectionContext } from './context.js';
import type { JsonMessageOut } from './json-message.js';
import type { JsonRequestsState } from './moved-socket.js';

/** Requests that one connection may have open. */
const MAX_REQUESTS = 1024;
/** Begins the last level of every reply address that the broker makes. */
const MADE_HERE = 'json-';
const RANDOM_BYTES = 12;
/** Milliseconds between two checks that the asked agents are still there. */
const CHECK_INTERVAL = 1000;

type OnFailure = (code: ErrorCode, message: string, reference: number) => void;

interface OpenRequest {
  reference: number;
  timer: NodeJS.Timeout;
  to: string;
  /** The time limit, and when it ends by `performance.now()` (ms). */
  timeout: number;
  end: number;
  /** When the request was published, by `performance.now()`. Infinity while it waits for the rate. */
  sentAt: number;
  /** The agent was gone at the last check. Its reply may still have been in flight then. */
  wasGone: boolean;
}

export class JsonRequests {
  /** By correlation id, in hexadecimal. */
  readonly #open = new Map<string, OpenRequest>();
  #nonce: string;
  /** The client has made a reply address itself. */
  #makesAddresses = false;
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #onFailure: OnFailure;
  #nextCheck: NodeJS.Timeout | undefined = undefined;

  constructor(context: ConnectionContext, session: Session, onFailure: OnFailure) {
    this.#context = context;
    this.#session = session;
    this.#onFailure = onFailure;
    this.#nonce = `${MADE_HERE}${randomBytes(RANDOM_BYTES).toString('base64url')}`;
  }

  /** The reply address for the agent with this sender number on `node`. */
  addressOf(node: string, sender: number): string {
    return `${REPLY_PREFIX}${node}.${sender.toString(36)}.${this.#nonce}`;
  }

  /** Call with the `replyTo` of every publish, to learn whether the client makes its own addresses. */
  note(replyTo: string | null): void {
    if (replyTo?.startsWith(REPLY_PREFIX) && !replyTo.endsWith(this.#nonce)) this.#makesAddresses = true;
  }

  /** Whether the reply address `topic` belongs to another connection, which had the same sender number. */
  isForeign(topic: string): boolean {
    const nonce = topic.slice(topic.lastIndexOf('.') + 1);
    return nonce !== this.#nonce && (nonce.startsWith(MADE_HERE) || !this.#makesAddresses);
  }

  /**
   * Registers a request and returns its correlation id. The request fails after `timeout` milliseconds, or
   * when the agent `to` is gone or replaced. Throws LIMIT_REACHED.
   */
  open(reference: number, to: string, timeout: number): Buffer {
    if (this.#open.size >= MAX_REQUESTS)
      throw new FlowbusError('LIMIT_REACHED', `A connection may have ${MAX_REQUESTS} requests open.`);
    const correlation = randomBytes(RANDOM_BYTES);
    this.#await(
      { correlation: correlation.toString('hex'), reference, to, timeout, left: timeout },
      Number.POSITIVE_INFINITY,
    );
    return correlation;
  }

  /** Call when a message with a `replyTo` is published. */
  sent(correlation: Buffer): void {
    const request = this.#open.get(correlation.toString('hex'));
    if (request !== undefined) request.sentAt = performance.now();
  }

  #await(
    { correlation, reference, to, timeout, left }: JsonRequestsState['open'][number],
    sentAt: number,
  ): void {
    const timer = setTimeout(
      () => this.#fail(correlation, 'TIMEOUT', `No reply from ${to} within ${timeout} ms.`),
      left,
    );
    this.#open.set(correlation, {
      reference,
      timer,
      to,
      timeout,
      end: performance.now() + left,
      sentAt,
      wasGone: false,
    });
    this.#nextCheck ??= setTimeout(() => this.#check(), CHECK_INTERVAL);
  }

  state(): JsonRequestsState {
    const now = performance.now();
    const open = [...this.#open].map(([correlation, { reference, to, timeout, end }]) => {
      return { correlation, reference, to, timeout, left: Math.max(0, end - now) };
    });
    return { nonce: this.#nonce, makesAddresses: this.#makesAddresses, open };
  }

  takeOver({ nonce, makesAddresses, open }: JsonRequestsState): void {
    this.#nonce = nonce;
    this.#makesAddresses = makesAddresses;
    for (const request of open) this.#await(request, performance.now() - request.timeout + request.left);
  }

  /** Returns the reference of the request, if it was open. */
  forget(correlation: Buffer): number | undefined {
    return this.#take(correlation.toString('hex'))?.reference;
  }

  /** The client has left. */
  cancelAll(): void {
    for (const [correlation, { to }] of this.#open) this.#cancel(to, correlation);
    this.forgetAll();
  }

  forgetAll(): void {
    for (const { timer } of this.#open.values()) clearTimeout(timer);
    this.#open.clear();
    clearTimeout(this.#nextCheck);
  }

  /** Turns a message on a reply address into the answer to its request. Without one it stays a message. */
  answerOf(message: JsonMessageOut): JsonAnswer {
    const { data, from, encoding, payload, error, correlation, headers } = message;
    const request = correlation === undefined ? undefined : this.#take(correlation);
    if (request === undefined) return message;
    const ref = request.reference;
    const failure = headers?.[ERROR_HEADER];
    const code = headers?.[NOTE_HEADER] === ReplyNote.draining ? 'UNKNOWN_AGENT' : 'HANDLER_FAILED';
    if (failure !== undefined)
      return { op: 'error', ref, code, message: `${from}: ${failure}`, fatal: false };
    return { op: 'reply', ref, from, data, encoding, payload, error };
  }

  #check(): void {
    const now = performance.now();
    const ages = new Map<string, number | null>();
    for (const [correlation, request] of this.#open) {
      const { to, wasGone, sentAt } = request;
      request.wasGone = this.#context.sessions.locate(to) === null;
      if (!ages.has(to)) ages.set(to, ageOf(this.#context, to));
      const age = ages.get(to) ?? Number.POSITIVE_INFINITY;
      const isReplaced = wentToPredecessor(sentAt, now - age, now);
      if (!isReplaced && !(wasGone && request.wasGone)) continue;
      const what = isReplaced ? 'was restarted' : 'has left';
      this.#fail(
        correlation,
        'DISCONNECTED',
        `${to} ${what} without a reply. It may have begun with the request.`,
      );
    }
    this.#nextCheck = this.#open.size === 0 ? undefined : setTimeout(() => this.#check(), CHECK_INTERVAL);
  }

  /** Thousands of requests may fail together. Each stays open until its turn, so a handover takes it along. */
  #fail(correlation: string, code: ErrorCode, message: string): void {
    this.#context.exchange.bursts.add(() => {
      const request = this.#take(correlation);
      if (request === undefined) return;
      this.#cancel(request.to, correlation);
      this.#onFailure(code, message, request.reference);
    });
  }

  /** Tells the agent that the client no longer waits for its reply. */
  #cancel(to: string, correlation: string): void {
    cancel(this.#context, this.#session, {
      to,
      correlation: Buffer.from(correlation, 'hex'),
      withdraw: false,
    });
  }

  #take(correlation: string): OpenRequest | undefined {
    const request = this.#open.get(correlation);
    if (request === undefined) return undefined;
    clearTimeout(request.timer);
    this.#open.delete(correlation);
    return request;
  }
}
