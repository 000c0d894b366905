/** The role that floods a broker for `flood`. It is one agent with a valid token, at the lowest priority. */
import { WebSocket } from 'ws';
import { type Agent, connect } from '../../lib/client/index.js';
import { tokenOf } from '../buses/tokens.js';
import { now } from '../clock.js';
import { lowerPriority } from './low-priority.js';
import { serve } from './serve.js';

lowerPriority();

const AGENT = 'flooder';
const GRANT = { publish: ['flood.**'], subscribe: ['flood.**'] };
/** Connections, and subscriptions, that are under way at a time. */
const CONNECTING = 64;
const SUBSCRIBING = 256;
/** Messages per cycle of the event loop. */
const BURST = 1000;
const TINY = new Uint8Array(1);

/** A flood runs until `end`, a time of `now()`. It resolves with the number of its attempts. */
type Flood = (url: string, token: string, end: number) => Promise<number>;

/** Repeats `attempt` until `end`, `concurrency` at a time. */
async function repeat(
  concurrency: number,
  end: number,
  attempt: (count: number) => Promise<unknown>,
): Promise<number> {
  let count = 0;
  const loop = async (): Promise<void> => {
    while (now() < end) await attempt(count++);
  };
  await Promise.all(Array.from({ length: concurrency }, loop));
  return count;
}

/** Opens a WebSocket, and breaks it off after the upgrade or after the answer to `hello`. */
function visit(url: string, hello: string | null): Promise<unknown> {
  const socket = new WebSocket(`${url}/?agentId=${AGENT}`);
  // A broker with limits refuses most attempts.
  socket.on('error', () => {});
  socket.on('open', () => (hello === null ? socket.terminate() : socket.send(hello)));
  socket.on('message', () => socket.terminate());
  return new Promise((resolve) => socket.on('close', resolve));
}

async function asAgent(
  url: string,
  token: string,
  flood: (agent: Agent) => Promise<number>,
): Promise<number> {
  const agent = await connect(url, { agentId: AGENT, token, waitForBroker: 5000 });
  // Closing reports the messages that the rate has held back.
  agent.on('error', () => {});
  try {
    return await flood(agent);
  } finally {
    await agent.close();
  }
}

function cycle(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

const FLOODS = {
  connections: (url, _token, end) => repeat(CONNECTING, end, () => visit(url, null)),

  hellos(url, token, end) {
    const hello = JSON.stringify({ op: 'hello', agentId: AGENT, token, subscriptions: ['flood.**'] });
    return repeat(CONNECTING, end, () => visit(url, hello));
  },

  subscriptions: (url, token, end) =>
    asAgent(url, token, (agent) =>
      repeat(SUBSCRIBING, end, (count) =>
        agent
          .subscribe(`flood.*.${count}`, () => {})
          .then((subscription) => subscription.unsubscribe())
          .catch(cycle),
      ),
    ),

  messages: (url, token, end) =>
    asAgent(url, token, async (agent) => {
      await agent.subscribe('flood.tiny', () => {});
      const over = new Promise((resolve) => setTimeout(resolve, end - now()));
      let count = 0;
      while (now() < end) {
        if (!agent.publish('flood.tiny', TINY)) await Promise.race([agent.drained(), over]);
        if (++count % BURST === 0) await cycle();
      }
      return count;
    }),
} satisfies Record<string, Flood>;

export type FloodName = keyof typeof FLOODS;

const operations = {
  async flood({ name, url, end }: { name: FloodName; url: string; end: number }): Promise<number> {
    return FLOODS[name](url, await tokenOf(AGENT, GRANT), end);
  },
};

export type FlooderOperations = typeof operations;

serve(operations);
