/**
 * Rewrites the journals of a node for another number of shards. Each mailbox goes to the shard that its name
 * hashes to.
 *
 * The records of a mailbox are copied in order, and only its number changes. So offsets, message ids,
 * attempts and consumers stay the same.
 */
import { closeSync, fdatasyncSync, mkdirSync, openSync, statSync, writeSync } from 'node:fs';
import { flushSync } from '../../../lib/flush.js';
import { crc32OfBytes } from '../../../lib/wire/checksum.js';
import { readU32, writeU32 } from '../../../lib/wire/frame.js';
import { nameOfCopy } from '../../live/control/consume-spec.js';
import type { LostBytes } from '../../live/control/damage.js';
import { MAX_MAILBOX_NUMBER } from '../../live/control/mailbox-notice.js';
import { type OlderLetter, readOlderLetters, recordsOf } from '../dead-letters/older-letters.js';
import { journalDir, lettersDir, segmentPath, segmentsIn, slotsIn } from '../journal/directory.js';
import { FlushedSizes } from '../journal/flushed-sizes.js';
import {
  BLOCK_HEADER,
  MAILBOX_RECORD,
  MAX_BLOCK,
  OFFSET_MAILBOX,
  type OnRecord,
  RecordType,
  walkSegment,
  writeMessage,
} from '../journal/records.js';
import { readInto, SEGMENT_BYTES } from '../journal/segments.js';
import { readHomeRecord } from '../mailboxes/home-record.js';
import { HomeSlots } from '../mailboxes/home-slots.js';

export interface Rewrite {
  /** The directory with the old journals, and an empty one for the new journals. */
  readonly from: string;
  readonly to: string;
  readonly shards: number;
  /** See `SegmentSettings.salvages`. */
  readonly salvages?: boolean;
}

type OnDamage = (path: string, lost: LostBytes) => void;

/** A block is written before it exceeds this size, unless a single record is larger. */
const BLOCK_BYTES = 32 * 1024;

/** Returns once the new journals are flushed. Throws errors of the file system. */
export function rewriteJournals(
  { from, to, shards, salvages = true }: Rewrite,
  onDamage: OnDamage = () => {},
): void {
  const sources = slotsIn(from).map((slot) => journalDir(from, slot));
  const targets = Array.from({ length: shards }, (_, slot) => journalDir(to, slot));
  const reader = new JournalReader(onDamage, salvages);
  for (const dir of targets) mkdirSync(lettersDir(dir), { recursive: true, mode: 0o700 });
  copyMailboxes(reader, sources, targets);
  copyOlderLetters(sources, targets, onDamage);
  flushSync(to);
}

function copyMailboxes(reader: JournalReader, sources: readonly string[], targets: readonly string[]): void {
  const slots = new HomeSlots(targets.length);
  const writers = targets.map((dir) => new JournalWriter(dir, SEGMENT_BYTES));
  const found = sources.map((dir) => namesIn(reader, dir));
  // Other nodes may remember the old numbers, so the new ones begin above them.
  let last = 0;
  for (const names of found) for (const number of names.keys()) last = Math.max(last, number);
  for (const [i, dir] of sources.entries()) {
    const destinations = new Map<number, { writer: JournalWriter; number: number }>();
    for (const [number, name] of found[i]) {
      last = (last % MAX_MAILBOX_NUMBER) + 1;
      destinations.set(number, { writer: writers[slots.ofName(name)], number: last });
    }
    reader.read(dir, (bytes, start, end) => {
      const destination = destinations.get(readU32(bytes, start + OFFSET_MAILBOX));
      if (destination === undefined) return;
      writeU32(bytes, start + OFFSET_MAILBOX, destination.number);
      destination.writer.add(bytes, start, end);
    });
  }
  for (const writer of writers) writer.close();
}

/** The names of the open mailboxes and copies in a journal, by number. */
function namesIn(reader: JournalReader, dir: string): Map<number, string> {
  const names = new Map<number, string>();
  const onRecord: OnRecord = (bytes, start, end) => {
    const type = bytes[start + 4];
    const number = readU32(bytes, start + OFFSET_MAILBOX);
    if (type === RecordType.closed) names.delete(number);
    if (type !== RecordType.mailbox || number < 1 || number > MAX_MAILBOX_NUMBER) return;
    const record = readHomeRecord(bytes.toString('utf8', start + MAILBOX_RECORD, end));
    if (record === null) return;
    names.set(number, record.copyOf === undefined ? record.name : nameOfCopy(record));
  };
  // The second pass reports damage.
  reader.read(dir, onRecord, () => {});
  return names;
}

/** Merges the letters of an older release by age. A letter keeps its number unless that would break the order. */
function copyOlderLetters(sources: readonly string[], targets: readonly string[], onDamage: OnDamage): void {
  const slots = new HomeSlots(targets.length);
  const slotByName = new Map<string, number>();
  const bySlot: OlderLetter[][] = targets.map(() => []);
  for (const letter of sources.flatMap((dir) => readOlderLetters(dir, onDamage))) {
    const { mailbox } = letter.note;
    const slot = slotByName.getOrInsertComputed(mailbox, () => slots.ofName(mailbox));
    bySlot[slot].push(letter);
  }
  const record = Buffer.allocUnsafeSlow(MAX_BLOCK);
  for (const [slot, letters] of bySlot.entries()) {
    const writer = new JournalWriter(lettersDir(targets[slot]), SEGMENT_BYTES);
    let offset = 0;
    for (const letter of letters.sort((a, b) => a.note.diedAt - b.note.diedAt)) {
      offset = Math.max(offset + 1, letter.record.offset);
      for (const kept of recordsOf(letter)) {
        writeMessage(record, 0, { ...kept, offset, idStart: 0, idEnd: 0 });
        writer.add(record, 0, readU32(record, 0));
      }
    }
    writer.close();
  }
}

/** Reads files one after another into the same buffer. */
class JournalReader {
  readonly #onDamage: OnDamage;
  readonly #salvages: boolean;
  #memory: Buffer;

  constructor(onDamage: OnDamage, salvages: boolean) {
    this.#salvages = salvages;
    this.#onDamage = onDamage;
    this.#memory = Buffer.alloc(0);
  }

  read(dir: string, onRecord: OnRecord, onDamage: OnDamage = this.#onDamage): void {
    const flushed = new FlushedSizes(dir);
    for (const number of segmentsIn(dir)) {
      const path = segmentPath(dir, number);
      const { size } = statSync(path);
      if (size > this.#memory.length) this.#memory = Buffer.allocUnsafeSlow(2 * size);
      const fd = openSync(path, 'r');
      const file = readInto(fd, this.#memory);
      closeSync(fd);
      const contents = walkSegment(
        file,
        onRecord,
        (start, stop) => file.subarray(start, stop),
        this.#salvages,
      );
      for (const lost of flushed.lossesOf(number, contents)) onDamage(path, lost);
    }
  }
}

/** Writes a new journal from its first record to its last. */
class JournalWriter {
  readonly #dir: string;
  readonly #segmentBytes: number;
  readonly #block: Buffer;
  #blockEnd: number = BLOCK_HEADER;
  #segment = 0;
  /** −1 between two files. */
  #fd = -1;
  #fileBytes = 0;

  constructor(dir: string, segmentBytes: number) {
    this.#dir = dir;
    this.#segmentBytes = segmentBytes;
    this.#block = Buffer.allocUnsafeSlow(BLOCK_HEADER + MAX_BLOCK);
  }

  add(bytes: Buffer, start: number, end: number): void {
    if (this.#blockEnd + end - start > BLOCK_BYTES) this.#writeBlock();
    this.#blockEnd += bytes.copy(this.#block, this.#blockEnd, start, end);
  }

  close(): void {
    this.#writeBlock();
    if (this.#fd >= 0) this.#closeFile();
    flushSync(this.#dir);
  }

  #writeBlock(): void {
    const block = this.#block;
    const end = this.#blockEnd;
    if (end === BLOCK_HEADER) return;
    writeU32(block, 0, end - BLOCK_HEADER);
    writeU32(block, 4, crc32OfBytes(block.subarray(BLOCK_HEADER, end)));
    if (this.#fd < 0) this.#fd = openSync(segmentPath(this.#dir, ++this.#segment), 'wx', 0o600);
    for (let at = 0; at < end;) at += writeSync(this.#fd, block, at, end - at);
    this.#blockEnd = BLOCK_HEADER;
    this.#fileBytes += end;
    if (this.#fileBytes >= this.#segmentBytes) this.#closeFile();
  }

  #closeFile(): void {
    fdatasyncSync(this.#fd);
    closeSync(this.#fd);
    this.#fd = -1;
    this.#fileBytes = 0;
  }
}
