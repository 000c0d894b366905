/** Lays out a task and its subtasks as the rows of a waterfall. It is pure, and browsers load it. */

import { ON_CANCEL } from '../wire/checkpoint-names.js';
import { eventOfStop } from '../wire/stops.js';
import {
  type ChildLink,
  endsTask,
  splitTarget,
  type TaskEvent,
  type TaskEventKind,
  type TaskRecord,
} from '../wire/task.js';
import type { CallUsage } from '../wire/usage.js';
import { isBookkeeping, isTool, isWake, labelOf } from './checkpoint-labels.js';
import { counted, exactly, showDuration } from './format.js';
import { withSleeps } from './sleeps.js';
import { showWaiting } from './waits.js';

export type RunEvent = Pick<TaskEvent, 'n' | 'kind' | 'at' | 'attempt' | 'checkpoint' | 'usage'> & {
  readonly from?: string | undefined;
  readonly child?: ChildLink | undefined;
  /** See `nameOfCall`. */
  readonly callName?: string | undefined;
  /** The error of the attempt that the event ends. */
  readonly error?: string | undefined;
};

/** The records and events read so far, by address. */
export interface Run {
  readonly root: string;
  readonly records: ReadonlyMap<string, TaskRecord>;
  readonly steps: ReadonlyMap<string, readonly RunEvent[]>;
}

export interface Span {
  readonly phase: 'waiting' | 'working' | 'asking' | 'model' | 'failed';
  readonly from: number;
  readonly to: number;
  /** The task waits for an attempt to begin. */
  readonly isQueued?: boolean;
}

export interface RunRow {
  /** The row's task, or the task that its event belongs to. */
  readonly address: string;
  readonly kind: 'task' | 'attempt' | 'checkpoint' | 'tool' | 'sleep' | 'model call' | 'question' | 'more';
  readonly name: string;
  readonly depth: number;
  readonly spans: readonly Span[];
  /** The number of its event. */
  readonly n?: number;
  /** For a task: its error, why it waits, or else its target. */
  readonly note?: string | null | undefined;
  /** Absent for a subtask that the reader cannot see. */
  readonly record?: TaskRecord | undefined;
  readonly isSlow?: boolean;
  readonly callName?: string;
  /** The replay of its task has stopped, because it differs from this event. */
  readonly differs?: boolean;
  /** For a fan-out, such as "198 done, 2 failed". Absent while it is folded, because its subtasks are not read then. */
  readonly subtasks?: string | undefined;
  /** How many of a task's own rows follow it. Absent if it has none. */
  readonly shown?: number | undefined;
}

/** A call of a model. One without `n` sums the calls of a subtask whose events have not been read. */
export interface RunCall extends Pick<CallUsage, 'model' | 'input' | 'output' | 'ms'> {
  readonly task: Pick<TaskRecord, 'address' | 'id'>;
  readonly n?: number;
  readonly name: string;
}

export interface Waterfall {
  readonly rows: readonly RunRow[];
  /** Also those without a row, the costliest first. */
  readonly calls: readonly RunCall[];
  readonly from: number;
  readonly to: number;
}

/** How many rows the reader wants below a task, if they have chosen. */
export type Limits = (address: string) => number | undefined;

export const ROWS_PER_TASK = 40;
/** Beyond this many rows, only the slow subtask opens by itself. */
const MAX_OPEN_ROWS = 80;
/** Up to this many siblings show their events by default. More would be hard to compare. */
const FEW_SUBTASKS = 5;
/** A slow subtask takes twice the median, and this much longer (ms). */
const NOTICEABLE = 100;

const PHASE_AFTER: { readonly [Kind in TaskEventKind]?: Span['phase'] } = {
  begin: 'working',
  resumed: 'working',
  suspended: 'waiting',
  later: 'waiting',
  interrupted: 'waiting',
  retry: 'waiting',
};
/** The kinds of events that the picture needs. */
export const RUN_EVENTS = [...Object.keys(PHASE_AFTER), 'question', 'answer', 'checkpoint', 'usage', 'child'];

const isWait = ({ phase }: Span): boolean => phase === 'waiting' || phase === 'asking';
const durationOf = (spans: readonly Span[]): number =>
  spans.reduce((sum, { from, to }) => sum + Math.max(0, to - from), 0);
/** Without time in the queue, or the last task of a batch or of an outage would always be the slow one. */
const activeTimeOf = ({ spans }: RunRow): number => durationOf(spans.filter(({ isQueued }) => !isQueued));
export const failsAttempt = (kind: TaskEventKind): boolean =>
  ['failed', 'interrupted', 'retry'].includes(kind);
const endsAttempt = (kind: TaskEventKind): boolean =>
  endsTask(kind) || ['begin', 'later', 'interrupted', 'retry'].includes(kind);

/** A retry replaces the event of the failure, whose time is lost. The event before it is the last sign of work. */
const timeOf = (steps: readonly RunEvent[], i: number): number =>
  steps[steps[i].kind === 'retry' && i > 0 ? i - 1 : i].at;

function spansOf(record: TaskRecord, known: readonly RunEvent[] | undefined, now: number): Span[] {
  const { createdAt, startedAt, endedAt, attempts } = record;
  const steps =
    (known && withSleeps(known, now)) ??
    (startedAt === null ? [] : [{ kind: 'begin', at: startedAt, n: 0, attempt: attempts } as const]);
  const spans: Span[] = [];
  let open: Omit<Span, 'to'> = { phase: 'waiting', from: createdAt, isQueued: true };
  let base = open.phase;
  let isAsking = false;
  for (const [i, { kind }] of steps.entries()) {
    base = PHASE_AFTER[kind] ?? base;
    isAsking = kind === 'question' || (isAsking && kind !== 'answer' && !endsAttempt(kind));
    const phase = isAsking ? 'asking' : base;
    if (phase === open.phase && !endsTask(kind)) continue;
    const hasFailed = open.phase === 'working' && (kind === 'failed' || kind === 'interrupted');
    spans.push({ ...open, phase: hasFailed ? 'failed' : open.phase, to: timeOf(steps, i) });
    if (endsTask(kind)) return spans;
    open = { phase, from: timeOf(steps, i), isQueued: failsAttempt(kind) };
  }
  return [...spans, { ...open, to: Math.max(open.from, endedAt ?? now) }];
}

/** By the number of the sleep that each has ended. After a fresh retry, several sleeps have one name. */
function wakesOf(steps: readonly RunEvent[]): Map<number | undefined, RunEvent> {
  const sleeps = new Map<string, number>();
  const wakes = new Map<number | undefined, RunEvent>();
  for (const event of steps) {
    if (isWake(event)) wakes.set(sleeps.get(event.checkpoint!.name), event);
    else if (event.checkpoint?.until) sleeps.set(event.checkpoint.name, event.n);
  }
  return wakes;
}

function callsOf({ records, steps }: Run): RunCall[] {
  const calls = [...records.values()].flatMap((task): RunCall[] => {
    const { usage: sum } = task;
    const own = steps.get(task.address);
    if (own)
      return own.flatMap(({ n, usage, callName = '' }) =>
        usage ? { ...usage, task, n, name: callName } : [],
      );
    return sum?.calls
      ? [
          {
            ...sum,
            task,
            model: Object.keys(sum.models).join(', '),
            name: `all ${counted(sum.calls, 'call')}`,
          },
        ]
      : [];
  });
  return calls.sort((a, b) => b.input + b.output - a.input - a.output);
}

function eventRowsOf(
  { address, depth, record, spans }: RunRow,
  steps: readonly RunEvent[],
  now: number,
): RunRow[] {
  const end = record?.endedAt ?? now;
  const hasAttempts = steps.filter(({ kind }) => kind === 'begin' || kind === 'interrupted').length > 1;
  const wakes = wakesOf(steps);
  const differing = eventOfStop(record?.error ?? null);
  return steps.flatMap((event, i) => {
    const { n, kind, at, attempt, checkpoint, usage, callName } = event;
    const row = (
      kind: RunRow['kind'],
      name: string,
      phase: Span['phase'],
      from: number,
      to: number,
      note?: string,
    ): RunRow => ({
      address,
      depth: depth + 1,
      n,
      kind,
      name,
      note,
      ...(callName && { callName }),
      ...(n === differing && { differs: true }),
      spans: [{ phase, from: Math.max(from, record?.createdAt ?? 0), to }],
    });
    const began = at - (usage?.ms ?? checkpoint?.ms ?? 0);
    if (usage)
      return row('model call', usage.model, 'model', began, at, counted(usage.input + usage.output, 'token'));
    if (isBookkeeping(event) || checkpoint?.name === ON_CANCEL || isWake(event)) return [];
    if (checkpoint?.until) {
      const wake = wakes.get(n);
      const to = Math.min(wake?.at ?? checkpoint.until, end);
      return row('sleep', checkpoint.name, 'waiting', at, to, wake && 'ended early by an admin');
    }
    if (checkpoint) {
      const phase = checkpoint.threw ? 'failed' : 'working';
      return row(
        isTool(checkpoint) ? 'tool' : 'checkpoint',
        labelOf(checkpoint),
        phase,
        began,
        at,
        checkpoint.threw && 'threw an error',
      );
    }
    if (kind !== 'question' && !(kind === 'begin' && hasAttempts)) return [];
    let last = i + 1;
    while (
      last < steps.length &&
      !endsAttempt(steps[last].kind) &&
      (kind === 'begin' || steps[last].kind !== 'answer')
    )
      last++;
    const to = last < steps.length ? timeOf(steps, last) : end;
    if (kind === 'question') return row(kind, '', 'asking', at, to);
    const phase = failsAttempt(steps[last]?.kind) ? 'failed' : 'working';
    const whole = row('attempt', `${attempt}`, phase, at, to, steps[last]?.error);
    // An attempt lasts through its suspensions and questions, which are not work.
    const parts = spans
      .filter((span) => span.to > at && span.from < to)
      .map(
        (span): Span => ({
          phase: isWait(span) ? span.phase : phase,
          from: Math.max(span.from, at),
          to: Math.min(span.to, to),
        }),
      );
    return parts.length > 0 ? { ...whole, spans: parts } : whole;
  });
}

function slowAmong(tasks: readonly RunRow[]): RunRow | undefined {
  const sorted = tasks
    .filter(({ spans }) => spans.length > 1)
    .sort((a, b) => activeTimeOf(b) - activeTimeOf(a));
  if (sorted.length < 2) return undefined;
  return activeTimeOf(sorted[0]) > 2 * activeTimeOf(sorted[sorted.length >> 1]) + NOTICEABLE
    ? sorted[0]
    : undefined;
}

/** Up to half of the places go to what has failed, differs or needs an answer, and the rest to the longest rows. */
function rowsToShow(rows: readonly RunRow[], limit: number): Set<RunRow> {
  const longest = [...rows].sort((a, b) => activeTimeOf(b) - activeTimeOf(a));
  const troubled = longest.filter(
    ({ record, differs }) => differs || record?.state === 'failed' || record?.state === 'asking',
  );
  return new Set([...new Set([...troubled.slice(0, limit / 2), ...longest])].slice(0, limit));
}

/** After a retry, a second event may name the same subtask. */
function childrenIn(steps: readonly RunEvent[]): NonNullable<RunEvent['child']>[] {
  return [...new Map(steps.flatMap(({ child }) => (child ? [[child.address, child]] : []))).values()];
}

/** A subtask that is deleted or out of reach counts as unknown, so that the sum stays right. */
function countsOf({ records }: Run, steps: readonly RunEvent[]): string | undefined {
  const children = childrenIn(steps.filter(({ kind }) => kind === 'child'));
  if (children.length < 2) return undefined;
  const counts = { done: 0, failed: 0, cancelled: 0, asking: 0, working: 0, waiting: 0, unknown: 0 };
  for (const { address } of children) counts[records.get(address)?.state ?? 'unknown']++;
  return Object.entries(counts)
    .flatMap(([state, count]) => (count > 0 ? `${exactly(count)} ${state}` : []))
    .join(', ');
}

function rowOfRest({ address, depth }: RunRow, rest: readonly RunRow[], shown: number): RunRow {
  const counts = new Map<string, number>();
  for (const { record } of rest) if (record) counts.set(record.state, (counts.get(record.state) ?? 0) + 1);
  const note = Array.from(counts, ([state, count]) => `${exactly(count)} ${state}`).join(', ');
  return {
    address,
    depth: depth + 1,
    kind: 'more',
    name: `${exactly(rest.length)} more`,
    spans: [],
    note,
    shown,
  };
}

export function waterfallOf(run: Run, limits: Limits, now: number): Waterfall {
  const taskRow = ({ address, id, to }: ChildLink, depth: number): RunRow => {
    const record = run.records.get(address);
    const spans = record ? spansOf(record, run.steps.get(address), now) : [];
    const note =
      record && (record.error ? record.error.message || record.error.cause : showWaiting(record, now));
    return { address, kind: 'task', name: id, depth, record, spans, note: note ?? splitTarget(to).name };
  };
  let room = MAX_OPEN_ROWS;
  const rowsFrom = (task: RunRow, siblings: number): RunRow[] => {
    const steps = run.steps.get(task.address) ?? [];
    // A clean-up has a row only once it is submitted.
    const submitted = steps.filter(
      ({ kind, child }) => kind === 'child' || (child && run.records.has(child.address)),
    );
    const children = childrenIn(submitted).map((child) => taskRow(child, task.depth + 1));
    const all = [...eventRowsOf(task, steps, now), ...children];
    if (all.length === 0) return [task];
    const fits = Math.min(all.length, ROWS_PER_TASK) <= room;
    const opens = task.isSlow || (fits && (siblings <= FEW_SUBTASKS || children.length > 0));
    const chosen = rowsToShow(all, limits(task.address) ?? (opens ? ROWS_PER_TASK : 0));
    room -= Math.min(chosen.size, ROWS_PER_TASK);
    const slow = slowAmong(children);
    const below = all
      .filter((row) => chosen.has(row))
      .sort((a, b) => (a.spans[0]?.from ?? now) - (b.spans[0]?.from ?? now))
      .flatMap((row) =>
        row.kind === 'task' ? rowsFrom({ ...row, isSlow: row === slow }, children.length) : row,
      );
    const rest = all.filter((row) => !chosen.has(row));
    if (chosen.size > 0 && rest.length > 0) below.push(rowOfRest(task, rest, chosen.size));
    const subtasks = chosen.size > 0 ? countsOf(run, steps) : undefined;
    return [{ ...task, shown: chosen.size, subtasks }, ...below];
  };
  const root = run.records.get(run.root)!;
  const rows = rowsFrom(taskRow(root, 0), 1);
  const to = rows.reduce((latest, { spans }) => Math.max(latest, spans.at(-1)?.to ?? 0), root.createdAt + 1);
  return { rows, calls: callsOf(run), from: root.createdAt, to };
}

export const titleOf = ({ kind, name, callName }: RunRow): string =>
  kind === 'task' || kind === 'more' ? name : `${callName ? `${callName}: ` : ''}${kind} ${name}`.trim();

/** How long a row has waited and worked. */
export function timesOf(row: RunRow): [waited: string, worked: string] {
  const waited = durationOf(row.spans.filter(isWait));
  const show = (ms: number): string => (ms < 1 ? '' : ms < 10 ? `${Math.round(ms)} ms` : showDuration(ms));
  return [show(waited), show(durationOf(row.spans) - waited)];
}
