import assert from 'node:assert/strict';
import { mailboxName } from '../../../../../lib/mailbox.js';
import type { HomeRecord } from '../../../../../shards/live/control/consume-spec.js';
import {
  NO_SETTINGS,
  readHomeRecord,
  withDefaults,
} from '../../../../../shards/stored/mailboxes/home-record.js';

const wish = { ...NO_SETTINGS, lease: 30_000, balance: 'round-robin' } as const;
const RECORDS: HomeRecord[] = [
  { name: 'agent:a-1', kind: 'agent', pattern: '_agent.a-1', epoch: 1, wish, nextOffset: 12 },
  {
    name: 'capability:ocr',
    kind: 'capability',
    pattern: '_capability.ocr',
    epoch: 1,
    wish,
    nextOffset: 1,
  },
  { name: 'group:g:work.**', kind: 'group', pattern: 'work.**', epoch: 3, wish, nextOffset: 99 },
];

describe('withDefaults', () => {
  it('shares the base unless an option is set', () => {
    assert.equal(withDefaults(NO_SETTINGS, wish), wish);
    assert.deepEqual(withDefaults({ ...NO_SETTINGS, retryCap: 5 }, wish), { ...wish, retryCap: 5 });
  });
});

describe('readHomeRecord', () => {
  it('returns a valid record or null, whichever bit is flipped', () => {
    for (const record of RECORDS) {
      const bytes = Buffer.from(JSON.stringify(record));
      assert.deepEqual(readHomeRecord(bytes.toString()), record);
      let refused = 0;
      for (let bit = 0; bit < 8 * bytes.length; bit++) {
        bytes[bit >> 3] ^= 1 << (bit & 7);
        const read = readHomeRecord(bytes.toString());
        bytes[bit >> 3] ^= 1 << (bit & 7);
        if (read === null) refused++;
        else {
          const { name, kind, pattern, epoch, nextOffset } = read;
          const own = kind === 'group' ? name.split(':')[1] : pattern.split('.')[1];
          assert.equal(name, mailboxName(kind, own, pattern));
          assert.ok(epoch >= 1 && nextOffset >= 1 && Number.isSafeInteger(epoch + nextOffset));
        }
      }
      assert.ok(refused > 4 * bytes.length, `${refused} of ${8 * bytes.length}`);
    }
    const old = { ...RECORDS[2], name: 'group:crew:7:work.**' };
    assert.equal(readHomeRecord(JSON.stringify(old))?.name, mailboxName('group', 'crew:7', 'work.**'));
    for (const text of ['', 'null', '7', '[]', '{}', '"x"']) assert.equal(readHomeRecord(text), null);
  });
});
