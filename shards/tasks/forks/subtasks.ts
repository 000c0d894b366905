/** Lets the home of each subtask before a fork's cut copy it, if it had finished by then. The replay submits the others anew. */
import { FlowbusError } from '../../../lib/errors.js';
import { ADDRESS_DIGITS, type ChildLink } from '../../../lib/wire/task.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Head } from '../../stored/marks/mark.js';
import { answerOf, type Forward, SMALL_ROOM } from '../forward.js';
import { isOver } from '../life/life.js';
import { jsonOf } from '../life/messages.js';
import { Task } from '../life/task.js';
import { childOfFork } from '../subtasks/child-ids.js';
import { callerFor, inBatches } from '../subtasks/subtasks.js';
import { eventsBefore, hasEndedBy } from './cut.js';
import { copyOf } from './event-copies.js';

/** Resolves with the digits of the addresses of those that it has copied. */
export async function copySubtasks(
  source: Task,
  head: Head,
  endedBy: number,
  forward: Forward,
): Promise<Set<string>> {
  const { record } = source;
  const { before } = head.task.forkOf!;
  const caller = callerFor(new Task(source.home, { ...head, isDurable: true }), BUS_NAME);
  const subtasks = eventsBefore(source, before)
    .filter(({ kind }) => kind === 'child')
    .map((event) => {
      const link = jsonOf<ChildLink>(event.entry);
      const { address } = childOfFork(record, head.task, link, copyOf(event, source, head).mark);
      return { n: event.n, link, address };
    });
  // Two events may name one subtask.
  const distinct = [...new Map(subtasks.map((one) => [one.address, one])).values()];
  const copied = new Set<string>();
  await inBatches(distinct, async ({ n, link, address }) => {
    try {
      const { task } = await answerOf(forward, {
        mailbox: link.to,
        caller: { ...caller, admin: 'change', address },
        call: { call: 'step', kind: 'fork', task: link.address, endedBy },
        room: SMALL_ROOM,
      });
      if (hasEndedBy(task, endedBy)) copied.add(link.address.slice(0, ADDRESS_DIGITS));
    } catch (error) {
      if ((error as FlowbusError).code !== 'UNKNOWN_TASK') throw error;
      // An open task keeps its subtasks, so this one is not submitted yet.
      if (!isOver(record)) return;
      throw new FlowbusError(
        'PAYLOAD_GONE',
        `The subtask ${link.id} of the task ${record.id} is no longer kept, so the fork would run it again. Fork from before event ${n}.`,
      );
    }
  });
  return copied;
}
