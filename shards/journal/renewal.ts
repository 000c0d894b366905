/** What lives in an old part of a journal is written again at its end, so that the old part can go. */
import type { MailboxEntry } from '../../lib/queues/mailbox-entry.js';
import { idOfFrame } from '../../lib/wire/delivery.js';
import { endOfExtension } from '../../lib/wire/extensions.js';
import { Flag, OFFSET_FLAGS } from '../../lib/wire/frame.js';
import type { Journal } from './journal.js';
import type { Held } from './segments.js';

/** A message that a journal keeps. Its frame is `bytes[start, end)`, which move when it is written again. */
export interface KeptMessage extends Held {
  readonly lane: number;
  readonly from: string;
  readonly topic: string;
  readonly storedAt: number;
  bytes: Uint8Array;
  start: number;
  end: number;
}

/** Whose messages a journal keeps. */
export interface Keeper<M extends KeptMessage> {
  /** Those in one segment. See `Mailbox.entries`. */
  entries(segment: number): Iterable<M>;
  /** Writes one that the journal no longer holds, or soon will not, at its end. */
  rewrite(message: M): void;
}

/** A mailbox, or the copy of one, as the journal has it. */
export interface Kept extends Keeper<MailboxEntry> {
  /** The segment that says what it is. */
  segment: number;
  /** Says it anew. */
  write(): void;
}

/** Where a message lay. */
type OldPlace = Pick<KeptMessage, 'bytes' | 'start' | 'end' | 'stored'>;

/** Writes a message at the end of the journal: there it lies from now on. `withId`: this journal has never had its message id. */
export function append(
  journal: Journal,
  mailbox: number,
  message: KeptMessage,
  deadline: number,
  withId = false,
): void {
  const { offset, lane, from, topic, storedAt, bytes, start, end } = message;
  const id = withId && (bytes[start + OFFSET_FLAGS] & Flag.assured) !== 0 ? idOfFrame(bytes, start, end) : -1;
  const idEnd = id < 0 ? 0 : endOfExtension(bytes, id);
  const names = { mailbox, offset, lane, from, topic, idStart: Math.max(0, id), idEnd };
  const place = journal.message({ ...names, storedAt, deadline, bytes, start, end });
  message.bytes = place.bytes;
  message.start = place.start;
  message.end = place.start + end - start;
  message.segment = journal.segment;
  message.stored = place.stored;
  journal.holds(message);
}

/** As `append`, with what is known of its attempts. */
export function appendTried(journal: Journal, mailbox: number, entry: MailboxEntry, withId = false): void {
  append(journal, mailbox, entry, entry.deadline, withId);
  if (entry.lives !== null) journal.lives(mailbox, entry);
  if (entry.attempts !== null) for (const attempt of entry.attempts) journal.failed(mailbox, entry, attempt);
  else if (entry.failures > 0) journal.failed(mailbox, entry);
}

/** Has what lives in the oldest segment written again, and drops that. False: the disk had no room, and all lies where it lay. */
export function renew(journal: Journal, keepers: readonly Keeper<KeptMessage>[], segment: number): boolean {
  const last = journal.segment;
  /** Where they lay, by offset: of those that are packed there is no object to know them by. */
  const moved = new Map<Keeper<KeptMessage>, Map<number, OldPlace>>();
  for (const keeper of journal.isOldestEmpty ? [] : keepers) {
    const places = new Map<number, OldPlace>();
    for (const message of keeper.entries(segment)) {
      const { offset, bytes, start, end, stored } = message;
      places.set(offset, { bytes, start, end, stored });
      journal.released(message);
      keeper.rewrite(message);
    }
    if (places.size > 0) moved.set(keeper, places);
  }
  if (journal.flush()) {
    journal.drop();
    return true;
  }
  for (const [keeper, places] of moved) {
    for (const message of keeper.entries(last)) {
      const place = places.get(message.offset);
      if (place === undefined) continue;
      journal.released(message);
      Object.assign(message, place, { segment });
      journal.holds(message);
    }
  }
  return false;
}

/** As `renew`, with what the mailboxes are, where that segment says it. */
export function unburden(journal: Journal, homes: readonly Kept[], segment: number): void {
  const told = homes.filter((home) => home.segment === segment);
  for (const home of told) home.write();
  if (!renew(journal, homes, segment)) for (const home of told) home.segment = segment;
}
