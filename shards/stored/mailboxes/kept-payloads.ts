/**
 * The large payloads of one mailbox, as an index of its messages. Each part is a kept message, so parts are
 * journaled, copied and moved like all messages. They stay while a stand-in in the mailbox names them.
 */

import { HEADER_SIZE, OFFSET_TOPIC_LENGTH } from '../../../lib/wire/frame.js';
import { type InParts, infoOf, secretOf } from '../../../lib/wire/stand-in.js';
import { ownerOf } from '../../../lib/wire/task.js';
import type { Part } from '../../live/control/queries/payloads.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { type Frame, readMark } from '../marks/mark.js';
import { dataOfPart, placeOfPart } from './part-frames.js';

/** Parts wait this long for their stand-in (ms). */
const UNCLAIMED_TIME = 60_000;

interface Kept {
  readonly secret: string;
  /** By their offsets in the payload. */
  readonly parts: Map<number, MailboxEntry>;
  /** The number of messages that name it. A failed task has two for a moment. */
  claims: number;
  /** From the first of these messages. */
  claim: Omit<Part, 'data'> | null;
  /** Until the first claim, this counts the parts towards their sender's limit `stored`. */
  reservation: Reservation | null;
  /** Somebody has read its last byte. */
  isFetched: boolean;
  onFetched: (() => void) | null;
}

interface Reservation {
  readonly from: string;
  release(): void;
}

/** The mailbox as its payloads see it. */
interface PartsHome {
  /** All messages of an outranked home move to another, each by itself. */
  readonly role: { readonly isOutranked: boolean };
  readonly dormant: { loadTied(tie: 'payload', secret: string): void } | null;
  remove(entry: MailboxEntry): void;
}

export class KeptPayloads {
  readonly #home: PartsHome;
  /** The limits of the mailbox bound all maps. */
  readonly #bySecret = new Map<string, Kept>();
  /** By their offsets in the mailbox. */
  readonly #ofParts = new Map<number, { readonly kept: Kept; readonly at: number }>();
  readonly #ofStandIns = new Map<number, Kept>();
  /** The payloads that no message names, each with the time of its latest part (monotonic ms). */
  readonly #unclaimed = new Map<Kept, number>();

  constructor(home: PartsHome) {
    this.#home = home;
  }

  get hasUnclaimed(): boolean {
    return this.#unclaimed.size > 0;
  }

  /** A part has entered the mailbox. Two homes that merge may both have it. */
  addPart(entry: MailboxEntry): void {
    const { secret, at } = placeOfPart(entry);
    const kept = this.#keptOf(secret);
    if (kept.claims === 0) this.#unclaimed.set(kept, performance.now());
    if (kept.parts.has(at)) this.#home.remove(entry);
    else {
      kept.parts.set(at, entry);
      this.#ofParts.set(entry.offset, { kept, at });
    }
  }

  /** The parts stay until this message leaves. After a restart or a move, they may come later than it. */
  claim(entry: MailboxEntry, standIn: InParts): void {
    if (this.#ofStandIns.has(entry.offset)) return;
    const kept = this.#keptOf(secretOf(standIn.address));
    this.#ofStandIns.set(entry.offset, kept);
    this.#unclaimed.delete(kept);
    setReservation(kept, null);
    kept.claims++;
    kept.claim ??= claimOf(entry, standIn);
  }

  /** Releases the reservation when a message claims the parts, or when they leave. */
  takeOver({ address }: InParts, reservation: Reservation): void {
    const kept = this.#find(secretOf(address));
    if (kept?.claims === 0) setReservation(kept, reservation);
    else reservation.release();
  }

  isReserved({ address }: InParts, from: string): boolean {
    return this.#find(secretOf(address))?.reservation?.from === from;
  }

  /** Any message has left the mailbox. */
  left({ offset }: MailboxEntry): void {
    const part = this.#ofParts.get(offset);
    if (this.#ofParts.delete(offset)) part!.kept.parts.delete(part!.at);
    if (part?.kept.parts.size === 0) setReservation(part.kept, null);
    const kept = this.#ofStandIns.get(offset);
    if (!this.#ofStandIns.delete(offset) || --kept!.claims > 0) return;
    if (this.#home.role.isOutranked) this.#unclaimed.set(kept!, performance.now());
    else this.#drop(kept!);
  }

  /** Removes the parts of a stand-in that will not be stored, unless another message names them. */
  discard({ address }: InParts): void {
    const kept = this.#find(secretOf(address));
    if (kept?.claims === 0) this.#drop(kept);
  }

  /** Call this periodically. `isMoving`: another home may still send the stand-ins. */
  check(isMoving: boolean): void {
    const now = performance.now();
    for (const [kept, since] of this.#unclaimed) {
      if (isMoving) this.#unclaimed.set(kept, now);
      else if (now - since > UNCLAIMED_TIME) this.#drop(kept);
    }
  }

  /** The mailbox is being purged, and its parts leave without a call of `left`. */
  releaseAll(): void {
    for (const kept of this.#unclaimed.keys()) setReservation(kept, null);
  }

  /** Whether all parts are here. */
  has({ address, length }: InParts): boolean {
    const parts = this.#find(secretOf(address))?.parts;
    let at = 0;
    for (let part = parts?.get(0); part !== undefined; part = parts!.get(at)) at += dataOfPart(part).length;
    return at === length;
  }

  /** Null unless a message names the payload, and the mailbox has these bytes. Use the bytes in this cycle. */
  read(secret: string, offset: number, length: number): Part | null {
    const kept = this.#find(secret);
    if (kept?.claim == null) return null;
    const data = bytesIn(kept, offset, Math.min(offset + length, kept.claim.info.length));
    if (data !== null && !kept.isFetched && offset + length >= kept.claim.info.length) {
      kept.isFetched = true;
      kept.onFetched?.();
    }
    return data && { ...kept.claim, data };
  }

  /** The parts that `read` needs for these bytes. */
  partsAt(secret: string, offset: number, length: number): MailboxEntry[] {
    const needed: MailboxEntry[] = [];
    this.#find(secret)?.parts.forEach((part, at) => {
      if (at === 0 || (at < offset + length && at + part.size > offset)) needed.push(part);
    });
    return needed;
  }

  /** Calls back when the last byte of a message's payload is read. False if it has none in parts, or that has happened. */
  awaitFetch({ offset }: MailboxEntry, onFetched: () => void): boolean {
    const kept = this.#ofStandIns.get(offset);
    if (kept === undefined || kept.isFetched) return false;
    kept.onFetched = onFetched;
    return true;
  }

  /** The whole payload that a message stands for, as it travels. Null if it has none in parts, or lacks some. */
  bytesOf({ offset }: MailboxEntry): Uint8Array | null {
    const kept = this.#ofStandIns.get(offset);
    return kept === undefined ? null : bytesIn(kept, 0, kept.claim!.info.length);
  }

  partsOf({ offset }: MailboxEntry): MailboxEntry[] {
    return [...(this.#ofStandIns.get(offset)?.parts.values() ?? [])];
  }

  #find(secret: string): Kept | undefined {
    this.#home.dormant?.loadTied('payload', secret);
    return this.#bySecret.get(secret);
  }

  #keptOf(secret: string): Kept {
    const kept = this.#find(secret) ?? {
      secret,
      parts: new Map(),
      claims: 0,
      claim: null,
      reservation: null,
      isFetched: false,
      onFetched: null,
    };
    this.#bySecret.set(secret, kept);
    return kept;
  }

  #drop(kept: Kept): void {
    setReservation(kept, null);
    this.#bySecret.delete(kept.secret);
    this.#unclaimed.delete(kept);
    for (const part of kept.parts.values()) this.#home.remove(part);
  }
}

function setReservation(kept: Kept, reservation: Reservation | null): void {
  kept.reservation?.release();
  kept.reservation = reservation;
}

/** All parts but the last have one size. A reader on another node may ask in other sizes. */
function bytesIn({ parts }: Kept, from: number, to: number): Uint8Array | null {
  const first = parts.get(0);
  if (first === undefined || from >= to) return null;
  const size = dataOfPart(first).length;
  const pieces: Uint8Array[] = [];
  for (let at = from - (from % size); at < to; at += size) {
    const part = parts.get(at);
    if (part === undefined) return null;
    pieces.push(dataOfPart(part).subarray(Math.max(0, from - at), to - at));
  }
  return pieces.length === 1 ? pieces[0] : Buffer.concat(pieces);
}

/** A subtask belongs to whichever agent works on its parent, so no name or topic covers its readers. */
export function claimOf(
  { from, topic, bytes, start, end }: Frame & Pick<MailboxEntry, 'from' | 'topic'>,
  standIn: InParts,
): Omit<Part, 'data'> {
  const task = readMark({ bytes, start, end })?.task;
  const at = start + HEADER_SIZE;
  const text = topic || Buffer.from(bytes.subarray(at, at + bytes[start + OFFSET_TOPIC_LENGTH])).toString();
  return {
    info: infoOf(standIn),
    readers: { topic: task?.depth ? null : text, owner: task ? ownerOf(task) : from },
  };
}
