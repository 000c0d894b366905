/**
 * flowbus: the SDK with its defaults. The node and the signing of tokens load on demand, because a user's
 * agent has neither in its heap, and the size of the heap decides how often V8 collects it.
 */
import { pathToFileURL } from 'node:url';
import type { Agent, Message, Priority, PublishOptions } from '../../lib/client/index.js';
import {
  type AssuredClient,
  type Bus,
  type BusClient,
  Notes,
  type ObjectClient,
  PREFETCH,
  STORE_TIMEOUT,
} from './bus.js';

/** How long an answer may take (ms). */
const REQUEST_TIMEOUT = 10_000;

/** Created once, so that publishing allocates no options. */
const OF_PRIORITY: Readonly<Record<Priority, PublishOptions & { assured?: false }>> = {
  critical: { priority: 'critical' },
  high: { priority: 'high' },
  normal: { priority: 'normal' },
  low: { priority: 'low' },
  background: { priority: 'background' },
};

/** All consumers of a topic share this group. */
const GROUP = 'bench';
const ASSURED = { assured: true, timeout: STORE_TIMEOUT } as const;

class FlowbusAssured implements AssuredClient {
  readonly #agent: Agent;

  constructor(agent: Agent) {
    this.#agent = agent;
  }

  /** A mailbox stays when its consumer leaves. */
  async keep(topic: string): Promise<void> {
    const subscription = await this.#agent.subscribe(topic, () => {}, { group: GROUP });
    await subscription.unsubscribe();
  }

  publish(topic: string, payload: Uint8Array): Promise<unknown> {
    return this.#agent.publish(topic, payload, ASSURED);
  }

  async consume(topic: string, onMessage: (payload: Uint8Array) => void): Promise<void> {
    const handler = (message: Message): void => {
      onMessage(message.payload);
      void message.ack();
    };
    await this.#agent.subscribe(topic, handler, { group: GROUP, prefetch: PREFETCH });
  }
}

function objectClient(agent: Agent): ObjectClient {
  return {
    publish: (topic, value) => agent.publish(topic, value),
    async receive(pattern, onValue) {
      await (await agent.subscribe(pattern, (message) => onValue(message.json()))).everywhere();
    },
    async answer() {
      agent.on('message', (message: Message) => message.json());
    },
    request: async (to, value) => (await agent.request(to, value, { timeout: REQUEST_TIMEOUT })).json(),
  };
}

class FlowbusClient implements BusClient {
  readonly answer: () => Promise<void>;
  readonly request: (name: string, payload: Uint8Array) => Promise<unknown>;
  readonly assured: AssuredClient;
  readonly objects: ObjectClient;
  missed = 0;
  readonly #agent: Agent;
  readonly #notes = new Notes();

  constructor(agent: Agent, name: string) {
    this.#agent = agent;
    this.assured = new FlowbusAssured(agent);
    this.objects = objectClient(agent);
    agent.on('error', ({ code, message }) => this.#notes.add(`${name}: ${code} ${message}`));
    agent.on('gap', ({ missed, reason }) => {
      this.missed += missed ?? 0;
      this.#notes.add(`${name}: a gap of ${missed ?? 'unknown'} messages (${reason})`);
    });
    agent.on('disconnect', ({ code, message }) =>
      this.#notes.add(`${name}: lost its connection, ${code} ${message}`),
    );
    this.answer = async () => {
      agent.on('message', (message: Message) => message.payload);
    };
    this.request = (to, payload) => agent.request(to, payload, { timeout: REQUEST_TIMEOUT });
  }

  get notes(): readonly string[] {
    return this.#notes.lines;
  }

  publish(topic: string, payload: Uint8Array | string, priority?: Priority): boolean {
    if (priority === undefined) return this.#agent.publish(topic, payload);
    return this.#agent.publish(topic, payload, OF_PRIORITY[priority]);
  }

  drained(): Promise<void> {
    return this.#agent.drained();
  }

  async count(pattern: string, onMessage: () => void): Promise<void> {
    await (await this.#agent.subscribe(pattern, onMessage)).everywhere();
  }

  async receive(pattern: string, onMessage: (payload: Uint8Array) => void): Promise<void> {
    const subscription = await this.#agent.subscribe(pattern, (message) => onMessage(message.payload));
    await subscription.everywhere();
  }

  flush(): Promise<void> {
    return this.#agent.drain();
  }

  close(): Promise<void> {
    return this.#agent.close();
  }
}

/** The SDK of another built checkout, or with null of this one. A process loads only the SDK that it measures. */
export function sdkOf(checkout: string | null): Promise<typeof import('../../lib/client/index.js')> {
  if (checkout === null) return import('../../lib/client/index.js');
  return import(pathToFileURL(`${checkout}/dist/lib/client/index.js`).href);
}

export async function connectWithToken(url: string, name: string): Promise<BusClient> {
  const { tokenOf } = await import('./tokens.js');
  return flowbus.connect(url, name, { token: await tokenOf(name) });
}

export const flowbus: Bus = {
  async start(options) {
    if (options.cluster === null) return (await import('./flowbus-node.js')).start(options);
    return (await import('./flowbus-member.js')).startMember(options, options.cluster);
  },

  async connect(url, name, access, checkout = null) {
    const { connect } = await sdkOf(checkout);
    return new FlowbusClient(await connect(url, { agentId: name, ...access }), name);
  },
};
