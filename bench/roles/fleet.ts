/** The role whose agents all act at once, for `fleet`. They stand for other machines, at the lowest priority. */
import { type Agent, connect } from '../../lib/client/index.js';
import { lowerPriority } from './low-priority.js';
import { serve } from './serve.js';

lowerPriority();

const PAYLOAD = new Uint8Array(64);
const SUBSCRIPTIONS_EACH = 5;
const BROADCASTS = 1000;
const GROUPS = 10;
const TASKS = 20_000;
const ORDERS = 20;
/** This share of the agents has a group that takes nothing. */
const BACKLOG_SHARE = 0.1;
/** Enough messages to make each such mailbox pack them. */
const BACKLOG = 2200;
const IN_FLIGHT = 20;

export interface Fleet {
  url: string;
  size: number;
}

let agents: Agent[] = [];

function each<T>(count: number, call: (index: number) => Promise<T>): Promise<T[]> {
  return Promise.all(Array.from({ length: count }, (_, index) => call(index)));
}

/** Publishes `count` messages at full speed, and resolves when each of `receivers` subscriptions has them all. */
async function burst(topic: string, count: number, receivers: number, hasGroups: boolean): Promise<void> {
  let left = count * receivers;
  let onLast = (): void => {};
  const arrived = new Promise<void>((resolve) => {
    onLast = resolve;
  });
  const handler = (): void => {
    if (--left === 0) onLast();
  };
  await each(receivers, (i) => agents[i].subscribe(topic, handler, hasGroups ? { group: `group-${i}` } : {}));
  const [publisher] = agents;
  for (let i = 0; i < count; i++) if (!publisher.publish(topic, PAYLOAD)) await publisher.drained();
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

  broadcast: ({ size }: Fleet) => burst('fleet.all', BROADCASTS, size, false),

  groups: () => burst('fleet.tasks', TASKS, GROUPS, true),

  'own groups': ({ size }: Fleet) => burst('fleet.orders', ORDERS, size, true),

  async backlogs({ size }: Fleet): Promise<void> {
    const join = (i: number) =>
      agents[i].subscribe('fleet.log', () => {}, { group: `log-${i}`, prefetch: 0 });
    await each(Math.ceil(size * BACKLOG_SHARE), join);
    for (let i = 0; i < BACKLOG; i += IN_FLIGHT)
      await each(IN_FLIGHT, () => agents[0].publish('fleet.log', PAYLOAD, { assured: true }));
  },

  leave: ({ size }: Fleet) => each(size, (i) => agents[i].close()),
} satisfies Record<string, (fleet: Fleet) => Promise<unknown>>;

export type Act = keyof typeof ACTS;

const operations = {
  async act({ name, fleet }: { name: Act; fleet: Fleet }): Promise<void> {
    await ACTS[name](fleet);
  },
};

export type FleetOperations = typeof operations;

serve(operations);
