/** The commands by which the homes of one tree of tasks call each other. forward.ts sends them. Each answers with the record. */

import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import { isStopped } from '../../../lib/wire/stops.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import { replyWith } from '../../live/control/task-query.js';
import { find } from '../attempts/access.js';
import { withinBudgetsAbove } from '../life/budget-rules.js';
import { canRunAgain } from '../life/life.js';
import type { Task } from '../life/task.js';
import type { Command } from './command.js';
import { answerRead } from './readers.js';

/** Adds the usage of a task below to this task's account, and to all above it. A budget may refuse what that task wants. */
export const chargeAccount: Command<ReadCall> = (index, { caller, call }, reply, { accounts }) => {
  const task = find(index, caller, call.task, 'read');
  replyWith(answerWithBudget(task, call, accounts.charge(index, task, caller.charge!)), reply);
};

/** Some subtasks have ended or ask a question. That wakes this task if it is suspended for one of them. */
export const wakeParent: Command<ReadCall> = (index, query, reply, parts) => {
  const task = find(index, query.caller, query.call.task, 'read');
  parts.waking.heard(task, query.caller.news!);
  answerRead(index, task, query, reply, parts);
};

/** The parent of this task is suspended for it. From now on, this home sends it a `wakeParent` for each question and the end. */
export const watchSubtask: Command<ReadCall> = (index, query, reply, parts) => {
  const task = find(index, query.caller, query.call.task, 'read');
  task.isAwaited = true;
  answerRead(index, task, query, reply, parts);
};

/** A stopped task above runs again. So does this task if it has stopped, and so do the stopped tasks below it. */
export const resumeSubtask: Command<ReadCall> = (index, query, reply, parts) => {
  const task = find(index, query.caller, query.call.task, 'change');
  index.keepForParent(task);
  if (isStopped(task.record)) {
    parts.restart({ ...query, call: { call: 'step', task: query.call.task, kind: 'retry' } }, reply);
    return;
  }
  if (!canRunAgain(task.record)) void parts.subtasks.keepAll(task, true);
  answerRead(index, task, query, reply, parts);
};

/** `leftAbove` gives the tokens that the budgets above the task have left. */
export async function answerWithBudget(
  task: Task,
  { after }: ReadCall,
  leftAbove: Promise<number>,
): Promise<TaskAnswer> {
  const left = await leftAbove;
  return { task: withinBudgetsAbove(task.safe!, left), steps: [], after };
}
