/** A2A agents that are made with the official server libraries, for versions 1.0 and 0.3. */
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingHttpHeaders, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import { AgentCard, Message, Task, TaskArtifactUpdateEvent, TaskStatusUpdateEvent } from '@a2a-js/sdk';
import * as v1 from '@a2a-js/sdk/server';
import * as v03 from 'a2a-sdk-0.3/server';

/** A part in the JSON of the agent's version. */
type Part = Record<string, unknown>;

/** What an agent can do with a message, in the words of version 0.3. */
export interface Turn {
  readonly parts: Part[];
  readonly text: string;
  readonly messageId: string;
  readonly contextId: string;
  readonly taskId: string;
  /** Answers with a message, and makes no task. */
  reply(text: string): void;
  /** The first call makes the task. */
  status(state: string, text?: string): void;
  artifact(parts: Part[] | string, append?: boolean): void;
}

interface Served {
  readonly card: object;
  handle(body: string): Promise<object>;
}

interface Bus {
  publish(event: never): void;
  finished(): void;
}

export class A2aAgents {
  /** What the agents do with the next message. */
  script: (turn: Turn) => unknown = () => {};
  readonly cancelled: string[] = [];
  readonly requests: { headers: IncomingHttpHeaders; body: string }[] = [];
  /** Each of these answers one call, in place of an agent. Requests for a card are spared. */
  readonly refusals: number[] = [];
  /** If set, the agents refuse a message with any other context. */
  contexts: Set<string> | null = null;
  readonly #served = new Map<string, Served>();
  readonly #server = createServer((request, response) => void this.#serve(request, response));

  static async open(): Promise<A2aAgents> {
    const agents = new A2aAgents();
    // A call on a connection that the server is just closing would put its task off.
    agents.#server.keepAliveTimeout = 120_000;
    await once(agents.#server.listen(0, '127.0.0.1'), 'listening');
    return agents;
  }

  urlOf(name: string): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}/${name}`;
  }

  /** Makes the agent `name`, without any task. Its card names `url`. */
  start(name: string, version: '1.0' | '0.3', streaming: boolean, url = this.urlOf(name)): void {
    const about = { name, description: `Is ${name}.`, version: '1', capabilities: { streaming }, skills: [] };
    this.#served.set(name, version === '1.0' ? this.#new(about, url) : this.#old(about, url));
  }

  cut(): void {
    this.#server.closeAllConnections();
  }

  close(): void {
    this.#server.close();
    this.cut();
  }

  #new(about: object, url: string): Served {
    const card = {
      ...about,
      supportedInterfaces: [{ url, protocolBinding: 'JSONRPC', protocolVersion: '1.0' }],
    };
    const events = (taskId: string, contextId: string, bus: v1.ExecutionEventBus) => {
      const message = (text: string) => ({
        messageId: randomUUID(),
        contextId,
        role: 'ROLE_AGENT',
        parts: [{ text }],
      });
      return {
        reply: (text: string) => bus.publish(v1.AgentEvent.message(Message.fromJSON(message(text)))),
        status: (name: string, text?: string) => {
          const state = `TASK_STATE_${name.toUpperCase().replace('-', '_')}`;
          const status = { state, message: text && message(text) };
          bus.publish(
            v1.AgentEvent.statusUpdate(TaskStatusUpdateEvent.fromJSON({ taskId, contextId, status })),
          );
        },
        artifact: (parts: Part[] | string, append = false) => {
          const artifact = { artifactId: 'a', parts: typeof parts === 'string' ? [{ text: parts }] : parts };
          const update = TaskArtifactUpdateEvent.fromJSON({ taskId, contextId, artifact, append });
          bus.publish(v1.AgentEvent.artifactUpdate(update));
        },
      };
    };
    const handler = new v1.DefaultRequestHandler(AgentCard.fromJSON(card), new v1.InMemoryTaskStore(), {
      execute: ({ userMessage, taskId, contextId, task }, bus) => {
        const first =
          task ?? Task.fromJSON({ id: taskId, contextId, status: { state: 'TASK_STATE_SUBMITTED' } });
        const begin = (): void => bus.publish(v1.AgentEvent.task(first));
        const message = Message.toJSON(userMessage) as Turn;
        return this.#run({ ...message, taskId, contextId, ...events(taskId, contextId, bus) }, begin, bus);
      },
      cancelTask: async (taskId, bus) => {
        this.cancelled.push(taskId);
        events(taskId, '', bus).status('canceled');
      },
    });
    const transport = new v1.JsonRpcTransportHandler(handler);
    return {
      card,
      handle: (body) => transport.handle(body, new v1.ServerCallContext({ requestedVersion: '1.0' })),
    };
  }

  #old(about: object, url: string): Served {
    const card = { ...about, url, protocolVersion: '0.3.0', defaultInputModes: [], defaultOutputModes: [] };
    const events = (taskId: string, contextId: string, bus: Bus) => {
      const publish = (kind: string, fields: object): void =>
        bus.publish({ kind, contextId, ...fields } as never);
      const partsOf = (text: string): Part[] => [{ kind: 'text', text }];
      const message = (text: string) => ({
        kind: 'message',
        messageId: randomUUID(),
        role: 'agent',
        parts: partsOf(text),
      });
      return {
        begin: () => publish('task', { id: taskId, status: { state: 'submitted' } }),
        reply: (text: string) => publish('message', message(text)),
        status: (state: string, text?: string) =>
          publish('status-update', {
            taskId,
            status: { state, message: text && message(text) },
            final: state !== 'working',
          }),
        artifact: (parts: Part[] | string, append = false) => {
          const artifact = { artifactId: 'a', parts: typeof parts === 'string' ? partsOf(parts) : parts };
          publish('artifact-update', { taskId, artifact, append });
        },
      };
    };
    const handler = new v03.DefaultRequestHandler(card as never, new v03.InMemoryTaskStore(), {
      execute: ({ userMessage, taskId, contextId, task }, bus) => {
        const { begin, ...rest } = events(taskId, contextId, bus);
        const turn = { ...(userMessage as unknown as Turn), taskId, contextId, ...rest };
        return this.#run(turn, task === undefined ? begin : () => {}, bus);
      },
      cancelTask: async (taskId, bus) => {
        this.cancelled.push(taskId);
        events(taskId, '', bus).status('canceled');
      },
    });
    const transport = new v03.JsonRpcTransportHandler(handler);
    return { card, handle: (body) => transport.handle(body) };
  }

  async #run(turn: Turn, begin: () => void, bus: Bus): Promise<void> {
    let hasBegun = false;
    const status: Turn['status'] = (state, text) => {
      if (!hasBegun) begin();
      hasBegun = true;
      turn.status(state, text);
    };
    await this.script({ ...turn, status, text: turn.parts.map(({ text }) => text).join('') });
    bus.finished();
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
    const [, name, ...rest] = request.url!.split('/');
    const served = this.#served.get(name);
    const body = await text(request);
    this.requests.push({ headers: request.headers, body });
    const refusal = served === undefined ? 404 : body ? this.refusals.shift() : undefined;
    if (refusal !== undefined) return response.writeHead(refusal).end();
    const { id, params } = JSON.parse(body || '{}');
    if (params?.message?.contextId && this.contexts?.has(params.message.contextId) === false)
      return response
        .writeHead(200, { 'content-type': 'application/json' })
        .end(JSON.stringify({ jsonrpc: '2.0', id, error: { code: -32602, message: 'No such context.' } }));
    const answer =
      rest.join('/') === '.well-known/agent-card.json' ? served!.card : await served!.handle(body);
    if (!(Symbol.asyncIterator in answer))
      return response.writeHead(200, { 'content-type': 'application/json' }).end(JSON.stringify(answer));
    response.writeHead(200, { 'content-type': 'text/event-stream' });
    for await (const event of answer as AsyncIterable<object>)
      response.write(`data: ${JSON.stringify(event)}\n\n`);
    return response.end();
  }
}
