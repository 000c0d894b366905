/** One caller's own tasks, on the broker's HTTP routes. A `Caller` lasts as long as one request to the bridge. */

import type { EncodedPayload } from '../../../lib/client/payload.js';
import { FlowbusError, isErrorCode } from '../../../lib/errors.js';
import { isWorthRepeating, sleep } from '../../../lib/repeating.js';
import type { JsonContent } from '../../../lib/wire/json.js';
import { memberText } from '../../../lib/wire/json-text.js';
import {
  isAskerOf,
  MAX_READ_WAIT,
  MAX_TASK_PAGE,
  type TaskEvent,
  type TaskPage,
  type TaskRecord,
} from '../../../lib/wire/task.js';
import type { Whoami } from '../../../shards/serving/connections/http/whoami.js';
import type { HttpClient } from '../../cli/http-client.js';
import { MAX_SCANNED, pathOf, payloadIn, TASKS } from '../../cli/task-events.js';
import { SILENCE } from '../../cli/task-follow.js';
import { linesOf } from '../../cli/watch.js';
import type { Content } from '../a2a-parts.js';
import type { Listed } from '../asking.js';

/** A wait or a stream outlasts an outage of this length (ms). */
const PATIENCE = 60_000;
/** Milliseconds between two attempts. */
const PAUSE = 250;

export interface HttpEvent extends Omit<TaskEvent, 'data' | 'encoding'>, JsonContent {
  /** The event as the broker wrote it. Parsing rounds long numbers. */
  readonly json?: string | null;
}

/** How a task stands. `step` is its open question, or its last event if it has ended. */
export interface Standing {
  readonly task: TaskRecord;
  readonly step: HttpEvent | null;
}

type Query = Readonly<Record<string, string | number | boolean | null | undefined>>;

function queryOf(query: Query): URLSearchParams {
  const given = Object.entries(query).filter(([, value]) => (value ?? null) !== null);
  return new URLSearchParams(given.map(([name, value]) => [name, String(value)]));
}

export class Caller {
  readonly who: Whoami;
  readonly #client: HttpClient;
  readonly #signal: AbortSignal;

  /** `client` has the caller's token. `signal` says that the caller has left. */
  constructor(client: HttpClient, who: Whoami, signal: AbortSignal) {
    this.#client = client;
    this.who = who;
    this.#signal = signal;
  }

  get<T>(path: string, query: Query = {}): Promise<T> {
    return this.#client.ask('GET', path, queryOf(query));
  }

  async *agents(filter: Query): AsyncGenerator<Listed> {
    let cursor: string | null = null;
    do {
      const page = await this.#client.agents(queryOf({ ...filter, cursor }));
      yield* page.records;
      cursor = page.cursor;
    } while (cursor !== null);
  }

  list(filter: Query): Promise<TaskPage> {
    return this.get(TASKS, { ...filter, mine: true });
  }

  /** All tasks that match, in batches. Rejects with MAILBOX_UNAVAILABLE if some may be missing. */
  async *all(filter: Query): AsyncGenerator<readonly TaskRecord[]> {
    let cursor: string | null = null;
    do {
      const page: TaskPage = await this.list({ ...filter, cursor, limit: MAX_TASK_PAGE });
      if (page.missing.length > 0)
        throw new FlowbusError(
          'MAILBOX_UNAVAILABLE',
          `Some tasks may be on ${page.missing[0]}, which is away.`,
        );
      yield page.tasks;
      cursor = page.cursor;
    } while (cursor !== null);
  }

  /** The payload that the task was submitted with. The broker drops it when the task is done. */
  async inputOf({ address, state }: TaskRecord): Promise<JsonContent | null> {
    if (state === 'done') return null;
    return (await this.get<{ input: JsonContent | null }>(pathOf(address, '/input'))).input;
  }

  async give(options: Query, payload: EncodedPayload): Promise<TaskRecord> {
    return (await this.#client.ask<Standing>('POST', TASKS, queryOf(options), payload)).task;
  }

  /** `task` comes from `read`, which has checked whose it is. */
  async change(
    task: TaskRecord,
    how: 'answer' | 'note' | 'cancel',
    options: Query = {},
    payload?: EncodedPayload,
  ): Promise<TaskRecord> {
    const path = pathOf(task.address, `/${how}`);
    return (await this.#client.ask<Standing>('POST', path, queryOf(options), payload)).task;
  }

  /** Rejects with UNKNOWN_TASK unless the caller asked for the task. The broker also shows it to admins and workers. */
  async read(address: string, wait = 0): Promise<Standing> {
    type Outcome = { task: TaskRecord; result: HttpEvent | null; question: HttpEvent | null };
    const text = await this.#client.askText('GET', pathOf(address), queryOf({ wait }));
    const { task, result, question } = JSON.parse(text) as Outcome;
    if (!isAskerOf(this.who, task)) throw new FlowbusError('UNKNOWN_TASK');
    const event = result ?? question;
    const json = text.length > MAX_SCANNED ? null : memberText(text, result ? 'result' : 'question');
    return { task, step: event && { ...event, json } };
  }

  /** Resolves when the task has ended or asks, or else after `ms`. */
  async wait(address: string, ms = Number.POSITIVE_INFINITY): Promise<Standing> {
    for (const end = performance.now() + ms; ;) {
      const left = (): number => Math.max(0, Math.ceil(end - performance.now()));
      const read = (): Promise<Standing> => this.read(address, Math.min(left(), MAX_READ_WAIT));
      const standing = await this.#persist(read, left());
      if (standing.step !== null || left() === 0) return standing;
    }
  }

  /** The events of these kinds that `task` had, and still keeps. */
  async *steps({ address, steps: last }: TaskRecord, only: string): AsyncGenerator<HttpEvent> {
    for (let after = 0; after < last;) {
      type Page = { steps: HttpEvent[]; after: number };
      const page = await this.get<Page>(pathOf(address, '/steps'), { after, only });
      yield* page.steps.filter(({ n }) => n <= last);
      if (page.after <= after) return;
      after = page.after;
    }
  }

  /** The events that follow those of `task`, which is open. The reader must leave at the last one. */
  async *follow({ address, steps }: TaskRecord): AsyncGenerator<HttpEvent> {
    for (let after = steps; ; await sleep(PAUSE, { signal: this.#signal })) {
      const response = await this.#persist(() =>
        this.#client.stream(pathOf(address, '/events'), queryOf({ after }), this.#signal),
      );
      response.setTimeout(SILENCE, () => response.destroy());
      try {
        for await (const line of linesOf(response)) {
          if (!line.startsWith('data: ')) continue;
          const event = JSON.parse(line.slice('data: '.length));
          if (event.op === 'goaway')
            throw new FlowbusError(isErrorCode(event.code) ? event.code : 'DISCONNECTED', event.message);
          after = event.n;
          yield event;
        }
      } catch (error) {
        if (!isWorthRepeating(error)) throw error;
      }
    }
  }

  /** Downloads the payload if it is large. */
  async contentOf({
    data,
    encoding,
    payload: large,
    error,
    json,
  }: JsonContent & Pick<HttpEvent, 'json'>): Promise<Content> {
    if (error !== undefined) throw new FlowbusError(error);
    if (large !== undefined) {
      const payload = await this.#persist(() => this.#client.download(large.url, large.size));
      return { encoding: large.encoding, payload };
    }
    if (typeof data === 'string')
      return { encoding: encoding === undefined ? 'text' : 'bytes', payload: Buffer.from(data, encoding) };
    return { encoding: 'json', payload: Buffer.from(json ? payloadIn(json) : JSON.stringify(data)) };
  }

  async #persist<T>(request: () => Promise<T>, ms = PATIENCE): Promise<T> {
    for (const end = performance.now() + Math.min(ms, PATIENCE); ;) {
      try {
        return await request();
      } catch (error) {
        if (!isWorthRepeating(error) || performance.now() >= end) throw error;
        await sleep(PAUSE, { signal: this.#signal });
      }
    }
  }
}
