/** Gives an archived task the form that a node before 0.3.0 can read: its record and all its marks are whole JSON. */
import { MarkForm } from '../../lib/wire/task-mark.js';
import { utf8 } from '../../lib/wire/text.js';
import { MarkWriter } from '../marks/mark-writer.js';
import { framesIn, headOfRow, type Row, recordOfBytes, viewOf } from './rows.js';

const writer = new MarkWriter();

export function rowAsJson(row: Omit<Row<Uint8Array>, 'parts'>): Omit<Row, 'parts'> {
  const record = recordOfBytes(row.record);
  const head = headOfRow(record, row.messages);
  const messages = Array.from(
    framesIn(row.messages),
    (frame) => writer.rewriteWhole(frame, MarkForm.json, record.to, () => head)?.slice() ?? viewOf(frame),
  );
  return { record: utf8(JSON.stringify(record)), isRead: row.isRead, messages };
}
