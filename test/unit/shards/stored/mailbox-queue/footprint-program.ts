/** Prints the bytes of heap that a mailbox with one message takes. It needs `--expose-gc`. */
import { Mailbox } from '../../../../../shards/stored/mailbox-queue/mailbox.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { FRAME, POLICY, Rig } from './mailbox-rig.js';

const { owner, wheel } = new Rig();

function usedHeap(): number {
  gc!();
  return process.memoryUsage().heapUsed;
}

const before = usedHeap();
const mailboxes = Array.from({ length: 10_000 }, () => {
  const mailbox = new Mailbox(POLICY, owner, wheel);
  const never = Number.POSITIVE_INFINITY;
  mailbox.put(new MailboxEntry().fill(1, 2, 'p', 't', '', FRAME, 0, FRAME.length, Date.now(), never, 1));
  return mailbox;
});
process.stdout.write(`${(usedHeap() - before) / mailboxes.length}`);
