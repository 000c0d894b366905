/** A task as its handler sees it. */
import { describe, FlowbusError } from '../../errors.js';
import { isSignedBy, type Verify } from '../../wire/signature.js';
import { hasEnded, MAX_LATER, MAX_READ_WAIT, type Step, topicOfTarget } from '../../wire/task.js';
import { textOrHex } from '../../wire/text.js';
import { badOption, checkCallOptions } from '../checks.js';
import type { Message } from '../message.js';
import { encodePayload, type Payload } from '../payload.js';
import type { CapabilityTarget } from '../requests/directory.js';
import type { Asker, TaskOptions } from './asker.js';
import type { Attempt } from './attempt.js';
import type { TaskContent } from './bodies.js';
import type { Proposal } from './step-writer.js';
import type { Task } from './task.js';

/** The asker's notes, those from before this attempt included. Each is given once, in order. */
export interface Notes extends AsyncIterable<TaskContent> {
  /** Resolves with the notes that have come and were not given yet. It does not wait for one. */
  take(): Promise<TaskContent[]>;
}

/** Its return value is the result of the task. A throw fails the attempt. */
export type TaskHandler = (task: RunningTask) => unknown;

const NOW = Promise.resolve();

export class RunningTask {
  /** The name that the asker gave the task. */
  readonly id: string;
  /** Names the task in the whole cluster. Null for a plain job. */
  readonly address: string | null;
  /** The agent that asked, which the broker guarantees. */
  readonly from: string;
  /** Counts from 1. An attempt that ended with `later()` does not count. */
  readonly attempt: number;
  readonly conversation: string | null;
  /** `for await` waits for further notes, and ends with the attempt. */
  readonly notes: Notes = {
    take: () => this.#takeNotes(),
    [Symbol.asyncIterator]: () => this.#followNotes(),
  };
  /** Internal: the message that brought the task. */
  readonly job: Message;
  /** Internal: with false, a parent goes on as soon as its child has ended, even if that exceeds `atOnce`. */
  waitsForSlot = true;
  readonly #attempt: Attempt;
  readonly #asker: Asker;
  readonly #trustedFor: (agentId: string) => readonly Verify[];
  #verdict: boolean | undefined;
  /** Settles when all questions so far have. Null while none is open. */
  #questions: Promise<unknown> | null = null;
  /** The notes that were read and not given yet, and the step up to which they were read. */
  readonly #notes: Step[] = [];
  #notesAfter = 0;
  /** How many children had each target and payload. */
  #children: Map<string, number> | undefined;

  /** Internal. */
  constructor(attempt: Attempt, asker: Asker, trustedFor: (agentId: string) => readonly Verify[]) {
    const { job, record } = attempt;
    this.id = record?.id ?? (job.messageId === null ? String(job.offset) : textOrHex(job.messageId));
    this.address = record?.address ?? null;
    this.from = record?.asker ?? job.from;
    this.attempt = record?.attempts ?? job.attempt;
    this.conversation = record?.conversation ?? null;
    this.job = job;
    this.#attempt = attempt;
    this.#asker = asker;
    this.#trustedFor = trustedFor;
  }

  /** Internal: resolves when the attempt is over, with the kind of its last step if the broker has stored that. */
  get lastStep(): Promise<Proposal['kind'] | null> {
    return this.#attempt.lastStep();
  }

  /** See `Message.encrypted`. */
  get encrypted(): boolean {
    return this.job.encrypted;
  }

  /** The payload's bytes. This is a view, not a copy. Throws CANNOT_DECRYPT, as do `text()` and `json()`. */
  get payload(): Uint8Array {
    return this.job.payload;
  }

  get encoding(): Message['encoding'] {
    return this.job.encoding;
  }

  /** Decodes the payload as UTF-8. Malformed bytes become U+FFFD. */
  text(): string {
    return this.job.text();
  }

  /** Parses the payload as JSON. Throws BAD_JSON. */
  json<T = unknown>(): T {
    return this.job.json<T>();
  }

  /** The asker's headers. Each read returns a new object. */
  get headers(): Record<string, string> {
    return this.job.headers;
  }

  /** True if one of the agent's `trustedKeys` signed the asker, target and payload. See `Message.verified`. */
  get verified(): boolean {
    const { record } = this.#attempt;
    if (record === null) return this.job.verified;
    this.#verdict ??= isSignedBy(
      this.job.frame,
      this.from,
      topicOfTarget(record.to),
      this.#trustedFor(this.from),
    );
    return this.#verdict;
  }

  /**
   * Fires when the work is no longer wanted. From then on, writes and the result are dropped. The `code` of its
   * reason is TASK_CANCELLED, TASK_FAILED for the deadline, TIMEOUT, TASK_LOST or CLOSED.
   */
  get signal(): AbortSignal {
    return this.#attempt.stop.signal;
  }

  /**
   * Tells followers how far the work is. Throws BAD_OPTION or PAYLOAD_TOO_LARGE. The promise needs no await and
   * never rejects. It resolves when the step is safe.
   */
  progress(payload: Payload): Promise<void> {
    const attempt = this.#attempt;
    if (!attempt.isRunning) return NOW;
    return attempt.writer.add(attempt.propose('progress', payload)).then(
      () => undefined,
      (error) => attempt.report(error),
    );
  }

  /**
   * Adds text of any length to the task's stream. Throws BAD_OPTION. The promise needs no await and never rejects.
   * It resolves when there is room for more.
   */
  write(text: string): Promise<void> {
    if (typeof text !== 'string') throw badOption('The text', text, 'a string');
    return this.#attempt.isRunning ? this.#attempt.writer.write(text) : NOW;
  }

  /**
   * Asks the asker, and resolves with the answer: a string, a parsed JSON value or bytes. Questions go one at a
   * time. Rejects with PAYLOAD_TOO_LARGE, or with the reason of `signal`.
   */
  ask<T = unknown>(question: Payload): Promise<T> {
    return this.#untilEnd(async () => {
      const attempt = this.#attempt;
      if (attempt.record === null)
        throw new FlowbusError(
          'UNKNOWN_TASK',
          'A plain job has no asker to answer. Send it with agent.task().',
        );
      const step = attempt.propose('question', question);
      const answer = this.#questions?.then(() => this.#answerTo(step)) ?? this.#answerTo(step);
      const end = (): void => {
        if (this.#questions === questions) this.#questions = null;
      };
      const questions = answer.then(end, end);
      this.#questions = questions;
      return (await attempt.withoutClock(answer)) as T;
    });
  }

  /**
   * Ends this attempt, and lets the task come again after `ms`, up to a day. That counts neither as an attempt nor
   * towards a breaker. Return, await or throw the promise: it rejects, so that the handler goes no further.
   */
  later(ms: number): Promise<never> {
    if (typeof ms !== 'number' || !(ms >= 0 && ms <= MAX_LATER))
      throw badOption('ms', ms, `milliseconds from 0 to ${MAX_LATER}`);
    return this.#leave(
      { kind: 'later', ms: Math.ceil(ms) },
      `The handler has put the task off for ${ms} ms.`,
    );
  }

  /**
   * Fails the task for good, even if the asker has set `retry`. Call it when another attempt would fail too. Return,
   * await or throw the promise, like that of `later()`.
   */
  fail(error: unknown): Promise<never> {
    const last = { ...this.#attempt.failure('error', error), final: true };
    return this.#leave(last, `The handler has failed the task: ${describe(error)}`);
  }

  #leave(last: Proposal, why: string): Promise<never> {
    const reason = new FlowbusError('TASK_LOST', why);
    this.#attempt.finish(last, reason);
    const stopped = Promise.reject(reason);
    stopped.catch(() => undefined);
    return stopped;
  }

  /**
   * Asks for a child, like `agent.task()`. A later attempt finds the child by its `id`, or else by its target and
   * payload. The child has the parent's priority by default. While the parent waits for the child's result or steps,
   * it frees its slot, and its `timeout` pauses.
   */
  subtask(to: string | CapabilityTarget, payload: Payload, options: TaskOptions = {}): Promise<Task> {
    return this.#forChild(async () => {
      if (typeof options !== 'object' || options === null) checkCallOptions(options, []);
      const attempt = this.#attempt;
      const encoded = encodePayload(payload);
      const { address } = this;
      const id =
        options.id ?? (address === null ? undefined : this.#childId(to, encoded.bytes, encoded.encoding));
      const child: Task = await this.#asker.ask(
        to,
        encoded,
        { ...options, id, priority: options.priority ?? this.job.priority },
        {
          parent: address === null ? undefined : { task: address, run: attempt.run },
          signal: attempt.end.signal,
          whileWaiting: (wait) =>
            attempt.withoutClock(attempt.withoutSlot(wait, () => this.waitsForSlot && hasEnded(child.state))),
          onRecord: (record) => attempt.sawChild(record),
          change: (call) => this.#forChild(call),
        },
      );
      return child;
    });
  }

  /** Internal: see `Encryption.disguise`. */
  disguise(payload: Uint8Array): Uint8Array {
    return this.#attempt.encryption.disguise(payload);
  }

  #forChild<T>(call: () => Promise<T>): Promise<T> {
    return this.#untilEnd(() => this.#attempt.beforeResult(call()));
  }

  #childId(to: string | CapabilityTarget, bytes: Uint8Array, encoding: number): string {
    const digest = digestOf(this.disguise(bytes), encoding);
    const key = `${digest} ${typeof to === 'string' ? to : `.${to?.capability}`}`;
    this.#children ??= new Map();
    const count = (this.#children.get(key) ?? 0) + 1;
    this.#children.set(key, count);
    return `${digestOf(encodePayload(key).bytes, 0)}-${count}`;
  }

  /** Once the attempt has ended, the promise rejects with the reason, and nobody needs to await it. */
  #untilEnd<T>(work: () => Promise<T>): Promise<T> {
    const { signal } = this.#attempt.end;
    const promise: Promise<T> = (signal.aborted ? Promise.reject(signal.reason) : work()).catch((error) => {
      if (!signal.aborted) throw error;
      promise.catch(() => undefined);
      throw signal.reason;
    });
    return promise;
  }

  /** A child frees its slot meanwhile. Its parent may need that slot for a new attempt before it can answer. */
  #answerTo(question: Proposal): Promise<unknown> {
    const attempt = this.#attempt;
    const answer = this.#readAnswer(question);
    return attempt.record!.parent === null ? answer : attempt.withoutSlot(answer, () => true);
  }

  async #readAnswer(question: Proposal): Promise<unknown> {
    const attempt = this.#attempt;
    attempt.end.signal.throwIfAborted();
    for (let after = (await attempt.writer.add(question))?.after ?? 0; ; ) {
      const read = await attempt.read('answer', after, MAX_READ_WAIT);
      const step = read.steps.find(({ kind }) => kind === 'answer');
      after = read.after;
      if (step === undefined) continue;
      const answer = await this.#contentOf(step);
      if (answer.encoding === 'json') return answer.json();
      return answer.encoding === 'text' ? answer.text() : answer.payload;
    }
  }

  async #takeNotes(): Promise<TaskContent[]> {
    while (await this.#readNotes(0));
    const notes = await Promise.all(this.#notes.splice(0).map((note) => this.#contentOfNote(note)));
    return notes.filter((note) => note !== null);
  }

  #contentOf(step: Step): Promise<TaskContent> {
    return this.#asker.bodies.read(this.address!, step, this.#attempt.end.signal, this.#attempt.lane);
  }

  /** Null if the attempt ends during its download. */
  #contentOfNote(note: Step): Promise<TaskContent | null> {
    return this.#contentOf(note).catch((error) => (this.#attempt.isRunning ? Promise.reject(error) : null));
  }

  async *#followNotes(): AsyncGenerator<TaskContent> {
    while (this.#attempt.isRunning && this.address !== null) {
      const note = this.#notes.shift();
      if (note === undefined) await this.#readNotes(MAX_READ_WAIT);
      const content = note && (await this.#contentOfNote(note));
      if (content) yield content;
    }
  }

  /** Resolves with true if the home may have more. Reads may overlap. */
  async #readNotes(wait: number): Promise<boolean> {
    if (this.address === null) return false;
    // A read fails only when the attempt ends, and `signal` says why.
    const read = await this.#attempt.read('note', this.#notesAfter, wait).catch(() => null);
    if (read === null) return false;
    for (const step of read.steps)
      if (step.kind === 'note' && step.n > this.#notesAfter) this.#notes.push(step);
    this.#notesAfter = Math.max(this.#notesAfter, read.after);
    return read.after < read.task.steps;
  }
}

/**
 * 64 bits in hexadecimal. They need to tell apart only the children of one task. A later release must compute the
 * same digest, or it would not find the children of an earlier attempt.
 */
function digestOf(bytes: Uint8Array, seed: number): string {
  let a = 0x243f6a88 ^ seed;
  let b = 0x13198a2e ^ bytes.length;
  for (const byte of bytes) {
    a = Math.imul(a ^ byte, 0x9e3779b1);
    a ^= a >>> 15;
    b = Math.imul(b + a, 0x85ebca6b);
    b ^= b >>> 13;
  }
  return [a, b].map((half) => (half >>> 0).toString(16).padStart(8, '0')).join('');
}
