import assert from 'node:assert/strict';
import { TopicIds } from '../../../../../shards/live/routing/topic-ids.js';
import { TopicTable } from '../../../../../shards/live/routing/topic-table.js';

describe('TopicIds', () => {
  const table = new TopicTable(1000);

  it('gives ids that are never zero, and finds them again', () => {
    const ids = new TopicIds(10);
    const topic = table.add('a.b')!;
    const entry = ids.allot(topic)!;
    assert.notEqual(entry.id, 0);
    assert.equal(topic.id, entry.id);
    assert.equal(ids.find(entry.id), entry);
    assert.equal(ids.find(0), undefined);
    assert.equal(ids.find(entry.id + 1), undefined);
  });

  it('gives no more ids at its limit, so topics stay spelled out', () => {
    const ids = new TopicIds(2);
    assert.notEqual(ids.allot(table.add('x.1')!), null);
    assert.notEqual(ids.allot(table.add('x.2')!), null);
    assert.equal(ids.allot(table.add('x.3')!), null);
    assert.equal(ids.size, 2);
  });
});
