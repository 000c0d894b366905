/**
 * Copies the events of a task for another task of the same mailbox. A copy keeps its number, its time and its bytes, so
 * checkpoints still refer to each other, and the broker needs no key.
 *
 * Copies have brief marks, and are stored before the message that has the new task's record. So a crash in between leaves
 * no task. The index removes such leftovers, which it knows by their `origin`.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { OFFSET_LANE } from '../../../lib/wire/frame.js';
import { type InParts, secretOf } from '../../../lib/wire/stand-in.js';
import { ADDRESS_DIGITS, type Body, type TaskRecord } from '../../../lib/wire/task.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import { placeOfPart } from '../../stored/mailboxes/part-frames.js';
import { type Head, type Mark, readMark } from '../../stored/marks/mark.js';
import type { TaskIndex } from '../index/task-index.js';
import { bodyOf, type Input, inputOf, partsOfBody } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { type KeptEvent, NO_MESSAGE } from '../life/timeline.js';

export interface Copy {
  readonly mark: Mark;
  readonly body: Body;
}

export interface Plan<T> {
  /** In the order of storing. */
  readonly frames: readonly Uint8Array[];
  /** The bodies whose large payloads the new task needs. */
  readonly bodies: readonly Body[];
  /** Builds the new task from the stored frames. */
  complete(entries: readonly MailboxEntry[]): T;
}

/** The event of `source` as one of the task `head`. */
export function copyOf(event: KeptEvent, source: Task, head: Head): Copy {
  const { n, kind, at, from, attempt, textEnd, checkpoint, usage, entry } = event;
  const { token, digest, timeout, fresh, isDurable }: Partial<Mark> =
    (entry === NO_MESSAGE ? null : readMark(entry)) ?? {};
  const origin = event.origin ?? source.record.address.slice(0, ADDRESS_DIGITS);
  const task = { ...head.task, steps: n, updatedAt: at, attempts: attempt - Number(kind === 'later') };
  const mark = { ...head, task, kind, from, textEnd, checkpoint, usage, origin };
  return { mark: Object.assign(mark, { token, digest, timeout, fresh, isDurable }), body: bodyOf(entry) };
}

export function frameOf(index: TaskIndex, { mark, body }: Copy): Uint8Array {
  return Buffer.from(index.frames.event(mark, body));
}

/** The payload and the options that the task was submitted with. They outlast the task. Null if they are lost. */
export function inputOfTask(task: Task): Input | null {
  const entry = task.findJob() ?? task.input;
  if (entry === null) return null;
  const { createdAt, deadlineAt } = task.record;
  const queuedAt = Math.max(createdAt, task.timeline.all.findLast(({ kind }) => kind === 'retry')?.at ?? 0);
  // A job has its lane in the header, below the encoding.
  const {
    lane = entry.bytes[entry.start + OFFSET_LANE] & 7,
    deadline = deadlineAt === null ? undefined : Math.max(1, Math.ceil(deadlineAt - queuedAt)),
  } = readMark(entry) ?? {};
  const input = inputOf(entry, lane, deadline);
  return { ...input, body: { ...input.body, data: Buffer.from(input.body.data) } };
}

/**
 * Stores what `plan` makes of the task `of`, and completes it when all is safe. Rejects like a submission, or with
 * UNKNOWN_TASK if that task has been deleted meanwhile.
 */
export async function storeCopies<T>(
  index: TaskIndex,
  of: TaskRecord,
  plan: (source: Task) => Plan<T>,
): Promise<T> {
  const { home } = index;
  const source = index.findCreatedAt(of.address, of.createdAt);
  if (source === undefined) throw new FlowbusError('UNKNOWN_TASK');
  const isArchived = source.stage === 'archived';
  if (!isArchived) await home.pager.fetch(source.kept);
  if (source.isGone) throw hasMoved(of);
  for (const entry of source.kept) home.pager.verify(entry);

  const { frames, bodies, complete } = plan(source);
  const payloads = bodies.flatMap((body) => partsOfBody(body) ?? []);
  const secrets = new Set(payloads.map(({ address }) => secretOf(address)));
  // A mailbox keeps the parts of a payload once, however many messages name it. But the archive may have them instead.
  const archivedParts = isArchived && secrets.size > 0 ? await index.archived.partsOf(source) : [];
  const parts = archivedParts.filter((bytes) =>
    secrets.has(placeOfPart({ bytes, start: 0, end: bytes.length }).secret),
  );
  const size = [...frames, ...payloads].reduce((sum, { length }) => sum + length, 0);
  home.storedLimit?.reserveParts(of.asker, size)();
  const isKept = (payload: InParts): boolean => home.payloads?.has(payload) === true;
  return index.storeAside([...parts, ...frames], null, (entries) => {
    if (payloads.every(isKept)) return complete(entries);
    if (!isArchived && source.isGone) throw hasMoved(of);
    throw new FlowbusError(
      'PAYLOAD_GONE',
      `A large payload of the task ${of.id} is evicted or damaged. Fork from an earlier event.`,
    );
  });
}

function hasMoved({ id }: TaskRecord): FlowbusError {
  return unavailable(`The task ${id} has left the memory while it was being copied.`);
}
