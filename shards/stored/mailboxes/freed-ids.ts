/** Forgets the ids of messages that were never done, so that their publishers can send them again. */
import { MAX_MESSAGE_ID } from '../../../lib/wire/extensions.js';
import { toBase64 } from '../../../lib/wire/text.js';
import type { RecentIds } from '../../base/queues/recent-ids.js';
import type { HomeEvents } from './home-record.js';
import { messageIdOf } from './message-id.js';

/** This many ids fit into one record, with their owners. */
const PER_RECORD = 500;

export interface SentFrame {
  readonly from: string;
  readonly frame: Uint8Array;
}

/** A restore would find the ids in the records of their messages. So `write` must put them into the mailbox's record. */
export function freeIds(
  recent: RecentIds,
  messages: readonly SentFrame[],
  write: (events: HomeEvents) => void,
): void {
  for (let i = 0; i < messages.length; i += PER_RECORD) {
    const freed = messages.slice(i, i + PER_RECORD).flatMap(({ from, frame }) => {
      const id = messageIdOf({ from, bytes: frame, start: 0, end: frame.length });
      // The id is missing or damaged.
      if (id === null || id.end <= id.start || id.end - id.start > MAX_MESSAGE_ID) return [];
      recent.delete(id);
      return [[id.owner, toBase64(frame, id.start, id.end)] as const];
    });
    if (freed.length > 0) write({ freed });
  }
}
