/** Clients of `/v1/tasks`, and a worker that a test moves step by step. */
import { once } from 'node:events';
import { type IncomingHttpHeaders, type IncomingMessage, request } from 'node:http';
import { text } from 'node:stream/consumers';
import type { TaskPage, TaskRecord } from '../../../lib/wire/task.js';
import type { JsonEvent } from '../../../ops/cli/task-events.js';
import { JsonClient } from '../../support/json-client.js';
import { until } from '../../support/until.js';
import type { Bus } from '../security/secured.js';
import { begin, succeed } from './raw-callers.js';

/** The fields of all answers. */
export interface Answered extends TaskPage {
  status: number;
  headers: IncomingHttpHeaders;
  text: string;
  task: TaskRecord;
  result: JsonEvent | null;
  question: JsonEvent | null;
  steps: JsonEvent[];
  after: number;
  input: { data: unknown } | null;
  duplicate?: true;
  hidden?: true;
  code?: string;
  message?: string;
  id?: string;
}

/** Each request has a connection of its own, and so may reach any shard. */
export class Curl {
  readonly #bus: Bus;
  readonly #token: string | undefined;

  constructor(bus: Bus, token?: string) {
    this.#bus = bus;
    this.#token = token;
  }

  /** `line` is a method and the path below `/v1/tasks`, such as `GET /r-17/steps`. */
  send(line: string, body?: string | Buffer, headers: object = {}) {
    const [method, path = ''] = line.split(' ');
    const all = {
      ...(this.#token !== undefined && { authorization: `Bearer ${this.#token}` }),
      ...(body !== undefined && { 'content-type': 'application/x-www-form-urlencoded' }),
      ...headers,
    };
    const url = `${this.#bus.url.replace('ws', 'http')}/v1/tasks${path}`;
    return request(url, { method, headers: all, agent: false })
      .on('error', () => {})
      .end(body);
  }

  async call(line: string, body?: string | Buffer, headers?: object): Promise<Answered> {
    const [response] = (await once(this.send(line, body, headers), 'response')) as [IncomingMessage];
    const got = await text(response);
    const fields = got.startsWith('{') ? JSON.parse(got) : {};
    return { ...fields, status: response.statusCode, headers: response.headers, text: got };
  }

  async follow(path: string, headers?: object): Promise<StepStream> {
    const [response] = await once(this.send(`GET ${path}`, undefined, headers), 'response');
    return new StepStream(response);
  }
}

export class StepStream {
  readonly response: IncomingMessage;
  #text = '';

  constructor(response: IncomingMessage) {
    this.response = response;
    response.setEncoding('utf8').on('error', () => {});
    response.on('data', (piece: string) => (this.#text += piece));
  }

  /** Each complete event as `<id> <kind>`, or as `goaway <code>`. */
  get events(): string[] {
    return [...this.#text.matchAll(/^event: (\w+)\n(?:id: ([\d.]+)\n)?data: (.*)\n\n/gm)].map(
      ([, name, id, data]) =>
        name === 'step' ? `${id} ${JSON.parse(data).kind}` : `${name} ${JSON.parse(data).code}`,
    );
  }

  /** The text of all complete events. */
  get text(): string {
    const steps = [...this.#text.matchAll(/^data: (.*)\n\n/gm)].map(([, data]) => JSON.parse(data));
    return steps.map(({ kind, data }) => (kind === 'text' ? data : '')).join('');
  }

  async ended(): Promise<string[]> {
    await until(
      () => `the end of the stream after ${this.events}`,
      () => this.response.readableEnded,
    );
    return this.events;
  }
}

export async function joinWorker(
  bus: Bus,
  agentId: string,
  capability: string,
  token?: string,
): Promise<JsonClient> {
  const worker = await JsonClient.join(`${bus.url}/?agentId=${agentId}`, {
    agentId,
    token,
    capabilities: [capability],
  });
  await worker.ask({ op: 'subscribe', capability }, 'consuming');
  return worker;
}

export type Attempt = (kind: string, data?: unknown, fields?: object) => Promise<unknown>;

/** Begins the task whose job the worker gets next. The returned function adds a step. */
export async function attempt(worker: JsonClient): Promise<Attempt> {
  await until('a job', () => worker.messages.length > 0);
  const step = await begin(worker, (worker.messages[0].task as TaskRecord).address);
  worker.received.splice(worker.received.indexOf(worker.messages[0]), 1);
  return (kind, data, fields) => succeed(worker, { ...step, kind, data, ...fields });
}
