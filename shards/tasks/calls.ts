/** Decides the calls of clients at the home of a task: who may do what, and in which state. */
import { FlowbusError } from '../../lib/errors.js';
import { retryOfFrame } from '../../lib/wire/delivery.js';
import {
  type AskCall,
  canRunAgain,
  hasEnded,
  isWorkerStep,
  type ReadCall,
  type StepCall,
  TASK_MARGIN,
  type TaskAnswer,
  type TaskRecord,
} from '../../lib/wire/task.js';
import { markOf } from '../../lib/wire/task-mark.js';
import type { Caller } from '../control/task-query.js';
import type { Book } from './book.js';
import { addressOf, boundedFailure, isRunning, PAST_DEADLINE } from './life.js';
import { bodyOf, inputOf, jsonBody, type Mark } from './messages.js';
import { handlerEnded, interrupt, isHeld, jobHeldBy, noteHandler, restartAge, tellFate } from './settling.js';
import type { Task } from './task.js';

export type Answer = TaskAnswer;

/** A write that is not safe after this time (ms) waits for a copy. The writer gives that up sooner. */
const SAFE_WAIT = 8000;
/** Questions, answers, notes and subtasks of one task. */
const MAX_LASTING_STEPS = 20_000;

export function ask(book: Book, caller: Caller, call: AskCall): Promise<Answer> {
  const { name, parent } = caller;
  const { to, id, conversation = null, deadline } = call;
  const address = addressOf(to, parent?.address ?? name, id);
  const known = book.byAddress.get(address);
  if (known !== undefined) {
    book.keepForParent(known);
    if (!isOutdated(known, caller)) return whenSafe(known, { isRepeat: true });
    book.runAgain(known, call, { from: name }, parent?.round);
    return whenSafe(known);
  }
  if (caller.isShutOut) throw new FlowbusError('EMERGENCY');
  if (book.home.isUnserved && !call.waitForWorker) throw neverServed(to);
  const { now } = book;
  const task: TaskRecord = {
    address,
    id,
    to,
    asker: name,
    parent: parent?.address ?? null,
    depth: parent === undefined ? 0 : parent.depth + 1,
    conversation,
    state: 'waiting',
    worker: null,
    attempts: 0,
    steps: 0,
    question: null,
    createdAt: now,
    startedAt: null,
    updatedAt: now,
    endedAt: null,
    deadlineAt: deadline === undefined ? null : now + deadline,
    error: null,
  };
  return whenSafe(book.create({ task, parentRound: parent?.round }, call));
}

/** A parent that is run again must not find the children that ended with its failure. */
function isOutdated({ head, record: { state } }: Task, { parent }: Caller): boolean {
  return (parent?.round ?? 0) > (head.parentRound ?? 0) && canRunAgain(state);
}

export function neverServed(mailbox: string): FlowbusError {
  return new FlowbusError(
    'NO_MAILBOX',
    `No agent has ever worked for ${mailbox}. Check the name, start a worker, or ask with waitForWorker.`,
  );
}

/** Answers when all that was written to the task so far is safe. */
export async function whenSafe(
  task: Task,
  fields?: Partial<Pick<Answer, 'after' | 'isRepeat' | 'timeLeft'>>,
): Promise<Answer> {
  const write = task.writes.at(-1);
  const after = fields?.after ?? task.record.steps;
  const outcome = await task.when(() => {
    if (write === undefined || write.isSafe) return task.safe;
    return write.result === 'stored' ? null : write.result;
  }, SAFE_WAIT);
  if (outcome === null || typeof outcome === 'string')
    throw new FlowbusError(outcome ?? 'MAILBOX_UNAVAILABLE');
  return { task: outcome, steps: [], after, isRepeat: fields?.isRepeat, timeLeft: fields?.timeLeft };
}

/** `room` is the size of the caller's frames. */
export async function read(book: Book, caller: Caller, call: ReadCall, room: number): Promise<Answer> {
  const { run, only, wait = 0 } = call;
  if (call.stopped) handlerEnded(book.byAddress.get(call.task), run);
  const task =
    run === undefined ? find(book, caller, call.task, 'read') : findHeld(book, caller, call.task, run);
  if (task.safe === null) await whenSafe(task);
  if (caller.parent !== undefined) book.keepForParent(task);
  if (call.take && caller.parent !== undefined) {
    book.home.mailbox.claim(task.job, caller.name);
    return { task: task.safe!, steps: [], after: call.after };
  }
  if (call.input) {
    const entry = task.findJob() ?? task.input;
    return {
      task: task.safe!,
      steps: [],
      after: call.after,
      input: entry === null ? undefined : bodyOf(entry),
    };
  }
  let { after } = call;
  const look = (): Answer | null => {
    const record = task.safe!;
    const isOver = hasEnded(record.state);
    // A follower may come from the other side of a partition, where the task had more steps.
    if (isOver && after > record.steps) after = record.steps - 1;
    const found = task.steps.read(after, only, room - TASK_MARGIN);
    after = found.steps.length > 0 ? found.after : Math.max(after, record.steps);
    const isLost = run !== undefined && !isHeldBy(task, caller, run);
    return found.steps.length > 0 || isOver || isLost ? { task: record, steps: found.steps, after } : null;
  };
  const isAsker = run === undefined && owns(caller, task.record);
  task.readers += Number(isAsker);
  const answer = await task.when(look, wait);
  task.readers -= Number(isAsker);
  if (answer === null && task.isGone) throw new FlowbusError('MAILBOX_UNAVAILABLE');
  if (run !== undefined && !isHeldBy(task, caller, run)) throw lost(task);
  if (answer === null) return { task: task.safe!, steps: [], after };
  if (isAsker && hasEnded(task.record.state) && answer.after === task.record.steps) book.markRead(task);
  return answer;
}

/** Whether the call may store its body. Only then is it worth fetching a large one. Throws like the call. */
export function mayStore(book: Book, caller: Caller, call: AskCall | StepCall): boolean {
  if (call.call === 'ask') {
    const known = book.byAddress.get(addressOf(call.to, caller.parent?.address ?? caller.name, call.id));
    return known === undefined ? !caller.isShutOut : isOutdated(known, caller);
  }
  if (!isWorkerStep(call.kind)) return !hasEnded(find(book, caller, call.task, 'change').record.state);
  const task = book.byAddress.get(call.task);
  return task !== undefined && isHeldBy(task, caller, call.run!);
}

export function step(book: Book, caller: Caller, call: StepCall): Promise<Answer> {
  return isWorkerStep(call.kind) ? workerStep(book, caller, call) : askerStep(book, caller, call);
}

// The asker.

function askerStep(book: Book, caller: Caller, call: StepCall): Promise<Answer> {
  const { kind, body, token } = call;
  const task = find(book, caller, call.task, 'change');
  const known = token === undefined ? undefined : numberOfToken(task, token);
  if (known !== undefined) return whenSafe(task, { after: known, isRepeat: true });
  tellFate(book, task);
  const { id, state, question } = task.record;
  const from = caller.name;
  if (kind === 'cancelled') {
    if (hasEnded(state)) return whenSafe(task, { isRepeat: true });
    book.addStep(task, caller.isLate ? { kind: 'failed', from, failure: PAST_DEADLINE } : { kind, from });
    return whenSafe(task);
  }
  checkRoomForStep(task);
  if (kind === 'retry') retry(book, task, { from, token });
  else if (kind === 'answer' && (question === null || question !== (call.question ?? question)))
    throw new FlowbusError('NO_QUESTION', `The task ${id} is ${state}, and does not wait for this answer.`);
  else if (hasEnded(state))
    throw new FlowbusError('TASK_ENDED', `The task ${id} is ${state}, and takes no notes.`);
  else book.addStep(task, { kind, from, body, token });
  return whenSafe(task);
}

function retry(book: Book, task: Task, step: { from: string; token: string | undefined }): void {
  const { input, record } = task;
  if (!canRunAgain(record.state))
    throw new FlowbusError(
      'TASK_NOT_FAILED',
      `The task ${record.id} is ${record.state}. Only a failed or cancelled one can run again.`,
    );
  if (task.safe?.state !== record.state) throw new FlowbusError('MAILBOX_UNAVAILABLE');
  const mark = input && markOf<Mark>(input.bytes, input.start, input.end);
  if (input === null || mark === null)
    throw new FlowbusError(
      'TASK_ENDED',
      `The payload of the task ${record.id} is lost. Ask with another id.`,
    );
  book.runAgain(task, inputOf(input, mark.lane!, mark.deadline), step);
}

/** The number of the step with this token, safe or not. */
export function numberOfToken(task: Task, token: string): number | undefined {
  return task.steps.numberOf(token) ?? task.writes.find(({ mark }) => mark.token === token)?.mark.task.steps;
}

export function checkRoomForStep({ steps, writes, record }: Task): void {
  if (steps.lasting + writes.length >= MAX_LASTING_STEPS)
    throw new FlowbusError(
      'TASK_FULL',
      `The task ${record.id} has ${MAX_LASTING_STEPS} questions, answers, notes and subtasks. Split its work.`,
    );
}

// The worker.

function workerStep(book: Book, caller: Caller, call: StepCall): Promise<Answer> {
  const { kind, seq, body } = call;
  const run = call.run!;
  const from = caller.name;
  if (kind === 'begin') return begin(book, caller, call);
  const known = book.byAddress.get(call.task);
  // After a timeout or `fail()`, the handler may still run.
  if (kind === 'done' || kind === 'later' || (call.failure?.cause === 'error' && !call.final))
    handlerEnded(known, run);
  if (known !== undefined && isRepeat(known, from, call))
    return whenSafe(known, { after: known.head.last, isRepeat: true });
  const task = findHeld(book, caller, call.task, run);
  if (kind === 'question') checkRoomForStep(task);
  renew(task);
  if (kind === 'failed') fail(book, task, call);
  else if (kind === 'later') {
    book.addStep(task, { kind, from, run, seq, body: jsonBody({ ms: call.ms }) });
    book.home.mailbox.putOff(task.findJob()!, call.ms!, performance.now(), book.now);
    restartAge(task, book.now);
  } else book.addStep(task, { kind, from, run, seq, body });
  return whenSafe(task);
}

function isRepeat({ head, record }: Task, from: string, { kind, run, seq }: StepCall): boolean {
  if (head.run !== run || record.worker !== from) return false;
  return seq === undefined ? kind === record.state && head.last === record.steps : seq <= (head.seq ?? -1);
}

function begin(book: Book, caller: Caller, { task: address, run, seq }: StepCall): Promise<Answer> {
  const task = book.byAddress.get(address);
  if (task === undefined) throw lost(task);
  const isAgain = task.head.run === run;
  if (isAgain) findHeld(book, caller, address, run!);
  else {
    tellFate(book, task);
    if (hasEnded(task.record.state) || jobHeldBy(task, caller.name) === null) throw lost(task);
    if (isRunning(task.record)) interrupt(book, task);
    book.addStep(task, { kind: 'begin', from: caller.name, run, seq });
    task.lost = null;
    task.awaited = null;
    noteHandler(task);
  }
  renew(task);
  book.home.mailbox.noteBegun(task.findJob()!, false, performance.now());
  const { deadline } = task.findJob()!.followClock(book.home.clockShift);
  const timeLeft = Number.isFinite(deadline) ? Math.max(1, Math.ceil(deadline - book.now)) : undefined;
  return whenSafe(task, { timeLeft, isRepeat: isAgain || undefined });
}

function renew(task: Task): void {
  const job = task.findJob()!;
  job.isConfirmed = true;
  // The job of a worker without a connection waits only as long as that worker may resume.
  if (!job.consumer!.left) task.home.mailbox.renew(job.consumer!, job.offset, performance.now());
}

/** With `retry`, the mailbox counts the failure as it does for a nack, and decides whether an attempt follows. */
function fail(book: Book, task: Task, call: StepCall): void {
  const failure = boundedFailure(call.failure!);
  const job = task.findJob()!;
  const { bytes, start, end, consumer, offset } = job;
  const step = { from: consumer!.name, run: call.run, seq: call.seq, failure };
  const mayRetry = !call.final && retryOfFrame(bytes, start, end) !== null;
  book.checkWritable();
  if (mayRetry) book.home.mailbox.nack(consumer!, offset, failure.message, performance.now(), book.now);
  book.addStep(task, { ...step, kind: mayRetry && task.fate === null ? 'interrupted' : 'failed' });
}

// Who may.

function owns({ name, parent }: Caller, record: TaskRecord): boolean {
  return record.parent === null
    ? parent === undefined && record.asker === name
    : record.parent === parent?.address;
}

/** A foreign task seems not to exist, so that nobody learns the ids of others. */
function find(book: Book, caller: Caller, address: string, action: 'read' | 'change'): Task {
  const task = book.byAddress.get(address);
  const { admin, name } = caller;
  const isAllowed =
    task !== undefined &&
    (owns(caller, task.record) ||
      admin === 'change' ||
      (action === 'read' && (admin === 'read' || task.record.worker === name)));
  if (!isAllowed) throw new FlowbusError('UNKNOWN_TASK');
  return task;
}

function isHeldBy(task: Task, { name }: Caller, run: string): boolean {
  return task.head.run === run && task.record.worker === name && isHeld(task);
}

/** Throws TASK_LOST unless the attempt `run` of the caller has the task. */
export function findHeld(book: Book, caller: Caller, address: string, run: string): Task {
  const task = book.byAddress.get(address);
  if (task === undefined || !isHeldBy(task, caller, run))
    throw lost(task?.record.worker === caller.name ? task : undefined);
  return task;
}

function lost(task: Task | undefined): FlowbusError {
  const { state, error } = task?.record ?? {};
  if (state === 'cancelled') return new FlowbusError('TASK_LOST', 'The task was cancelled.');
  return new FlowbusError('TASK_LOST', error ? `The task has failed: ${error.message}` : undefined);
}
