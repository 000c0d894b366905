/** Plans the messages of a fork: the events of its source before the cut, and its job. */
import { FlowbusError } from '../../../lib/errors.js';
import { idTaken } from '../../../lib/wire/content.js';
import { type ChildLink, isCleanUp, type TaskFailure, type Wait } from '../../../lib/wire/task.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { Head, Mark } from '../../stored/marks/mark.js';
import type { TaskIndex } from '../index/task-index.js';
import { cleanUpOf, packCleanUp } from '../life/clean-up-events.js';
import { type Input, jsonBody, jsonOf } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { childOfFork } from '../subtasks/child-ids.js';
import { eventsBefore } from './cut.js';
import { type Copy, copyOf, frameOf, inputOfTask, type Plan } from './event-copies.js';

export function inputForFork(source: Task): Input {
  const input = inputOfTask(source);
  if (input !== null) return input;
  throw new FlowbusError(
    'PAYLOAD_GONE',
    `The input of the task ${source.record.id} is evicted or damaged, so it cannot be forked. Raise archiveSize to keep more.`,
  );
}

export function planFork(index: TaskIndex, source: Task, head: Head, forker: string): Plan<Task> {
  const { address, id, forkOf } = head.task;
  const input = inputForFork(source);
  const copies = copiesForFork(source, head);
  const last = copies.at(-1)?.mark;
  // An event at the cut ends the copied attempt, for the replay and for all who follow the fork.
  const progress = last && { steps: forkOf!.before, attempts: last.task.attempts };
  const deadlineAt = input.deadline === undefined ? null : index.now + input.deadline;
  const task = { ...head.task, ...progress, deadlineAt };
  if (last !== undefined) {
    const message = `The fork of ${source.record.id} begins here. The earlier events are copies.`;
    const mark: Mark = { ...head, task, kind: 'interrupted', from: forker, origin: last.origin };
    copies.push({ mark, body: jsonBody({ cause: 'lost', message } satisfies TaskFailure) });
  }
  const complete = (entries: readonly MailboxEntry[]): Task => {
    if (index.findById(address, undefined) !== undefined)
      throw idTaken({ id, address }, 'and is not this fork');
    const made = index.create({ ...head, task }, input, null);
    for (const [i, entry] of entries.entries()) {
      const { mark } = copies[i];
      for (const dropped of made.timeline.add(entry, mark, 'ample')) index.home.remove(dropped);
      if (mark.checkpoint !== undefined || mark.fresh) index.promises.applied(made, mark, entry);
    }
    return made;
  };
  return {
    frames: copies.map((copy) => frameOf(index, copy)),
    bodies: [input.body, ...copies.map(({ body }) => body)],
    complete,
  };
}

/** The addresses of subtasks and clean-ups follow from that of their parent, so the events that name them change. */
function copiesForFork(source: Task, head: Head): Copy[] {
  const subtasks = new Map<string | undefined, string>();
  let freshRetry = 0;
  return eventsBefore(source, head.task.forkOf!.before).map((event): Copy => {
    const { mark, body } = copyOf(event, source, head);
    if (mark.fresh) freshRetry = event.n;
    if (event.kind === 'child') {
      const link = jsonOf<ChildLink>(event.entry);
      const { address, token } = childOfFork(source.record, head.task, link, mark);
      subtasks.set(link.address, address);
      return { mark: { ...mark, token }, body: jsonBody({ ...link, address }) };
    }
    if (isCleanUp(event)) {
      const cleanUp = cleanUpOf(event.entry);
      const link = { ...cleanUp.call, address: cleanUp.address };
      const { address, token } = childOfFork(source.record, head.task, link, mark, freshRetry);
      const packed = packCleanUp({ ...cleanUp, address });
      return { mark: { ...mark, token }, body: { ...packed, data: Buffer.from(packed.data) } };
    }
    if (event.kind !== 'suspended') return { mark, body };
    const { waits } = jsonOf<{ waits: Wait[] }>(event.entry);
    const renamed = waits.map((wait) => ({ ...wait, name: subtasks.get(wait.name) ?? wait.name }));
    return { mark, body: jsonBody({ waits: renamed }) };
  });
}
