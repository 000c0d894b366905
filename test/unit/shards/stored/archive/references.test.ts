import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { ClusterNode } from '../../../../../lib/mesh.js';
import { SECRET_SIZE } from '../../../../../lib/wire/stand-in.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import { contentOf, newestAt, partsOf } from '../../../../../shards/stored/archive/lookups.js';
import { type ReferenceParts, References } from '../../../../../shards/stored/archive/references.js';
import { type JournaledRow, type Row, recordOfBytes } from '../../../../../shards/stored/archive/rows.js';
import { partFrame } from '../../../../../shards/stored/mailboxes/part-frames.js';
import { Disk, recordOf, rowOf } from './disk.js';

const rowsOf = (count: number, bytes: number): Row[] =>
  Array.from({ length: count }, (_, i) => rowOf(recordOf(`t${i}`), { bytes, isRandom: true }));
const idsOf = (rows: readonly { row: Row }[]): string[] =>
  rows.map(({ row }) => recordOfBytes(row.record).id);

/** A home with these rows, and a node whose copy has their frames in `journal`. */
function nodesWith(whole: readonly Row[], { protocol = 2, copy = new Disk() } = {}) {
  const journal: (Uint8Array | undefined)[] = [];
  const rows = whole.map((row) => {
    const offsets = [...row.messages, ...row.parts].map((frame) => journal.push(frame) - 1);
    return { row: { ...row, offsets } satisfies JournaledRow, seq: 1 };
  });
  /** The bytes of each query. */
  const sent: number[] = [];
  const parts: ReferenceParts = {
    exchange: { chores: { run: async (_, steps) => atOnce(steps) } } as ReferenceParts['exchange'],
    archive: copy.archive,
    cluster: { nodes: async () => [{ node: 'other', state: 'alive', protocol } as ClusterNode] },
    askToArchive(_, query) {
      sent.push(query.data.length);
      return references.answer(query);
    },
    copiedFrame(_, offset) {
      const bytes = journal[offset];
      return bytes ? { bytes, start: 0, end: bytes.length } : null;
    },
  };
  const references = new References(parts, copy.retention);
  return { copy, journal, rows, sent, send: () => references.send('other', rows) };
}

describe('new rows that travel with references to their frames', () => {
  it('get the messages and parts of the copy, byte for byte', async () => {
    const [writer, secret] = [new FrameWriter(65_536), 's'.repeat(SECRET_SIZE)];
    const parts = [0, 1].map((i) => Buffer.from(partFrame(writer, secret, 40_000 * i, randomBytes(40_000))));
    const [first, second] = rowsOf(2, 1000);
    const messages = [...first.messages, ...second.messages];
    const { copy, send } = nodesWith([{ ...first, messages, parts }]);
    assert.deepEqual(await send(), []);
    const { to, address } = recordOfBytes(first.record);
    const { seq } = copy.archive.read(newestAt, to, address)!;
    assert.ok(Buffer.concat(messages).equals(copy.archive.read(contentOf, seq)!.messages));
    assert.ok(Buffer.concat(parts).equals(Buffer.concat(copy.archive.read(partsOf, seq)!)));
  });

  it('take one frame for each MiB, and more frames if the tasks are tiny', async () => {
    for (const [count, bytes, queries] of [
      [60, 50_000, 3],
      [2000, 1, 4],
    ]) {
      const { copy, sent, send } = nodesWith(rowsOf(count, bytes));
      assert.deepEqual([await send(), copy.ids.length, sent.length], [[], count, queries]);
      assert.ok(Math.max(...sent) <= 60 * 1024);
    }
  });

  it('must go whole if the copy lacks a frame, or has another at its offset', async () => {
    const { copy, journal, send } = nodesWith(rowsOf(4, 20_000));
    journal[1] = undefined;
    journal[2] = journal[3];
    assert.deepEqual(idsOf(await send()), ['t1', 't2']);
    assert.deepEqual(copy.ids, ['t0', 't3']);
  });

  it('must go whole if their references do not fit into a frame', async () => {
    const [long, short] = rowsOf(2, 1);
    const { send } = nodesWith([{ ...long, messages: Array(6000).fill(long.messages[0]) }, short]);
    assert.deepEqual(idsOf(await send()), ['t0']);
  });

  it('must go whole to a node that has not introduced itself, and if one piece holds them all', async () => {
    for (const { rows, sent, send } of [
      nodesWith(rowsOf(4, 20_000), { protocol: 0 }),
      nodesWith(rowsOf(2, 20_000)),
    ])
      assert.deepEqual([await send(), sent], [rows, []]);
  });

  it('leave out a task that was deleted meanwhile', async () => {
    const { copy, rows, send } = nodesWith(rowsOf(4, 20_000));
    rows[0].seq = 0;
    await send();
    assert.deepEqual(copy.ids, ['t1', 't2', 't3']);
  });

  it('are refused by a full archive', async () => {
    const { send } = nodesWith(rowsOf(20, 50_000), { copy: new Disk(256 * 1024) });
    await assert.rejects(send(), { code: 'JOURNAL_FULL' });
  });
});
