/** The handlers of `/v1/bulk`. See docs/openapi.yaml. */
import { FlowbusError } from '../../../../lib/errors.js';
import { idOfRetry } from '../../../../lib/telemetry/bulk.js';
import {
  type BulkAction,
  type BulkResult,
  type CountedTask,
  MAX_BULK_BATCH,
} from '../../../../lib/wire/bulk.js';
import { type EventCall, RETRY_OPTIONS } from '../../../../lib/wire/calls/tasks.js';
import { Fields } from '../../../../lib/wire/fields.js';
import { mailboxOfTask } from '../../../../lib/wire/task.js';
import { isCancelled } from '../../../tasks/life/life.js';
import { BulkSelection } from '../bulk-selection.js';
import type { AuthorisedCall } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames, flagOf } from './query.js';
import type { TaskCaller } from './task-caller.js';
import { bulkFilterOf, valuesOf } from './task-query.js';
import { handler, type TaskHandler } from './tasks.js';

const MAX_ADDRESS = 255;
const MAX_BODY = MAX_BULK_BATCH * 1024;
/** This many changes begin in one cycle of the shard. Other clients are served in between. */
const CHANGES_PER_CYCLE = 32;
/** These refusals say that the task is no longer the one that was counted. */
const OUTDATED: readonly string[] = ['UNKNOWN_TASK', 'TASK_NOT_FAILED', 'TASK_OUTDATED'];

export function selectTasks(action: BulkAction): TaskHandler {
  return handler(async (call, caller) => {
    const filter = bulkFilterOf(call, action);
    const isMine = flagOf(call.query, 'mine') ?? false;
    return caller.repeat(
      (context, client, cursor) =>
        new BulkSelection(context, isMine ? { ...client, admin: undefined } : client, action, filter).page(
          cursor,
        ),
      call.query.get('cursor') || null,
    );
  });
}

/** Each task gets a call of its own, so the rights and rates are those of single changes. */
export function changeTasks(action: BulkAction): TaskHandler {
  return handler(async (call, caller, api) => {
    checkNames(call.query, action === 'retry' ? ['failedSteps', 'elsewhere'] : []);
    const { failedSteps, elsewhere } = RETRY_OPTIONS;
    const options = action === 'retry' ? valuesOf(call, { failedSteps, elsewhere }) : {};
    const result: BulkResult = { changed: 0, skipped: 0, errors: [] };
    const changes: Promise<void>[] = [];
    for (const { address: task, createdAt, steps } of await tasksIn(call, api)) {
      const event =
        action === 'retry'
          ? ({ ...options, kind: 'retry', token: idOfRetry(steps), counted: { createdAt, steps } } as const)
          : ({ kind: 'cancelled', counted: { createdAt } } as const);
      if (changes.push(change(caller, { call: 'step', task, ...event }, result)) % CHANGES_PER_CYCLE === 0)
        await api.context.exchange.chores.nextSlice('changing tasks');
    }
    await Promise.all(changes);
    return result;
  });
}

async function change(caller: TaskCaller, event: EventCall, result: BulkResult): Promise<void> {
  try {
    const { task, isRepeat } = await caller.call(event);
    // A subtask may have been cancelled with its parent just now.
    const isChanged = event.kind === 'retry' ? !isRepeat : isCancelled(task);
    result[isChanged ? 'changed' : 'skipped']++;
  } catch (error) {
    const { code, message } = error instanceof FlowbusError ? error : new FlowbusError('INTERNAL');
    if (OUTDATED.includes(code)) result.skipped++;
    else result.errors.push({ address: event.task, code, message });
  }
}

async function tasksIn(call: AuthorisedCall, { bodies }: HttpApi): Promise<CountedTask[]> {
  const bytes = await bodies.read(call, { small: MAX_BODY, limit: MAX_BODY, reserve: () => () => {} });
  let body: unknown;
  try {
    body = JSON.parse(new TextDecoder().decode(bytes));
  } catch {
    throw new FlowbusError('BAD_OPTION', 'The body must be JSON. Send the answer of a GET to this path.');
  }
  return new Fields(body, 'BAD_OPTION', 'body').objects('tasks', MAX_BULK_BATCH, (task) => {
    const address = task.text('address', 1, MAX_ADDRESS);
    if (mailboxOfTask(address) === null) task.refuse('address', 'the address of a task');
    const number = (name: string): number => task.integer(name, 0, Number.MAX_SAFE_INTEGER);
    return { address, createdAt: number('createdAt'), steps: number('steps') };
  });
}
