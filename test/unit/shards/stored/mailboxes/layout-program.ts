/** Prints whether V8 has kept the layout of older messages and mailboxes. It needs `--allow-natives-syntax`. */

import { NO_RETRY } from '../../../../../lib/wire/delivery.js';
import { numberOfHandle } from '../../../../../shards/live/control/mailbox-notice.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { aloneShard } from '../../fake-client.js';
import { publishAssured, Subscriber, spec } from '../../two-shards.js';
import { HELLO } from '../../wires.js';

const haveSameLayout = new Function('a', 'b', 'return %HaveSameMap(a, b)') as (
  a: object,
  b: object,
) => boolean;

const { shard } = aloneShard();
shard.restore({ dir: process.argv[2], fsync: 'never', maxBytes: 1_000_000 });
const { session } = shard.sessions.open(HELLO);
shard.sessions.attach(session, new Subscriber());

async function mailboxWithMessage(topic: string, prefetch: number) {
  const handle = await shard.consuming.consume(session, spec(session, 'g', topic, { prefetch }));
  publishAssured(shard, session, topic, 'id');
  shard.exchange.endCycle();
  return { number: numberOfHandle(handle), mailbox: shard.table.find(handle)!.home!.mailbox };
}

const { mailbox: idle } = await mailboxWithMessage('idle', 0);
const waiting = new MailboxEntry();
const { number } = await mailboxWithMessage('failing', 1);
shard.mailboxes.nack(session.sender.number, number, 1, 'no', NO_RETRY);
shard.exchange.endCycle();
const { mailbox: latest } = await mailboxWithMessage('latest', 1);

const { size: letters } = shard.mailboxes.letters;
const isKept = { entry: haveSameLayout(waiting, new MailboxEntry()), mailbox: haveSameLayout(idle, latest) };
process.stdout.write(JSON.stringify({ letters, isKept }));
shard.mailboxes.close();
