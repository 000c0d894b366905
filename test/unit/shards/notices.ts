import type { MailboxNotice } from '../../../shards/live/control/mailbox-notice.js';
import type { Shard } from '../../../shards/serving/shard.js';
import { isLetterBox } from '../../../shards/stored/dead-letters/sheets.js';

/** The mailboxes and copies that a shard keeps, without its letter boxes. */
export function noticesOf({ table, mailboxes, exchange }: Shard): MailboxNotice[] {
  return [...table.inSlot(exchange.settings.slot), ...mailboxes.relocation.copies.all()]
    .map(({ notice }) => notice)
    .filter(({ name }) => !isLetterBox(name));
}
