import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

const QUEUES = new URL('../../../../../shards/stored/mailbox-queue/', import.meta.url);
/** It runs in a process of its own, because other tests store offsets that are no small integers. */
const PROGRAM = `
  import { EntryBlock } from '${QUEUES}entry-block.js';
  import { MailboxEntry } from '${QUEUES}mailbox-entry.js';
  const entry = new MailboxEntry().fill(1, 2, 'p', 't', '', new Uint8Array(9), 1, 9, Date.now(), Infinity, 1);
  const block = EntryBlock.take();
  block.push(entry);
  console.log(%HaveSameMap(entry, block.get(0)));
`;

describe('EntryBlock', function () {
  this.timeout(60_000);

  it('unpacks a message without changing the layout of entries, so compiled code stays valid', async () => {
    const flags = ['--allow-natives-syntax', '--input-type=module', '--eval', PROGRAM];
    const { stdout } = await promisify(execFile)(process.execPath, flags);
    assert.equal(stdout.trim(), 'true');
  });
});
