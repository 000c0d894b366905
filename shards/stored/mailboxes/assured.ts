/**
 * Assured publishes on the publisher's shard. Each message goes to every matching mailbox, here or on another
 * engine, and a `PendingPublish` counts the answers.
 *
 * The publisher gets its ack only when all mailboxes have journaled the message (see mailbox-writer.ts). If
 * one refuses or stays silent, the publisher gets an error. Publishing again is safe, because each mailbox
 * recognizes the message id.
 */

import { ERRORS, type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { isAddress } from '../../../lib/topics/topic.js';
import type { BatchReader } from '../../../lib/wire/batch.js';
import { nameTaken } from '../../../lib/wire/content.js';
import { DELIVERY_MARGIN } from '../../../lib/wire/delivery.js';
import { Extension, type Extensions, MAX_MESSAGE_ID } from '../../../lib/wire/extensions.js';
import { copyBytes, FIRST_BULK_LANE, OFFSET_TOTAL, readU32, writeU32 } from '../../../lib/wire/frame.js';
import { RecordKind } from '../../base/links/links.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { numberOfHandle } from '../../live/control/mailbox-notice.js';
import type { History } from '../../live/history/history.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import type { Route } from '../../live/routing/route.js';
import { Run } from '../../live/routing/run.js';
import type { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { AssuredRun, MAX_RUN } from './assured-run.js';
import type { Backpressure } from './backpressure.js';
import {
  AssuredReader,
  isDuplicate,
  MAX_TARGETS,
  mailboxCount,
  StoredRecords,
  writeAssuredHeader,
  writeOrigin,
} from './mailbox-records.js';
import { type MailboxRef, mailboxesOf } from './mailbox-ref.js';
import { type MailboxTable, TABLE_INCOMPLETE } from './mailbox-table.js';
import type { MailboxWriter } from './mailbox-writer.js';
import type { Account } from './publisher-acks.js';
import { PublisherAcks } from './publisher-acks.js';
import { STORED_REFUSAL } from './stored-limit.js';

/** The most assured messages of a shard that may wait for their mailboxes. */
const MAX_PENDING = 262_144;
/** If a live engine has not answered after this time (ms), its answer was lost on a full link. */
const ANSWER_LIMIT = 30_000;
/** Refusing a longer run is a long stride of a chore. */
const SHORT_RUN = 16;
/** The most mailboxes that one error names. */
const MAX_NAMED = 4;
const RECORD_ROOM = 128 * 1024;

/** The most `PendingPublish` objects kept for reuse. */
const MAX_SPARE = 4096;

/**
 * Called when a message is accepted, with its offset in the history. The sessions on `route` and the engines
 * in `watchers` get it next.
 */
export type OnTaken = (offset: number, route: Route, watchers: readonly Peer[]) => void;

export class Assured {
  readonly #exchange: Exchange;
  readonly #writer: MailboxWriter;
  readonly #backpressure: Backpressure;
  readonly #history: History;
  readonly #table: MailboxTable;
  readonly #slot: number;
  readonly #pending = new Map<number, PendingPublish>();
  /** The number of messages in `#pending`. */
  #waiting = 0;
  /** The run being gathered or sent. */
  readonly #run = new AssuredRun();
  /** The same messages, for subscribers without a mailbox. */
  readonly #live = new Run();
  /** Engines to which the current run could not be sent. */
  readonly #unsent: number[] = [];
  #lastToken = 0;
  readonly #sparePending: PendingPublish[] = [];
  readonly #acks: PublisherAcks;
  readonly #record = new Uint8Array(RECORD_ROOM);
  readonly #reader = new AssuredReader();
  /** By slot: unsent answers to the messages from that engine. */
  readonly #answers: StoredRecords[] = [];

  constructor(
    exchange: Exchange,
    writer: MailboxWriter,
    backpressure: Backpressure,
    history: History,
    table: MailboxTable,
  ) {
    this.#exchange = exchange;
    this.#history = history;
    this.#table = table;
    this.#writer = writer;
    this.#backpressure = backpressure;
    this.#slot = exchange.settings.slot;
    this.#acks = new PublisherAcks(exchange);
  }

  /** Whether every publisher on this shard has an answer for each message. */
  get isAnswered(): boolean {
    return this.#acks.isEmpty;
  }

  /** Whether the session still waits for the answer to an assured message. */
  owes(session: Session): boolean {
    return this.#acks.has(session);
  }

  /** The sessions that have waited at least `time` ms for the answer to an assured message. */
  owedFor(time: number): Set<Session> {
    const sessions = new Set<Session>();
    for (const { since, account } of this.#pending.values()) {
      // The oldest publishes come first.
      if (((this.#exchange.now - since) | 0) < time) break;
      if (account !== null) sessions.add(account.session);
    }
    return sessions;
  }

  /**
   * Accepts the current assured publish of `reader`, or throws the reason for refusing it. More messages may
   * join its run, so call `finish` after the last one.
   *
   * `source` gives the topic. `onStored` replaces the ack frame for the JSON protocol and the HTTP API.
   * `onTaken` is for a last value.
   */
  take(
    session: Session,
    reader: BatchReader,
    extensions: Extensions,
    source: Run,
    onStored: OnStored | null,
    onTaken: OnTaken | null,
  ): void {
    const exchange = this.#exchange;
    const most = exchange.settings.maxPayload - DELIVERY_MARGIN;
    if (!extensions.has(Extension.messageId))
      throw new FlowbusError('BAD_EXTENSION', 'An assured message must have a message id.');
    if (reader.end - reader.start > most)
      throw new FlowbusError(
        'PAYLOAD_TOO_LARGE',
        `An assured message may have at most ${most} bytes, including its header.`,
      );
    const { ttl, delay } = extensions;
    if (ttl !== null && delay !== null && ttl <= delay)
      throw new FlowbusError('BAD_EXTENSION', 'The time to live must be longer than the delay.');
    const { topic, entry } = source;
    const route = entry === null ? exchange.route(topic) : exchange.routeOf(entry);
    const mailboxes = mailboxesOf(route);
    if (mailboxes.length === 0 && !this.#mayHaveMailboxes) throw new FlowbusError('NO_JOURNAL');
    // An ack promises that every matching mailbox has the message, so all must be known. The address of an
    // agent or a capability is an exception, because it has only one mailbox.
    if (!this.#table.isComplete && (mailboxes.length === 0 || !isAddress(topic))) {
      // As when a mailbox is unavailable, the live part goes out. The SDK's repeat is only for the mailboxes.
      this.#run.begin(session, reader, extensions, route, source);
      this.#run.isOpen = false;
      this.#alsoLive(onTaken);
      this.#run.clear();
      throw new FlowbusError('MAILBOX_UNAVAILABLE', TABLE_INCOMPLETE);
    }
    if (mailboxes.length === 0) throw new FlowbusError('NO_MAILBOX');
    if (this.#waiting >= MAX_PENDING)
      throw new FlowbusError(
        'LIMIT_REACHED',
        `${MAX_PENDING} assured messages are already waiting to be stored.`,
      );
    this.#run.begin(session, reader, extensions, route, source);
    if (onStored !== null || !areOnOneEngine(mailboxes)) this.#run.isOpen = false;
    if (!this.#run.isOpen) this.#publish(onStored, onTaken);
  }

  /** A node without a journal can still publish to mailboxes on other nodes. */
  get #mayHaveMailboxes(): boolean {
    const { engines, shards } = this.#exchange.settings;
    return this.#writer.isOpen || engines > shards;
  }

  /**
   * Whether the current publish of `reader` can join the open run. If so, verify its checksum and call
   * `extend`.
   */
  continues(session: Session, reader: BatchReader): boolean {
    return this.#run.admits(session, reader) && this.#waiting + this.#run.frames < MAX_PENDING;
  }

  extend(end: number): void {
    this.#run.extend(end);
  }

  /** Sends the open run. */
  finish(): void {
    if (this.#run.isOpen) this.#publish(null, null);
  }

  /** Sends the run to all its mailboxes, and waits for their answers under a new token. */
  #publish(onStored: OnStored | null, onTaken: OnTaken | null): void {
    const run = this.#run;
    const { frames } = run;
    run.isOpen = false;
    const token = this.#nextToken();
    const pending = this.#sparePending.pop() ?? new PendingPublish();
    pending.begin(this.#acks.expect(run.session!), run, this.#exchange.now);
    pending.onStored = onStored;
    this.#pending.set(token, pending);
    this.#waiting += frames;
    this.#exchange.taps?.see(this.#asLive());
    this.#toMailboxes(token, pending);
    this.#alsoLive(onTaken);
    run.clear();
    if (frames === 1) this.#finishIfDone(token, pending);
    else if (pending.code !== null)
      this.#settleSome(token, pending, pending.slots[0], 0, pending.code, 0, frames);
  }

  #toMailboxes(token: number, pending: PendingPublish): void {
    const mailboxes = mailboxesOf(this.#run.route!);
    for (let at = 0; at < mailboxes.length; at++) {
      const { slot, pressure } = mailboxes[at];
      this.#table.noteCall(mailboxes[at]);
      if (pressure !== null) this.#backpressure.assured(pressure, this.#run.session!);
      if (pending.slots.includes(slot)) continue;
      pending.slots.push(slot);
      this.#toSlot(token, pending, slot, at);
    }
    for (let slot = this.#unsent.pop(); slot !== undefined; slot = this.#unsent.pop()) {
      if (pending.frames === 1) pending.answered(slot);
      pending.code = 'MAILBOX_UNAVAILABLE';
    }
  }

  /** Stores an `assured` record from engine `slot` in the mailboxes here. It holds one message or a run. */
  arrived(slot: number, src: Uint8Array, start: number, end: number): void {
    const reader = this.#reader;
    reader.read(src, start);
    for (let frame = reader.start, index = 0; frame < end; index++) {
      const next = frame + readU32(src, frame + OFFSET_TOTAL);
      this.#writer.take(reader, slot, index, src, frame, next);
      frame = next;
    }
  }

  /** Sends a stored message to another home or copy of its mailbox. It gets `offset` there, or the next one if 0. */
  pass(entry: MailboxEntry, to: MailboxRef, offset: number, onStored: OnStored, isForStandby = false): void {
    const { bytes, start, end } = entry;
    const wall = this.#exchange.wall.now();
    const { from, topic, lane, deadline, storedAt, repeated } = entry.followClock(this.#exchange.wall.shift);
    const token = this.#nextToken();
    const pending = this.#sparePending.pop() ?? new PendingPublish();
    pending.since = this.#exchange.now;
    pending.stored = 0;
    pending.code = null;
    pending.frames = 1;
    pending.topic = topic;
    pending.onStored = onStored;
    pending.slots.push(to.slot);
    this.#pending.set(token, pending);
    this.#waiting++;
    const ttl = Number.isFinite(deadline) ? Math.max(1, deadline - wall) : 0;
    const at = writeAssuredHeader(this.#record, token, [numberOf(to)], from, topic, ttl);
    copyBytes(bytes, start, end, this.#record, at);
    const size = at + end - start;
    // The age tells the other home that this is no new message.
    writeOrigin(
      this.#record,
      repeated,
      Math.min(0xffff_ffff, Math.max(1, wall - storedAt)),
      offset,
      isForStandby,
    );
    if (to.slot === this.#slot) {
      this.arrived(this.#slot, this.#record, 0, size);
      return;
    }
    const peer = this.#exchange.peers[to.slot];
    if (!peer?.send(RecordKind.assured, lane < FIRST_BULK_LANE, this.#record, 0, size))
      this.settle(to.slot, token, 0, 'MAILBOX_UNAVAILABLE');
  }

  /** Reports the result for message `index` of `token` to the engine that sent it. */
  stored(slot: number, token: number, index: number, stored: number, code: ErrorCode | null): void {
    if (slot === this.#slot) {
      this.settle(slot, token, stored, code, index, 1);
      return;
    }
    this.#answers[slot] ??= new StoredRecords();
    const answers = this.#answers[slot];
    answers.add(token, stored, code, index);
    if (answers.isFull) this.#answer(slot);
    this.#exchange.cycle.unsettle();
  }

  /**
   * Handles the answer of engine `slot` for `token`. In a run it covers `count` messages from index `first`
   * on.
   */
  settle(
    slot: number,
    token: number,
    stored: number,
    code: ErrorCode | null,
    first = 0,
    count = MAX_RUN,
  ): void {
    const pending = this.#pending.get(token);
    if (pending === undefined) return;
    if (pending.frames > 1) {
      this.#settleSome(token, pending, slot, stored, code, first, count);
      return;
    }
    if (!pending.answered(slot)) return;
    pending.stored += stored;
    pending.code ??= code;
    this.#finishIfDone(token, pending);
  }

  #settleSome(
    token: number,
    pending: PendingPublish,
    slot: number,
    stored: number,
    code: ErrorCode | null,
    first: number,
    count: number,
  ): void {
    const { id, idSize, sink, slots, frames } = pending;
    if (slots[0] !== slot) return;
    const account = pending.account!;
    const open = pending.open!;
    const isThere = sink !== null && account.session.sink === sink;
    const counter = idSize - 4;
    const begin = readU32(id, counter);
    const refusal = refusalOf(stored, code);
    for (let i = first; i < Math.min(frames, first + count); i++) {
      if (open[i] === 0) continue;
      open[i] = 0;
      pending.left--;
      if (refusal === null) this.#exchange.counters[C.assuredAccepted]++;
      if (!isThere) continue;
      writeU32(id, counter, (begin + i) >>> 0);
      if (refusal === null) this.#acks.owe(account, id, idSize, stored);
      else this.#refuse(pending, refusal);
    }
    writeU32(id, counter, begin);
    if (pending.left === 0) this.#release(token, pending);
  }

  /** Fails the publishes that wait for a lost engine. Their messages may or may not be stored. */
  peerLost(slot: number): void {
    // Copy the tokens now, because later publishes may go to the next process of that engine.
    this.#exchange.chores.start(
      'refusing publishes for a lost shard',
      this.#refuseTokens([...this.#pending.keys()], slot),
    );
  }

  *#refuseTokens(tokens: readonly number[], slot: number): Strides {
    for (const token of tokens) {
      const frames = this.#pending.get(token)?.frames ?? 0;
      while (this.#pending.get(token)?.slots.includes(slot))
        this.settle(slot, token, 0, 'MAILBOX_UNAVAILABLE');
      yield frames > SHORT_RUN ? LONG_STRIDE : undefined;
    }
  }

  /** Called periodically. Fails publishes whose answers are overdue. */
  check(now: number): void {
    this.#exchange.chores.background('refusing overdue publishes', this.#refuseOverdue(now));
  }

  *#refuseOverdue(now: number): Strides {
    for (const [token, { since, slots }] of this.#pending) {
      // The oldest publishes come first. `| 0` allows for the clock wrapping around.
      if (((now - since) | 0) < ANSWER_LIMIT) return;
      for (const slot of [...slots]) yield* this.#refuseTokens([token], slot);
    }
  }

  /** Sends acks and answers at the end of a cycle. */
  flush(): void {
    this.#acks.flush();
    for (let slot = 0; slot < this.#answers.length; slot++)
      if ((this.#answers[slot]?.size ?? 0) > 0) this.#answer(slot);
  }

  /**
   * Sends the run to its mailboxes on `slot`. `first` is the index of the first such mailbox in the route.
   */
  #toSlot(token: number, pending: PendingPublish, slot: number, first: number): void {
    const { session, route, text, id, ttl, bytes, start, end, lane } = this.#run;
    const mailboxes = mailboxesOf(route!);
    const from = session!.sender.text;
    const topic = id === null ? '' : text;
    const numbers: number[] = [];
    for (let i = first; i < mailboxes.length; i++)
      if (mailboxes[i].slot === slot) numbers.push(numberOf(mailboxes[i]));
    if (slot === this.#slot) {
      for (let frame = start, index = 0; frame < end; index++) {
        const next = frame + readU32(bytes, frame + OFFSET_TOTAL);
        const pendingWrite = this.#writer.beginWrite(slot, token, index);
        pendingWrite.setMessage(from, topic, ttl, bytes, frame, next);
        this.#writer.storeAndAnswer(pendingWrite, numbers);
        frame = next;
      }
      return;
    }
    const peer = this.#exchange.peers[slot];
    const urgent = lane < FIRST_BULK_LANE;
    // Each record gets its own answer.
    for (let i = 0; i < numbers.length; i += MAX_TARGETS) {
      if (i > 0) pending.slots.push(slot);
      const some = numbers.length <= MAX_TARGETS ? numbers : numbers.slice(i, i + MAX_TARGETS);
      const at = writeAssuredHeader(this.#record, token, some, from, topic, ttl);
      copyBytes(bytes, start, end, this.#record, at);
      const size = at + end - start;
      if (!peer?.send(RecordKind.assured, urgent, this.#record, 0, size)) this.#unsent.push(slot);
    }
  }

  /** Delivers the run to subscribers without a mailbox, like live messages. */
  #alsoLive(onTaken: OnTaken | null): void {
    // Live subscribers have no mailbox that could delay a message or drop a duplicate. They do get a repeated
    // last value, because its first attempt may never have arrived.
    if (this.#run.isForMailboxes && onTaken === null) return;
    const exchange = this.#exchange;
    const { route } = this.#run;
    const run = this.#asLive();
    run.stamp = exchange.now;
    run.offset = route!.kept ? this.#history.record(run, exchange.clock) : 0;
    onTaken?.(run.offset, route!, route!.watchers);
    exchange.offer(route!, run);
    exchange.forward(route!.watchers, run);
  }

  #asLive(): Run {
    const { session, topic, text, id, bytes, start, end, frames } = this.#run;
    return this.#live.open(session!.sender, bytes, start, end, frames).setTopic(text, topic, id);
  }

  #finishIfDone(token: number, pending: PendingPublish): void {
    if (pending.slots.length > 0) return;
    const { account, sink, id, idSize, topic, stored, onStored } = pending;
    const code = refusalOf(stored, pending.code);
    // A message without an account goes to a copy, or to the new home of its mailbox.
    if (code === null && account !== null) this.#exchange.counters[C.assuredAccepted]++;
    if (onStored !== null)
      onStored(
        mailboxCount(stored),
        code && publicCodeOf(code),
        this.#messageOf(code, topic),
        isDuplicate(stored),
      );
    else if (account !== null && sink !== null && account.session.sink === sink) {
      if (code === null) this.#acks.owe(account, id, idSize, stored);
      else this.#refuse(pending, code);
    }
    this.#release(token, pending);
  }

  #refuse({ sink, topic, id, idSize }: PendingPublish, code: ErrorCode): void {
    const message = this.#messageOf(code, topic);
    sink?.refuse?.({ code: publicCodeOf(code), message, topic, correlation: id.slice(0, idSize) });
  }

  /** An error text that names the full mailbox. A refusal does not say which one is full, so the text may name a few. */
  #messageOf(code: ErrorCode | null, topic: string): string | null {
    if (code === 'LIMIT_REACHED') return STORED_REFUSAL;
    if (code === 'NAME_TAKEN')
      return nameTaken(`A mailbox of ${topic} has stored another topic or payload under this message id.`)
        .message;
    if (code !== 'MAILBOX_FULL') return null;
    const mailboxes = mailboxesOf(this.#exchange.route(topic));
    const pressed = mailboxes.filter(({ pressure }) => pressure !== null);
    const names = (pressed.length > 0 ? pressed : mailboxes).map(({ notice }) => notice.name);
    if (names.length === 0 || names.length > MAX_NAMED) return null;
    return `The mailbox ${names.join(' or ')} is full. ${ERRORS[code].remedy}`;
  }

  /** Forgets a publish that has all its answers. */
  #release(token: number, pending: PendingPublish): void {
    this.#pending.delete(token);
    this.#waiting -= pending.frames;
    if (pending.account !== null) this.#acks.answered(pending.account);
    pending.slots.length = 0;
    pending.account = null;
    pending.sink = null;
    pending.onStored = null;
    if (this.#sparePending.length < MAX_SPARE) this.#sparePending.push(pending);
  }

  #answer(slot: number): void {
    const answers = this.#answers[slot];
    this.#exchange.peers[slot]?.tell(answers.bytes, RecordKind.stored, answers.size);
    answers.clear();
  }

  #nextToken(): number {
    this.#lastToken = (this.#lastToken + 1) >>> 0;
    return this.#lastToken;
  }
}

/** The error for a message, or null. A message that no mailbox has stored must never get an ack. */
function refusalOf(stored: number, code: ErrorCode | null): ErrorCode | null {
  return code === null && stored === 0 ? 'MAILBOX_FULL' : code;
}

/** A mailbox answers LIMIT_REACHED for the limit `stored`. Clients would take that for a call to slow down. */
function publicCodeOf(code: ErrorCode): ErrorCode {
  return code === 'LIMIT_REACHED' ? 'MAILBOX_FULL' : code;
}

/** Whether one record reaches all these mailboxes. Only then may messages form a run. */
function areOnOneEngine(mailboxes: readonly MailboxRef[]): boolean {
  const { slot } = mailboxes[0];
  for (let i = 1; i < mailboxes.length; i++) if (mailboxes[i].slot !== slot) return false;
  return mailboxes.length <= MAX_TARGETS;
}

function numberOf(mailbox: MailboxRef): number {
  return numberOfHandle(mailbox.notice.handle);
}

/**
 * Called once with the result of a publish: how many mailboxes hold the message, or an error code. `message`
 * is a more exact error text, if there is one. `isDuplicate`: every mailbox already knew the id.
 */
export type OnStored = (
  stored: number,
  code: ErrorCode | null,
  message: string | null,
  isDuplicate: boolean,
) => void;

/** An assured publish, or a run of them, whose mailboxes have not all answered. These objects are reused. */
class PendingPublish {
  account: Account | null = null;
  /** The connection that published. Only this connection gets the ack. */
  sink: Sink | null = null;
  /** The message id is `id[0, idSize)`. */
  readonly id = new Uint8Array(MAX_MESSAGE_ID);
  idSize = 0;
  topic = '';
  /** Null if the publisher gets an ack frame or an error frame. */
  onStored: OnStored | null = null;
  /** When it was published, on the exchange's clock. */
  since = 0;
  /** The engines that owe an answer, once for each answer. Empty while the object is unused. */
  readonly slots: number[] = [];
  /** Mailboxes that have the message, and how many knew its id: see `KNOWN`. */
  stored = 0;
  code: ErrorCode | null = null;
  /**
   * The number of messages, whose ids count up from `id`. One engine answers a whole run, message by message.
   */
  frames = 1;
  /** For a run: how many messages have no answer yet, and a flag for each. */
  left = 0;
  open: Uint8Array | null = null;

  begin(account: Account, run: AssuredRun, since: number): void {
    const { bytes, idStart, idEnd, frames } = run;
    this.account = account;
    this.sink = account.session.sink;
    this.idSize = idEnd - idStart;
    for (let i = idStart; i < idEnd; i++) this.id[i - idStart] = bytes[i];
    this.topic = run.text;
    this.since = since;
    this.stored = 0;
    this.code = null;
    this.frames = frames;
    if (frames === 1) return;
    this.left = frames;
    this.open ??= new Uint8Array(MAX_RUN);
    this.open.fill(1, 0, frames);
  }

  /** Notes an answer of `slot`. Returns false if none was expected. */
  answered(slot: number): boolean {
    const { slots } = this;
    const at = slots.indexOf(slot);
    if (at < 0) return false;
    slots[at] = slots[slots.length - 1];
    slots.pop();
    return true;
  }
}
