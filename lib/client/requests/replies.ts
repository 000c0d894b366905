/** Sends replies to requests. */

import { describe, FlowbusError } from '../../errors.js';
import { REPLY_PREFIX } from '../../topics/topic.js';
import { ERROR_HEADER, NOTE_HEADER, ReplyNote, TAKES_NOTES } from '../../wire/extensions.js';
import { utf8 } from '../../wire/text.js';
import { checkCallOptions, laneOf } from '../checks.js';
import { hideText } from '../encryption/error-texts.js';
import type { Emitter } from '../events.js';
import { masked } from '../masking.js';
import type { Message, ReplyOptions } from '../message.js';
import type { WriteOptions } from '../message-options.js';
import { type Payload, payloadOfResult } from '../payload.js';
import type { Outbox } from '../sending/outbox.js';
import type { OutgoingTopics } from '../sending/outgoing-topics.js';
import type { AbandonedRequests } from './abandoned-requests.js';

/** At most this much of an error message goes back to the requester (UTF-16 units). */
const MAX_REASON = 1024;

const ABORTED_REASON = 'The request was aborted.';

const OPTIONS: readonly (keyof ReplyOptions)[] = ['priority', 'ttl', 'headers', 'compress'];

/** A missing reply is reported when this fraction of the request's time is over. */
const LATE_FRACTION = 0.9;
/** A request without a time to live is assumed to wait this long (ms). */
const LONGEST_WAIT = 60_000;
const decoder = new TextDecoder();

export class Replies {
  private readonly topics: OutgoingTopics;
  private readonly outbox: Outbox;
  private readonly large: { readonly isFull: boolean };
  private readonly events: Emitter;
  private readonly abandoned: AbandonedRequests;
  /**
   * Watches one unanswered request at a time. It stays set after a report, so NO_REPLY is reported only once.
   */
  private timer: ReturnType<typeof setTimeout> | undefined = undefined;

  constructor(
    topics: OutgoingTopics,
    outbox: Outbox,
    large: { readonly isFull: boolean },
    events: Emitter,
    abandoned: AbandonedRequests,
  ) {
    this.topics = topics;
    this.outbox = outbox;
    this.large = large;
    this.events = events;
    this.abandoned = abandoned;
  }

  reply(message: Message, payload: Payload, options: ReplyOptions | undefined): boolean {
    const mayGoOn = this.send(message, payload, options);
    message.markReplied();
    this.abandoned.replied(message);
    return mayGoOn;
  }

  /** Answers a request that its asker has aborted before it started. Returns false for any other. */
  refuseIfWithdrawn(message: Message): boolean {
    if (!this.abandoned.isWithdrawn(message)) return false;
    // Without a reply, the broker would count the request as unanswered.
    this.refuse(message, ABORTED_REASON);
    return true;
  }

  private send(message: Message, payload: Payload, options: ReplyOptions | undefined): boolean {
    const to = message.replyTo;
    if (to === null) {
      throw new FlowbusError(
        'BAD_OPTION',
        `${message.from} awaits no reply to its message on ${message.topic}.`,
      );
    }
    if (options !== undefined) checkCallOptions(options, OPTIONS);
    const lane = options?.priority === undefined ? message.lane : laneOf(options.priority);
    const extensions: WriteOptions = {
      correlation: message.correlation ?? undefined,
      ttl: options?.ttl,
      traceparent: message.traceparent ?? undefined,
      headers: options?.headers,
      compress: options?.compress,
    };
    const failure = options?.headers?.[ERROR_HEADER];
    if (typeof failure === 'string')
      extensions.headers = {
        ...options?.headers,
        [ERROR_HEADER]: hideText(this.outbox.writer.encryption, failure),
      };
    return this.outbox.write(this.topics.get(to), payload, lane, 0, extensions);
  }

  /** Replies with a handler's return value. A failure to send becomes an `error` event. */
  answer(message: Message, value: unknown): void {
    try {
      this.reply(message, payloadOfResult(value as Payload), undefined);
    } catch (cause) {
      this.report(message, cause);
      if (!(cause instanceof FlowbusError)) return;
      // Tell the requester, which would otherwise wait for its timeout. Large messages leave the outbox room for that.
      const isCrowdedOut = cause.code === 'BUFFER_FULL' && this.large.isFull;
      if (isCrowdedOut || cause.code === 'BAD_OPTION' || cause.code === 'PAYLOAD_TOO_LARGE')
        this.refuse(message, cause.message);
    }
  }

  /**
   * The listeners have ended without a reply, though one may still follow. `deadline` is the request's
   * (monotonic ms).
   */
  unanswered(message: Message, deadline: number): void {
    if (message.hasAborted) {
      // The listeners have given up too. Without a reply, the broker would call this agent stuck.
      this.refuse(message, ABORTED_REASON);
      return;
    }
    const to = message.replyTo!;
    try {
      if (to.startsWith(TAKES_NOTES, to.lastIndexOf('.') + 1) && to.startsWith(REPLY_PREFIX))
        this.send(message, '', { headers: { [NOTE_HEADER]: ReplyNote.unanswered } });
    } catch {
      // The note only improves the text of the requester's timeout.
    }
    const left = message.expires ? deadline - performance.now() : LONGEST_WAIT;
    this.timer ??= setTimeout(
      () => {
        const text = `A listener for 'message' ended without a reply to a request from ${message.from}. Return a value from it, or call msg.reply().`;
        if (message.awaitsReply && !message.hasAborted) this.events.error(new FlowbusError('NO_REPLY', text));
        else this.timer = undefined;
      },
      Math.max(0, left * LATE_FRACTION),
    );
    this.timer.unref?.();
  }

  stop(): void {
    clearTimeout(this.timer);
  }

  /**
   * Answers a request that cannot be served. The requester gets HANDLER_FAILED, unless a `ReplyNote` says
   * more.
   */
  refuse(message: Message, reason: string, note?: string): void {
    // Round trip through UTF-8, because a header cannot carry lone surrogates.
    const text = decoder.decode(utf8(masked(reason).slice(0, MAX_REASON)));
    try {
      this.reply(message, '', {
        headers: { [ERROR_HEADER]: text, ...(note !== undefined && { [NOTE_HEADER]: note }) },
      });
    } catch (cause) {
      this.report(message, cause);
    }
  }

  private report(message: Message, cause: unknown): void {
    const error =
      cause instanceof FlowbusError ? cause : new FlowbusError('HANDLER_FAILED', describe(cause), { cause });
    // Once the agent has ended, the user can do nothing about it.
    if (error.code === 'CLOSED') return;
    this.events.error(
      new FlowbusError(error.code, `The reply to ${message.from} could not be sent: ${error.message}`, {
        cause,
      }),
    );
  }
}
