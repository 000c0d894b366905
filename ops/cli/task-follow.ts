/** Follows a task over HTTP, through lost connections and restarts of the broker, and prints its events. */

import { randomUUID } from 'node:crypto';
import { createInterface, type Interface } from 'node:readline';
import { contextOfEvent, type Encryption } from '../../lib/client/encryption/encryption.js';
import { FlowbusError, isErrorCode } from '../../lib/errors.js';
import { isWorthRepeating, sleep } from '../../lib/repeating.js';
import { isBookkeeping } from '../../lib/telemetry/checkpoint-labels.js';
import { sealedAddressOf } from '../../lib/wire/fork.js';
import { memberText } from '../../lib/wire/json-text.js';
import type { TaskFailure } from '../../lib/wire/task.js';
import { isCleanUp, MAX_STREAM_BYTES, type TaskRecord } from '../../lib/wire/task.js';
import { note, noteError } from './client.js';
import { decrypted, encrypted } from './encryption.js';
import { CommandError, Exit } from './exit.js';
import type { HttpClient } from './http-client.js';
import { encodeInput, MAX_INPUT } from './input.js';
import { withPayload } from './large-payloads.js';
import type { Output } from './output.js';
import { type JsonEvent, MAX_SCANNED, pathOf, payloadIn, summaryOf } from './task-events.js';
import { escapeControl, escapeLines, oneLineJson, shellWord } from './text.js';
import { linesOf } from './watch.js';

/** Milliseconds between two attempts. */
const RETRY = 500;
/** A stream that is silent for three heartbeats is dead (ms). */
export const SILENCE = 45_000;
/** After these events a question is no longer open. */
const ENDS_QUESTION: readonly string[] = ['answer', 'interrupted', 'later', 'done', 'failed', 'cancelled'];

/** Whether a result only repeats the task's text. Many workers stream their answer and return it too. */
function repeats({ data, encoding }: JsonEvent, payload: string, text: string): boolean {
  // Text has replacement characters where the bytes are not UTF-8.
  const result = encoding === 'base64' ? Buffer.from(data as string, 'base64').toString() : payload;
  if (result.trimEnd() === text.trimEnd()) return true;
  // A JSON result has lost the spaces between its tokens.
  const line = oneLineJson(text);
  if (line === undefined || line === payload) return line === payload;
  return text.length <= MAX_SCANNED && memberText(`{"text":${text}}`, 'text') === payload;
}

/** The number of the last event that the stream has given. The id of a live event goes on with a position. */
function eventIn(query: URLSearchParams): number {
  return Number.parseInt(query.get('after') ?? '0', 10);
}

export class TaskFollower {
  readonly #client: HttpClient;
  readonly #encryption: Encryption;
  readonly #output: Output;
  readonly #json: boolean;
  readonly #end = new AbortController();
  /** The text of this attempt, for as long as a result could repeat it. */
  #text = '';
  #isInLine = false;
  #isInOutage = false;
  #prompt: Interface | null = null;

  constructor(client: HttpClient, encryption: Encryption, output: Output, json: boolean) {
    this.#encryption = encryption;
    this.#client = client;
    this.#output = output;
    this.#json = json;
  }

  /** Makes `follow` and `repeat` reject. */
  stop(): void {
    this.#end.abort();
    this.#prompt?.close();
    this.#endLine();
  }

  /** Repeats a request until a broker answers or refuses it. */
  async repeat<T>(request: () => Promise<T>): Promise<T> {
    for (;;) {
      try {
        return await request();
      } catch (error) {
        const { signal } = this.#end;
        if (signal.aborted || !(error instanceof FlowbusError) || !isWorthRepeating(error)) throw error;
        const { code, message } = error;
        if (!this.#isInOutage)
          this.note('disconnect', { code, message }, `no answer (${code}), trying again`);
        this.#isInOutage = true;
        await sleep(RETRY, { signal });
      }
    }
  }

  /** Resolves when the task is done. Rejects with TASK_FAILED or TASK_CANCELLED. */
  async follow(address: string): Promise<Exit> {
    // Programs read the JSON, and may rely on the numbers of its events. Live text has none.
    const query = new URLSearchParams(this.#json ? {} : { live: 'true' });
    return this.repeat(async () => {
      const response = await this.#client.stream(pathOf(address, '/events'), query, this.#end.signal);
      let id = '';
      response.setTimeout(SILENCE, () => response.destroy());
      if (this.#isInOutage) this.note('reconnect', { resumed: true }, 'connected again');
      this.#isInOutage = false;
      for await (const line of linesOf(response)) {
        if (line.startsWith('id: ')) id = line.slice('id: '.length);
        if (!line.startsWith('data: ')) continue;
        const given = await withPayload(this.#client, line.slice('data: '.length));
        const json = decrypted(this.#encryption, given, (event) =>
          contextOfEvent(event.from, event.kind, sealedAddressOf(event, address)),
        );
        const event = JSON.parse(json);
        if (event.op === 'goaway')
          throw new FlowbusError(isErrorCode(event.code) ? event.code : 'DISCONNECTED', event.message);
        this.#noteGap(eventIn(query), event);
        if (await this.#take(address, event, json)) break;
        query.set('after', id);
        await this.#output.taken();
      }
      return Exit.ok;
    });
  }

  note(event: string, fields: object, text: string): void {
    if (this.#output.isTerminal) this.#endLine();
    note(this.#output, this.#json, event, fields, text);
  }

  /** Output with a hole must not pass for the whole. A `retry` takes the place of the `failed` before it. */
  #noteGap(after: number, { n, kind, gap }: JsonEvent): void {
    const steps = n - after - (kind === 'retry' ? 2 : 1);
    if (steps <= 0 && !gap) return;
    const why = `a task keeps only its last ${MAX_STREAM_BYTES / 1024 ** 2} MiB of text, and as much progress`;
    this.note('gap', { after, steps }, `the output is incomplete before event ${n}: ${why}`);
  }

  async #recordOf(address: string): Promise<TaskRecord> {
    return (await this.#client.ask<{ task: TaskRecord }>('GET', pathOf(address))).task;
  }

  /** Returns whether the task is done. */
  async #take(address: string, event: JsonEvent, json: string): Promise<boolean> {
    const { kind, from, n } = event;
    // A late follower also gets the questions that have been answered.
    const isOpen = kind === 'question' && (await this.#recordOf(address)).question === n;
    if (ENDS_QUESTION.includes(kind)) this.#prompt?.close();
    if (this.#json) this.#output.line(json);
    else this.#print(event, json);
    if (isOpen) this.#ask(address, n);
    const name = shellWord(address);
    if (kind === 'cancelled') {
      const successor = from === 'flowbus' && (await this.#recordOf(address)).replacedBy;
      throw new CommandError(
        Exit.interrupted,
        'TASK_CANCELLED',
        successor ? `the task was replaced by ${successor}` : `${from} cancelled the task`,
        '"flowbus task retry" runs it again',
      );
    }
    if (kind !== 'failed') return kind === 'done';
    const isOverBudget = (event.data as TaskFailure).cause === 'budget';
    const remedy = `see "flowbus task show ${name}", or run it again with "flowbus task retry"${isOverBudget ? ' and --budget-tokens or --budget-tasks' : ''}`;
    throw new CommandError(Exit.failed, 'TASK_FAILED', escapeControl(summaryOf(event, json)), remedy);
  }

  #print(event: JsonEvent, json: string): void {
    const { kind, from } = event;
    const payload = payloadIn(json);
    if (kind === 'begin' || kind === 'done') this.#endLine();
    if (kind === 'begin') this.#text = '';
    if (kind === 'text') {
      this.#write(payload);
      if (this.#text.length <= MAX_INPUT) this.#text += payload;
    } else if (kind === 'done') {
      if (event.hidden) this.note('hidden', {}, 'the result is hidden: your token may not read this mailbox');
      else if (!repeats(event, payload, this.#text)) this.#write(payload);
    } else if (kind !== 'failed' && kind !== 'cancelled' && !isBookkeeping(event) && !isCleanUp(event))
      this.note(kind, {}, `${kind} (${from})${kind === 'resumed' ? '' : `: ${summaryOf(event, json)}`}`);
  }

  #write(text: string): void {
    if (text === '') return;
    this.#output.write(escapeLines(text));
    this.#isInLine = !text.endsWith('\n');
  }

  #endLine(): void {
    if (this.#isInLine) this.#write('\n');
  }

  /** Returns at once. The stream goes on meanwhile, because somebody else may answer or cancel. */
  #ask(address: string, question: number): void {
    const command = `flowbus task answer ${shellWord(address)} --question ${question} <answer>`;
    const advise = (): void => this.note('question', { address, question }, `to answer: ${command}`);
    const { stdin } = process;
    if (this.#json || !stdin.isTTY || stdin.readableEnded) {
      advise();
      return;
    }
    this.note('question', {}, 'type your answer, and press Enter');
    // The terminal itself edits the line, so Ctrl-C stays a signal.
    const prompt = createInterface({ input: stdin, terminal: false });
    this.#prompt = prompt;
    stdin.once('end', advise);
    prompt.once('close', () => stdin.off('end', advise));
    prompt.on('line', (line) => {
      if (line.trim() === '') return;
      const query = new URLSearchParams({ question: String(question), id: randomUUID() });
      const plain = encodeInput(Buffer.from(line), 'auto');
      this.repeat(async () => {
        const body = await encrypted(this.#encryption, this.#client, plain, (from) =>
          contextOfEvent(from, 'answer', address),
        );
        await this.#client.ask('POST', pathOf(address, '/answer'), query, body);
      }).catch((error) => {
        if (!this.#end.signal.aborted) noteError(this.#output, false, error);
      });
    });
  }
}
