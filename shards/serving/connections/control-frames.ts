/** Handles the control frames of the binary protocol, with one case for each type. */

import { FlowbusError } from '../../../lib/errors.js';
import { MAX_TOPIC_BYTES, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { type Abilities, readAbilities } from '../../../lib/wire/abilities.js';
import type { BatchReader } from '../../../lib/wire/batch.js';
import { behindFrom } from '../../../lib/wire/behind.js';
import { cancelFrom } from '../../../lib/wire/cancel.js';
import { checksumHolds } from '../../../lib/wire/checksum.js';
import { readHandlers } from '../../../lib/wire/checkup.js';
import type { Consume, ControlCodec, Replay, WhenSlow } from '../../../lib/wire/control.js';
import { consumeFrom } from '../../../lib/wire/control-shapes.js';
import { jsonFields, jsonFrame, searchFrom, updateFrom } from '../../../lib/wire/directory-frames.js';
import { DEFAULT_MAX_PAYLOAD, Encoding, Flag, FrameType, readU32, readU64 } from '../../../lib/wire/frame.js';
import { payloadFrame, readPayloadCall } from '../../../lib/wire/payload-calls.js';
import { stickyRequestFrom } from '../../../lib/wire/sticky.js';
import { readUtf8 } from '../../../lib/wire/text.js';
import type { Transit } from '../../../lib/wire/transit.js';
import { controlFrame, encodeControl } from '../../../lib/wire/writer.js';
import { answeredMove } from '../../live/agents/moves.js';
import type { Session } from '../../live/routing/session.js';
import { BinaryCall } from './binary-call.js';
import { cancel } from './cancels.js';
import { ClientCalls } from './client-calls.js';
import { agentPage, checkSubscribing, consume, everywhere, searchPage, subscribe } from './commands.js';
import type { ConnectionContext } from './context.js';
import { lastValueFrame } from './last-value.js';
import { PayloadCalls } from './payload-calls.js';
import { renew } from './renewal.js';
import { routeOf } from './route-question.js';
import type { SocketConnection } from './socket-connection.js';
import { update } from './updates.js';

const MAX_PING = 125;
/** All connections share it, because a session copies each frame. */
const PART_FRAME = new Uint8Array(DEFAULT_MAX_PAYLOAD);

/** See `BinaryConnection`. */
interface ControlledConnection extends SocketConnection {
  readonly transit: Transit | null;
  understands(session: Session, abilities: Abilities): void;
  answered(): void;
  writePart(reference: number, data: Uint8Array): void;
}

export class ControlFrames {
  /** The codec that the client used for its hello. */
  codec: ControlCodec;
  /** Null until the first task frame. */
  calls: ClientCalls | null = null;
  /** Null until the first payload frame. */
  #payloadCalls: PayloadCalls | null = null;
  readonly #context: ConnectionContext;
  readonly #connection: ControlledConnection;

  constructor(context: ConnectionContext, connection: ControlledConnection) {
    this.codec = context.avro;
    this.#context = context;
    this.#connection = connection;
  }

  get canMove(): boolean {
    return !this.#payloadCalls?.hasAliases;
  }

  /** Handles the control frame that `reader` stands on. */
  handle(session: Session, reader: BatchReader): void {
    const { bytes, start, end } = reader;
    const reference = reader.sequence;
    try {
      if (!checksumHolds(bytes, start, end - start, 0)) throw new FlowbusError('CHECKSUM_MISMATCH');
      switch (reader.type) {
        case FrameType.ping:
          if (reader.payloadSize > MAX_PING)
            throw new FlowbusError('BAD_CONTROL', `A ping may have at most ${MAX_PING} bytes.`);
          session.control(
            controlFrame(FrameType.pong, reference, Encoding.bytes, bytes.subarray(reader.payloadStart, end)),
          );
          break;
        case FrameType.credit:
        case FrameType.room:
          if (reader.payloadSize !== 8)
            throw new FlowbusError('BAD_CONTROL', 'A credit frame must have 8 bytes.');
          session.setSendLimit(readU64(bytes, reader.payloadStart), reader.type === FrameType.credit);
          break;
        case FrameType.expedite: {
          const address = readUtf8(bytes, reader.payloadStart, end);
          if (reader.payloadSize > MAX_TOPIC_BYTES || !address.startsWith(REPLY_PREFIX))
            throw new FlowbusError('BAD_CONTROL', 'An expedite frame must hold a reply address.');
          session.queue.expedite(address);
          break;
        }
        case FrameType.behind:
          session.setOvertaking(behindFrom(jsonFields('behind', bytes, reader.payloadStart, end)));
          break;
        case FrameType.abilities:
          this.#connection.understands(session, readAbilities(bytes, reader.payloadStart, end));
          break;
        case FrameType.clock:
          this.#connection.transit?.heard(bytes, reader.payloadStart, end, this.#context.exchange.clock);
          break;
        case FrameType.handlers:
          session.tally.reported(readHandlers(bytes, reader.payloadStart, end), this.#context.exchange.clock);
          break;
        case FrameType.draining:
          session.isDraining = true;
          break;
        case FrameType.move:
          if (reader.payloadSize !== 1)
            throw new FlowbusError('BAD_CONTROL', 'A move frame must have 1 byte.');
          answeredMove(
            this.#context.exchange,
            this.#context.sessions,
            session,
            bytes[reader.payloadStart] !== 0,
          );
          break;
        case FrameType.cancel:
          cancel(this.#context, session, cancelFrom(jsonFields('cancel', bytes, reader.payloadStart, end)));
          break;
        case FrameType.pong:
          this.#connection.answered();
          break;
        case FrameType.subscribe:
          this.#subscribe(
            session,
            this.codec.decode('subscribe', bytes, reader.payloadStart, end).patterns,
            reader,
          );
          break;
        case FrameType.subscribeAs: {
          const { patterns, whenSlow } = this.codec.decode('subscribeAs', bytes, reader.payloadStart, end);
          this.#subscribe(session, patterns, reader, whenSlow);
          break;
        }
        case FrameType.everywhere:
          this.#acknowledge(session, reference, everywhere(this.#context, session));
          break;
        case FrameType.unsubscribe: {
          const { patterns } = this.codec.decode('unsubscribe', bytes, reader.payloadStart, end);
          this.#context.replays.cancel(session, patterns);
          this.#context.interest.unsubscribe(session, patterns);
          this.#acknowledge(session, reference);
          break;
        }
        case FrameType.query: {
          const query = this.codec.decode('query', bytes, reader.payloadStart, end);
          const page = agentPage(this.#context.sessions.directory, query, this.#context.maxPayload);
          session.control(encodeControl(this.codec, 'result', reference, page));
          break;
        }
        case FrameType.search: {
          const search = searchFrom(jsonFields('search', bytes, reader.payloadStart, end));
          session.control(jsonFrame('report', reference, searchPage(this.#context, session, search)));
          break;
        }
        case FrameType.update: {
          const changes = updateFrom(jsonFields('update', bytes, reader.payloadStart, end));
          this.#acknowledge(session, reference, session.stayUntil(update(this.#context, session, changes)));
          break;
        }
        case FrameType.route: {
          const fields = jsonFields('route', bytes, reader.payloadStart, end);
          const topic = fields.text('topic', 1, MAX_TOPIC_BYTES);
          if (fields.boolean('last', false)) {
            const value = lastValueFrame(this.#context, session, topic, reference);
            session.control(value ?? ackFrame(reference));
            break;
          }
          const found = routeOf(this.#context, topic, session.agent.agentId, session.access?.rights);
          this.#answerLater(session, reference, session.stayUntil(found), (route) =>
            jsonFrame('report', reference, { route }),
          );
          break;
        }
        case FrameType.replay:
          this.#replay(session, this.codec.decode('replay', bytes, reader.payloadStart, end), reference);
          break;
        case FrameType.consume: {
          const request = this.codec.decode('consume', bytes, reader.payloadStart, end);
          const begins = (reader.flags & Flag.assured) !== 0 && { begins: true };
          const beginsDurable = (reader.flags & Flag.retain) !== 0 && { beginsDurable: true };
          this.#consume(session, { ...request, ...begins, ...beginsDurable }, reference);
          break;
        }
        case FrameType.consumeSticky: {
          const fields = jsonFields('consumeSticky', bytes, reader.payloadStart, end);
          this.#consume(session, { ...consumeFrom(fields), ...stickyRequestFrom(fields) }, reference);
          break;
        }
        case FrameType.leave:
          if (reader.payloadSize !== 4)
            throw new FlowbusError(
              'BAD_CONTROL',
              'A leave frame must have 4 bytes: the handle of a mailbox.',
            );
          this.#context.consuming.leave(session, readU32(bytes, reader.payloadStart));
          this.#acknowledge(session, reference);
          break;
        case FrameType.ack:
          this.#context.delivery.ack(session, bytes, reader.payloadStart, end);
          break;
        case FrameType.nack:
          this.#context.delivery.nack(session, bytes, reader.payloadStart, end);
          break;
        case FrameType.task:
        case FrameType.compactTask:
          this.#call(session, reader);
          break;
        case FrameType.payload:
          this.#callPayload(session, reader);
          break;
        case FrameType.renew:
          this.#renew(session, readUtf8(bytes, reader.payloadStart, end), reference);
          break;
        case FrameType.hello:
          throw new FlowbusError('HELLO_REPEATED');
        default:
          throw new FlowbusError('BAD_TYPE', `Frames of type ${reader.type} are not sent to the bus.`);
      }
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      this.#connection.fail(error.code, error.message, reference, error.details);
    }
  }

  #subscribe(
    session: Session,
    patterns: readonly string[],
    { sequence: reference, flags }: BatchReader,
    whenSlow: WhenSlow = 'hold',
  ): void {
    checkSubscribing(patterns, session.access?.rights);
    const valuesReference = (flags & Flag.retain) === 0 ? 0 : reference;
    this.#acknowledge(
      session,
      reference,
      subscribe(this.#context, session, patterns, whenSlow, valuesReference),
    );
  }

  #replay(session: Session, request: Replay, reference: number): void {
    checkSubscribing([request.pattern], session.access?.rights);
    const replay = this.#context.replays.begin(session, { ...request, patterns: [request.pattern] }, () => {
      if (reference !== 0) session.control(ackFrame(reference));
    });
    this.#connection.whenDone(session, reference, replay, () => {});
  }

  #consume(session: Session, request: Consume, reference: number): void {
    this.#connection.whenDone(session, reference, consume(this.#context, session, request), (mailbox) => {
      this.#context.exchange.tick();
      session.control(encodeControl(this.codec, 'consuming', reference, { mailbox }));
    });
  }

  #call(session: Session, reader: BatchReader): void {
    const open = new BinaryCall(session, reader);
    if (this.#payloadCalls?.hasAliases) open.resolveAlias(this.#payloadCalls);
    this.calls ??= this.#newCalls(session);
    this.calls.start(open);
  }

  #newCalls(session: Session): ClientCalls {
    const connection = this.#connection;
    return new ClientCalls(this.#context, session, {
      isOpen: () => connection.isOf(session),
      unsent: () => session.lanes.control.bytes,
      fail: connection.fail.bind(connection),
    });
  }

  #callPayload(session: Session, { bytes, payloadStart, end, sequence: reference }: BatchReader): void {
    const call = readPayloadCall(bytes, payloadStart, end);
    this.#payloadCalls ??= new PayloadCalls(this.#context, session, () => this.#connection.isOf(session));
    const connection = this.#connection;
    const isHeard = (): boolean => reference !== 0 && connection.isOf(session);
    const answered = this.#payloadCalls.call(call, {
      answer: (answer) => {
        this.#context.exchange.tick();
        if (isHeard()) session.control(payloadFrame(reference, answer, PART_FRAME));
      },
      part: (data) => isHeard() && connection.writePart(reference, data),
    });
    if (answered !== undefined)
      connection.whenDone(session, reference, session.stayUntil(answered), () => {});
  }

  #renew(session: Session, token: string, reference: number): void {
    this.#connection.whenDone(session, reference, renew(this.#context, session, token), () =>
      this.#acknowledge(session, reference),
    );
  }

  /** Answers when `work` has ended. A request without a reference gets only errors. */
  #answerLater<T>(
    session: Session,
    reference: number,
    work: Promise<T>,
    answer: (result: T) => Uint8Array,
  ): void {
    this.#connection.whenDone(session, reference, work, (result) => {
      if (reference === 0) return;
      this.#context.exchange.tick();
      session.control(answer(result));
    });
  }

  /** Acks a request once `done` resolves. By default, that is when every live shard knows of it. */
  #acknowledge(
    session: Session,
    reference: number,
    done: Promise<unknown> = this.#context.interest.settled(),
  ): void {
    this.#answerLater(session, reference, done, () => ackFrame(reference));
  }
}

function ackFrame(reference: number): Uint8Array {
  return controlFrame(FrameType.ack, reference, Encoding.bytes);
}
