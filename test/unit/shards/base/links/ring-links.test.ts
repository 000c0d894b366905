import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { ASLEEP } from '../../../../../shards/base/links/doorbell.js';
import { type LinkReader, RecordKind } from '../../../../../shards/base/links/links.js';
import { RingReader } from '../../../../../shards/base/queues/ring.js';
import { SharedRings } from '../../../../support/segments.js';
import { until } from '../../../../support/until.js';

describe('links of a successor', () => {
  /**
   * Runs successive processes of shard 1 that each crash on a record. Returns the poison that each one got.
   */
  async function lives(kind: RecordKind, count: number): Promise<number[][]> {
    await using rings = new SharedRings(2);
    const sender = rings.open(0);
    sender.to(1).write(true, kind, 0, Uint8Array.of(7), 0, 1);
    sender.to(1).flush();
    const told: number[][] = [];
    const reader: LinkReader = {
      onRecord: () => {
        throw new Error('it dies');
      },
      onBatchEnd: () => {},
    };
    for (let life = 0; life < count; life++) {
      const alone: number[] = [];
      const links = rings.open(1, (_from, _urgent, _kind, _stamp, src, start, _end, crashCount) => {
        alone.push(src[start], crashCount.step++);
        throw new Error('it dies');
      });
      told.push(alone);
      try {
        await links.start(reader);
        // Read it here, before the event loop does.
        links.drain(0, () => {});
      } catch (error) {
        assert.match(String(error), /it dies/);
      }
      await links.close();
    }
    return told;
  }

  it('report a mailbox record as poison after one crash, with its progress, and drop it after four', async () => {
    assert.deepEqual(await lives(RecordKind.assured, 6), [[], [7, 0], [7, 1], [7, 2], [], []]);
  });

  it('report any other record as poison after two crashes', async () => {
    assert.deepEqual(await lives(RecordKind.frames, 6), [[], [], [7, 0], [7, 1], [], []]);
  });
});

describe('the rings of a dead engine', () => {
  afterEach(() => mock.restoreAll());

  /** Each record takes `ms` of a clock of its own. Returns the records, and `cycle` after each batch. */
  async function drain(ms: number): Promise<string[]> {
    let now = 0;
    await using rings = new SharedRings(3);
    const all = [0, 1, 2].map((slot) => rings.open(slot));
    const [receiver, dead, other] = all;
    const got: string[] = [];
    const reader: LinkReader = {
      onRecord: (from) => {
        now += ms;
        got.push(`from ${from}`);
        return true;
      },
      isClockDue: () => true,
      onBatchEnd: () => got.push('turn'),
    };
    for (let i = 0; i < 20; i++) dead.to(0).write(i < 5, RecordKind.frames, 0, Uint8Array.of(i), 0, 1);
    other.to(0).write(true, RecordKind.frames, 0, Uint8Array.of(0), 0, 1);
    for (const writer of [dead, other]) writer.to(0).flush();
    await receiver.start(reader);
    mock.method(performance, 'now', () => now);
    receiver.drain(1, () => got.push('drained'));
    await until('all records', () => got.includes('from 2'));
    return got;
  }

  const fromDead = (count: number): string[] => new Array(count).fill('from 1');

  it('are read over several cycles, while the rings of other engines wait', async () => {
    const got = await drain(1);
    assert.deepEqual(got.slice(0, 8), [...fromDead(3), 'turn', ...fromDead(3), 'turn']);
    assert.deepEqual(
      got.filter((one) => one !== 'turn'),
      [...fromDead(20), 'drained', 'from 2'],
    );
  });

  it('are read at once after a second, before barriers give up', async () => {
    const got = await drain(500);
    assert.deepEqual(got.slice(0, 22), ['from 1', 'turn', ...fromDead(19), 'drained']);
  });
});

describe('links that are read ahead', () => {
  it('read the other path while a record waits, and then offer that record again', async () => {
    await using rings = new SharedRings(2);
    const sender = rings.open(0);
    const receiver = rings.open(1);
    const got: string[] = [];
    const reader: LinkReader = {
      onRecord: (from, urgent, _kind, _stamp, src, start) => {
        const name = `${urgent ? 'urgent' : 'bulk'} ${src[start]}`;
        if (name === 'urgent 1' && !got.includes('bulk 2')) {
          assert.deepEqual([receiver.readAhead(from, true), receiver.readAhead(from, false)], [false, true]);
          return false;
        }
        got.push(name);
        return true;
      },
      onBatchEnd: () => {},
    };
    for (const urgent of [false, true])
      for (let i = 1; i <= 3; i++) sender.to(1).write(urgent, RecordKind.frames, 0, Uint8Array.of(i), 0, 1);
    sender.to(1).flush();
    await receiver.start(reader);
    await new Promise<void>((resolve) => receiver.drain(0, resolve));
    assert.deepEqual(got, ['bulk 1', 'bulk 2', 'urgent 1', 'urgent 2', 'urgent 3', 'bulk 3']);
  });
});

describe('the links of a node with many shards', () => {
  it('look at no ring of a shard that has not started, and read it from its start on', async () => {
    await using rings = new SharedRings(40);
    const all = [rings.open(0)];
    const got: number[] = [];
    const reads = mock.method(RingReader.prototype, 'read');
    try {
      await all[0].start({ onRecord: (from) => got.push(from) > 0, onBatchEnd: () => {} });
      for (const slot of [39, 31, 1]) {
        await until('the sleep', () => rings.segment.words[rings.segment.asleepIndex(0)] === ASLEEP);
        all.push(rings.open(slot));
        all.at(-1)!.to(0).write(false, RecordKind.frames, 0, Uint8Array.of(1), 0, 1);
        all.at(-1)!.to(0).flush();
        await until('the record', () => got.includes(slot));
      }
      assert.equal(new Set(reads.mock.calls.map((call) => call.this)).size, 2 * got.length);
    } finally {
      mock.restoreAll();
    }
  });
});
