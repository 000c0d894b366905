/**
 * Carries deliveries from mailboxes to sessions on any engine of the node. It also carries the replies: acks,
 * nacks, and deliveries that the session had no room for.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { MAX_PREFETCH } from '../../../lib/wire/control.js';
import {
  ACK_SIZE,
  ALL_OFFSETS,
  AT_WORK,
  isRepeated,
  NACK_HEADER,
  NOT_BEGUN,
  nackReason,
  writeAck,
} from '../../../lib/wire/delivery.js';
import {
  copyOf,
  FIRST_BULK_LANE,
  HEADER_SIZE,
  OFFSET_TOTAL,
  readU32,
  readU64,
  writeU32,
} from '../../../lib/wire/frame.js';
import { RecordKind } from '../../base/links/links.js';
import { numberOfHandle, slotOfHandle } from '../../live/control/mailbox-notice.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Session } from '../../live/routing/session.js';
import { GIVE_BACK_SIZE, ROUND_SIZE, SESSION_PREFIX, writeGiveBack } from './mailbox-records.js';
import type { Mailboxes } from './mailboxes.js';

/** The most messages in one ack frame. Each costs a lookup. */
const MAX_ACKED = 16 * MAX_PREFETCH;
const RECORD_ROOM = 128 * 1024;
/** Bytes of acks in one record to another engine. */
const ACKS_ROOM = 1024 * ACK_SIZE;
/** The round of a delivery that was shed from a backlog. No later delivery needs to be returned with it. */
const NO_ROUND = 0xffff_ffff;

export class Delivery {
  readonly #exchange: Exchange;
  readonly #mailboxes: Mailboxes;
  readonly #sessionOf: (number: number) => Session | null;
  readonly #slot: number;
  readonly #record = new Uint8Array(RECORD_ROOM);
  readonly #returned = new Uint8Array(GIVE_BACK_SIZE);
  readonly #acks = new Uint8Array(ACKS_ROOM);

  constructor(exchange: Exchange, mailboxes: Mailboxes, sessionOf: (number: number) => Session | null) {
    this.#exchange = exchange;
    this.#mailboxes = mailboxes;
    this.#sessionOf = sessionOf;
    this.#slot = exchange.settings.slot;
  }

  /**
   * Sends deliver frames of one lane to a session on any engine. Returns false if its backlog or the link is
   * full. Frames for an ended session are dropped, and redelivered when the mailbox learns of the end.
   */
  deliver(number: number, lane: number, src: Uint8Array, start: number, end: number, round: number): boolean {
    const engine = this.#exchange.whereabouts.engineOf(number);
    if (engine === this.#slot) {
      const session = this.#sessionOf(number);
      return session === null || handTo(session, lane, src, start, end);
    }
    const size = this.#writeRecord(number, src, start, end);
    writeU32(this.#record, size, round);
    const peer = this.#exchange.peers[engine];
    return (
      peer?.send(RecordKind.deliver, lane < FIRST_BULK_LANE, this.#record, 0, size + ROUND_SIZE) ?? false
    );
  }

  /** Handles a record that `deliver` wrote on another engine. */
  delivered(src: Uint8Array, start: number, end: number, lane: number): void {
    const session = this.#sessionOf(readU32(src, start));
    if (session === null) return;
    const frames = start + SESSION_PREFIX;
    const framesEnd = end - ROUND_SIZE;
    const tag = readU32(src, frames + HEADER_SIZE);
    const round = readU32(src, framesEnd);
    // After a refusal, return the rest of that round too. Otherwise a small message could overtake a large
    // one.
    const refused = session.jobs.refused?.get(tag) ?? -1;
    if (round > refused && handTo(session, lane, src, frames, framesEnd)) return;
    session.jobs.refused ??= new Map();
    session.jobs.refused.set(tag, Math.max(round, refused));
    for (let o = frames; o < framesEnd; o += readU32(src, o + OFFSET_TOTAL))
      this.giveBack(session.sender.number, src, o, round);
  }

  /**
   * Returns the deliver frame at `src[start…]` to its mailbox, because it cannot reach its session. `round`
   * is the round that it came with.
   */
  giveBack(session: number, src: Uint8Array, start: number, round = NO_ROUND): void {
    const at = start + HEADER_SIZE;
    const handle = handleOfTag(this.#sessionOf(session), readU32(src, at));
    const slot = slotOfHandle(handle);
    const offset = readU64(src, at + 4);
    const repeated = isRepeated(src, at);
    if (slot === this.#slot) {
      this.#mailboxes.giveBack(session, numberOfHandle(handle), offset, repeated, round);
      return;
    }
    writeGiveBack(this.#returned, session, handle, offset, repeated, round);
    this.#exchange.peers[slot]?.send(RecordKind.giveBack, true, this.#returned, 0, GIVE_BACK_SIZE);
  }

  /** Handles a record that `writeGiveBack` wrote on another engine. */
  returned(src: Uint8Array, start: number): void {
    const mailbox = numberOfHandle(readU32(src, start + 4));
    const repeated = src[start + 16] === 1;
    this.#mailboxes.giveBack(
      readU32(src, start),
      mailbox,
      readU64(src, start + 8),
      repeated,
      readU32(src, start + 17),
    );
  }

  acked(src: Uint8Array, start: number, end: number): void {
    const session = readU32(src, start);
    for (let at = start + SESSION_PREFIX; at + ACK_SIZE <= end; at += ACK_SIZE)
      this.#mailboxes.ack(
        session,
        numberOfHandle(readU32(src, at)),
        readU64(src, at + 4),
        readU32(src, at + 12),
      );
  }

  nacked(src: Uint8Array, start: number, end: number): void {
    this.#nack(readU32(src, start), src, start + SESSION_PREFIX, end);
  }

  /** Passes each run of offsets in an ack frame to its mailbox. Throws BAD_CONTROL. */
  ack(session: Session, src: Uint8Array, start: number, end: number): void {
    if (end === start || (end - start) % ACK_SIZE !== 0)
      throw new FlowbusError('BAD_CONTROL', `An ack has ${ACK_SIZE} bytes for each run of offsets.`);
    let named = 0;
    for (let at = start; at < end; at += ACK_SIZE) named += Math.min(MAX_PREFETCH, readU32(src, at + 12));
    if (named > MAX_ACKED)
      throw new FlowbusError('BAD_CONTROL', `An ack may cover at most ${MAX_ACKED} messages.`);
    const { number } = session.sender;
    const acks = this.#acks;
    for (let at = start; at < end;) {
      const slot = slotOfHandle(handleOfTag(session, readU32(src, at)));
      let size = 0;
      for (; at < end && size < acks.length; at += ACK_SIZE) {
        const handle = handleOfTag(session, readU32(src, at));
        if (slotOfHandle(handle) !== slot) break;
        const offset = readU64(src, at + 4);
        const count = readU32(src, at + 12);
        if (count === AT_WORK) session.jobs.lastJobAt = this.#exchange.now;
        else if (count !== NOT_BEGUN) session.tally.finished += Math.min(count, MAX_PREFETCH);
        this.#ackOutranked(number, handle, offset, count);
        if (slot === this.#slot) this.#mailboxes.ack(number, numberOfHandle(handle), offset, count);
        else {
          writeAck(acks, size, handle, offset, count);
          size += ACK_SIZE;
        }
      }
      if (size > 0) this.#send(slot, RecordKind.acks, number, acks, size);
    }
  }

  /** Repeats an ack for the homes that the one with `handle` outranks. There are rarely any. */
  #ackOutranked(session: number, handle: number, offset: number, count: number): void {
    const { relocation } = this.#mailboxes;
    for (
      let other = relocation.nextLowerHome(handle);
      other !== null;
      other = relocation.nextLowerHome(other)
    ) {
      const slot = slotOfHandle(other);
      if (slot === this.#slot) this.#mailboxes.ack(session, numberOfHandle(other), offset, count);
      else {
        const ack = new Uint8Array(ACK_SIZE);
        writeAck(ack, 0, other, offset, count);
        this.#send(slot, RecordKind.acks, session, ack, ACK_SIZE);
      }
    }
  }

  /**
   * Renews all leases of a session whose connection the broker is not reading. Its acks may be waiting there.
   */
  renewAll(session: Session): void {
    const ack = new Uint8Array(ACK_SIZE);
    for (const tag of session.jobs.consumes?.keys() ?? []) {
      writeAck(ack, 0, tag, ALL_OFFSETS, AT_WORK);
      this.ack(session, ack, 0, ACK_SIZE);
    }
  }

  /** Throws BAD_CONTROL. */
  nack(session: Session, src: Uint8Array, start: number, end: number): void {
    if (end - start < NACK_HEADER)
      throw new FlowbusError('BAD_CONTROL', `A nack has ${NACK_HEADER} bytes and a reason.`);
    const { number } = session.sender;
    const nack = copyOf(src, start, end);
    let handle: number | null = handleOfTag(session, readU32(src, start));
    for (; handle !== null; handle = this.#mailboxes.relocation.nextLowerHome(handle)) {
      const slot = slotOfHandle(handle);
      writeU32(nack, 0, handle);
      if (slot === this.#slot) this.#nack(number, nack, 0, nack.length);
      else this.#send(slot, RecordKind.nack, number, nack, nack.length);
    }
  }

  /** `src[start, end)` is the payload of a nack frame. */
  #nack(session: number, src: Uint8Array, start: number, end: number): void {
    const mailbox = numberOfHandle(readU32(src, start));
    const retry = readU32(src, start + 12);
    this.#mailboxes.nack(session, mailbox, readU64(src, start + 4), nackReason(src, start, end), retry);
  }

  /** Sends acks or a nack. If the link is full they are lost, and the lease ends as usual. */
  #send(slot: number, kind: RecordKind, session: number, payload: Uint8Array, length: number): void {
    const size = this.#writeRecord(session, payload, 0, length);
    this.#exchange.peers[slot]?.send(kind, true, this.#record, 0, size);
  }

  /** Writes the sender number of a session and `src[start, end)` into `#record`, and returns the size. */
  #writeRecord(session: number, src: Uint8Array, start: number, end: number): number {
    writeU32(this.#record, 0, session);
    this.#record.set(src.subarray(start, end), SESSION_PREFIX);
    return SESSION_PREFIX + end - start;
  }
}

/**
 * A silent agent gets no more messages. Its process may be blocked, and the leases would end before it reads
 * them.
 */
function handTo(session: Session, lane: number, src: Uint8Array, start: number, end: number): boolean {
  // A draining agent is listed as suspect, too. After a reconnect it must get its own jobs again to ack
  // them.
  const isSilent = session.sink !== null && session.agent.state === 'suspect' && !session.isDraining;
  return !isSilent && session.deliver(lane, src, start, end, 0);
}

/** The current handle of the mailbox with this consumer tag. */
function handleOfTag(session: Session | null, tag: number): number {
  return session?.jobs.consumes?.get(tag)?.handle ?? tag;
}
