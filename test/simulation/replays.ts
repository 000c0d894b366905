/** The model of durable handlers: what a replay must get back, how long waits last, and the text across runs. */
import type { TaskStep } from '../../lib/client/index.js';
import { TIMED_OUT } from '../../lib/wire/checkpoint-names.js';
import type { FindingKind } from './findings.js';
import type { Stage } from './member.js';
import { type Script, textOf } from './scripts.js';

/** `Date.now()` drops fractions, so a wait may seem this much (ms) too short. */
const ROUNDING = 1;

/** What is known of one step, sleep, question or note of a task. */
interface Point {
  /** When a handler first got here. */
  readonly reachedAt: number;
  /** What the broker has confirmed, and each later run must get. */
  value?: string;
  /** The number of the question whose answer was acked. */
  answered?: number;
}

export class Replays {
  readonly #stage: Stage;
  /** By the id of the task, and by the name in its script. */
  readonly #points = new Map<string, Map<string, Point>>();
  /** How often each task was forgotten. */
  readonly #rounds = new Map<string, number>();

  /** By the id of the task and the name: when the first value of a promise was acked. */
  readonly #resolvedAt = new Map<string, number>();
  /** After a manual retry, a task may wait again for a promise that has timed out. */
  readonly retried = new Set<string>();

  constructor(stage: Stage) {
    this.#stage = stage;
  }

  #found(kind: FindingKind, task: string, text: string): void {
    this.#stage.model.found(kind, `${task} ${text}`);
  }

  #point(task: string, name: string): Point {
    const points = this.#points.get(task) ?? new Map<string, Point>();
    const point = points.get(name) ?? { reachedAt: this.#stage.world.now };
    this.#points.set(task, points.set(name, point));
    return point;
  }

  /** A fresh retry may follow. */
  forget(task: string): void {
    this.#points.delete(task);
    this.#rounds.set(task, this.roundOf(task) + 1);
  }

  roundOf(task: string): number {
    return this.#rounds.get(task) ?? 0;
  }

  /** The function of a step is called, by an attempt that surely has its task. */
  onRun(task: string, name: string): void {
    const { value } = this.#point(task, name);
    if (value !== undefined) this.#found('step-runs-again', task, `runs ${name}, which has stored ${value}`);
  }

  /** A handler has got the result of a step, an answer or a note. */
  onValue(task: string, name: string, got: unknown): void {
    const point = this.#point(task, name);
    const value = JSON.stringify(got);
    this.#stage.world.note(`${task} has ${value} for ${name}`);
    point.value ??= value;
    if (point.value !== value)
      this.#found('replay-differs', task, `has ${value} for ${name}, and had ${point.value}`);
  }

  onWait(task: string, name: string): void {
    this.#point(task, name);
  }

  /** A sleep or a question of `ms` has run out. */
  onTimeUp(task: string, name: string, ms: number): void {
    const { reachedAt, answered } = this.#point(task, name);
    const waited = this.#stage.world.now - reachedAt;
    if (waited < ms - ROUNDING)
      this.#found('wakes-early', task, `has waited ${waited.toFixed(1)} of ${ms} ms for ${name}`);
    if (answered !== undefined) this.#found('replay-differs', task, `has a timeout for the answered ${name}`);
    if ((this.#resolvedAt.get(`${task} ${name}`) ?? Infinity) < reachedAt + ms - ROUNDING)
      this.#found('promise-lost', task, `has a timeout for ${name}, which was resolved in time`);
  }

  onResolved(task: string, name: string, value: string, isDuplicate: boolean): void {
    this.#resolvedAt.getOrInsert(`${task} ${name}`, this.#stage.world.now);
    if (value !== 'first' && !isDuplicate)
      this.#found('promise-lost', task, `takes a second value for ${name}`);
  }

  /** `value` is undefined after a timeout. */
  onPromiseEnd(task: string, name: string, value: unknown): void {
    if ((value ?? 'first') !== 'first')
      this.#found('promise-lost', task, `has the value ${value} for ${name}`);
    if (!this.retried.has(task)) this.onValue(task, name, value ?? 'a timeout');
  }

  onQuestion(task: string, name: string, n: number): void {
    const { answered = n } = this.#point(task, name);
    if (n > answered)
      this.#found('asked-again', task, `asks ${name} as step ${n}, and had as step ${answered}`);
  }

  onAnswerAcked(task: string, name: string, n: number): void {
    this.#point(task, name).answered = n;
    this.onValue(task, name, n);
  }

  /** Checks the text and the attempts in the steps that one `for await` gives. */
  follower(task: string, script: Script): (step: TaskStep, body: string) => void {
    const whole = textOf(script);
    let text = '';
    /** The attempt that is suspended. */
    let resting: number | null = null;
    let hasTimedOut = false;
    /** A retry repeats the questions and promises that have timed out. The handler may then take another way, and writes anew. */
    let mayRepeat = false;
    return ({ kind, attempt, from, checkpoint }, body) => {
      hasTimedOut ||=
        kind === 'answer' ? from === 'flowbus' : checkpoint?.name.startsWith(TIMED_OUT) === true;
      mayRepeat ||= kind === 'retry' && hasTimedOut;
      if (kind === 'begin') text = '';
      else if (kind === 'text') text += body;
      if (!mayRepeat && (kind === 'done' ? text !== whole : kind === 'text' && !whole.startsWith(text)))
        this.#found('wrong-text', task, `has the text "${text}" at a ${kind}, where "${whole}" is due`);
      if (resting !== null && kind !== 'retry' && (attempt !== resting || kind === 'interrupted'))
        this.#found('suspension-counts', task, `has a ${kind} of attempt ${attempt}, after ${resting} left`);
      if (kind === 'suspended') resting = attempt;
      else if (kind !== 'note' && kind !== 'answer' && kind !== 'checkpoint') resting = null;
    };
  }
}
