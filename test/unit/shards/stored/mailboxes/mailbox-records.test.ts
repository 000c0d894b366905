import assert from 'node:assert/strict';
import {
  readStoredRecord,
  STORED_SIZE,
  StoredRecords,
} from '../../../../../shards/stored/mailboxes/mailbox-records.js';

describe('a stored record', () => {
  it('never reads as an ack when it carries an error, even an unknown one', () => {
    const records = new StoredRecords();
    records.add(1, 2, null);
    records.add(3, 0, 'PAYLOAD_TOO_LARGE');
    records.add(5, 0, 'INTERNAL');
    records.add(7, 0, 'MAILBOX_FULL');
    // An error that only a later release knows.
    records.bytes[3 * STORED_SIZE + 6] = 99;
    const codes = [0, 1, 2, 3].map((i) => readStoredRecord(records.bytes, i * STORED_SIZE).code);
    assert.deepEqual(codes, [null, 'PAYLOAD_TOO_LARGE', 'MAILBOX_UNAVAILABLE', 'MAILBOX_UNAVAILABLE']);
  });

  it('gives the limit stored the index of MAILBOX_FULL, as nodes of 0.5.0 do', () => {
    const records = new StoredRecords();
    records.add(1, 0, 'LIMIT_REACHED');
    records.add(3, 0, 'MAILBOX_FULL');
    assert.equal(records.bytes[6], records.bytes[STORED_SIZE + 6]);
    const codes = [0, 1].map((i) => readStoredRecord(records.bytes, i * STORED_SIZE).code);
    assert.deepEqual(codes, ['LIMIT_REACHED', 'MAILBOX_FULL']);
  });
});
