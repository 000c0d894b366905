/**
 * The compact encoding of a task's record and of the parts of its events. Frames, the journal and the archive all have
 * these bytes, so no field may ever move. Browsers load this file, so it must not import from Node.
 */
import type { Writable } from './fields.js';
import type { Packer, Unpacker } from './packing.js';
import { ADDRESS_DIGITS, type Checkpoint, TASK_STATES, type TaskEventKind, type TaskRecord } from './task.js';

/** The kinds of events by their number. */
export const NUMBERED_KINDS = [
  'begin',
  'progress',
  'text',
  'question',
  'later',
  'done',
  'failed',
  'checkpoint',
  'suspended',
  'unanswered',
  'usage',
  'answer',
  'note',
  'cancelled',
  'retry',
  'child',
  'interrupted',
  'resumed',
] as const satisfies readonly TaskEventKind[];

export function packRecord(out: Packer, task: TaskRecord): void {
  out.text(task.address);
  out.text(task.id);
  out.text(task.conversation);
  out.number(task.deadlineAt);
  out.texts(task.labels);
  out.text(task.tenant);
  out.json(task.budget);
  packProgress(out, task);
}

export function unpackRecord(from: Unpacker): TaskRecord {
  const address = from.text()!;
  const id = from.text()!;
  const conversation = from.text() ?? null;
  const deadlineAt = from.number() ?? null;
  const labels = from.texts();
  const tenant = from.name();
  const budget = from.json<TaskRecord['budget']>();
  const task: Writable<TaskRecord> = unpackProgress(from, address);
  task.id = id;
  task.conversation = conversation;
  task.deadlineAt = deadlineAt;
  // Users print records, so an absent field must not show as undefined.
  if (labels !== undefined) task.labels = labels;
  if (tenant !== undefined) task.tenant = tenant;
  if (budget !== undefined) task.budget = budget;
  return task;
}

/**
 * The fields that change from event to event. It also writes `asker`, `parent` and `depth` for rights and limits, and `createdAt`,
 * which tells tasks with one address apart.
 */
export function packProgress(out: Packer, task: TaskRecord): void {
  const { createdAt, error, suspended, usage, waiting, unreadNotes, after, afterCreatedAt } = task;
  const { owner, tenantConcurrency, declaredAt, replace, replacedBy, forkOf, copyOf, sticky } = task;
  out.number(createdAt);
  out.text(task.asker);
  out.text(task.parent);
  out.number(task.depth);
  out.choice(TASK_STATES, task.state);
  out.text(task.worker);
  out.number(task.attempts);
  out.number(task.steps);
  out.number(task.question);
  out.time(task.startedAt, createdAt);
  out.time(task.updatedAt, createdAt);
  out.time(task.endedAt, createdAt);
  const hasOptions =
    after !== undefined ||
    (owner ?? tenantConcurrency ?? replace ?? replacedBy ?? forkOf ?? copyOf ?? sticky) !== undefined;
  const options = hasOptions
    ? {
        owner,
        after,
        afterCreatedAt,
        tenantConcurrency,
        declaredAt,
        replace,
        replacedBy,
        forkOf,
        copyOf,
        sticky,
      }
    : undefined;
  const hasRare = (error ?? suspended ?? usage ?? waiting ?? unreadNotes ?? options) !== undefined;
  out.json(hasRare ? { error, suspended, usage, waiting, unreadNotes, ...options } : undefined);
}

/** The other fields are those of a task without options, and the digits of its address stand for its id. */
export function unpackProgress(from: Unpacker, address: string): TaskRecord {
  const createdAt = from.number()!;
  const task: TaskRecord = {
    address,
    id: address.slice(0, ADDRESS_DIGITS),
    to: address.slice(ADDRESS_DIGITS + 1),
    asker: from.name()!,
    parent: from.name() ?? null,
    depth: from.number()!,
    conversation: null,
    state: from.choice(TASK_STATES)!,
    worker: from.name() ?? null,
    attempts: from.number()!,
    steps: from.number()!,
    question: from.number() ?? null,
    createdAt,
    startedAt: from.time(createdAt) ?? null,
    updatedAt: from.time(createdAt)!,
    endedAt: from.time(createdAt) ?? null,
    deadlineAt: null,
    error: null,
  };
  const rare = from.json<TaskRecord>();
  return rare === undefined ? task : Object.assign(task, rare);
}

export function packCheckpoint(out: Packer, checkpoint: Checkpoint | undefined): void {
  out.text(checkpoint?.name);
  if (checkpoint === undefined) return;
  out.number(checkpoint.ms);
  out.flag(checkpoint.threw);
  out.flag(checkpoint.midText);
  out.number(checkpoint.until);
}

export function unpackCheckpoint(from: Unpacker): Checkpoint | undefined {
  const name = from.name();
  if (name === undefined) return undefined;
  const ms = from.number()!;
  const threw = from.flag();
  const midText = from.flag();
  const until = from.number();
  if ((threw ?? midText ?? until) === undefined) return { name, ms };
  return {
    name,
    ms,
    ...(threw && { threw }),
    ...(midText && { midText }),
    ...(until !== undefined && { until }),
  };
}
