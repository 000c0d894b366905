/** Forgets the ids of messages that were never done, so that their publishers can send them again. */
import { idOfFrame } from '../../lib/wire/delivery.js';
import { endOfExtension, MAX_MESSAGE_ID } from '../../lib/wire/extensions.js';
import { toBase64 } from '../../lib/wire/text.js';
import type { RecentIds } from '../queues/recent-ids.js';
import type { HomeEvents } from './home-record.js';

/** This many ids fit into one record, with their senders. */
const PER_RECORD = 500;

export interface SentFrame {
  readonly from: string;
  readonly frame: Uint8Array;
}

/** Recovery would find the ids in the records of their messages. So `write` must put them into the mailbox's record. */
export function freeIds(
  recent: RecentIds,
  messages: readonly SentFrame[],
  write: (events: HomeEvents) => void,
): void {
  for (let i = 0; i < messages.length; i += PER_RECORD) {
    const freed = messages.slice(i, i + PER_RECORD).flatMap(({ from, frame }) => {
      const id = idOfFrame(frame, 0, frame.length);
      const idEnd = id < 0 ? id : endOfExtension(frame, id);
      // The id is missing or damaged.
      if (idEnd <= id || idEnd - id > MAX_MESSAGE_ID) return [];
      recent.delete(from, frame, id, idEnd);
      return [[from, toBase64(frame, id, idEnd)] as const];
    });
    if (freed.length > 0) write({ freed });
  }
}
