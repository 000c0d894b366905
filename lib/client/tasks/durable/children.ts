/** The subtasks and clean-ups of a durable handler, as a replay meets them. */
import { nameOfEnd, timeOfEnd } from '../../../wire/fork.js';
import { Encoding } from '../../../wire/frame.js';
import { isStopped } from '../../../wire/stops.js';
import { canRunAgain, hasEnded, type TaskRecord } from '../../../wire/task.js';
import { toBase64 } from '../../../wire/text.js';
import type { EncodedPayload } from '../../payload.js';
import { type Action, type ChildKind, effectOfChild, keyOfChild } from './actions.js';
import type { Host } from './host.js';
import type { OpenWait } from './idleness.js';
import type { Run } from './run.js';
import { Scope } from './scopes.js';
import { compareInputs, type Sketch, sketchOfInput } from './sketches.js';

/** A subtask that has failed before a manual retry. To submit it would run it again. */
export interface FailedChild {
  readonly record: TaskRecord;
  /** Resolves with true if the handler must get the failure again. */
  stands(): Promise<boolean>;
}

export class Children {
  readonly #attempt: Host;
  readonly #run: Run;
  /** By the stem of an id: the highest count that this run has given out, and those that a step's next try takes again. */
  readonly #counts = new Map<string, { last: number; readonly free: number[] }>();
  /** By key: the records of the subtasks inside steps. */
  readonly #inSteps = new Map<string, TaskRecord>();

  constructor(attempt: Host, run: Run) {
    this.#attempt = attempt;
    this.#run = run;
  }

  /**
   * Numbers the children with one target and payload. A task may outlast the rotation of a key, so each key gives a stem.
   * The children of a skipped step keep their numbers.
   */
  idOf(kind: ChildKind, stems: readonly string[]): string {
    const { replay, scopes } = this.#run;
    const counts = this.#counts.getOrInsertComputed(stems[0], () => ({ last: 0, free: [] }));
    const idFor = (count: number): string =>
      stems.map((stem) => `${stem}-${count}`).find((id) => replay.children[kind].has(id)) ??
      `${stems[0]}-${count}`;
    let count: number;
    do count = counts.free.shift() ?? ++counts.last;
    while (replay.skipped.has(keyOfChild(kind, idFor(count))));
    const id = idFor(count);
    // The next try of a step finds the child again, unless that has failed.
    scopes.beforeNextTry(() => {
      const child = this.#inSteps.get(keyOfChild(kind, id));
      if (child === undefined || !canRunAgain(child.state)) counts.free.push(count);
    });
    return id;
  }

  /** `submit` finds a subtask or a clean-up of an earlier run at once. For a new one it may have to wait long. */
  async add<T>(
    kind: ChildKind,
    to: string,
    id: string,
    input: EncodedPayload,
    submit: () => Promise<T>,
  ): Promise<T> {
    const run = this.#run;
    const { replay, idleness, guard } = run;
    const [key, effect] = [keyOfChild(kind, id), effectOfChild(kind, to)];
    run.noteInScopes(key);
    replay.reach([key]);
    if (replay.children[kind].has(id)) return run.fetching(idleness.work(submit));
    run.noteStart(key);
    const compare = (action: Action) => this.#compare(action, input);
    if (guard.unmet.size > 0) await idleness.work(() => guard.beforeEffect({ effect, compare }));
    await run.beforeNew(effect);
    run.bookkeeping.markRules();
    return idleness.work(submit);
  }

  /** The input of a clean-up cannot be read before it is submitted. */
  async #compare({ subtask }: Action, { bytes, encoding }: EncodedPayload): Promise<string> {
    const before = subtask && (await this.#attempt.readChildInput(subtask));
    if (!before) return '';
    const then = sketchOfPayload(before.payload, Encoding[before.encoding]);
    return compareInputs(then, sketchOfPayload(bytes, encoding), 'another id');
  }

  /** The handler has the handle of a subtask. One inside a step is an action for the step's next try. */
  noteSubtask(child: TaskRecord, hasHook: boolean): void {
    const { replay, idleness, order, scopes } = this.#run;
    const key = keyOfChild('subtask', child.id);
    if (hasHook) idleness.listening.getOrInsert(child, 0);
    idleness.replayCost++;
    if (!replay.children.subtask.has(child.id)) replay.modelAnswers.confirm();
    if (scopes.steps.length === 0) return;
    this.#inSteps.set(key, child);
    const effect = effectOfChild('subtask', child.to);
    const action = { key, n: order.between(), at: Date.now(), effect, subtask: child.address };
    replay.late.applyOwn(replay.actions.getOrInsert(key, action));
  }

  /** Undefined if the subtask can simply be submitted. */
  async failed(id: string): Promise<FailedChild | undefined> {
    const { replay, failures, idleness } = this.#run;
    const child = replay.actions.get(keyOfChild('subtask', id));
    if (child === undefined || child.n > replay.retriedAt || child.n < replay.freshAt) return undefined;
    const record = await this.#attempt.readChild(child.subtask!).catch(() => null);
    if (record?.state !== 'failed' || isStopped(record)) return undefined;
    // The parent stores no failure of a subtask, so that has the place of the last action before it.
    const n = replay.actions
      .values()
      .reduce((n, one) => (one.at < timeOfEnd(record)! ? Math.max(n, one.n) : n), child.n);
    failures.moveRuns(child.n, n);
    if (failures.dependentOf(n) === undefined) return undefined;
    return { record, stands: () => idleness.work(() => failures.throwsAgain({ n })) };
  }

  async await<T>(child: TaskRecord, result: Promise<T>): Promise<T> {
    const run = this.#run;
    const wait: OpenWait = { for: 'subtask', name: child.address, child };
    const value = await run.idleness.wait(wait, hasEnded(child.state) ? run.fetching(result) : result);
    const began = run.replay.children.subtask.get(child.id);
    if (child.state === 'failed' && began !== undefined) run.failures.rethrew(began);
    await run.ended(wait, nameOfEnd(child), timeOfEnd(child) ?? 0);
    return value;
  }

  /** Runs the `onQuestion` of a subtask. */
  async answer(child: TaskRecord, question: number, onQuestion: () => unknown): Promise<unknown> {
    const run = this.#run;
    run.idleness.listening.set(child, question);
    const end = run.idleness.count('answering');
    try {
      const scope = new Scope(null);
      const answer = await run.scopes.run(scope, onQuestion);
      await run.storeUsed(scope);
      return answer;
    } finally {
      end();
    }
  }
}

function sketchOfPayload(bytes: Uint8Array, encoding: Encoding): Sketch {
  const text = encoding === Encoding.bytes ? toBase64(bytes) : new TextDecoder().decode(bytes);
  return sketchOfInput(encoding === Encoding.json ? JSON.parse(text) : text);
}
