/** The safe events of one task, in order. */

import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import { ENDED, LATE, REWRITE } from '../../../lib/wire/checkpoint-names.js';
import { plainSizeOf } from '../../../lib/wire/encrypted.js';
import { HEADER_SIZE } from '../../../lib/wire/frame.js';
import {
  type Body,
  endsTask,
  isCleanUp,
  isWanted,
  MAX_TASK_ID,
  type TaskEvent,
  type TaskEventKind,
} from '../../../lib/wire/task.js';
import { partition } from '../../base/queues/partition.js';
import { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { inPartsOf } from '../../stored/mailboxes/part-frames.js';
import type { Mark } from '../../stored/marks/mark.js';
import { shownCleanUp } from './clean-up-events.js';
import { bodyOf, NO_BODY, payloadSizeOf } from './messages.js';
import { type FreeSpace, STREAM_OF, Stream, type StreamName } from './streams.js';

export interface KeptEvent
  extends Pick<
    TaskEvent,
    'n' | 'kind' | 'at' | 'from' | 'attempt' | 'textEnd' | 'checkpoint' | 'usage' | 'origin'
  > {
  readonly entry: MailboxEntry;
  /** For text: the position at which the text before it ends, or `LOST`. */
  follows: number | undefined;
}

const LOST = -1;

/** Bytes of an event in an answer, besides its payload and signature. */
const EVENT_OVERHEAD = 320;
/** JSON may double the size of its name. */
const CHECKPOINT_OVERHEAD = 2 * MAX_TASK_ID + 64;
const USAGE_OVERHEAD = 192;
const ORIGIN_OVERHEAD = 32;

/** The message of a `begin` that its `done` stands for. It is in no mailbox, and has no payload. */
export const NO_MESSAGE: MailboxEntry = new MailboxEntry().fill(
  0,
  0,
  '',
  '',
  '',
  new Uint8Array(HEADER_SIZE),
  0,
  HEADER_SIZE,
  0,
  0,
  0,
);

/** Where an event of text ends. `textEnd` is undefined if its worker names none. */
export type TextPosition = Pick<TaskEvent, 'n' | 'textEnd'>;
const NO_TEXT: TextPosition = { n: 0, textEnd: 0 };

/** The position behind the event with this mark. Each attempt counts from 0. */
export function textAfter(before: TextPosition, { kind, task, textEnd }: Mark): TextPosition {
  if (kind === 'text') return { n: task.steps, textEnd };
  return kind === 'begin' || kind === 'resumed' ? NO_TEXT : before;
}

/** Only the task's worker gets the value of a checkpoint, unless a reader asks for `values`. */
function isHidden({ checkpoint }: KeptEvent, { run, values }: ReadCall): boolean {
  return checkpoint !== undefined && run === undefined && !values;
}

/** Readers of text get this checkpoint as a `begin`, because each of them clears its text there. */
function isRewrite({ checkpoint }: KeptEvent): boolean {
  return checkpoint?.name === REWRITE;
}

/** Text before this event was evicted, or refused, or its worker has skipped some positions. */
function hasGap({ kind, follows, textEnd }: KeptEvent, body: Body): boolean {
  return kind === 'text' && (follows === LOST || (textEnd ?? 0) - plainSizeOf(body) > (follows ?? Infinity));
}

export class Timeline {
  readonly all: KeptEvent[] = [];
  /** The number of the last fresh retry, or 0. */
  freshRetry = 0;
  /** The values of the checkpoints since that retry. */
  checkpointBytes = 0;
  /** The latest attempt's last text, also after that event was dropped. */
  text: TextPosition = NO_TEXT;
  /** Whether a run has asked this home for notes. Undefined until that happens, or this home takes a note. */
  areNotesRead: boolean | undefined;
  /** The checkpoints before that retry. They count towards no limit of the task. */
  #discarded = 0;
  /** The checkpoints `ENDED` and `LATE` since that retry. They do not count while they are fewer than the other events. */
  #ends = 0;
  #lastingBytes = 0;
  readonly #streams: Record<StreamName, Stream | undefined> = { text: undefined, reports: undefined };
  /** Whether the next text lacks what came before it. That holds at first, because a restored task may have lost its `begin`. */
  #isTextCut = true;
  /** The number of the event with each token. Null until the first. */
  #tokens: Map<string, number> | null = null;

  /** The events that are never dropped, and count towards the task's limit. */
  get lasting(): number {
    const { text, reports } = this.#streams;
    return this.all.length - (text?.steps ?? 0) - (reports?.steps ?? 0) - this.#discarded - this.#ends;
  }

  /** The payloads of all events but the last one of a finished task. */
  get bytes(): number {
    return this.#lastingBytes + this.streamBytes;
  }

  /** The payloads of the events that can be dropped. */
  get streamBytes(): number {
    const { text, reports } = this.#streams;
    return (text?.bytes ?? 0) + (reports?.bytes ?? 0);
  }

  /** Whether `add` needs to know the free space. Most tasks are too short for that. */
  get dependsOnSpace(): boolean {
    const { text, reports } = this.#streams;
    return Boolean(text?.dependsOnSpace || reports?.dependsOnSpace);
  }

  numberOf(token: string): number | undefined {
    return this.#tokens?.get(token);
  }

  find(n: number | null | undefined): KeptEvent | undefined {
    const event = n == null ? undefined : this.all[this.#indexBehind(n - 1)];
    return event?.n === n ? event : undefined;
  }

  #indexBehind(n: number): number {
    const { all } = this;
    return partition(all.length, (index) => all[index].n <= n);
  }

  /** Adds an event, and returns the messages that it displaces. Up to 0.5.0, a first `done` could stand for its `begin` too. */
  add(entry: MailboxEntry, mark: Mark, space: FreeSpace): MailboxEntry[] {
    const { task, kind: marked, run, from, token, textEnd, checkpoint, usage, origin, fresh } = mark;
    const kind = marked as TaskEventKind;
    const last = this.all.at(-1);
    if (last === undefined && kind === 'done' && task.steps === 2 && run !== undefined)
      // biome-ignore format: an event like the one below
      this.all.push({
        n: 1, kind: 'begin', at: task.startedAt!, from: from!, attempt: 1,
        textEnd: undefined, checkpoint: undefined, usage: undefined, origin: undefined, entry: NO_MESSAGE, follows: undefined,
      });
    // A retry replaces the end of a task, and so does the event that gives a stopped task up.
    const dropped =
      last !== undefined && endsTask(last.kind) && (kind === 'retry' || endsTask(kind))
        ? [this.all.pop()!.entry]
        : [];
    const attempt = task.attempts + Number(kind === 'later');
    this.all.push({
      n: task.steps,
      kind,
      at: task.updatedAt,
      from: from!,
      attempt,
      textEnd,
      checkpoint,
      usage,
      origin,
      entry,
      follows: this.#isTextCut ? LOST : this.text.textEnd,
    });
    if (kind === 'text' || kind === 'begin') this.#isTextCut = false;
    this.text = textAfter(this.text, mark);
    const stream = STREAM_OF[kind];
    const size =
      stream !== undefined || endsTask(kind) ? 0 : (inPartsOf(entry)?.length ?? payloadSizeOf(entry));
    this.#lastingBytes += size;
    if (checkpoint !== undefined) this.checkpointBytes += size;
    if ((checkpoint?.name === ENDED || checkpoint?.name === LATE) && this.#ends < this.lasting) this.#ends++;
    if (fresh) {
      this.#ends = 0;
      this.freshRetry = task.steps;
      this.checkpointBytes = 0;
      this.#discarded = this.all.filter((event) => event.checkpoint !== undefined).length;
    }
    if (token !== undefined) this.#tokens = (this.#tokens ?? new Map()).set(token, task.steps);
    if (stream !== undefined) {
      this.#streams[stream] ??= new Stream();
      this.#streams[stream].steps++;
      this.#streams[stream].bytes += payloadSizeOf(entry);
    }
    this.#trim('text', space, dropped);
    this.#trim('reports', space, dropped);
    return dropped;
  }

  /** Adds the messages of the events that leave to `dropped`. */
  #trim(name: StreamName, space: FreeSpace, dropped: MailboxEntry[]): void {
    const { all } = this;
    const stream = this.#streams[name];
    for (let count = 0; stream?.mustDrop(space, count); count++) {
      let at = this.#indexBehind(stream.droppedUpTo);
      while (STREAM_OF[all[at].kind] !== name) at++;
      const [{ n, kind, entry }] = all.splice(at, 1);
      stream.droppedUpTo = n;
      stream.steps--;
      stream.bytes -= payloadSizeOf(entry);
      dropped.push(entry);
      if (kind === 'text' || kind === 'begin') this.#cutTextAt(at);
    }
  }

  /** The next text has lost what came before it, unless the text begins anew first. */
  #cutTextAt(start: number): void {
    const { all } = this;
    let at = start;
    while (at < all.length && all[at].kind !== 'text' && all[at].kind !== 'begin' && !isRewrite(all[at]))
      at++;
    if (at === all.length) this.#isTextCut = true;
    else all[at].follows = LOST;
  }

  /** The messages whose payloads `read` needs, and a few more. */
  entriesFor(call: ReadCall, room: number): MailboxEntry[] {
    const { all } = this;
    const entries: MailboxEntry[] = [];
    let left = 2 * room;
    for (let i = this.#indexBehind(call.after); i < all.length && left > 0; i++) {
      const isRead = (call.live || isWanted(all[i].kind, call.only)) && !isHidden(all[i], call);
      if (!isRead || all[i].entry === NO_MESSAGE) continue;
      entries.push(all[i].entry);
      left -= all[i].entry.size;
    }
    return entries;
  }

  /**
   * The events behind `after` that fit into `room` bytes, at least one. Also returns how far it has looked. A `live`
   * follower gets all kinds, and the position of each text.
   */
  read(after: number, call: ReadCall, room: number): { steps: TaskEvent[]; after: number } {
    const { all } = this;
    const { only, live } = call;
    const found = { steps: [] as TaskEvent[], after };
    let left = room;
    for (let i = this.#indexBehind(after); i < all.length; i++) {
      const anew = (isRewrite(all[i]) && (live || isWanted('text', only))) || undefined;
      const { n, at, from, attempt, usage, origin, entry } = all[i];
      const kind = anew ? 'begin' : all[i].kind;
      const checkpoint = anew ? undefined : all[i].checkpoint;
      const textEnd = live ? all[i].textEnd : undefined;
      if (live || isWanted(kind, only)) {
        const body = isCleanUp(all[i])
          ? shownCleanUp(entry)
          : anew || isHidden(all[i], call)
            ? NO_BODY
            : bodyOf(entry);
        const { encoding, data, signature } = body;
        left -=
          data.length +
          (signature?.length ?? 0) +
          EVENT_OVERHEAD +
          (origin === undefined ? 0 : ORIGIN_OVERHEAD) +
          (checkpoint === undefined ? 0 : CHECKPOINT_OVERHEAD) +
          (usage === undefined ? 0 : USAGE_OVERHEAD);
        if (left < 0 && found.steps.length > 0) break;
        found.steps.push({
          n,
          kind,
          at,
          from,
          attempt,
          textEnd,
          checkpoint,
          usage,
          encoding,
          data,
          signature,
          anew,
          origin,
          gap: hasGap(all[i], body) || undefined,
        });
      }
      found.after = n;
    }
    return found;
  }
}
