/** The commands of a task's asker, and of admins. life.ts says in which state a task takes each. */
import { ERRORS, FlowbusError } from '../../../lib/errors.js';
import type { AskCall, EventCall } from '../../../lib/wire/calls/tasks.js';
import { isSameDigest, nameTaken } from '../../../lib/wire/content.js';
import { isStopped } from '../../../lib/wire/stops.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { checkTenant } from '../../../lib/wire/tenants.js';
import type { Budget } from '../../../lib/wire/usage.js';
import { addressOf } from '../../live/control/task-address.js';
import { type Caller, ignoreRefusal, type Reply, refuse, replyWith } from '../../live/control/task-query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { neverServed, unavailable } from '../../stored/mailboxes/errors.js';
import { type Head, readMark } from '../../stored/marks/mark.js';
import { find } from '../attempts/access.js';
import { reserveWorker } from '../attempts/reservations.js';
import { untilSafe, whenSafe } from '../attempts/safe-wait.js';
import { catchUp } from '../attempts/settling.js';
import { resumeParent, runsAgainWithParent } from '../attempts/stops.js';
import { answerOf } from '../forward.js';
import type { TaskIndex } from '../index/task-index.js';
import { budgetOf, failureFromParent, largerOf, raisesNamed } from '../life/budget-rules.js';
import { PAST_DEADLINE } from '../life/failures.js';
import { firstRecordOf, isOpenQuestion, type Refusal, refusalOf, type Trigger } from '../life/life.js';
import { inputOf, sizeOfBody } from '../life/messages.js';
import { checkNotPlain } from '../life/plain-input.js';
import type { Task } from '../life/task.js';
import { checkEventCount } from '../space/event-limits.js';
import type { Command } from './command.js';
import { type AddingCall, type CommandParts, type Query, waitingParentOf } from './command.js';
import { waitsForPayload } from './payload-first.js';

/** The addresses that an id may have. A new task gets the first. 0.5.0 has stored every id under its asker's own name. */
export function addressesOf({ name, owner, parent }: Caller, to: string, id: string): string[] {
  const own = addressOf(to, parent?.address ?? name, id);
  return owner === undefined ? [own] : [addressOf(to, owner, id), own];
}

export function addressesOfAsk(caller: Caller, { to, id }: AskCall): string[] {
  const given = caller.cleanUp ?? caller.address;
  return given === undefined ? addressesOf(caller, to, id) : [given];
}

/** Stores a new task as a job. If the asker has used the id before, it gets that task instead. */
export const submit: Command<AskCall> = (index, query, reply, parts) => {
  const { caller, call } = query;
  const { parent } = caller;
  const [address, former] = addressesOfAsk(caller, call);
  const known =
    index.findById(address, parent?.createdAt) ??
    (former === undefined ? undefined : index.findById(former, undefined));
  if (known !== undefined) {
    checkTenant('task', call.id, known.record, call);
    submitAgain(index, known, query, reply, parts);
    return;
  }
  if (caller.isShutOut) throw new FlowbusError('EMERGENCY');
  if (index.home.isUnserved && !call.waitForWorker) throw neverServed(call.to);
  // Accepted tasks need their subtasks and clean-ups to end.
  if (parent === undefined) index.checkArchive();
  const turnBefore = call.after === undefined ? undefined : turnBeforeOf(index, caller, call);
  if (parent === undefined && call.budget?.name !== undefined && call.budget.tokens !== undefined) {
    checkRoom(index, query);
    setLimitFirst(
      { asker: caller.name, owner: caller.owner, tenant: call.tenant },
      call.budget,
      query,
      reply,
      parts,
    );
    return;
  }
  if (waitsForPayload(index, null, query, reply, parts)) return;
  const head = {
    task: firstRecordOf(address, caller, call, budgetOf(call.budget, parent?.lineage), index.now),
    parentRound: parent?.round,
    parentAt: parent?.createdAt,
    hasDurableParent: parent?.isDurable,
    lineage: parent?.lineage,
  };
  if (turnBefore !== undefined) Object.assign(head.task, turnBefore);
  if (call.replace !== undefined) {
    createReplacing(index, head, query, reply);
    return;
  }
  const task = index.create(head, call, waitingParentOf(caller));
  whenSafe(index, task, reply);
  reserveWorker(index, task, call);
};

/** The fields of the record that name the turn before. Throws UNKNOWN_TASK. */
function turnBeforeOf(
  index: TaskIndex,
  caller: Caller,
  call: AskCall,
): Pick<TaskRecord, 'after' | 'afterCreatedAt'> {
  const { to, after, conversation, tenant } = call;
  if (!after) return { after };
  const turn = addressesOf(caller, to, after)
    .flatMap((address) => index.find(address)?.record ?? [])
    .at(0);
  if (turn !== undefined && turn.conversation === conversation && turn.tenant === tenant)
    return { after, afterCreatedAt: turn.createdAt };
  throw new FlowbusError(
    'UNKNOWN_TASK',
    `The conversation ${conversation} has no turn ${after}. In the option after, pass the id of a task with the same asker, target and tenant.`,
  );
}

/** Answers when the cancels are safe too, so that the asker reads no replaced task as waiting. */
function createReplacing(index: TaskIndex, head: Head, { caller, call }: Query<AskCall>, reply: Reply): void {
  const { replacements, home } = index;
  home.dormant?.loadTied('key', call.key!);
  const { replace, delay, earlier } = replacements.plan(head, call);
  Object.assign(head.task, { replace });
  const task = index.create(head, { ...call, delay }, waitingParentOf(caller));
  // The job may go out before it is safe.
  replacements.cancelIfOutdated(task);
  const settle = async (one: Task): Promise<void> => {
    if (!one.isGone) catchUp(index, one);
    await untilSafe(index, one);
  };
  untilSafe(index, task)
    .then(() => Promise.all([task, ...earlier].map((one) => settle(one).catch(ignoreRefusal))))
    .then(() => whenSafe(index, task, reply))
    .catch((error: unknown) => refuse(reply, error));
}

function submitAgain(
  index: TaskIndex,
  task: Task,
  query: Query<AskCall>,
  reply: Reply,
  parts: CommandParts,
): void {
  const { caller, call } = query;
  index.keepForParent(task);
  if (!runsAgainWithParent(task, caller) || laterOf(index, task) !== null) {
    whenSafe(index, task, reply, { isRepeat: true });
    return;
  }
  // Clean-ups have undone its steps, and a parent has no way to ask for a fresh retry.
  const fresh = task.dueCleanUps.length > 0 || undefined;
  checkRunningAgain(index, task, fresh, parts);
  if (returnsFromArchiveFirst(index, task, query, reply, parts)) return;
  if (waitsForPayload(index, null, query, reply, parts)) return;
  const budget = largerOf(call.budget, task.record.budget);
  const { name: from, failedSteps, elsewhere } = caller;
  const sticky = index.sticky.atRetry(task, elsewhere, caller.sticky);
  index.runAgain(
    task,
    call,
    { kind: 'retry', from, budget, fresh, failedSteps, elsewhere, sticky },
    caller.parent,
  );
  whenSafe(index, task, reply);
}

/** Stores the answer to the open question, or a note that the handler reads when it wants to. */
export const tellHandler: Command<AddingCall> = (index, query, reply, parts) => {
  const task = taskToChange(index, query, reply);
  if (task === null) return;
  const { kind, body, token, question } = query.call;
  const trigger = { kind, from: query.caller.name, body, token, digest: digestOfEvent(query.call), question };
  checkEventCount(task);
  checkTaken(task, trigger);
  if (kind === 'answer') checkInTime(index, task);
  checkNotPlain(task, kind, body);
  if (kind === 'answer' && question === undefined) checkFirstQuestion(task);
  if (waitsForPayload(index, task, query, reply, parts)) return;
  index.addEvent(task, trigger);
  if (kind === 'note') task.timeline.areNotesRead ??= false;
  whenSafe(index, task, reply);
};

/**
 * Ends an open or stopped task with the event `cancelled`, and leaves a finished one as it is. When that event is safe, `Tasks.#close`
 * does the rest. A parent that has failed by its deadline or its budget fails its subtasks for the same reason instead.
 */
export const cancel: Command<EventCall> = (index, query, reply, parts) => {
  const task = taskToChange(index, query, reply);
  if (task === null) return;
  if (isStopped(task.record)) {
    checkNotDeleting(index, task);
    if (returnsFromArchiveFirst(index, task, query, reply, parts)) return;
  }
  const { name: from, isLate, overBudget } = query.caller;
  const failure = isLate ? PAST_DEADLINE : failureFromParent(task, overBudget);
  const trigger: Trigger = failure ? { kind: 'failed', from, failure } : { kind: 'cancelled', from };
  whenSafe(index, task, reply, { isRepeat: !index.addEvent(task, trigger) || undefined });
};

/** Gives a failed or cancelled task a new job with its stored payload. */
export const retry: Command<EventCall> = (index, query, reply, parts) => {
  const task = taskToChange(index, query, reply);
  if (task === null) return;
  const { input, record } = task;
  const { token, fresh, failedSteps, budget, elsewhere = query.caller.elsewhere } = query.call;
  const trigger: Trigger = {
    kind: 'retry',
    from: query.caller.name,
    token,
    fresh,
    failedSteps,
    elsewhere,
    budget,
  };
  checkTaken(task, trigger);
  if ((query.call.counted?.steps ?? record.steps) !== record.steps)
    throw new FlowbusError('TASK_OUTDATED', `The task ${record.id} has changed since it was counted.`);
  checkNotOutdated(index, task);
  checkRunningAgain(index, task, fresh, parts);
  if (!fresh) checkEventCount(task);
  if (task.safe?.steps !== record.steps)
    throw unavailable(`The end of the task ${record.id} is being stored.`);
  if (raisesNamed(record, budget)) {
    setLimitFirst(record, { ...budget, name: record.budget!.name }, query, reply, parts);
    return;
  }
  if (returnsFromArchiveFirst(index, task, query, reply, parts)) return;
  const mark = input && readMark(input);
  if (input === null || mark === null)
    throw new FlowbusError(
      'TASK_ENDED',
      `The payload of the task ${record.id} is lost. Submit it with another id.`,
    );
  const { parent, resumes } = query.caller;
  const sticky = index.sticky.atRetry(task, elsewhere, query.caller.sticky);
  index.runAgain(task, inputOf(input, mark.lane!, mark.deadline), { ...trigger, sticky }, resumes && parent);
  if (isStopped(record) && record.parent !== null && parent === undefined)
    untilSafe(index, task).then(() => resumeParent(parts.forward, record.parent!), ignoreRefusal);
  whenSafe(index, task, reply);
};

// Guards.

/** Throws UNKNOWN_TASK unless the caller may change the task. Returns null after it has answered a repeated call. */
export function taskToChange(
  index: TaskIndex,
  { caller, call }: Query<EventCall>,
  reply: Reply,
): Task | null {
  const task = find(index, caller, call.task, 'change');
  if (call.counted !== undefined && call.counted.createdAt !== task.record.createdAt)
    throw new FlowbusError('UNKNOWN_TASK');
  const known = call.token === undefined ? undefined : task.numberOfToken(call.token);
  if (known !== undefined) {
    checkSameEvent(task, call);
    whenSafe(index, task, reply, { after: known, isRepeat: true });
    return null;
  }
  catchUp(index, task);
  return task;
}

/** An answer stands for its question too. */
function digestOfEvent({ digest, question = 0 }: EventCall): number | undefined {
  return digest === undefined ? undefined : (digest ^ question) >>> 0;
}

function checkSameEvent(task: Task, call: EventCall): void {
  const first = task.markOfToken(call.token!);
  // A `wake` is stored as an event of another kind.
  const isSameKind = first?.kind === call.kind || (call.kind === 'wake' && first?.from === BUS_NAME);
  if (first === undefined || (isSameKind && isSameDigest(first.digest, digestOfEvent(call)))) return;
  throw nameTaken(
    `The id ${call.token} already stands for another event of the task ${task.record.id}: number ${first.task.steps} (${first.kind}).`,
  );
}

/** Without a worker, nothing ends a question at its timeout. So the first late answer does. */
function checkInTime(index: TaskIndex, task: Task): void {
  if (index.now <= endOfQuestion(task)) return;
  index.addEvent(task, { kind: 'answer', from: BUS_NAME });
  throw new FlowbusError('NO_QUESTION', `The question of the task ${task.record.id} has timed out.`);
}

/** A question that 0.5.0 has stored shows its timeout only in the suspension. */
function endOfQuestion({ record: { question, suspended }, timeline }: Task): number {
  const event = timeline.find(question);
  const timeout = event && readMark(event.entry)?.timeout;
  if (timeout !== undefined) return event!.at + timeout;
  return (suspended?.for.join() === 'answer' && suspended.until) || Number.POSITIVE_INFINITY;
}

/** The address of the task that replaces this one, or null. A stopped task that holds its key is not replaced. */
function laterOf(index: TaskIndex, task: Task): string | null {
  return task.record.replace === undefined || task.keyOfStop
    ? null
    : index.replacements.laterThan(task.record);
}

function checkNotOutdated(index: TaskIndex, task: Task): void {
  const address = laterOf(index, task);
  if (address === null) return;
  const problem = `The task ${task.record.id} would undo the later task ${address}, which replaces it.`;
  throw new FlowbusError('TASK_OUTDATED', `${problem} ${ERRORS.TASK_OUTDATED.remedy}`);
}

function checkTaken({ head, record }: Task, trigger: Trigger): void {
  const refusal = refusalOf(head, trigger);
  if (refusal !== null) throw refused(refusal, record);
}

/** An answer without a number may repeat the one before it, as after a double click. */
function checkFirstQuestion({ record, timeline }: Task): void {
  if (isOpenQuestion(record, timeline.all.find(({ kind }) => kind === 'question')?.n)) return;
  throw new FlowbusError('NO_QUESTION', `The task ${record.id} has asked before, so name the question.`);
}

function refused(code: Refusal, { id, state }: TaskRecord): FlowbusError {
  const why = {
    NO_QUESTION: ', and does not wait for this answer.',
    TASK_ENDED: ', and takes no notes.',
    TASK_NOT_FAILED: '. Only a failed or cancelled one can run again.',
    TASK_LOST: '.',
  };
  return new FlowbusError(code, `The task ${id} is ${state}${why[code]}`);
}

function checkRunningAgain(
  index: TaskIndex,
  task: Task,
  isFresh: boolean | undefined,
  { subtasks, cleanUps }: CommandParts,
): void {
  checkNotDeleting(index, task);
  subtasks.checkStopped(task);
  cleanUps.checkRetry(index, task, isFresh === true);
}

/** A submission for which the mailbox or its asker has no room must not change the limit of its budget. */
function checkRoom(index: TaskIndex, { caller, call }: Query<AskCall>): void {
  const size = sizeOfBody(call.body);
  index.spaceForJob(null, size);
  index.home.storedLimit?.reserveParts(caller.name, size)();
}

function checkNotDeleting(index: TaskIndex, { record: { address, id } }: Task): void {
  if (index.transitOf(address) === 'deleting') throw unavailable(`An admin is deleting the task ${id}.`);
}

/** Stores the limit of a named budget. The command then starts again without the tokens, which are no limit of the task's own. */
function setLimitFirst(
  { asker, owner = asker, tenant }: Pick<TaskRecord, 'asker' | 'owner' | 'tenant'>,
  { name, tokens, tasks }: Budget,
  query: Query<AskCall | EventCall>,
  reply: Reply,
  { accounts, restart }: CommandParts,
): void {
  const call = { ...query.call, budget: { name, tasks } };
  const origin = call.call === 'step' ? { isRetry: true } : { declaredAt: call.declaredAt };
  const limit = { owner, name: name!, tenant, tokens: tokens!, ...origin };
  const stored = accounts.named.ask({ action: 'limit', ...limit });
  replyWith(
    stored.then(() => answerOf(restart, { ...query, call })),
    reply,
  );
}

/** Returns true if the task is archived. Its messages are then written back, and the command starts again. */
function returnsFromArchiveFirst(
  index: TaskIndex,
  task: Task,
  query: Query<AskCall | EventCall>,
  reply: Reply,
  { restart }: CommandParts,
): boolean {
  if (task.stage !== 'archived') return false;
  replyWith(
    index.bringBack(task).then(() => answerOf(restart, query)),
    reply,
  );
  return true;
}
