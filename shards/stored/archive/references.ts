/**
 * Sends new rows to the copy's node without their frames, because the copy's journal still has those. Whole rows need a
 * round trip for every few dozen, so under load the archive would fall behind, and the standby would get the backlog.
 *
 * In such a row, a reference stands for each frame:
 *
 *   0 its offset in the mailbox (u64) · 8 its checksum (u32)
 *
 * The sender does not know which shard has a copy. So each shard stores the rows that it can complete, and lists them.
 */
import { OFFSET_CHECKSUM, readU32, readU64, writeU32, writeU64 } from '../../../lib/wire/frame.js';
import { atOnce, type Strides } from '../../base/queues/chores.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Frame } from '../marks/mark.js';
import type { CopyingParts } from './copying.js';
import { canAnswer } from './recall.js';
import type { Retention } from './retention.js';
import {
  decodeRows,
  encodeRows,
  type JournaledRow,
  type Row,
  recordOfBytes,
  sizeOf,
  viewOf,
} from './rows.js';
import { BATCH, type NewRow, PIECE, PIECES_AT_ONCE } from './shipping.js';

const REFERENCE = 12;

export interface ReferenceParts extends Pick<CopyingParts, 'exchange' | 'archive' | 'cluster'> {
  /** Rejects with JOURNAL_FULL if the node's archive refuses, and with MAILBOX_UNAVAILABLE if the node does not answer. */
  askToArchive(node: string, query: Query<'archive-references'>): Promise<Answer<'archive-references'>>;
  /** An intact message in this shard's copy of the mailbox, or null. */
  copiedFrame(mailbox: string, offset: number): Frame | null;
}

export class References {
  readonly #parts: ReferenceParts;
  readonly #retention: Retention;

  constructor(parts: ReferenceParts, retention: Retention) {
    this.#parts = parts;
    this.#retention = retention;
  }

  /** Resolves with the rows that must travel whole. All others are on the node's disk. Rejects like `askToArchive`. */
  async send(node: string, rows: readonly NewRow<JournaledRow>[]): Promise<readonly NewRow[]> {
    // A single piece costs less than a question to every shard.
    if (rows.reduce((sum, { row }) => sum + sizeOf(row), 0) <= PIECE) return rows;
    const nodes = await this.#parts.cluster.nodes();
    if (!nodes.some((one) => one.node === node && canAnswer(one))) return rows;
    const stored = new Set<Row>();
    const sendBatch = async (batch: Map<Row, Row>): Promise<void> => {
      const data = atOnce(encodeRows([...batch.values()]));
      const answer = await this.#parts.askToArchive(node, { op: 'archive-references', data });
      const whole = [...batch.keys()];
      for (const index of answer.stored) stored.add(whole[index]);
    };
    const batches = batchesOf(rows);
    // One generator serves all senders, so the first rejection ends the others too.
    const sendSome = async (): Promise<void> => {
      for (const batch of batches) await sendBatch(batch);
    };
    await Promise.all(Array.from({ length: PIECES_AT_ONCE }, sendSome));
    return rows.filter(({ row }) => !stored.has(row));
  }

  async answer({ op, data }: Query<'archive-references'>): Promise<Answer<'archive-references'>> {
    const { archive, exchange } = this.#parts;
    const { stored, batch } = await exchange.chores.run('archiving copied tasks', this.#complete(data));
    if (stored.length > 0) {
      if (!(await this.#retention.makeRoom(batch.length))) throw this.#retention.fullError();
      await archive.run('add', batch);
    }
    return { op, stored };
  }

  /** Encodes the rows of which this shard has every frame. `stored` are their indexes. */
  *#complete(data: Uint8Array): Strides<{ stored: number[]; batch: Uint8Array }> {
    const rows = new Map<number, Row>();
    for (const [index, row] of [...decodeRows(data)].entries()) {
      const { to } = recordOfBytes(row.record);
      const messages = this.#framesOf(to, row.messages);
      const parts = messages && this.#framesOf(to, row.parts);
      if (parts !== null) rows.set(index, { ...row, messages: messages!, parts });
    }
    return { stored: [...rows.keys()], batch: yield* encodeRows([...rows.values()]) };
  }

  #framesOf(mailbox: string, references: Uint8Array): Uint8Array[] | null {
    const frames: Uint8Array[] = [];
    for (let at = 0; at < references.length; at += REFERENCE) {
      const frame = this.#parts.copiedFrame(mailbox, readU64(references, at));
      // An outdated copy may have another message at that offset.
      if (
        frame === null ||
        readU32(frame.bytes, frame.start + OFFSET_CHECKSUM) !== readU32(references, at + 8)
      )
        return null;
      frames.push(viewOf(frame));
    }
    return frames;
  }
}

function withReferences({ record, isRead, messages, parts, offsets }: JournaledRow): Row {
  const references = Buffer.allocUnsafe(REFERENCE * offsets.length);
  for (const [i, offset] of offsets.entries()) {
    writeU64(references, REFERENCE * i, offset);
    writeU32(
      references,
      REFERENCE * i + 8,
      readU32(messages[i] ?? parts[i - messages.length], OFFSET_CHECKSUM),
    );
  }
  const partsAt = REFERENCE * messages.length;
  return {
    record,
    isRead,
    messages: [references.subarray(0, partsAt)],
    parts: [references.subarray(partsAt)],
  };
}

/** A batch maps whole rows to those with references. The latter fit into one piece, and the former end at `BATCH`. */
function* batchesOf(rows: readonly NewRow<JournaledRow>[]): Generator<Map<Row, Row>> {
  let batch = new Map<Row, Row>();
  let [wholeBytes, bytes] = [0, 0];
  for (const { row, seq } of rows) {
    const brief = withReferences(row);
    const size = sizeOf(brief);
    if (seq === 0 || size > PIECE) continue;
    if (wholeBytes >= BATCH || bytes + size > PIECE) {
      yield batch;
      batch = new Map();
      [wholeBytes, bytes] = [0, 0];
    }
    batch.set(row, brief);
    wholeBytes += sizeOf(row);
    bytes += size;
  }
  if (batch.size > 0) yield batch;
}
