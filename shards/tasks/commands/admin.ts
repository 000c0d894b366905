/** The commands that only admins have. */
import { FlowbusError } from '../../../lib/errors.js';
import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import { TIMED_OUT } from '../../../lib/wire/checkpoint-names.js';
import type { Wait } from '../../../lib/wire/task.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import { whenSafe } from '../attempts/safe-wait.js';
import type { Waits } from '../index/promise-waits.js';
import { hasEnded, isAsking, type Trigger } from '../life/life.js';
import { jsonBody, jsonOf } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { taskToChange } from './asker.js';
import type { Command } from './command.js';

/**
 * Ends the earliest sleep or timed wait of a suspended task, or else lets its question time out. An asker may not, because it
 * could skip an embargo. The events are those that a replay reads anyway, so workers need not know of this command.
 */
export const wake: Command<EventCall> = (index, query, reply) => {
  const task = taskToChange(index, query, reply);
  if (task === null) return;
  const { id, state, suspended } = task.record;
  if (query.caller.admin !== 'change')
    throw new FlowbusError('FORBIDDEN', `Only the admins of ${query.mailbox} may wake a task.`);
  if (hasEnded(task.record)) throw new FlowbusError('TASK_ENDED', `The task ${id} is ${state}.`);
  if (task.writes.length > 0) throw unavailable(`An event of the task ${id} is being stored.`);
  const trigger =
    (suspended?.until ?? 0) > index.now ? endOfWait(task, index.promises.waits, index.now) : null;
  if (trigger === null) throw new FlowbusError('NO_TIMED_WAIT', `The task ${id} ${whyNot(task, index.now)}`);
  index.addEvent(task, { ...trigger, token: query.call.token });
  whenSafe(index, task, reply);
};

function endOfWait(task: Task, promiseWaits: Waits, now: number): Trigger | null {
  const { record, timeline } = task;
  const [sleep] = waitsOf(task)
    .filter((wait) => wait.for === 'time' || (wait.for === 'note' && wait.name !== undefined))
    .flatMap(
      ({ name }) => timeline.all.findLast((event) => event.checkpoint?.name === name)?.checkpoint ?? [],
    )
    .sort((a, b) => a.until! - b.until!);
  const [promise] = waitsOf(task)
    .flatMap((wait) => (wait.for === 'promise' && promiseWaits.find(task, wait.name ?? '')) || [])
    .filter(({ until }) => until !== null && until < (sleep?.until ?? Infinity))
    .sort((a, b) => a.until! - b.until!);
  if (promise !== undefined)
    return {
      kind: 'checkpoint',
      from: BUS_NAME,
      checkpoint: { name: TIMED_OUT + promise.id, ms: 0, midText: true },
    };
  if (sleep === undefined) return isAsking(record) ? { kind: 'answer', from: BUS_NAME } : null;
  // A sleep's checkpoint holds the time at which it ends. 0 is in the past on every worker's clock.
  const checkpoint = { name: sleep.name, ms: 0, until: now, midText: true } as const;
  return { kind: 'checkpoint', from: BUS_NAME, checkpoint, body: jsonBody({ value: 0 }) };
}

function whyNot(task: Task, now: number): string {
  const { suspended } = task.record;
  if (suspended === undefined)
    return 'is not suspended. Only the waits of a durable handler can be skipped, once suspendAfter has passed.';
  if ((suspended.until ?? Infinity) <= now) return 'is due already, and waits for a worker.';
  const subtask = waitsOf(task).find((wait) => wait.for === 'subtask');
  return subtask === undefined
    ? 'waits without a time limit. Answer it, send it a note, resolve its promise, or cancel it.'
    : `waits for the subtask ${subtask.name}.`;
}

function waitsOf({ timeline }: Task): Wait[] {
  return jsonOf<{ waits: Wait[] }>(timeline.all.findLast(({ kind }) => kind === 'suspended')!.entry).waits;
}
