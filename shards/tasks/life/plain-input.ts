/** Keeps plain answers and notes out of an encrypted task, so that only a holder of the key can steer it. */
import { FlowbusError } from '../../../lib/errors.js';
import { isEncrypted } from '../../../lib/wire/encrypted.js';
import { Encoding } from '../../../lib/wire/frame.js';
import { standInOfBody } from '../../../lib/wire/stand-in.js';
import type { Body, TaskEventKind } from '../../../lib/wire/task.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { bodyOf } from './messages.js';
import type { Task } from './task.js';

/** Undefined for large bytes, whose first part is not at hand. Encrypted payloads are never packed. */
function isBodyEncrypted(body: Body): boolean | undefined {
  const large = standInOfBody(body);
  if (large === null) return isEncrypted(body.encoding, body.data);
  return large.encoding === Encoding.bytes && !large.isPacked ? undefined : false;
}

function isEntryEncrypted(entry: MailboxEntry | null | undefined): boolean | undefined {
  return entry ? isBodyEncrypted(bodyOf(entry)) : false;
}

/** Throws FORBIDDEN. A worker that allows a plain answer shows that by a plain question. */
export function checkNotPlain(task: Task, kind: TaskEventKind, body: Body | undefined): void {
  if (body !== undefined && isBodyEncrypted(body) !== false) return;
  const input = isEntryEncrypted(task.home.mailbox.peek(task.job));
  if (input === false) return;
  const question = task.timeline.all.findLast((event) => event.kind === 'question');
  // A large payload counts as encrypted only if the other of the two surely is.
  const asked = kind === 'answer' ? isEntryEncrypted(question?.entry) : undefined;
  if (asked === false || (input ?? asked) === undefined) return;
  throw new FlowbusError(
    'FORBIDDEN',
    `The task ${task.record.id} is encrypted, and takes no plain ${kind}. Send it with the key, as with --encryption-key-file.`,
  );
}
