/** The model of tasks: their attempts, the steps that followers get, their ends, and the cluster at rest. */
import type { FlowbusError, TaskStep } from '../../lib/client/index.js';
import { hasEnded, type TaskPage, type TaskRecord } from '../../lib/wire/task.js';
import type { Budgets } from './budgets.js';
import { ClientError } from './clients.js';
import type { Counters } from './counters.js';
import type { FindingKind } from './findings.js';
import type { Hosts } from './hosts.js';
import { call } from './http.js';
import type { Stage } from './member.js';
import type { Replays } from './replays.js';
import type { Script, Wish } from './scripts.js';
import type { Process } from './world.js';

/** A partition can cost a worker its task for this long (ms) after it has healed. */
const HEALING = 10_000;
/** Two homes merge within this time (ms). The old attempt may learn of that only after the new one has begun. */
const MERGING = 1000;
/** A worker that lacks a connection for this long (ms) may lose its tasks. `resumeWindow` is a little longer. */
const LONG_AWAY = 4000;

/** One process of an agent. */
export interface Life {
  readonly process: Process;
  awaySince: number | null;
  /** Until this time it was blocked, or long without a connection. */
  troubledUntil: number;
}

/** One call of a handler. */
export interface Attempt {
  readonly id: number;
  readonly task: string;
  readonly life: Life;
  readonly began: number;
  /** The number of its outputs. */
  outputs: number;
  /** `stopped`: its signal has fired for a cancel or a deadline. Null while it believes that it has the task. */
  end: 'returned' | 'threw' | 'put it off' | 'stopped' | 'lost it' | null;
}

/** Each text, progress, question and result of a handler says which attempt has made it. */
export interface Output {
  readonly attempt: number;
  readonly index: number;
}

interface Known {
  readonly script: Script;
  /** Undefined for a subtask. */
  readonly wish: Wish | undefined;
  readonly attempts: Attempt[];
  /** By number: the step that the first follower got. */
  readonly steps: Map<number, string>;
  /** The workers that have died since it was submitted, or had not been replaced by then. */
  readonly deadWorkers: Set<string>;
  createdAt?: number;
  /** The end and the result that its asker got first. */
  end?: string;
  result?: Output;
  isCancelled?: true;
  runsAgain?: true;
}

export class Tasks {
  /** Null unless the handlers are durable. */
  readonly replays: Replays | null;
  /** Null unless the tasks have named budgets. */
  budgets: Budgets | null = null;
  /** Null unless the workers are sticky. */
  hosts: Hosts | null = null;
  /** Null unless the tasks share state. */
  counters: Counters | null = null;
  readonly #stage: Stage;
  /** By id. The id of a subtask is that of its parent, a dot and a number. */
  readonly #known = new Map<string, Known>();
  readonly #attempts: Attempt[] = [];
  readonly #visited = new Set<string>();
  /** The agents that have died, until their next process works. */
  readonly #dead = new Set<string>();

  /** Whenever an asker learns something, every node is asked for that task. */
  #readsEverywhere: boolean;
  /** A node has lost its disk after another's was full. So a copy of the archive may have been `partial`. */
  mayLackArchived = false;

  constructor(stage: Stage, replays: Replays | null, readsEverywhere: boolean) {
    this.#readsEverywhere = readsEverywhere;
    this.replays = replays;
    this.#stage = stage;
  }

  #found(kind: FindingKind, name: string, text: string): void {
    this.#stage.model.found(kind, `${name} ${text}`);
  }

  #note(event: string): void {
    this.#stage.model.activity++;
    this.#stage.world.note(event);
  }

  /** The record of the task that was asked at the top. */
  #rootOf(name: string): Known {
    return this.#known.get(name.split('.')[0])!;
  }

  // Askers.

  onAsk(name: string, script: Script, wish?: Wish): void {
    if (this.#known.has(name)) return;
    this.#known.set(name, { script, wish, attempts: [], steps: new Map(), deadWorkers: new Set(this.#dead) });
  }

  onConfirmed(name: string, record: TaskRecord): void {
    const { createdAt } = record;
    this.#readEverywhere(name, record);
    const known = this.#known.get(name)!;
    this.#note(`${name} is confirmed`);
    known.createdAt ??= createdAt;
    if (known.createdAt !== createdAt) this.#found('task-twice', name, 'was created again by a second ask');
  }

  #readEverywhere(name: string, { address, steps }: TaskRecord): void {
    const { world, nodes } = this.#stage;
    if (!this.#readsEverywhere) return;
    for (const node of nodes) {
      const read = async (): Promise<void> => {
        const path = `/v1/tasks/${encodeURIComponent(address)}`;
        // The node may be down.
        const answer = await call(world, node.port, 'GET', path).catch(() => null);
        if (answer === null || answer.status >= 500) return;
        if (answer.status !== 200 || JSON.parse(answer.text).task.steps < steps)
          this.#found('outdated-read', name, `had ${steps} steps, and ${node.name} says ${answer.text}`);
      };
      world.after(0, read, world.test);
    }
  }

  onCancel(name: string): void {
    this.#known.get(name)!.isCancelled = true;
  }

  /** True the first time. */
  mayRunAgain(name: string): boolean {
    const known = this.#known.get(name)!;
    const isFirst = !known.runsAgain;
    known.runsAgain = true;
    return isFirst;
  }

  onResult(name: string, result: Output): void {
    const known = this.#known.get(name)!;
    const { task, end } = this.#attempts[result.attempt];
    known.result ??= result;
    if (task !== name || end === 'threw' || known.result.attempt !== result.attempt)
      this.#found('wrong-end', name, `has the result of attempt ${result.attempt} at ${task}, which ${end}`);
  }

  /** Somebody has learnt how the task has ended. */
  onEnd(name: string, record: TaskRecord): void {
    const known = this.#known.get(name)!;
    const { state, error, steps } = record;
    const end = `${state} at step ${steps}`;
    this.#note(`${name} is ${end}`);
    // A task that is run again leaves its failure behind, and so do its children.
    const mayChange = this.#rootOf(name).runsAgain && !known.end?.startsWith('done');
    if (!mayChange && (known.end ?? end) !== end)
      this.#found('wrong-end', name, `is ${end}, and was ${known.end}`);
    known.end = end;
    this.#readEverywhere(name, record);
    if (hasEnded(state) && !this.#mayEnd(name, known, record))
      this.#found('wrong-end', name, `is ${state} without a reason: ${error?.cause} ${error?.message}`);
  }

  #mayEnd(name: string, known: Known, { state, error, parent }: TaskRecord): boolean {
    const { script, attempts, isCancelled } = known;
    if (state === 'done') return attempts.some(({ end }) => end === 'returned');
    if (state === 'cancelled') return parent !== null || isCancelled === true;
    if (error!.cause === 'deadline') return this.#rootOf(name).wish!.deadline !== undefined;
    if (error!.cause === 'budget') return this.budgets !== null;
    if (error!.cause === 'lost') {
      // The oldest job of a dead worker counts as failed, even if its handler has never begun.
      const isBlamed = (worker: string): boolean => error!.message.startsWith(`The worker ${worker} died`);
      return [...known.deadWorkers].some(isBlamed) || attempts.some((attempt) => this.isExcused(attempt));
    }
    const throws = script.moves.includes('throw') || script.moves.includes('stumble');
    return error!.cause === 'error' && throws && error!.message.startsWith('This handler');
  }

  /** Checks the steps that one `for await` gives. A live follower must not read their numbers. */
  follower(name: string, isLive: boolean): { onStep(step: TaskStep): void; onEnd(): void } {
    const known = this.#known.get(name)!;
    const onDurableStep = this.replays?.follower(name, known.script);
    let last: TaskStep | undefined;
    /** The worker that began last, and the next output that is due from it. */
    let writer: { worker: string; attempt?: Attempt; index: number } | null = null;
    const onOutput = (kind: string, { attempt: id, index }: Output): void => {
      const attempt = this.#attempts[id];
      if (writer?.worker !== attempt.life.process.name || (writer.attempt ?? attempt) !== attempt)
        this.#found('lost-worker-writes', name, `has a ${kind} from its attempt ${id}`);
      else if (index !== writer.index)
        this.#found('wrong-steps', name, `has output ${index} in a ${kind}, where ${writer.index} is due`);
      writer &&= { ...writer, attempt, index: index + 1 };
    };
    const checkNumber = ({ n, kind }: TaskStep, seen: string): void => {
      // A retry takes the place of the failure before it.
      const isNext =
        n === (last?.n ?? 0) + 1 ||
        (kind === 'retry' && n === (last?.n ?? 0) + 2) ||
        this.#mayLack(known, (last?.n ?? 0) + 1, kind === 'retry' ? n - 1 : n);
      if (!isNext || (last !== undefined && isEnd(last) && kind !== 'retry'))
        this.#found('wrong-steps', name, `gave step ${n}, ${kind}, after ${last?.n}, ${last?.kind}`);
      if ((known.steps.get(n) ?? seen) !== seen)
        this.#found('wrong-steps', name, `gave "${seen}" and "${known.steps.get(n)}" as step ${n}`);
      known.steps.set(n, seen);
    };
    return {
      onStep: (step) => {
        const { kind, from } = step;
        const text = new TextDecoder().decode(step.payload);
        const seen = `${kind} of ${from} ${text}`;
        this.#stage.model.heard++;
        this.#note(`${name} step ${isLive ? 'live' : step.n}: ${seen.slice(0, 150)}`);
        if (!isLive) checkNumber(step, seen);
        last = step;
        if (onDurableStep !== undefined) onDurableStep(step, text);
        else if (['text', 'progress', 'question', 'done'].includes(kind))
          for (const line of text.trim().split('\n')) onOutput(kind, JSON.parse(line || '{}'));
        if (kind === 'begin') writer = { worker: from, index: 0 };
        else if (kind === 'later' || kind === 'interrupted' || kind === 'retry') writer = null;
      },
      onEnd: () => {
        if (last === undefined || !isEnd(last))
          this.#found('wrong-steps', name, `ended with step ${last?.n}, ${last?.kind}`);
      },
    };
  }

  /** A disk whose flush fails may lose any step that was not safe. No follower has had such a step. */
  #mayLack({ steps }: Known, first: number, next: number): boolean {
    const wasSeen = [...steps.keys()].some((n) => n >= first && n < next);
    return next > first && !wasSeen && this.#stage.nodes.some(({ hasFailedFlush }) => hasFailedFlush);
  }

  // Workers.

  onDeath(worker: string): void {
    this.#dead.add(worker);
    for (const { deadWorkers } of this.#known.values()) deadWorkers.add(worker);
  }

  onWorking(worker: string): void {
    this.#dead.delete(worker);
  }

  onDisconnect(life: Life): void {
    this.#note(`${life.process.name} is disconnected`);
    life.awaySince ??= life.process.cutAt || this.#stage.world.now;
  }

  onReconnect(life: Life): void {
    const { now } = this.#stage.world;
    this.#note(`${life.process.name} is back`);
    if (now - (life.awaySince ?? now) > LONG_AWAY) life.troubledUntil = Math.max(life.troubledUntil, now);
    life.awaySince = null;
  }

  /** Whether no attempt has come to this move of a script before. */
  isFirstAt(move: string): boolean {
    const isFirst = !this.#visited.has(move);
    this.#visited.add(move);
    return isFirst;
  }

  onBegin(name: string, life: Life): Attempt {
    const { attempts } = this.#known.get(name)!;
    const { world, mesh } = this.#stage;
    const id = this.#attempts.length;
    const before = attempts.at(-1);
    const attempt: Attempt = { id, task: name, life, began: world.now, outputs: 0, end: null };
    this.#note(`${life.process.name} begins ${name} as attempt ${id}`);
    this.#attempts.push(attempt);
    attempts.push(attempt);
    if (before === undefined || this.isExcused(before) || this.#rootOf(name).runsAgain) return attempt;
    // A blocked worker cannot keep its prefetched tasks through a failover, and hears of that only after it has begun them.
    if (world.now - life.process.stillUntil < 1) return attempt;
    const { end, began } = before;
    // A running task begins anew when its home merges into another.
    if (
      mesh.mayHaveMergedSince(began - HEALING) &&
      (end !== null || mesh.mayHaveMergedSince(world.now - MERGING))
    )
      return attempt;
    const text = `begins on ${life.process.name}. ${before.life.process.name} began it at ${world.secondsAt(began)}`;
    if (end === null) this.#found('task-shared', name, `${text}, and still works on it`);
    else if (end !== 'threw' && end !== 'put it off')
      this.#found('needless-attempt', name, `${text}, and ${end}`);
    return attempt;
  }

  onSignal(attempt: Attempt, { code, message }: FlowbusError): void {
    this.#note(`attempt ${attempt.id} at ${attempt.task} gets ${code} ${message}`);
    if (code === 'TASK_SUSPENDED') attempt.end ??= 'put it off';
    attempt.end ??= code === 'TASK_LOST' ? 'lost it' : 'stopped';
  }

  onAnswer({ task }: Attempt, question: Output, answer: Output): void {
    if (answer.attempt !== question.attempt || answer.index !== question.index)
      this.#found('foreign-reply', task, `got ${JSON.stringify(answer)} for ${JSON.stringify(question)}`);
  }

  /** Whether the broker had a reason to take the task from this attempt. */
  isExcused({ life, began }: Attempt): boolean {
    const { world, mesh } = this.#stage;
    const isAway = world.now - (life.awaySince ?? world.now) > LONG_AWAY;
    return (
      life.process.isDead || isAway || life.troubledUntil >= began || mesh.wasPartedSince(began - HEALING)
    );
  }

  // At rest.

  /** Call this when all askers have their results. */
  async checkAtRest(): Promise<void> {
    this.#readsEverywhere = false;
    const records = new Map<string, TaskRecord>();
    for (let cursor: string | null = ''; cursor !== null;) {
      const page: TaskPage = JSON.parse(await this.#get(0, `/v1/tasks${cursor && `?cursor=${cursor}`}`));
      for (const record of page.tasks) records.set(record.id, record);
      cursor = page.cursor && encodeURIComponent(page.cursor);
    }
    for (const [name, { createdAt }] of this.#known)
      if (createdAt !== undefined && !records.has(name) && !this.mayLackArchived)
        this.#found('task-never-ends', name, 'has no record');
    for (const [name, record] of records) {
      const parent = records.get(name.slice(0, Math.max(0, name.lastIndexOf('.'))));
      if (!hasEnded(record.state)) {
        const kind = parent !== undefined && hasEnded(parent.state) ? 'orphan' : 'task-never-ends';
        this.#found(kind, name, `is ${record.state}${parent ? `, and its parent is ${parent.state}` : ''}`);
      } else if (record.state === 'cancelled' && parent?.state === 'done' && !this.#rootOf(name).runsAgain)
        this.#found('wrong-end', name, 'is cancelled, although its parent is done');
      else this.onEnd(name, record);
    }
    await this.#checkGauges([...records.values()]);
    await this.budgets?.checkAtRest(records, (path) => this.#get(0, path));
    await this.counters?.checkAtRest(records, (path) => this.#get(0, path));
  }

  async #checkGauges(records: readonly TaskRecord[]): Promise<void> {
    const ended = records.filter(({ state }) => hasEnded(state)).length;
    const open = records.length - ended;
    const due = { flowbus_tasks: open, flowbus_mailbox_messages: open, flowbus_task_records: ended };
    let metrics = '';
    for (const node of this.#stage.nodes.keys()) metrics += await this.#get(node, '/metrics');
    for (const [name, value] of Object.entries(due)) {
      const parts = [...metrics.matchAll(new RegExp(`^${name}(?:\\{.*?\\})? (\\S+)$`, 'gm'))];
      const sum = parts.reduce((total, [, part]) => total + Math.abs(Number(part)), 0);
      if (parts.length === 0 || sum !== value)
        this.#found('task-leftovers', name, `is ${sum}, with ${open} open and ${ended} ended tasks`);
    }
  }

  async #get(node: number, path: string): Promise<string> {
    const { world, nodes } = this.#stage;
    const { status, text } = await call(world, nodes[node].port, 'GET', path);
    if (status !== 200) throw new ClientError(String(status), text);
    return text;
  }
}

function isEnd({ kind }: TaskStep): boolean {
  return kind === 'done' || kind === 'failed' || kind === 'cancelled';
}
