import type { MailboxNotice } from '../../../shards/control/mailbox-notice.js';
import { isLetterBox } from '../../../shards/dead-letters/sheets.js';
import type { Shard } from '../../../shards/shard.js';

/** The mailboxes and copies that a shard keeps, without its letter boxes. */
export function noticesOf({ table, mailboxes, exchange }: Shard): MailboxNotice[] {
  return [...table.inSlot(exchange.settings.slot), ...mailboxes.relocation.copies.all()]
    .map(({ notice }) => notice)
    .filter(({ name }) => !isLetterBox(name));
}
