/**
 * Makes a fork: a new task with the events of another before a cut. Those events are what a crash at the cut would have
 * left, so a worker replays a fork like any task whose worker was lost. The fork's subtasks are copied first, then its
 * states and events, and its job comes last. So nothing runs unless all is there.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import { idTaken } from '../../../lib/wire/content.js';
import { LANE_NORMAL } from '../../../lib/wire/frame.js';
import type { TaskAnswer, TaskRecord } from '../../../lib/wire/task.js';
import { isGeneratedId } from '../../../lib/wire/task-ids.js';
import { type Caller, replyWith } from '../../live/control/task-query.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import type { Head } from '../../stored/marks/mark.js';
import { find } from '../attempts/access.js';
import { untilSafe, whenSafe } from '../attempts/safe-wait.js';
import { cutOf, eventsBefore, timeOfCut } from '../forks/cut.js';
import { storeCopies } from '../forks/event-copies.js';
import { inputForFork, planFork } from '../forks/events.js';
import { copySubtasks } from '../forks/subtasks.js';
import { answerOf } from '../forward.js';
import type { TaskIndex } from '../index/task-index.js';
import { firstRecordOf, hasEnded } from '../life/life.js';
import { NO_BODY } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { addressesOf } from './asker.js';
import type { Command, CommandParts } from './command.js';

/** By address: the forks that are being made. The limit on open calls bounds them. */
const underWay = new WeakMap<TaskIndex, Map<string, Promise<unknown>>>();

/** Answers with the record of the fork. If the id stands for the same fork already, it gets that one. */
export const fork: Command<EventCall> = (index, query, reply, parts) => {
  const { caller, call } = query;
  const source = find(index, caller, call.task, 'change');
  const [id, before] = [call.id!, call.before!];
  const asker = askerOfFork(source.record, caller, id);
  const addresses = addressesOf(asker, source.record.to, id);
  const known = addresses.flatMap((address) => index.findById(address, undefined) ?? []).at(0);
  if (known !== undefined) {
    const { forkOf } = known.record;
    if (forkOf?.address !== call.task || forkOf.before !== before)
      throw idTaken(known.record, 'and is not this fork');
    whenSafe(index, known, reply, { isRepeat: true });
    return;
  }
  const [address] = addresses;
  const making = underWay.getOrInsertComputed(index, () => new Map());
  if (making.has(address)) {
    replyWith(
      making.get(address)!.then(() => answerOf(parts.restart, query)),
      reply,
    );
    return;
  }
  checkCut(source, before);
  index.checkArchive();
  const head = headOfFork(source, asker, { address, id, before }, index.now);
  const made = makeFork(index, source, head, caller.name, parts).finally(() => making.delete(address));
  making.set(address, Promise.allSettled([made]));
  replyWith(made, reply);
};

/** The fork belongs to the asker of its source, whose name the encryption and the signature of the input cover. */
function askerOfFork({ asker, owner }: TaskRecord, caller: Caller, id: string): Caller {
  return {
    name: asker,
    owner: owner ?? (caller.name === asker && !isGeneratedId(id) ? caller.owner : undefined),
  };
}

function checkCut(source: Task, before: number): void {
  const { safe, record } = source;
  if (safe === null) throw unavailable(`The task ${record.id} is being stored.`);
  const last = safe.steps + Number(!hasEnded(safe));
  if (before > last)
    throw new FlowbusError(
      'BAD_OPTION',
      `The task ${record.id} has ${safe.steps} events, so "before" must be from 1 to ${last}.`,
    );
  const cleanUp = source.dueCleanUps.find(({ n }) => n < before);
  if (cleanUp !== undefined)
    throw new FlowbusError(
      'TASK_CLEANED_UP',
      `The clean-up in event ${cleanUp.n} of the task ${record.id} has undone some of its steps. Fork from before those steps.`,
    );
}

function headOfFork(
  source: Task,
  asker: Caller,
  { address, id, before }: { address: string; id: string; before: number },
  now: number,
): Head {
  const { record } = source;
  const { to, labels, tenant, after, afterCreatedAt, createdAt } = record;
  // The fork of a subtask has no parent, so it lacks the conversation and the limits of that tree.
  const { conversation, budget, tenantConcurrency, declaredAt }: Partial<TaskRecord> =
    record.parent === null ? record : {};
  const options = { id, to, labels, tenant, tenantConcurrency, conversation: conversation ?? undefined };
  const call = { call: 'ask', lane: LANE_NORMAL, body: NO_BODY, ...options } as const;
  // The copied checkpoints may name files on the source's host.
  const caller = { ...asker, sticky: record.sticky };
  // With the source's `declaredAt`, the fork does not override a later limit of its tenant.
  const first = firstRecordOf(address, caller, { ...call, declaredAt: declaredAt ?? createdAt }, budget, now);
  // In a conversation, the fork takes the place of its source.
  const turn = conversation && { after, afterCreatedAt: afterCreatedAt ?? createdAt - 1 };
  const retries = eventsBefore(source, before).filter(({ kind }) => kind === 'retry').length;
  return {
    task: { ...first, ...turn, forkOf: { address: record.address, before } },
    round: retries || undefined,
  };
}

async function makeFork(
  index: TaskIndex,
  source: Task,
  head: Head,
  forker: string,
  parts: CommandParts,
): Promise<TaskAnswer> {
  inputForFork(source);
  const forkOf = head.task.forkOf!;
  const at = timeOfCut(source, forkOf.before, index.now);
  // The source may leave the memory during the next wait.
  const cut = cutOf(source, head.task, at);
  const subtasks = await copySubtasks(source, head, at, parts.forward);
  const states = await parts.copyStates(index.home, { ...cut, subtasks });
  const whole = { ...head, task: { ...head.task, forkOf: { ...forkOf, states } } };
  const task = await storeCopies(index, source.record, (found) => planFork(index, found, whole, forker));
  try {
    await untilSafe(index, task);
  } catch (error) {
    // The journal has refused the job.
    const { isClosed, isOutranked } = index.home.role;
    if (task.isGone && task.safe === null && !isClosed && !isOutranked)
      for (const entry of task.kept) index.home.remove(entry);
    throw error;
  }
  // The homes of the copied subtasks may have looked for the fork before it existed.
  void parts.subtasks.keepAll(task, false);
  return { task: task.safe!, steps: [], after: task.safe!.steps };
}
