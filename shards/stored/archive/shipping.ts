/** Carries archived tasks to another node: in batches of rows, each cut into pieces that travel as queries. */

import type { Chores } from '../../base/queues/chores.js';
import type { Answer, Query } from '../../live/control/query.js';
import { unavailable } from '../mailboxes/errors.js';
import type { Archive } from './archive.js';
import { type ArchivedMailbox, idOfArchive } from './lookups.js';
import { usageCompleteSince } from './removed-usage.js';
import type { Retention } from './retention.js';
import { encodeRows, type Row, sizeOf } from './rows.js';

export type Shipment = Query<'archive-offer' | 'archive-piece'>;

/** Rejects with JOURNAL_FULL if the node's archive refuses, and with MAILBOX_UNAVAILABLE if the node does not answer. */
export type AskNode = (node: string, query: Shipment) => Promise<Answer<'archive-wanted'> | { op: 'passed' }>;

/** A row that is still in memory, with its `seq` in the archive. That is 0 if its task was deleted meanwhile. */
export interface NewRow<Of extends Row = Row> {
  readonly row: Of;
  readonly seq: number;
}

/** The receiver's archive may be much smaller than the sender's. */
export const BATCH = 1024 * 1024;
/** A piece fits into one frame. Messages to that node wait behind the pieces in flight. */
export const PIECE = 60 * 1024;
export const PIECES_AT_ONCE = 4;
/** A new batch is refused while the incomplete ones have this many bytes. */
const MAX_ARRIVING = 64 * 1024 * 1024;
/** An incomplete batch is dropped this long after its latest piece (ms). */
const PIECE_WAIT = 15_000;

export class Shipping {
  readonly #archive: Archive;
  readonly #retention: Retention;
  readonly #ask: AskNode;
  readonly #arriving = new Map<string, { readonly bytes: Buffer; filled: number; heardAt: number }>();

  constructor(archive: Archive, retention: Retention, ask: AskNode) {
    this.#archive = archive;
    this.#retention = retention;
    this.#ask = ask;
  }

  /**
   * Resolves when the node has these rows on its disk. Rejects like `AskNode`. Many tasks take this way, so their rows
   * are neither read back from the archive nor compressed.
   */
  async sendNew(node: string, rows: readonly NewRow[], chores: Pick<Chores, 'run'>): Promise<void> {
    for (const batch of batchesOf(rows)) {
      const bytes = await chores.run('copying archived tasks', encodeRows(batch));
      await this.#sendBatch(node, bytes, { size: bytes.length, isPlain: true });
    }
  }

  /** Like `sendNew`, for rows that are only in the archive. */
  async send(node: string, seqs: readonly number[]): Promise<void> {
    for (let sent = 0; sent < seqs.length;) {
      const { compressed, count, size } = await this.#archive.run('export', seqs.slice(sent), BATCH);
      await this.#sendBatch(node, compressed, { size });
      sent += count;
    }
  }

  async #sendBatch(
    node: string,
    bytes: Uint8Array,
    form: Pick<Query<'archive-piece'>, 'size' | 'isPlain'>,
  ): Promise<void> {
    const { length } = bytes;
    const batch = Math.random().toString(36);
    for (let at = 0; at < length;) {
      const pieces: Query<'archive-piece'>[] = [];
      for (; at < length && pieces.length < PIECES_AT_ONCE; at += PIECE)
        pieces.push({
          op: 'archive-piece',
          batch,
          ...form,
          length,
          at,
          data: bytes.subarray(at, at + PIECE),
        });
      await Promise.all(pieces.map((piece) => this.#ask(node, piece)));
    }
  }

  /**
   * Offers the rows that the node has not considered yet, newest first, and sends those that it lacks.
   * A receiver that `isNew` to this mailbox also learns of removed turns and usage. Later it notes those itself.
   */
  async catchUp(
    node: string,
    { id, name, last }: ArchivedMailbox,
    isStillWanted: () => boolean,
    onKnown: (upTo: number) => void = () => {},
    isNew = true,
  ): Promise<void> {
    const { generation } = this.#archive;
    const source = this.#archive.read(idOfArchive) ?? '';
    const offer = { op: 'archive-offer', of: name, source, versions: [] } as const;
    const { upTo: known, file } = (await this.#ask(node, offer)) as Answer<'archive-wanted'>;
    onKnown(known);
    if (isNew) await this.#sendRemovedTurns(node, offer);
    const completeSince = isNew && this.#archive.read(usageCompleteSince, name);
    if (completeSince) await this.#ask(node, { ...offer, completeSince });
    if (known >= last) return;
    for (let upTo = last; ;) {
      if (!isStillWanted()) throw unavailable('The mailbox has got another copy meanwhile.');
      const versions = await this.#archive.run('versions', id, known, upTo);
      if (generation !== this.#archive.generation) throw unavailable('The archive was replaced meanwhile.');
      if (versions.length === 0) break;
      const { wanted } = (await this.#ask(node, { ...offer, versions })) as Answer<'archive-wanted'>;
      await this.send(
        node,
        wanted.flatMap((i) => versions[i]?.seq ?? []),
      );
      upTo = versions.at(-1)!.seq - 1;
    }
    const { upTo } = (await this.#ask(node, { ...offer, upTo: last, file })) as Answer<'archive-wanted'>;
    if (upTo < last) throw unavailable(`The archive of node ${node} was replaced meanwhile.`);
  }

  async #sendRemovedTurns(node: string, offer: Query<'archive-offer'>): Promise<void> {
    for (let after = 0; ;) {
      const { turns, last } = await this.#archive.run('removedTurnsOf', offer.of, after);
      if (turns.length === 0) return;
      await this.#ask(node, { ...offer, turns });
      after = last;
    }
  }

  async answer(query: Shipment): ReturnType<AskNode> {
    if (query.op === 'archive-offer') return this.#archive.run('answerOffer', query);
    const whole = this.#assemble(query);
    if (whole !== null && !(await this.#store(whole, query))) throw this.#retention.fullError();
    return { op: 'passed' };
  }

  async #store(batch: Uint8Array, { size, isPlain }: Query<'archive-piece'>): Promise<boolean> {
    const hasRoom = await this.#retention.makeRoom(size);
    if (!isPlain) return this.#archive.run('import', batch, size, hasRoom);
    if (hasRoom) await this.#archive.run('add', batch);
    return hasRoom;
  }

  #assemble({ batch, length, at, data }: Query<'archive-piece'>): Uint8Array | null {
    const all = this.#arriving;
    if (at === 0 && all.values().reduce((sum, { bytes }) => sum + bytes.length, 0) < MAX_ARRIVING)
      all.set(batch, { bytes: Buffer.allocUnsafeSlow(length), filled: 0, heardAt: 0 });
    const arriving = all.get(batch);
    // Another shard may have got the pieces before this one.
    if (arriving?.filled !== at) throw unavailable('The earlier pieces of this batch are missing.');
    if (at + data.length > arriving.bytes.length) throw unavailable('The piece ends behind its batch.');
    arriving.bytes.set(data, at);
    arriving.filled += data.length;
    arriving.heardAt = performance.now();
    if (arriving.filled < arriving.bytes.length) return null;
    all.delete(batch);
    return arriving.bytes;
  }

  /** Call this periodically. */
  check(): void {
    for (const [batch, { heardAt }] of this.#arriving)
      if (performance.now() - heardAt > PIECE_WAIT) this.#arriving.delete(batch);
  }
}

/** Each batch ends with the row that reaches `BATCH`. */
function* batchesOf(rows: readonly NewRow[]): Generator<Row[]> {
  let batch: Row[] = [];
  let size = 0;
  for (const { row, seq } of rows) {
    if (seq === 0) continue;
    batch.push(row);
    size += sizeOf(row);
    if (size < BATCH) continue;
    yield batch;
    batch = [];
    size = 0;
  }
  if (batch.length > 0) yield batch;
}
