/**
 * The commands that read a task. A read adds no event of its own, and changes no state. It may make the home store
 * text early that it would store later anyway, and the home notes when the asker has got the result.
 */
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import { isWanted } from '../../../lib/wire/task.js';
import { type Caller, type Reply, refuse } from '../../live/control/task-query.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { find, findHeld } from '../attempts/access.js';
import { afterPlace } from '../attempts/places.js';
import { untilSafe } from '../attempts/safe-wait.js';
import { noteHeard } from '../attempts/settling.js';
import type { TaskIndex } from '../index/task-index.js';
import { isDone } from '../life/life.js';
import { bodyOf } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { Follower } from '../reading/follower.js';
import { needsStoredText, storeOnDemand } from '../reading/text-on-demand.js';
import type { Command, CommandParts, Query } from './command.js';

/** Answers with the record, and with the events behind `after` or the input. With `follow`, later events come too. */
export const read: Command<ReadCall> = (index, query, reply, parts) => {
  const { caller, call } = query;
  const task = taskToRead(index, caller, call);
  if (call.run !== undefined && isWanted('note', call.only)) task.timeline.areNotesRead = true;
  answerRead(index, task, query, call.run && call.wait ? afterPlace(task, call, reply) : reply, parts);
};

/** Ends the caller's open read that has the tag `ends`. Otherwise the task's result would count as read by it. */
export const unfollow: Command<ReadCall> = (index, { caller, call }, reply) => {
  const task = taskToRead(index, caller, call);
  for (const one of task.watchers ?? []) if (one instanceof Follower) one.endIfTagged(caller, call.ends!);
  index.watchers.changed(task);
  reply.answer({ task: task.safe ?? task.record, steps: [], after: call.after });
};

/** Throws UNKNOWN_TASK unless the caller may see the task, and TASK_LOST if it names an attempt that is over. */
export function taskToRead(index: TaskIndex, caller: Caller, call: ReadCall): Task {
  if (call.run === undefined) return find(index, caller, call.task, 'read', call.createdAt);
  const task = findHeld(index, caller, call.task, call.run);
  noteHeard(task);
  return task;
}

/** Readers see only what is safe, so this waits for the events that the read needs. */
export function answerRead(
  index: TaskIndex,
  task: Task,
  query: Query<ReadCall>,
  reply: Reply,
  parts: CommandParts,
): void {
  const { call } = query;
  if (needsStoredText(call, task) && storeOnDemand(index, task)) {
    // If the disk refuses the event, the reader gets the earlier ones.
    const proceed = (): void => serve(index, task, query, reply, parts);
    untilSafe(index, task).then(proceed, proceed);
  } else if (task.safe !== null) serve(index, task, query, reply, parts);
  else
    untilSafe(index, task).then(
      () => serve(index, task, query, reply, parts),
      (error: unknown) => refuse(reply, error),
    );
}

/** Lets a thread fetch the messages that lie only on the disk, so that the shard does not block on them. */
function serve(
  index: TaskIndex,
  task: Task,
  query: Query<ReadCall>,
  reply: Reply,
  parts: CommandParts,
): void {
  const { pager } = index.home;
  if (!pager.isActive) {
    serveNow(index, task, query, reply, parts);
    return;
  }
  const { call, room } = query;
  const entries = call.input ? inputEntriesOf(task) : task.timeline.entriesFor(call, room);
  // The end of a task touches all its messages, also those that its replay skips.
  const beginsReplay = call.run !== undefined && call.after === 0 && isWanted('checkpoint', call.only);
  const proceed = (): void => {
    for (const entry of entries) pager.verify(entry);
    serveNow(index, task, query, reply, parts);
  };
  const fetched = pager.fetch(beginsReplay ? task.kept : entries);
  if (fetched === null) proceed();
  else void fetched.then(proceed);
}

function inputEntriesOf({ home, job, input }: Task): MailboxEntry[] {
  const entry = home.mailbox.peek(job) ?? input;
  return entry === null ? [] : [entry];
}

function serveNow(
  index: TaskIndex,
  task: Task,
  query: Query<ReadCall>,
  reply: Reply,
  parts: CommandParts,
): void {
  const { input, history, after } = query.call;
  if (!input) {
    index.watchers.add(new Follower(index, task, query, reply, parts.awaitedText));
    return;
  }
  const entry = isDone(task.safe!) && !history ? null : (task.findJob() ?? task.input);
  reply.answer({ task: task.safe!, steps: [], after, input: entry ? bodyOf(entry) : undefined });
}
