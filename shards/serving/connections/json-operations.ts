/** Carries out the operations of a JSON connection that publish nothing, with one case for each. */

import { wildcardWarning } from '../../../lib/topics/topic.js';
import type { Consume, WhenSlow } from '../../../lib/wire/control.js';
import { ACK_SIZE, AT_WORK, NOT_BEGUN, nackPayload, writeAck } from '../../../lib/wire/delivery.js';
import type {
  JsonAnswer,
  JsonMessage,
  JsonOp,
  JsonReplayRequest,
  JsonTaskOp,
} from '../../../lib/wire/json.js';
import { toBase64 } from '../../../lib/wire/text.js';
import { answeredMove } from '../../live/agents/moves.js';
import { hungHandlers } from '../../live/agents/session-activity.js';
import type { Session } from '../../live/routing/session.js';
import { ClientCalls } from './client-calls.js';
import { clientOfSession } from './client-of.js';
import { checkSubscribing, consume, everywhere, jsonPage, specOf, subscribe } from './commands.js';
import type { ConnectionContext } from './context.js';
import { refOf } from './json-message.js';
import type { JsonPayloads } from './json-payloads.js';
import { JsonReplays, Siblings } from './json-replays.js';
import { openCallOf, withDigest } from './json-tasks.js';
import { lastMessage } from './last-value.js';
import { renew } from './renewal.js';
import { routeOf } from './route-question.js';
import type { SocketConnection } from './socket-connection.js';
import { update } from './updates.js';
import { taskBodyOf } from './uploads.js';

type Verdict = Extract<JsonOp, { op: 'ack' | 'nack' | 'working' | 'release' }>;

/** See `JsonConnection`. */
interface JsonClient extends SocketConnection {
  answer(answer: JsonAnswer): void;
  sendPart(part: JsonAnswer, raw?: Uint8Array): Promise<boolean>;
}

export class JsonOperations {
  /** Null until the first subscription with replay. */
  replays: JsonReplays | null = null;
  /** Null until the first operation on tasks. */
  calls: ClientCalls | null = null;
  readonly #context: ConnectionContext;
  readonly #session: Session;
  readonly #payloads: JsonPayloads;
  readonly #client: JsonClient;

  constructor(context: ConnectionContext, session: Session, payloads: JsonPayloads, client: JsonClient) {
    this.#context = context;
    this.#session = session;
    this.#payloads = payloads;
    this.#client = client;
  }

  carryOut(operation: Exclude<JsonOp, { op: 'hello' } | { message: JsonMessage }>): void {
    const { interest, sessions, maxPayload } = this.#context;
    const session = this.#session;
    const reference = operation.ref;
    switch (operation.op) {
      case 'subscribe':
        checkSubscribing(operation.patterns, session.access?.rights);
        if (operation.replay !== null) this.#replay(operation.patterns, operation.replay, reference);
        else this.#subscribe(operation.patterns, operation.whenSlow, reference);
        break;
      case 'unsubscribe':
        this.#context.replays.cancel(session, operation.patterns, this.replays?.forget(operation.patterns));
        interest.unsubscribe(session, operation.patterns);
        this.#acknowledge(reference);
        break;
      case 'agents': {
        const page = jsonPage(sessions.directory, operation.query, maxPayload);
        this.#client.answer({ op: 'agents', ...refOf(reference), ...page });
        break;
      }
      case 'update': {
        const updated = session.stayUntil(update(this.#context, session, operation.changes));
        this.#answerAfter(updated, reference, () => this.#ack(reference));
        break;
      }
      case 'route': {
        const found = routeOf(this.#context, operation.topic, session.agent.agentId, session.access?.rights);
        this.#answerAfter(session.stayUntil(found), reference, (report) =>
          this.#client.answer({ op: 'route', ...refOf(reference), ...report }),
        );
        break;
      }
      case 'last': {
        const message = lastMessage(this.#context, session, operation.topic);
        this.#client.answer({ op: 'last', ...refOf(reference), message });
        break;
      }
      case 'everywhere':
        this.#acknowledge(reference, everywhere(this.#context, session));
        break;
      case 'move':
        answeredMove(this.#context.exchange, sessions, session, true);
        break;
      case 'renew':
        this.#answerAfter(renew(this.#context, session, operation.token), reference, () =>
          this.#acknowledge(reference),
        );
        break;
      case 'ping':
        if (operation.hung) session.tally.handlers = hungHandlers(operation.hung);
        this.#answerLast({ op: 'pong', ...refOf(reference) });
        break;
      case 'consume':
        this.#consume(operation.request, reference);
        break;
      case 'leave':
        // The client names the mailbox as it did in `consume`, so it needs no handle.
        this.#context.consuming.leaveNamed(session, specOf(session.agent, operation.request));
        this.#acknowledge(reference);
        break;
      case 'task':
      case 'read':
      case 'step':
      case 'tasks':
      case 'piece':
      case 'unfollow':
      case 'onCancel':
      case 'budget':
      case 'quota':
      case 'resolve':
      case 'schedule':
      case 'schedules':
      case 'share':
      case 'state':
      case 'unshare':
      case 'usage':
        this.#call(operation);
        break;
      case 'put':
        this.#payloads.put(operation);
        this.#ack(reference);
        break;
      case 'fetch': {
        const sent = this.#payloads.fetch(operation.address, (data, last) => {
          const part = { op: 'part', ...refOf(reference), last } as const;
          if (operation.binary) return this.#client.sendPart(part, data);
          return this.#client.sendPart({ ...part, data: toBase64(data) });
        });
        this.#answerAfter(session.stayUntil(sent), reference, () => {});
        break;
      }
      case 'done':
        this.#context.payloads.done(clientOfSession(session), operation.address);
        this.#ack(reference);
        break;
      default:
        this.#settle(operation);
    }
  }

  #call(operation: JsonTaskOp): void {
    this.calls ??= new ClientCalls(this.#context, this.#session, {
      isOpen: () => this.#client.isOf(this.#session),
      unsent: () => this.#client.unsent,
      fail: (...error) => this.#client.fail(...error),
    });
    const upload = operation.payload === undefined ? undefined : this.#payloads.uploadOf(operation.payload);
    const held = upload && taskBodyOf(this.#context, clientOfSession(this.#session), upload);
    try {
      this.calls.start(
        openCallOf(withDigest(operation, upload), held?.body, this.#session.lane, (answer) =>
          this.#client.answer(answer),
        ),
        held?.free,
      );
    } catch (error) {
      held?.free();
      throw error;
    }
  }

  #subscribe(patterns: readonly string[], whenSlow: WhenSlow, reference: number): void {
    const done = subscribe(this.#context, this.#session, patterns, whenSlow);
    this.#answerAfter(done, reference, () => this.subscribed(patterns, reference));
  }

  /** Begins one replay for each pattern, and acks when all have begun. If one is refused, none begins. */
  #replay(patterns: readonly string[], start: JsonReplayRequest, reference: number): void {
    this.replays ??= new JsonReplays();
    const replays = this.replays;
    const distinct = [...new Set(patterns)];
    const siblings = new Siblings();
    let waiting = distinct.length;
    this.#context.replays.beginEach(
      this.#session,
      distinct,
      (pattern) => ({
        patterns: [pattern],
        stream: replays.begin(pattern, this.#session.patterns, siblings),
        ...start,
        cursor: null,
      }),
      () => {
        if (--waiting === 0) this.subscribed(patterns, reference);
      },
    );
  }

  /** Sends the ack before any warnings, because a client may treat the next message as the answer. */
  subscribed(patterns: Iterable<string>, reference = 0): void {
    this.#ack(reference);
    for (const pattern of patterns) {
      const warning = wildcardWarning(pattern);
      if (warning !== null) this.#client.answer({ op: 'warning', ...warning });
    }
  }

  #ack(reference: number): void {
    if (reference !== 0) this.#client.answer({ op: 'ack', ref: reference });
  }

  #consume(request: Consume, reference: number): void {
    this.#answerAfter(consume(this.#context, this.#session, request), reference, (mailbox) => {
      this.#client.answer({ op: 'consuming', mailbox, ...refOf(reference) });
      if (request.pattern !== null) this.subscribed([request.pattern]);
    });
  }

  #answerAfter<T>(work: Promise<T>, reference: number, answer: (result: T) => void): void {
    this.#client.whenDone(this.#session, reference, work, answer);
  }

  /** Passes on a consumer's verdict about a delivered message, in the form of the binary protocol. */
  #settle(operation: Verdict): void {
    const { delivery, exchange } = this.#context;
    const { mailbox, offset, ref } = operation;
    exchange.tick();
    if (operation.op === 'nack') {
      const payload = nackPayload(mailbox, offset, operation.reason, operation.retry, operation.stack);
      delivery.nack(this.#session, payload, 0, payload.length);
    } else {
      const ack = new Uint8Array(ACK_SIZE);
      const other = operation.op === 'release' ? NOT_BEGUN : AT_WORK;
      writeAck(ack, 0, mailbox, offset, operation.op === 'ack' ? operation.count : other);
      delivery.ack(this.#session, ack, 0, ACK_SIZE);
    }
    this.#acknowledge(ref);
  }

  /** Sends an ack, if the client asked for one. By default it waits until every live shard is up to date. */
  #acknowledge(reference: number, done = this.#context.interest.settled()): void {
    if (reference !== 0)
      this.#answerAfter(done, reference, () => this.#answerLast({ op: 'ack', ref: reference }));
  }

  /** A client may leave at this answer, so a broadcast that waits for its turn goes first. */
  #answerLast(answer: JsonAnswer): void {
    if (this.#session.hasBroadcast) this.#session.flush(this.#context.exchange.tick());
    this.#client.answer(answer);
  }
}
