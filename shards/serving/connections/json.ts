/**
 * One connection that speaks the JSON protocol. Each WebSocket message holds one operation, one answer or
 * one delivered message. docs/json.md is the contract.
 */

import { ERRORS, type ErrorCode, type ErrorDetails, FlowbusError } from '../../../lib/errors.js';
import { completionIn } from '../../../lib/security/name-offer.js';
import { REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { isCancelAddress } from '../../../lib/wire/cancel.js';
import type { BreakerChange, MailboxPressure } from '../../../lib/wire/control.js';
import { ALL_OFFSETS, NO_OFFSET, type Recall, ROLL_CALL } from '../../../lib/wire/delivery.js';
import { FrameType } from '../../../lib/wire/frame.js';
import {
  expiryWarning,
  type JsonAnswer,
  type JsonOp,
  LINE_FEED,
  meantToPublish,
  parseOp,
  referenceIn,
} from '../../../lib/wire/json.js';
import { writeJson } from '../../../lib/wire/json-text.js';
import { PROTOCOL } from '../../../lib/wire/protocol.js';
import { corkForCycle } from '../../../lib/write-at-once.js';
import type { Chunk } from '../../base/queues/chunks.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { Opened } from '../../live/agents/sessions.js';
import { GOODBYE, LOST, SEVERED } from '../../live/control/leaving.js';
import type { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import type { MovedAgent } from '../handover/movable.js';
import { admit } from './commands.js';
import {
  binaryMessage,
  cycleBytesAfter,
  deliveredOf,
  type JsonMessageOut,
  messageOf,
  pastMessageOf,
  pastOf,
  refOf,
  TEXT_CYCLE_BYTES,
} from './json-message.js';
import { JsonOperations } from './json-operations.js';
import { JsonPublishes } from './json-publishes.js';
import type { JsonState } from './moved-socket.js';
import { type Goaway, SocketConnection, State } from './socket-connection.js';
import { LEAVING } from './sockets.js';

/**
 * With more unsent bytes, the client is not read. Only answers can pile up this far; messages wait in lanes.
 */
const MANY_UNREAD = 1024 * 1024;
/**
 * A client with more unsent bytes is cut off. This leaves room to refuse all its pending publishes at once.
 */
const MAX_UNREAD = 32 * 1024 * 1024;

export class JsonConnection extends SocketConnection implements Sink {
  readonly announces = false;
  cycleBytes = TEXT_CYCLE_BYTES;
  readonly #reader = new BatchReader();
  readonly #written = (): void => this.onRoom();
  #wantsAddresses = false;
  /** The client comes back after a break, so its jobs wait for it. It is told when it loses one. */
  #keepsJobs = false;
  /** These two are null until the welcome. */
  #operations: JsonOperations | null = null;
  #publishes: JsonPublishes | null = null;
  /** `#publishHeld` waits for its turn. */
  #isResuming = false;
  /** The code of a WebSocket that has closed while publishes were held. Its session ends after them. */
  #closeCode: number | null = null;
  /** The client has been sent more than its welcome. */
  #mustRead = false;

  // From the client

  get isBusy(): boolean {
    if (this.state !== State.open) return this.state === State.opening;
    return this.#publishes!.isInLine || (this.isBehind && !this.socket.destroyed);
  }

  get isBehind(): boolean {
    return this.socket.writableLength > MANY_UNREAD;
  }

  override get hasWaitingInput(): boolean {
    return this.ws.hasWaitingInput || this.#isResuming || this.#publishes?.payloads.isSharing === true;
  }

  receive(data: Buffer, binary: boolean): Buffer | null {
    if (this.state === State.closed) return null;
    const end = binary ? data.indexOf(LINE_FEED) : data.length;
    if (end < 0) {
      const advice = 'send text messages, or a line of JSON before the bytes of a payload';
      this.fail('BAD_TYPE', `This connection speaks JSON: ${advice}.`, 0);
      return null;
    }
    const text = data.toString('utf8', 0, end);
    let operation: JsonOp | null = null;
    try {
      operation = parseOp(text, binary ? data.subarray(end + 1) : null);
      if (operation.op === 'hello') this.#hello(operation);
      else if (this.session === null) throw new FlowbusError('HELLO_REQUIRED');
      else if (!('message' in operation)) this.#operations!.carryOut(operation);
      else if (!this.#publishes!.take(operation, data.length)) return data;
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      if (operation === null ? meantToPublish(text) : 'message' in operation)
        this.context.exchange.countRefusal(error.code);
      this.fail(
        error.code,
        error.message,
        operation === null ? referenceIn(text) : operation.ref,
        error.details,
      );
    }
    return null;
  }

  oversized(): void {
    this.fail(
      'OVERSIZED',
      `A message may have ${this.context.maxPayload} bytes. Upload larger data with "put".`,
      0,
    );
  }

  closed(code: number): void {
    const held = this.#publishes?.gate.drain();
    if (this.session !== null && (held !== 'done' || this.#publishes!.payloads.isSharing)) {
      if (this.#closeCode === null) this.#giveUpWork(this.session, code);
      this.#closeCode = code;
      if (held === 'due') this.#publishHeldSoon();
      return;
    }
    const session = this.disconnect();
    if (session === null || session.sink !== this) return;
    const { exchange, sessions } = this.context;
    const broke = !LEAVING.has(code);
    // The session ends at once, but its mailboxes must still learn that the connection broke.
    if (broke && !this.#keepsJobs && session.jobs.consumes !== null) exchange.leave(session, LOST);
    exchange.tick();
    sessions.lost(session, broke && this.#keepsJobs);
  }

  /** The client is gone, but its session outlasts its publishes. That may take minutes, so no work may wait for it. */
  #giveUpWork(session: Session, code: number): void {
    session.isDraining = true;
    const broken = this.#keepsJobs ? SEVERED : LOST;
    this.context.consuming.left(session, LEAVING.has(code) ? GOODBYE : broken);
    this.#publishes!.requests.cancelAll();
  }

  #hello(operation: Extract<JsonOp, { op: 'hello' }>): void {
    const { hello, ref, readsStandIns, wantsAddresses, takesInvitations, keepsJobs } = operation;
    if (this.state !== State.greeting) throw new FlowbusError('HELLO_REPEATED');
    this.state = State.opening;
    this.#wantsAddresses = wantsAddresses;
    this.#keepsJobs = keepsJobs;
    this.ws.pause();
    const { exchange } = this.context;
    const guest = hello.agentId === '' ? guestName(exchange.settings.slot) : null;
    const admitAs = (agentId: string): Promise<void> =>
      admit(
        this.context,
        { ...hello, agentId },
        () => this.state === State.closed,
        (opened) => {
          this.ws.resume();
          exchange.tick(this);
          if (opened !== null) Object.assign(opened.session, { readsStandIns, takesInvitations });
          this.#welcome(opened, ref);
        },
      );
    // With `manyAgents`, a guest's name needs the digest of its subject.
    const withDigest = (error: unknown): Promise<void> => {
      const name = guest && completionIn(error, guest);
      return name ? admitAs(name) : Promise.reject(error);
    };
    admitAs(guest ?? hello.agentId)
      .catch(withDigest)
      .catch((error: unknown) => {
        this.ws.resume();
        if (!(error instanceof FlowbusError)) throw error;
        if (this.state === State.closed) return;
        this.fail(error.code, error.message, ref, error.details);
      });
  }

  #welcome(opened: Opened | null, reference: number): void {
    if (opened === null) {
      if (this.state === State.opening) this.close('AGENT_REPLACED', ERRORS.AGENT_REPLACED.summary, false);
      return;
    }
    const { session } = opened;
    const { node, slot, maxPayload, maxMessage, sessions, cluster } = this.context;
    this.#open(session);
    this.answer({
      op: 'welcome',
      ...refOf(reference),
      agentId: session.agent.agentId,
      session: session.id,
      sender: session.sender.number,
      node,
      shard: slot,
      maxPayload,
      maxMessage,
      replicas: cluster.replicas > 1 ? cluster.replicas : undefined,
      heartbeatInterval: session.liveness.heartbeatInterval,
      protocol: PROTOCOL,
    });
    this.#operations!.subscribed(session.patterns);
    const { addresses, trouble } = this.context.cluster;
    if (addresses.length > 0 || trouble !== null) this.tellAddresses(addresses);
    sessions.attach(session, this);
    session.credit.holdByTopic();
    this.context.retained.give(this.context.exchange, session, [...session.patterns]);
  }

  #open(session: Session): void {
    this.state = State.open;
    this.session = session;
    this.#publishes = new JsonPublishes(this.context, session, this);
    this.#operations = new JsonOperations(this.context, session, this.#publishes.payloads, this);
  }

  onShared(): void {
    this.ws.proceed();
    if (this.#closeCode !== null) this.#publishHeldSoon();
  }

  // To the client

  send(chunk: Chunk): void {
    const { exchange } = this.context;
    const { replays } = this.#operations!;
    const reader = this.#reader;
    reader.open(chunk.bytes, chunk.start, chunk.end, chunk.size);
    // One system call for all messages of the chunk.
    this.socket.cork();
    for (let found = reader.next(); found === Found.frame; found = reader.next()) {
      if (reader.type === FrameType.deliver) {
        const message = deliveredOf(reader, this.#nameOfMailbox);
        if (message !== null) this.#write(message);
      } else if (reader.type === FrameType.publish) {
        const message = messageOf(exchange, reader);
        const takes = replays?.takes(reader.lane, message?.topic ?? '', this.session!.patterns) ?? true;
        if (message !== null && takes) this.#deliver(message);
      } else if (reader.type === FrameType.past) {
        const { bytes } = reader;
        const past = pastOf(reader);
        if (past === null || replays?.takesPast(bytes, past, this.session!.patterns) === false) continue;
        const message = pastMessageOf(bytes, past);
        if (message !== null) this.#write(message);
      } else if (reader.type === FrameType.place) replays?.onPlace(reader);
      else if (reader.type === FrameType.replaying) replays?.onStage(reader);
    }
    this.socket.uncork();
    this.cycleBytes = cycleBytesAfter(chunk.size);
    exchange.pool.give(chunk);
  }

  /** A job may come before its mailbox has answered the consumer. The client's handle is then the mailbox's own. */
  readonly #nameOfMailbox = (handle: number): string | undefined =>
    this.session?.jobs.consumes?.get(handle)?.name ?? this.context.mailboxAdmin.nameOf(handle);

  /** Resolves when the socket has taken the part, with false if the client is gone. Waiting messages go first. */
  async sendPart(part: JsonAnswer, raw?: Uint8Array): Promise<boolean> {
    this.session?.flush(this.context.exchange.tick());
    if (this.session === null || this.#closeCode !== null) return false;
    this.#mustRead = true;
    const text = writeJson(part);
    const error = await new Promise((resolve) =>
      this.ws.send(raw ? binaryMessage(text, raw) : text, resolve),
    );
    this.onRoom();
    return !error;
  }

  #deliver(message: JsonMessageOut): void {
    const { topic } = message;
    const { requests } = this.#publishes!;
    if (!topic.startsWith(REPLY_PREFIX)) this.#write(message);
    // The JSON protocol has no notice that an asker has given up.
    else if (isCancelAddress(topic)) return;
    else if (requests.isForeign(topic)) this.context.exchange.traffic.droppedOn(topic, Reason.noAgent, 1);
    else this.#write(requests.answerOf(message));
  }

  override onRoom(): void {
    // Its input is paused, so its heartbeats go unseen. But a client that reads is alive.
    if (this.session !== null && this.isBehind) this.session.liveness.heard = this.context.exchange.tick();
    super.onRoom();
  }

  /** The JSON protocol has no credit. The broker stops reading the client instead. */
  credit(): void {}

  hold(topic: string, held: boolean): void {
    this.#publishes!.gate.hold(topic, held);
    // Wait for the next cycle, because the subscriber's lanes are being flushed right now.
    if (!held) this.#publishHeldSoon();
  }

  #publishHeldSoon(): void {
    if (!this.#isResuming) this.context.scheduler.defer(() => this.#publishHeld());
    this.#isResuming = true;
  }

  /** Publishes the messages whose hold has ended, for one portion of a cycle. */
  #publishHeld(): void {
    this.#isResuming = false;
    // One system call for all acks.
    this.socket.cork();
    if (this.#publishes!.gate.publishHeld(this)) this.#publishHeldSoon();
    this.socket.uncork();
    if (this.#closeCode === null) return;
    // The session must outlast its publishes, although no heartbeat comes any more.
    this.alive();
    if (!this.#isResuming) this.closed(this.#closeCode);
  }

  protected end(): void {
    this.#publishes?.gate.close();
    this.#publishes?.requests.cancelAll();
    this.#publishes?.payloads.forgetAll();
    this.session = null;
    this.state = State.closed;
  }

  gap(missed: number, reason: string): void {
    this.countGap(missed);
    this.answer({ op: 'gap', missed, reason });
  }

  withdraw(pattern: string, mailbox: number | null, message: string): void {
    const code = 'RIGHT_WITHDRAWN';
    if (mailbox === null) this.#operations!.replays?.forget([pattern]);
    this.context.exchange.countError(code);
    this.answer({ op: 'error', code, message, fatal: false, pattern, ...(mailbox !== null && { mailbox }) });
  }

  warnOfExpiry(expiresIn: number): boolean {
    this.answer(expiryWarning(expiresIn, 'Send a new one with the operation "renew".'));
    return true;
  }

  tellAddresses(urls: readonly string[]): void {
    const trouble = this.context.cluster.trouble ?? undefined;
    if (this.#wantsAddresses) this.answer({ op: 'addresses', urls, trouble });
  }

  invite(url: string): void {
    this.answer({ op: 'invite', url });
  }

  /** A JSON client is not asked to return the jobs that it has not begun. */
  recall({ mailbox, offset }: Recall): void {
    if (!this.#keepsJobs || offset === NO_OFFSET) return;
    if (offset === ROLL_CALL) this.answer({ op: 'rollCall', mailbox });
    else this.answer({ op: 'lost', mailbox, ...(offset !== ALL_OFFSETS && { offset }) });
  }

  breaker(change: BreakerChange): void {
    this.answer({ op: 'breaker', ...change });
  }

  pressure(change: MailboxPressure): void {
    this.answer({ op: 'pressure', ...change });
  }

  /** A client that only sends may never read. An unread ping turns its close into a reset, which loses input. */
  ping(payload: Uint8Array): void {
    if (this.#mustRead) this.ws.ping(payload);
  }

  checkUp(): void {
    this.probe();
  }

  protected sayGoaway(goaway: Goaway): void {
    this.#write({ op: 'goaway', ...goaway });
  }

  fail(code: ErrorCode, message: string, reference: number, details?: ErrorDetails, id?: string): void {
    const fatal = this.isFatal(code);
    this.countError(code, message);
    this.answer({
      op: 'error',
      code,
      message,
      fatal,
      details,
      ...refOf(reference),
      ...(id !== undefined && { id }),
    });
    if (fatal) this.abort(code);
  }

  /** Answers bypass the lanes and their limits, so a client that does not read them is cut off. */
  answer(answer: JsonAnswer): void {
    if (this.socket.writableLength > MAX_UNREAD) {
      if (this.session !== null) this.context.exchange.cutOff(this.session);
      return;
    }
    // One flush of the journal ends many calls. Their answers share one system call.
    corkForCycle(this.socket);
    this.#write(answer);
  }

  #write(answer: JsonAnswer): void {
    this.#mustRead = answer.op !== 'welcome';
    if (this.#closeCode === null) this.ws.send(writeJson(answer), this.#written);
  }

  // To and from another shard

  get canMove(): boolean {
    const { gate, payloads } = this.#publishes!;
    return this.ws.canMove && gate.canMove && !payloads.hasUploads;
  }

  handOver(slot: number, agent: MovedAgent): Promise<void> {
    const { sequence, requests } = this.#publishes!;
    const state = {
      speaks: 'json',
      sequence,
      requests: requests.state(),
      wantsAddresses: this.#wantsAddresses,
      keepsJobs: this.#keepsJobs,
    } as const;
    // The requests go on, so their agents must not be told.
    requests.forgetAll();
    this.end();
    return this.ws.handOver(slot, agent, state, this.#operations!.calls?.takeAsInput());
  }

  takeOver(session: Session, { sequence, requests, wantsAddresses, keepsJobs }: JsonState): this {
    this.#open(session);
    this.#publishes!.sequence = sequence;
    this.#wantsAddresses = wantsAddresses;
    this.#keepsJobs = keepsJobs;
    this.#publishes!.requests.takeOver(requests);
    return this;
  }
}

let guests = 0;

/** An agentId for a client that gave none. */
function guestName(slot: number): string {
  return `guest-${slot}-${(++guests).toString(36)}-${Math.floor(Math.random() * 36 ** 5).toString(36)}`;
}
