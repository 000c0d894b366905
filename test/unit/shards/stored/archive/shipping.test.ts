import assert from 'node:assert/strict';
import type { TaskRecord } from '../../../../../lib/wire/task.js';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import type { QueryTo } from '../../../../../shards/live/control/query.js';
import { contentOf, mailboxNamed, newestAt } from '../../../../../shards/stored/archive/lookups.js';
import { digestOf, removedTurnsIn } from '../../../../../shards/stored/archive/removed-turns.js';
import { usageCompleteSince } from '../../../../../shards/stored/archive/removed-usage.js';
import {
  encodeRows,
  recordOfBytes,
  TOMBSTONES,
  tombstoneOf,
} from '../../../../../shards/stored/archive/rows.js';
import { Shipping } from '../../../../../shards/stored/archive/shipping.js';
import { Disk, recordOf, rowOf } from './disk.js';

/** A sender to the node `other`, which runs this release, and the queries that it has sent. */
function senderOf(from: Disk, to: Disk) {
  const queries: QueryTo<'archive'>[] = [];
  const receiver = new Shipping(to.archive, to.retention, () => assert.fail());
  const sender = new Shipping(from.archive, from.retention, (_, query) => {
    queries.push(query);
    return receiver.answer(query);
  });
  return { sender, queries };
}

/** Resolves with the queries that it took. */
async function catchUp(from: Disk, to: Disk, mailbox = 'capability:a') {
  const { sender, queries } = senderOf(from, to);
  await sender.catchUp('other', from.archive.read(mailboxNamed, mailbox)!, () => true);
  return queries;
}

describe('archived tasks on their way to another node', () => {
  const rows = Array.from({ length: 1000 }, (_, i) => rowOf(recordOf(`t${i}`)));

  it('bring the links of evicted turns, but only those of their own mailbox', async () => {
    const [home, copy] = [new Disk(), new Disk()];
    const cycles = Array.from({ length: 150 }, (_, i) => recordOf(`t${i}`, { conversation: `c${i}` }));
    const foreign = recordOf('foreign', { to: 'capability:b', conversation: 'c' });
    await home.add(...[...cycles, foreign].map((cycle) => rowOf(cycle)));
    const seqs = home.archive.read((db) => db.all<[number]>('SELECT seq FROM tasks'))!;
    await home.archive.run('remove', seqs.map(([seq]) => ({ seq })) as never, 'evicted');
    await catchUp(home, copy);
    const gapsOf = (cycle: TaskRecord) => {
      const query = { mailbox: cycle.to, conversation: digestOf(cycle), after: 0, upTo: Date.now() };
      return copy.archive.read(removedTurnsIn, { op: 'removed-turns', ...query })!.map(({ gap }) => gap);
    };
    assert.deepEqual([cycles[0], cycles[149], foreign].map(gapsOf), [['evicted'], ['evicted'], []]);
  });

  it('tell from which time on their usage is complete, also if none is left', async () => {
    const [home, copy] = [new Disk(), new Disk()];
    const usage = { calls: 1, tokens: 1, input: 1, output: 0, estimated: 0, models: {} };
    const tasks = [recordOf('paid', { createdAt: 7, usage }), recordOf('free', { createdAt: 9 })];
    const seqs = await home.add(...tasks.map((task) => rowOf(task)));
    await home.archive.run('remove', seqs.map((seq) => ({ seq })) as never, 'expired');
    await catchUp(home, copy);
    assert.equal(copy.archive.read(usageCompleteSince, 'capability:a'), 8);
  });

  it('go newest first, and a node that has some gets only the others', async () => {
    const [home, copy, next] = [new Disk(), new Disk(), new Disk()];
    await home.add(...rows);
    const [, offer] = await catchUp(home, copy);
    assert.equal(offer.op === 'archive-offer' && offer.versions[0].address, recordOf('t999').address);
    assert.deepEqual(copy.ids, home.ids);
    assert.equal((await catchUp(home, copy)).length, 1);

    await next.add(...rows, rowOf(recordOf('new')));
    const sizes = (await catchUp(next, copy)).flatMap((query) =>
      query.op === 'archive-piece' ? query.size : [],
    );
    assert.ok(sizes.length === 1 && sizes[0] < 400, String(sizes));
    assert.deepEqual(copy.ids, next.ids);
  });

  it('are refused by a full archive, which still takes deletions', async () => {
    const [home, copy] = [new Disk(), new Disk(256 * 1024)];
    await copy.archive.run('add', atOnce(encodeRows(rows)));
    await home.add(rowOf(recordOf('new')), tombstoneOf(recordOfBytes(rows[0].record), Date.now()));
    await assert.rejects(catchUp(home, copy), { code: 'JOURNAL_FULL' });
    await catchUp(home, copy, TOMBSTONES);
    assert.deepEqual([copy.ids.length, copy.ids[0]], [999, 't1']);
  });

  it('arrive whole, and the version after a retry wins in both directions', async () => {
    const [home, copy] = [new Disk(), new Disk()];
    const failed = recordOf('t', { state: 'failed' });
    const done = { ...failed, state: 'done', steps: 5 } as const;
    const messages = Array.from(
      { length: 14 },
      () => rowOf(done, { bytes: 50_000, isRandom: true }).messages[0],
    );
    const large = Buffer.concat(messages);
    await copy.add(rowOf(failed));
    await home.add({ ...rowOf(done), messages });
    await catchUp(copy, home);
    await catchUp(home, copy);
    for (const { archive, ids } of [home, copy]) {
      assert.deepEqual(ids, ['t']);
      assert.ok(
        large.equals(
          archive.read(contentOf, archive.read(newestAt, failed.to, failed.address)!.seq)!.messages,
        ),
      );
    }
  });

  it('go uncompressed and in batches when they are new, unless deleted', async () => {
    const [home, copy] = [new Disk(), new Disk()];
    await home.add(tombstoneOf(recordOfBytes(rows[0].record), Date.now()));
    const large = rows.map((row) => ({ ...row, messages: [Buffer.alloc(1500)] }));
    const seqs = await home.archive.run('add', atOnce(encodeRows(large)));
    const { sender, queries } = senderOf(home, copy);
    await sender.sendNew(
      'other',
      large.map((row, i) => ({ row, seq: seqs[i] })),
      { run: async (_, steps) => atOnce(steps) },
    );
    const batches = queries.flatMap((query) => (query.op === 'archive-piece' && query.at === 0 ? query : []));
    assert.deepEqual(
      batches.map((batch) => batch.isPlain),
      [true, true],
    );
    assert.deepEqual([copy.ids.length, copy.ids], [999, home.ids]);
  });

  it('do not come back from a node that has missed their deletion', async () => {
    const [home, away] = [new Disk(), new Disk()];
    const record = recordOf('deleted');
    await away.add(rowOf(record));
    await home.add(rowOf(record), tombstoneOf(record, Date.now()));
    await catchUp(away, home);
    await home.add(rowOf(record));
    await catchUp(home, away, TOMBSTONES);
    assert.deepEqual([home.ids, away.ids], [[], []]);
  });
});
