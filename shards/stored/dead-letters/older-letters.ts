/**
 * Releases up to 0.4.0 kept the dead letters of a slot in a journal of their own. A start reads it, and deletes it once
 * its letters are in a letter box.
 *
 * Each letter is a `message` record whose offset is the letter's number. In place of the frame the record holds:
 *
 *   0 size of the note (u32) · 4 the note, as JSON · the frame as its publisher sent it
 *
 * Each part of a large payload is a `message` record with the same offset, and its position from 1 on in place of the
 * mailbox. A `mailbox` record holds a clock change, which shifts the times of all earlier letters.
 */
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { flushSync } from '../../../lib/flush.js';
import { readU32, writeU32 } from '../../../lib/wire/frame.js';
import { readClockChange } from '../../base/runtime/wall-clock.js';
import { type LetterNote, letterNote } from '../../live/control/queries/letters.js';
import { lettersDir, segmentPath, segmentsIn } from '../journal/directory.js';
import { type JournalVisitor, type ReadMessage, readSegment } from '../journal/records.js';
import type { SegmentSettings } from '../journal/segments.js';
import { isAssured } from './dead-letter.js';
import type { Contents } from './sheets.js';

export interface OlderLetter {
  readonly record: ReadMessage;
  /** `partsChecksum` is the CRC-32 of a payload in parts. */
  note: LetterNote & { readonly partsChecksum?: number };
  readonly frame: Uint8Array;
  /** By position, from 0 on. */
  parts: readonly ReadMessage[];
}

/** The letters in the directory of a slot, oldest first. */
export function readOlderLetters(slotDir: string, onDamage: SegmentSettings['onDamage']): OlderLetter[] {
  const letters = new Map<number, OlderLetter>();
  const parts = new Map<number, Map<number, ReadMessage>>();
  const visitor: JournalVisitor = {
    onMessage: (record) => {
      const { mailbox: position, offset, bytes, start, end } = record;
      if (position > 0) {
        parts.getOrInsert(offset, new Map()).set(position, record);
        return;
      }
      const frameStart = start + 4 + readU32(bytes, start);
      const note = readLetterNote(Buffer.from(bytes.subarray(start + 4, frameStart)).toString());
      if (note !== null)
        letters.set(offset, { record, note, frame: bytes.subarray(frameStart, end), parts: [] });
    },
    onGone: (_mailbox, first, count) => {
      for (let number = first; number < first + count; number++) {
        letters.delete(number);
        parts.delete(number);
      }
    },
    onMailbox: (_mailbox, text) => {
      const change = readClockChange(text);
      if (change === null) return;
      for (const letter of letters.values())
        if (letter.note.diedAt <= change.before)
          letter.note = { ...letter.note, diedAt: letter.note.diedAt + change.by };
    },
    onFailed: () => {},
    onLives: () => {},
    onTaken: () => {},
    onClosed: () => {},
  };
  const dir = lettersDir(slotDir);
  for (const path of segmentsIn(dir).map((number) => segmentPath(dir, number))) {
    const file = readFileSync(path);
    const { damaged } = readSegment(file, visitor, file);
    if (damaged > 0) onDamage?.(path, { kind: 'unreadable', bytes: damaged });
  }
  for (const [number, letter] of letters)
    letter.parts = [...(parts.get(number)?.values() ?? [])].sort((a, b) => a.mailbox - b.mailbox);
  return [...letters.values()].sort((a, b) => a.record.offset - b.record.offset);
}

/** Returns null for an invalid note. Disk damage can change any byte, even in the name of a field. */
export function readLetterNote(text: string): LetterNote | null {
  try {
    const note: unknown = JSON.parse(text);
    return letterNote(note) ? (note as LetterNote) : null;
  } catch {
    return null;
  }
}

/** A payload with a lost or damaged part is left out. */
export function contentsOf({
  record,
  note: { partsChecksum, ...note },
  frame,
  parts,
}: OlderLetter): Contents {
  const { from, topic, lane, storedAt } = record;
  const joined = Buffer.concat(parts.map(({ bytes, start, end }) => bytes.subarray(start, end)));
  const payload = parts.length > 0 && crc32(joined) === partsChecksum ? joined : null;
  return { from, topic, lane, storedAt, note, frame, payload, isConfirmed: isAssured(frame) };
}

/** The records of a letter, for a journal of that older form. */
export function recordsOf({ record, note, frame, parts }: OlderLetter): ReadMessage[] {
  const bytes = Buffer.concat([Buffer.from(`    ${JSON.stringify(note)}`), frame]);
  writeU32(bytes, 0, bytes.length - frame.length - 4);
  return [...parts, { ...record, bytes, start: 0, end: bytes.length }];
}

/** Call this when the slot's journal has all the letters. Rejects with the errors of the file system. */
export async function deleteOlderLetters({ dir: slotDir, inventory }: SegmentSettings): Promise<void> {
  const dir = lettersDir(slotDir);
  const numbers = segmentsIn(dir);
  if (numbers.length === 0) return;
  // Without `fsync: always`, the journal may not be on the disk yet.
  for (const number of segmentsIn(slotDir)) flushSync(segmentPath(slotDir, number));
  flushSync(slotDir);
  if (inventory !== undefined) await inventory.remove(dir, numbers.at(-1)!);
  for (const path of [...numbers.map((number) => segmentPath(dir, number)), join(dir, 'reserve')])
    rmSync(path, { force: true });
  flushSync(dir);
}
