/**
 * A connection in the binary protocol. It splits incoming batches into runs and control frames, and writes
 * its session's chunks to the socket.
 */

import { ERRORS, type ErrorCode, type ErrorDetails, FlowbusError } from '../../../lib/errors.js';
import {
  type Abilities,
  Ability,
  abilitiesFrame,
  BROKER_BITS,
  isOldSdk,
} from '../../../lib/wire/abilities.js';
import { addressesFrame, INVITING_PROTOCOL } from '../../../lib/wire/addresses.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { forgetBatch } from '../../../lib/wire/batch-checksum.js';
import { checksumHolds } from '../../../lib/wire/checksum.js';
import type { BreakerChange, Hello, MailboxPressure } from '../../../lib/wire/control.js';
import { jsonControl } from '../../../lib/wire/control-shapes.js';
import { hasTimedJob, type Recall, recallPayload } from '../../../lib/wire/delivery.js';
import { withDetails } from '../../../lib/wire/error-details.js';
import { holdFrame, LAST_TAKEN } from '../../../lib/wire/flow.js';
import { Encoding, Flag, FrameType, HEADER_SIZE, writeU32, writeU64 } from '../../../lib/wire/frame.js';
import { partFrameIn } from '../../../lib/wire/payload-calls.js';
import { tooOld } from '../../../lib/wire/protocol.js';
import { utf8 } from '../../../lib/wire/text.js';
import { Transit } from '../../../lib/wire/transit.js';
import { FIN_BINARY, LENGTH_16, LENGTH_64 } from '../../../lib/wire/websocket.js';
import { controlFrame, encodeControl } from '../../../lib/wire/writer.js';
import { corkForCycle, writeAtOnce } from '../../../lib/write-at-once.js';
import { type Chunk, HEADROOM } from '../../base/queues/chunks.js';
import type { Opened } from '../../live/agents/sessions.js';
import type { Session } from '../../live/routing/session.js';
import type { Refusal, Sink } from '../../live/routing/sink.js';
import type { MovedAgent } from '../handover/movable.js';
import { admit } from './commands.js';
import { ControlFrames } from './control-frames.js';
import type { BinaryState } from './moved-socket.js';
import { PublishGate } from './publish-gate.js';
import { type Goaway, SocketConnection, State } from './socket-connection.js';
import { LEAVING, moveConnection, NO_CODE, shardOfSession } from './sockets.js';

/**
 * The most unconfirmed gap notices that a connection remembers. Only a client that answers no pings has more.
 */
const MAX_UNREAD_GAPS = 256;
const CHECKUP = controlFrame(FrameType.checkup, 0, Encoding.bytes);
const PING = controlFrame(FrameType.ping, 0, Encoding.bytes);

/** The most runs of a batch between two reads of the clock. */
const RUNS_PER_CLOCK_READ = 16;

const TOO_EARLY = 'Wait for the welcome before sending more.';

export class BinaryConnection extends SocketConnection implements Sink {
  readonly announces = true;
  /** Estimates how long the client's batches spent in the network. Null if it sends no clock frames. */
  transit: Transit | null = null;
  /** `Session.taken` at the moment this connection resumed the session. Null if it resumed none. */
  #takenBefore: number | null = null;
  readonly #writing: Chunk[] = [];
  readonly #written = (): void => this.#onWritten();
  readonly #control: ControlFrames = new ControlFrames(this.context, this);
  /** Null until the welcome. */
  #gate: PublishGate | null = null;
  /** The client's abilities, as bits of `Ability`. */
  #abilities = 0;

  // From the client.

  /** Only unread answers make it busy, because a binary client sends nothing before its welcome. */
  get isBusy(): boolean {
    return this.session?.isBehind === true && !this.socket.destroyed;
  }

  receive(data: Buffer, binary: boolean): Buffer | null {
    if (this.state === State.closed) return null;
    if (!binary) {
      this.fail('BAD_TYPE', 'This connection uses the binary protocol: send binary messages.', 0);
      return null;
    }
    const reader = READER;
    forgetBatch();
    reader.open(data, 0, data.length, this.context.maxPayload);
    const session = this.session;
    if (session === null) {
      this.#greet(reader);
      return null;
    }
    // Any input shows that the client has read its welcome.
    if (session.sink === this) session.window.toldMissed = 0;
    return this.#readBatch(session, reader, data);
  }

  /** Handles the runs and control frames of a batch. Returns the part that must wait for a later cycle. */
  #readBatch(session: Session, reader: BatchReader, data: Buffer): Buffer | null {
    const { exchange, scheduler } = this.context;
    let published = 0;
    let runs = 0;
    let rest: Buffer | null = null;
    let found = reader.next();
    while (found !== Found.end && this.state === State.open) {
      if (found === Found.frame && reader.type === FrameType.publish) {
        if (reader.sender !== session.sender.number) {
          this.fail('FORGED_SENDER', null, 0);
          break;
        }
        const { start } = reader;
        const next = this.#gate!.takeFrames(reader, this, this.transit);
        if (next === null) {
          rest = data.subarray(start);
          break;
        }
        found = next;
        published += (found === Found.end ? data.length : reader.start) - start;
        if (++runs % RUNS_PER_CLOCK_READ !== 0 && session.rate === null && !exchange.cycle.isClockDue())
          continue;
      } else {
        if (found === Found.refused && reader.type === FrameType.publish)
          exchange.countRefusal(reader.error!);
        if (found === Found.frame) this.#control.handle(session, reader);
        else this.fail(reader.error!, null, found === Found.refused ? referenceOf(reader) : 0);
        found = reader.next();
      }
      exchange.tick();
      if (found === Found.end || found === Found.broken || !scheduler.isSpent(this)) continue;
      rest = data.subarray(reader.start);
      break;
    }
    if (published !== 0 && !session.ended) session.credit.charge(published);
    return rest;
  }

  oversized(): void {
    this.fail('OVERSIZED', null, 0);
  }

  closed(code: number): void {
    const session = this.disconnect();
    if (session === null || session.sink !== this) return;
    this.context.exchange.tick();
    const saysGoodbye = LEAVING.has(code);
    // In a browser, the SDK closes without a code when it thinks the connection is dead. It then resumes.
    this.context.sessions.lost(session, !saysGoodbye || code === NO_CODE, saysGoodbye);
  }

  #greet(reader: BatchReader): void {
    const found = reader.next();
    if (found === Found.broken || found === Found.refused) {
      this.fail(reader.error!, null, 0);
      return;
    }
    if (this.state !== State.greeting) {
      this.fail('HELLO_REQUIRED', TOO_EARLY, 0);
      return;
    }
    if (found === Found.end || reader.type !== FrameType.hello) {
      this.fail('HELLO_REQUIRED', null, 0);
      return;
    }
    const reference = reader.sequence;
    this.#control.codec = reader.encoding === Encoding.json ? jsonControl : this.context.avro;
    if (!checksumHolds(reader.bytes, reader.start, reader.end - reader.start, 0)) {
      this.fail('BAD_HELLO', 'The checksum of the hello does not match.', reference);
      return;
    }
    let hello: Hello;
    try {
      hello = this.#control.codec.decode('hello', reader.bytes, reader.payloadStart, reader.end);
    } catch (error) {
      this.fail('BAD_HELLO', error instanceof FlowbusError ? error.message : null, reference);
      return;
    }
    hello.replace = (reader.flags & Flag.retain) === 0;
    if (reader.next() !== Found.end) {
      this.fail('HELLO_REQUIRED', TOO_EARLY, reference);
      return;
    }
    const slot = shardOfSession(this.context, hello);
    if (slot >= 0) {
      if (moveConnection(this.context, this.ws, this.socket, slot, hello, reader.bytes))
        this.state = State.closed;
      else this.fail('OVERLOADED', `Shard ${slot} has the session, and cannot be reached now.`, reference);
      return;
    }
    this.state = State.opening;
    admit(
      this.context,
      hello,
      () => this.state === State.closed,
      (opened) => this.#welcome(opened, hello.resume, reference),
    ).catch((error: unknown) => this.#notAdmitted(error, reference));
  }

  #welcome(opened: Opened | null, resume: Hello['resume'], reference: number): void {
    if (opened === null) {
      if (this.state === State.opening) this.abort('AGENT_REPLACED');
      return;
    }
    const { session, resumed } = opened;
    const { exchange, node, slot, maxPayload, maxMessage, sessions } = this.context;
    exchange.tick(this);
    this.state = State.open;
    this.session = session;
    this.#gate = new PublishGate(this.context, session);
    const missed = sessions.missedBy(opened, resume);
    if (resumed) this.#takenBefore = session.taken;
    const welcome = encodeControl(this.#control.codec, 'welcome', reference, {
      agentId: session.agent.agentId,
      session: session.id,
      sender: session.sender.number,
      node,
      shard: slot,
      maxPayload,
      window: session.credit.window,
      heartbeatInterval: session.liveness.heartbeatInterval,
      resumed,
      missed,
      topicIds: true,
    });
    // In one batch, the client can answer with its abilities before it publishes.
    const { replicas } = this.context.cluster;
    this.#write(Buffer.concat([welcome, abilitiesFrame(BROKER_BITS, maxMessage, replicas)]));
    sessions.attach(session, this);
    // Last values may have been among the messages lost with the previous connection.
    if (!resumed || missed > 0) this.context.retained.give(exchange, session, [...session.patterns]);
  }

  #notAdmitted(error: unknown, reference: number): void {
    if (this.state === State.closed) return;
    if (!(error instanceof FlowbusError)) throw error;
    // Every error in a hello is fatal.
    this.#send(error.code, error.message, true, reference, null, null, error.details);
    this.abort(error.code);
  }

  // To the client.

  /** Writes a chunk as one WebSocket message. The chunk returns to the pool once it is written. */
  send(chunk: Chunk): void {
    if (this.session !== null) this.#markTime(this.session, chunk);
    let start = writeMessageHeader(chunk);
    // A replay continues in the callback of a write, so its chunks must go through the stream.
    if (!this.session?.replays) start = writeAtOnce(this.socket, chunk.bytes, start, chunk.end);
    if (start === chunk.end) {
      this.context.exchange.pool.give(chunk);
      this.ws.proceed();
      return;
    }
    this.#writing.push(chunk);
    this.socket.write(chunk.bytes.subarray(start, chunk.end), this.#written);
  }

  /** Tells the client since when the times to live in a chunk run. A mark may be late, but never early. */
  #markTime({ lanes, hasTimedJobs }: Session, { bytes, start, end }: Chunk): void {
    if (hasTimedJobs && hasTimedJob(bytes, start, end)) this.transit?.mark();
    else if (lanes.newestStamp !== 0) this.transit?.mark(lanes.newestStamp);
    lanes.newestStamp = 0;
  }

  #onWritten(): void {
    const chunk = this.#writing.shift();
    if (chunk !== undefined) this.context.exchange.pool.give(chunk);
    this.onRoom();
  }

  credit(limit: number): void {
    const payload = new Uint8Array(8);
    writeU64(payload, 0, limit);
    this.session?.control(controlFrame(FrameType.credit, 0, Encoding.bytes, payload));
  }

  hold(topic: string, held: boolean): void {
    this.session?.control(holdFrame(held, utf8(topic)));
  }

  gap(missed: number, reason: string): void {
    this.countGap(missed);
    const session = this.session;
    if (session === null) return;
    session.control(encodeControl(this.#control.codec, 'gap', 0, { missed, reason }));
    // A client that has sent its abilities answers pings. Its pong confirms that it has read the gap notice.
    if (missed <= 0 || !session.credit.byTopic) return;
    session.window.unread.push({ missed, delivered: session.window.delivered });
    if (session.window.unread.length > MAX_UNREAD_GAPS) session.window.unread.shift();
    session.control(PING);
  }

  /** The client has answered a ping, so it has read the gap notice before it. */
  answered(): void {
    if (this.session?.sink === this) this.session.window.unread.shift();
  }

  /** The client has sent its abilities. */
  understands(session: Session, told: Abilities): void {
    // After an error frame, such an SDK would reconnect for ever and show no reason.
    if (isOldSdk(told)) {
      this.context.sessions.end(session, 'CLIENT_TOO_OLD', tooOld(`The SDK of ${session.agent.agentId}`));
      return;
    }
    const abilities = told.bits;
    this.#abilities = abilities;
    session.hearsOfDuplicates = (abilities & Ability.duplicates) !== 0;
    session.readsStandIns = (abilities & Ability.payloads) !== 0;
    session.readsCompact = (abilities & Ability.compactTasks) !== 0;
    session.takesInvitations = (abilities & Ability.addresses) !== 0 && told.protocol >= INVITING_PROTOCOL;
    session.confirms = (abilities & Ability.confirms) !== 0;
    if ((abilities & Ability.topicHolds) !== 0) session.credit.holdByTopic();
    this.#watchTransit();
    // Messages of an earlier connection may still wait.
    this.reportPace(session);
    const { addresses, trouble } = this.context.cluster;
    if (addresses.length > 0 || trouble !== null) this.tellAddresses(addresses);
    if ((abilities & Ability.taken) !== 0 && this.#takenBefore !== null)
      session.control(takenFrame(this.#takenBefore, 0));
  }

  #watchTransit(): void {
    if ((this.#abilities & Ability.clocks) === 0) return;
    this.transit ??= new Transit(
      (frame) => this.#write(frame),
      () => this.context.exchange.now,
    );
  }

  recall(recall: Recall): void {
    if ((this.#abilities & Ability.recalls) !== 0)
      this.session?.control(controlFrame(FrameType.recall, 0, Encoding.bytes, recallPayload(recall)));
  }

  tellAddresses(urls: readonly string[]): void {
    const trouble = this.context.cluster.trouble ?? undefined;
    if ((this.#abilities & Ability.addresses) !== 0) this.session?.control(addressesFrame(urls, trouble));
  }

  askToMove(url: string): boolean {
    if ((this.#abilities & Ability.addresses) === 0) return false;
    this.session?.control(controlFrame(FrameType.move, 0, Encoding.text, utf8(url)));
    return true;
  }

  invite(url: string): void {
    this.session?.control(controlFrame(FrameType.invite, 0, Encoding.text, utf8(url)));
  }

  warnOfExpiry(expiresIn: number): boolean {
    if ((this.#abilities & Ability.renewal) === 0) return false;
    const payload = new Uint8Array(4);
    writeU32(payload, 0, expiresIn);
    this.session?.control(controlFrame(FrameType.expiring, 0, Encoding.bytes, payload));
    return true;
  }

  /** Tells the client if its publishes wait for the rate, and again when the last of them has left. */
  reportPace({ agent }: Session): void {
    if (this.context.limiter.pacer.watch(agent.agentId, () => this.#sendPaced(false))) this.#sendPaced(true);
  }

  #sendPaced(isWaiting: boolean): void {
    if ((this.#abilities & Ability.pace) !== 0)
      this.session?.control(
        controlFrame(FrameType.paced, 0, Encoding.bytes, Uint8Array.of(isWaiting ? 1 : 0)),
      );
  }

  pressure(change: MailboxPressure): void {
    this.session?.control(encodeControl(this.#control.codec, 'pressure', 0, change));
  }

  breaker(change: BreakerChange): void {
    this.session?.control(encodeControl(this.#control.codec, 'breaker', 0, change));
  }

  override pause(): void {
    super.pause();
    if (this.session !== null && this.context.sessions.isPaused) this.#sayLastTaken(this.session);
  }

  /** A node that shuts down reads no more. The client keeps later messages, and counts the unread ones as lost. */
  #sayLastTaken({ taken }: Session): void {
    if ((this.#abilities & Ability.taken) !== 0) this.#write(takenFrame(taken, LAST_TAKEN));
  }

  ping(payload: Uint8Array): void {
    this.ws.ping(payload);
  }

  checkUp(): void {
    if ((this.#abilities & Ability.checkups) === 0) this.probe();
    else this.#write(CHECKUP);
  }

  protected sayGoaway(goaway: Goaway, session: Session | null): void {
    if (session === null) return;
    if (goaway.code === 'SHUTTING_DOWN') this.#sayLastTaken(session);
    this.#write(encodeControl(this.#control.codec, 'goaway', 0, goaway));
  }

  refuse(refused: Refusal): void {
    const { code, message, topic, correlation } = refused;
    if (code !== 'RIGHT_WITHDRAWN') this.context.exchange.countRefusal(code);
    this.#send(code, message ?? defaultMessage(code), false, 0, topic, correlation);
  }

  withdraw(pattern: string, mailbox: number | null, message: string): void {
    const tag = new Uint8Array(4);
    writeU32(tag, 0, mailbox ?? 0);
    this.refuse({
      code: 'RIGHT_WITHDRAWN',
      message,
      topic: pattern,
      correlation: mailbox === null ? null : tag,
    });
  }

  /** A null `message` means the code's default text. */
  fail(code: ErrorCode, message: string | null, reference: number, details?: ErrorDetails): void {
    const fatal = this.isFatal(code);
    this.#send(code, message ?? defaultMessage(code), fatal, reference, null, null, details);
    if (fatal) this.abort(code);
  }

  #send(
    code: ErrorCode,
    message: string,
    fatal: boolean,
    reference: number,
    topic: string | null,
    correlation: Uint8Array | null,
    details?: ErrorDetails,
  ): void {
    this.countError(code, message);
    const plain = encodeControl(this.#control.codec, 'error', reference, {
      code,
      message,
      fatal,
      topic,
      correlation,
    });
    const frame = details === undefined ? plain : withDetails(plain, details);
    if (fatal || this.session === null) this.#write(frame);
    else this.session.control(frame);
  }

  protected end(): void {
    this.session = null;
    this.state = State.closed;
    this.#gate?.close();
  }

  /**
   * Writes one frame past the lanes. This is for frames before the session is attached or just before
   * closing, and for frames that do not count against credit.
   */
  #write(frame: Uint8Array): void {
    const { pool } = this.context.exchange;
    const chunk = pool.take(frame.length, 0);
    chunk.bytes.set(frame, chunk.end);
    chunk.end += frame.length;
    this.send(chunk);
  }

  /** Like `#write`, for a frame `part`. */
  writePart(reference: number, data: Uint8Array): void {
    corkForCycle(this.socket);
    const chunk = this.context.exchange.pool.take(HEADER_SIZE + data.length, 0);
    chunk.end += partFrameIn(chunk.bytes.subarray(chunk.end), reference, data).length;
    this.send(chunk);
  }

  // To and from another shard.

  get canMove(): boolean {
    return this.ws.canMove && this.session !== null && this.#gate!.canMove && this.#control.canMove;
  }

  handOver(slot: number, agent: MovedAgent): Promise<void> {
    this.end();
    const state: BinaryState = {
      speaks: 'binary',
      abilities: this.#abilities,
      hasJsonControl: this.#control.codec === jsonControl,
      takenBefore: this.#takenBefore,
    };
    return this.ws.handOver(slot, agent, state, this.#control.calls?.takeAsInput());
  }

  takeOver(session: Session, { abilities, hasJsonControl, takenBefore }: BinaryState): this {
    this.session = session;
    this.#gate = new PublishGate(this.context, session);
    this.state = State.open;
    this.#abilities = abilities;
    this.#takenBefore = takenBefore;
    if (hasJsonControl) this.#control.codec = jsonControl;
    this.#watchTransit();
    return this;
  }
}

/** All connections share one reader, because only one batch is read at a time. */
const READER = new BatchReader();

/** The reference for an error about this frame. The sequence number of a publish is no reference. */
function referenceOf(reader: BatchReader): number {
  return reader.type === FrameType.publish ? 0 : reader.sequence;
}

function takenFrame(count: number, reference: number): Uint8Array {
  const payload = new Uint8Array(8);
  writeU64(payload, 0, count);
  return controlFrame(FrameType.taken, reference, Encoding.bytes, payload);
}

function defaultMessage(code: ErrorCode): string {
  return `${ERRORS[code].summary} ${ERRORS[code].remedy}`;
}

/**
 * Writes the header of an unmasked WebSocket message in front of the chunk. Returns where the header begins.
 */
function writeMessageHeader(chunk: Chunk): number {
  const { bytes, start } = chunk;
  const size = chunk.size;
  if (size < LENGTH_16) {
    bytes[start - 2] = FIN_BINARY;
    bytes[start - 1] = size;
    return start - 2;
  }
  if (size < 65536) {
    bytes[start - 4] = FIN_BINARY;
    bytes[start - 3] = LENGTH_16;
    bytes[start - 2] = size >>> 8;
    bytes[start - 1] = size;
    return start - 4;
  }
  const head = start - HEADROOM;
  bytes[head] = FIN_BINARY;
  bytes[head + 1] = LENGTH_64;
  bytes.writeUInt32BE(0, head + 2);
  bytes.writeUInt32BE(size, head + 6);
  return head;
}
