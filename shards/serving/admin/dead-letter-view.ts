/** The ids, summaries and details under which users see dead letters. */
import type { Attempt, LetterDetail, LetterSummary } from '../../../lib/dead-letter.js';
import { FlowbusError } from '../../../lib/errors.js';
import { decodeTopic } from '../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { Extensions } from '../../../lib/wire/extensions.js';
import { Encoding, Flag, HEADER_SIZE, LANES, OFFSET_TOPIC_LENGTH } from '../../../lib/wire/frame.js';
import { dataOf } from '../../../lib/wire/json.js';
import { type StandIn, standInOf } from '../../../lib/wire/stand-in.js';
import { textOrHex } from '../../../lib/wire/text.js';
import type { LetterLocation, LetterNote, PackedLetter } from '../../live/control/queries/letters.js';
import { type DeadLetter, withoutStack } from '../../stored/dead-letters/dead-letter.js';
import { contentOf } from '../../stored/payloads/json-content.js';

/** A list cuts each reason to this many UTF-16 units. */
const MAX_LISTED_REASON = 200;

export function notFound(id: string): FlowbusError {
  return new FlowbusError(
    'NOT_FOUND',
    `There is no dead letter ${id}. It was replayed, purged or dropped, never existed, or is outside your admin right.`,
  );
}

/**
 * The order of letters in a list. If a node's clock is off, its letters sort too early or too late. The order
 * is still total, so paging skips nothing.
 */
export function newestFirst(a: LetterLocation, b: LetterLocation): number {
  if (a.number !== b.number) return b.number - a.number;
  if (a.node !== b.node) return a.node > b.node ? -1 : 1;
  return b.slot - a.slot;
}

export function summaryOf(id: string, letter: DeadLetter): LetterSummary {
  const { from, storedAt, note, frame } = letter.read();
  const size = standInOf(frame, 0, frame.length)?.size ?? frame.length;
  const summary = summarise(id, letter.topic, from, storedAt, note, size);
  return { ...summary, reason: listedReason(note.attempts) };
}

/** The reason of the last nack, as a list shows it. */
export function listedReason(attempts: readonly Attempt[]): string {
  return lastNackIn(attempts)[0].slice(0, MAX_LISTED_REASON);
}

/** `address`: where the parts of a large letter can be read. */
export function detailOf(id: string, letter: PackedLetter, address?: string): LetterDetail {
  const { from, storedAt, lane, note, frame: b } = letter;
  const at = HEADER_SIZE;
  const topic = letter.topic || (decodeTopic(b, at, at + b[OFFSET_TOPIC_LENGTH]) ?? '');
  const [, ...stack] = lastNackIn(note.attempts);
  const standIn = standInOf(b, 0, b.length);
  const known = {
    ...summarise(id, topic, from, storedAt, note, standIn?.size ?? b.length),
    priority: LANES[lane],
    ...(stack.length > 0 && { stack: stack.join('\n') }),
    attempts: note.attempts.map(withoutStack),
    lives: note.lives,
  };
  const reader = new BatchReader();
  reader.open(b, 0, b.length, b.length);
  // A damaged message may not parse as a frame. Show its raw bytes.
  if (reader.next() !== Found.frame)
    return { ...known, headers: {}, messageId: null, key: null, ...dataOf(Encoding.bytes, b, 0, b.length) };
  const extensions = new Extensions();
  if ((reader.flags & Flag.extensions) !== 0) extensions.read(b, reader.extensionsStart, reader.payloadStart);
  return {
    ...known,
    headers: extensions.headers ?? {},
    messageId: extensions.messageId && textOrHex(extensions.messageId),
    key: extensions.key,
    ...dataOf(reader.encoding, b, reader.payloadStart, reader.end),
    ...(standIn !== null && realContentOf(standIn, address)),
  };
}

/** The address in the stand-in names the pool of its sender, which has long dropped the payload. */
function realContentOf(standIn: StandIn, address: string | undefined): Partial<LetterDetail> {
  if (standIn.address === undefined) return contentOf(standIn, undefined);
  return address === undefined ? { error: 'PAYLOAD_GONE' } : contentOf({ ...standIn, address }, undefined);
}

/** The reason of the last nack, followed by the lines of its stack. */
function lastNackIn(attempts: readonly Attempt[]): string[] {
  return (attempts.findLast(({ outcome }) => outcome === 'nack')?.reason ?? '').split('\n');
}

function summarise(
  id: string,
  topic: string,
  from: string,
  storedAt: number,
  note: LetterNote,
  size: number,
): LetterSummary {
  const { kind, cause, mailbox, diedAt, failures } = note;
  const [reason] = lastNackIn(note.attempts);
  return { id, kind, cause, mailbox, topic, from, storedAt, diedAt, failures, reason, size };
}
