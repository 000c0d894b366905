/** The role whose agents all act at once, for `fleet`. They stand for other machines, at the lowest priority. */
import { type Agent, connect } from '../../lib/client/index.js';
import { JsonClient } from '../buses/json-client.js';
import { lowerPriority } from './low-priority.js';
import { serve } from './serve.js';

lowerPriority();

const PAYLOAD = new Uint8Array(64);
const SUBSCRIPTIONS_EACH = 5;
const BROADCASTS = 1000;
const PROMPT = new Uint8Array(3000);
const PROMPTS = 20;
const SENSORS = 100;
/** A topic gets an id when it is used again. */
const READINGS = 3;
const GROUPS = 10;
const TASKS = 20_000;
const ORDERS = 20;
/** This share of the agents has a group that takes nothing. */
const BACKLOG_SHARE = 0.1;
/** Enough messages to make each such mailbox pack them. */
const BACKLOG = 2200;
const IN_FLIGHT = 20;
/** This share of the fleet's size speaks JSON. */
const JSON_SHARE = 0.25;
const JSON_BURST = 1000;

export interface Fleet {
  url: string;
  size: number;
}

let agents: Agent[] = [];
let jsonClients: JsonClient[] = [];

function each<T>(count: number, call: (index: number) => Promise<T>): Promise<T[]> {
  return Promise.all(Array.from({ length: count }, (_, index) => call(index)));
}

/** `arrived` resolves when `handler` has been called `count` times. */
function countdown(count: number): { handler: () => void; arrived: Promise<void> } {
  let left = count;
  let onLast = (): void => {};
  const arrived = new Promise<void>((resolve) => {
    onLast = resolve;
  });
  const handler = (): void => {
    if (--left === 0) onLast();
  };
  return { handler, arrived };
}

interface Burst {
  topic: string;
  count: number;
  receivers: number;
  payload?: Uint8Array;
  /** Each receiver has a group of its own. */
  hasGroups?: boolean;
}

/**
 * Publishes `count` messages at full speed, and resolves when each receiver has them all. Each message has its
 * number in place of a `*` in the topic.
 */
async function burst({ topic, count, receivers, payload = PAYLOAD, hasGroups }: Burst): Promise<void> {
  const { handler, arrived } = countdown(count * receivers);
  await each(receivers, (i) => agents[i].subscribe(topic, handler, hasGroups ? { group: `group-${i}` } : {}));
  const [publisher] = agents;
  for (let i = 0; i < count; i++)
    if (!publisher.publish(topic.replace('*', String(i)), payload)) await publisher.drained();
  await arrived;
}

/** The acts in their order. Each needs the agents that the first one connects. */
const ACTS = {
  async connect({ url, size }: Fleet): Promise<void> {
    // Fixed names put the publisher of the bursts on the same shard in each run.
    agents = await each(size, (i) => connect(url, { agentId: `fleet-${i}` }));
  },

  subscribe: ({ size }: Fleet) =>
    each(size * SUBSCRIPTIONS_EACH, (i) => agents[i % size].subscribe(`fleet.own.${i}`, () => {})),

  broadcast: ({ size }: Fleet) => burst({ topic: 'fleet.all', count: BROADCASTS, receivers: size }),

  prompts: ({ size }: Fleet) =>
    burst({ topic: 'fleet.prompt', count: PROMPTS, receivers: size, payload: PROMPT }),

  async sensors({ size }: Fleet): Promise<void> {
    // The sensors have been running when the fleet subscribes.
    for (let i = 0; i < READINGS * SENSORS; i++) agents[0].publish(`fleet.sensor.${i % SENSORS}`, PAYLOAD);
    await burst({ topic: 'fleet.sensor.ready', count: 1, receivers: 1 });
    await burst({ topic: 'fleet.sensor.*', count: SENSORS, receivers: size });
  },

  groups: () => burst({ topic: 'fleet.tasks', count: TASKS, receivers: GROUPS, hasGroups: true }),

  'own groups': ({ size }: Fleet) =>
    burst({ topic: 'fleet.orders', count: ORDERS, receivers: size, hasGroups: true }),

  async backlogs({ size }: Fleet): Promise<void> {
    const join = (i: number) =>
      agents[i].subscribe('fleet.log', () => {}, { group: `log-${i}`, prefetch: 0 });
    await each(Math.ceil(size * BACKLOG_SHARE), join);
    for (let i = 0; i < BACKLOG; i += IN_FLIGHT)
      await each(IN_FLIGHT, () => agents[0].publish('fleet.log', PAYLOAD, { assured: true }));
  },

  async 'JSON in'({ url, size }: Fleet): Promise<void> {
    jsonClients = await each(Math.ceil(size * JSON_SHARE), (i) => JsonClient.connect(url, `json-${i}`));
    await Promise.all(jsonClients.map((client) => client.burst('fleet.report', 'ok', JSON_BURST)));
  },

  async 'JSON out'(): Promise<void> {
    const { handler, arrived } = countdown(jsonClients.length * JSON_BURST);
    await Promise.all(jsonClients.map((client) => client.count('fleet.news', handler)));
    for (let i = 0; i < JSON_BURST; i++) agents[0].publish('fleet.news', { number: i });
    await arrived;
  },

  leave: () => Promise.all([...agents, ...jsonClients].map((client) => client.close())),
} satisfies Record<string, (fleet: Fleet) => Promise<unknown>>;

export type Act = keyof typeof ACTS;

const operations = {
  async act({ name, fleet }: { name: Act; fleet: Fleet }): Promise<void> {
    await ACTS[name](fleet);
  },
};

export type FleetOperations = typeof operations;

serve(operations);
