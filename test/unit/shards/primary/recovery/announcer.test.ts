import assert from 'node:assert/strict';
import { setImmediate as cycle } from 'node:timers/promises';
import { Announcer } from '../../../../../shards/primary/recovery/announcer.js';
import { RecoveryRecord } from '../../../../../shards/primary/recovery/record.js';

describe('the announcer of recovery', () => {
  it('publishes an entry once, after it is saved and a shard answers', async () => {
    const log: string[] = [];
    let isUp = false;
    const save = () => cycle().then(() => void log.push('saved'));
    const announcer = new Announcer(save, async ({ call }) => {
      if (call === 'publish') log.push(call);
      return isUp ? { op: 'passed' } : null;
    });
    const record = new RecoveryRecord('a');
    record.onChange = (entry) => announcer.changed(entry!);
    for (isUp of [false, true, true]) {
      record.note({ kind: 'process', subject: { kind: 'node', name: 'a' }, why: '', what: '' });
      await Promise.all([announcer.flush(), announcer.flush()]);
    }
    assert.deepEqual(log, ['saved', 'saved', 'publish']);
  });
});
