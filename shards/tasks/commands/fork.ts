/**
 * Makes a fork: a new task with the events of another before a cut. Those events are what a crash at the cut would have
 * left, so a worker replays a fork like any task whose worker was lost. The fork's subtasks are copied first, then its
 * events, and its job comes last. So nothing runs unless all is there.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { StepCall } from '../../../lib/wire/calls/tasks.js';
import { idTaken } from '../../../lib/wire/content.js';
import { timeOfEnd } from '../../../lib/wire/fork.js';
import { LANE_NORMAL } from '../../../lib/wire/frame.js';
import {
  type ChildLink,
  endsTask,
  isCleanUp,
  type StepKind,
  type TaskAnswer,
  type TaskFailure,
  type TaskRecord,
  type Wait,
} from '../../../lib/wire/task.js';
import { isGeneratedId } from '../../../lib/wire/task-ids.js';
import { type Caller, replyWith } from '../../live/control/task-query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import type { Head, Mark } from '../../stored/marks/mark.js';
import { find } from '../attempts/access.js';
import { untilSafe, whenSafe } from '../attempts/safe-wait.js';
import { answerOf, SMALL_ROOM } from '../forward.js';
import type { TaskIndex } from '../index/task-index.js';
import { cleanUpOf, packCleanUp } from '../life/clean-up-steps.js';
import { firstRecordOf, hasEnded, isOver } from '../life/life.js';
import { type Input, jsonBody, jsonOf, NO_BODY } from '../life/messages.js';
import type { KeptStep } from '../life/steps.js';
import { Task } from '../life/task.js';
import { childOfFork } from '../subtasks/child-ids.js';
import { type Copy, copyOf, frameOf, inputOfTask, type Plan, storeCopies } from '../subtasks/step-copies.js';
import { callerFor, inBatches } from '../subtasks/subtasks.js';
import { addressesOf } from './asker.js';
import type { Command, CommandParts } from './command.js';

/** The copy of a subtask has what its parent can read. If it ever runs again, it begins anew. */
const ONLY_FOR_REPLAYS: readonly StepKind[] = ['checkpoint', 'child', 'suspended', 'usage'];

/** By address: the forks that are being made. The limit on open calls bounds them. */
const underWay = new WeakMap<TaskIndex, Map<string, Promise<unknown>>>();

/** Answers with the record of the fork. If the id stands for the same fork already, it gets that one. */
export const fork: Command<StepCall> = (index, query, reply, parts) => {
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
  const retries = stepsBefore(source, before).filter(({ kind }) => kind === 'retry').length;
  return {
    task: { ...first, ...turn, forkOf: { address: record.address, before } },
    round: retries || undefined,
  };
}

function stepsBefore({ steps }: Task, before: number): KeptStep[] {
  return steps.all.filter(({ n, kind }) => n < before && !endsTask(kind));
}

async function makeFork(
  index: TaskIndex,
  source: Task,
  head: Head,
  forker: string,
  parts: CommandParts,
): Promise<TaskAnswer> {
  inputForFork(source);
  await copySubtasks(index, source, head, parts);
  const task = await storeCopies(index, source.record, (found) => planFork(index, found, head, forker));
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

function inputForFork(source: Task): Input {
  const input = inputOfTask(source);
  if (input !== null) return input;
  throw new FlowbusError(
    'PAYLOAD_GONE',
    `The input of the task ${source.record.id} is evicted or damaged, so it cannot be forked. Raise archiveSize to keep more.`,
  );
}

function planFork(index: TaskIndex, source: Task, head: Head, forker: string): Plan<Task> {
  const { address, id, forkOf } = head.task;
  const input = inputForFork(source);
  const copies = copiesForFork(source, head);
  const last = copies.at(-1)?.mark;
  // A step at the cut ends the copied attempt, for the replay and for all who follow the fork.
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
      for (const dropped of made.steps.add(entry, mark, 'ample')) index.home.remove(dropped);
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

/** The addresses of subtasks and clean-ups follow from that of their parent, so the steps that name them change. */
function copiesForFork(source: Task, head: Head): Copy[] {
  const subtasks = new Map<string | undefined, string>();
  let freshRetry = 0;
  return stepsBefore(source, head.task.forkOf!.before).map((step): Copy => {
    const { mark, body } = copyOf(step, source, head);
    if (mark.fresh) freshRetry = step.n;
    if (step.kind === 'child') {
      const link = jsonOf<ChildLink>(step.entry);
      const { address, token } = childOfFork(source.record, head.task, link, mark);
      subtasks.set(link.address, address);
      return { mark: { ...mark, token }, body: jsonBody({ ...link, address }) };
    }
    if (isCleanUp(step)) {
      const cleanUp = cleanUpOf(step.entry);
      const link = { ...cleanUp.call, address: cleanUp.address };
      const { address, token } = childOfFork(source.record, head.task, link, mark, freshRetry);
      const packed = packCleanUp({ ...cleanUp, address });
      return { mark: { ...mark, token }, body: { ...packed, data: Buffer.from(packed.data) } };
    }
    if (step.kind !== 'suspended') return { mark, body };
    const { waits } = jsonOf<{ waits: Wait[] }>(step.entry);
    const renamed = waits.map((wait) => ({ ...wait, name: subtasks.get(wait.name) ?? wait.name }));
    return { mark, body: jsonBody({ waits: renamed }) };
  });
}

// Subtasks.

/** Lets the home of each subtask before the cut copy it, if it had finished by then. The replay submits the others anew. */
async function copySubtasks(
  index: TaskIndex,
  source: Task,
  head: Head,
  { forward }: CommandParts,
): Promise<void> {
  const { record } = source;
  const { before } = head.task.forkOf!;
  const endedBy = source.steps.all.find(({ n }) => n >= before)?.at ?? index.now;
  const caller = callerFor(new Task(index.home, { ...head, isDurable: true }), BUS_NAME);
  const subtasks = stepsBefore(source, before)
    .filter(({ kind }) => kind === 'child')
    .map((step) => {
      const link = jsonOf<ChildLink>(step.entry);
      const { address } = childOfFork(record, head.task, link, copyOf(step, source, head).mark);
      return { n: step.n, link, address };
    });
  // Two steps may name one subtask.
  const distinct = [...new Map(subtasks.map((one) => [one.address, one])).values()];
  await inBatches(distinct, async ({ n, link, address }) => {
    try {
      await answerOf(forward, {
        mailbox: link.to,
        caller: { ...caller, admin: 'change', address },
        call: { call: 'step', kind: 'fork', task: link.address, endedBy },
        room: SMALL_ROOM,
      });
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
}

/** At the home of a subtask. Copies it for the fork that calls, if it has finished by `endedBy`. */
export const copySubtask: Command<StepCall> = (index, { caller, call }, reply) => {
  const { safe } = find(index, caller, call.task, 'change');
  if (safe === null) throw unavailable('A subtask is being stored.');
  const answer = { task: safe, steps: [], after: 0 };
  const isDue = isOver(safe) && timeOfEnd(safe)! <= call.endedBy!;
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
  const steps = source.steps.all.filter(({ kind }) => !ONLY_FOR_REPLAYS.includes(kind));
  const copies = steps.map((step) => copyOf(step, source, whileOpen));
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
