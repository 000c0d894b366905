import assert from 'node:assert/strict';
import fs, { cpSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { mock } from 'node:test';
import { nackPayload } from '../../../../lib/wire/delivery.js';
import { isLetterBox } from '../../../../shards/stored/dead-letters/sheets.js';
import { journalDir, segmentPath, segmentsIn, slotsIn } from '../../../../shards/stored/journal/directory.js';
import { type JournalVisitor, readSegment } from '../../../../shards/stored/journal/records.js';
import { HomeSlots } from '../../../../shards/stored/mailboxes/home-slots.js';
import { Restorer } from '../../../../shards/stored/mailboxes/restorer.js';
import { reshard, rewriteInThread } from '../../../../shards/stored/resharding/resharding.js';
import { type Rewrite, rewriteJournals } from '../../../../shards/stored/resharding/rewrite.js';
import { knowsId } from '../../../support/message-ids.js';
import {
  ack,
  assured,
  cluster,
  consume,
  copiedSettingsOf,
  copiesOf,
  eachWithCluster,
  end,
  held,
  kill,
  open,
  replicated,
  runUntil,
  settingsOf,
} from '../serving/cluster/mailbox-cluster.js';

const QUIET = { info: () => {}, warn: () => {} };
const GROUPS = 12;
const IDS = ['done', 'failed', 'taken'];

describe('a data directory with another number of shards', () => {
  eachWithCluster();
  beforeEach(() => {
    // Hundreds of real flushes would take seconds.
    for (const name of ['fsyncSync', 'fdatasyncSync'] as const) mock.method(fs, name, () => {});
    syncBuiltinESMExports();
  });
  afterEach(() => {
    mock.reset();
    syncBuiltinESMExports();
  });

  /**
   * Each group gets an acked, an unacked and a failed message. In every second group the failed one is a dead
   * letter.
   */
  async function fill(shards: number): Promise<string> {
    const node = await cluster.add('a', shards, settingsOf('a'));
    await cluster.run();
    const publisher = open(node, 0, 'p');
    for (let i = 0; i < GROUPS; i++) {
      const worker = open(node, 0, `worker-${i}`);
      const tag = await consume(worker, 'g', `work${i}`, { maxAttempts: 1 + (i % 2) });
      await assured(publisher, `work${i}`, ...IDS);
      const nack = nackPayload(tag, worker.sink.got[1].offset, 'no paper', 60_000);
      node.shards[0].delivery.nack(worker.session, nack, 0, nack.length);
      await ack(worker, tag, worker.sink.got[0].offset);
    }
    end('a');
    return settingsOf('a').dataDir;
  }

  function move(dataDir: string, shards: number): Promise<void> {
    return reshard(dataDir, shards, QUIET, rewriteJournals);
  }

  /** Everything that shards would recover. Fails unless each mailbox is on the right shard. */
  function contentsOf(dataDir: string, shards: number): string[] {
    const slots = new HomeSlots(shards);
    const found: unknown[] = [];
    const read = (dir: string, visitor: JournalVisitor): void => {
      for (const number of segmentsIn(dir)) readSegment(readFileSync(segmentPath(dir, number)), visitor);
    };
    assert.equal(slotsIn(dataDir).length, shards);
    assert.ok(!readdirSync(dataDir).includes('resharding'));
    for (const slot of slotsIn(dataDir)) {
      const dir = journalDir(dataDir, slot);
      const restorer = new Restorer();
      read(dir, restorer);
      for (const { record, entries, recent } of restorer.mailboxes()) {
        // A shard creates its letter box itself, whatever the name hashes to.
        if (!isLetterBox(record.name)) {
          assert.equal(slots.ofName(record.name), slot);
          for (const id of IDS) assert.ok(knowsId(recent, 'p', id), id);
        }
        for (const { offset, storedAt, attempts, heir, bytes, start, end } of entries)
          found.push([record, offset, storedAt, attempts, heir?.name, bytes.subarray(start, end)]);
      }
    }
    return found.map((one) => JSON.stringify(one)).sort();
  }

  it('keeps messages, ids, attempts, consumers and dead letters from 1 to 60 shards and back', async () => {
    const dataDir = await fill(1);
    const before = contentsOf(dataDir, 1);
    assert.equal(before.length, 2 * GROUPS);
    for (const shards of [60, 1, 4]) {
      await move(dataDir, shards);
      assert.deepEqual(contentsOf(dataDir, shards), before);
    }
    await reshard(dataDir, 4, QUIET, () => assert.fail('the number of shards is the same'));
  });

  it('keeps every message exactly once after a crash at any step, whatever number of shards comes next', async () => {
    const dataDir = await fill(4);
    const before = contentsOf(dataDir, 4);
    const crashes: string[] = [];
    const filter = (path: string): boolean => !path.endsWith('reserve');
    const spies = (['renameSync', 'rmSync', 'writeSync'] as const).map((name) => {
      const real = fs[name] as (...values: unknown[]) => unknown;
      return mock.method(fs, name, (...values: unknown[]) => {
        crashes.push(`${dataDir}-${crashes.length}`);
        cpSync(dataDir, crashes.at(-1)!, { recursive: true, filter });
        return real(...values);
      });
    });
    syncBuiltinESMExports();
    await move(dataDir, 2);
    for (const spy of spies) spy.mock.restore();
    syncBuiltinESMExports();
    assert.ok(crashes.length > 10);
    for (const [i, crashed] of crashes.entries()) {
      const shards = 2 + (i % 3);
      await move(crashed, shards);
      assert.deepEqual(contentsOf(crashed, shards), before, `step ${i}`);
    }
  });

  it('stays unchanged on a full disk, and can then start only with more shards', async () => {
    const dataDir = await fill(4);
    const before = contentsOf(dataDir, 4);
    const full = (job: Rewrite): void => {
      rewriteJournals(job);
      throw new Error('no space left on device');
    };
    await assert.rejects(reshard(dataDir, 2, QUIET, full), {
      code: 'DATA_DIR_UNWRITABLE',
      message: /no space left.*--shards 4/,
    });
    await reshard(dataDir, 8, QUIET, full);
    assert.deepEqual(contentsOf(dataDir, 4), before);
  });

  it('stays unchanged when the node is stopped during the move', async () => {
    const dataDir = await fill(4);
    const before = contentsOf(dataDir, 4);
    const stopped = reshard(dataDir, 1, QUIET, (job) =>
      rewriteInThread(job, { error() {} }, Promise.resolve()),
    );
    await assert.rejects(stopped, { code: 'SHUTTING_DOWN' });
    await move(dataDir, 4);
    assert.deepEqual(contentsOf(dataDir, 4), before);
  });

  it('reports a damaged message, which becomes a dead letter', async () => {
    const dataDir = await fill(1);
    const path = segmentPath(journalDir(dataDir, 0), 1);
    const bytes = readFileSync(path);
    // The first match is the id in the record. The second is in the frame.
    bytes[bytes.indexOf('taken', bytes.indexOf('taken') + 1)] ^= 1;
    writeFileSync(path, bytes);
    const error = mock.fn();
    await reshard(dataDir, 4, QUIET, (job) => rewriteInThread(job, { error }, new Promise(() => {})));
    assert.equal(error.mock.callCount(), 1);
    const node = await cluster.add('a', 4, settingsOf('a'));
    const letters = node.shards.reduce((sum, { mailboxes }) => sum + mailboxes.letters.size, 0);
    assert.deepEqual([held(node), letters], [1.5 * GROUPS - 1, 0.5 * GROUPS + 1]);
  });

  it('delivers a mailbox that a crash of the first release left in two journals', async () => {
    const dataDir = await fill(1);
    cpSync(journalDir(dataDir, 0), journalDir(dataDir, 1), { recursive: true });
    await move(dataDir, 1);
    const node = await cluster.add('a', 1, { ...settingsOf('a'), resumeWindow: 0 });
    await runUntil(() => node.shards[0].table.size === GROUPS + 1);
    assert.equal(node.shards[0].mailboxes.letters.size, GROUPS / 2);
    const worker = open(node, 0, 'worker');
    await consume(worker, 'g', 'work0');
    await runUntil(() => worker.sink.texts.includes('taken'));
  });

  it('keeps the copies of other nodes, and serves their agents', async () => {
    const { nodes, consumer, publisher, topic, name } = await replicated();
    await assured(publisher, topic, '1');
    end('b');
    await cluster.run();
    await move(settingsOf('b').dataDir, 4);
    await cluster.add('b', 4, copiedSettingsOf('b'));
    for (const other of 'ac') cluster.link('b', other);
    await runUntil(() => consumer.sink.texts.length === 2);
    await assured(publisher, topic, '2');
    await runUntil(() => consumer.sink.texts.includes('2'));
    const holder = [nodes[0], nodes[2]].find((node) => copiesOf(node, name).length > 0)!.name;
    end(holder);
    await kill('b');
    await move(settingsOf(holder).dataDir, 4);
    const node = await cluster.add(holder, 4, copiedSettingsOf(holder));
    cluster.link(holder, holder === 'a' ? 'c' : 'a');
    await cluster.run();
    node.gateway.onNode('b', 'left');
    await runUntil(() => held(node) === 2);
  });
});
