/** Tells a damaged row from an intact one. SQLite has no checksums, but the record and each frame have their own. */
import { checksumHolds, Seeds } from '../../../lib/wire/checksum.js';
import { HEADER_SIZE, OFFSET_TOPIC_LENGTH } from '../../../lib/wire/frame.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { MarkForm } from '../../../lib/wire/task-mark.js';
import { readUtf8 } from '../../../lib/wire/text.js';
import { type Frame, formOf, type Head, type Mark, readMark, withRecord } from '../marks/mark.js';
import { senderOf } from '../marks/mark-writer.js';
import { type Database, damage } from './database.js';
import { contentOf, partsOf } from './lookups.js';
import { framesIn, headOfRow, type Row, recordOfBytes, storedSizeOf } from './rows.js';

const seeds = new Seeds();

/** The mark of one message of a row, or null if the message is damaged. `whole` comes from `headOfRow`. */
export function intactMark(record: TaskRecord, whole: Head, frame: Frame): Mark | null {
  const { bytes, start, end } = frame;
  try {
    const stored = readMark(frame, record.to);
    const mark = stored && formOf(frame) === MarkForm.brief ? withRecord(stored, whole) : stored;
    if (mark === null) return null;
    const topicAt = start + HEADER_SIZE;
    const topic = readUtf8(bytes, topicAt, topicAt + bytes[start + OFFSET_TOPIC_LENGTH]);
    return checksumHolds(bytes, start, end - start, seeds.of(senderOf(mark), topic)) ? mark : null;
  } catch {
    // A mark must be read before its checksum can be computed, and a damaged one may throw anything.
    return null;
  }
}

export function areIntactMessages(record: TaskRecord, messages: Uint8Array): boolean {
  let checked = 0;
  try {
    const whole = headOfRow(record, messages);
    for (const frame of framesIn(messages)) {
      if (intactMark(record, whole, frame) === null) return false;
      checked = frame.end;
    }
  } catch {
    return false;
  }
  return checked === messages.length;
}

/** Null if the row is gone. Throws if it is damaged. It reads whole payloads, so call it only in the archive's thread. */
export function intactRow(db: Database, seq: number): Row<Uint8Array> | null {
  const [size] = db.get<[number]>('SELECT CAST(size AS INT) FROM tasks WHERE seq = ?', [seq]) ?? [];
  if (size === undefined) return null;
  const content = contentOf(db, seq);
  const row = content && { ...content, parts: Buffer.concat(partsOf(db, seq)) };
  // A row with a damaged part is too small, because `partsOf` leaves that out. A row of 0.2.0 may be larger than `size`.
  if (row && storedSizeOf(row) >= size && areIntactMessages(recordOfBytes(row.record), row.messages))
    return row;
  throw damage('a task is damaged');
}
