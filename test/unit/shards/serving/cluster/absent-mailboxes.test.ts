import assert from 'node:assert/strict';
import { mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { atOnce } from '../../../../../shards/base/queues/chores.js';
import type { MailboxNotice } from '../../../../../shards/live/control/mailbox-notice.js';
import { AbsentMailboxes } from '../../../../../shards/serving/cluster/absent-mailboxes.js';
import { ForeignMailboxes } from '../../../../../shards/serving/cluster/foreign-mailboxes.js';
import type { MailboxTable } from '../../../../../shards/stored/mailboxes/mailbox-table.js';
import { tempDir } from '../../../../support/temp-dir.js';

describe('AbsentMailboxes', () => {
  let dir = '';
  let foreign: ForeignMailboxes;
  let notices: Map<number, MailboxNotice>;

  beforeEach(() => {
    dir = tempDir('absent');
    foreign = new ForeignMailboxes(2, 1);
    notices = new Map();
  });

  function make(dataDir: string | undefined = dir): AbsentMailboxes {
    const table = { find: (handle: number) => ({ notice: notices.get(handle) }) };
    return new AbsentMailboxes(table as unknown as MailboxTable, foreign, dataDir);
  }

  async function keep(absent: AbsentMailboxes, now: number): Promise<void> {
    atOnce(absent.keep(now));
    await absent.saving;
  }

  function learn(node: string, handle: number, kind: MailboxNotice['kind'] = 'group'): number {
    const notice = foreign.learn(node, { handle, name: `${kind}:g:x`, kind, pattern: 'x', epoch: 1, node });
    notices.set(notice.handle, notice);
    return notice.handle;
  }

  it('reports the mailboxes of absent nodes, and how long they have been away', () => {
    const [here, copy] = [learn('b', 7), learn('b', 8, 'copy')];
    const absent = make();
    assert.equal(absent.notice(here, 100), null);
    foreign.away('b', 100);
    assert.deepEqual(absent.notice(here, 400), { ...notices.get(here), handle: 7, away: 300 });
    assert.equal(absent.notice(copy, 400), null);
  });

  it('saves all remote mailboxes and reads them at the next start', async () => {
    const absent = make();
    const here = learn('b', 7);
    learn('b', 8, 'copy');
    await keep(absent, 0);
    assert.deepEqual(absent.read(), []);
    absent.changed();
    await keep(absent, 0);
    assert.deepEqual(make().read(), [{ ...notices.get(here), handle: 7, away: 0 }]);
    learn('c', 9);
    absent.changed();
    await keep(absent, 1);
    assert.equal(make().read().length, 1);
    await keep(absent, Number.POSITIVE_INFINITY);
    assert.equal(make().read().length, 2);
    assert.deepEqual(readdirSync(dir), ['mailboxes']);
  });

  it('ignores a damaged file, and saves nothing without a data directory', async () => {
    writeFileSync(join(dir, 'mailboxes'), '[{"node":1}]');
    assert.deepEqual(make().read(), []);
    writeFileSync(join(dir, 'mailboxes'), '[{');
    assert.deepEqual(make().read(), []);
    const nowhere = new AbsentMailboxes({} as MailboxTable, foreign, undefined);
    nowhere.changed();
    await keep(nowhere, 0);
    assert.deepEqual(nowhere.read(), []);
  });

  it('retries a write that failed on a full disk', async () => {
    const later = join(dir, 'later');
    const absent = make(later);
    learn('b', 7);
    absent.changed();
    await keep(absent, 0);
    mkdirSync(later);
    await keep(absent, Number.POSITIVE_INFINITY);
    assert.equal(absent.read().length, 1);
  });
});
