/**
 * The *mark* of a message says what the message is to its task. One message of a task has the whole record: its job,
 * later its `input`, or else its last event. All others have a *brief* mark, with only what changes from event to event.
 * Releases before 0.3.0 wrote each mark whole, and as JSON.
 */
import {
  NUMBERED_KINDS,
  packCheckpoint,
  packProgress,
  packRecord,
  unpackCheckpoint,
  unpackProgress,
  unpackRecord,
} from '../../../lib/wire/compact-record.js';
import { endOfExtension } from '../../../lib/wire/extensions.js';
import { type Packer, Unpacker } from '../../../lib/wire/packing.js';
import {
  ADDRESS_DIGITS,
  type Checkpoint,
  ownerOf,
  type TaskEventKind,
  type TaskRecord,
} from '../../../lib/wire/task.js';
import { findMark, MarkForm, markOf } from '../../../lib/wire/task-mark.js';
import type { CallUsage } from '../../../lib/wire/usage.js';
import { packLineage, unpackLineage } from '../../live/control/task-messages.js';
import type { Lineage, Tally } from '../../live/control/task-query.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Party } from '../mailbox-queue/party.js';

export type Frame = Pick<MailboxEntry, 'bytes' | 'start' | 'end'>;

/** All that a home knows of a task after one of its messages. It lacks `usage`, see tasks/life/tallies.ts. */
export interface Head {
  readonly task: TaskRecord;
  /** The name of the latest attempt, and the `seq` and the number of its latest event. */
  readonly run?: string | undefined;
  readonly seq?: number | undefined;
  readonly last?: number | undefined;
  /** How often it was run again, and how often its parent had been when it asked. */
  readonly round?: number | undefined;
  readonly parentRound?: number | undefined;
  /** When its parent was created. */
  readonly parentAt?: number | undefined;
  /** The handler of the latest attempt is durable, and so was that of the parent when it asked. */
  readonly isDurable?: true | undefined;
  readonly hasDurableParent?: true | undefined;
  readonly lineage?: Lineage | undefined;
}

/** The value of the task extension. A job has no `kind`. */
export interface Mark extends Head {
  readonly kind?: TaskEventKind | 'input' | 'seen' | 'tally' | undefined;
  /** The agent that made the event. */
  readonly from?: string | undefined;
  /** Recognises a repeat of the event. For a `child` it is the child's address. */
  readonly token?: string | undefined;
  /** The content that the token stands for, or that of a question. See `digestOfContent`. */
  readonly digest?: number | undefined;
  /** For `question`: the milliseconds within which an answer counts. */
  readonly timeout?: number | undefined;
  /** For `text`: see `Piece`. */
  readonly textEnd?: number | undefined;
  readonly checkpoint?: Checkpoint | undefined;
  readonly usage?: CallUsage | undefined;
  readonly tally?: Tally | undefined;
  /** See `TaskEvent`, and tasks/forks/event-copies.ts. */
  readonly origin?: string | undefined;
  /** For `retry`: the checkpoints before it no longer count. */
  readonly fresh?: boolean | undefined;
  /** The asker was waiting for this last event, or it is a cancel. So no `seen` follows. */
  readonly isRead?: true | undefined;
  /** An `input` keeps these for the next job. */
  readonly lane?: number | undefined;
  readonly deadline?: number | undefined;
}

/** These bytes are stored. The kinds of events come last, so that a new one moves no other. */
const KINDS = ['input', 'seen', 'tally', ...NUMBERED_KINDS] as const;

const unpacker = new Unpacker();

export function headOf({
  task,
  run,
  seq,
  last,
  round,
  parentRound,
  parentAt,
  isDurable,
  hasDurableParent,
  lineage,
}: Mark): Head {
  return {
    task,
    run,
    seq,
    last,
    round,
    parentRound,
    parentAt,
    isDurable,
    hasDurableParent,
    lineage,
  } satisfies Record<keyof Head, unknown>;
}

/** Completes a brief mark with the head of a whole one. */
export function withRecord(brief: Mark, whole: Head): Mark {
  const { id, conversation, deadlineAt, labels, tenant, budget } = whole.task;
  const { parentRound, parentAt, hasDurableParent, lineage } = whole;
  // V8 clones an object quickly, but takes some microseconds to copy its fields into an empty one.
  const task = Object.assign({ ...brief.task }, { id, conversation, deadlineAt, labels, tenant, budget });
  return Object.assign({ ...brief }, { task, parentRound, parentAt, hasDurableParent, lineage });
}

/**
 * The asker that a task and those below it count for. A tenant's limit and a named budget are names, so they belong to the
 * owner. A subtask that 0.1.0 has stored does not know its root's asker.
 */
export function askerOfTree({ task, lineage }: Head): string {
  const hasNamedLimit = (task.tenantConcurrency ?? task.budget?.name) !== undefined;
  return lineage?.asker ?? (hasNamedLimit ? ownerOf(task) : task.asker);
}

export function partyOf(head: Head): Party {
  const { tenant, tenantConcurrency: concurrency, createdAt, declaredAt } = head.task;
  const asker = askerOfTree(head);
  return concurrency === undefined
    ? { asker, tenant }
    : { asker, tenant, concurrency, createdAt, declaredAt, isRetry: Boolean(head.round) };
}

/** Null unless the frame is a message of a task. */
export function formOf({ bytes, start, end }: Frame): MarkForm | null {
  const value = findMark(bytes, start, end);
  return value < 0 ? null : (bytes[value] as MarkForm);
}

function isCompact(frame: Frame): boolean {
  const form = formOf(frame);
  return form === MarkForm.whole || form === MarkForm.brief;
}

/** A whole mark begins as `markOf` expects it in a job. */
export function packMark(out: Packer, mark: Mark, form: MarkForm): void {
  const { task, from, usage, tally, fresh, lane, deadline, digest, timeout, origin } = mark;
  out.byte(form);
  if (form === MarkForm.whole) packRecord(out, task);
  else {
    out.text(task.address.slice(0, ADDRESS_DIGITS));
    packProgress(out, task);
  }
  out.text(mark.run);
  const hasRare = (usage ?? tally ?? fresh ?? lane ?? deadline ?? digest ?? timeout ?? origin) !== undefined;
  out.json(hasRare ? { usage, tally, fresh, lane, deadline, digest, timeout, origin } : null);
  out.choice(KINDS, mark.kind);
  // Most events come from the worker, whom the record names already.
  out.text(from === task.worker ? '' : from);
  out.number(mark.seq);
  out.number(mark.last);
  out.number(mark.round);
  out.flag(mark.isDurable);
  out.flag(mark.isRead);
  out.text(mark.token);
  out.number(mark.textEnd);
  packCheckpoint(out, mark.checkpoint);
  if (form === MarkForm.brief) return;
  out.number(mark.parentRound);
  out.number(mark.parentAt);
  out.flag(mark.hasDurableParent);
  packLineage(out, mark.lineage);
}

/** Null if the frame has no mark, or a damaged one. A brief mark needs `mailbox` for its address, and `withRecord`. */
export function readMark(frame: Frame, mailbox = ''): Mark | null {
  const { bytes, start, end } = frame;
  if (!isCompact(frame)) return markOf(bytes, start, end);
  const value = findMark(bytes, start, end);
  try {
    const from = unpacker.open(bytes, value + 1, endOfExtension(bytes, value));
    return unpackMark(from, bytes[value] === MarkForm.whole, mailbox);
  } catch {
    return null;
  }
}

function unpackMark(from: Unpacker, isWhole: boolean, mailbox: string): Mark {
  const task = isWhole ? unpackRecord(from) : unpackProgress(from, `${from.text()}@${mailbox}`);
  const run = from.name();
  const rare = from.json<Mark>();
  const kind = from.choice(KINDS);
  const sender = from.name();
  return {
    task,
    run,
    kind,
    from: sender === '' ? task.worker! : sender,
    seq: from.number(),
    last: from.number(),
    round: from.number(),
    isDurable: from.flag(),
    isRead: from.flag(),
    token: from.text(),
    textEnd: from.number(),
    checkpoint: unpackCheckpoint(from),
    parentRound: isWhole ? from.number() : undefined,
    parentAt: isWhole ? from.number() : undefined,
    hasDurableParent: isWhole ? from.flag() : undefined,
    lineage: isWhole ? unpackLineage(from) : undefined,
    usage: rare?.usage,
    tally: rare?.tally,
    fresh: rare?.fresh,
    lane: rare?.lane,
    deadline: rare?.deadline,
    digest: rare?.digest,
    timeout: rare?.timeout,
    origin: rare?.origin,
  } satisfies Record<keyof Mark, unknown>;
}
