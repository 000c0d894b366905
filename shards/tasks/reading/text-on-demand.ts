/**
 * A worker stores its text only every few seconds, because most readers are served by pieces. When one needs events, the
 * home stores the pieces itself. It also does so before it ends an attempt, see `TaskIndex.addEvent`. The worker knows nothing
 * of that, so the home cuts this text from its next event.
 */

import type { EventCall, ReadCall } from '../../../lib/wire/calls/tasks.js';
import { endOfPiece, Labels } from '../../../lib/wire/pieces.js';
import { isWanted } from '../../../lib/wire/task.js';
import type { Caller } from '../../live/control/task-query.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { isHeldBy } from '../attempts/access.js';
import type { TaskIndex } from '../index/task-index.js';
import { isPlain, LiveText } from '../life/live-text.js';
import type { Task } from '../life/task.js';

/** Pieces are stored at most this often (ms). With the wait for the next check, a reader has them within a second. */
const PAUSE = 600;

const labels = new Labels();

/** A piece of an attempt that no longer runs is dropped. Its worker learns that from its next event. */
export function addPieces(index: TaskIndex, caller: Caller, b: Uint8Array): void {
  for (let at = 0; at < b.length; at = endOfPiece(b, at)) {
    const { bytes, address, run } = labels.read(b, at);
    const task = index.byAddress.get(address);
    at += bytes.length;
    if (task === undefined || !isHeldBy(task, caller, run)) continue;
    task.liveText ??= new LiveText(run);
    if (task.liveText.add(b, at, endOfPiece(b, at))) index.watchers.changed(task);
  }
}

/** Stores the part of a worker's text that the home has not stored. Returns whether it goes on doing so on demand. */
export function addText(index: TaskIndex, task: Task, from: string, call: EventCall): boolean {
  const { run, seq, body, textEnd } = call;
  const stored = task.storedText;
  const mayCut = textEnd !== undefined && isPlain(body!);
  // Only the home stores text behind the worker's latest event.
  const known = mayCut && stored.n > task.head.last! ? stored.textEnd! - (textEnd - body!.data.length) : 0;
  const rest = known > 0 ? { ...body!, data: body!.data.subarray(known) } : body!;
  if (known <= 0 || rest.data.length > 0)
    index.addEvent(task, { kind: 'text', from, run, seq, body: rest, textEnd });
  const isOnDemand = call.onDemand === true && mayCut;
  task.liveText ??= new LiveText(run!);
  task.liveText.workerStored(isOnDemand);
  return isOnDemand;
}

/** Whether the read waits for text in stored events. One that is ahead of the task wants only the record. */
export function needsStoredText({ patient, live, only, after, input }: ReadCall, { record }: Task): boolean {
  return !patient && !input && after <= record.steps && (live === true || isWanted('text', only));
}

/** Returns whether it has stored any text. */
export function storeOnDemand(index: TaskIndex, task: Task): boolean {
  const { liveText, record } = task;
  if (!liveText?.isOnDemand || liveText.size === 0 || performance.now() < liveText.storedAt + PAUSE)
    return false;
  liveText.storedAt = performance.now();
  index.storePieces(task);
  return task.record !== record;
}

/** The tasks whose followers must look again even if no new piece comes. The open reads bound them. */
export class AwaitedText {
  readonly #indexes: ReadonlyMap<Home, TaskIndex>;
  #due = new Map<Task, 'store' | 'send'>();

  constructor(indexes: ReadonlyMap<Home, TaskIndex>) {
    this.#indexes = indexes;
  }

  /** A follower needs the pieces as an event, but a watcher must not change its task. */
  storeSoon(task: Task): void {
    this.#due.set(task, 'store');
  }

  /** A follower could not take the pieces. */
  sendSoon(task: Task): void {
    if (!this.#due.has(task)) this.#due.set(task, 'send');
  }

  /** Call this periodically. A follower that still lacks text then asks again. */
  check(): void {
    const due = this.#due;
    this.#due = new Map();
    for (const [task, need] of due) {
      if (task.isGone) continue;
      const index = this.#indexes.get(task.home)!;
      if (need === 'store') storeOnDemand(index, task);
      index.watchers.changed(task);
    }
  }
}
