/** The id of a message, as a mailbox remembers it: whose it is, and what it stands for. */
import { ownerOfMessageIds } from '../../../lib/security/names.js';
import { idOfFrame } from '../../../lib/wire/delivery.js';
import { endOfExtension } from '../../../lib/wire/extensions.js';
import { readU32 } from '../../../lib/wire/frame.js';
import { findNaming, OFFSET_IS_UNNAMED } from '../../../lib/wire/message-naming.js';
import { type MessageId, NO_DIGEST } from '../../base/queues/recent-ids.js';

const NONE = new Uint8Array(0);
const found = { owner: '', bytes: NONE as Uint8Array, start: 0, end: 0, digest: NO_DIGEST };

interface Sent {
  readonly from: string;
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

/** Null if the frame has no id. The result is valid until the next call. */
export function messageIdOf(sent: Sent): MessageId | null {
  const { bytes, start, end } = sent;
  const id = idOfFrame(bytes, start, end);
  // A frame from the journal may be damaged.
  return id < 0 ? null : messageIdAt(sent, id, Math.min(end, endOfExtension(bytes, id)));
}

/** The same for the id `bytes[idStart, idEnd)`. */
export function messageIdAt({ from, bytes, start, end }: Sent, idStart: number, idEnd: number): MessageId {
  const naming = findNaming(bytes, start, end);
  found.owner = naming >= 0 && bytes[naming + OFFSET_IS_UNNAMED] === 1 ? ownerOfMessageIds(from) : from;
  found.bytes = bytes;
  found.start = idStart;
  found.end = idEnd;
  found.digest = naming < 0 ? NO_DIGEST : readU32(bytes, naming);
  return found;
}
