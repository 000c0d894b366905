import assert from 'node:assert/strict';
import { IdAllowance, RecentIds } from '../../../../../shards/base/queues/recent-ids.js';
import { knowsId, messageId } from '../../../../support/message-ids.js';

describe('RecentIds', () => {
  it('knows the last ones, and never holds more than twice its capacity', () => {
    const ids = new RecentIds(new IdAllowance(), 100);
    for (let i = 0; i < 1000; i++) {
      ids.add(messageId('p', String(i)));
      for (let back = 0; back < Math.min(i, 100); back++) assert.ok(knowsId(ids, 'p', String(i - back)));
      assert.ok(!knowsId(ids, 'p', String(i + 1)));
      assert.ok(!knowsId(ids, 'q', String(i)));
      assert.ok(ids.size <= 200);
    }
    assert.ok(!knowsId(ids, 'p', '0'));
  });

  it('takes older ids without forgetting the last ones', () => {
    for (const count of [0, 50, 100, 150]) {
      const ids = new RecentIds(new IdAllowance(), 100);
      const names = (prefix: string, length: number) => Array.from({ length }, (_, i) => `${prefix}${i}`);
      const [last, older] = [names('last', count), names('older', 200)];
      for (const name of last) ids.add(messageId('p', name));
      for (const name of older) ids.addOlder(messageId('p', name));
      for (const name of [...last, ...older]) assert.ok(knowsId(ids, 'p', name), `${name} of ${count}`);
    }
  });

  it('does not confuse different ids, or equal ids of different senders', () => {
    const ids = new RecentIds();
    for (let i = 0; i < 65_536; i++) ids.add(messageId(`sender-${i % 7}`, `${i}`));
    for (let i = 0; i < 65_536; i++) assert.ok(knowsId(ids, `sender-${i % 7}`, `${i}`));
    for (let i = 0; i < 200_000; i++) assert.ok(!knowsId(ids, `sender-${(i + 1) % 7}`, `${i}`));
    ids.add(messageId('a', 'bc'));
    assert.ok(!knowsId(ids, 'ab', 'c'));
  });

  it('tells whether a known id stands for the same content, also after its table has grown', () => {
    const ids = new RecentIds();
    ids.add(messageId('p', 'plain'));
    for (let i = 1; i <= 1000; i++) ids.add(messageId('p', `${i}`, i));
    for (let i = 1; i <= 1000; i++) {
      assert.equal(ids.lookUp(messageId('p', `${i}`, i)), 'same');
      assert.equal(ids.lookUp(messageId('p', `${i}`, i + 1)), 'other');
    }
    assert.equal(ids.lookUp(messageId('p', 'plain', 7)), 'same');
  });

  it('forgets a deleted id', () => {
    const ids = new RecentIds(new IdAllowance(), 1);
    ids.add(messageId('p', 'a'));
    ids.add(messageId('p', 'b'));
    ids.delete(messageId('p', 'a'));
    ids.delete(messageId('p', 'b'));
    assert.ok(!knowsId(ids, 'p', 'a') && !knowsId(ids, 'p', 'b'));
    ids.add(messageId('p', 'a'));
    assert.ok(knowsId(ids, 'p', 'a'));
  });

  it('adds the id that was looked up last', () => {
    const ids = new RecentIds(new IdAllowance(), 1);
    assert.ok(!knowsId(ids, 'p', 'a'));
    ids.addAsked();
    assert.ok(knowsId(ids, 'p', 'a'));
  });

  it('takes almost no memory while empty', () => {
    const before = process.memoryUsage().arrayBuffers;
    const many = Array.from({ length: 1000 }, () => new RecentIds());
    const bytes = process.memoryUsage().arrayBuffers - before;
    assert.ok(bytes < 1_000_000, `${many.length} of them take ${bytes} bytes`);
  });

  describe('with a shared allowance', () => {
    const most = 100_000;

    it('stay within the allowance by clearing the set that grew least recently', () => {
      const allowance = new IdAllowance(most);
      const many = Array.from({ length: 50 }, () => new RecentIds(allowance, 1000));
      const before = process.memoryUsage().arrayBuffers;
      for (const [n, ids] of many.entries()) {
        for (let i = 0; i < 2500; i++) {
          ids.add(messageId('p', `${i}`));
          assert.ok(allowance.bytes <= most, `${allowance.bytes} bytes`);
        }
        // A busy set knows its whole window. Earlier sets know theirs while there is room.
        for (let i = 1500; i < 2500; i++) assert.ok(knowsId(ids, 'p', `${i}`));
        if (n > 0) assert.ok(knowsId(many[n - 1], 'p', '2499'));
        if (n > 9) assert.equal(many[n - 10].size, 0);
      }
      const bytes = process.memoryUsage().arrayBuffers - before;
      assert.ok(bytes < 100 * most, `${bytes} bytes`);
      // A forgotten id can be added again.
      many[0].add(messageId('p', 'x'));
      assert.ok(knowsId(many[0], 'p', 'x'));
    });

    it('keep a busy set, regardless of which came first', () => {
      const allowance = new IdAllowance(most);
      const fill = (ids: RecentIds, from: number): void => {
        for (let i = from; i < from + 2500; i++) ids.add(messageId('p', `${i}`));
      };
      const many = [1, 2, 3, 4].map(() => new RecentIds(allowance, 1000));
      for (const ids of many.slice(0, 3)) fill(ids, 0);
      fill(many[0], 2500);
      fill(many[3], 0);
      assert.deepEqual(
        many.map(({ size }) => size > 0),
        [true, false, true, true],
      );
      assert.ok(knowsId(many[0], 'p', '4000'));
    });

    it('return their bytes to the allowance when cleared', () => {
      const allowance = new IdAllowance(most);
      const ids = new RecentIds(allowance, 1000);
      for (let i = 0; i < 5000; i++) ids.add(messageId('p', `${i}`));
      assert.ok(allowance.bytes > 16_000);
      ids.clear();
      assert.deepEqual([allowance.bytes, ids.size], [0, 0]);
    });
  });

  it('grows the tables of mailboxes with the same messages at different moments', () => {
    const allowance = new IdAllowance();
    const mailboxes = Array.from({ length: 20 }, () => new RecentIds(allowance));
    let mostBytes = 0;
    for (let i = 0; i < 6000; i++) {
      const { bytes } = allowance;
      for (const ids of mailboxes) ids.add(messageId('p', `${i}`));
      mostBytes = Math.max(mostBytes, allowance.bytes - bytes);
    }
    assert.ok(
      mostBytes < allowance.bytes / mailboxes.length,
      `${mostBytes} of ${allowance.bytes} bytes at once`,
    );
  });
});
