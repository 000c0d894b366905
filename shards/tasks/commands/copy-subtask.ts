/** Copies a finished subtask for the fork of its parent. forks/subtasks.ts sends this command to the subtask's home. */
import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import type { TaskEventKind, TaskRecord } from '../../../lib/wire/task.js';
import { type Caller, replyWith } from '../../live/control/task-query.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import type { Head } from '../../stored/marks/mark.js';
import { find } from '../attempts/access.js';
import { hasEndedBy } from '../forks/cut.js';
import { copyOf, frameOf, inputOfTask, type Plan, storeCopies } from '../forks/event-copies.js';
import type { TaskIndex } from '../index/task-index.js';
import { isOver } from '../life/life.js';
import type { Task } from '../life/task.js';
import type { Command } from './command.js';

/** The copy of a subtask has what its parent can read. If it ever runs again, it begins anew. */
const ONLY_FOR_REPLAYS: readonly TaskEventKind[] = ['checkpoint', 'child', 'suspended', 'usage'];

/** Copies nothing unless the subtask has finished by `endedBy`. */
export const copySubtask: Command<EventCall> = (index, { caller, call }, reply) => {
  const { safe } = find(index, caller, call.task, 'change');
  if (safe === null) throw unavailable('A subtask is being stored.');
  const answer = { task: safe, steps: [], after: 0 };
  const isDue = hasEndedBy(safe, call.endedBy!);
  if (!isDue || index.findById(caller.address!, caller.parent!.createdAt) !== undefined) reply.answer(answer);
  else
    replyWith(
      storeCopies(index, safe, (source) => planSubtask(index, source, caller)).then(() => answer),
      reply,
    );
};

/** The copy ends now, so that it is kept as long as a subtask that has run. It has no usage. */
function planSubtask(index: TaskIndex, source: Task, { parent, address }: Caller): Plan<void> {
  const { now } = index;
  const { usage: _, replace: __, ...record } = source.safe!;
  if (!isOver(record)) throw unavailable(`The subtask ${record.id} is being retried.`);
  const task: TaskRecord = {
    ...record,
    ...{ address: address!, parent: parent!.address, depth: parent!.depth + 1 },
    ...{ createdAt: now, startedAt: record.startedAt && now, updatedAt: now, endedAt: now, deadlineAt: null },
    copyOf: record.copyOf ?? { address: record.address, endedAt: record.endedAt! },
  };
  const head: Head = {
    task,
    round: source.head.round,
    parentRound: source.head.parentRound,
    parentAt: parent!.createdAt,
    hasDurableParent: true,
    lineage: parent!.lineage,
  };
  const whileOpen: Head = { ...head, task: { ...task, state: 'waiting', endedAt: null, error: null } };
  const events = source.timeline.all.filter(({ kind }) => !ONLY_FOR_REPLAYS.includes(kind));
  const copies = events.map((event) => copyOf(event, source, whileOpen));
  const end = copies.pop()!;
  const endMark = { ...end.mark, task };
  const frames = [...copies, { ...end, mark: endMark }].map((copy) => frameOf(index, copy));
  const input = inputOfTask(source);
  // The last message has the record.
  if (input === null) frames.push(Buffer.from(index.frames.asWhole(frames.pop()!, endMark)));
  else {
    const { lane, deadline } = input;
    frames.push(Buffer.from(index.frames.input({ ...head, kind: 'input', lane, deadline }, input)));
  }
  const complete = (entries: readonly MailboxEntry[]): void => {
    // An attempt at this fork that was cut short may have left one.
    const earlier = index.byAddress.get(address!);
    if (earlier !== undefined) index.drop(earlier);
    index.adoptAll(entries);
  };
  return { frames, bodies: [...copies, end, input ?? end].map(({ body }) => body), complete };
}
