/** Connects thousands of light agents from a few processes, the swarms. */
import type { Role } from './role.js';
import type { SwarmOperations } from './roles/swarm.js';
import type { Stage } from './stage.js';

export const SWARMS = 4;
/** All agents subscribe to it. */
export const TOPIC = 'bench.all';

/** Connection attempts in flight, over all swarms. */
const IN_FLIGHT = 256;

/** The time allowed for connecting (ms): this much per agent, but at least the minimum. */
const TIMEOUT_PER_CONNECT = 10;
const MIN_CONNECT_TIMEOUT = 60_000;

interface Target {
  swarms: Role<SwarmOperations>[];
  host: string;
  port: number;
}

/**
 * Each swarm gets its own source address, because one address has only about 28,000 ports. On Linux all of
 * 127.0.0.0/8 is loopback.
 */
function localAddressOf(host: string, index: number): string | undefined {
  return host === '127.0.0.1' && process.platform === 'linux' ? `127.0.0.${index + 2}` : undefined;
}

export async function startSwarms(stage: Stage, count: number): Promise<Target> {
  const { hostname, port } = new URL(stage.url);
  const swarms = await Promise.all(Array.from({ length: count }, () => stage.role<SwarmOperations>('swarm')));
  return { swarms, host: hostname, port: Number(port) };
}

export async function connectAll(
  target: Target,
  prefix: string,
  agents: number,
): Promise<{ began: number; ended: number }> {
  const { swarms, host, port } = target;
  const inFlight = Math.max(1, Math.floor(IN_FLIGHT / swarms.length));
  const times = await Promise.all(
    swarms.map((swarm, index) => {
      const count =
        Math.floor((agents * (index + 1)) / swarms.length) - Math.floor((agents * index) / swarms.length);
      return swarm.ask(
        'connect',
        {
          host,
          port,
          prefix: `${prefix}-${index}`,
          count,
          inFlight,
          topic: TOPIC,
          localAddress: localAddressOf(host, index),
        },
        Math.max(MIN_CONNECT_TIMEOUT, agents * TIMEOUT_PER_CONNECT),
      );
    }),
  );
  return {
    began: Math.min(...times.map(({ began }) => began)),
    ended: Math.max(...times.map(({ ended }) => ended)),
  };
}

/** Calls `measure` while this many further agents are connected. Throws if any of them loses its connection. */
export async function amongIdleAgents<T>(
  stage: Stage,
  agents: number,
  measure: () => Promise<T>,
): Promise<T> {
  if (agents === 0) return measure();
  const target = await startSwarms(stage, SWARMS);
  await connectAll(target, 'idle', agents);
  const result = await measure();
  const [loss] = (await Promise.all(target.swarms.map((swarm) => swarm.ask('notes', null)))).flat();
  if (loss !== undefined) throw new Error(loss);
  return result;
}
