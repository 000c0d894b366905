/** Programs that use flowbus: with the SDK, and with JSON over a WebSocket. */
import { WebSocket } from 'ws';
import { type Agent, connect, type Message } from '../../lib/client/index.js';
import type { WhenSlow } from '../../lib/wire/control.js';
import type { Priority } from '../../lib/wire/frame.js';
import { matches } from './topics.js';
import { Process, type World } from './world.js';

/**
 * How a handler behaves. It waits, blocks its process, or calls `working()` regularly. The kinds `fails` and
 * `kills` throw or kill the process on every delivery.
 */
export const JOBS = ['waits', 'blocks', 'renews', 'fails', 'kills'] as const;
export type JobKind = (typeof JOBS)[number];

/** All payloads are JSON with these fields. */
export interface Body {
  id: number;
  /** Makes the message larger. */
  pad?: string;
  /** For a request: how long the receiver waits before it replies (ms). */
  delay?: number;
  /** For an assured message: how long its handler takes (ms). Defaults to the worker's usual time. */
  time?: number;
  job?: JobKind;
}

export interface Heard {
  topic: string;
  from: string;
  body: Body;
  /** The message is a retained value. */
  isRetained: boolean;
  redelivered: number;
  /** For an assured message: tells the broker that its handler is still working. */
  working?: () => void;
}

/** Returns a promise while it works on the message. */
export type OnMessage = (heard: Heard) => unknown;

export interface PublishOptions {
  priority: Priority;
  retain: boolean;
}

/** The options of an assured message that decide when its turn comes. */
export interface Terms {
  readonly priority: Priority;
  readonly key?: string;
  /** Milliseconds for which its mailbox keeps it back. */
  readonly delay?: number;
}

/** Events that a program gets. */
export interface Listener {
  gap(missed: number | undefined, reason: string): void;
  /** `forGood` is true if the client will not reconnect by itself. */
  disconnected(forGood: boolean): void;
  reconnected(): void;
  /** An error that belongs to no pending call. */
  error(code: string, message: string): void;
  /** Resolves with the answer. */
  question(body: Body): Promise<Body>;
  /** A message came from its mailbox. Resolves when the program has handled it. */
  letter(heard: Heard): Promise<void>;
  /** A reply that arrived after its request had ended. */
  lateAnswer(from: string, body: Body): void;
}

export interface Subscribed {
  /** Resolves when all nodes have the subscription. */
  everywhere(): Promise<void>;
  unsubscribe(): Promise<void>;
}

/** A program that subscribes. */
export interface Client {
  /** Resolves as soon as the node has the subscription. */
  subscribe(pattern: string, whenSlow: WhenSlow, onMessage: OnMessage): Promise<Subscribed>;
  /** Sends all buffered messages, then closes the connection. */
  leave(): Promise<void>;
  /** The simulated process that owns the client's connections. */
  readonly process: Process;
}

/** A client that also publishes, sends requests and joins groups. */
export interface Speaker extends Client {
  /** Resolves when the program may publish again. */
  publish(topic: string, body: Body, options: PublishOptions): Promise<void>;
  /** Publishes an assured message. Resolves with the number of mailboxes that stored it. */
  order(topic: string, body: Body, messageId: string, terms: Terms): Promise<number>;
  /** Sends an assured message to an agent's mailbox. Resolves like `order`. */
  letter(agentId: string, body: Body, messageId: string, terms: Terms): Promise<number>;
  /** Joins a group, whose members share the messages that match the pattern. */
  work(pattern: string, group: string, onMessage: OnMessage): Promise<void>;
  /** Rejects with an error that has a `code`. */
  ask(agentId: string, body: Body, timeout: number): Promise<{ from: string; body: Body }>;
}

export interface ClientSettings {
  agentId: string;
  port: number;
  /** How many messages its handlers work on at a time. */
  maxInFlight: number;
  /** The limit for unsent bytes, and separately for unhandled bytes. */
  maxBuffered: number;
  /** The agent has a mailbox, which stores messages while it is away. */
  hasMailbox: boolean;
  /** Its prefetch in a group. Defaults to the SDK's value. */
  prefetch?: number | undefined;
}

export class ClientError extends Error {
  readonly code: string;

  constructor(code: string, message: string) {
    super(message);
    this.code = code;
  }
}

/** A program with the SDK. */
export class SdkClient implements Speaker {
  readonly #world: World;
  readonly process: Process;
  readonly #agent: Agent;
  readonly #prefetch: number | undefined;

  static async connect(world: World, settings: ClientSettings, listener: Listener): Promise<SdkClient> {
    const { agentId, port, maxInFlight, maxBuffered, hasMailbox: mailbox } = settings;
    const process = new Process(agentId);
    const agent = await world.as(process, () =>
      connect(`ws://127.0.0.1:${port}`, { agentId, maxInFlight, maxBuffered, mailbox }),
    );
    return new SdkClient(world, process, agent, listener, settings.prefetch);
  }

  constructor(
    world: World,
    process: Process,
    agent: Agent,
    listener: Listener,
    prefetch: number | undefined,
  ) {
    this.#world = world;
    this.process = process;
    this.#agent = agent;
    this.#prefetch = prefetch;
    agent.on('gap', ({ missed, reason }) => listener.gap(missed, reason));
    agent.on('disconnect', ({ reconnecting }) => listener.disconnected(!reconnecting));
    // Some handlers hang on purpose.
    agent.on('warning', () => {});
    agent.on('reconnect', () => listener.reconnected());
    agent.on('error', ({ code, message }) => listener.error(code, message));
    agent.on('message', async (message) => {
      if (message.replyTo !== null) return listener.question(message.json<Body>());
      await listener.letter(heardOf(message));
    });
  }

  async subscribe(pattern: string, whenSlow: WhenSlow, onMessage: OnMessage): Promise<Subscribed> {
    const subscription = await this.#as(() =>
      this.#agent.subscribe(pattern, (message) => onMessage(heardOf(message)), { whenSlow }),
    );
    return {
      everywhere: () => this.#as(() => subscription.everywhere()),
      unsubscribe: () => this.#as(() => subscription.unsubscribe()),
    };
  }

  async publish(topic: string, body: Body, options: PublishOptions): Promise<void> {
    const mayGoOn = this.#as(() => this.#agent.publish(topic, body, options));
    if (!mayGoOn) await this.#as(() => this.#agent.drained(topic));
  }

  async order(topic: string, body: Body, messageId: string, terms: Terms): Promise<number> {
    const options = { ...terms, assured: true, messageId } as const;
    const { stored } = await this.#as(() => this.#agent.publish(topic, body, options));
    return stored;
  }

  async letter(agentId: string, body: Body, messageId: string, terms: Terms): Promise<number> {
    const options = { ...terms, assured: true, messageId } as const;
    const { stored } = await this.#as(() => this.#agent.send(agentId, body, options));
    return stored;
  }

  async work(pattern: string, group: string, onMessage: OnMessage): Promise<void> {
    const options = { group, prefetch: this.#prefetch, retryBase: 10, retryCap: 100 };
    await this.#as(() => this.#agent.subscribe(pattern, (message) => onMessage(heardOf(message)), options));
  }

  async ask(agentId: string, body: Body, timeout: number): Promise<{ from: string; body: Body }> {
    const reply = await this.#as(() => this.#agent.request(agentId, body, { timeout }));
    return { from: reply.from, body: reply.json() };
  }

  async leave(): Promise<void> {
    await this.#as(() => this.#agent.drain());
    await this.#as(() => this.#agent.close());
  }

  #as<T>(run: () => T): T {
    return this.#world.as(this.process, run);
  }
}

function heardOf(message: Message): Heard {
  const { topic, from, retained, redelivered } = message;
  return {
    topic,
    from,
    body: message.json(),
    isRetained: retained,
    redelivered,
    working: () => message.working(),
  };
}

/** The fields of a JSON protocol frame that the simulation reads. */
export interface JsonFrame {
  op: string;
  ref?: number;
  code?: string;
  message?: string;
  topic?: string;
  from?: string;
  data?: Body;
  retained?: true;
  redelivered?: number;
  mailbox?: number;
  offset?: number;
  attempt?: number;
  stored?: number;
  replyTo?: string;
  correlation?: string;
  missed?: number;
  reason?: string;
}

/** The message in a frame. */
export function heardIn({ topic, from, data, retained, redelivered = 0 }: JsonFrame): Heard {
  return { topic: topic!, from: from!, body: data!, isRetained: retained === true, redelivered };
}

interface Call {
  resolve: (frame: JsonFrame) => void;
  reject: (error: Error) => void;
}

/** A program in any language that speaks JSON. Its subscriptions do not overlap. */
export class JsonClient implements Speaker {
  readonly #world: World;
  readonly process: Process;
  readonly #socket: WebSocket;
  readonly #listener: Listener;
  readonly #calls: Map<number, Call>;
  readonly #subscriptions: Map<string, OnMessage>;
  readonly #work: Map<string, OnMessage>;
  /** By mailbox and offset: the attempts that its handlers are working on. */
  readonly #running = new Map<string, number>();
  #lastCall: number;
  #isLeaving: boolean;

  static async connect(world: World, settings: ClientSettings, listener: Listener): Promise<JsonClient> {
    const { agentId, port } = settings;
    const process = new Process(agentId);
    const socket = world.as(process, () => new WebSocket(`ws://127.0.0.1:${port}/?agentId=${agentId}`));
    await new Promise((resolve, reject) => {
      socket.once('open', resolve);
      socket.once('error', reject);
    });
    const client = new JsonClient(world, process, socket, listener);
    await client.#call({ op: 'hello', agentId });
    return client;
  }

  constructor(world: World, process: Process, socket: WebSocket, listener: Listener) {
    this.#world = world;
    this.process = process;
    this.#socket = socket;
    this.#listener = listener;
    this.#calls = new Map();
    this.#subscriptions = new Map();
    this.#work = new Map();
    this.#lastCall = 0;
    this.#isLeaving = false;
    socket.on('message', (data) => this.#read(JSON.parse(String(data))));
    socket.on('error', () => {});
    socket.on('close', () => {
      if (!this.#isLeaving) listener.disconnected(true);
      for (const call of this.#calls.values()) call.reject(new ClientError('DISCONNECTED', 'disconnected'));
      this.#calls.clear();
    });
  }

  async subscribe(pattern: string, whenSlow: WhenSlow, onMessage: OnMessage): Promise<Subscribed> {
    this.#subscriptions.set(pattern, onMessage);
    await this.#call({ op: 'subscribe', patterns: [pattern], whenSlow });
    return {
      everywhere: async () => {
        await this.#call({ op: 'everywhere' });
      },
      unsubscribe: async () => {
        this.#subscriptions.delete(pattern);
        await this.#call({ op: 'unsubscribe', patterns: [pattern] });
      },
    };
  }

  async publish(topic: string, data: Body, options: PublishOptions): Promise<void> {
    await this.#call({ op: 'publish', topic, data, ...options });
  }

  async order(topic: string, data: Body, id: string, terms: Terms): Promise<number> {
    const { stored } = await this.#call({ op: 'publish', topic, data, assured: true, id, ...terms });
    return stored!;
  }

  async letter(to: string, data: Body, id: string, terms: Terms): Promise<number> {
    const { stored } = await this.#call({ op: 'send', to, data, assured: true, id, ...terms });
    return stored!;
  }

  async work(pattern: string, group: string, onMessage: OnMessage): Promise<void> {
    this.#work.set(pattern, onMessage);
    await this.#call({ op: 'subscribe', group, pattern, prefetch: 4, retryBase: 10, retryCap: 100 });
  }

  async ask(to: string, data: Body, timeout: number): Promise<{ from: string; body: Body }> {
    const { from, data: body } = await this.#call({ op: 'request', to, data, timeout });
    return { from: from!, body: body! };
  }

  async leave(): Promise<void> {
    this.#isLeaving = true;
    const closed = new Promise((resolve) => this.#socket.once('close', resolve));
    this.#world.as(this.process, () => this.#socket.close(1000));
    await closed;
  }

  #call(operation: object): Promise<JsonFrame> {
    const ref = ++this.#lastCall;
    return new Promise((resolve, reject) => {
      if (this.#socket.readyState !== WebSocket.OPEN) {
        reject(new ClientError('DISCONNECTED', 'there is no connection'));
        return;
      }
      this.#calls.set(ref, { resolve, reject });
      this.#send({ ...operation, ref });
    });
  }

  #send(operation: object): void {
    this.#world.as(this.process, () => this.#socket.send(JSON.stringify(operation)));
  }

  #read(frame: JsonFrame): void {
    switch (frame.op) {
      case 'message':
        this.#deliver(frame);
        return;
      case 'gap':
        this.#listener.gap(frame.missed, frame.reason!);
        return;
      case 'error': {
        const call = this.#take(frame.ref);
        if (call === undefined) this.#listener.error(frame.code!, frame.message!);
        else call.reject(new ClientError(frame.code!, frame.message!));
        return;
      }
      default:
        this.#take(frame.ref)?.resolve(frame);
    }
  }

  #take(ref: number | undefined): Call | undefined {
    const call = this.#calls.get(ref ?? 0);
    this.#calls.delete(ref ?? 0);
    return call;
  }

  #deliver(frame: JsonFrame): void {
    const { topic, from, data, replyTo, correlation, mailbox } = frame;
    if (replyTo !== undefined) {
      this.#listener
        .question(data!)
        .then((answer) => this.#send({ op: 'reply', replyTo, correlation, data: answer }));
      return;
    }
    if (topic!.startsWith('_reply.')) {
      this.#listener.lateAnswer(from!, data!);
      return;
    }
    const heard = heardIn(frame);
    if (mailbox !== undefined) {
      this.#carryOut(heard, frame);
      return;
    }
    for (const [pattern, onMessage] of this.#subscriptions)
      if (matches(pattern, heard.topic)) onMessage(heard);
  }

  /** Works on a message of a group, and acks or nacks it. */
  async #carryOut(heard: Heard, { mailbox, offset, attempt }: JsonFrame): Promise<void> {
    const id = `${mailbox} ${offset}`;
    // A mailbox that has restarted or moved repeats its deliveries. Only a later attempt runs beside the first.
    if (attempt! <= (this.#running.get(id) ?? 0)) return;
    this.#running.set(id, attempt!);
    const tell = (operation: object): void => {
      if (this.#socket.readyState === WebSocket.OPEN) this.#send({ ...operation, mailbox, offset });
    };
    const job = { ...heard, working: () => tell({ op: 'working' }) };
    try {
      for (const [pattern, onMessage] of this.#work) if (matches(pattern, job.topic)) await onMessage(job);
      tell({ op: 'ack' });
    } catch (error) {
      tell({ op: 'nack', reason: (error as Error).message });
    }
    if (this.#running.get(id) === attempt) this.#running.delete(id);
  }
}
