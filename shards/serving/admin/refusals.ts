/** Says why a shard or one of its mailboxes would refuse new work now. Each reason mirrors a check of the mailbox writer. */
import type { MailboxRefusal } from '../../../lib/mailbox.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Home } from '../../stored/mailboxes/home.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import type { Relocation } from '../../stored/replication/relocation.js';
import type { Tasks } from '../../tasks/tasks.js';

/** A full mailbox is blamed on its dead letters if its waiting work takes less than this part of it. */
const MOSTLY_LETTERS = 0.5;

export interface RefusalParts {
  readonly exchange: Exchange;
  readonly mailboxes: Mailboxes<Relocation>;
  readonly tasks: Tasks;
}

export function shortagesOf({ exchange, mailboxes, tasks }: RefusalParts): MailboxRefusal[] {
  const found: MailboxRefusal[] = [];
  if (exchange.memory.isShort) found.push('memory-short');
  if (mailboxes.writer.isJournalFull) found.push('journal-full');
  if (tasks.archive.archiver.isFull) found.push('archive-full');
  return found;
}

/** Leaves out the reasons that concern the whole shard. */
export function ownRefusalOf({ mailboxes, tasks }: RefusalParts, home: Home): MailboxRefusal | undefined {
  const { mailbox, replica, refusedSize } = home;
  const isFullOfLetters = home.isFullOfLetters(refusedSize);
  if (isFullOfLetters && mailbox.part < MOSTLY_LETTERS) return 'letters-fill-mailbox';
  if (isFullOfLetters || !home.takesLive || !mailbox.hasRoom(refusedSize)) return 'mailbox-full';
  // The last refused message would fit now.
  home.refusedSize = 0;
  if (tasks.findIndex(home)?.begun.fillsMemory) return 'tasks-fill-memory';
  return replica && mailboxes.relocation.replication!.refuses(replica) ? 'copies-missing' : undefined;
}

/** The deepest cause comes first, because a full disk or journal also lowers the limits of a mailbox. */
export function refusalOf(parts: RefusalParts, home: Home): MailboxRefusal | undefined {
  const fault = parts.mailboxes.writer.diskState?.fault;
  if (fault) return fault === 'full' ? 'disk-full' : 'disk-failing';
  // A group has no tasks, so it needs no archive.
  const shortage = shortagesOf(parts).find((one) => one !== 'archive-full' || home.notice.kind !== 'group');
  return shortage ?? ownRefusalOf(parts, home);
}
